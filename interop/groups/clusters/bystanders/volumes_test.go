package bystanders

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

// A volume is a tmpfs that holds the data directory of one member.
type volume struct {
	c   *cluster.Cluster
	dir string
}

// mount gives a member a volume. It takes the name, because a learner starts as soon as it exists.
func mount(t *testing.T, c *cluster.Cluster, name string, size int64) volume {
	dir := filepath.Join(c.Dir(), name+".etcd")
	c.Must(os.Mkdir(dir, 0o700))
	c.Must(syscall.Mount("volume", dir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=700", size)))
	t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
	return volume{c, dir}
}

func (v volume) free() int64 {
	var stat syscall.Statfs_t
	v.c.Must(syscall.Statfs(v.dir, &stat))
	return int64(stat.Bavail) * stat.Bsize
}

// fill lets another file take all space but 3 MB.
func (v volume) fill() { v.leave(min(v.free(), 3*mb)) }

func (v volume) leave(free int64) {
	file, err := os.OpenFile(filepath.Join(v.dir, "other"), os.O_CREATE|os.O_WRONLY, 0o600)
	v.c.Must(err)
	defer file.Close()
	end, err := file.Seek(0, io.SeekEnd)
	v.c.Must(err)
	if more := v.free() - free; more > 0 {
		err := syscall.Fallocate(int(file.Fd()), 0, end, more)
		// The member may take space after the look at the volume.
		for errors.Is(err, syscall.ENOSPC) && more > 1 {
			more = max(min(more-1, v.free()-free), 1)
			err = syscall.Fallocate(int(file.Fd()), 0, end, more)
		}
		v.c.Must(err)
	} else {
		v.c.Must(file.Truncate(end + more))
	}
}

func (v volume) clear() { v.c.Must(os.Remove(filepath.Join(v.dir, "other"))) }

func awaitAlarm(c *cluster.Cluster, at *cluster.Member, wanted bool) {
	c.Eventually(fmt.Sprintf("there is an alarm: %t", wanted), func(ctx context.Context) error {
		list, err := at.Client().AlarmList(ctx)
		if err == nil && len(list.Alarms) > 0 != wanted {
			err = fmt.Errorf("the alarms are %v", list.Alarms)
		}
		return err
	})
}

// stepsAside fills the volume of `full`, and frees it again. An alarm would fail the writes and /health of the others.
func stepsAside(t *testing.T, c *cluster.Cluster, full *cluster.Member, v volume, others ...*cluster.Member) {
	defer noElection(t, c)()
	v.fill()
	longest := keepsServing(t, c, 5*time.Second, others...)
	// More than the member has room for.
	apply(t, others[0], 500, func(n int) clientv3.Op { return clientv3.OpPut(key(n), random(17_000)) })
	if err := page(full, "/readyz?verbose"); err == nil || !strings.Contains(err.Error(), "[-]disk_space") {
		t.Errorf("/readyz of %s does not blame the disk: %v", full, err)
	}
	type finding struct {
		Kind    string
		Members []string
	}
	var doctor struct{ Findings []finding }
	said, status := ctl(t, others[0], "doctor", "--sample=1s", "--ignore=slow-disk", "--write-out=json")
	c.Must(json.Unmarshal([]byte(said), &doctor))
	if status != 1 || fmt.Sprint(doctor.Findings) != fmt.Sprint([]finding{{"disk-full", []string{full.Name}}}) {
		t.Errorf("doctor does not blame just the disk of %s: status %d: %s", full, status, said)
	}
	longest = max(longest, keepsServing(t, c, time.Second, others...))
	v.clear()
	began := time.Now()
	revision := apply(t, others[0], 1, func(int) clientv3.Op { return clientv3.OpPut("last", "") })
	c.Eventually(full.Name+" is back", func(ctx context.Context) error {
		_, err := full.Client().Get(ctx, "last", clientv3.WithRev(revision), clientv3.WithSerializable())
		if err == nil {
			err = page(full, "/readyz?verbose&exclude=non_learner&exclude=linearizable_read")
		}
		return err
	})
	t.Logf("%s was full: the longest call of the others took %s; back after %s", full, longest, time.Since(began).Round(time.Millisecond))
	if longest > 3*time.Second {
		t.Error("the others have waited")
	}
}

func TestFullVolumes(t *testing.T) {
	c := cluster.New(t, nil, q, q, q)
	second, third, fourth := mount(t, c, "m2", 256*mb), mount(t, c, "m3", 256*mb), mount(t, c, "m4", 256*mb)
	c.Start()
	voters := slices.Clone(c.Members)
	c.MoveLeader(voters[0])
	stepsAside(t, c, voters[2], third, voters[:2]...)
	stepsAside(t, c, c.JoinAsLearner(q), fourth, voters...)

	second.fill()
	third.fill()
	awaitAlarm(c, voters[0], true)
	if _, err := voters[0].Client().Put(t.Context(), "refused", ""); err == nil || !strings.Contains(err.Error(), "database space exceeded") {
		t.Errorf("a put with two full voters: %v", err)
	}
	// With one of them back, the cluster can do without the other.
	second.clear()
	awaitAlarm(c, voters[0], false)
	keepsServing(t, c, 2*time.Second, voters[:2]...)
	third.clear()
	c.Must(voters[2].AwaitReady())
	keepsServing(t, c, time.Second, voters...)
	c.Members = voters
	c.EqualHashes()
}

// A member that cannot measure its volume any more cannot take its alarm back either. The others must.
func TestFullVolumeCannotBeMeasured(t *testing.T) {
	c := cluster.New(t, nil, q, q, q)
	v := mount(t, c, "m3", 256*mb)
	c.Start()
	witness, absent, full := c.Members[0], c.Members[1], c.Members[2]
	c.MoveLeader(witness)
	c.Must(absent.Kill())
	v.fill()
	awaitAlarm(c, witness, true)
	c.Beside(exec.Command(cluster.Program(t, "QUORATE_STRACE"), "-f", "-qq", "-o", os.DevNull, "-p", strconv.Itoa(full.Pid()),
		"-e", "trace=statfs", "-e", "inject=statfs:error=EIO"))
	c.Eventually("the measurement fails", func(context.Context) error {
		if !full.HasLogged("cannot watch the room on the disk") {
			return errors.New("no warning yet")
		}
		return nil
	})
	c.Must(absent.Spawn())
	c.Must(absent.AwaitReady())
	awaitAlarm(c, witness, false)
	keepsServing(t, c, 2*time.Second, witness, absent)
}

func TestFullLearnerOfEtcd(t *testing.T) {
	c := cluster.New(t, nil, e)
	v := mount(t, c, "m2", 256*mb)
	c.Start()
	stepsAside(t, c, c.JoinAsLearner(q), v, c.Members[0])
}

// An etcd promotes a learner that has stepped aside, and then has no majority without it.
func TestFullLearnerIsPromoted(t *testing.T) {
	for _, kind := range []cluster.Kind{q, e} {
		c := cluster.New(t, nil, kind)
		v := mount(t, c, "m2", 256*mb)
		c.Start()
		voter, learner := c.Members[0], c.JoinAsLearner(q)
		id, err := learner.ID(t.Context())
		c.Must(err)
		v.fill()
		time.Sleep(6 * time.Second)
		if _, err = voter.Client().MemberPromote(t.Context(), id); (err == nil) != (kind == e) {
			t.Errorf("the promotion by %s: %v", voter, err)
		}
		awaitAlarm(c, voter, kind == e)
		v.clear()
		awaitAlarm(c, voter, false)
		keepsServing(t, c, time.Second, voter)
	}
}

// stallSnapshot begins a snapshot and stops reading. The returned function reads the rest, and verifies the checksum.
func stallSnapshot(t *testing.T, c *cluster.Cluster, m *cluster.Member) func() error {
	stream, err := m.Client().Snapshot(t.Context())
	c.Must(err)
	var saved bytes.Buffer
	_, err = io.CopyN(&saved, stream, 1)
	c.Must(err)
	return sync.OnceValue(func() error {
		defer stream.Close()
		if _, err := saved.ReadFrom(stream); err != nil {
			return fmt.Errorf("the snapshot: %w", err)
		}
		if sum := sha256.Sum256(saved.Next(saved.Len() - sha256.Size)); !bytes.Equal(sum[:], saved.Bytes()) {
			return errors.New("the snapshot has a wrong checksum")
		}
		return nil
	})
}

func TestFullMemberIsEmptied(t *testing.T) {
	const keys = 12_000
	sizes := []int{600, 2500, 17_000, 900, 5000}
	for _, name := range []string{"alone", "beside-a-snapshot", "with-rows-that-wait"} {
		t.Run(name, func(t *testing.T) {
			c := cluster.New(t, nil, q)
			m, v := c.Members[0], mount(t, c, "m1", 160*mb)
			c.Start()
			apply(t, m, keys, func(n int) clientv3.Op { return clientv3.OpPut(key(n), random(sizes[n%len(sizes)])) })
			if name != "with-rows-that-wait" {
				// A stop writes all rows to the database.
				c.Stop()
				c.Start()
			}
			v.fill()
			awaitAlarm(c, m, true)
			reclaim := func(when string, wanted int) {
				finish := func() error { return nil }
				if name == "beside-a-snapshot" {
					finish = stallSnapshot(t, c, m)
					time.AfterFunc(5*time.Second, func() { finish() })
				}
				// The member has given back what it could spare.
				v.fill()
				began, before := time.Now(), v.free()
				said, status := ctl(t, m, "reclaim", "--yes")
				// Rows that are only in the log must be written first. The member must say how much that takes.
				if asked := regexp.MustCompile(`free another ([\d.]+) ([kM])B`).FindStringSubmatch(said); asked != nil && name == "with-rows-that-wait" {
					amount, _ := strconv.ParseFloat(asked[1], 64)
					if asked[2] == "k" {
						amount /= 1000
					}
					v.leave(v.free() + int64((amount+0.1)*mb))
					said, status = ctl(t, m, "reclaim", "--yes")
				}
				t.Logf("%s: from %d to %d MB free in %s", when, before/mb, v.free()/mb, time.Since(began).Round(time.Second))
				if status != wanted {
					t.Fatalf("status %d, not %d: %s", status, wanted, said)
				}
				c.Must(finish())
			}
			has := func(count int64) {
				found, err := m.Client().Get(t.Context(), "/keys/", clientv3.WithPrefix(), clientv3.WithCountOnly())
				if c.Must(err); found.Count != count {
					t.Fatalf("%d keys, not %d", found.Count, count)
				}
			}
			// Each page keeps living rows, which the compaction must write anew.
			apply(t, m, keys/7, func(n int) clientv3.Op { return clientv3.OpDelete(key(7 * n)) })
			reclaim("a seventh is deleted", 1)
			c.Must(m.Kill())
			c.Start()
			has(keys - keys/7)
			_, err := m.Client().Delete(t.Context(), "/keys/", clientv3.WithPrefix())
			c.Must(err)
			reclaim("all are deleted", 0)
			awaitAlarm(c, m, false)
			c.Stop()
			c.Start()
			has(0)
			keepsServing(t, c, time.Second, m)
		})
	}
}
