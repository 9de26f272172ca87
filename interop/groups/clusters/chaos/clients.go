package chaos

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/connectivity"

	"quorate/interop/harness/cluster"
)

const (
	keys = 64
	// callTimeout is the time limit of a call. After it the outcome is unknown.
	callTimeout = 1500 * time.Millisecond
	// avoidAfter is how long a client avoids a member after a failed call.
	avoidAfter = time.Second
	// noMemberPause is the pause before a client looks for a connected member again.
	noMemberPause = 50 * time.Millisecond
	servedLimit   = 30 * time.Second
)

// clients send requests to a cluster and record them, until they are stopped.
type clients struct {
	t       *testing.T
	c       *cluster.Cluster
	history *history
	think   time.Duration
	numbers []int
	stopped atomic.Bool
	running sync.WaitGroup
	// compacted is the highest revision that a client has asked to compact.
	compacted atomic.Int64
}

// client is one of the clients.
type client struct {
	*clients
	number int
	rng    *rand.Rand
	writes int
	avoid  map[*cluster.Member]time.Time
}

// startClients starts the clients. The actions of each one follow from the seed and its number.
func startClients(t *testing.T, c *cluster.Cluster, h *history, writers, readers int, think time.Duration, seed uint64) *clients {
	all := &clients{t: t, c: c, history: h, think: think}
	for number := 1; number <= writers+readers; number++ {
		one := all.client(number, seed)
		all.numbers = append(all.numbers, number)
		step := one.write
		if number > writers {
			step = one.read
		}
		all.running.Go(func() {
			for !all.stopped.Load() {
				step()
				time.Sleep(time.Duration((0.5 + one.rng.Float64()) * float64(all.think)))
			}
		})
	}
	return all
}

func (all *clients) client(number int, seed uint64) *client {
	return &client{
		clients: all, number: number, rng: rand.New(rand.NewPCG(seed, uint64(number))), avoid: map[*cluster.Member]time.Time{},
	}
}

func keyName(number int) string { return fmt.Sprintf("k%03d", number) }

func (one *client) key() []byte { return []byte(keyName(one.rng.IntN(keys))) }

// value returns a value that no other write has: the numbers of the client and the write, a part number, and padding.
func (one *client) value(part int) []byte {
	return fmt.Appendf(nil, "c%d.%d/%d/%s", one.number, one.writes, part, strings.Repeat("x", one.rng.IntN(40)))
}

// member returns a random member that is connected and has not failed recently, or nil.
func (one *client) member() *cluster.Member {
	var fit []*cluster.Member
	for _, m := range one.c.Members {
		connection := m.Client().ActiveConnection()
		if connection.GetState() != connectivity.Ready {
			connection.Connect()
		} else if time.Now().After(one.avoid[m]) {
			fit = append(fit, m)
		}
	}
	if len(fit) == 0 {
		return nil
	}
	return fit[one.rng.IntN(len(fit))]
}

// write makes a random write: a put, a delete, a compare-and-put, or a transaction with two puts.
func (one *client) write() {
	m := one.member()
	if m == nil {
		time.Sleep(noMemberPause)
		return
	}
	one.writes++
	switch draw := one.rng.IntN(100); {
	case draw < 50:
		one.call(m, &etcdserverpb.PutRequest{Key: one.key(), Value: one.value(0), PrevKv: draw < 15})
	case draw < 60:
		one.call(m, &etcdserverpb.DeleteRangeRequest{Key: one.key(), PrevKv: draw < 55})
	case draw < 80:
		one.compareAndPut(m)
	default:
		first, second := one.key(), one.key()
		if slices.Equal(first, second) {
			return
		}
		one.call(m, &etcdserverpb.TxnRequest{Success: []*etcdserverpb.RequestOp{putOp(first, one.value(0)), putOp(second, one.value(1))}})
	}
}

func putOp(key, value []byte) *etcdserverpb.RequestOp {
	return &etcdserverpb.RequestOp{
		Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: &etcdserverpb.PutRequest{Key: key, Value: value}},
	}
}

// compareAndPut reads a key, and puts it in a transaction if it has not changed meanwhile. Otherwise the transaction
// reads it again.
func (one *client) compareAndPut(m *cluster.Member) {
	key := one.key()
	response, ok := one.call(m, &etcdserverpb.RangeRequest{Key: key})
	if !ok {
		return
	}
	var seen int64
	if rows := response.(*etcdserverpb.RangeResponse).Kvs; len(rows) == 1 {
		seen = rows[0].ModRevision
	}
	get := &etcdserverpb.RequestOp{
		Request: &etcdserverpb.RequestOp_RequestRange{RequestRange: &etcdserverpb.RangeRequest{Key: key}},
	}
	one.call(m, &etcdserverpb.TxnRequest{
		Compare: []*etcdserverpb.Compare{{
			Result: etcdserverpb.Compare_EQUAL, Target: etcdserverpb.Compare_MOD, Key: key,
			TargetUnion: &etcdserverpb.Compare_ModRevision{ModRevision: seen},
		}},
		Success: []*etcdserverpb.RequestOp{putOp(key, one.value(0))},
		Failure: []*etcdserverpb.RequestOp{get},
	})
}

// read reads a key or a range. Most reads are linearizable and of the current revision.
func (one *client) read() {
	m := one.member()
	if m == nil {
		time.Sleep(noMemberPause)
		return
	}
	request := &etcdserverpb.RangeRequest{Key: one.key()}
	switch draw := one.rng.IntN(100); {
	case draw < 70:
	case draw < 80:
		request.Serializable = true
	case draw < 90:
		request.RangeEnd = []byte(keyName(keys))
		request.Limit = int64(1 + one.rng.IntN(5))
	case draw < 93:
		request.Key, request.RangeEnd = []byte{0}, []byte{0}
	default:
		// An old revision that still exists. Sometimes it was compacted a moment ago.
		oldest := max(1, one.compacted.Load()-1)
		newest := max(oldest, one.history.newestRevision())
		request.Revision = oldest
		if draw < 99 {
			request.Revision += one.rng.Int64N(newest - oldest + 1)
		}
	}
	one.call(m, request)
}

// call returns false if there was no response.
func (one *client) call(m *cluster.Member, request message) (message, bool) {
	response, err := one.history.call(one.number, m, callTimeout, request)
	if err != nil && refusalOf(err) == nil {
		one.avoid[m] = time.Now().Add(avoidAfter)
	}
	return response, err == nil
}

// finish ends the test after all faults are over. It checks that every client is served, reads the revisions that no
// served write claims, records the content of every member, and then has the history judged.
func (all *clients) finish() {
	all.t.Helper()
	all.history.healed(servedLimit, all.numbers)
	all.stopped.Store(true)
	all.running.Wait()
	var farewells sync.WaitGroup
	for _, number := range all.numbers {
		farewells.Go(func() { all.farewell(all.client(number, 0)) })
	}
	farewells.Wait()
	auditor := all.client(len(all.numbers)+1, 0)
	all.explain(auditor)
	for _, m := range all.c.Members {
		// First linearizable reads, then serializable ones.
		for _, serializable := range []bool{false, true} {
			auditor.call(m, &etcdserverpb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Serializable: serializable})
		}
	}
	for key := range keys {
		// judge forges a stale read to test the checkers. For that it needs a late read of a key that was also read early.
		auditor.call(all.c.Members[key%len(all.c.Members)], &etcdserverpb.RangeRequest{Key: []byte(keyName(key))})
	}
	all.history.hashes(all.c.Hashes())
	judge(all.t, all.history)
}

// farewell repeats calls until a put and a linearizable read have succeeded.
func (all *clients) farewell(one *client) {
	deadline := time.Now().Add(servedLimit)
	wrote, read := false, false
	for !(wrote && read) && time.Now().Before(deadline) {
		m := one.member()
		if m == nil {
			time.Sleep(noMemberPause)
			continue
		}
		one.writes++
		// The value of a farewell differs from all earlier values of the client.
		value := fmt.Appendf(nil, "farewell of c%d.%d", one.number, one.writes)
		if !wrote {
			_, wrote = one.call(m, &etcdserverpb.PutRequest{Key: one.key(), Value: value})
		}
		_, read = one.call(m, &etcdserverpb.RangeRequest{Key: one.key()})
	}
}

// explain reads the changes of all revisions that no served write claims, before they are compacted.
func (all *clients) explain(auditor *client) {
	all.t.Helper()
	for _, revision := range all.history.unexplained(all.history.newestRevision()) {
		before, after := all.readAt(auditor, revision-1), all.readAt(auditor, revision)
		if after == nil {
			all.t.Errorf("revision %d, which no served write claims, could not be read", revision)
			return
		}
		all.history.tap(revision, before.Kvs, after.Kvs)
	}
}

func (all *clients) readAt(auditor *client, revision int64) *etcdserverpb.RangeResponse {
	if revision == 1 {
		return &etcdserverpb.RangeResponse{}
	}
	deadline := time.Now().Add(servedLimit)
	for time.Now().Before(deadline) {
		m := auditor.member()
		if m == nil {
			time.Sleep(noMemberPause)
			continue
		}
		response, ok := auditor.call(m, &etcdserverpb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision})
		if ok {
			return response.(*etcdserverpb.RangeResponse)
		}
	}
	return nil
}

// compact explains all revisions so far, and then compacts most of them.
func (all *clients) compact(auditor *client) {
	all.t.Helper()
	newest := all.history.newestRevision()
	all.explain(auditor)
	at := newest - newest/10
	if at <= all.compacted.Load() {
		return
	}
	m := auditor.member()
	if m == nil {
		all.t.Error("no member is connected when the faults of a round are over")
		return
	}
	all.compacted.Store(at)
	auditor.call(m, &etcdserverpb.CompactionRequest{Revision: at})
}
