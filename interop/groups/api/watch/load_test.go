package watch

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/interop/harness/daemon"
)

const (
	loadConnections = 20
	loadStreams     = 5
	loadWatches     = 100
)

// Ten thousand watches get a thousand events each. No event may be lost, doubled or out of order. In the second round,
// an additional stream with as many watches reads nothing until the end. The time of that round shows what it costs the
// others.
func TestTenThousandWatches(t *testing.T) {
	events := 100
	if os.Getenv("QUORATE_INTEROP_FULL") != "" {
		events = 1000
	}
	server := daemon.New(t)
	server.Start(t)
	before := server.MemoryMiB(t)
	var streams []etcdserverpb.Watch_WatchClient
	for i := 0; i < loadConnections; i++ {
		client := etcdserverpb.NewWatchClient(daemon.Dial(t, server.Endpoint))
		for j := 0; j < loadStreams; j++ {
			streams = append(streams, openLoad(t, client))
		}
	}
	t.Logf("%d watches: %.0f MiB, %.0f before", loadConnections*loadStreams*loadWatches, server.MemoryMiB(t), before)
	kv := etcdserverpb.NewKVClient(daemon.Dial(t, server.Endpoint))

	revision := int64(1)
	round := func(name string) {
		start := time.Now()
		var readers sync.WaitGroup
		for _, stream := range streams {
			readers.Add(1)
			go func() {
				defer readers.Done()
				if err := readLoad(stream, revision+1, events); err != nil {
					t.Error(err)
				}
			}()
		}
		for i := 0; i < events; i++ {
			put := &etcdserverpb.PutRequest{Key: []byte("k"), Value: []byte(strings.Repeat("x", 100))}
			if _, err := kv.Put(context.Background(), put); err != nil {
				t.Fatal(err)
			}
		}
		readers.Wait()
		revision += int64(events)
		told := len(streams) * loadWatches * events
		took := time.Since(start)
		t.Logf("%s: %d events in %.1f s, %.0f a second, %.0f MiB", name, told, took.Seconds(), float64(told)/took.Seconds(), server.MemoryMiB(t))
	}
	round("all read")
	silent := openLoad(t, etcdserverpb.NewWatchClient(daemon.Dial(t, server.Endpoint)))
	round("one stream more, which its client does not read")
	if err := readLoad(silent, revision-int64(events)+1, events); err != nil {
		t.Errorf("the stream that read late: %v", err)
	}
}

func openLoad(t *testing.T, client etcdserverpb.WatchClient) etcdserverpb.Watch_WatchClient {
	stream, err := client.Watch(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < loadWatches; i++ {
		request := &etcdserverpb.WatchCreateRequest{Key: []byte("k")}
		if err := stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: request}}); err != nil {
			t.Fatal(err)
		}
	}
	for i := 0; i < loadWatches; i++ {
		if response, err := stream.Recv(); err != nil || !response.Created {
			t.Fatalf("no watch %d: %v, %v", i, response, err)
		}
	}
	return stream
}

// readLoad reads until every watch of the stream has received the events of `events` revisions, beginning at `first`.
func readLoad(stream etcdserverpb.Watch_WatchClient, first int64, events int) error {
	next := make([]int64, loadWatches)
	for i := range next {
		next[i] = first
	}
	for left := loadWatches * events; left > 0; {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Kv.ModRevision != next[response.WatchId] {
				return fmt.Errorf("watch %d got revision %d instead of %d", response.WatchId, event.Kv.ModRevision, next[response.WatchId])
			}
			next[response.WatchId]++
			left--
		}
	}
	return nil
}
