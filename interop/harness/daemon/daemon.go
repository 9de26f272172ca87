// Package daemon starts quorate with a single member for Go tests.
//
//	QUORATE_SERVER        path of the server's binary
//	QUORATE_SERVER_FLAGS  additional flags, separated by spaces
package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/interop/harness/ports"
	"quorate/interop/harness/writers"
)

const (
	startTimeout = 30 * time.Second
	stopTimeout  = 20 * time.Second
)

// Dial connects to a server until the end of the test. Messages may have any size.
func Dial(t *testing.T, endpoint string) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(strings.TrimPrefix(endpoint, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30), grpc.MaxCallSendMsgSize(1<<30)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// Daemon is a server with its data directory. It can be stopped and started again.
type Daemon struct {
	Endpoint string
	// Flags are additional flags for the next start.
	Flags   []string
	dataDir string
	peerURL string
	process *exec.Cmd
	ended   chan error
}

// New prepares a server with a new data directory. If it is still running at the end of the test, it is killed.
func New(t *testing.T) *Daemon {
	d := &Daemon{
		Endpoint: ports.FreeURL(t),
		peerURL:  ports.FreeURL(t),
		dataDir:  filepath.Join(t.TempDir(), "member.etcd"),
	}
	t.Cleanup(func() {
		if d.process != nil {
			d.Kill(t)
		}
	})
	return d
}

// WALDir returns the directory of the write-ahead log.
func (d *Daemon) WALDir() string { return filepath.Join(d.dataDir, "member", "wal") }

// LogPath returns the path of the server's log.
func (d *Daemon) LogPath() string { return d.dataDir + ".log" }

// Start starts the server, and waits until it serves a linearizable read.
func (d *Daemon) Start(t *testing.T) {
	t.Helper()
	binary := os.Getenv("QUORATE_SERVER")
	if binary == "" {
		t.Fatal("QUORATE_SERVER must name the server's binary")
	}
	flags := append([]string{
		"--name", "m1", "--data-dir", d.dataDir,
		"--listen-client-urls", d.Endpoint, "--advertise-client-urls", d.Endpoint,
		"--listen-peer-urls", d.peerURL, "--initial-advertise-peer-urls", d.peerURL,
		"--initial-cluster", "m1=" + d.peerURL,
	}, strings.Fields(os.Getenv("QUORATE_SERVER_FLAGS"))...)
	flags = append(flags, d.Flags...)
	log, err := os.OpenFile(d.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	d.process = exec.Command(binary, flags...)
	d.process.Stdout, d.process.Stderr = log, log
	if err := d.process.Start(); err != nil {
		t.Fatal(err)
	}
	d.ended = make(chan error, 1)
	go func(process *exec.Cmd) { d.ended <- process.Wait() }(d.process)
	if err := d.waitForResponse(); err != nil {
		t.Fatalf("%s does not respond: %v\n%s", binary, err, d.logTail())
	}
}

// Lacks is true if the server does not have the feature of this flag, and refuses to start with it. The value must be
// incomplete, so that a server with the feature does not start either.
func Lacks(t *testing.T, flag string) bool {
	t.Helper()
	d := New(t)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	said, err := exec.CommandContext(ctx, os.Getenv("QUORATE_SERVER"), "--data-dir", d.dataDir, "--listen-client-urls", d.Endpoint,
		"--advertise-client-urls", d.Endpoint, "--listen-peer-urls", d.peerURL, flag).CombinedOutput()
	if err == nil || ctx.Err() != nil {
		t.Fatalf("the server has not refused %s: %v\n%s", flag, err, said)
	}
	return strings.Contains(string(said), "does not have")
}

func (d *Daemon) waitForResponse() error {
	client, err := writers.Connect(d.Endpoint)
	if err != nil {
		return err
	}
	defer client.Close()
	deadline := time.Now().Add(startTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		_, err := client.Get(ctx, "any")
		cancel()
		switch {
		// A server that asks for a login responds, too.
		case err == nil || errors.Is(err, rpctypes.ErrUserEmpty):
			return nil
		case time.Now().After(deadline):
			return err
		}
		select {
		case status := <-d.ended:
			d.ended <- status
			return fmt.Errorf("it ended: %v", status)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// Stop sends SIGTERM and waits for the end.
func (d *Daemon) Stop(t *testing.T) { d.end(t, syscall.SIGTERM) }

// Kill sends SIGKILL and waits for the end.
func (d *Daemon) Kill(t *testing.T) { d.end(t, syscall.SIGKILL) }

func (d *Daemon) end(t *testing.T, signal syscall.Signal) {
	t.Helper()
	process := d.process
	d.process = nil
	process.Process.Signal(signal)
	select {
	case <-d.ended:
	case <-time.After(stopTimeout):
		process.Process.Kill()
		<-d.ended
		t.Fatalf("no end within %s of signal %v\n%s", stopTimeout, signal, d.logTail())
	}
}

// MemoryMiB returns the server's resident memory.
func (d *Daemon) MemoryMiB(t *testing.T) float64 {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", d.process.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range strings.Split(string(status), "\n") {
		var kib float64
		if n, _ := fmt.Sscanf(line, "VmRSS: %f kB", &kib); n == 1 {
			return kib / 1024
		}
	}
	t.Fatal("/proc tells no VmRSS")
	return 0
}

func (d *Daemon) logTail() string {
	text, _ := os.ReadFile(d.LogPath())
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-15):], "\n")
}
