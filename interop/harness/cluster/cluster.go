// Package cluster runs clusters whose members are real processes of quorate or etcd.
//
//	QUORATE_SERVER         path of quorate's binary
//	QUORATE_ETCD37         path of etcd 3.7's (interop/groups/clusters/mixed/etcd37)
//	QUORATE_ETCD36         path of etcd 3.6's (interop/groups/clusters/mixed/etcd36); likewise QUORATE_ETCD35, QUORATE_ETCD3516 and QUORATE_ETCD34
//	…_UTL                  each of these with this ending: path of the same release's tool for files
//
// If a test fails, the data and logs stay in a folder, and the output names it.
package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/interop/harness/ports"
)

// ElectionTimeout is etcd's default, which all members use.
const ElectionTimeout = time.Second

const settleTimeout = 20 * time.Second

// Cluster is a set of members that form a cluster.
type Cluster struct {
	Members []*Member

	t     testing.TB
	dir   string
	flags []string
	names int
	// name and password are the credentials of the members' clients.
	name, password string
	// authority is nil without TLS.
	authority *authority
}

// New prepares a cluster with members of the given kinds; `flags` go to all of them. Processes that are still running
// at the end of the test are killed.
func New(t testing.TB, flags []string, kinds ...Kind) *Cluster {
	t.Helper()
	return newCluster(t, nil, flags, kinds...)
}

func newCluster(t testing.TB, a *authority, flags []string, kinds ...Kind) *Cluster {
	t.Helper()
	dir, err := os.MkdirTemp("", strings.ReplaceAll(t.Name(), "/", "-")+"-")
	if err != nil {
		t.Fatal(err)
	}
	c := &Cluster{t: t, dir: dir, flags: flags, authority: a}
	// This is registered first, so it runs last.
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("data and logs are kept in %s", dir)
		} else {
			os.RemoveAll(dir)
		}
	})
	var initial []string
	for _, kind := range kinds {
		m := c.prepare(kind)
		c.Members = append(c.Members, m)
		initial = append(initial, m.Name+"="+m.PeerURL)
	}
	for _, m := range c.Members {
		m.initialCluster, m.state = strings.Join(initial, ","), "new"
	}
	return c
}

// prepare creates a member that does not belong to the cluster yet.
func (c *Cluster) prepare(kind Kind) *Member {
	c.names++
	name := fmt.Sprintf("m%d", c.names)
	peer := c.scheme(ports.FreeURL(c.t))
	m := &Member{
		Kind: kind, Name: name, ClientURL: c.scheme(ports.FreeURL(c.t)), PeerURL: peer, ListenPeerURL: peer,
		DataDir: filepath.Join(c.dir, name+".etcd"), Flags: c.flags, program: Program(c.t, kind.variable),
		login: &login{name: c.name, password: c.password}, authority: c.authority,
	}
	c.t.Cleanup(func() {
		if c.t.Failed() {
			c.t.Log(m.LogTail())
		}
		if m.Runs() {
			m.Kill()
		}
		m.Client().Close()
	})
	return m
}

// Start starts all members at once, because no initial member gets ready alone. It waits until all of them serve.
func (c *Cluster) Start() {
	c.t.Helper()
	for _, m := range c.Members {
		c.Must(m.Spawn())
	}
	c.AwaitReady()
}

// AwaitReady waits until every member serves a linearizable read.
func (c *Cluster) AwaitReady() {
	c.t.Helper()
	for _, m := range c.Members {
		c.Must(m.AwaitReady())
	}
}

// Stop stops all members with SIGTERM.
func (c *Cluster) Stop() {
	c.t.Helper()
	for _, m := range c.Members {
		c.Must(m.Stop())
	}
}

// Must ends the test if there is an error.
func (c *Cluster) Must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("%v\nthe cluster: %s", err, c.describe())
	}
}

func (c *Cluster) describe() string {
	var each []string
	for _, m := range c.Members {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		status, err := m.Status(ctx)
		cancel()
		if err != nil {
			each = append(each, fmt.Sprintf("%s: %v", m, err))
			continue
		}
		each = append(each, fmt.Sprintf("%s: id %x leader %x term %d index %d applied %d revision %d %v", m, status.Header.MemberId,
			status.Leader, status.RaftTerm, status.RaftIndex, status.RaftAppliedIndex, status.Header.Revision, status.Errors))
	}
	return strings.Join(each, "\n  ")
}

// Leader waits until all running members agree on the leader, and returns it.
func (c *Cluster) Leader() *Member {
	c.t.Helper()
	var leader *Member
	c.Eventually("the members agree on a leader", func(ctx context.Context) error {
		var err error
		leader, err = c.findLeader(ctx)
		return err
	})
	return leader
}

func (c *Cluster) findLeader(ctx context.Context) (*Member, error) {
	var leaderID uint64
	byID := map[uint64]*Member{}
	for _, m := range c.Members {
		if !m.Runs() {
			continue
		}
		status, err := m.Status(ctx)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m, err)
		}
		byID[status.Header.MemberId] = m
		if leaderID == 0 {
			leaderID = status.Leader
		}
		if status.Leader == 0 || status.Leader != leaderID {
			return nil, fmt.Errorf("%s takes %x for the leader, others %x", m, status.Leader, leaderID)
		}
	}
	if leader := byID[leaderID]; leader != nil {
		return leader, nil
	}
	return nil, fmt.Errorf("the leader %x does not run", leaderID)
}

// MoveLeader makes `to` the leader.
func (c *Cluster) MoveLeader(to *Member) {
	c.t.Helper()
	leader := c.Leader()
	if leader == to {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), settleTimeout)
	defer cancel()
	id, err := to.ID(ctx)
	c.Must(err)
	if _, err := leader.Client().MoveLeader(ctx, id); err != nil {
		c.Must(fmt.Errorf("moving leadership from %s to %s: %w", leader, to, err))
	}
	if now := c.Leader(); now != to {
		c.Must(fmt.Errorf("leadership was moved from %s to %s, but %s leads", leader, to, now))
	}
}

// Eventually repeats `check` until it returns no error.
func (c *Cluster) Eventually(what string, check func(ctx context.Context) error) {
	c.t.Helper()
	deadline := time.Now().Add(settleTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		err := check(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.Must(fmt.Errorf("not within %s: %s: %w", settleTimeout, what, err))
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// Beside runs a program until the end of the test.
func (c *Cluster) Beside(program *exec.Cmd) {
	c.t.Helper()
	program.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	c.Must(program.Start())
	c.t.Cleanup(func() {
		program.Process.Kill()
		program.Wait()
	})
}

// Dir returns the folder for data and logs, where a test may store other files.
func (c *Cluster) Dir() string { return c.dir }

// Phantom adds an initial member without a process. The test itself listens on its peer URL.
func (c *Cluster) Phantom(peerURL string) {
	c.names++
	for _, m := range c.Members {
		m.initialCluster += fmt.Sprintf(",m%d=%s", c.names, peerURL)
	}
}
