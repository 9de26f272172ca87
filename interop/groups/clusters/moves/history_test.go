package moves

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

// Without the strict check, a change of members need not wait five seconds after each start.
var flags = []string{"--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false", "--bcrypt-cost=4"}

// history is what has happened to a cluster of etcd before the move.
type history struct {
	name  string
	steps []func(*trial)
	// killed members end by SIGKILL under load.
	killed bool
	// secure members use TLS, and verify clients and each other.
	secure bool
	flags  []string
}

func histories() []history {
	all := []history{{
		name:   "everything",
		steps:  []func(*trial){(*trial).restoreElsewhere, (*trial).addUsers, (*trial).promoteLearners, (*trial).updateURL, (*trial).removeMember},
		killed: true,
		// Some changes of members are then only in the snapshot of the v2 store, and others only in the log.
		flags: []string{"--snapshot-count=20"},
	}}
	if os.Getenv("QUORATE_INTEROP_FULL") == "" {
		return all
	}
	one := func(name string, step func(*trial)) history { return history{name: name, steps: []func(*trial){step}} }
	return append(all,
		one("learners", (*trial).promoteLearners), one("urls", (*trial).updateURL), one("removed", (*trial).removeMember),
		one("restored", (*trial).restoreElsewhere), one("users", (*trial).addUsers), history{name: "killed", killed: true},
		history{name: "tls", secure: true})
}

// make returns a stopped cluster of three members with this history.
func (h history) make(t *testing.T, r release) *trial {
	create := cluster.New
	if h.secure {
		create = cluster.NewSecure
	}
	c := newTrial(t, r, create(t, slices.Concat(flags, h.flags), r.kind, r.kind, r.kind))
	c.fill()
	for _, step := range h.steps {
		step(c)
	}
	c.remember()
	c.startLoad()
	for _, m := range c.Members {
		if h.killed {
			c.Must(m.Kill())
		} else {
			c.Must(m.Stop())
		}
	}
	c.endLoad()
	return c
}

func newTrial(t *testing.T, r release, members *cluster.Cluster) *trial {
	c := &trial{Cluster: members, t: t, release: r, ledger: &ledger{}}
	c.excused = map[*cluster.Member]int{}
	c.Start()
	return c
}

// do repeats a call to the first member until it succeeds.
func (c *trial) do(what string, call func(ctx context.Context, client *clientv3.Client) error) {
	c.t.Helper()
	c.Eventually(what, func(ctx context.Context) error { return call(ctx, c.Members[0].Client()) })
}

func errorOf[T any](_ T, err error) error { return err }

// fill makes keys with old versions, deleted keys, leases and a compaction.
func (c *trial) fill() {
	for round := range 3 {
		c.do("filling", func(ctx context.Context, client *clientv3.Client) error {
			lease, err := client.Grant(ctx, int64(10_000+round))
			if err != nil {
				return err
			}
			put, err := client.Txn(ctx).Then(
				clientv3.OpPut("changed", fmt.Sprint(round)), clientv3.OpPut(fmt.Sprint("leased/", round), "", clientv3.WithLease(lease.ID)),
				clientv3.OpPut(fmt.Sprint("deleted/", round), ""), clientv3.OpDelete(fmt.Sprint("deleted/", round-1)),
			).Commit()
			if err != nil || round != 0 {
				return err
			}
			return errorOf(client.Compact(ctx, put.Header.Revision, clientv3.WithCompactPhysical()))
		})
	}
}

func (c *trial) restoreElsewhere() {
	file := c.Save(c.Members[0])
	c.Stop()
	for _, m := range c.Members {
		c.Readdress(m)
	}
	c.Restore(file, c.release.kind)
	c.Start()
}

func (c *trial) addUsers() {
	client, ctx := c.Members[0].Client(), c.t.Context()
	c.Must(errorOf(client.RoleAdd(ctx, "root")))
	c.Must(errorOf(client.RoleAdd(ctx, "shop")))
	c.Must(errorOf(client.RoleGrantPermission(ctx, "shop", "shop/", "shop0", clientv3.PermissionType(clientv3.PermReadWrite))))
	for _, name := range []string{"root", "shop"} {
		c.Must(errorOf(client.UserAdd(ctx, name, "of "+name)))
		c.Must(errorOf(client.UserGrantRole(ctx, name, name)))
	}
	c.Login("root", "of root")
	c.Must(errorOf(client.AuthEnable(ctx)))
	c.hasUsers = true
}

// promoteLearners replaces two members by ones that join as learners, as those of kubeadm do.
func (c *trial) promoteLearners() {
	// etcd 3.5.16 does not respond to a promotion that it has passed on to the leader, if it needs a login.
	for range 2 {
		c.lead(c.Members[0])
		c.Join(c.release.kind)
		c.remove(c.Members[1])
	}
}

func (c *trial) removeMember() {
	c.remove(c.JoinAsVoter(c.release.kind))
}

func (c *trial) remove(m *cluster.Member) {
	c.lead(c.Members[0])
	c.Must(m.Kill())
	c.Eventually(fmt.Sprintf("%s is removed", m), func(ctx context.Context) error {
		id, err := c.Listed(ctx, m)
		if err != nil || id == 0 {
			return err
		}
		return errorOf(c.Members[0].Client().MemberRemove(ctx, id))
	})
	c.Members = slices.DeleteFunc(c.Members, func(other *cluster.Member) bool { return other == m })
	c.AwaitReady()
}

func (c *trial) updateURL() {
	m := c.Members[2]
	id, err := m.ID(c.t.Context())
	c.Must(err)
	c.lead(c.Members[0])
	c.Must(m.Stop())
	c.Readdress(m)
	c.do("updating a URL", func(ctx context.Context, client *clientv3.Client) error {
		return errorOf(client.MemberUpdate(ctx, id, []string{m.PeerURL}))
	})
	c.start(m)
}
