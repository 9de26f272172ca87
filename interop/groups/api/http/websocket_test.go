package http

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// socket is a WebSocket connection to the gateway of one of the servers.
type socket struct {
	s    *server
	conn *websocket.Conn
}

// dial opens a WebSocket, and records the headers of the handshake.
func (s *server) dial(path string, protocols ...string) socket {
	s.t.Helper()
	dialer := websocket.Dialer{Subprotocols: protocols, HandshakeTimeout: patience}
	conn, response, err := dialer.Dial("ws"+strings.TrimPrefix(s.urls["client"], "http")+path, nil)
	if err != nil {
		s.t.Fatalf("%s: %s: %v, %v", s.name, path, err, response)
	}
	s.t.Cleanup(func() { conn.Close() })
	s.note("%s %q -> %d %q %q %q %s", path, protocols, response.StatusCode, response.Header["Upgrade"], response.Header["Connection"],
		response.Header["Sec-Websocket-Protocol"], show(response.Header))
	if err := conn.SetReadDeadline(time.Now().Add(patience)); err != nil {
		s.t.Fatal(err)
	}
	return socket{s, conn}
}

func (w socket) send(kind int, text string) {
	w.s.t.Helper()
	if err := w.conn.WriteMessage(kind, []byte(text)); err != nil {
		w.s.t.Fatalf("%s: %v", w.s.name, err)
	}
}

// next records this number of messages.
func (w socket) next(count int) {
	w.s.t.Helper()
	for range count {
		kind, message, err := w.conn.ReadMessage()
		if err != nil {
			w.s.t.Fatalf("%s: %v", w.s.name, err)
		}
		w.s.note("%d %s", kind, w.s.plain(message, false))
	}
}

// close closes the connection like a client, and records the server's response.
func (w socket) close(code int) {
	w.s.t.Helper()
	if err := w.conn.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(code, "")); err != nil {
		w.s.t.Fatalf("%s: %v", w.s.name, err)
	}
	_, message, err := w.conn.ReadMessage()
	var closed *websocket.CloseError
	if !errors.As(err, &closed) {
		w.s.t.Fatalf("%s: no close, but %q, %v", w.s.name, message, err)
	}
	w.s.note("closed: %d", closed.Code)
}

func TestWebSockets(t *testing.T) {
	runOnBoth(t, both(t, nil), func(s *server) {
		watch := s.dial("/v3/watch")
		watch.send(websocket.TextMessage, `{"create_request":{"key":"`+b64("a")+`","watch_id":"7","prev_kv":true}}`)
		watch.next(1)
		s.post("/v3/kv/put", `{"key":"`+b64("a")+`","value":"`+b64("1")+`"}`)
		watch.next(1)
		s.post("/v3/kv/put", `{"key":"`+b64("a")+`","value":"`+b64("2")+`"}`)
		watch.next(1)
		// An object may be split into two messages, and a message may contain two objects, as text or as binary data.
		watch.send(websocket.BinaryMessage, `{"create_request":`)
		watch.send(websocket.TextMessage, `{"key":"`+b64("b")+`","watch_id":"7"}} {"cancel_request":{"watch_id":"7"}}`)
		watch.next(2)
		watch.send(websocket.TextMessage, "")
		watch.send(websocket.TextMessage, `{"create_request":{"key":"`+b64("a")+`","start_revision":"2"}}`)
		watch.next(2)
		pongs := ""
		watch.conn.SetPongHandler(func(data string) error {
			pongs += data
			return nil
		})
		if err := watch.conn.WriteControl(websocket.PingMessage, []byte("are you there"), time.Now().Add(patience)); err != nil {
			t.Fatal(err)
		}
		s.post("/v3/kv/deleterange", `{"key":"`+b64("a")+`"}`)
		watch.next(1)
		s.note("pongs: %q", pongs)
		watch.close(websocket.CloseNormalClosure)

		s.post("/v3/lease/grant", `{"TTL":600,"ID":"11"}`)
		alive := s.dial("/v3beta/lease/keepalive", "Bearer", "token")
		for range 3 {
			alive.send(websocket.TextMessage, `{"ID":"11"}`)
			alive.next(1)
		}
		alive.send(websocket.TextMessage, `{"ID":"12"}`)
		alive.next(1)
		alive.close(websocket.CloseGoingAway)

		nowhere := s.dial("/v3/nowhere", "chat")
		nowhere.next(1)
		overridden := s.dial("/v3/watch?method=GET")
		overridden.send(websocket.TextMessage, `{"create_request":{"key":"`+b64("a")+`"}}`)
		overridden.next(1)
	})
}

func TestWebSocketsThatAreNone(t *testing.T) {
	runOnBoth(t, both(t, nil), func(s *server) {
		good := map[string]string{
			"Connection": "Upgrade", "Upgrade": "websocket", "Sec-Websocket-Version": "13", "Sec-Websocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
		}
		with := func(name, value string) map[string]string {
			changed := map[string]string{}
			for other, given := range good {
				changed[other] = given
			}
			changed[name] = value
			return changed
		}
		for _, header := range []map[string]string{
			with("Sec-Websocket-Version", "8"), with("Sec-Websocket-Version", ""), with("Sec-Websocket-Key", "short"),
			with("Sec-Websocket-Key", ""), with("Connection", "keep-alive"), with("Upgrade", "h2c"),
		} {
			s.ask(request{method: "GET", path: "/v3/watch", header: header})
		}
		s.ask(request{method: "POST", path: "/v3/watch", header: good})
		s.ask(request{method: "GET", path: "/health", header: good})
	})
}

// For a unary call, etcd's gateway waits for the end of the body. With a WebSocket that end comes only when the client
// closes the connection, so etcd never responds.
func TestWebSocketsOfOneMessage(t *testing.T) {
	servers := both(t, nil)
	for _, s := range servers {
		put := s.dial("/v3/kv/put")
		put.send(websocket.TextMessage, `{"key":"`+b64("a")+`","value":"`+b64("1")+`"}`)
		if s.name == "etcd" {
			if err := put.conn.SetReadDeadline(time.Now().Add(2 * time.Second)); err != nil {
				t.Fatal(err)
			}
			if kind, message, err := put.conn.ReadMessage(); err == nil {
				t.Fatalf("etcd responds now, so compare the responses: %d %q", kind, message)
			}
			continue
		}
		put.next(1)
		if _, _, err := put.conn.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseNormalClosure) {
			t.Fatalf("not closed: %v", err)
		}
		response := s.send(request{method: "POST", path: "/v3/kv/range", body: `{"key":"` + b64("a") + `"}`})
		body, err := io.ReadAll(response.Body)
		if err != nil || response.StatusCode != http.StatusOK || !strings.Contains(string(body), b64("1")) {
			t.Fatalf("%d %q, %v", response.StatusCode, body, err)
		}
	}
}
