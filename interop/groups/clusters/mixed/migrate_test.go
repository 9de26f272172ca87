package mixed

import (
	"math/rand/v2"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

const (
	migrateOperationsShort, migrateOperationsFull = 3_000, 100_000
	migrateCounters, migrateOthers                = 3, 9
	migrateThink                                  = 8 * time.Millisecond

	// migrateRest is the pause between two changes of leadership or membership. Reads that wait for the old leader are
	// refused, and etcd drops proposals while it transfers leadership. So a request that meets two changes would fail twice.
	migrateRest = cluster.RequestMax
)

func migrateOperations() int {
	if full() {
		return migrateOperationsFull
	}
	return migrateOperationsShort
}

// migrate replaces the members of a cluster one by one, first by members of the one kind and then of the other. After each
// step all members must have the same content, and each of them leads once.
func migrate(t *testing.T, c *cluster.Cluster, gauge *cluster.Gauge, join func(cluster.Kind) *cluster.Member, kinds ...cluster.Kind) {
	t.Helper()
	for _, kind := range kinds {
		for _, old := range append([]*cluster.Member(nil), c.Members...) {
			began := time.Now()
			replacement := join(kind)
			gauge.Serve(c.Members)
			c.EqualHashes()
			if c.Leader() == old {
				c.MoveLeader(replacement)
				time.Sleep(migrateRest)
			}
			c.Remove(old)
			gauge.Serve(c.Members)
			time.Sleep(migrateRest)
			for _, m := range c.Members {
				c.MoveLeader(m)
				time.Sleep(migrateRest)
			}
			hash := c.EqualHashes()
			t.Logf("%s replaced by %s in %s; each has led; HashKV %x at revision %d on all", old, replacement,
				time.Since(began).Round(time.Millisecond), hash.Hash, hash.Revision)
		}
	}
}

// Three members of etcd are replaced one by one by quorate under load, and then back. No request may take longer than
// two election timeouts, or need more than one retry on another endpoint. Each increment of a counter must count
// exactly once.
func TestMigration(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	c := cluster.New(t, nil, cluster.Etcd37, cluster.Etcd37, cluster.Etcd37)
	c.Start()
	began := time.Now()
	done := fill(t, c, migrateOperations(), seed)
	t.Logf("put initial keys in %s: %s", time.Since(began).Round(time.Millisecond), done)
	gauge := cluster.NewGauge(c.Members)
	load := cluster.StartLoad(gauge, cluster.LoadOptions{Counters: migrateCounters, Others: migrateOthers, Think: migrateThink})
	migrate(t, c, gauge, c.Join, cluster.Quorate, cluster.Etcd37)
	load.Finish(t)
	c.EqualHashes()
	c.Stop()
	equalLogs(t, c.Members, 1)
}

// Members of etcd are replaced by quorate under load, with TLS between all members and for clients, and with users.
// Each new member first gets a login that it knows. No more requests may fail than when members of etcd replace each
// other.
func TestMigrationWithTLSAndUsers(t *testing.T) {
	drill := func(kinds ...cluster.Kind) *cluster.Gauge {
		c := cluster.NewSecure(t, []string{cheapPasswords}, cluster.Etcd37, cluster.Etcd37, cluster.Etcd37)
		c.Start()
		step := &steps{t: t, c: c}
		step.users()
		done := fill(t, c, migrateOperations(), rand.Uint64())
		t.Logf("put initial keys: %s", done)
		gauge := cluster.NewGauge(c.Members)
		load := cluster.StartLoad(gauge, cluster.LoadOptions{Counters: migrateCounters, Others: migrateOthers, Think: migrateThink, Persists: true})
		join := func(kind cluster.Kind) *cluster.Member {
			joiner := step.join(kind)
			step.equalUsers()
			return joiner
		}
		migrate(t, c, gauge, join, kinds...)
		load.End(t)
		step.changes("after-" + kinds[0].Name[:4])
		c.EqualHashes()
		c.Stop()
		equalLogs(t, c.Members, 1)
		return gauge
	}
	gauge := drill(cluster.Quorate, cluster.Etcd37)
	err := gauge.Verdict()
	if err == nil {
		return
	}
	t.Logf("%v\nthe same with members of etcd only:", err)
	if alone := drill(cluster.Etcd37, cluster.Etcd37); gauge.Failures() > alone.Failures() {
		t.Errorf("%d requests have failed, and %d with members of etcd only", gauge.Failures(), alone.Failures())
	}
}
