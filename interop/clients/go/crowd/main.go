// Command crowd lets ten thousand watchers watch one prefix through a proxy. In the middle, the member that feeds them is
// killed.
//
//	crowd PROXY MEMBER...
//
// PROXY is the endpoint of the proxy, and each MEMBER one of a member behind it.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	clients          = 20
	watchersByClient = 500
	prefix           = "crowd/"
	putsBefore       = 20
	putsAfter        = 20
	patience         = 60 * time.Second
)

var watches = regexp.MustCompile(`(?m)^etcd_debugging_mvcc_watcher_total (\S+)$`)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	proxy, members := os.Args[1], os.Args[2:]
	writer := connect(members...)

	var created, ended sync.WaitGroup
	seen := make([][]int64, clients*watchersByClient)
	var connected *clientv3.Client
	for number := range seen {
		if number%watchersByClient == 0 {
			connected = connect(proxy)
		}
		created.Add(1)
		ended.Add(1)
		go func(client *clientv3.Client) {
			defer ended.Done()
			seen[number] = watch(ctx, client, created.Done)
		}(connected)
	}
	if !waitFor(&created) {
		fail("all watches begin", "not in time")
	}
	check("the members have one watch", openWatches(members), 1.0)

	var expected []int64
	put := func(count int) {
		for range count {
			expected = append(expected, write(ctx, writer, "x"))
		}
	}
	put(putsBefore)
	fmt.Println("kill leader")
	if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
		fail("the member is killed", err)
	}
	put(putsAfter)
	expected = append(expected, write(ctx, writer, "end"))
	if !waitFor(&ended) {
		fail("all watchers see the last event", "not in time")
	}
	wrong := slices.IndexFunc(seen, func(revisions []int64) bool { return !slices.Equal(revisions, expected) })
	if wrong >= 0 {
		fail("each watcher sees each event once and in order", fmt.Sprintf("watcher %d: %v, expected %v", wrong, seen[wrong], expected))
	} else {
		fmt.Printf("ok %d watchers see each event once and in order\n", len(seen))
	}
	fmt.Println("end")
}

func connect(endpoints ...string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: patience, Logger: zap.NewNop()})
	if err != nil {
		fail("a client connects", err)
	}
	return client
}

// watch returns the revisions of all events up to the value "end".
func watch(ctx context.Context, client *clientv3.Client, created func()) (revisions []int64) {
	events := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	for response := range events {
		if response.Created {
			created()
		}
		for _, event := range response.Events {
			revisions = append(revisions, event.Kv.ModRevision)
			if string(event.Kv.Value) == "end" {
				return revisions
			}
		}
	}
	return revisions
}

// write puts a new key, and returns its revision. A put whose response was lost may have been executed, so it is repeated
// only if the key does not exist.
func write(ctx context.Context, client *clientv3.Client, value string) int64 {
	key := prefix + strconv.FormatInt(time.Now().UnixNano(), 10)
	for {
		call, cancel := context.WithTimeout(ctx, 3*time.Second)
		response, err := client.Txn(call).If(clientv3.Compare(clientv3.Version(key), "=", 0)).
			Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
		cancel()
		switch {
		case err != nil && ctx.Err() != nil:
			fail("a put succeeds", err)
		case err != nil:
			time.Sleep(50 * time.Millisecond)
		case response.Succeeded:
			return response.Header.Revision
		default:
			return response.Responses[0].GetResponseRange().Kvs[0].ModRevision
		}
	}
}

// openWatches adds up the watches of all members.
func openWatches(members []string) (total float64) {
	for _, member := range members {
		response, err := http.Get(member + "/metrics")
		if err != nil {
			fail("the members have metrics", err)
		}
		page, err := io.ReadAll(response.Body)
		response.Body.Close()
		found := watches.FindSubmatch(page)
		if err != nil || found == nil {
			fail("the members count their watches", err)
		}
		count, _ := strconv.ParseFloat(string(found[1]), 64)
		total += count
	}
	return total
}

func waitFor(group *sync.WaitGroup) bool {
	done := make(chan struct{})
	go func() {
		group.Wait()
		close(done)
	}()
	select {
	case <-done:
		return true
	case <-time.After(patience):
		return false
	}
}

func check(name string, found, expected float64) {
	if found == expected {
		fmt.Println("ok", name)
	} else {
		fmt.Printf("FAIL %s: %v, expected %v\n", name, found, expected)
	}
}

func fail(name string, why any) {
	fmt.Printf("FAIL %s: %v\n", name, why)
	os.Exit(1)
}
