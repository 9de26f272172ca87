package http

import (
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/interop/harness/daemon"
	"quorate/interop/harness/ports"
)

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > patience {
			t.Fatalf("%s: not within %s", what, patience)
		}
	}
}

// connect opens a connection until the end of the test, and sends `text`.
func (m *member) connect(url, text string) net.Conn {
	m.t.Helper()
	conn, err := net.DialTimeout("tcp", strings.TrimPrefix(url, "http://"), patience)
	m.must(err)
	m.t.Cleanup(func() { conn.Close() })
	_, err = conn.Write([]byte(text))
	m.must(err)
	return conn
}

// putMegabytes puts keys of 1 MB each.
func (m *member) putMegabytes(kv etcdserverpb.KVClient, count int) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 3*patience)
	defer cancel()
	for number := range count {
		_, err := kv.Put(ctx, &etcdserverpb.PutRequest{Key: fmt.Append(nil, "k", number), Value: make([]byte, 1e6)})
		m.must(err)
	}
}

// processorTime is the time that the process, or one of its threads, has run.
func (m *member) processorTime(thread string) time.Duration {
	_, rest, _ := strings.Cut(m.file(fmt.Sprint("/proc/", m.pid(), thread, "/stat")), ") ")
	fields := strings.Fields(rest)
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * 10 * time.Millisecond
}

// peakGrowth is the number of bytes by which the resident memory exceeds its present size during `work`.
func (m *member) peakGrowth(work func()) int {
	peak := func() (kib int) {
		_, rest, _ := strings.Cut(m.file(fmt.Sprint("/proc/", m.pid(), "/status")), "VmHWM:")
		fmt.Sscan(rest, &kib)
		return kib << 10
	}
	m.must(os.WriteFile(fmt.Sprint("/proc/", m.pid(), "/clear_refs"), []byte("5"), 0))
	before := peak()
	work()
	return peak() - before
}

func TestIdleConnectionsLeaveDescriptorsForFilesAndPeers(t *testing.T) {
	peers, metrics := ports.FreeURL(t), ports.FreeURL(t)
	m := alone(t, "ulimit -n 400", "--listen-peer-urls", peers, "--listen-metrics-urls", metrics)
	kv := etcdserverpb.NewKVClient(daemon.Dial(t, m.Endpoint))
	m.putMegabytes(kv, 1)
	var idle []net.Conn
	for range 500 {
		idle = append(idle, m.connect(m.Endpoint, ""))
	}
	for _, url := range []string{peers, metrics} {
		response, err := (&http.Client{Timeout: 5 * time.Second}).Get(url + "/health")
		m.must(err)
		response.Body.Close()
		for range 200 {
			m.connect(url, "")
		}
	}
	// The log needs two more files of 64 MB.
	m.putMegabytes(kv, 140)
	for _, conn := range idle {
		conn.Close()
	}
	m.expect(200, "GET", "/health", "")
	if m.logged("too many connections") == 0 {
		t.Error("the log does not tell of the limit")
	}
}

func TestABodyThatDoesNotComeCostsNothingAndEnds(t *testing.T) {
	m := alone(t, "")
	var conns []net.Conn
	for _, line := range append(strings.Split(strings.Repeat("PUT /v2/keys/a,", 30), ",")[:30], "POST /v3/kv/put") {
		const rest = " HTTP/1.1\r\nHost: a\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: 10000000\r\n\r\n"
		conns = append(conns, m.connect(m.Endpoint, line+rest))
	}
	m.expect(200, "GET", "/health", "")
	began := time.Now()
	m.putMegabytes(etcdserverpb.NewKVClient(daemon.Dial(t, m.Endpoint)), 1)
	if took := time.Since(began); took > 5*time.Second {
		t.Errorf("a put has waited for %s", took)
	}
	// The limit for a body is ten seconds.
	if os.Getenv("QUORATE_INTEROP_FULL") == "" {
		return
	}
	for _, conn := range conns {
		m.must(conn.SetDeadline(time.Now().Add(patience)))
		if response, err := io.ReadAll(conn); err != nil || !strings.Contains(string(response), "too slowly") {
			t.Fatalf("%q, %v", response, err)
		}
	}
}

func TestClientsThatDoNotReadCostOnlyThemselves(t *testing.T) {
	m := alone(t, "", "--max-inflight-bytes=1048576")
	kv := etcdserverpb.NewKVClient(daemon.Dial(t, m.Endpoint))
	m.putMegabytes(kv, 20)
	all := `{"key":"` + b64("k") + `","range_end":"` + b64("l") + `"}`
	slow := m.connect(m.Endpoint, fmt.Sprintf("POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", len(all), all))
	m.must(slow.SetDeadline(time.Now().Add(patience)))
	_, err := slow.Read(make([]byte, 1))
	m.must(err)
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	_, err = kv.Range(ctx, &etcdserverpb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
	m.must(err)
	// The JSON breaks off, so the client cannot take the part for the whole.
	if got, err := io.Copy(io.Discard, slow); err != nil || got > 20e6 {
		t.Errorf("the slow client got %d bytes, %v", got, err)
	}
}

// Each parser gets its most costly input, at its largest size and at a tenth of that.
func TestParsersTakeTimeAndMemoryInProportion(t *testing.T) {
	repeat := func(part string, bytes int) string { return strings.Repeat(part, bytes/len(part)) }
	numbered := func(format string, bytes int) string {
		var text strings.Builder
		for number := 0; text.Len() < bytes; number++ {
			fmt.Fprintf(&text, format, number)
		}
		return text.String()
	}
	list := func(method, path, before, element, after string) func(*member, int) {
		return func(m *member, bytes int) {
			m.call(method, path, before+repeat(element+",", bytes)+element+after, "Content-Type", "application/json")
		}
	}
	shared := alone(t, "")
	for _, parser := range []struct {
		name  string
		bytes int
		send  func(m *member, bytes int)
	}{
		{"unknown JSON", 8e6, list("POST", "/v3/kv/put", `{"x":[`, `{"":0}`, `]}`)},
		{"JSON operations", 8e6, list("POST", "/v3/kv/txn", `{"compare":[`, `{"key":""}`, `]}`)},
		{"JSON in a stream", 8e6, list("POST", "/v3/lease/keepalive", `{"ID":[`, `{"":0}`, `]}`)},
		{"v2 user", 1e6, list("PUT", "/v2/auth/users/u", `{"roles":[`, `{"":0}`, `]}`)},
		{"v2 member", 1e6, list("POST", "/v2/members", `{"x":[`, `{"":0}`, `]}`)},
		{"v2 role", 1e6, func(m *member, bytes int) {
			m.call("PUT", "/v2/auth/roles/r", `{"role":"r"}`)
			m.call("PUT", "/v2/auth/roles/r", fmt.Sprintf(`{"role":"r","grant":{"kv":{"read":[%s"%d"]}}}`, numbered(`"/%07d",`, bytes), bytes))
			m.call("DELETE", "/v2/auth/roles/r", "")
		}},
		{"v2 form", 10e6, func(m *member, bytes int) { m.call("PUT", "/v2/keys/a", repeat("a&", bytes)) }},
		{"content type", 380e3, func(m *member, bytes int) {
			m.call("PUT", "/v2/keys/a", "", "Content-Type", "a/b"+numbered(";%x=a", bytes))
		}},
		{"protobuf operations", 2e6, func(m *member, bytes int) {
			txn := &etcdserverpb.TxnRequest{}
			txn.ProtoReflect().SetUnknown([]byte(repeat("\x12\x00", bytes)))
			_, err := etcdserverpb.NewKVClient(daemon.Dial(m.t, m.Endpoint)).Txn(context.Background(), txn)
			if err == nil || !strings.Contains(err.Error(), "too many operations") {
				m.t.Errorf("%v", err)
			}
		}},
	} {
		t.Run(strings.ReplaceAll(parser.name, " ", "_"), func(t *testing.T) {
			m := &member{Daemon: shared.Daemon, t: t, pidFile: shared.pidFile}
			// A new process has no freed memory that could hide a part of the growth.
			if os.Getenv("QUORATE_INTEROP_FULL") != "" {
				m = alone(t, "")
			}
			limit := 2 * time.Second
			for _, bytes := range []int{parser.bytes / 10, parser.bytes} {
				before := m.processorTime("")
				grown := m.peakGrowth(func() { parser.send(m, bytes) })
				took := m.processorTime("") - before
				t.Logf("%s, %d kB: +%d kB, %s", parser.name, bytes/1e3, grown/1e3, took)
				// The constant is for code that is used for the first time, and for the allocator's large pages.
				if grown > 4*bytes+40e6 || took > limit {
					t.Error("out of proportion")
				}
				// On a slow machine ten times the bytes may take ten times as long, but not a hundred times.
				limit = max(limit, 20*took)
			}
		})
	}
}

// The main thread runs the raft loop.
func TestRequestsDoNotRunBesideTheRaftLoopOfAMemberWithPeers(t *testing.T) {
	m := alone(t, "")
	m.expect(200, "POST", "/v3/cluster/member/add", `{"peerURLs":["`+ports.FreeURL(t)+`"],"isLearner":true}`, "Connection", "close")
	mainThread := fmt.Sprint("/task/", m.pid())
	all, main := m.processorTime(""), m.processorTime(mainThread)
	for m.processorTime("")-all < time.Second {
		m.call("PUT", "/v2/keys/a?ttl=wrong", strings.Repeat("a&", 2e6), "Connection", "close")
		time.Sleep(10 * time.Millisecond)
	}
	if main = m.processorTime(mainThread) - main; main > 200*time.Millisecond {
		t.Errorf("of a second of work, the thread of the raft loop did %s", main)
	}
}

func TestMetricsAreCompressedOnRequest(t *testing.T) {
	runOnBoth(t, both(t, []string{"metrics"}), func(s *server) {
		for _, listener := range []string{"client", "metrics"} {
			for _, accepted := range []string{"gzip", "identity"} {
				response := s.send(request{method: "GET", path: "/metrics", listener: listener, header: map[string]string{"Accept-Encoding": accepted}})
				defer response.Body.Close()
				encoding, body := response.Header.Get("Content-Encoding"), io.Reader(response.Body)
				var err error
				if encoding == "gzip" {
					if body, err = gzip.NewReader(body); err != nil {
						t.Fatal(err)
					}
				}
				text, err := io.ReadAll(body)
				s.note("%s, %s: %q %t %v", listener, accepted, encoding, strings.Contains(string(text), "etcd_server_has_leader 1"), err)
			}
		}
	})
}
