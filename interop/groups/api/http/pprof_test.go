package http

import (
	"bytes"
	"io"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"quorate/interop/harness/daemon"
)

// Requests for profiles get the same status and headers as from etcd. The profiles themselves differ.
func TestPprofPaths(t *testing.T) {
	paths := []string{"", "cmdline", "symbol", "profile?seconds=1", "heap", "nothing"}
	for _, flag := range []string{"--enable-pprof", "--enable-pprof=false", "--log-level=debug"} {
		servers := both(t, []string{"metrics"}, flag)
		runOnBoth(t, servers, func(s *server) {
			for _, path := range paths {
				for _, listener := range []string{"client", "metrics"} {
					response := s.send(request{method: "GET", path: "/debug/pprof/" + path, listener: listener})
					response.Body.Close()
					s.note("%s %s %q: %d %s %q %q", flag, listener, path, response.StatusCode, show(response.Header),
						response.Header["Content-Disposition"], response.Header["X-Go-Pprof"])
				}
			}
			// Only the client listener has this page, and only with the log level debug.
			for _, listener := range []string{"client", "metrics"} {
				response := s.send(request{method: "GET", path: "/debug/requests", listener: listener})
				response.Body.Close()
				s.note("%s %s /debug/requests: %d %s", flag, listener, response.StatusCode, show(response.Header))
			}
		})
	}
}

// load makes puts until it is stopped.
func load(t *testing.T, s *server) (stop func()) {
	t.Helper()
	var over atomic.Bool
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for !over.Load() {
			body := `{"key":"` + b64("a") + `","value":"` + b64(strings.Repeat("v", 4096)) + `"}`
			response := s.send(request{method: "POST", path: "/v3/kv/put", body: body})
			_, _ = io.Copy(io.Discard, response.Body)
			response.Body.Close()
		}
	}()
	return func() {
		over.Store(true)
		<-ended
	}
}

// top returns the output of Go's pprof tool for a profile, with the functions that are on most stacks first.
func top(t *testing.T, url string) string {
	t.Helper()
	command := exec.Command("go", "tool", "pprof", "-top", "-cum", "-nodecount=400", url)
	command.Env = append(command.Environ(), "PPROF_TMPDIR="+t.TempDir())
	var told, failed bytes.Buffer
	command.Stdout, command.Stderr = &told, &failed
	if err := command.Run(); err != nil {
		t.Fatalf("%v: %v\n%s%s", command.Args, err, told.String(), failed.String())
	}
	return told.String()
}

func TestGosToolReadsHeapProfiles(t *testing.T) {
	// The main thread holds about 350 kB. With the usual sample for each 512 KiB, a profile may have nothing of it.
	t.Setenv("_RJEM_MALLOC_CONF", "lg_prof_sample:12")
	d := daemon.New(t)
	d.Flags = []string{"--enable-pprof"}
	d.Start(t)
	daemon.Connect(t, "quorate", d.Endpoint)
	heap := top(t, d.Endpoint+"/debug/pprof/heap")
	for _, expected := range []string{"Type: inuse_space", "quorate/main.rs:", "store/"} {
		if !strings.Contains(heap, expected) {
			t.Errorf("no %q in\n%s", expected, heap)
		}
	}
}

func TestGosToolReadsProfiles(t *testing.T) {
	d := daemon.New(t)
	d.Flags = []string{"--enable-pprof"}
	d.Start(t)
	s := &server{t: t, name: "quorate", urls: map[string]string{"client": d.Endpoint}}
	daemon.Connect(t, s.name, s.urls["client"])
	stop := load(t, s)
	defer stop()

	cpu := top(t, d.Endpoint+"/debug/pprof/profile?seconds=3")
	for _, expected := range []string{"Type: cpu", "quorate/main.rs:", "member/", "api/"} {
		if !strings.Contains(cpu, expected) {
			t.Errorf("no %q in\n%s", expected, cpu)
		}
	}
	// As in Go, only one CPU profile can run at a time.
	first := make(chan int)
	go func() {
		response := s.send(request{method: "GET", path: "/debug/pprof/profile?seconds=2"})
		response.Body.Close()
		first <- response.StatusCode
	}()
	time.Sleep(time.Second)
	response := s.send(request{method: "GET", path: "/debug/pprof/profile?seconds=1"})
	body, err := io.ReadAll(response.Body)
	response.Body.Close()
	if err != nil || response.StatusCode != 500 || string(body) != "Could not enable CPU profiling: cpu profiling already in use\n" {
		t.Errorf("a second profile: %d %q, %v", response.StatusCode, body, err)
	}
	if status := <-first; status != 200 {
		t.Errorf("the first profile: %d", status)
	}
}
