package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

const (
	failoversShort, failoversFull = 3, 10
	failoverWriters               = 16
	failoverMax                   = 2 * cluster.ElectionTimeout
	// failoverPutTimeout is longer than the goal allows. So if the goal is missed, the actual time is still measured.
	failoverPutTimeout = 10 * time.Second
	failoverProbePause = 10 * time.Millisecond
)

// The leader is killed under load. A write that began after the kill must be acknowledged within two election timeouts,
// in the median of all rounds.
func TestFailover(t *testing.T) {
	c := cluster.New(t, nil, cluster.Quorate, cluster.Quorate, cluster.Quorate)
	c.Start()
	var took []time.Duration
	for round := range rounds(failoversShort, failoversFull) {
		victim := c.Leader()
		elapsed := failover(t, c, victim, round)
		took = append(took, elapsed)
		c.Must(victim.Spawn())
		c.AwaitReady()
	}
	slices.Sort(took)
	median := took[len(took)/2]
	t.Logf("first write after kill -9 of the leader: median %s of %v (limit %s)", median.Round(time.Millisecond), took, failoverMax)
	if median > failoverMax {
		t.Errorf("median %s", median)
	}
	c.EqualHashes()
}

// failover kills the leader while clients write through all members. It returns the time until a put was served that
// began after the kill.
func failover(t *testing.T, c *cluster.Cluster, victim *cluster.Member, round int) time.Duration {
	t.Helper()
	var survivors []*cluster.Member
	for _, m := range c.Members {
		if m != victim {
			survivors = append(survivors, m)
		}
	}
	var stop atomic.Bool
	var running sync.WaitGroup
	var puts atomic.Int64
	over, cancel := context.WithTimeout(context.Background(), failoverPutTimeout)
	defer cancel()
	put := func(m *cluster.Member, key string) error {
		_, err := m.Client().Put(over, key, "x")
		return err
	}
	for number := range failoverWriters {
		running.Go(func() {
			for step := 0; !stop.Load(); step++ {
				m := c.Members[(number+step)%len(c.Members)]
				if put(m, fmt.Sprintf("failover/%d/%d", number, step)) == nil {
					puts.Add(1)
				}
			}
		})
	}
	time.Sleep(500 * time.Millisecond)
	if puts.Load() == 0 {
		t.Error("there was no load")
	}
	killed := time.Now()
	c.Must(victim.Kill())
	// Requests that a follower has forwarded to the dead leader are lost, and time out late. So a new put starts every few
	// milliseconds, without waiting for the earlier ones.
	first := make(chan time.Duration, 1)
	for step := 0; len(first) == 0 && time.Since(killed) < failoverPutTimeout; step++ {
		m := survivors[step%len(survivors)]
		running.Go(func() {
			if put(m, fmt.Sprintf("failover/after/%d", step)) == nil {
				select {
				case first <- time.Since(killed):
				default:
				}
			}
		})
		time.Sleep(failoverProbePause)
	}
	stop.Store(true)
	cancel()
	running.Wait()
	if len(first) == 0 {
		c.Must(fmt.Errorf("no put was served within %s after %s was killed", failoverPutTimeout, victim))
	}
	elapsed := <-first
	t.Logf("round %d: %s killed after %d puts, first write after %s", round+1, victim, puts.Load(), elapsed.Round(time.Millisecond))
	return elapsed
}
