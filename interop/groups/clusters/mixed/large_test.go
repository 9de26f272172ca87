package mixed

import (
	"bytes"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/interop/harness/cluster"
)

const (
	largeValueBytes = 70_000_000
	largeLimitBytes = 100_000_000
)

// A value that clients may write reaches every member, whichever member leads and whichever gets the request. A member
// with a lower limit for its own clients must still accept such values from the leader.
func TestLargeValuesReachEveryMember(t *testing.T) {
	// On a busy machine such a value holds up an etcd's heartbeats for a second.
	c := cluster.New(t, []string{"--election-timeout=3000"}, cluster.Quorate, cluster.Quorate, cluster.Etcd37)
	for _, m := range c.Members[1:] {
		m.Flags = append(m.Flags, "--max-request-bytes", "100000000")
	}
	c.Start()
	step := &steps{t: t, c: c}
	for _, leader := range c.Members {
		c.MoveLeader(leader)
		for _, asked := range c.Members[1:] {
			putLarge(step, asked)
			step.everyMemberServes(leader.Name + "-" + asked.Name)
			// Each value is compared separately, because a hash over all of them would exceed the client's time limit.
			compactThrough(step, asked, c.EqualHashes().Revision)
		}
	}
}

func compactThrough(s *steps, m *cluster.Member, revision int64) {
	s.t.Helper()
	ctx, cancel := s.context()
	defer cancel()
	_, err := m.Client().Compact(ctx, revision, clientv3.WithCompactPhysical())
	s.must(err, "compacting through %s", m)
}

func putLarge(s *steps, m *cluster.Member) {
	s.t.Helper()
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{m.ClientURL}, Logger: zap.NewNop(),
		MaxCallSendMsgSize: largeLimitBytes, MaxCallRecvMsgSize: largeLimitBytes,
	})
	s.must(err, "connecting to %s", m)
	defer client.Close()
	ctx, cancel := s.context()
	defer cancel()
	value := bytes.Repeat([]byte{'v'}, largeValueBytes)
	_, err = client.Put(ctx, "large", string(value))
	s.must(err, "a large put through %s", m)
	got, err := client.Get(ctx, "large")
	s.must(err, "reading it through %s", m)
	if got.Count != 1 || !bytes.Equal(got.Kvs[0].Value, value) {
		s.t.Fatalf("%s responds with another value", m)
	}
}
