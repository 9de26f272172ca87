// Package bystanders checks that the trouble of one member or one client stays its own. Bounds on time are generous.
package bystanders

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

const mb = 1_000_000

var q, e = cluster.Quorate, cluster.Etcd37

// ctl runs quoratectl at a member, and returns its output and exit status.
func ctl(t *testing.T, at *cluster.Member, words ...string) (string, int) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	command := exec.CommandContext(ctx, cluster.Program(t, "QUORATE_CTL"), append(words, "--endpoints="+at.ClientURL)...)
	said, _ := command.CombinedOutput()
	return string(said), command.ProcessState.ExitCode()
}

// page returns an error with the text of a page, unless its status is 200.
func page(m *cluster.Member, path string) error {
	response, err := m.HTTP().Get(m.ClientURL + path)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode != 200 {
		return fmt.Errorf("%s of %s: %s: %s", path, m, response.Status, text)
	}
	return err
}

// random returns bytes that cannot be compressed.
func random(count int) string {
	value := make([]byte, count)
	rand.Read(value)
	return string(value)
}

func key(number int) string { return fmt.Sprintf("/keys/%07d", number) }

// apply sends `count` operations in order, as many in a Txn as its limits allow.
func apply(t *testing.T, at *cluster.Member, count int, operation func(int) clientv3.Op) (revision int64) {
	t.Helper()
	for next := 0; next < count; {
		var batch []clientv3.Op
		for size := 0; next < count && len(batch) < 128 && size < mb/2; next++ {
			op := operation(next)
			batch, size = append(batch, op), size+len(op.KeyBytes())+len(op.ValueBytes())
		}
		response, err := at.Client().Txn(t.Context()).Then(batch...).Commit()
		if err != nil {
			t.Fatalf("before operation %d of %d: %v", next, count, err)
		}
		revision = response.Header.Revision
	}
	return revision
}

// serves uses keys and a lease at a member. It returns the longest wait.
func serves(ctx context.Context, m *cluster.Member) (longest time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	client, value := m.Client(), random(20_000)
	var lease *clientv3.LeaseGrantResponse
	var found *clientv3.GetResponse
	for step, call := range []func(){
		func() { lease, err = client.Grant(ctx, 60) },
		func() { _, err = client.Put(ctx, "probe", value, clientv3.WithLease(lease.ID)) },
		func() { _, err = client.KeepAliveOnce(ctx, lease.ID) },
		func() { found, err = client.Get(ctx, "probe") },
		func() { err = page(m, "/health") },
	} {
		began := time.Now()
		if call(); err != nil {
			return 0, fmt.Errorf("call %d at %s: %w", step, m, err)
		}
		longest = max(longest, time.Since(began))
	}
	if len(found.Kvs) != 1 || string(found.Kvs[0].Value) != value {
		err = fmt.Errorf("%s does not return the last value", m)
	}
	return longest, err
}

// keepsServing fails the test at the first failed call. It returns the longest wait.
func keepsServing(t *testing.T, c *cluster.Cluster, over time.Duration, members ...*cluster.Member) (longest time.Duration) {
	t.Helper()
	for end := time.Now().Add(over); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		for _, m := range members {
			wait, err := serves(t.Context(), m)
			c.Must(err)
			longest = max(longest, wait)
		}
	}
	return longest.Round(time.Millisecond)
}

// noElection returns a check that the term is still the present one.
func noElection(t *testing.T, c *cluster.Cluster) func() {
	term := func() uint64 {
		status, err := c.Leader().Status(t.Context())
		c.Must(err)
		return status.RaftTerm
	}
	before := term()
	return func() {
		if after := term(); after != before {
			t.Errorf("the term has gone from %d to %d", before, after)
		}
	}
}

// filesWith returns the files of a member that contain the text.
func filesWith(c *cluster.Cluster, m *cluster.Member, text string) (found []string) {
	c.Must(filepath.WalkDir(m.DataDir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var content []byte
			if content, err = os.ReadFile(path); bytes.Contains(content, []byte(text)) {
				found = append(found, path)
			}
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}))
	return found
}

func TestErase(t *testing.T) {
	c := cluster.New(t, nil, q, q, q)
	c.Start()
	c.JoinAsLearner(q)
	at, secret, common := c.Leader(), random(32), random(3000)
	// The first large row is the dictionary of the others, so it outlives its compaction.
	values := []string{secret + common, secret, random(9000) + secret + random(9000)}
	secrets := len(values)
	for range 300 {
		values = append(values, common+random(100))
	}
	name := func(number int) string { return "/registry/secrets" + key(number) }
	apply(t, at, len(values), func(n int) clientv3.Op { return clientv3.OpPut(name(n), values[n]) })
	apply(t, at, secrets, func(n int) clientv3.Op { return clientv3.OpDelete(name(n)) })
	for _, m := range c.Members {
		c.Eventually("the secret is in a file of "+m.Name, func(context.Context) error {
			if filesWith(c, m, secret) == nil {
				return errors.New("it is in none")
			}
			return nil
		})
	}
	if said, status := ctl(t, at, "reclaim", "--erase", "--yes"); status != 0 {
		t.Fatalf("status %d: %s", status, said)
	}
	for _, m := range c.Members {
		if found := filesWith(c, m, secret); found != nil {
			t.Errorf("the secret is still in %s", found)
		}
	}
	for _, m := range c.Members {
		c.Must(m.Kill())
	}
	for _, m := range c.Members {
		c.Must(m.Spawn())
	}
	for _, m := range c.Members {
		c.Eventually(m.Name+" has the other keys", func(ctx context.Context) error {
			found, err := m.Client().Get(ctx, name(0), clientv3.WithFromKey(), clientv3.WithSerializable())
			if err != nil {
				return err
			}
			if len(found.Kvs) != len(values)-secrets {
				return fmt.Errorf("it has %d keys", len(found.Kvs))
			}
			for n, pair := range found.Kvs {
				if string(pair.Value) != values[secrets+n] {
					return fmt.Errorf("%s has changed", pair.Key)
				}
			}
			return nil
		})
		if found := filesWith(c, m, secret); found != nil {
			t.Errorf("after a restart the secret is in %s", found)
		}
	}
	c.Leader()
	keepsServing(t, c, time.Second, c.Members[:3]...)
}

func TestEraseNamesAnEtcd(t *testing.T) {
	c := cluster.New(t, nil, q, q, e)
	c.Start()
	keepsServing(t, c, time.Second, c.Members[0])
	said, status := ctl(t, c.Members[0], "reclaim", "--erase", "--yes")
	if status != 1 || !strings.Contains(said, "m3 may still have deleted values") {
		t.Errorf("status %d: %s", status, said)
	}
	if strings.Contains(said, "Run this again for m3") {
		t.Errorf("it advises a second run, which cannot erase an etcd either: %s", said)
	}
}

// watchOver repeats a call until the returned function is called, which reports its failures and its longest wait.
func watchOver(t *testing.T, what string, limit time.Duration, call func() error) func() {
	over, end := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		var longest time.Duration
		count := 0
		for ; over.Err() == nil; time.Sleep(50 * time.Millisecond) {
			began := time.Now()
			if err := call(); err != nil {
				t.Errorf("%s: %v", what, err)
				return
			}
			longest, count = max(longest, time.Since(began)), count+1
		}
		t.Logf("%s: %d calls, the longest took %s", what, count, longest.Round(time.Millisecond))
		if longest > limit {
			t.Errorf("that is more than %s", limit)
		}
	})
	return func() {
		end()
		running.Wait()
	}
}
