package compare

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/interop/harness/cluster"
)

// backlog is the moment that keeps six members computing for seconds. It runs alone, or the others would miss their times.
const backlog = "backlog"

var moments = []moment{
	{
		"isolation", led("--heartbeat-interval=1", "--unsafe-no-fsync=false", fmt.Sprint("--max-request-bytes=", 2*stallBytes)), isolate,
		map[string][]string{"a holder of a lease": {"lease.ErrNotPrimary", "ErrGRPCNoLeader"}},
	},
	{
		backlog, led("--max-txn-ops=1000000", "--max-request-bytes=10000000"), pileUp,
		map[string][]string{
			"a writer":        {"ErrGRPCRequestTooManyRequests"},
			"a lease lookup":  {"ErrGRPCTimeoutWaitAppliedIndex", served},
			"a lease renewal": {"ErrGRPCTimeoutWaitAppliedIndex", served},
		},
	},
	{
		"death", led(fmt.Sprint("--election-timeout=", slowElection.Milliseconds())), killLeader,
		map[string][]string{
			// A request that began long before the new leader's election times out without that reason. One that comes after the
			// election succeeds.
			"a writer at the successor": {"ErrGRPCTimeoutDueToLeaderFail", "ErrGRPCTimeout", served},
			"a writer at the other":     {"ErrGRPCTimeout", served},
		},
	},
	{"reconnection", led(), breakConnection, map[string][]string{"a writer": {"ErrGRPCTimeoutDueToConnectionLost"}}},
	{"succession", led(), changeLeaders, map[string][]string{"a reader": {"ErrGRPCLeaderChanged"}}},
	{"removal", led("--strict-reconfig-check=false"), removeWhileAsked, map[string][]string{"an operator": {"ErrGRPCStopped"}}},
	{"transfer", led(), transferInVain, map[string][]string{"an operator": {"errors.ErrTimeoutLeaderTransfer", resetByServer}}},
	{"foundation", bootstrapped, askForVersion, map[string][]string{"an operator": {"ErrGRPCClusterVersionUnavailable"}}},
}

// beat is longer than a request that needs a response of a peer, which comes within about a heartbeat.
const beat = 100 * time.Millisecond

func within(limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), limit)
}

// write puts one of many keys.
func write(member int) func(int) Request {
	return func(number int) Request { return ask(put(fmt.Sprint(number), "")).at(member) }
}

// changeLeaders makes reads wait at a member that still receives messages but whose own messages are lost. Reads that
// wait together share a request for the read index. Reads that come later need another one. So the first read ends when
// the leader changes for the first time, the others when it changes again, and a late one on a slow machine even later.
func changeLeaders(s *stage) {
	first, second, asked := s.Members[0], s.Members[1], s.Members[2]
	s.network.Cut(asked, first)
	s.network.Cut(asked, second)
	read := func(int) Request { return ask(get("a", "")).at(2) }
	s.ask("a reader", 1, read)
	time.Sleep(beat)
	s.ask("a reader", momentCalls, read)
	time.Sleep(beat)
	for range 2 {
		s.handOver(first, second)
		// Waits until the member has heard of the new leader.
		time.Sleep(2 * beat)
		s.handOver(second, first)
		time.Sleep(2 * beat)
	}
	s.calls.Wait()
	s.network.Heal()
}

func (s *stage) handOver(from, to *cluster.Member) {
	ctx, cancel := within(patience)
	defer cancel()
	id, err := to.ID(ctx)
	s.Must(err)
	_, err = from.Client().MoveLeader(ctx, id)
	s.Must(err)
}

// slowElection leaves a busy machine a second to deliver requests before an election.
const slowElection = 2 * cluster.ElectionTimeout

// killLeader sends writes to both followers while they still take the dead member for their leader. The writes that
// they forward are lost. They time out long after the election. Only the new leader knows when it was elected. It gives
// the leader's failure as the reason if the request is not much older than that.
func killLeader(s *stage) {
	// Half of the time after which the followers notice the failure. It includes the wait for the end of the process.
	half := time.After(slowElection / 2)
	s.Must(s.Members[0].Kill())
	<-half
	for member := 1; member <= 2; member++ {
		s.ask(s.Members[member].Name, momentCalls, write(member))
	}
	successor := s.Leader()
	s.calls.Wait()
	for _, m := range s.Members[1:] {
		role := "a writer at the other"
		if m == successor {
			role = "a writer at the successor"
		}
		s.outcomes[role] = s.outcomes[m.Name]
		delete(s.outcomes, m.Name)
	}
}

// breakConnection closes the connection between a follower and its leader, so that forwarded requests are lost. They
// reconnect at once, and no heartbeat is missed. When the requests time out, the connection is younger than they are.
func breakConnection(s *stage) {
	leader, follower := s.Members[0], s.Members[2]
	s.network.Cut(follower, leader)
	s.ask("a writer", momentCalls, write(2))
	time.Sleep(2 * beat)
	s.network.Break(follower, leader)
	s.network.Heal()
}

// removeWhileAsked removes a member that waits for responses to its proposals. It receives all messages, but its own ones
// are lost. The test uses membership changes, because etcd's server gives those up before it ends. For a put, the
// client only sees its connection close, because the process ends together with the server.
func removeWhileAsked(s *stage) {
	leader, leaving := s.Members[0], s.Members[2]
	ctx, cancel := within(patience)
	defer cancel()
	id, err := leaving.ID(ctx)
	s.Must(err)
	s.network.Cut(leaving, leader)
	s.ask("an operator", momentCalls, func(number int) Request {
		urls := peers(fmt.Sprintf("http://127.0.0.1:%d", 1+number))
		return ask(&etcdserverpb.MemberUpdateRequest{ID: memberAlias, PeerURLs: urls}).at(2)
	})
	time.Sleep(beat)
	_, err = leader.Client().MemberRemove(ctx, id)
	s.Must(err)
	s.Must(leaving.AwaitEnd(patience))
	s.network.Heal()
}

// transferInVain asks for a transfer to a member that is paused. etcd tries until the client's deadline. A
// gRPC client would be gone by then, so this test uses a plain HTTP/2 client. At the deadline two timers of etcd's
// server expire at the same time: one makes the call return an error, and the other one resets the stream. Usually the
// first one wins.
func transferInVain(s *stage) {
	s.Members[2].Pause()
	defer s.Members[2].Resume()
	address := strings.TrimPrefix(s.Members[0].ClientURL, "http://")
	const tries = 5
	for range tries {
		s.ask("an operator", momentCalls, func(int) Request {
			r := ask(&etcdserverpb.MoveLeaderRequest{TargetID: memberAlias + 2})
			r.Talk = func(t *Target, r *Request) Response {
				return t.askRaw(r, address, http.Header{"Grpc-Timeout": {"500m"}})
			}
			return r
		})
		s.calls.Wait()
		if s.outcomes["an operator"]["errors.ErrTimeoutLeaderTransfer"] >= reachedMin {
			return
		}
	}
}

// stallBytes is so much data that writing it to a log takes many heartbeats of a millisecond.
const stallBytes = 20_000_000

// isolate pauses all members except the leader, and renews a lease there until the leader refuses. etcd asks a quorum
// whether it still leads only if its log was blocked for three heartbeats. So the heartbeat is short here, and large
// values are written meanwhile. They come one after the other, because together they would arrive after the leader has
// stepped down. Later requests get the error that there is no leader.
func isolate(s *stage) {
	ctx, cancel := within(patience)
	defer cancel()
	leader := s.Members[0]
	granted, err := leader.Client().Grant(ctx, 6000)
	s.Must(err)
	for _, follower := range s.Members[1:] {
		follower.Pause()
		defer follower.Resume()
	}
	s.ask("a holder of a lease", momentCalls, func(int) Request {
		r := keepAlive(int64(granted.ID))
		r.Talk = func(t *Target, r *Request) Response {
			for {
				if response := talkKeepAlive(t, r); response.Code != 0 {
					return response
				}
			}
		}
		return r
	})
	value := strings.Repeat("x", stallBytes)
	for number := range 10 {
		// No other member can acknowledge this put.
		go leader.KV().Put(ctx, put(fmt.Sprint(number), value))
		time.Sleep(beat)
	}
	s.calls.Wait()
}

// longTxn fills the store, and returns a transaction that takes about `wanted` to apply on this machine. It reads every
// key repeatedly.
func longTxn(s *stage, wanted time.Duration) *etcdserverpb.TxnRequest {
	ctx, cancel := within(patience)
	defer cancel()
	const keys, sample = 1000, 200
	kv := s.Members[0].KV()
	fill := &etcdserverpb.TxnRequest{}
	for number := range keys {
		fill.Success = append(fill.Success, op(put(fmt.Sprintf("key%04d", number), "value")))
	}
	_, err := kv.Txn(ctx, fill)
	s.Must(err)
	// The sort order differs from the order of the keys, so all keys must be read to find the first one. Values are left
	// out: once they are in its file, quorate reads them after the entry, and nothing waits.
	first := op(&etcdserverpb.RangeRequest{
		Key: b("key"), RangeEnd: b("kez"), Limit: 1, KeysOnly: true, SortTarget: etcdserverpb.RangeRequest_VERSION,
		SortOrder: etcdserverpb.RangeRequest_DESCEND,
	})
	busy := func(ranges int) *etcdserverpb.TxnRequest {
		return &etcdserverpb.TxnRequest{Success: append(ops(put("busy", "")), slices.Repeat([]*etcdserverpb.RequestOp{first}, ranges)...)}
	}
	// The fastest sample counts, because a stall would make the transaction too short.
	fastest := patience
	for range 3 {
		begun := time.Now()
		_, err = kv.Txn(ctx, busy(sample))
		s.Must(err)
		fastest = min(fastest, time.Since(begun))
	}
	return busy(int(sample * wanted / fastest))
}

// pileUp keeps the members busy for some seconds with one transaction. Meanwhile more entries are committed than may
// wait to be applied. Requests for unknown leases have to wait at the leader.
func pileUp(s *stage) {
	const waitingMax = 5000
	// That is twice the necessary time, because the machine may be less busy later.
	long := longTxn(s, 6*time.Second)
	ctx, cancel := within(patience)
	defer cancel()
	leader := s.Members[0]
	before, err := leader.Status(ctx)
	s.Must(err)
	s.ask("the backlog", 1, func(int) Request { return ask(long) })
	// A busy machine may take long to read this large request. Requests that overtake it would not have to wait.
	s.Eventually("the transaction is committed", func(ctx context.Context) error {
		status, err := leader.Status(ctx)
		if err == nil && status.RaftIndex == before.RaftIndex {
			err = errors.New("the log has no new entry")
		}
		return err
	})
	s.ask("a lease lookup", momentCalls, func(int) Request { return ask(remaining(404)) })
	s.ask("a lease renewal", momentCalls, func(int) Request { return keepAlive(404) })
	// These requests must arrive before the others. In the middle of them they could be so late that their wait would be
	// too short.
	time.Sleep(beat)
	// One member of Quorate proposes fewer writes at a time.
	s.ask("the backlog", waitingMax+momentCalls, func(number int) Request { return write(number % len(s.Members))(number) })
	s.Eventually("too many entries wait to be applied, or none any more", func(ctx context.Context) error {
		status, err := leader.Status(ctx)
		if err != nil {
			return err
		}
		if count := status.RaftIndex - status.RaftAppliedIndex; count != 0 && count <= waitingMax {
			return fmt.Errorf("only %d entries wait", count)
		}
		return nil
	})
	s.ask("a writer", momentCalls, write(0))
}

// bootstrapped starts two of three initial members. For the third one, the test accepts connections but never responds.
// The leader waits for its version before it decides the cluster's version.
func bootstrapped(t *testing.T, name string, kind cluster.Kind) *stage {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { silent.Close() })
	c := cluster.New(t, []string{"--unsafe-no-fsync"}, kind, kind)
	c.Phantom("http://" + silent.Addr().String())
	s := newStage(c, name)
	for _, m := range c.Members {
		c.Must(m.Spawn())
		s.target.Conns = append(s.target.Conns, m.Client().ActiveConnection())
	}
	return s
}

// askForVersion makes requests that need the cluster's version, as soon as a member responds.
func askForVersion(s *stage) {
	s.AwaitReady()
	s.ask("an operator", momentCalls, func(number int) Request {
		return ask(downgrade(etcdserverpb.DowngradeRequest_VALIDATE, "3.6.0")).at(number % len(s.Members))
	})
}
