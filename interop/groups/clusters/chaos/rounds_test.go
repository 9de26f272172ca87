package chaos

import (
	"math/rand/v2"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

const (
	roundsShort, roundsFull = 3, 50
	roundsWriters           = 32
	roundsReaders           = 8
	roundsThink             = 30 * time.Millisecond
	faultMin, faultMax      = 200 * time.Millisecond, 3 * time.Second
	calmMin, calmMax        = 300 * time.Millisecond, 1500 * time.Millisecond
	compactEvery            = 5
	servedUnderFaults       = 50
)

// fault is a temporary failure of some members.
type fault struct {
	name string
	// victims chooses the members.
	victims func(c *cluster.Cluster, rng *rand.Rand) []*cluster.Member
	begin   func(h *history, m *cluster.Member) error
	end     func(m *cluster.Member) error
}

func oneOfThem(c *cluster.Cluster, rng *rand.Rand) []*cluster.Member {
	return []*cluster.Member{c.Members[rng.IntN(len(c.Members))]}
}

func leader(c *cluster.Cluster, _ *rand.Rand) []*cluster.Member { return []*cluster.Member{c.Leader()} }

func everyone(c *cluster.Cluster, _ *rand.Rand) []*cluster.Member { return c.Members }

func kill(h *history, m *cluster.Member) error {
	h.crash()
	return m.Kill()
}

func terminate(_ *history, m *cluster.Member) error {
	_, err := m.End(syscall.SIGTERM)
	return err
}

func restart(m *cluster.Member) error { return m.Spawn() }

func pause(_ *history, m *cluster.Member) error {
	m.Pause()
	return nil
}

func resume(m *cluster.Member) error {
	m.Resume()
	return nil
}

// faults are in the order of the short form. Further rounds choose one at random.
var faults = []fault{
	{"kill the leader", leader, kill, restart},
	{"pause the leader", leader, pause, resume},
	{"kill all", everyone, kill, restart},
	{"kill one", oneOfThem, kill, restart},
	{"pause one", oneOfThem, pause, resume},
	{"pause all", everyone, pause, resume},
	{"terminate one", oneOfThem, terminate, restart},
}

// Members are killed, paused and restarted, one at a time or all at once, while 32 clients write and 8 clients read. No
// acknowledged write may be lost, all members must have the same content in the end, and all responses to clients must
// be linearizable.
func TestRoundsOfFaults(t *testing.T) {
	seed := drawSeed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	// With these flags the members take snapshots and truncate their logs during the test.
	c := cluster.New(t, []string{"--snapshot-count", "500", "--snapshot-catchup-entries", "100"},
		cluster.Quorate, cluster.Quorate, cluster.Quorate)
	c.Start()
	h := newHistory(t, filepath.Join(c.Dir(), "history.jsonl"))
	all := startClients(t, c, h, roundsWriters, roundsReaders, roundsThink, seed)
	compactor := all.client(roundsWriters+roundsReaders+1, seed)
	underFaults := 0
	for round := range rounds(roundsShort, roundsFull) {
		chosen := faults[rng.IntN(len(faults))]
		if round < len(faults) {
			chosen = faults[round]
		}
		victims := chosen.victims(c, rng)
		before := h.served()
		for _, m := range victims {
			c.Must(chosen.begin(h, m))
		}
		length := draw(rng, faultMin, faultMax)
		time.Sleep(length)
		during := h.served() - before
		for _, m := range victims {
			c.Must(chosen.end(m))
		}
		c.AwaitReady()
		t.Logf("round %d: %s for %s: %v; %d operations served meanwhile", round+1, chosen.name, length.Round(time.Millisecond), victims, during)
		if len(victims) == 1 {
			underFaults += during
		}
		time.Sleep(draw(rng, calmMin, calmMax))
		if (round+1)%compactEvery == 0 {
			all.compact(compactor)
		}
	}
	all.finish()
	if underFaults < servedUnderFaults || h.counts.Unknown == 0 {
		t.Errorf("the faults had no effect: %d operations served meanwhile, %+v", underFaults, h.counts)
	}
	installed := 0
	for _, m := range c.Members {
		installed += strings.Count(m.Log(), "received and saved database snapshot")
	}
	t.Logf("%d snapshots came from the leader", installed)
	if full() && (installed == 0 || h.counts.Refused == 0) {
		t.Errorf("no member fell behind, or no request was for a compacted revision: %d snapshots, %+v", installed, h.counts)
	}
}

func draw(rng *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(rng.Int64N(int64(most-least)))
}
