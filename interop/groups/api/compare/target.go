package compare

import (
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"quorate/interop/harness/daemon"
)

// Target is one of the two sides that are compared: a server or a cluster.
type Target struct {
	Name string
	// Conns are connections to the members, in the order in which requests name them.
	Conns []*grpc.ClientConn
	// real maps each alias to the actual id of this target.
	real map[uint64]uint64
	// texts are pairs of an alias and the actual text, for strings and bytes.
	texts [][2]string
	// gateways has the gateway for each connection, if it cannot be reached at the same address without TLS.
	gateways []gateway
	// tokens has the token of each login.
	tokens map[string]string
	// elections is true for a cluster. Its terms depend on elections, and each election adds an entry to the log.
	elections bool
}

// Pair is etcd and quorate, in this order.
type Pair [2]*Target

// URLs that both servers advertise. With a single member, no other member connects to them.
const (
	advertisedClient = "http://127.0.0.1:2379"
	advertisedPeer   = "http://127.0.0.1:2380"
)

// single starts both servers with one member and the same flags.
func single(t *testing.T, flags ...string) Pair {
	t.Helper()
	// These tests need no protection against power failures. Without syncs they take half the time.
	flags = append([]string{
		"--unsafe-no-fsync", "--advertise-client-urls", advertisedClient, "--initial-advertise-peer-urls", advertisedPeer,
		"--initial-cluster", "m1=" + advertisedPeer,
	}, flags...)
	theirs, _ := daemon.StartEtcd37With(t, flags...)
	ours := daemon.New(t)
	// After a minute a scrub would add an entry to the log, and the index in Status would differ.
	ours.Flags = append(flags, "--scrub-interval=0")
	ours.Start(t)
	var pair Pair
	for number, server := range []struct{ name, endpoint string }{{"etcd", theirs}, {"quorate", ours.Endpoint}} {
		s := daemon.Connect(t, server.name, server.endpoint)
		pair[number] = newTarget(s.Name, s.Conn)
		pair[number].awaitVersion(t)
	}
	return pair
}

func newTarget(name string, conns ...*grpc.ClientConn) *Target {
	return &Target{Name: name, Conns: conns, real: map[uint64]uint64{}, tokens: map[string]string{}}
}

// awaitVersion waits until the storage of every member has the cluster's version. Until then the log grows without
// requests.
func (t *Target) awaitVersion(test *testing.T) {
	test.Helper()
	for number, conn := range t.Conns {
		member := daemon.Server{Name: fmt.Sprintf("member %d of %s", number+1, t.Name), Conn: conn}
		member.AwaitStorageVersion(test, "3.7.0")
	}
}

// Aliases for ids: of members, of members that were added, and of leases whose id the server has chosen.
const (
	clusterAlias = 100
	memberAlias  = 101
	addedAlias   = 7001
	chosenAlias  = 8001
)

// own returns the message with the actual values of this target.
func (t *Target) own(message proto.Message) proto.Message {
	if len(t.real) == 0 && len(t.texts) == 0 {
		return message
	}
	message = proto.Clone(message)
	t.replace(message.ProtoReflect(), func(id uint64) uint64 {
		if real, ok := t.real[id]; ok {
			return real
		}
		return id
	}, 0, 1)
	return message
}

// common returns a response with aliases instead of the actual values.
func (t *Target) common(message proto.Message) proto.Message {
	message = proto.Clone(message)
	t.replace(message.ProtoReflect(), func(id uint64) uint64 {
		for alias, real := range t.real {
			if real == id && id != 0 {
				return alias
			}
		}
		return id
	}, 1, 0)
	if t.elections {
		withoutElections(message.ProtoReflect())
	}
	neutral(message)
	return message
}

// idFields are the fields that contain the id of a member, a cluster or a lease.
var idFields = map[protoreflect.Name]bool{
	"ID": true, "lease": true, "cluster_id": true, "member_id": true, "memberID": true, "leader": true, "targetID": true,
}

// replace changes ids with `id`, and replaces texts by the other text of their pair.
func (t *Target) replace(message protoreflect.Message, id func(uint64) uint64, from, to int) {
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if field.IsMap() {
			return true
		}
		if field.IsList() {
			list := value.List()
			for i := range list.Len() {
				if changed, ok := t.replaced(field, list.Get(i), id, from, to); ok {
					list.Set(i, changed)
				}
			}
			return true
		}
		if changed, ok := t.replaced(field, value, id, from, to); ok {
			message.Set(field, changed)
		}
		return true
	})
}

func (t *Target) replaced(field protoreflect.FieldDescriptor, value protoreflect.Value, id func(uint64) uint64, from, to int) (protoreflect.Value, bool) {
	text := func(s string) string {
		for _, pair := range t.texts {
			s = strings.ReplaceAll(s, pair[from], pair[to])
		}
		return s
	}
	switch field.Kind() {
	case protoreflect.MessageKind:
		t.replace(value.Message(), id, from, to)
	case protoreflect.Uint64Kind:
		if idFields[field.Name()] {
			return protoreflect.ValueOfUint64(id(value.Uint())), true
		}
	case protoreflect.Int64Kind:
		if idFields[field.Name()] {
			return protoreflect.ValueOfInt64(int64(id(uint64(value.Int())))), true
		}
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(text(value.String())), true
	case protoreflect.BytesKind:
		if len(t.texts) > 0 {
			return protoreflect.ValueOfBytes([]byte(text(string(value.Bytes())))), true
		}
	}
	return value, false
}

// withoutElections clears terms and log indexes.
func withoutElections(message protoreflect.Message) {
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Kind() == protoreflect.MessageKind && !field.IsMap():
			if field.IsList() {
				for i := range value.List().Len() {
					withoutElections(value.List().Get(i).Message())
				}
			} else {
				withoutElections(value.Message())
			}
		case electionFields[field.Name()]:
			message.Set(field, protoreflect.ValueOfUint64(1))
		}
		return true
	})
}

var electionFields = map[protoreflect.Name]bool{"raft_term": true, "raftTerm": true, "raftIndex": true, "raftAppliedIndex": true}

// added defines an alias for a member that a request adds.
func added(alias uint64, r Request) Request {
	r.Learn = func(t *Target, response proto.Message) {
		t.real[alias] = response.(*etcdserverpb.MemberAddResponse).Member.ID
	}
	return r
}

// chose defines an alias for a lease whose id the server chooses. Keys contain the id in hexadecimal.
func chose(alias uint64, r Request) Request {
	r.Learn = func(t *Target, response proto.Message) {
		id := uint64(response.(*etcdserverpb.LeaseGrantResponse).ID)
		t.real[alias] = id
		t.texts = append(t.texts, [2]string{fmt.Sprintf("%x", alias), fmt.Sprintf("%x", id)})
	}
	return r
}
