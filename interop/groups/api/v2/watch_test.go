package v2

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

// watcher reads the events of one request, line by line.
type watcher struct {
	s        *server
	response *http.Response
	lines    *bufio.Reader
}

// watch begins to wait for changes. It returns when the headers have come.
func (s *server) watch(t *testing.T, path string) *watcher {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	asked, err := http.NewRequestWithContext(ctx, "GET", s.url+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := s.client.Do(asked)
	if err != nil {
		t.Fatalf("%s: %v", s.name, err)
	}
	t.Cleanup(func() { response.Body.Close() })
	return &watcher{s, response, bufio.NewReader(response.Body)}
}

// next returns the next event, or why there is none.
func (w *watcher) next() string {
	line, err := w.lines.ReadString('\n')
	if err != nil {
		return fmt.Sprintf("%q %v", line, err)
	}
	return w.s.plain(request{}, line)
}

// story runs the same steps on both servers, and compares what they note.
func (p pair) story(t *testing.T, tell func(s *server, note func(format string, arguments ...any))) {
	t.Helper()
	var notes [2][]string
	for number, s := range p {
		tell(s, func(format string, arguments ...any) {
			notes[number] = append(notes[number], fmt.Sprintf(format, arguments...))
		})
	}
	if theirs, ours := strings.Join(notes[0], "\n"), strings.Join(notes[1], "\n"); theirs != ours {
		t.Errorf("etcd:\n%s\nquorate:\n%s", theirs, ours)
	}
	t.Logf("%d responses compared", len(notes[0]))
}

func TestWatches(t *testing.T) {
	both(t).story(t, func(s *server, note func(string, ...any)) {
		do := func(method, path string) {
			note("%s %s: %s", method, path, s.ask(request{method: method, path: "/v2/keys" + path}))
		}
		one, below := s.watch(t, "/v2/keys/a?wait=true"), s.watch(t, "/v2/keys/d?wait=true&recursive=true")
		all, file := s.watch(t, "/v2/keys/?wait=true&recursive=true&stream=true"), s.watch(t, "/v2/keys/d/x?wait=true&stream=true")
		for _, w := range []*watcher{one, below, all, file} {
			note("%d %s %q", w.response.StatusCode, show(w.response.Header), w.response.TransferEncoding)
		}
		do("PUT", "/b?value=1")
		do("PUT", "/_h?value=hidden")
		do("PUT", "/a?value=2")
		do("PUT", "/a?ttl=1000&refresh=true&prevExist=true")
		do("PUT", "/d/x?value=3")
		do("PUT", "/d/y?value=4")
		do("DELETE", "/d?recursive=true")
		do("POST", "/q?value=5")
		note("one: %s, then %s", one.next(), one.next())
		note("below: %s, then %s", below.next(), below.next())
		for range 6 {
			note("all: %s", all.next())
		}
		note("file: %s %s", file.next(), file.next())
	})
}

func TestKeysExpire(t *testing.T) {
	both(t).story(t, func(s *server, note func(string, ...any)) {
		all := s.watch(t, "/v2/keys/?wait=true&recursive=true&stream=true")
		inside := s.watch(t, "/v2/keys/dir/x?wait=true&waitIndex=0&stream=true")
		for _, path := range []string{"/second?ttl=2&value=a", "/first?ttl=1&value=b", "/dir?dir=true&ttl=3", "/dir/x?value=c", "/now?ttl=0&value=d"} {
			note("%s", s.ask(request{method: "PUT", path: "/v2/keys" + path}))
		}
		began := time.Now()
		for range 9 {
			note("%s", all.next())
		}
		note("inside: %s %s", inside.next(), inside.next())
		if took := time.Since(began); took < 2*time.Second || took > 10*time.Second {
			note("%s: three seconds took %s", s.name, took)
		}
		note("%s", s.ask(request{method: "GET", path: "/v2/keys/?recursive=true"}))
	})
}

// TestHistory asks for events that the store has forgotten: it remembers a thousand.
func TestHistory(t *testing.T) {
	p := both(t)
	first := p.level(t)
	for number := range 1010 {
		if responses := p.ask(request{method: "PUT", path: fmt.Sprintf("/v2/keys/k%d", number%7)}); responses[0] != responses[1] {
			t.Fatal(explain(responses))
		}
	}
	var requests []request
	for _, after := range []uint64{1, 9, 10, 11, 12, 500, 1010} {
		requests = append(requests, request{method: "GET", path: fmt.Sprintf("/v2/keys/?wait=true&recursive=true&waitIndex=%d", first+after)})
	}
	for _, after := range []uint64{1011, 5000} {
		requests = append(requests, request{method: "GET", path: fmt.Sprintf("/v2/keys/?wait=true&recursive=true&waitIndex=%d", first+after), waits: true})
	}
	p.compare(t, requests)
}
