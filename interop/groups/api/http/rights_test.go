package http

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
)

// token logs a user in, and returns the token without recording it, because it is random.
func (s *server) token(user string) string {
	s.t.Helper()
	response := s.send(request{method: "POST", path: "/v3/auth/authenticate", body: fmt.Sprintf(`{"name":%q,"password":%q}`, user, user)})
	defer response.Body.Close()
	var login struct{ Token string }
	if err := json.NewDecoder(response.Body).Decode(&login); err != nil || login.Token == "" {
		s.t.Fatalf("%s: %s does not get a token: %d, %v", s.name, user, response.StatusCode, err)
	}
	return login.Token
}

// users creates `root` and a user that may only read the key "a", and switches authentication on.
func (s *server) users() {
	s.t.Helper()
	s.post("/v3/kv/put", `{"key":"`+b64("a")+`","value":"`+b64("1")+`"}`)
	for _, user := range []string{"root", "ann"} {
		s.post("/v3/auth/user/add", fmt.Sprintf(`{"name":%q,"password":%q}`, user, user))
		s.post("/v3/auth/role/add", fmt.Sprintf(`{"name":%q}`, user))
		s.post("/v3/auth/user/grant", fmt.Sprintf(`{"user":%q,"role":%q}`, user, user))
	}
	s.post("/v3/auth/role/grant", `{"name":"ann","perm":{"permType":"READ","key":"`+b64("a")+`"}}`)
	s.post("/v3/auth/enable", `{}`)
}

// A WebSocket has no header for a token. Clients send it as a subprotocol or as a cookie.
func TestTokensOfWebSockets(t *testing.T) {
	runOnBoth(t, both(t, nil, "--bcrypt-cost=4"), func(s *server) {
		s.users()
		token := s.token("ann")
		watch := func(name, key string, header http.Header, protocols ...string) {
			dialer := websocket.Dialer{Subprotocols: protocols, HandshakeTimeout: patience}
			conn, response, err := dialer.Dial("ws"+strings.TrimPrefix(s.urls["client"], "http")+"/v3/watch", header)
			if err != nil {
				t.Fatalf("%s: %v, %v", s.name, err, response)
			}
			defer conn.Close()
			if err := conn.WriteMessage(websocket.TextMessage, []byte(`{"create_request":{"key":"`+b64(key)+`"}}`)); err != nil {
				t.Fatal(err)
			}
			_, message, err := conn.ReadMessage()
			if err != nil {
				t.Fatalf("%s: %s: %v", s.name, name, err)
			}
			s.note("%s: %q %s", name, response.Header["Sec-Websocket-Protocol"], s.plain(message, false))
		}
		watch("no token", "a", nil)
		for _, key := range []string{"a", "b"} {
			watch("a subprotocol", key, nil, "Bearer", token)
			watch("a cookie", key, http.Header{"Cookie": {"token=" + token}})
			watch("a header", key, http.Header{"Authorization": {"Bearer " + token}})
			watch("a header without a kind", key, http.Header{"Authorization": {token}})
			watch("a cookie and a subprotocol", key, http.Header{"Cookie": {"token=" + token}}, "Bearer", "wrong")
			watch("a wrong subprotocol", key, nil, "Bearer", "wrong")
		}
	})
}

// Probes and metrics need no login, and work with authentication.
func TestProbesNeedNoLogin(t *testing.T) {
	runOnBoth(t, both(t, []string{"metrics"}, "--bcrypt-cost=4"), func(s *server) {
		s.users()
		for _, path := range []string{"/health", "/health?serializable=true", "/livez?verbose", "/readyz?verbose", "/version"} {
			s.get(path)
			s.ask(request{method: "GET", path: path, header: map[string]string{"Authorization": "wrong"}})
		}
		for _, listener := range []string{"client", "metrics"} {
			response := s.send(request{method: "GET", path: "/metrics", listener: listener})
			response.Body.Close()
			s.note("%s: %d", listener, response.StatusCode)
		}
	})
}

// Members renew leases at each other's `/leases`, where no login protects them. A member read requests of any length
// there (https://github.com/etcd-io/etcd/pull/22147).
//
// Seeded bug: leases-of-peers-without-a-limit.
func TestLongRequestsOfPeers(t *testing.T) {
	const most = 64 << 10
	runOnBoth(t, both(t, []string{"peer"}), func(s *server) {
		for _, path := range []string{"/leases", "/leases/internal"} {
			s.ask(request{method: "GET", path: path, listener: "peer"})
			for _, length := range []int{1, most, most + 1} {
				response := s.send(request{method: "POST", path: path, listener: "peer", body: strings.Repeat("\xff", length)})
				s.note("%s, %d bytes: %s", path, length, s.read(response, false))
			}
			// The server ends the connection before it has read everything. So the client may miss the response.
			response, err := http.Post(s.urls["peer"]+path, "application/protobuf", strings.NewReader(strings.Repeat("\xff", 4<<20)))
			if err == nil {
				response.Body.Close()
			}
			s.note("%s, 4 MiB: refused %t", path, err != nil || response.StatusCode == http.StatusRequestEntityTooLarge)
		}
	})
}

// A member that does not lead passes a promotion on to the leader's peer port, with its client's token. The leader checks
// that token again.
func TestPromotionsOfPeersNeedALogin(t *testing.T) {
	runOnBoth(t, both(t, []string{"peer"}, "--bcrypt-cost=4"), func(s *server) {
		promote := request{method: "POST", path: "/members/promote/5", listener: "peer"}
		s.ask(promote)
		s.users()
		s.ask(promote)
		for _, token := range []string{"wrong", s.token("ann"), s.token("root"), "Bearer " + s.token("root")} {
			promote.header = map[string]string{"Authorization": token}
			s.ask(promote)
		}
	})
}

// A message may have 2 MiB, also through the gateway. Longer ones are refused before any right is examined.
func TestLongRequestsThroughTheGateway(t *testing.T) {
	runOnBoth(t, both(t, nil, "--bcrypt-cost=4"), func(s *server) {
		s.users()
		header := map[string]string{"Authorization": s.token("ann")}
		for _, length := range []int{1 << 20, 3 << 20} {
			body := `{"key":"` + b64("a") + `","value":"` + b64(strings.Repeat("v", length)) + `"}`
			s.note("%d bytes: %s", length, s.read(s.send(request{method: "POST", path: "/v3/kv/put", body: body, header: header}), false))
			s.note("%d bytes without a login: %s", length, s.read(s.send(request{method: "POST", path: "/v3/kv/put", body: body}), false))
		}
	})
}
