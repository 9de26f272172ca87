package chaos

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

const (
	partitionWriters, partitionReaders = 8, 4
	partitionThink                     = 20 * time.Millisecond
	goesOnWithin                       = 5 * time.Second
	// refusedWithin is slightly longer than etcd's time limit for a request (5 s plus two election timeouts).
	refusedWithin = 9 * time.Second
	// silentFor is how long the short form waits to see that there is no response.
	silentFor = 2 * time.Second
)

// partition is a network failure.
type partition struct {
	name string
	// cut breaks the links. It gets the leader and the other two members.
	cut func(n *cluster.Network, leader, second, third *cluster.Member)
	// minority is the member that must refuse requests while the others serve; 0 is the leader, -1 means none.
	minority int
	// deposes is true if another leader must be elected.
	deposes bool
}

var partitions = []partition{
	{"the leader is cut off", func(n *cluster.Network, leader, _, _ *cluster.Member) { n.Isolate(leader) }, 0, true},
	{"a follower is cut off", func(n *cluster.Network, _, second, _ *cluster.Member) { n.Isolate(second) }, 1, false},
	{"the leader sends but receives nothing", func(n *cluster.Network, leader, second, third *cluster.Member) {
		n.Cut(second, leader)
		n.Cut(third, leader)
	}, 0, true},
	{"the leader receives but cannot send", func(n *cluster.Network, leader, second, third *cluster.Member) {
		n.Cut(leader, second)
		n.Cut(leader, third)
	}, 0, true},
	{"a follower sends but receives nothing", func(n *cluster.Network, leader, second, third *cluster.Member) {
		n.Cut(leader, second)
		n.Cut(third, second)
	}, 1, false},
	{"a follower receives but cannot send", func(n *cluster.Network, leader, second, third *cluster.Member) {
		n.Cut(second, leader)
		n.Cut(second, third)
	}, 1, false},
}

// The network between the members fails in one direction or in both. A member without a majority must refuse writes and
// linearizable reads, but serve serializable ones. The others must serve. After the repair all members recover without
// help. All responses to clients must be linearizable.
func TestPartitions(t *testing.T) {
	seed := drawSeed(t)
	chosen := partitions
	if !full() {
		// The short form has one partition of each kind.
		chosen = []partition{partitions[0], partitions[2], partitions[5]}
	}
	c := cluster.New(t, nil, cluster.Quorate, cluster.Quorate, cluster.Quorate)
	network := c.Proxied()
	c.Start()
	h := newHistory(t, filepath.Join(c.Dir(), "history.jsonl"))
	all := startClients(t, c, h, partitionWriters, partitionReaders, partitionThink, seed)
	for _, each := range chosen {
		leader := c.Leader()
		order := []*cluster.Member{leader}
		for _, m := range c.Members {
			if m != leader {
				order = append(order, m)
			}
		}
		began := time.Now()
		each.cut(network, order[0], order[1], order[2])
		minority := order[each.minority]
		var majority []*cluster.Member
		for _, m := range order {
			if m != minority {
				majority = append(majority, m)
			}
		}
		if each.deposes {
			awaitOtherLeader(c, majority, leader)
		}
		goesOn(c, majority, began)
		resumed := time.Since(began)
		refuses(t, c, each.name, minority)
		network.Heal()
		healed := time.Now()
		c.Must(minority.AwaitReady())
		t.Logf("%s: the others served again after %s; healed, %s serves again after %s", each.name, resumed.Round(time.Millisecond),
			minority, time.Since(healed).Round(time.Millisecond))
		if !each.deposes && c.Leader() != leader {
			t.Errorf("%s: leadership went from %s to %s, although it had a majority", each.name, leader, c.Leader())
		}
	}
	all.finish()
}

// awaitOtherLeader waits until the members of the majority follow a leader among themselves.
func awaitOtherLeader(c *cluster.Cluster, majority []*cluster.Member, deposed *cluster.Member) {
	c.Eventually(fmt.Sprintf("another leader than %s", deposed), func(ctx context.Context) error {
		own := map[uint64]bool{}
		for _, m := range majority {
			id, err := m.ID(ctx)
			if err != nil {
				return err
			}
			own[id] = true
		}
		for _, m := range majority {
			status, err := m.Status(ctx)
			if err != nil {
				return err
			}
			if !own[status.Leader] {
				return fmt.Errorf("%s takes %x for the leader", m, status.Leader)
			}
		}
		return nil
	})
}

// goesOn checks that each of these members serves a write and a linearizable read.
func goesOn(c *cluster.Cluster, members []*cluster.Member, began time.Time) {
	for _, m := range members {
		key := fmt.Sprintf("partition/%d", began.UnixNano())
		for what, call := range map[string]func(context.Context) error{
			"a write": func(ctx context.Context) error {
				_, err := m.Client().Delete(ctx, key) // changes nothing that the history would miss
				return err
			},
			"a linearizable read": func(ctx context.Context) error {
				_, err := m.Client().Get(ctx, key)
				return err
			},
		} {
			ctx, cancel := context.WithTimeout(context.Background(), goesOnWithin)
			err := call(ctx)
			cancel()
			if err != nil {
				c.Must(fmt.Errorf("%s of %s, which is with the majority: %w", what, m, err))
			}
		}
	}
}

// refuses checks that a member without a majority acknowledges no write and no linearizable read, and still serves a
// serializable read. The full form also waits until the member returns an error.
func refuses(t *testing.T, c *cluster.Cluster, partition string, m *cluster.Member) {
	t.Helper()
	type refused struct {
		what string
		err  error
	}
	responses := make(chan refused, 2)
	limit := silentFor
	if full() {
		limit = refusedWithin
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	go func() {
		_, err := m.Client().Delete(ctx, "minority")
		responses <- refused{"a write", err}
	}()
	go func() {
		_, err := m.Client().Get(ctx, "minority")
		responses <- refused{"a linearizable read", err}
	}()
	got, err := m.Client().Get(ctx, keyName(0), clientv3.WithSerializable())
	if err != nil {
		c.Must(fmt.Errorf("%s: a serializable read of %s: %w", partition, m, err))
	}
	if got.Header.Revision < 2 {
		t.Errorf("%s: %s shows revision %d", partition, m, got.Header.Revision)
	}
	for range cap(responses) {
		response := <-responses
		switch {
		case response.err == nil:
			t.Errorf("%s: %s of %s was served", partition, response.what, m)
		case full() && ctx.Err() != nil:
			t.Errorf("%s: %s of %s was not refused within %s", partition, response.what, m, limit)
		}
	}
}
