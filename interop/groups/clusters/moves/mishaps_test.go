package moves

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"quorate/interop/harness/cluster"
)

// mixable are the releases that can be in one cluster with quorate.
var mixable = releases[1:]

// withEach runs a test under load on a new cluster for each release. A zero kind stands for the release.
func withEach(t *testing.T, some []release, kinds [3]cluster.Kind, test func(c *trial)) {
	t.Parallel()
	for _, r := range some {
		t.Run(r.name, func(t *testing.T) {
			kinds := kinds
			for number, kind := range kinds {
				if kind == (cluster.Kind{}) {
					kinds[number] = r.kind
				}
			}
			c := newTrial(t, r, cluster.New(t, flags, kinds[:]...))
			c.fill()
			c.remember()
			c.startLoad()
			test(c)
			c.check()
		})
	}
}

// asIs sends and receives bytes without a look at them.
type asIs struct{}

func (asIs) Name() string                        { return "proto" }
func (asIs) Marshal(message any) ([]byte, error) { return message.([]byte), nil }
func (asIs) Unmarshal([]byte, any) error         { return nil }

// etcd puts these requests into the log, also for a client without a login. All members must apply them alike.
func TestOddRequestsToTheEtcdMember(t *testing.T) {
	withEach(t, mixable, [3]cluster.Kind{{}, cluster.Quorate, cluster.Quorate}, func(c *trial) {
		anonymous := c.Members[0].As(c.t, "", "")
		send := func() (put, txn error) {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			defer cancel()
			// The key k, and the field of the value as a number.
			put = anonymous.ActiveConnection().Invoke(ctx, "/etcdserverpb.KV/Put", []byte{0x0a, 0x01, 0x6b, 0x10, 0x01}, new([]byte),
				grpc.ForceCodec(asIs{}), grpc.WaitForReady(true))
			nested := clientv3.OpPut("deep", "")
			for range 60 {
				nested = clientv3.OpTxn(nil, []clientv3.Op{nested}, nil)
			}
			return put, errorOf(anonymous.Do(ctx, nested))
		}
		// Before 3.7, etcd refuses the put when it decodes it.
		if put, txn := send(); txn != nil || (put != nil && c.release.kind == cluster.Etcd37) {
			c.t.Fatalf("the put: %v; the transaction: %v", put, txn)
		}
		c.AwaitReady()
		// This release checks no rights in nested transactions (GHSA-rfx7-8w68-q57q). The manual warns of it.
		if c.release.kind == cluster.Etcd3516 {
			return
		}
		c.addUsers()
		c.remember()
		if put, txn := send(); put == nil || txn == nil {
			c.t.Errorf("without a login: the put: %v; the transaction: %v", put, txn)
		}
	})
}

// The v2 API was used, but no key of it is left. Then one member is replaced by etcd, and another is converted back.
func TestEtcdAfterTheV2API(t *testing.T) {
	uses := map[string][][3]string{
		"read":    {{http.MethodGet, "/v2/keys/x?quorum=true", "Key not found"}},
		"refused": {{http.MethodPut, "/v2/keys/x?prevExist=true&value=1", "Key not found"}},
		"removed": {{http.MethodPut, "/v2/keys/x?value=1", `"set"`}, {http.MethodDelete, "/v2/keys/x", `"delete"`}},
	}
	for name, requests := range uses {
		t.Run(name, func(t *testing.T) {
			withEach(t, releases[3:], [3]cluster.Kind{cluster.Quorate, cluster.Quorate, cluster.Quorate}, func(c *trial) {
				c.awaitVersion("3.7")
				for _, each := range requests {
					c.v2(each[0], each[1], each[2])
				}
				if c.release.kind == cluster.Etcd37 {
					m := c.Members[2]
					c.Must(m.Stop())
					c.Renew(m)
					c.Become(m, c.release.kind)
					c.start(m)
				} else {
					// No etcd joins during a downgrade.
					c.downgrade()
				}
				c.same(c.convertOne(c.Members[1], c.release.kind, false), works)
				c.ids = ""
				// Whatever the responses are, the members of etcd must get no entry of them.
				for _, each := range requests {
					c.request(c.Members[0], each[0], each[1])
				}
			})
		})
	}
}

func (c *trial) v2(method, path, expected string) {
	if response := c.request(c.Members[0], method, path); !strings.Contains(response, expected) {
		c.t.Fatalf("%s %s: %s, without %s", method, path, response, expected)
	}
}

func TestKeysOfTheV2APIAreDroppedOnlyOnRequest(t *testing.T) {
	withEach(t, releases[4:], [3]cluster.Kind{cluster.Quorate, cluster.Quorate, cluster.Quorate}, func(c *trial) {
		c.awaitVersion("3.7")
		c.v2(http.MethodPut, "/v2/keys/x?value=1", `"set"`)
		c.AwaitReady()
		c.Stop()
		for _, m := range c.Members {
			c.same(c.convert(m, c.release.kind), refused)
			c.same(c.convert(m, c.release.kind, "--drop-v2"), works)
		}
		c.Start()
	})
}

// An image is rolled back, so etcd starts on a directory of quorate. Afterwards quorate starts again, with no other step.
func TestEtcdStartsOnceOnOurDirectory(t *testing.T) {
	withEach(t, releases, [3]cluster.Kind{cluster.Quorate, cluster.Quorate, cluster.Quorate}, func(c *trial) {
		m := c.Members[0]
		c.Must(m.Stop())
		c.Become(m, c.release.kind)
		if c.starts(m) {
			c.t.Fatalf("%s serves without the data of quorate", m)
		}
		c.Become(m, cluster.Quorate)
		c.start(m)
	})
}
