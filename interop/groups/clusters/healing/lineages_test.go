package healing

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

const keyCount = 50

// filled starts three members, and writes the keys that hasKeys looks for.
func filled(t *testing.T, flags ...string) *cluster.Cluster {
	t.Parallel()
	c := cluster.New(t, flags, q, q, q)
	c.Start()
	putKeys(t, c, c.Members[0], "real/")
	hasKeys(t, c, "real/", c.Members...)
	return c
}

func putKeys(t *testing.T, c *cluster.Cluster, m *cluster.Member, prefix string) {
	for number := range keyCount {
		await(t, c, "a put", func(ctx context.Context) error {
			_, err := m.Client().Put(ctx, fmt.Sprint(prefix, number), "")
			return err
		})
	}
}

func hasKeys(t *testing.T, c *cluster.Cluster, prefix string, members ...*cluster.Member) {
	t.Helper()
	for _, m := range members {
		await(t, c, m.Name+" has the keys "+prefix, func(ctx context.Context) error {
			mustRun(c, m)
			found, err := m.Client().Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
			if err == nil && found.Count != keyCount {
				return fmt.Errorf("it has %d", found.Count)
			}
			return err
		})
	}
}

func each(c *cluster.Cluster, members []*cluster.Member, do func(*cluster.Member) error) {
	for _, m := range members {
		c.Must(do(m))
	}
}

func unmount(m *cluster.Member) error { return os.Rename(m.DataDir, m.DataDir+".real") }

// mount puts the real directory in the place of the present one, also while the member runs.
func mount(m *cluster.Member) error {
	if err := os.Rename(m.DataDir, m.DataDir+".hidden"); err != nil {
		return err
	}
	return os.Rename(m.DataDir+".real", m.DataDir)
}

func TestLateVolumesKeepTheirData(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{0, 12 * time.Second} {
		t.Run(pause.String(), func(t *testing.T) {
			c := filled(t, flags...)
			each(c, c.Members, (*cluster.Member).Kill)
			each(c, c.Members, unmount)
			c.Start()
			// The empty cluster gets the longer log.
			putKeys(t, c, c.Members[0], "other/")
			putKeys(t, c, c.Members[0], "other/")
			for _, m := range c.Members {
				c.Must(mount(m))
				time.Sleep(pause)
				if pause > 0 && m == c.Members[0] {
					doctorSays(t, c.Members[2], "critical: two-histories")
				}
			}
			hasKeys(t, c, "real/", c.Members...)
		})
	}
}

// A learner believes in its leader for ever, and the new bootstrap has that leader's ID.
func TestSoleVoterWithoutItsVolumeYieldsToItsLearner(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, nil, q)
	c.Start()
	voter := c.Members[0]
	putKeys(t, c, voter, "real/")
	awaitLine(t, c, c.JoinAsLearner(q), time.Time{}, "ready to serve client requests")
	c.Must(voter.Kill())
	c.Must(unmount(voter))
	c.Must(voter.Spawn())
	c.Must(voter.AwaitEnd(time.Minute))
	says(t, "the voter", voter.LogTail(), "serves another lineage")
	c.Must(mount(voter))
	c.Must(voter.Spawn())
	hasKeys(t, c, "real/", voter)
}

func TestNoBootstrapBesideAnArchiveUntilTheVolumesAppear(t *testing.T) {
	c := filled(t, "--auto-join", "--archive="+t.TempDir())
	awaitLine(t, c, c.Leader(), time.Time{}, "wrote a snapshot to the archive")
	each(c, c.Members, (*cluster.Member).Kill)
	each(c, c.Members, unmount)
	each(c, c.Members, (*cluster.Member).Spawn)
	for _, m := range c.Members {
		awaitLine(t, c, m, time.Time{}, "the archive has data")
	}
	each(c, c.Members, mount)
	hasKeys(t, c, "real/", c.Members...)
}

func TestCloneStaysOutOfProduction(t *testing.T) {
	c := filled(t, flags...)
	original, clone := c.Members[0], cluster.New(t, flags, q, q, q).Members[0]
	c.Must(original.Stop())
	c.Must(exec.Command("cp", "--recursive", "--no-target-directory", original.DataDir, clone.DataDir).Run())
	c.Must(original.Spawn())
	awaitSound(t, c)
	unedited := "--initial-cluster=" + clone.Name + "=" + original.PeerURL
	for _, clone.Flags = range [][]string{flags, nil, {unedited}, {unedited, "--auto-join"}} {
		c.Must(clone.Spawn())
		c.Must(clone.AwaitEnd(time.Minute))
		says(t, "the clone", clone.LogTail(), "these files belong to the member at "+original.PeerURL)
	}
	awaitSound(t, c)
}

func TestRolledBackMajorityLeavesTheThirdItsData(t *testing.T) {
	c := filled(t, flags...)
	two, third := c.Members[:2], c.Members[2]
	first, second := keepCopy(t, c, two[0]), keepCopy(t, c, two[1])
	putKeys(t, c, third, "later/")
	// A forced start keeps the entries whose commit index has reached the WAL.
	time.Sleep(200 * time.Millisecond)
	third.Pause()
	first()
	second()
	each(c, two, (*cluster.Member).Spawn)
	putKeys(t, c, two[0], "fork/")
	putKeys(t, c, two[0], "fork/")
	third.Resume()
	// It ends if an append reaches it before a handshake does.
	c.Eventually("the third member names the command", func(context.Context) error {
		if !third.HasLogged("once with --force-new-cluster") {
			return os.ErrNotExist
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := third.Client().Get(ctx, "any"); err == nil {
		t.Error("the third member serves linearizable reads")
	}
	// The manual's way to keep its data.
	each(c, two, (*cluster.Member).Kill)
	if third.Runs() {
		c.Must(third.Kill())
	}
	each(c, two, unmount)
	third.Flags = []string{"--auto-join", "--force-new-cluster"}
	each(c, c.Members, (*cluster.Member).Spawn)
	awaitSound(t, c)
	hasKeys(t, c, "later/", c.Members...)
}

func TestFirstMemberThatBootstrapsAnewStops(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, nil, q)
	c.Start()
	first, second, third := c.Members[0], c.Join(q), c.Join(q)
	putKeys(t, c, first, "real/")
	second.Pause()
	third.Pause()
	wipe(c, first)
	c.Must(first.Spawn())
	putKeys(t, c, first, "other/")
	second.Resume()
	third.Resume()
	c.Must(first.AwaitEnd(time.Minute))
	hasKeys(t, c, "real/", second, third)
	c.Must(first.Spawn())
	c.Must(first.AwaitEnd(time.Minute))
	says(t, "the log", first.LogTail(), "serves another lineage")
}

func TestForcedMemberTakesAnAddedOne(t *testing.T) {
	c := filled(t, flags...)
	each(c, c.Members, (*cluster.Member).Stop)
	c.Members = c.Members[:1]
	c.Members[0].Flags = []string{"--auto-join", "--force-new-cluster"}
	c.Start()
	hasKeys(t, c, "real/", c.JoinAsVoter(q))
}

func TestVoterRejoinsBesideAStandingLearner(t *testing.T) {
	c := filled(t, flags...)
	m := c.Members[2]
	rollBack := keepCopy(t, c, m)
	c.AddLearner(q)
	rollBack()
	c.Must(os.WriteFile(database(m)+".bak", content(c, m), 0o600))
	c.Must(m.Spawn())
	hasKeys(t, c, "real/", m)
	if _, err := os.Stat(database(m) + ".bak"); err != nil {
		t.Errorf("the operator's copy is gone: %v", err)
	}
	status, err := m.Status(t.Context())
	c.Must(err)
	if kept, _ := filepath.Glob(m.DataDir + "/member/*.replaced/*"); len(kept) < 2 || status.IsLearner {
		t.Errorf("it has kept %v, and its status is %v", kept, status)
	}
}

// Like a directory of release 0.3.0 whose first WAL segments are gone, a converted one has no record of its bootstrap.
func TestVolumeWithoutALineageStaysOutOfALaterBootstrap(t *testing.T) {
	t.Parallel()
	for name, rounds := range map[string]int{"shorter": 0, "longer": 2} {
		t.Run(name, func(t *testing.T) {
			c := filled(t)
			m := c.Members[0]
			each(c, c.Members, (*cluster.Member).Stop)
			for _, to := range []string{"etcd", "quorate"} {
				if said, err := exec.Command(os.Getenv("QUORATE_SERVER_UTL"), "convert", "--to", to, "--data-dir", m.DataDir).CombinedOutput(); err != nil {
					t.Fatalf("%s", said)
				}
			}
			each(c, c.Members, unmount)
			c.Start()
			for range rounds {
				putKeys(t, c, m, "other/")
			}
			c.Must(m.Stop())
			c.Must(mount(m))
			c.Must(m.Spawn())
			c.Eventually("the member refuses its peers", func(context.Context) error {
				if !m.HasLogged("another lineage") {
					return os.ErrNotExist
				}
				return nil
			})
		})
	}
}

func TestForcedCloneLeavesProductionAlone(t *testing.T) {
	c := filled(t, flags...)
	staging := cluster.New(t, flags, q, q, q)
	each(c, c.Members, (*cluster.Member).Stop)
	c.Must(exec.Command("cp", "--recursive", "--no-target-directory", c.Members[0].DataDir, staging.Members[0].DataDir).Run())
	c.Start()
	staging.Members[0].Flags = []string{"--auto-join", "--force-new-cluster"}
	each(staging, staging.Members, (*cluster.Member).Spawn)
	hasKeys(t, staging, "real/", staging.Members[0])
	_, err := staging.Members[0].Client().Delete(t.Context(), "real/", clientv3.WithPrefix())
	c.Must(err)
	awaitLine(t, staging, staging.Members[1], time.Time{}, "waiting for a majority of the cluster, or for all initial members")
	hasKeys(t, c, "real/", c.Members...)
}
