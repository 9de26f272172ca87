// Package healing damages, wipes and rolls back the data of members. After that nobody acts, except that a stopped member
// is started again with the same command line.
package healing

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

const (
	podBytes = 8000
	// Not the prefix of pods: a kube-apiserver would take most of the machine to cache them.
	podPrefix = "/registry/stored-pods/default/"
	victimKey = "/victim"
	// patience is generous: the times are printed, and not judged.
	patience = 3 * time.Minute
)

var (
	q, e  = cluster.Quorate, cluster.Etcd37
	flags = []string{"--auto-join", "--scrub-interval=1s"}
)

func random(count int) []byte {
	value := make([]byte, count)
	rand.Read(value)
	return value
}

// storePods stores values of which four fifths are alike, as in pods. Then it stores the row that flip damages.
func storePods(t *testing.T, c *cluster.Cluster, count int) (victim []byte) {
	client, common := c.Leader().Client(), fmt.Sprintf("%x", random(podBytes*2/5))
	put := func(from, until int) {
		for from < until {
			var batch []clientv3.Op
			for ; from < until && len(batch) < 100; from++ {
				batch = append(batch, clientv3.OpPut(fmt.Sprintf("%spod-%07d", podPrefix, from), fmt.Sprintf("%s%x", common, random(podBytes/10))))
			}
			_, err := client.Txn(t.Context()).Then(batch...).Commit()
			c.Must(err)
		}
	}
	// Rows follow the victim, so that no later write replaces its page from the member's cache.
	put(0, count-200)
	victim = random(200)
	_, err := client.Put(t.Context(), victimKey, string(victim))
	c.Must(err)
	put(count-200, count)
	_, err = client.Put(t.Context(), "last-row", string(lastRow(victim)))
	c.Must(err)
	return victim
}

// lastRow is the value by which flip knows that the rows after the victim are in the file, too.
func lastRow(victim []byte) []byte {
	sum := sha256.Sum256(victim)
	return sum[:]
}

// flip changes a byte of the victim in the database of a running member. Free pages may have copies, so all are changed.
func flip(t *testing.T, c *cluster.Cluster, m *cluster.Member, victim []byte) {
	path, part := filepath.Join(m.DataDir, "member/snap/quorate.redb"), victim[80:112]
	await(t, c, "the row is in the database of "+m.Name, func(context.Context) error {
		content, err := os.ReadFile(path)
		if err != nil || !bytes.Contains(content, part) || !bytes.Contains(content, lastRow(victim)) {
			return errors.Join(err, errors.New("it is not"))
		}
		file, err := os.OpenFile(path, os.O_WRONLY, 0)
		c.Must(err)
		for at := bytes.LastIndex(content, part); at >= 0; at = bytes.LastIndex(content[:at], part) {
			_, err := file.WriteAt([]byte{content[at] ^ 1}, int64(at))
			c.Must(err)
		}
		return file.Close()
	})
}

func wipe(c *cluster.Cluster, m *cluster.Member) {
	c.Must(m.Kill())
	c.Must(os.RemoveAll(m.DataDir))
}

// keepCopy copies the directory of a member, and returns a function that kills the member and puts the copy in place.
func keepCopy(t *testing.T, c *cluster.Cluster, m *cluster.Member) (rollBack func()) {
	old := m.DataDir + ".old"
	c.Must(m.Stop())
	c.Must(exec.Command("cp", "--archive", "--sparse=always", m.DataDir, old).Run())
	c.Must(m.Spawn())
	awaitSound(t, c)
	// The member confirms an entry that the copy lacks.
	_, err := m.Client().Put(t.Context(), "after-the-copy", "")
	c.Must(err)
	return func() {
		wipe(c, m)
		c.Must(os.Rename(old, m.DataDir))
	}
}

// await repeats `check` until it returns no error.
func await(t *testing.T, c *cluster.Cluster, what string, check func(context.Context) error) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		err := check(ctx)
		cancel()
		if err == nil {
			return
		} else if time.Now().After(deadline) {
			c.Must(fmt.Errorf("not within %s: %s: %w", patience, what, err))
		}
	}
}

// awaitLine waits until the member logs the text at `since` or later, and returns the time of that line.
func awaitLine(t *testing.T, c *cluster.Cluster, m *cluster.Member, since time.Time, text string) time.Time {
	t.Helper()
	var found struct{ Ts time.Time }
	await(t, c, fmt.Sprintf("%s logs %q", m, text), func(context.Context) error {
		for line := range strings.Lines(m.Log()) {
			if strings.Contains(line, text) && json.Unmarshal([]byte(line), &found) == nil && !found.Ts.Before(since) {
				return nil
			}
		}
		mustRun(c, m)
		return errors.New("it has not")
	})
	return found.Ts
}

func mustRun(c *cluster.Cluster, m *cluster.Member) {
	if !m.Runs() {
		c.Must(fmt.Errorf("%s has ended with status %d", m, m.ExitCode()))
	}
}

// awaitSound waits until all members serve without an error, and they and no others are the voters.
func awaitSound(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	for _, m := range c.Members {
		await(t, c, m.Name+" is a sound voter", func(ctx context.Context) error {
			mustRun(c, m)
			if _, err := m.Client().Get(ctx, "any"); err != nil {
				return err
			}
			status, err := m.Status(ctx)
			if err != nil || status.IsLearner || len(status.Errors) > 0 {
				return errors.Join(err, fmt.Errorf("its status is %v", status))
			}
			list, err := m.Client().MemberList(ctx)
			if err == nil && len(list.Members) != len(c.Members) {
				err = fmt.Errorf("the members are %v", list.Members)
			}
			return err
		})
	}
}

func id(t *testing.T, c *cluster.Cluster, m *cluster.Member) uint64 {
	id, err := m.ID(t.Context())
	c.Must(err)
	return id
}

// says checks the output of a tool, however its lines are broken.
func says(t *testing.T, tool, said string, wanted ...string) {
	t.Helper()
	for _, text := range wanted {
		if !strings.Contains(strings.Join(strings.Fields(said), " "), text) {
			t.Errorf("%s does not say %q:\n%s", tool, text, said)
		}
	}
}

func doctorSays(t *testing.T, at *cluster.Member, wanted ...string) {
	t.Helper()
	// Its status is not 0 if it has a finding.
	said, _ := exec.CommandContext(t.Context(), cluster.Program(t, "QUORATE_CTL"), "doctor", "--endpoints="+at.ClientURL).CombinedOutput()
	says(t, "doctor", string(said), wanted...)
}

func explainSays(t *testing.T, c *cluster.Cluster, since time.Time, wanted ...string) {
	t.Helper()
	words := []string{"explain", "--since=" + since.UTC().Format("2006-01-02T15:04:05.000Z")}
	for _, m := range c.Members {
		words = append(words, m.DataDir+".log")
	}
	said, err := c.Tool(q, words...)
	c.Must(err)
	says(t, "explain", said, wanted...)
}
