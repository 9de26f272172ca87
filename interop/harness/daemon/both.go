package daemon

import (
	"context"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// Server is a running server and a connection to it.
type Server struct {
	Name string
	Conn *grpc.ClientConn
}

// Connect connects to a server until the end of the test, and waits until it serves a linearizable read.
func Connect(t *testing.T, name, endpoint string) Server {
	t.Helper()
	s := Server{name, Dial(t, endpoint)}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	read := &etcdserverpb.RangeRequest{Key: []byte("any")}
	if _, err := etcdserverpb.NewKVClient(s.Conn).Range(ctx, read, grpc.WaitForReady(true)); err != nil {
		t.Fatalf("%s does not respond: %v", name, err)
	}
	return s
}

// VersionTimeout is the time limit for a change of a cluster's version, which takes a few seconds.
const VersionTimeout = 30 * time.Second

// AwaitStorageVersion waits until the server's storage has this version. etcd serves clients before it has raised its
// storage to the cluster's version.
func (s Server) AwaitStorageVersion(t *testing.T, version string) {
	t.Helper()
	client := etcdserverpb.NewMaintenanceClient(s.Conn)
	for deadline := time.Now().Add(VersionTimeout); ; time.Sleep(20 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		status, err := client.Status(ctx, &etcdserverpb.StatusRequest{})
		cancel()
		if err == nil && status.StorageVersion == version {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: after %s its storage is not of version %s: %v, %v", s.Name, VersionTimeout, version, status, err)
		}
	}
}

// Both starts etcd 3.7 and quorate, and connects to them, in this order.
func Both(t *testing.T) [2]Server {
	t.Helper()
	ours := New(t)
	ours.Start(t)
	return [2]Server{Connect(t, "etcd", StartEtcd37(t)), Connect(t, "quorate", ours.Endpoint)}
}
