package http

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	_ "google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/interop/harness/daemon"
)

// Clients of the gateway can set a time limit.
func TestTimeLimits(t *testing.T) {
	runOnBoth(t, both(t, nil), func(s *server) {
		limited := func(path, limit, body string) {
			s.note("%s", limit)
			// When the time limit of a call that waits passes, etcd returns one of two errors, depending on what its gateway
			// notices first.
			waits := path == "/v3/watch" || path == "/v3/election/observe" || path == "/v3/lock/lock"
			s.ask(request{method: "POST", path: path, body: body, header: map[string]string{"Grpc-Timeout": limit}, anyText: waits})
		}
		s.post("/v3/lease/grant", `{"TTL":600,"ID":"9"}`)
		s.post("/v3/lease/grant", `{"TTL":600,"ID":"10"}`)
		s.post("/v3/lock/lock", `{"name":"`+b64("door")+`","lease":"9"}`)
		limited("/v3/watch", "500m", `{"create_request":{"key":"`+b64("a")+`"}}`)
		// A client that gives up has its key removed a little later. So the next request waits, and does not show the
		// revision.
		limited("/v3/lock/lock", "300m", `{"name":"`+b64("door")+`","lease":"10"}`)
		limited("/v3/election/observe", "300m", `{"name":"`+b64("poll")+`"}`)
		for _, limit := range []string{
			"2S", "1H", "1M", "5000000u", "0S", "+5S", "-5S", "1n", "", "5", "5s", "S", "1.5S", "5 S", "_5S", "5_0S", "99999999999999999999S", "soon",
		} {
			limited("/v3/kv/range", limit, `{"key":"`+b64("a")+`"}`)
			limited("/v3/lease/keepalive", limit, `{"ID":"9"}`)
		}
		s.ask(request{method: "POST", path: "/v3/kv/range", body: `{"key":"AA=="}`, header: map[string]string{
			"Grpc-Metadata-Grpc-Timeout": "1n", "Grpc-Metadata-Grpc-Encoding": "gzip", "Grpc-Metadata-Te": "x",
		}})
	})
}

// Different tools encode base64 in different ways.
func TestBase64(t *testing.T) {
	runOnBoth(t, both(t, nil), func(s *server) {
		for _, key := range []string{
			"Zm9v\\n", "Zm9v\\r\\n", "Zm\\n9v", "Zg", "Zm8", "Zh==", "-_-_", "_w", "+/+/", "+-+-", "_/__", "Zg=", "Zm9v=", "Zg==Zg==", "====", "Z",
			"Zm9v Zg==", "Zm9v\\t", "Zm9v\\u000a", "",
		} {
			s.ask(request{method: "POST", path: "/v3/kv/put", body: `{"key":"` + key + `"}`, anyText: true})
		}
		s.post("/v3/kv/range", `{"key":"AA==","range_end":"AA==","keys_only":true}`)
	})
}

// One client compresses its requests, and another one uses an algorithm that the server does not support.
func TestCompressedCalls(t *testing.T) {
	runOnBoth(t, both(t, nil), func(s *server) {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		conn := daemon.Dial(t, s.urls["client"])
		kv, packed := etcdserverpb.NewKVClient(conn), grpc.UseCompressor("gzip")
		put := func(value []byte) {
			response, err := kv.Put(ctx, &etcdserverpb.PutRequest{Key: []byte("k"), Value: value, PrevKv: true}, packed)
			if err != nil {
				s.note("put of %d: %v %s", len(value), status.Code(err), status.Convert(err).Message())
				return
			}
			s.note("put of %d: revision %d, before %d", len(value), response.Header.Revision, len(response.PrevKv.GetValue()))
		}
		put([]byte("v"))
		put(make([]byte, 1<<20))
		put(make([]byte, 1<<20))
		// A request above the size limit, a message above the size limit, and a decompression bomb.
		put(make([]byte, 1_600_000))
		put(make([]byte, 3<<20))
		put(make([]byte, 300<<20))
		put(nil)
		watch, err := etcdserverpb.NewWatchClient(conn).Watch(ctx, packed)
		if err != nil {
			t.Fatal(err)
		}
		create := &etcdserverpb.WatchCreateRequest{Key: []byte("k"), StartRevision: 2}
		if err := watch.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
			t.Fatal(err)
		}
		for events := 0; events < 4; {
			response, err := watch.Recv()
			if err != nil {
				t.Fatal(err)
			}
			events += len(response.Events)
			s.note("created %v, %d events", response.Created, len(response.Events))
		}
		header, err := watch.Header()
		s.note("%v %v", header["grpc-encoding"], err)
	})
}
