package moves

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"

	"quorate/interop/harness/cluster"
)

const mutatedRequests = 1500

// mutator makes the bytes of requests. Most are valid, and many have a field that no client library would send.
type mutator struct{ *rand.Rand }

func pick[T any](m mutator, items ...T) T { return items[m.IntN(len(items))] }

func number(field protowire.Number, value int64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(nil, field, protowire.VarintType), uint64(value))
}

func text(field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), value)
}

func (m mutator) name(field protowire.Number) []byte {
	return text(field, []byte(pick(m, "a", "b", "c", "d", "\x00", "\xff\xfe", "é")))
}

func (m mutator) small(field protowire.Number) []byte { return number(field, m.Int64N(3)) }

// message joins some of the fields, and often changes one of them or adds another.
func (m mutator) message(first []byte, optional ...[]byte) []byte {
	fields := append([][]byte{first}, slices.DeleteFunc(optional, func([]byte) bool { return m.IntN(3) > 0 })...)
	field, place := protowire.Number(1+m.IntN(9)), m.IntN(len(fields))
	switch m.IntN(16) {
	case 0:
		fields = append(fields, number(field, pick[int64](m, -1, 4, 1<<31, 1<<32+1, 1<<62, -1<<63)))
	case 1:
		fields = append(fields, m.name(field))
	case 2:
		fields = append(fields, protowire.AppendFixed32(protowire.AppendTag(nil, field, protowire.Fixed32Type), 1))
	case 3:
		fields = append(fields, protowire.AppendGroup(protowire.AppendTag(nil, field, protowire.StartGroupType), field, m.small(1)))
	case 4:
		fields = append(fields, fields[place])
	case 5:
		if len(fields[place]) > 0 {
			fields[place][m.IntN(len(fields[place]))] ^= 1 << m.IntN(8)
		}
	}
	return slices.Concat(fields...)
}

func (m mutator) put() []byte {
	return m.message(m.name(1), m.name(2), m.small(3), m.small(4), number(5, m.Int64N(5)/4), number(6, m.Int64N(5)/4))
}

func (m mutator) deleteRange() []byte { return m.message(m.name(1), m.name(2), m.small(3)) }

func (m mutator) operation(depth int) []byte {
	switch m.IntN(4 - depth/3) {
	case 0:
		return m.message(text(1, m.message(m.name(1), m.name(2), m.small(3), m.small(5), m.small(6), m.small(9))))
	case 1:
		return m.message(text(2, m.put()))
	case 2:
		return m.message(text(3, m.deleteRange()))
	}
	return m.message(text(4, m.txn(depth+1)))
}

func (m mutator) txn(depth int) []byte {
	compare := m.message(m.name(3), m.small(1), number(2, m.Int64N(5)), m.small(4), m.small(5), m.name(7), m.small(8), m.name(64))
	return m.message(text(2, m.operation(depth)), text(1, compare), text(2, m.operation(depth)), text(3, m.operation(depth)))
}

func (m mutator) request() (method string, request []byte) {
	switch m.IntN(12) {
	case 0, 1:
		return "KV/Put", m.put()
	case 2:
		return "KV/DeleteRange", m.deleteRange()
	case 3:
		return "Lease/LeaseGrant", m.message(slices.Concat(number(1, 600), number(2, 1+m.Int64N(2))))
	case 4:
		return "Lease/LeaseRevoke", m.message(m.small(1))
	case 5:
		return pick(m, "Auth/RoleAdd", "Auth/RoleDelete", "Auth/UserDelete"), m.message(m.name(1))
	case 6:
		return "Auth/UserAdd", m.message(slices.Concat(m.name(1), text(3, m.message(number(1, 1)))))
	}
	return "KV/Txn", m.txn(0)
}

// state describes what a member holds after all acknowledged writes. Names are only counted, because they need not be text.
func state(ctx context.Context, client *clientv3.Client) (string, error) {
	keys, err := client.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return "", err
	}
	auth, err := client.AuthStatus(ctx)
	if err != nil {
		return "", err
	}
	leases, err := client.Leases(ctx)
	if err != nil {
		return "", err
	}
	return fmt.Sprint(keys.Header.Revision, keys.Kvs, auth.AuthRevision, len(leases.Leases)), nil
}

// Whatever etcd puts into the log, a member of quorate applies alike.
func TestMutatedRequestsToTheEtcdMember(t *testing.T) {
	t.Parallel()
	for seed, r := range mixable {
		t.Run(r.name, func(t *testing.T) {
			c := newTrial(t, r, cluster.New(t, []string{"--unsafe-no-fsync"}, r.kind, cluster.Quorate, cluster.Quorate))
			etcd, ours := c.Members[0].Client(), c.Members[1].Client()
			m, accepted := mutator{rand.New(rand.NewPCG(uint64(seed), 1))}, 0
			for range mutatedRequests {
				method, request := m.request()
				ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
				err := etcd.ActiveConnection().Invoke(ctx, "/etcdserverpb."+method, request, new([]byte), grpc.ForceCodec(asIs{}))
				cancel()
				if err == nil {
					accepted++
				}
				c.Eventually(fmt.Sprintf("both have the same state after %s %x (%v)", method, request, err), func(ctx context.Context) error {
					theirs, err := state(ctx, etcd)
					if err != nil {
						return err
					}
					own, err := state(ctx, ours)
					if err == nil && own != theirs {
						err = fmt.Errorf("etcd has\n%s\nquorate has\n%s", theirs, own)
					}
					return err
				})
			}
			c.EqualHashes()
			if t.Logf("etcd has accepted %d of %d", accepted, mutatedRequests); accepted < mutatedRequests/4 {
				t.Error("that is too few")
			}
		})
	}
}

// Only --max-txn-ops limits the depth of a transaction in etcd 3.5. A member must not run out of stack at it.
func TestVeryDeepTransactionToTheEtcdMember(t *testing.T) {
	t.Parallel()
	r := mixable[1]
	c := newTrial(t, r, cluster.New(t, []string{"--max-txn-ops=10000"}, r.kind, cluster.Quorate, cluster.Quorate))
	txn := text(2, text(2, text(1, []byte("deep"))))
	for range 9990 {
		txn = text(2, text(4, txn))
	}
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	// etcd takes seconds to encode it, and may give up waiting. The revision below shows that it was applied.
	err := c.Members[0].Client().ActiveConnection().Invoke(ctx, "/etcdserverpb.KV/Txn", txn, new([]byte), grpc.ForceCodec(asIs{}))
	// On a busy machine etcd applies it for longer than the waits below last.
	for ctx.Err() == nil {
		if _, err := c.Members[0].Client().Get(ctx, "deep"); err == nil {
			break
		}
	}
	c.Must(c.Members[1].Kill())
	c.start(c.Members[1])
	if hash := c.EqualHashes(); hash.Revision < 2 {
		t.Errorf("the revision is %d, after the response %v", hash.Revision, err)
	}
}
