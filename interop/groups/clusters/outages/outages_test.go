// Package outages measures how long clients wait after a fault, on quorate, on etcd 3.7 and on mixed clusters, all with
// default flags. It prints the figures beside their goals. A test fails only for a wrong result, never for a time.
package outages

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

// steady is the time after which quorate knows the usual gaps between its leader's messages.
const steady = 6 * time.Second

// long is longer than any election timeout.
const long = 2500 * time.Millisecond

var (
	q, e = cluster.Quorate, cluster.Etcd37
	full = os.Getenv("QUORATE_INTEROP_FULL") != ""
	pure = map[string][]cluster.Kind{"quorate": {q, q, q}, "etcd": {e, e, e}}
	all  = map[string][]cluster.Kind{"quorate": {q, q, q}, "etcd": {e, e, e}, "one-etcd": {e, q, q}, "two-etcd": {e, e, q}}
)

// side runs `measure` on each kind of cluster at the same time. They mostly wait.
func side(t *testing.T, clusters map[string][]cluster.Kind, measure func(*testing.T, *cluster.Cluster)) {
	var running sync.WaitGroup
	for name, kinds := range clusters {
		running.Go(func() { t.Run(name, func(t *testing.T) { measure(t, cluster.New(t, nil, kinds...)) }) })
	}
	running.Wait()
}

// write puts one key again and again at a member until `during` returns. It gives each put `patience`, and returns the
// sorted times between two responses. No put may take effect twice.
func write(t *testing.T, at *cluster.Member, patience time.Duration, during func()) []time.Duration {
	key := strconv.FormatInt(time.Now().UnixNano(), 10)
	over, end := context.WithCancel(context.Background())
	var gaps []time.Duration
	var tried int64
	var writer sync.WaitGroup
	writer.Go(func() {
		for last, failed := time.Now(), false; over.Err() == nil || failed && t.Context().Err() == nil; tried++ {
			ctx, cancel := context.WithTimeout(context.Background(), patience)
			_, err := at.Client().Put(ctx, key, "")
			cancel()
			if failed = err != nil; !failed {
				gaps = append(gaps, time.Since(last))
				time.Sleep(10 * time.Millisecond)
				last = time.Now()
			}
		}
	})
	time.Sleep(200 * time.Millisecond)
	during()
	end()
	writer.Wait()
	found, err := at.Client().Get(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	if version := found.Kvs[0].Version; version < int64(len(gaps)) || version > tried {
		t.Errorf("%d of %d puts were served, and %d have taken effect", len(gaps), tried, version)
	}
	slices.Sort(gaps)
	return gaps
}

func otherThan(c *cluster.Cluster, not ...*cluster.Member) *cluster.Member {
	return c.Members[slices.IndexFunc(c.Members, func(m *cluster.Member) bool { return !slices.Contains(not, m) })]
}

func percentile(sorted []time.Duration, percent int) time.Duration {
	return sorted[min(len(sorted)*percent/100, len(sorted)-1)].Round(100 * time.Microsecond)
}

// loseLeaders strikes one leader after the other, and prints the longest gap of a client at a follower.
func loseLeaders(t *testing.T, c *cluster.Cluster, goal string, strike, heal func(*cluster.Member)) {
	c.Start()
	var longest []time.Duration
	for range map[bool]int{false: 5, true: 20}[full] {
		time.Sleep(steady)
		leader := c.Leader()
		gaps := write(t, otherThan(c, leader), 150*time.Millisecond, func() {
			strike(leader)
			time.Sleep(long)
		})
		longest = append(longest, percentile(gaps, 100))
		heal(leader)
		c.AwaitReady()
	}
	c.EqualHashes()
	slices.Sort(longest)
	t.Logf("median %s, worst of %d %s (quorate's goal: %s)", percentile(longest, 50), len(longest), percentile(longest, 100), goal)
}

func TestLeaderIsKilled(t *testing.T) {
	side(t, all, func(t *testing.T, c *cluster.Cluster) {
		loseLeaders(t, c, "200ms, 400ms", func(m *cluster.Member) { c.Must(m.Kill()) }, func(m *cluster.Member) { c.Must(m.Spawn()) })
	})
}

func TestLeaderFreezes(t *testing.T) {
	side(t, all, func(t *testing.T, c *cluster.Cluster) {
		loseLeaders(t, c, "median 600ms", (*cluster.Member).Pause, (*cluster.Member).Resume)
	})
}

func TestLeaderIsCutOff(t *testing.T) {
	side(t, all, func(t *testing.T, c *cluster.Cluster) {
		network := c.Proxied()
		loseLeaders(t, c, "median 600ms", network.Isolate, func(*cluster.Member) { network.Heal() })
	})
}

func TestSecondVoter(t *testing.T) {
	pairs := map[string][]cluster.Kind{"quorate": {q}, "etcd": {e}, "quorate-joins-etcd": {e}}
	side(t, pairs, func(t *testing.T, c *cluster.Cluster) {
		c.Start()
		joiner := map[bool]cluster.Kind{false: q, true: e}[t.Name() == "TestSecondVoter/etcd"]
		gaps := write(t, c.Members[0], time.Second, func() { c.JoinAsVoter(joiner) })
		t.Logf("%s (quorate's goal: 1s)", percentile(gaps, 100))
	})
}

func TestSlowDisk(t *testing.T) {
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			side(t, pure, func(t *testing.T, c *cluster.Cluster) {
				c.Start()
				slow := c.Leader()
				if role == "follower" {
					slow = otherThan(c, slow)
				}
				p99 := func(over time.Duration) time.Duration {
					return percentile(write(t, otherThan(c, slow), 10*time.Second, func() { time.Sleep(over) }), 99)
				}
				before := p99(steady)
				delay := exec.Command(cluster.Program(t, "QUORATE_STRACE"), "-f", "-qq", "-o", os.DevNull, "-p", strconv.Itoa(slow.Pid()),
					"-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_exit=500000")
				c.Beside(delay)
				p99(3 * time.Second)
				after := p99(steady)
				t.Logf("p99 at another member %s, before %s: %.1f times (quorate's goal: 3); the slow member leads: %t", after, before,
					after.Seconds()/before.Seconds(), c.Leader() == slow)
			})
		})
	}
}

func TestBusyMachineHasNoElection(t *testing.T) {
	c := cluster.New(t, nil, q, q, q)
	c.Start()
	leader, over := c.Leader(), map[bool]time.Duration{false: 20 * time.Second, true: 10 * time.Minute}[full]
	term := func() uint64 {
		status, err := leader.Status(t.Context())
		c.Must(err)
		return status.RaftTerm
	}
	before := term()
	for range 2 * runtime.NumCPU() {
		c.Beside(exec.Command("sh", "-c", "while :; do :; done"))
	}
	gaps := write(t, otherThan(c, leader), 10*time.Second, func() { time.Sleep(over) })
	if after := term(); after != before {
		c.Must(fmt.Errorf("the term has gone from %d to %d", before, after))
	}
	t.Logf("no election in %s; the longest put took %s", over, percentile(gaps, 100))
}
