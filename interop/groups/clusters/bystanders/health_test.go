package bystanders

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"quorate/interop/harness/cluster"
)

// besideEtcd plays a story on three members of each program. Only quorate's outcome is judged.
func besideEtcd(t *testing.T, flags []string, story func(t *testing.T, c *cluster.Cluster) (isGood bool)) {
	for name, kind := range map[string]cluster.Kind{"quorate": q, "etcd": e} {
		t.Run(name, func(t *testing.T) {
			if !story(t, cluster.New(t, flags, kind, kind, kind)) && kind == q {
				t.Fail()
			}
		})
	}
}

func termOf(t *testing.T, c *cluster.Cluster) uint64 {
	status, err := c.Leader().Status(t.Context())
	c.Must(err)
	return status.RaftTerm
}

// contend takes and releases a mutex until ctx ends, with a client that knows all members. It notes each turn.
func contend(ctx context.Context, c *cluster.Cluster, turn func()) {
	var endpoints []string
	for _, m := range c.Members {
		endpoints = append(endpoints, m.ClientURL)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop(), Context: ctx})
	if err != nil {
		return
	}
	defer client.Close()
	session, err := concurrency.NewSession(client)
	if err != nil {
		return
	}
	// A call that was under way at the full member is repeated, as a program would.
	repeat := func(call func(context.Context) error) {
		for call(ctx) != nil && ctx.Err() == nil {
			time.Sleep(50 * time.Millisecond)
		}
	}
	for mutex := concurrency.NewMutex(session, "door"); ctx.Err() == nil; {
		repeat(mutex.Lock)
		turn()
		time.Sleep(100 * time.Millisecond)
		repeat(mutex.Unlock)
	}
}

func TestMutexBesideAFullFollower(t *testing.T) {
	besideEtcd(t, nil, func(t *testing.T, c *cluster.Cluster) bool {
		third := mount(t, c, "m3", 256*mb)
		c.Start()
		c.MoveLeader(c.Members[0])
		ctx, end := context.WithTimeout(t.Context(), 25*time.Second)
		defer end()
		var lock sync.Mutex
		last, longest, turns := time.Now(), time.Duration(0), 0
		turn := func() {
			lock.Lock()
			defer lock.Unlock()
			longest, last, turns = max(longest, time.Since(last)), time.Now(), turns+1
		}
		var running sync.WaitGroup
		for range 6 {
			running.Go(func() { contend(ctx, c, turn) })
		}
		time.Sleep(2 * time.Second)
		third.fill()
		running.Wait()
		t.Logf("%d turns; the mutex has stood still for at most %s", turns, longest.Round(time.Millisecond))
		// A write that is under way when the member steps aside waits for the request timeout.
		return longest < 10*time.Second
	})
}

func TestStreamsOfAFullFollowerEnd(t *testing.T) {
	c := cluster.New(t, []string{"--enable-v2"}, q, q, q)
	third, full := mount(t, c, "m3", 256*mb), c.Members[2]
	c.Start()
	c.MoveLeader(c.Members[0])
	ctx, end := context.WithTimeout(t.Context(), 15*time.Second)
	defer end()
	var running sync.WaitGroup
	for path, body := range map[string]string{
		"POST /v3/watch":            `{"create_request":{"key":"YQ=="}}`,
		"POST /v3/election/observe": `{"name":"YQ=="}`,
		"GET /v2/keys/a?wait=true":  "",
	} {
		running.Go(func() {
			method, path, _ := strings.Cut(path, " ")
			call, _ := http.NewRequestWithContext(ctx, method, full.ClientURL+path, strings.NewReader(body))
			began := time.Now()
			if response, err := full.HTTP().Do(call); err == nil {
				io.Copy(io.Discard, response.Body)
				response.Body.Close()
			}
			if t.Logf("%s has ended %s after the volume was filled", path, since(began)-time.Second); ctx.Err() != nil || since(began) < time.Second {
				t.Fail()
			}
		})
	}
	time.Sleep(1100 * time.Millisecond)
	third.fill()
	keepsServing(t, c, 2*time.Second, c.Members[0])
	running.Wait()
}

func TestManyLeasesAtADistantFollower(t *testing.T) {
	const leases, ttl = 2000, 10
	besideEtcd(t, nil, func(t *testing.T, c *cluster.Cluster) bool {
		c.Proxied().Delay = 100 * time.Millisecond
		c.Start()
		c.MoveLeader(c.Members[0])
		client := c.Members[1].Client()
		ctx, end := context.WithTimeout(t.Context(), 3*ttl*time.Second)
		defer end()
		var lost atomic.Int64
		var running sync.WaitGroup
		for range leases {
			running.Go(func() {
				if lease, err := client.Grant(ctx, ttl); err == nil {
					if responses, err := client.KeepAlive(ctx, lease.ID); err == nil {
						for range responses {
						}
					}
				}
				if ctx.Err() == nil {
					lost.Add(1)
				}
			})
		}
		running.Wait()
		t.Logf("%d of %d leases are lost", lost.Load(), leases)
		return lost.Load() == 0
	})
}

// longComparison fills the store, and returns a write that keeps each member busy for about `wanted`.
func longComparison(t *testing.T, c *cluster.Cluster, wanted time.Duration) func(context.Context) {
	const sample = 5
	apply(t, c.Leader(), 20_000, func(n int) clientv3.Op { return clientv3.OpPut(key(n), random(100)) })
	// By then the values are in the file.
	time.Sleep(6 * time.Second)
	client := c.Leader().Client()
	compare := func(ctx context.Context, count int) {
		all := clientv3.Compare(clientv3.Value("/keys/").WithPrefix(), "!=", "another")
		client.Txn(ctx).If(slices.Repeat([]clientv3.Cmp{all}, count)...).Then(clientv3.OpPut("busy", "")).Commit()
	}
	compare(t.Context(), sample)
	began := time.Now()
	compare(t.Context(), sample)
	count := int(sample * wanted / time.Since(began))
	return func(ctx context.Context) { compare(ctx, count) }
}

var manyOperations = []string{"--max-txn-ops=100000"}

func TestLongComparisonsChangeNoLeader(t *testing.T) {
	besideEtcd(t, manyOperations, func(t *testing.T, c *cluster.Cluster) bool {
		c.Start()
		return deadLockEnds(t, c, longComparison(t, c, 2*time.Second))
	})
}

// Each comparison reads other values, for which every member needs 2 s.
func TestOverloadOfEquallySlowDisks(t *testing.T) {
	const rows, comparisons = 125, 25
	besideEtcd(t, nil, func(t *testing.T, c *cluster.Cluster) bool {
		c.Start()
		apply(t, c.Leader(), rows*comparisons, func(n int) clientv3.Op { return clientv3.OpPut(key(n), random(rowBytes)) })
		slowDisks(t, c, rows*rowBytes/2)
		next, longest := 0, time.Duration(0)
		defer func() { t.Logf("the longest comparison took %s", longest) }()
		return deadLockEnds(t, c, func(ctx context.Context) {
			some, began := clientv3.Compare(clientv3.Value(key(next)).WithRange(key(next+rows)), "!=", "another"), time.Now()
			c.Members[1].Client().Txn(ctx).If(some).Then(clientv3.OpPut("busy", "")).Commit()
			next, longest = (next+rows)%(rows*comparisons), max(longest, since(began))
		})
	})
}

// deadLockEnds is true if a lock that is not renewed ends while the members are kept busy, and no leader changes.
func deadLockEnds(t *testing.T, c *cluster.Cluster, keepBusy func(context.Context)) bool {
	const ttl = 15
	client, term := c.Members[1].Client(), termOf(t, c)
	lease, err := client.Grant(t.Context(), ttl)
	c.Must(err)
	_, err = client.Put(t.Context(), "lock", "", clientv3.WithLease(lease.ID))
	c.Must(err)
	began, isHeld := time.Now(), true
	for isHeld && time.Since(began) < 3*ttl*time.Second {
		keepBusy(t.Context())
		found, err := client.Get(t.Context(), "lock")
		isHeld = err != nil || found.Count > 0
	}
	elections := termOf(t, c) - term
	t.Logf("%d elections; after %s the dead lock of %d s is held: %t", elections, time.Since(began).Round(time.Second), ttl, isHeld)
	return elections == 0 && !isHeld
}

func TestIDIsGrantedAgainInAHandOver(t *testing.T) {
	const id = 77
	besideEtcd(t, manyOperations, func(t *testing.T, c *cluster.Cluster) bool {
		c.Start()
		c.MoveLeader(c.Members[0])
		keepBusy, client := longComparison(t, c, 800*time.Millisecond), c.Members[0].Client()
		successor, err := c.Members[1].ID(t.Context())
		c.Must(err)
		grant := func(ttl int64) error {
			_, err := clientv3.RetryLeaseClient(client).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: ttl})
			return err
		}
		c.Must(grant(3))
		// No member responds while it is busy, so each call follows the last one after a pause.
		var running sync.WaitGroup
		for _, call := range []func(){
			func() { keepBusy(t.Context()) },
			func() { client.MoveLeader(t.Context(), successor) },
			func() { client.Revoke(t.Context(), id) },
			func() { err = grant(600) },
		} {
			running.Go(call)
			time.Sleep(150 * time.Millisecond)
		}
		running.Wait()
		c.Must(err)
		time.Sleep(6 * time.Second)
		left, err := client.TimeToLive(t.Context(), id)
		c.Must(err)
		t.Logf("the lease of 600 s has %d s left", left.TTL)
		return left.TTL > 500
	})
}
