package http

import (
	"net/http"
	"testing"
)

// Requests with paths that Go's ServeMux cleans, on each kind of listener.
func TestPathsThatAreNotClean(t *testing.T) {
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	http.DefaultClient.CheckRedirect = stay
	defer func() { http.DefaultClient.CheckRedirect = nil }()
	runOnBoth(t, both(t, []string{"client-http", "metrics", "peer"}), func(s *server) {
		paths := []string{
			"//health", "//health?serializable=true&x='1'", "/./health", "/health/.", "/a/../health", "/../../version", "//",
			"/health/..", "//v3/kv/range", "/v3//kv/range", "/v3/kv//range/", "/v3beta//kv/range", "/v3", "/v3?a=b", "//nothing", "//a%20b!(c)",
			"/debug/pprof", "//raft", "//members", "/members/promote", "//members/promote/1", "/raft/stream", "/raft//probing", "//health?",
		}
		for _, listener := range []string{"client-http", "metrics", "peer"} {
			for _, path := range paths {
				for _, method := range []string{"GET", "POST", "HEAD", "OPTIONS"} {
					response := s.send(request{method: method, path: path, listener: listener})
					if response.StatusCode/100 == 3 {
						s.note("%s %s %s -> %s", listener, method, path, s.read(response, false))
						continue
					}
					// Other tests compare the content.
					response.Body.Close()
					s.note("%s %s %s -> %d", listener, method, path, response.StatusCode)
				}
			}
		}
	})
}
