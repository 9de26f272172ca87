package bystanders

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"quorate/interop/harness/cluster"
)

// limited starts a cluster whose members of Quorate have the rules. The returned function replaces the rules.
func limited(t *testing.T, rules string, quota int, kinds ...cluster.Kind) (*cluster.Cluster, func(string)) {
	c := cluster.New(t, []string{fmt.Sprint("--quota-backend-bytes=", quota)}, kinds...)
	file := filepath.Join(c.Dir(), "limits")
	write := func(rules string) { c.Must(os.WriteFile(file, []byte(rules), 0o600)) }
	write(rules)
	for _, m := range c.Members {
		if m.Kind == q {
			m.Flags = append(m.Flags, "--prefix-limits-file="+file)
		}
	}
	c.Start()
	return c, write
}

func noAlarm(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	found, err := c.Leader().Client().AlarmList(t.Context())
	c.Must(err)
	if len(found.Alarms) > 0 {
		t.Errorf("there are alarms: %v", found.Alarms)
	}
}

// flood repeats a call in many loops without a pause, until the returned function is called.
func flood(loops int, call func(loop int)) (end func()) {
	var isOver atomic.Bool
	var running sync.WaitGroup
	for loop := range loops {
		running.Go(func() {
			for !isOver.Load() {
				call(loop)
			}
		})
	}
	return sync.OnceFunc(func() {
		isOver.Store(true)
		running.Wait()
	})
}

// quietTenants lets 99 tenants each put ten times a second. It returns the times of the puts, and the number of errors.
func quietTenants(t *testing.T, c *cluster.Cluster, over time.Duration) (times []time.Duration, failed int) {
	const tenants, interval = 99, 100 * time.Millisecond
	var mutex sync.Mutex
	var running sync.WaitGroup
	began, value := time.Now(), random(200)
	for tenant := range tenants {
		running.Go(func() {
			client := c.Members[tenant%len(c.Members)].Client()
			for due := interval * time.Duration(tenant) / tenants; due < over; due += interval {
				time.Sleep(time.Until(began.Add(due)))
				sent := time.Now()
				_, err := client.Put(t.Context(), fmt.Sprintf("/tenants/%d/key", tenant), value)
				mutex.Lock()
				if times = append(times, time.Since(sent)); err != nil {
					failed++
				}
				mutex.Unlock()
			}
		})
	}
	running.Wait()
	return times, failed
}

func p99(times []time.Duration) time.Duration {
	slices.Sort(times)
	return times[len(times)*99/100].Round(10 * time.Microsecond)
}

func TestTenantsBesideAFlood(t *testing.T) {
	const limit, valueBytes, rounds, phase = 20 * mb, 10_000, 4, 3 * time.Second
	for _, kind := range []cluster.Kind{q, e} {
		t.Run(kind.Name, func(t *testing.T) {
			c, _ := limited(t, fmt.Sprintf("/tenants/* bytes=%d puts-per-second=100", limit), 100*mb, kind, kind, kind)
			// The flood has connections of its own, as another tenant's process would.
			var clients []*clientv3.Client
			for _, m := range c.Members {
				client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, Logger: m.Client().GetLogger()})
				c.Must(err)
				defer client.Close()
				clients = append(clients, client)
			}
			var stored, full, tooFast, otherwise atomic.Int64
			value := random(valueBytes)
			put := func(loop int) {
				switch _, err := clients[loop%len(clients)].Put(t.Context(), fmt.Sprint("/tenants/flood/", loop), value); {
				case err == nil:
					stored.Add(1)
				case errors.Is(err, rpctypes.ErrNoSpace):
					full.Add(1)
				case errors.Is(err, rpctypes.ErrTooManyRequests):
					tooFast.Add(1)
				default:
					otherwise.Add(1)
				}
			}
			quietTenants(t, c, time.Second)
			// The phases alternate, so that other work on the machine falls on both. A slow machine needs more of them to fill.
			var alone, beside []time.Duration
			failed := 0
			for round := 0; round < rounds || full.Load() == 0 && round < 4*rounds; round++ {
				times, errorsAlone := quietTenants(t, c, phase)
				alone = append(alone, times...)
				end := flood(48, put)
				times, errorsBeside := quietTenants(t, c, phase)
				end()
				beside, failed = append(beside, times...), failed+errorsAlone+errorsBeside
			}
			t.Logf("99 tenants: p99 %s alone, %s beside the flood; %d of %d puts failed", p99(alone), p99(beside), failed, len(alone)+len(beside))
			t.Logf("the flood: %.1f MB stored; refused %d times for space, %d for its rate, %d otherwise",
				float64(stored.Load()*valueBytes)/mb, full.Load(), tooFast.Load(), otherwise.Load())
			if kind != q {
				return
			}
			noAlarm(t, c)
			if failed > 0 || p99(beside) > 2*p99(alone) {
				t.Error("the other tenants must have no error, and at most twice their p99")
			}
			if stored.Load()*valueBytes > limit+3*limit/100 || full.Load() == 0 || tooFast.Load() == 0 || otherwise.Load() > 0 {
				t.Error("the flood must meet both limits, and overshoot by at most 1 % for each member")
			}
		})
	}
}

// The flood's puts wait for their prefix's window, and must leave a neighbour its share of the memory for requests.
func TestMemoryOfAFloodingTenant(t *testing.T) {
	c, _ := limited(t, fmt.Sprint("/tenants/* bytes=", 20*mb), 2000*mb, q)
	m, value := c.Members[0], random(100_000)
	c.Must(m.Stop())
	m.Flags = append(m.Flags, fmt.Sprint("--memory-limit-bytes=", limitBytes))
	c.Must(m.Spawn())
	c.AwaitReady()
	flooder, err := clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, Logger: m.Client().GetLogger()})
	c.Must(err)
	defer flooder.Close()
	defer flood(600, func(loop int) { _, _ = flooder.Put(t.Context(), fmt.Sprint("/tenants/flood/", loop), value) })()
	var times []time.Duration
	for range 100 {
		sent := time.Now()
		if _, err := m.Client().Put(t.Context(), "/tenants/neighbour/key", value); err != nil {
			t.Errorf("a neighbour's put: %v", err)
		}
		times = append(times, time.Since(sent))
		time.Sleep(30 * time.Millisecond)
	}
	t.Logf("100 puts of 100 kB beside the flood: p99 %s", p99(times))
}

func TestTenantsEventsOfKubernetes(t *testing.T) {
	c, _ := limited(t, "/registry/events/ bytes=5MB", 20*mb, q, q, q)
	api := c.StartAPIServer()
	create := func(resource, format string) error {
		_, err := api.Call("POST", resource, fmt.Sprintf(format, fmt.Sprintf("n%x", random(8))))
		return err
	}
	_, err := api.Call("POST", "serviceaccounts", `{"metadata":{"name":"default"}}`)
	c.Must(err)
	endPods := watchOver(t, "pods", 5*time.Second, func() error {
		return create("pods", `{"metadata":{"name":%q},"spec":{"containers":[{"name":"c","image":"c"}]}}`)
	})
	defer endPods()
	const leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
	lease, err := api.CallPath("POST", leases, `{"metadata":{"name":"node"},"spec":{"holderIdentity":"a"}}`)
	c.Must(err)
	swap := strings.NewReplacer(`"holderIdentity":"a"`, `"holderIdentity":"b"`, `"holderIdentity":"b"`, `"holderIdentity":"a"`)
	defer watchOver(t, "a lease", 5*time.Second, func() (err error) {
		lease, err = api.CallPath("PUT", leases+"/node", swap.Replace(string(lease)))
		return err
	})()

	event := `{"metadata":{"name":%q},"involvedObject":{"kind":"Pod","namespace":"default","name":"p"},"message":"` + strings.Repeat("m", 20_000) + `"}`
	var stored, refused atomic.Int64
	var refusal atomic.Value
	end := flood(8, func(int) {
		if err := create("events", event); err == nil {
			stored.Add(1)
		} else if refusal.Store(err.Error()); strings.Contains(err.Error(), rpctypes.ErrNoSpace.Error()) {
			refused.Add(1)
		}
	})
	defer end()
	// Without the limit these events would exceed the quota.
	for deadline := time.Now().Add(2 * time.Minute); refused.Load() < 1000; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d events were stored, and %d refused: %v", stored.Load(), refused.Load(), refusal.Load())
		}
	}
	end()
	t.Logf("%d events were stored, and %d refused: %s", stored.Load(), refused.Load(), refusal.Load())
	noAlarm(t, c)

	_, err = api.Call("DELETE", "events", "")
	c.Must(err)
	compactAll(t, c)
	c.Eventually("events are stored again", func(context.Context) error { return create("events", event) })
}

func compactAll(t *testing.T, c *cluster.Cluster) {
	client := c.Leader().Client()
	newest, err := client.Get(t.Context(), "any")
	c.Must(err)
	_, err = client.Compact(t.Context(), newest.Header.Revision)
	c.Must(err)
}

func TestTenantsAtTheirLimit(t *testing.T) {
	c, setRules := limited(t, "/t/* bytes=100kB\n/slow/ puts-per-second=1", 100*mb, q)
	m, ctx := c.Members[0], t.Context()
	client := m.Client()
	says := func(what string, texts ...string) {
		t.Helper()
		c.Eventually(what, func(context.Context) error {
			said, _ := ctl(t, m, what)
			if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(said, text) }) {
				return errors.New(said)
			}
			t.Log(said)
			return nil
		})
	}
	_, err := client.Put(ctx, "/t/a/key", random(99_880))
	c.Must(err)
	says("du", "100%  100 kB  /t/a/")
	says("doctor", "The prefix /t/a/ has 100 kB")

	lease, err := client.Grant(ctx, 600)
	c.Must(err)
	before, err := m.Status(ctx)
	c.Must(err)
	put, name := clientv3.OpPut("/t/a/more", ""), []byte("/t/a/queue")
	refused := func(what string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), rpctypes.ErrNoSpace.Error()) {
			t.Errorf("%s: %v", what, err)
		}
	}
	_, err = client.Do(ctx, put)
	refused("a put", err)
	_, err = client.Txn(ctx).Then(clientv3.OpPut("/free", ""), clientv3.OpTxn(nil, nil, []clientv3.Op{put})).Commit()
	refused("a nested transaction", err)
	_, err = v3lockpb.NewLockClient(client.ActiveConnection()).Lock(ctx, &v3lockpb.LockRequest{Name: name, Lease: int64(lease.ID)})
	refused("a lock", err)
	_, err = v3electionpb.NewElectionClient(client.ActiveConnection()).Campaign(ctx, &v3electionpb.CampaignRequest{Name: name, Lease: int64(lease.ID)})
	refused("a campaign", err)
	response, err := m.HTTP().Post(m.ClientURL+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"L3QvYS9tb3Jl"}`))
	c.Must(err)
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	refused("the JSON gateway", errors.New(string(text)))
	after, err := m.Status(ctx)
	c.Must(err)
	if after.RaftIndex != before.RaftIndex || response.StatusCode != 429 {
		t.Errorf("the log has gone from %d to %d, and the gateway has responded with %s", before.RaftIndex, after.RaftIndex, response.Status)
	}

	setRules("/t/* bytes=200kB\n/slow/ puts=1")
	says("doctor", "refuses its --prefix-limits-file")
	if !m.HasLogged("line 2: expected bytes=SIZE or puts-per-second=NUMBER: /slow/ puts=1") {
		t.Error(m.LogTail())
	}
	_, err = client.Do(ctx, put)
	refused("a put after a bad rule", err)
	setRules("/t/* bytes=200kB\n/slow/ puts-per-second=1")
	c.Eventually("the higher limit holds", func(ctx context.Context) error {
		_, err := client.Do(ctx, put)
		return err
	})

	// A user without permission cannot use up the rate of a prefix.
	must := func(_ any, err error) { t.Helper(); c.Must(err) }
	as := func(user string) *clientv3.Client {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, Username: user, Password: "secret", Logger: client.GetLogger()})
		c.Must(err)
		t.Cleanup(func() { client.Close() })
		return client
	}
	must(client.UserAdd(ctx, "root", "secret"))
	must(client.UserGrantRole(ctx, "root", "root"))
	must(client.UserAdd(ctx, "stranger", "secret"))
	must(client.AuthEnable(ctx))
	root, stranger := as("root"), as("stranger")
	for range 10 {
		if _, err := stranger.Put(ctx, "/slow/key", ""); !errors.Is(err, rpctypes.ErrPermissionDenied) {
			t.Errorf("a put without permission: %v", err)
		}
	}
	must(root.Put(ctx, "/slow/key", ""))
}
