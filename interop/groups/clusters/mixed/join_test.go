package mixed

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

// installedLine is the log line of a member that has installed a snapshot.
const installedLine = "applied snapshot"

// join is a case: a member of one kind joins a cluster of another kind.
type join struct {
	name    string
	initial []cluster.Kind
	joiner  cluster.Kind
	// bySnapshot is true if the log no longer has all entries, so that the member needs a snapshot.
	bySnapshot bool
	// voter is true if the member does not join as a learner first.
	voter bool
	// always is true if the short form includes the case.
	always bool
}

var joins = []join{
	{"quorate-to-one-etcd-by-log", []cluster.Kind{cluster.Etcd37}, cluster.Quorate, false, true, true},
	{"quorate-to-one-etcd-by-snapshot", []cluster.Kind{cluster.Etcd37}, cluster.Quorate, true, false, false},
	{"quorate-to-two-etcd-by-log", []cluster.Kind{cluster.Etcd37, cluster.Etcd37}, cluster.Quorate, false, false, false},
	{"quorate-to-two-etcd-by-snapshot", []cluster.Kind{cluster.Etcd37, cluster.Etcd37}, cluster.Quorate, true, true, true},
	{"quorate-to-one-etcd36-by-log", []cluster.Kind{cluster.Etcd36}, cluster.Quorate, false, false, false},
	{"quorate-to-two-etcd36-by-snapshot", []cluster.Kind{cluster.Etcd36, cluster.Etcd36}, cluster.Quorate, true, false, false},
	{"etcd-to-one-quorate-by-log", []cluster.Kind{cluster.Quorate}, cluster.Etcd37, false, false, false},
	{"etcd-to-one-quorate-by-snapshot", []cluster.Kind{cluster.Quorate}, cluster.Etcd37, true, true, true},
	{"etcd-to-two-quorate-by-log", []cluster.Kind{cluster.Quorate, cluster.Quorate}, cluster.Etcd37, false, true, true},
	{"etcd-to-two-quorate-by-snapshot", []cluster.Kind{cluster.Quorate, cluster.Quorate}, cluster.Etcd37, true, false, false},
}

// A member joins a running cluster of the other kind, from the log or from a snapshot. Afterwards it must work like the
// others: it serves, leads, is killed, and comes back.
func TestJoin(t *testing.T) {
	for _, join := range joins {
		if !join.always && !full() {
			continue
		}
		t.Run(join.name, func(t *testing.T) {
			// Since 3.6 etcd truncates its log after a hundred entries, whatever these flags say.
			var flags []string
			puts := 30
			if join.bySnapshot {
				flags = []string{"--snapshot-count", "100", "--snapshot-catchup-entries", "20"}
				puts = 400
			}
			c := cluster.New(t, flags, join.initial...)
			c.Start()
			step := &steps{t: t, c: c}
			fewPuts(step, puts)
			if join.bySnapshot {
				// quorate truncates its log after it has written its database. It does that at most ten times per second, and only
				// if there are changes.
				for range 3 {
					time.Sleep(300 * time.Millisecond)
					fewPuts(step, 3)
				}
			}
			var joiner *cluster.Member
			if join.voter {
				joiner = c.JoinAsVoter(join.joiner)
			} else {
				joiner = c.Join(join.joiner)
			}
			installed := joiner.HasLogged(installedLine)
			if installed != join.bySnapshot {
				t.Errorf("%s was brought up by a snapshot: %t, expected %t", joiner, installed, join.bySnapshot)
			}
			c.EqualHashes()
			step.everyMemberServes("joined")
			c.MoveLeader(joiner)
			step.everyMemberServes("led")
			step.burst("burst")
			c.EqualHashes()
			if len(c.Members) > 2 {
				step.killAndRestart(joiner)
			} else {
				c.Must(joiner.Kill())
				c.Must(joiner.Spawn())
				c.AwaitReady()
			}
			step.everyMemberServes("restarted")
			// If a log was truncated while the member was dead, the member gets another snapshot, and its own log begins there.
			// So the entries that are compared are written after that.
			c.MoveLeader(joiner)
			step.burst("burst-of-the-restarted")
			c.EqualHashes()
			c.Stop()
			equalLogs(t, c.Members, burstPuts*burstWriters)
		})
	}
}

func fewPuts(s *steps, count int) {
	s.t.Helper()
	for number := range count {
		m := s.c.Members[number%len(s.c.Members)]
		s.c.Eventually("a put through "+m.String(), func(ctx context.Context) error {
			_, err := m.Client().Put(ctx, fmt.Sprintf("before/%d", number), strings.Repeat("v", number))
			return err
		})
	}
}
