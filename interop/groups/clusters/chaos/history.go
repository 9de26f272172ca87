// Package chaos injects faults into clusters of real processes: members are killed, paused, disconnected and replaced,
// and receive invalid messages. Afterwards it checks that the responses to clients were linearizable.
//
//	QUORATE_SIM           path of quorate-sim, whose checkers judge the recorded histories
//	QUORATE_INTEROP_FULL  if not empty: the full number of rounds
//
// Package cluster uses further variables.
package chaos

import (
	"bufio"
	"context"
	"encoding/hex"
	"encoding/json"
	"os"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"quorate/interop/harness/cluster"
)

// history records requests and responses in the format of `quorate-sim check-history` (sim/oracle/src/recorded.rs).
type history struct {
	path  string
	began time.Time

	mutex sync.Mutex
	file  *os.File
	out   *bufio.Writer
	// explained has the revisions that served writes claim, and those whose changes were read.
	explained map[int64]bool
	newest    int64
	counts    counts
}

// counts are the numbers of records that the checker must find in the file.
type counts struct {
	Operations int `json:"operations"`
	Served     int `json:"answered"`
	Refused    int `json:"refused"`
	Unknown    int `json:"unknown"`
	Writes     int `json:"writes"`
	Taps       int `json:"taps"`
	Crashes    int `json:"crashes"`
	Hashes     int `json:"hashes"`
}

func newHistory(t *testing.T, path string) *history {
	t.Helper()
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	return &history{path: path, began: time.Now(), file: file, out: bufio.NewWriterSize(file, 1<<20), explained: map[int64]bool{}}
}

func (h *history) nowNs() int64 { return time.Since(h.began).Nanoseconds() }

// write appends a record. The caller holds the mutex.
func (h *history) write(record any) {
	line, err := json.Marshal(record)
	if err != nil {
		panic(err) // records are ours
	}
	h.out.Write(append(line, '\n'))
}

type refusal struct {
	Code    int    `json:"code"`
	Message string `json:"message"`
}

type operation struct {
	Type     string   `json:"type"`
	Client   int      `json:"client"`
	StartNs  int64    `json:"start_ns"`
	EndNs    int64    `json:"end_ns"`
	Call     string   `json:"call"`
	Request  string   `json:"request"`
	Response *string  `json:"answer,omitempty"`
	Refused  *refusal `json:"refused,omitempty"`
	Unknown  bool     `json:"unknown,omitempty"`
}

// refusals are the errors that guarantee that nothing was changed, so that the checkers can judge them. The simulator
// has the same list.
var refusals = []error{
	rpctypes.ErrGRPCEmptyKey, rpctypes.ErrGRPCKeyNotFound, rpctypes.ErrGRPCValueProvided, rpctypes.ErrGRPCLeaseProvided,
	rpctypes.ErrGRPCTooManyOps, rpctypes.ErrGRPCDuplicateKey, rpctypes.ErrGRPCCompacted, rpctypes.ErrGRPCFutureRev,
	rpctypes.ErrGRPCLeaseNotFound,
}

func refusalOf(err error) *refusal {
	found := status.Convert(err)
	for _, known := range refusals {
		if wanted := status.Convert(known); wanted.Code() == found.Code() && wanted.Message() == found.Message() {
			return &refusal{int(found.Code()), found.Message()}
		}
	}
	return nil
}

// call makes a call of the KV service on a member, and records it.
func (h *history) call(client int, m *cluster.Member, limit time.Duration, request proto.Message) (proto.Message, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	record := operation{Type: "operation", Client: client}
	kv := m.KV()
	record.StartNs = h.nowNs()
	response, err := func() (proto.Message, error) {
		switch request := request.(type) {
		case *etcdserverpb.RangeRequest:
			record.Call = "range"
			return kv.Range(ctx, request)
		case *etcdserverpb.PutRequest:
			record.Call = "put"
			return kv.Put(ctx, request)
		case *etcdserverpb.DeleteRangeRequest:
			record.Call = "delete"
			return kv.DeleteRange(ctx, request)
		case *etcdserverpb.TxnRequest:
			record.Call = "txn"
			return kv.Txn(ctx, request)
		case *etcdserverpb.CompactionRequest:
			record.Call = "compact"
			return kv.Compact(ctx, request)
		}
		panic("no call of the KV service")
	}()
	record.EndNs = h.nowNs()
	record.Request = encode(request)

	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.counts.Operations++
	switch refused := refusalOf(err); {
	case err == nil:
		h.counts.Served++
		encoded := encode(response)
		record.Response = &encoded
		revision, wrote := effect(response)
		h.newest = max(h.newest, revision)
		if wrote {
			h.counts.Writes++
			h.explained[revision] = true
		}
	case refused != nil:
		h.counts.Refused++
		record.Refused = refused
	default:
		h.counts.Unknown++
		record.Unknown = true
	}
	h.write(record)
	return response, err
}

func encode(message proto.Message) string {
	encoded, err := proto.Marshal(message)
	if err != nil {
		panic(err) // it came over the wire or goes over it
	}
	return hex.EncodeToString(encoded)
}

// effect returns the revision of a response, and whether the call has made that revision.
func effect(response proto.Message) (int64, bool) {
	switch response := response.(type) {
	case *etcdserverpb.RangeResponse:
		return response.Header.GetRevision(), false
	case *etcdserverpb.PutResponse:
		return response.Header.GetRevision(), true
	case *etcdserverpb.DeleteRangeResponse:
		return response.Header.GetRevision(), response.Deleted > 0
	case *etcdserverpb.TxnResponse:
		return response.Header.GetRevision(), txnWrote(response)
	case *etcdserverpb.CompactionResponse:
		return response.Header.GetRevision(), false
	}
	return 0, false
}

func txnWrote(response *etcdserverpb.TxnResponse) bool {
	for _, resp := range response.Responses {
		if resp.GetResponsePut() != nil || resp.GetResponseDeleteRange().GetDeleted() > 0 {
			return true
		}
		if inner := resp.GetResponseTxn(); inner != nil && txnWrote(inner) {
			return true
		}
	}
	return false
}

// newestRevision returns the highest revision of all responses.
func (h *history) newestRevision() int64 {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.newest
}

func (h *history) served() int {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.counts.Served
}

// crash records that a member was killed.
func (h *history) crash() {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.counts.Crashes++
	h.write(map[string]any{"type": "crash", "at_ns": h.nowNs()})
}

// hashes records the hashes of the members' contents.
func (h *history) hashes(hashes []cluster.MemberHash) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	for _, each := range hashes {
		h.counts.Hashes++
		h.write(map[string]any{
			"type": "hash", "member": each.Member.Name, "revision": each.Revision, "compact_revision": each.CompactRevision,
			"hash": each.Hash,
		})
	}
}

// healed records that all faults are over. From then on each client must be served within the limit.
func (h *history) healed(limit time.Duration, clients []int) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.write(map[string]any{"type": "healed", "at_ns": h.nowNs(), "limit_ns": limit.Nanoseconds(), "clients": clients})
}

// unexplained returns the revisions up to `to` that no served write claims, and whose changes were not read yet.
func (h *history) unexplained(to int64) []int64 {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	var revisions []int64
	for revision := int64(2); revision <= to; revision++ {
		if !h.explained[revision] {
			revisions = append(revisions, revision)
		}
	}
	return revisions
}

// tap records what a revision has changed. `before` and `after` are the whole store before and at that revision.
func (h *history) tap(revision int64, before, after []*mvccpb.KeyValue) {
	changed := map[string]any{}
	old := map[string]string{}
	for _, row := range before {
		old[string(row.Key)] = encode(row)
	}
	for _, row := range after {
		if encoded := encode(row); old[string(row.Key)] != encoded {
			changed[hex.EncodeToString(row.Key)] = encoded
		}
		delete(old, string(row.Key))
	}
	for key := range old {
		changed[hex.EncodeToString([]byte(key))] = nil
	}
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.explained[revision] = true
	h.counts.Taps++
	h.write(map[string]any{"type": "tap", "revision": revision, "changed": changed})
}

// flush completes the file.
func (h *history) flush() error {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.out.Flush()
}

// message is a request or a response.
type message = proto.Message
