package mixed

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"quorate/interop/harness/cluster"
)

// save writes a member's snapshot to a file.
func save(t *testing.T, c *cluster.Cluster, m *cluster.Member, name string) string {
	t.Helper()
	file := filepath.Join(c.Dir(), name)
	saved, err := m.Client().Snapshot(context.Background())
	c.Must(err)
	defer saved.Close()
	out, err := os.Create(file)
	c.Must(err)
	_, err = io.Copy(out, saved)
	c.Must(err)
	c.Must(out.Close())
	return file
}

// restored starts a new etcd from a snapshot, with the revision raised by `bump`.
func restored(t *testing.T, file string, bump uint64) *cluster.Cluster {
	t.Helper()
	c := cluster.New(t, nil, cluster.Etcd37)
	m := c.Members[0]
	c.Must(snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: file, Name: m.Name, OutputDataDir: m.DataDir, PeerURLs: []string{m.PeerURL},
		InitialCluster: m.Name + "=" + m.PeerURL, InitialClusterToken: "etcd-cluster",
		RevisionBump: bump, MarkCompacted: bump > 0,
	}))
	c.Start()
	return c
}

// An operator has restored etcd from a backup, as Kubernetes' documentation describes it: the revision is higher than
// any that a client has seen, and all earlier ones are compacted. Then a member of quorate joins.
func TestQuorateJoinsARestoredCluster(t *testing.T) {
	const bump = 1_000_000_000
	old := cluster.New(t, nil, cluster.Etcd37)
	old.Start()
	fewPuts(&steps{t: t, c: old}, 10)
	c := restored(t, save(t, old, old.Members[0], "backup.db"), bump)
	joiner := c.JoinAsVoter(cluster.Quorate)
	if !joiner.HasLogged(installedLine) {
		t.Errorf("%s was not brought up by a snapshot", joiner)
	}
	if hash := c.EqualHashes(); hash.Revision <= bump || hash.CompactRevision <= bump {
		t.Errorf("%+v, although the revision was bumped by %d", hash, bump)
	}
	// A snapshot of the new member must be complete, too.
	c.Must(joiner.Kill())
	c.Must(joiner.Spawn())
	c.AwaitReady()
	hash := c.EqualHashes()
	other := restored(t, save(t, c, joiner, "given-on.db"), 0).Members[0]
	response, err := other.Client().HashKV(context.Background(), other.ClientURL, hash.Revision)
	if err != nil || response.Hash != hash.Hash || response.CompactRevision != hash.CompactRevision {
		t.Errorf("restored from %s: HashKV is %+v (%v), the cluster has %+v", joiner, response, err, hash)
	}
}

// A forced start raises the revision by an entry that etcd cannot apply. So an etcd that joins gets a snapshot, although
// the log is complete.
func TestEtcdJoinsAForcedCluster(t *testing.T) {
	c := cluster.New(t, nil, cluster.Quorate, cluster.Quorate)
	c.Start()
	fewPuts(&steps{t: t, c: c}, 10)
	c.Stop()
	survivor := c.Members[0]
	c.Members, survivor.Flags = c.Members[:1], []string{"--force-new-cluster"}
	c.Start()
	joiner := c.JoinAsVoter(cluster.Etcd37)
	if !joiner.HasLogged(installedLine) {
		t.Errorf("%s was not brought up by a snapshot", joiner)
	}
	fewPuts(&steps{t: t, c: c}, 4)
	if hash := c.EqualHashes(); hash.CompactRevision < 50_000_000 {
		t.Errorf("%+v, although the revision was raised", hash)
	}
}

// The members of a restored cluster agree on its revision, whichever programs they run.
func TestARestoredClusterWithEtcdMembers(t *testing.T) {
	for _, second := range []cluster.Kind{cluster.Quorate, cluster.Etcd37} {
		c := cluster.New(t, nil, cluster.Quorate, second, cluster.Etcd37)
		c.Start()
		fewPuts(&steps{t: t, c: c}, 10)
		file := save(t, c, c.Members[0], "backup.db")
		c.Stop()
		var initial []string
		for _, m := range c.Members {
			initial = append(initial, m.Name+"="+m.PeerURL)
		}
		for _, m := range c.Members {
			c.Must(os.RemoveAll(m.DataDir))
			c.Must(snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
				SnapshotPath: file, Name: m.Name, OutputDataDir: m.DataDir, PeerURLs: []string{m.PeerURL},
				InitialCluster: strings.Join(initial, ","), InitialClusterToken: "restored",
			}))
		}
		c.Start()
		fewPuts(&steps{t: t, c: c}, 4)
		c.EqualHashes()
		c.Stop()
	}
}

// forgetCommitOfAddition leaves the WAL of a stopped etcd as a kill usually does: its commit index is just below the last
// membership change. etcd writes a new commit index only together with a later entry.
func forgetCommitOfAddition(c *cluster.Cluster, m *cluster.Member) {
	snapshots, err := wal.ValidSnapshotEntries(zap.NewNop(), m.WALDir())
	c.Must(err)
	log, err := wal.Open(zap.NewNop(), m.WALDir(), snapshots[len(snapshots)-1])
	c.Must(err)
	_, state, entries, err := log.ReadAll()
	c.Must(err)
	for _, entry := range entries {
		if entry.GetType() == raftpb.EntryConfChange {
			state.Commit = new(entry.GetIndex() - 1)
		}
	}
	c.Must(log.Save(state, nil))
	c.Must(log.Close())
}

// An etcd that was killed may know a lower commit index than its database contains. It sends that index together with
// the database. Until the new member has accepted the database, nothing more can be committed.
func TestQuorateJoinsAnEtcdThatWasKilled(t *testing.T) {
	c := cluster.New(t, []string{"--snapshot-count", "100", "--snapshot-catchup-entries", "1"}, cluster.Etcd37)
	c.Start()
	step := &steps{t: t, c: c}
	// No snapshot is due at the last entry.
	fewPuts(step, 350)
	joiner := c.Announce(cluster.Quorate)
	// A defragmentation makes etcd write its database.
	_, err := c.Members[0].Client().Defragment(t.Context(), c.Members[0].ClientURL)
	c.Must(err)
	c.Must(c.Members[0].Kill())
	forgetCommitOfAddition(c, c.Members[0])
	c.Must(c.Members[0].Spawn())
	// Until etcd has applied its WAL again, its list may lack the joiner, which would then refuse to start.
	c.Eventually("etcd lists the new member", func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.Members[0].PeerURL+"/members", http.NoBody)
		c.Must(err)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if list, _ := io.ReadAll(response.Body); !strings.Contains(string(list), joiner.PeerURL) {
			return fmt.Errorf("its list is %s", list)
		}
		return nil
	})
	c.Must(joiner.Spawn())
	c.AwaitReady()
	if !strings.Contains(joiner.Log(), "the database of a snapshot is ahead of its message") {
		t.Errorf("%s did not get a database ahead of its index, so the test proves nothing", joiner)
	}
	step.everyMemberServes("joined")
	c.EqualHashes()
	// The member restarts from its own log and database.
	c.Must(joiner.Kill())
	c.Must(joiner.Spawn())
	c.AwaitReady()
	step.everyMemberServes("restarted")
	c.EqualHashes()
}

func hashText(response *clientv3.HashKVResponse) string {
	return fmt.Sprintf("%x (compacted %d)", response.Hash, response.CompactRevision)
}

// Two compactions follow each other at once. Each creates a hash, and members are later compared by these hashes.
func TestQuickCompactionsLeaveEqualHashes(t *testing.T) {
	c := cluster.New(t, nil, cluster.Etcd37, cluster.Quorate)
	c.Start()
	step := &steps{t: t, c: c}
	etcd, quorate := c.Members[0], c.Members[1]
	ctx, cancel := step.context()
	defer cancel()
	fewPuts(step, 100)
	compared := 0
	for revision := int64(11); revision < 100; revision += 20 {
		second := revision + 10
		for _, at := range []int64{revision, second} {
			_, err := quorate.Client().Compact(ctx, at)
			c.Must(err)
		}
		// Until a compaction has finished, etcd returns a hash that it does not keep.
		c.Eventually("etcd has compacted", func(context.Context) error {
			for _, at := range []int64{revision, second} {
				line := fmt.Sprintf(`"msg":"finished scheduled compaction","compact-revision":%d,`, at)
				if !strings.Contains(etcd.Log(), line) {
					return fmt.Errorf("not at revision %d", at)
				}
			}
			return nil
		})
		// etcd stores the hash a moment after it has written that line.
		time.Sleep(50 * time.Millisecond)
		first, err := etcd.Client().HashKV(ctx, etcd.ClientURL, revision)
		c.Must(err)
		response, err := etcd.Client().HashKV(ctx, etcd.ClientURL, second)
		c.Must(err)
		if response.CompactRevision != revision {
			// etcd had not finished the first compaction when the second one came. Then it creates no hash for the first one.
			continue
		}
		compared++
		for at, want := range map[int64]string{
			revision: hashText(first), second: hashText(response),
		} {
			response, err := quorate.Client().HashKV(ctx, quorate.ClientURL, at)
			c.Must(err)
			if found := hashText(response); found != want {
				t.Errorf("HashKV at the compacted revision %d: %s has %s, %s has %s", at, etcd, want, quorate, found)
			}
		}
	}
	if compared == 0 {
		t.Error("etcd never kept up with two compactions")
	}
}
