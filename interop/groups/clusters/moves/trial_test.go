package moves

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

// withoutQuorum is how long a member without a quorum gets to acknowledge a write.
const withoutQuorum = 500 * time.Millisecond

var panicked = regexp.MustCompile(`(?m)^panic: .*|.*panicked at.*|.*"level":"panic".*`)

// trial is a cluster, with what must survive its move.
type trial struct {
	*cluster.Cluster
	t       *testing.T
	release release
	ledger  *ledger
	// endLoad is set while the load runs.
	endLoad  func()
	hasUsers bool
	// content describes the keys at `revision`, the leases and the users.
	content  string
	revision int64
	// isRaised is true after a restore to Quorate, which compacts `revision`.
	isRaised bool
	// ids are those of the cluster and its members; empty after a way that changes them.
	ids string
	// reason is the output of the last program that has refused something.
	reason string
	// excused is the part of each member's log that ends with a start that was expected to fail.
	excused map[*cluster.Member]int
}

func (c *trial) copy(t *testing.T) *trial {
	copied := *c
	copied.Cluster, copied.t, copied.ledger = c.Copy(t), t, &ledger{keys: c.ledger.list()}
	copied.excused = map[*cluster.Member]int{}
	return &copied
}

func (c *trial) start(m *cluster.Member) {
	c.t.Helper()
	c.Must(m.Spawn())
	c.Must(m.AwaitReady())
}

// starts is false if the program ends by itself.
func (c *trial) starts(m *cluster.Member) bool {
	c.t.Helper()
	c.Must(m.Spawn())
	err := m.AwaitReady()
	if err == nil || m.Runs() {
		c.Must(err)
		return true
	}
	// A panic is one of etcd's ways to refuse a start.
	c.reason, c.excused[m] = err.Error(), len(m.Log())
	return false
}

// lead makes a member the leader. On a busy machine an election may come between.
func (c *trial) lead(m *cluster.Member) {
	c.Eventually(fmt.Sprintf("%s leads", m), func(ctx context.Context) error {
		id, err := m.ID(ctx)
		if err != nil {
			return err
		}
		return errorOf(c.Leader().Client().MoveLeader(ctx, id))
	})
}

// remember notes what `check` compares.
func (c *trial) remember() {
	c.revision = c.EqualHashes().Revision
	c.do("reading the content", func(ctx context.Context, client *clientv3.Client) (err error) {
		c.content, err = c.describe(ctx, client)
		return err
	})
	c.ids = c.members(c.Members[0])
}

func (c *trial) describe(ctx context.Context, client *clientv3.Client) (string, error) {
	before := clientv3.WithRev(c.revision)
	if c.isRaised {
		before = clientv3.WithMaxCreateRev(c.revision)
	}
	keys, err := client.Get(ctx, "", clientv3.WithPrefix(), before)
	if err != nil {
		return "", err
	}
	var lines []string
	for _, kv := range keys.Kvs {
		// Each comparison of hashes writes this key again.
		if string(kv.Key) != "hash-marker" {
			lines = append(lines, fmt.Sprint(kv))
		}
	}
	leases, err := client.Leases(ctx)
	if err != nil {
		return "", err
	}
	for _, listed := range leases.Leases {
		lease, err := client.TimeToLive(ctx, listed.ID, clientv3.WithAttachedKeys())
		if err != nil {
			return "", err
		}
		lines = append(lines, fmt.Sprintf("lease %x for %d s: %s", lease.ID, lease.GrantedTTL, lease.Keys))
	}
	users, err := client.UserList(ctx)
	if err != nil {
		return "", err
	}
	for _, name := range users.Users {
		user, err := client.UserGet(ctx, name)
		if err != nil {
			return "", err
		}
		for _, role := range user.Roles {
			rights, err := client.RoleGet(ctx, role)
			if err != nil {
				return "", err
			}
			// From 3.5 on, etcd lists a right for root that is not stored.
			if role == "root" {
				rights.Perm = nil
			}
			lines = append(lines, fmt.Sprintf("user %s has role %s: %v", name, role, rights.Perm))
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n"), nil
}

// members checks that `m` lists exactly the members of the test, as voters. It returns the ids.
func (c *trial) members(m *cluster.Member) (ids string) {
	c.Eventually(fmt.Sprintf("%s lists the members", m), func(ctx context.Context) error {
		list, err := m.Client().MemberList(ctx)
		if err != nil {
			return err
		}
		var listed, right []string
		ids = fmt.Sprintf("cluster %x:", list.Header.ClusterId)
		for _, each := range list.Members {
			listed = append(listed, fmt.Sprint(each.Name, each.PeerURLs, each.ClientURLs, each.IsLearner))
			ids += fmt.Sprintf(" %s=%x", each.Name, each.ID)
		}
		for _, each := range c.Members {
			right = append(right, fmt.Sprint(each.Name, []string{each.PeerURL}, []string{each.ClientURL}, false))
		}
		if slices.Sort(listed); !slices.Equal(listed, slices.Sorted(slices.Values(right))) {
			return fmt.Errorf("%q, not %q", listed, right)
		}
		return nil
	})
	return ids
}

// check tests the quorum, which restarts each member. Then it ends the load, and compares each member with what was before.
func (c *trial) check() {
	c.t.Helper()
	for number, m := range c.Members {
		second, last := c.Members[(number+1)%3], c.Members[(number+2)%3]
		c.Must(m.Kill())
		c.progress()
		c.lead(last)
		c.Must(second.Kill())
		ctx, cancel := context.WithTimeout(context.Background(), withoutQuorum)
		_, err := last.Client().Put(ctx, "alone", "")
		cancel()
		if err == nil {
			c.t.Fatalf("%s has acknowledged a write while both others were down", last)
		}
		c.Must(second.Spawn())
		c.start(m)
		c.AwaitReady()
	}
	c.progress()
	c.endLoad()
	c.EqualHashes()
	for _, m := range c.Members {
		if ids := c.members(m); c.ids != "" && ids != c.ids {
			c.t.Errorf("%s has the ids %s, not %s", m, ids, c.ids)
		}
		c.checkContent(m)
		c.checkLedger(m)
		if line := panicked.FindString(m.Log()[c.excused[m]:]); line != "" || !m.Runs() {
			c.t.Errorf("%s has ended or panicked: %s", m, line)
		}
	}
}

func (c *trial) checkContent(m *cluster.Member) {
	c.Eventually(fmt.Sprintf("%s has the content from before", m), func(ctx context.Context) error {
		content, err := c.describe(ctx, m.Client())
		if err == nil && content != c.content {
			err = fmt.Errorf("it has\n%s\nnot\n%s", content, c.content)
		}
		return err
	})
	if !c.hasUsers {
		return
	}
	shop := m.As(c.t, "shop", "of shop")
	c.Eventually(fmt.Sprintf("%s knows the password and the rights of a user", m), func(ctx context.Context) error {
		if _, err := shop.Get(ctx, "shop/a"); err != nil {
			return err
		}
		if _, err := shop.Get(ctx, "changed"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
			return fmt.Errorf("reading a forbidden key: %v", err)
		}
		return nil
	})
}
