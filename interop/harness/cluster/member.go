package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	startTimeout = 30 * time.Second
	stopTimeout  = 20 * time.Second
)

// Kind is a program that can run as a member.
type Kind struct {
	Name string
	// variable is the environment variable with the program's path.
	variable string
}

// All programs take etcd's flags.
var (
	Quorate = Kind{"quorate", "QUORATE_SERVER"}
	Etcd37  = Kind{"etcd 3.7", "QUORATE_ETCD37"}
	Etcd36  = Kind{"etcd 3.6", "QUORATE_ETCD36"}
	Etcd35  = Kind{"etcd 3.5", "QUORATE_ETCD35"}
	// Etcd3516 still has a promoted learner as a learner in its database.
	Etcd3516 = Kind{"etcd 3.5.16", "QUORATE_ETCD3516"}
	Etcd34   = Kind{"etcd 3.4", "QUORATE_ETCD34"}
	// Previous is the previous release of quorate.
	Previous = Kind{"the previous release", "QUORATE_PREVIOUS"}
)

// Program returns the path of a program from an environment variable.
func Program(t testing.TB, variable string) string {
	t.Helper()
	path := os.Getenv(variable)
	if path == "" {
		t.Fatalf("%s must name a program: interop.py sets it", variable)
	}
	return path
}

// Member is a process with its data directory. It can be stopped and started again.
type Member struct {
	Kind Kind
	Name string
	// ClientURL is the URL for clients.
	ClientURL string
	// PeerURL is the advertised URL, ListenPeerURL the one to listen on.
	PeerURL, ListenPeerURL string
	DataDir                string
	// Flags are added after all others.
	Flags []string
	// HasSession starts the process in a session of its own. Linux shares the CPU between sessions, whatever their
	// numbers of threads.
	HasSession bool

	program        string
	initialCluster string
	state          string

	login *login
	// authority is nil without TLS.
	authority *authority

	mutex   sync.Mutex
	client  *clientv3.Client
	process *exec.Cmd
	ended   chan struct{}
	// exit is the result of the process. It is valid once `ended` is closed.
	exit error
}

// ID returns the member's id from one of its responses.
func (m *Member) ID(ctx context.Context) (uint64, error) {
	status, err := m.Status(ctx)
	if err != nil {
		return 0, err
	}
	return status.Header.MemberId, nil
}

// WALDir returns the directory of the write-ahead log.
func (m *Member) WALDir() string { return filepath.Join(m.DataDir, "member", "wal") }

// String names the member in messages.
func (m *Member) String() string { return m.Name + " (" + m.Kind.Name + ")" }

// Spawn starts the process without waiting until it is ready.
func (m *Member) Spawn() error {
	flags := append([]string{
		"--name", m.Name, "--data-dir", m.DataDir,
		"--listen-client-urls", m.ClientURL, "--advertise-client-urls", m.ClientURL,
		"--listen-peer-urls", m.ListenPeerURL, "--initial-advertise-peer-urls", m.PeerURL,
		"--initial-cluster", m.initialCluster, "--initial-cluster-state", m.state,
	}, m.Flags...)
	log, err := os.OpenFile(m.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	process := exec.Command(m.program, flags...)
	process.Stdout, process.Stderr = log, log
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "ETCD") {
			process.Env = append(process.Env, variable)
		}
	}
	// A test that exceeds its time limit runs no cleanup. The kernel then kills its members.
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: m.HasSession}
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.process != nil {
		return fmt.Errorf("%s is already running", m)
	}
	if err := process.Start(); err != nil {
		return err
	}
	ended := make(chan struct{})
	m.process, m.ended, m.exit = process, ended, nil
	go func() {
		exit := process.Wait()
		m.mutex.Lock()
		m.process, m.exit = nil, exit
		m.mutex.Unlock()
		close(ended)
	}()
	return nil
}

// Runs is true if the process exists, even if it is paused.
func (m *Member) Runs() bool {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return m.process != nil
}

// Pid returns the id of the running process.
func (m *Member) Pid() int {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return m.process.Process.Pid
}

// Signal sends a signal if the process exists.
func (m *Member) Signal(signal syscall.Signal) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.process != nil {
		m.process.Process.Signal(signal)
	}
}

// Pause stops the process with SIGSTOP.
func (m *Member) Pause() { m.Signal(syscall.SIGSTOP) }

// Resume continues a paused process.
func (m *Member) Resume() { m.Signal(syscall.SIGCONT) }

// Kill sends SIGKILL and waits for the end.
func (m *Member) Kill() error {
	_, err := m.End(syscall.SIGKILL)
	return err
}

// Stop sends SIGTERM and waits for the end.
func (m *Member) Stop() error {
	_, err := m.End(syscall.SIGTERM)
	return err
}

// End sends a signal and waits for the end of the process. It returns the time that this took.
func (m *Member) End(signal syscall.Signal) (time.Duration, error) {
	if !m.Runs() {
		return 0, fmt.Errorf("%s does not run\n%s", m, m.LogTail())
	}
	sent := time.Now()
	m.Signal(signal)
	// A paused process handles no signal except SIGKILL.
	m.Resume()
	err := m.AwaitEnd(stopTimeout)
	return time.Since(sent), err
}

// AwaitEnd waits until the process ends by itself. After the limit it is killed.
func (m *Member) AwaitEnd(limit time.Duration) error {
	select {
	case <-m.ended:
		return nil
	case <-time.After(limit):
		m.Signal(syscall.SIGKILL)
		<-m.ended
		return fmt.Errorf("%s has not ended within %s\n%s", m, limit, m.LogTail())
	}
}

// ExitCode returns the exit code of the last process; -1 if a signal has ended it.
func (m *Member) ExitCode() int {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	var exit *exec.ExitError
	if errors.As(m.exit, &exit) {
		return exit.ExitCode()
	}
	return 0
}

// Client returns a client that uses only this member, and does not retry.
func (m *Member) Client() *clientv3.Client {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.client == nil {
		m.client = m.newClient(m.login, m.settings())
	}
	return m.client
}

// settings returns the settings for TLS that most clients have; nil without TLS.
func (m *Member) settings() *tls.Config {
	if m.authority == nil {
		return nil
	}
	return m.authority.settings(m.authority.own.Raw)
}

func (m *Member) newClient(l *login, settings *tls.Config) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:       []string{m.ClientURL},
		Logger:          zap.NewNop(),
		TLS:             settings,
		MaxUnaryRetries: 1,
		// The client reconnects quickly after a restart of the member.
		DialOptions: append(l.options(), grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay: 20 * time.Millisecond, Multiplier: 1.5, Jitter: 0.2, MaxDelay: 200 * time.Millisecond,
			},
			MinConnectTimeout: time.Second,
		})),
	})
	if err != nil {
		panic(err) // the configuration is ours
	}
	return client
}

// HTTP returns a client for plain requests to this member.
func (m *Member) HTTP() *http.Client {
	return &http.Client{Transport: &http.Transport{TLSClientConfig: m.settings(), DisableKeepAlives: true}}
}

// KV returns the generated client, which does not process the responses.
func (m *Member) KV() etcdserverpb.KVClient {
	return etcdserverpb.NewKVClient(m.Client().ActiveConnection())
}

// Status returns the member's status.
func (m *Member) Status(ctx context.Context) (*clientv3.StatusResponse, error) {
	return m.Client().Status(ctx, m.ClientURL)
}

// AwaitReady waits until the member serves a linearizable read.
func (m *Member) AwaitReady() error {
	deadline := time.Now().Add(startTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		_, err := m.Client().Get(ctx, "any")
		cancel()
		switch {
		case err == nil:
			return nil
		case !m.Runs():
			return fmt.Errorf("%s has ended: %v\n%s", m, m.exit, m.LogTail())
		case time.Now().After(deadline):
			return fmt.Errorf("%s does not respond within %s: %v\n%s", m, startTimeout, err, m.LogTail())
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (m *Member) logPath() string { return m.DataDir + ".log" }

// Log returns the member's log.
func (m *Member) Log() string {
	text, _ := os.ReadFile(m.logPath())
	return string(text)
}

// HasLogged tells whether the log contains the text. It waits a second for it, because a server writes its log
// asynchronously.
func (m *Member) HasLogged(text string) bool {
	for end := time.Now().Add(time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if strings.Contains(m.Log(), text) {
			return true
		}
	}
	return false
}

// LogTail returns the end of the log.
func (m *Member) LogTail() string {
	lines := strings.Split(strings.TrimSpace(m.Log()), "\n")
	return fmt.Sprintf("-- the last lines of %s:\n%s", m.logPath(), strings.Join(lines[max(0, len(lines)-15):], "\n"))
}

// ResidentBytes returns the resident memory of the process.
func (m *Member) ResidentBytes() (int64, error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.process == nil {
		return 0, fmt.Errorf("%s does not run", m)
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.process.Process.Pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), "VmRSS:")
	var kib int64
	_, err = fmt.Sscan(rest, &kib)
	return kib << 10, err
}
