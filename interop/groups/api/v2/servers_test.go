// Package v2 sends the same requests of the v2 API to etcd 3.4 and to quorate, and compares status, headers and body of
// every response.
//
//	QUORATE_SERVER     quorate's binary
//	QUORATE_ETCD34     etcd 3.4's binary
//	QUORATE_V2_SEED    the seed of the generated requests (1)
//	QUORATE_V2_COUNT   their number
package v2

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate/interop/harness/daemon"
	"quorate/interop/harness/ports"
)

const startTimeout = 30 * time.Second

// server is one of the two servers, with a single member.
type server struct {
	name, url string
	client    *http.Client
	// masked has texts that always differ between two servers, and what is compared instead. own has them the other way
	// round, for requests.
	masked, own *strings.Replacer
}

// pair has etcd and quorate, in this order. Both stores have the same index.
type pair [2]*server

func both(t *testing.T, flags ...string) pair {
	t.Helper()
	ours := daemon.New(t)
	// etcd allows every origin by default.
	ours.Flags = append([]string{"--cors=*"}, flags...)
	ours.Start(t)
	p := pair{newServer(t, "etcd", startEtcd34(t, flags...)), newServer(t, "quorate", ours.Endpoint)}
	p.level(t)
	return p
}

// startEtcd34 starts etcd 3.4 with its v2 API until the end of the test, and returns its client URL.
func startEtcd34(t *testing.T, flags ...string) string {
	t.Helper()
	dir, client, peer := t.TempDir(), ports.FreeURL(t), ports.FreeURL(t)
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	process := exec.Command(os.Getenv("QUORATE_ETCD34"), append([]string{"--enable-v2", "--logger", "zap", "--name", "m1",
		"--data-dir", filepath.Join(dir, "m1.etcd"), "--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "m1=" + peer}, flags...)...)
	process.Stdout, process.Stderr = log, log
	if err := process.Start(); err != nil {
		t.Fatalf("QUORATE_ETCD34 must name the binary of etcd 3.4: %v", err)
	}
	t.Cleanup(func() {
		process.Process.Kill()
		process.Wait()
	})
	return client
}

// newClient returns a client that follows no redirects.
func newClient(t *testing.T) *http.Client {
	client := &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	t.Cleanup(client.CloseIdleConnections)
	return client
}

// newServer waits until the server has a leader, and finds out what has to be masked.
func newServer(t *testing.T, name, url string) *server {
	t.Helper()
	s := &server{name: name, url: url, masked: strings.NewReplacer(), own: strings.NewReplacer(), client: newClient(t)}
	var found struct {
		Members []struct {
			ID                   string
			PeerURLs, ClientURLs []string
		}
	}
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(20 * time.Millisecond) {
		raw, err := s.send(request{method: "GET", path: "/v2/members"})
		if err == nil && json.Unmarshal(raw.body, &found) == nil && len(found.Members) == 1 && len(found.Members[0].ClientURLs) == 1 {
			// The first write tells that there is a leader.
			if raw, err = s.send(request{method: "DELETE", path: "/v2/keys/none"}); err == nil && raw.status == http.StatusNotFound {
				break
			}
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s serves no v2 API: %v %+v", name, err, found)
		}
	}
	s.awaitVersion(t)
	member := found.Members[0]
	s.masked = strings.NewReplacer(member.ID, "MEMBER", member.PeerURLs[0], "PEER", member.ClientURLs[0], "CLIENT")
	s.own = strings.NewReplacer("MEMBER", member.ID, "PEER", member.PeerURLs[0])
	return s
}

// awaitVersion waits until the cluster has the version of its member. Until then it changes once more, and each change
// takes an index.
func (s *server) awaitVersion(t *testing.T) {
	t.Helper()
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(50 * time.Millisecond) {
		var version struct{ EtcdServer, EtcdCluster string }
		raw, err := s.send(request{method: "GET", path: "/version"})
		if err == nil && json.Unmarshal(raw.body, &version) == nil && version.EtcdCluster != "not_decided" &&
			strings.HasPrefix(version.EtcdServer, strings.TrimSuffix(version.EtcdCluster, "0")) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s has the version %+v: %v", s.name, version, err)
		}
	}
}

// index returns the index of the store.
func (s *server) index(t *testing.T) uint64 {
	t.Helper()
	raw, err := s.send(request{method: "GET", path: "/v2/keys/"})
	if err != nil {
		t.Fatal(err)
	}
	index, err := strconv.ParseUint(raw.header.Get("X-Etcd-Index"), 10, 64)
	if err != nil {
		t.Fatalf("%s: %v %s", s.name, raw.header, raw.body)
	}
	return index
}

// level writes to one of the stores until both have the same index. The members of a cluster count in etcd's index.
func (p pair) level(t *testing.T) uint64 {
	t.Helper()
	for {
		theirs, ours := p[0].index(t), p[1].index(t)
		if theirs == ours {
			return ours
		}
		behind := p[0]
		if ours < theirs {
			behind = p[1]
		}
		for range max(theirs, ours) - min(theirs, ours) {
			if _, err := behind.send(request{method: "PUT", path: "/v2/keys/_level"}); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// ask sends a request to both servers, and returns their responses.
func (p pair) ask(r request) [2]string {
	var responses [2]string
	done := make(chan struct{})
	go func() {
		responses[0] = p[0].ask(r)
		close(done)
	}()
	responses[1] = p[1].ask(r)
	<-done
	return responses
}

// compare sends requests to both servers, and reports each difference that is not known.
func (p pair) compare(t *testing.T, requests []request) {
	t.Helper()
	for number, r := range requests {
		responses := p.ask(r)
		if responses[0] == responses[1] {
			continue
		}
		if known(r, responses) == "" {
			t.Errorf("request %d: %s\n%s", number, r, explain(responses))
		} else if strings.HasPrefix(r.path, "/v2/keys") {
			// One of the servers may have written something.
			p.level(t)
		}
	}
}

func explain(responses [2]string) string {
	return fmt.Sprintf("etcd:    %s\nquorate: %s", short(responses[0]), short(responses[1]))
}
