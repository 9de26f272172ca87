package bystanders

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"quorate/interop/harness/cluster"
)

const (
	rowBytes    = 16_000
	storedBytes = 280 * mb
	limitBytes  = 256 << 20
	// A member that takes more is killed, so that the machine survives the test.
	runawayBytes = 6000 * mb
)

// A load returns its figures. Its error counts only for Quorate.
type load struct {
	name string
	run  func(t *testing.T, m *cluster.Member) (string, error)
}

var loads = []load{
	{"slow reader", slowReader},
	{"retrying listers", retryingListers(true)},
	{"retrying listers that state no deadline", retryingListers(false)},
	{"one list", oneList},
	{"other large responses", otherLargeResponses},
	{"Txns with lists", txnsWithLists},
	{"old watchers", oldWatchers},
}

// TestMemoryBesideEtcd runs each load on one member without a memory limit.
func TestMemoryBesideEtcd(t *testing.T) {
	for _, kind := range []cluster.Kind{q, e} {
		t.Run(kind.Name, func(t *testing.T) {
			c := cluster.New(t, manyCores(kind), kind)
			c.Start()
			m := c.Members[0]
			store(t, m)
			for _, load := range loads {
				if peak := measure(t, c, load); kind == q && peak > 700*mb {
					t.Errorf("%s: %d MB of memory", load.name, peak/mb)
				}
				if !m.Runs() {
					c.Start()
				}
			}
			slowDisks(t, c, 1000*rowBytes)
			measure(t, c, load{"previous values", previousValues})
		})
	}
}

// TestMemoryLimit runs each load on three members, each in a cgroup of 256 MiB. Without root and cgroup v1 a flag tells the limit.
func TestMemoryLimit(t *testing.T) {
	flags, server, script := manyCores(q), cluster.Program(t, "QUORATE_SERVER"), "#!/bin/sh\n"
	for _, name := range []string{"m1", "m2", "m3"} {
		group, err := cgroup(t, "memory", name, "memory.limit_in_bytes", strconv.Itoa(limitBytes))
		if err != nil {
			t.Logf("no cgroup, so the kernel does not enforce the limit: %v", err)
			flags = append(flags, fmt.Sprintf("--memory-limit-bytes=%d", limitBytes))
			break
		}
		// The second argument is the member's name.
		script += fmt.Sprintf("[ \"$2\" != %s ] || echo $$ >'%s/cgroup.procs' || exit\n", name, group)
	}
	wrapper := filepath.Join(t.TempDir(), "limited")
	if err := os.WriteFile(wrapper, fmt.Appendf(nil, "%sexec '%s' \"$@\"\n", script, server), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("QUORATE_SERVER", wrapper)
	c := cluster.New(t, flags, q, q, q)
	c.Start()
	if !c.Members[0].HasLogged(fmt.Sprintf(`"memory-limit-bytes":%d`, limitBytes)) {
		t.Error("the member has not found its limit")
	}
	store(t, c.Members[0])
	// A start reads the newest part of the WAL into memory.
	c.Must(c.Members[0].Stop())
	c.Must(c.Members[0].Spawn())
	c.AwaitReady()
	for _, load := range append(loads, load{"previous values", previousValues}, largeWrites(c)) {
		peak := measure(t, c, load)
		for _, m := range c.Members {
			if !m.Runs() || peak > limitBytes {
				t.Fatalf("%s: %s runs: %v, with a peak of %d MB", load.name, m, m.Runs(), peak/mb)
			}
		}
	}
}

// manyCores returns the flags for the threads of a host with 64 cores.
func manyCores(kind cluster.Kind) []string {
	if kind == q {
		return []string{"--reactors=65"}
	}
	return nil
}

// cgroup makes a group of version 1 below this process's own, with one setting. It is removed at the end of the test.
func cgroup(t *testing.T, controller, name, file, value string) (string, error) {
	groups, _ := os.ReadFile("/proc/self/cgroup")
	own := regexp.MustCompile(`(?m)^\d+:` + controller + `:(.*)$`).FindSubmatch(groups)
	if own == nil {
		return "", fmt.Errorf("no cgroup v1 for %s", controller)
	}
	group := filepath.Join("/sys/fs/cgroup", controller, string(own[1]), fmt.Sprintf("quorate-%d-%s", os.Getpid(), name))
	if err := os.Mkdir(group, 0o755); err != nil {
		return "", err
	}
	t.Cleanup(func() {
		if err := os.Remove(group); err != nil {
			t.Error(err)
		}
	})
	return group, os.WriteFile(filepath.Join(group, file), []byte(value), 0)
}

// slowDisks restarts the members with empty caches, on disks that read so many bytes in a second.
func slowDisks(t *testing.T, c *cluster.Cluster, bytes int) {
	c.Stop()
	c.Start()
	for _, m := range c.Members {
		slowDisk(t, c, m, bytes)
	}
}

func slowDisk(t *testing.T, c *cluster.Cluster, m *cluster.Member, bytes int) {
	var stat unix.Stat_t
	c.Must(unix.Stat(m.DataDir, &stat))
	rate := fmt.Sprintf("%d:%d %d", unix.Major(stat.Dev), unix.Minor(stat.Dev), bytes)
	group, err := cgroup(t, "blkio", m.Name, "blkio.throttle.read_bps_device", rate)
	if err != nil {
		t.Logf("the disk is not slowed down: %v", err)
		return
	}
	t.Cleanup(func() { m.Kill() })
	c.Must(os.WriteFile(filepath.Join(group, "cgroup.procs"), []byte(strconv.Itoa(m.Pid())), 0))
	c.Must(filepath.WalkDir(m.DataDir, func(path string, _ fs.DirEntry, _ error) error {
		if file, err := os.Open(path); err == nil {
			defer file.Close()
			return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
		}
		return nil
	}))
}

func store(t *testing.T, m *cluster.Member) {
	apply(t, m, storedBytes/rowBytes, func(number int) clientv3.Op { return clientv3.OpPut(key(number), random(rowBytes)) })
	apply(t, m, 1, func(int) clientv3.Op { return clientv3.OpPut("medium", random(100_000)) })
}

// usage returns a process's memory without mapped files, and its CPU time. Both are 0 once it has ended.
func usage(pid int) (memory int64, cpu time.Duration) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if _, rest, found := strings.Cut(string(status), "RssAnon:"); found {
		fmt.Sscan(rest, &memory)
	}
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if fields := strings.Fields(string(stat)); len(fields) > 14 {
		user, _ := strconv.Atoi(fields[13])
		system, _ := strconv.Atoi(fields[14])
		cpu = time.Duration(user+system) * 10 * time.Millisecond
	}
	return memory << 10, cpu
}

// measure runs a load at the first member, prints its figures, and returns the member's peak of memory.
func measure(t *testing.T, c *cluster.Cluster, load load) (peak int64) {
	m := c.Members[0]
	pid := m.Pid()
	_, before := usage(pid)
	last := before
	stop := repeat(20*time.Millisecond, func() {
		memory, cpu := usage(pid)
		if peak, last = max(peak, memory), max(last, cpu); memory > runawayBytes {
			m.Kill()
		}
	})
	figures, err := load.run(t, m)
	stop()
	time.Sleep(3 * time.Second)
	after, _ := usage(pid)
	if !m.Runs() {
		figures += "; KILLED"
	}
	t.Logf("%s, %s: %s; CPU %v, peak %d MB, 3 s later %d MB", m.Kind.Name, load.name, figures, last-before, peak/mb, after/mb)
	if err != nil && m.Kind == q {
		t.Errorf("%s: %v", load.name, err)
	}
	return peak
}

// repeat calls `step` with pauses, until the returned function is called.
func repeat(pause time.Duration, step func()) (stop func()) {
	var stopped atomic.Bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ; !stopped.Load(); time.Sleep(pause) {
			step()
		}
	}()
	return func() {
		stopped.Store(true)
		<-done
	}
}

// together runs `count` clients, and returns the number of those that succeeded and the error of another one.
func together(count int, client func() error) (succeeded int, failure error) {
	results := make(chan error)
	for range count {
		go func() { results <- client() }()
	}
	for range count {
		if err := <-results; err != nil {
			failure = err
		} else {
			succeeded++
		}
	}
	return succeeded, failure
}

// drain makes a gRPC call on a connection of its own, and reads `wanted` bytes of its responses without keeping them. Go's
// gRPC client would need more memory and CPU time than the server. A `rate` of 0 is as fast as possible.
func drain(m *cluster.Member, method string, request proto.Message, limit time.Duration, wanted, rate int) error {
	return drainStating(true, m, method, request, limit, wanted, rate)
}

func drainStating(statesDeadline bool, m *cluster.Member, method string, request proto.Message, limit time.Duration, wanted, rate int) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	message, _ := proto.Marshal(request)
	framed := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	call, _ := http.NewRequestWithContext(ctx, "POST", m.ClientURL+"/etcdserverpb."+method, bytes.NewReader(framed))
	call.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	if statesDeadline {
		call.Header.Set("Grpc-Timeout", fmt.Sprint(limit.Milliseconds(), "m"))
	}
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	response, err := transport.RoundTrip(call)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	began, buffer := time.Now(), make([]byte, 256<<10)
	for got := 0; got < wanted; {
		count, err := response.Body.Read(buffer)
		if got += count; err != nil && got < wanted {
			return fmt.Errorf("after %d bytes: %w: %s%s", got, err, response.Header.Get("Grpc-Message"), response.Trailer.Get("Grpc-Message"))
		}
		if rate > 0 {
			time.Sleep(time.Until(began.Add(time.Duration(got) * time.Second / time.Duration(rate))))
		}
	}
	return nil
}

// first asks for the first keys, whose values have so many bytes.
func first(bytes int) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(key(0)), RangeEnd: []byte(key(bytes / rowBytes))}
}

// getting reads 100 kB again and again. The returned function ends that, and fails unless all gets were quick.
func getting(m *cluster.Member) func() (string, error) {
	var slowest time.Duration
	var count, failed int
	stop := repeat(100*time.Millisecond, func() {
		began := time.Now()
		if count++; drain(m, "KV/Range", &pb.RangeRequest{Key: []byte("medium")}, 5*time.Second, 100_000, 0) != nil {
			failed++
		}
		slowest = max(slowest, time.Since(began))
	})
	return func() (figures string, err error) {
		stop()
		if figures = fmt.Sprintf("%d of %d gets of 100 kB failed, the slowest took %v", failed, count, slowest.Round(time.Millisecond)); failed > 0 || slowest > 2*time.Second {
			err = errors.New(figures)
		}
		return figures, err
	}
}

// One client reads 280 MB at 100 Mbit/s.
func slowReader(_ *testing.T, m *cluster.Member) (string, error) {
	gets := getting(m)
	failure := drain(m, "KV/Range", first(storedBytes), time.Minute, storedBytes, 100*mb/8)
	figures, err := gets()
	return figures, errors.Join(failure, err)
}

// 150 clients each need one list of 40 MB. They give up after 5 s, and try again.
func retryingListers(statesDeadline bool) func(*testing.T, *cluster.Member) (string, error) {
	return func(_ *testing.T, m *cluster.Member) (string, error) { return listAndRetry(statesDeadline, m) }
}

func listAndRetry(statesDeadline bool, m *cluster.Member) (string, error) {
	var attempts atomic.Int64
	began, gets := time.Now(), getting(m)
	served, _ := together(150, func() (err error) {
		for time.Since(began) < 30*time.Second && m.Runs() {
			attempts.Add(1)
			if err = drainStating(statesDeadline, m, "KV/Range", first(40*mb), 5*time.Second, 40*mb, 0); err == nil {
				return nil
			}
			time.Sleep(100 * time.Millisecond)
		}
		return errors.New("never responded")
	})
	figures, err := gets()
	if served < 75 {
		err = errors.New("fewer than half are served")
	}
	return fmt.Sprintf("%d of 150 served in %v with %d attempts; %s", served, since(began), attempts.Load(), figures), err
}

func since(began time.Time) time.Duration { return time.Since(began).Round(10 * time.Millisecond) }

func oneList(_ *testing.T, m *cluster.Member) (string, error) {
	began := time.Now()
	err := drain(m, "KV/Range", first(250*mb), time.Minute, 250*mb, 0)
	return fmt.Sprint("250 MB in ", since(began)), err
}

// The same keys sorted, in a stream, and as JSON.
func otherLargeResponses(_ *testing.T, m *cluster.Member) (string, error) {
	began, sorted := time.Now(), first(250*mb)
	sorted.SortOrder, sorted.SortTarget = pb.RangeRequest_DESCEND, pb.RangeRequest_MOD
	failure := errors.Join(drain(m, "KV/Range", sorted, time.Minute, 250*mb, 0), drain(m, "KV/RangeStream", first(250*mb), time.Minute, 250*mb, 0))
	response, err := http.Post(m.ClientURL+"/v3/kv/range", "application/json", strings.NewReader(`{"key":"AA==","range_end":"AA=="}`))
	if err == nil {
		defer response.Body.Close()
		_, err = io.CopyN(io.Discard, response.Body, storedBytes/3*4)
	}
	return fmt.Sprint("sorted, streamed and as JSON in ", since(began)), errors.Join(failure, err)
}

// 40 Txns each put a key and list 40 MB.
func txnsWithLists(_ *testing.T, m *cluster.Member) (string, error) {
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("txn")}}},
		{Request: &pb.RequestOp_RequestRange{RequestRange: first(40 * mb)}},
	}}
	began := time.Now()
	served, err := together(40, func() error { return drain(m, "KV/Txn", txn, time.Minute, 40*mb, 0) })
	return fmt.Sprintf("%d of 40 served in %v", served, since(began)), err
}

// 64 watchers each read 40 MB of history.
func oldWatchers(_ *testing.T, m *cluster.Member) (string, error) {
	create := &pb.WatchCreateRequest{Key: []byte(key(0)), RangeEnd: first(40 * mb).RangeEnd, StartRevision: 1}
	watch := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	began := time.Now()
	served, err := together(64, func() error { return drain(m, "Watch/Watch", watch, time.Minute, 40*mb, 0) })
	return fmt.Sprintf("%d of 64 served in %v", served, since(began)), err
}

// 100 clients each put 1 MB three times at the leader, while a follower is frozen. Then that follower catches up.
func largeWrites(c *cluster.Cluster) load {
	return load{"large writes beside a frozen follower", func(t *testing.T, m *cluster.Member) (string, error) {
		c.MoveLeader(m)
		frozen, value, began := c.Members[2], random(mb), time.Now()
		frozen.Pause()
		// The client would wait for ever for a member that was killed.
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var refused atomic.Int64
		done, err := together(100, func() (err error) {
			for left := 3; left > 0 && ctx.Err() == nil; left-- {
				if _, err = m.Client().Put(ctx, "large", value); err != nil {
					refused.Add(1)
					left++
					time.Sleep(100 * time.Millisecond)
				}
			}
			return err
		})
		took := since(began)
		frozen.Resume()
		// It needs a snapshot of 600 MB, which may take longer than a start.
		_ = frozen.AwaitReady()
		c.AwaitReady()
		return fmt.Sprintf("%d of 100 done in %v, %d puts repeated", done, took, refused.Load()), err
	}}
}

// 3,000 keys are deleted that one stream watches with prev_kv. Another stream of its connection watches another key.
func previousValues(t *testing.T, m *cluster.Member) (string, error) {
	const count = 3000
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client, keys := m.Client(), clientv3.WithRange(key(count))
	wanting := clientv3.NewWatcher(client).Watch(ctx, key(0), keys, clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	other := clientv3.NewWatcher(client).Watch(ctx, "other", clientv3.WithCreatedNotify())
	<-wanting
	<-other
	var previous int
	var reading sync.WaitGroup
	reading.Go(func() {
		for _, event := range (<-wanting).Events {
			previous += len(event.GetPrevKv().GetValue()) / rowBytes
		}
	})
	began := time.Now()
	_, failure := client.Delete(ctx, key(0), keys)
	put := time.Now()
	_, err := client.Put(ctx, "other", "")
	<-other
	stood := since(put)
	reading.Wait()
	figures := fmt.Sprintf("another key's put and event took %v, %d previous values %v", stood, previous, since(began))
	if err == nil && (stood > time.Second || previous != count) {
		err = errors.New(figures)
	}
	return figures, errors.Join(failure, err)
}
