package healing

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

// writers create keys, and remember those that were acknowledged.
type writers struct {
	mutex    sync.Mutex
	acked    []string
	failures []error
	longest  time.Duration
}

const configMaps = "/registry/configmaps/default/"

// write calls `create` with new names until the test ends.
func write(t *testing.T, create func(name string) error) *writers {
	w := &writers{}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for range 4 {
		running.Go(func() {
			for ; t.Context().Err() == nil; time.Sleep(50 * time.Millisecond) {
				name, began := strings.ToLower(rand.Text()), time.Now()
				err := create(name)
				w.mutex.Lock()
				if w.longest = max(w.longest, time.Since(began)); err == nil {
					w.acked = append(w.acked, configMaps+name)
				} else {
					w.failures = append(w.failures, err)
				}
				w.mutex.Unlock()
			}
		})
	}
	return w
}

// measure returns a function that describes the requests since this call.
func (w *writers) measure() func() string {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	acked, failed := len(w.acked), len(w.failures)
	w.longest = 0
	return func() string {
		w.mutex.Lock()
		defer w.mutex.Unlock()
		failures := w.failures[failed:]
		text := fmt.Sprintf("%d of %d requests failed, the longest took %.1f s", len(failures), len(w.acked)-acked+len(failures), w.longest.Seconds())
		if len(failures) > 0 {
			text += fmt.Sprintf(" (%.160s)", strings.Join(strings.Fields(failures[0].Error()), " "))
		}
		return text
	}
}

// nothingIsLost checks that each member has all that was acknowledged.
func (w *writers) nothingIsLost(t *testing.T, c *cluster.Cluster, pods int, victim []byte) {
	w.mutex.Lock()
	acked := w.acked
	w.mutex.Unlock()
	for _, m := range c.Members {
		get := func(key string, options ...clientv3.OpOption) *clientv3.GetResponse {
			response, err := m.Client().Get(t.Context(), key, options...)
			c.Must(err)
			return response
		}
		has := map[string]bool{}
		for _, pair := range get(configMaps, clientv3.WithPrefix(), clientv3.WithKeysOnly()).Kvs {
			has[string(pair.Key)] = true
		}
		for _, key := range acked {
			if !has[key] {
				t.Fatalf("%s lacks %s, which was acknowledged", m, key)
			}
		}
		count, found := get(podPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly()).Count, get(victimKey).Kvs
		if len(acked) == 0 || count != int64(pods) || len(found) != 1 || string(found[0].Value) != string(victim) {
			t.Fatalf("after %d writes, %s has %d of %d pods, and the damaged row is %v", len(acked), m, count, pods, found)
		}
	}
}

// suffer strikes a follower and a leader with each fault. Each member is struck twice: it heals only thrice a day.
func suffer(t *testing.T, c *cluster.Cluster, w *writers, pods int, victim []byte) {
	for step := range 6 {
		fault, role := []string{"flipped byte", "wiped directory", "rolled-back volume"}[step/2], []string{"follower", "leader"}[step%2]
		m, leader := c.Members[step%3], c.Members[(step+1)%3]
		if role == "leader" {
			leader = m
		}
		strike := func() { wipe(c, m) }
		if fault == "rolled-back volume" {
			strike = keepCopy(t, c, m)
		}
		c.MoveLeader(leader)
		time.Sleep(time.Second)
		oldID, requests, struck := id(t, c, m), w.measure(), time.Now()
		if fault != "flipped byte" {
			strike()
			c.Must(m.Spawn())
		}
		pid, detected, explained := m.Pid(), time.Now(), m.Name+" had lost its log. It replaced itself"
		switch fault {
		case "flipped byte":
			flip(t, c, m, victim)
			detected = awaitLine(t, c, m, struck, "found damage in the database")
			awaitLine(t, c, m, struck, "starting again, to repair or replace this member")
			explained = "The database of " + m.Name + " was damaged or missing. It repaired itself"
		case "rolled-back volume":
			detected = awaitLine(t, c, m, struck, "log has gone back")
			explained = "The log of " + m.Name + " had gone back, as on a volume that is rolled back. It replaced itself"
		}
		awaitSound(t, c)
		sound, keepsID := time.Since(detected), id(t, c, m) == oldID
		time.Sleep(time.Second)
		t.Logf("%s, %s: detected after %.1f s, three sound voters %.1f s later, same id: %t; %s",
			fault, role, detected.Sub(struck).Seconds(), sound.Seconds(), keepsID, requests())
		if mustRun(c, m); m.Pid() != pid {
			t.Errorf("the process %d has become %d", pid, m.Pid())
		}
		w.nothingIsLost(t, c, pods, victim)
		if keepsID != (fault == "flipped byte") {
			t.Errorf("%s, %s: only a member with a whole log keeps its id", fault, role)
		}
		explainSays(t, c, struck, explained)
	}
	equalHashes(t, c)
}

// equalHashes is like Cluster.EqualHashes, whose time limit is too short for 1 GB.
func equalHashes(t *testing.T, c *cluster.Cluster) {
	await(t, c, "the members have the same hash", func(context.Context) error {
		written, err := c.Members[0].Client().Put(t.Context(), "hash-marker", "")
		c.Must(err)
		hashes, compactions := map[uint32]bool{}, map[int64]bool{}
		for _, m := range c.Members {
			c.Must(m.AwaitReady())
			response, err := m.Client().HashKV(t.Context(), m.ClientURL, written.Header.Revision)
			c.Must(err)
			hashes[response.Hash], compactions[response.CompactRevision] = true, true
		}
		if len(compactions) > 1 {
			return errors.New("a compaction came in between")
		} else if len(hashes) > 1 {
			t.Errorf("at revision %d the members have the hashes %v", written.Header.Revision, hashes)
		}
		return nil
	})
}

func TestUnderAPIServer(t *testing.T) {
	pods, flags := 1000, flags
	if os.Getenv("QUORATE_INTEROP_FULL") != "" {
		pods, flags = 1_000_000_000/podBytes, []string{"--auto-join", "--scrub-interval=10s"}
	}
	c := cluster.New(t, flags, q, q, q)
	c.Start()
	victim := storePods(t, c, pods)
	status, err := c.Leader().Status(t.Context())
	c.Must(err)
	t.Logf("%d MB of values, in a database of %d MB", pods*podBytes/1_000_000, status.DbSize/1_000_000)
	api := c.StartAPIServer()
	suffer(t, c, write(t, func(name string) error {
		_, err := api.Call("POST", "configmaps", `{"metadata":{"name":"`+name+`"}}`)
		return err
	}), pods, victim)
	doctorSays(t, c.Members[0], "3 of 3 members respond", "m2 replaced its damaged or outdated files")
}

func TestWithTLSAndLogins(t *testing.T) {
	const pods = 1000
	c := cluster.NewSecure(t, append([]string{"--bcrypt-cost=4"}, flags...), q, q, q)
	c.Start()
	c.Login("root", "secret")
	client := c.Leader().Client()
	_, err := client.UserAdd(t.Context(), "root", "secret")
	c.Must(err)
	_, err = client.UserGrantRole(t.Context(), "root", "root")
	c.Must(err)
	_, err = client.AuthEnable(t.Context())
	c.Must(err)
	victim, gauge := storePods(t, c, pods), cluster.NewGauge(c.Members)
	suffer(t, c, write(t, func(name string) error {
		return gauge.Do("put", func(ctx context.Context, client *clientv3.Client) error {
			_, err := client.Put(ctx, configMaps+name, "")
			return err
		})
	}), pods, victim)
}
