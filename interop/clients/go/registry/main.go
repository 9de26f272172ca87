// A small service for `quorate-sim scenario … -- registry [MISTAKE]`. It registers itself under a lease, writes orders,
// and keeps a cache of them. With an argument it makes that one mistake.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const pause = 300 * time.Millisecond

var (
	client  *clientv3.Client
	mistake = strings.Join(os.Args[1:], "")
	// A write sets this when its revision is not above that of the write before.
	wentBack atomic.Bool
)

// call gives one call a deadline.
func call[T any](do func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return do(ctx)
}

func put(key, value string, options ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	return call(func(ctx context.Context) (*clientv3.PutResponse, error) {
		return client.Put(ctx, key, value, options...)
	})
}

func get(key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return call(func(ctx context.Context) (*clientv3.GetResponse, error) { return client.Get(ctx, key, options...) })
}

func register() {
	for ; ; time.Sleep(pause) {
		lease, err := call(func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) { return client.Grant(ctx, 5) })
		if err != nil {
			continue
		}
		if _, err := put("/services/shop", "here", clientv3.WithLease(lease.ID)); err != nil {
			continue
		}
		renewals, err := client.KeepAlive(context.Background(), lease.ID)
		if err != nil {
			continue
		}
		for range renewals {
		}
		if mistake == "dead-lease" {
			return
		}
	}
}

func cache() {
	for next, mustRead := int64(0), true; ; time.Sleep(pause) {
		if mustRead {
			all, err := get("/orders/", clientv3.WithPrefix())
			if err != nil {
				continue
			}
			next = all.Header.Revision + 1
		}
		next = follow(next)
		switch mistake {
		case "never-watched-again":
			return
		case "compacted-revision":
			mustRead = false
		case "skipped-changes":
			mustRead, next = false, 0
		}
	}
}

// follow watches until the watch ends or the cluster was restored. It returns the revision after the last event.
func follow(next int64) int64 {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if mistake != "stale-watch" {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	changes := client.Watch(ctx, "/orders/", clientv3.WithPrefix(), clientv3.WithRev(next))
	for mistake == "future-revision" || !wentBack.Swap(false) {
		select {
		case response, isOpen := <-changes:
			if !isOpen || response.Err() != nil {
				return next
			}
			for _, event := range response.Events {
				next = event.Kv.ModRevision + 1
			}
		case <-time.After(pause):
		}
	}
	return next
}

func order() {
	for number, attempt, revision := 0, 0, int64(0); ; attempt++ {
		key := fmt.Sprint("/orders/", number)
		if mistake == "written-twice" {
			key = fmt.Sprint("/orders/", attempt)
		}
		response, err := put(key, fmt.Sprint("order ", number))
		switch {
		case err == nil:
			if response.Header.Revision <= revision {
				wentBack.Store(true)
			}
			number, revision = number+1, response.Header.Revision
		case mistake == "gave-up":
			return
		case mistake == "no-pause":
			continue
		}
		time.Sleep(pause)
	}
}

// claim takes one job after the other, unless another service has taken it.
func claim() {
	for number := 0; ; time.Sleep(pause) {
		key := fmt.Sprint("/claims/", number)
		response, err := call(func(ctx context.Context) (*clientv3.TxnResponse, error) {
			txn := client.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).Then(clientv3.OpPut(key, "shop"))
			if mistake != "waits-for-itself" {
				txn = txn.Else(clientv3.OpGet(key))
			}
			return txn.Commit()
		})
		if err == nil && (response.Succeeded || len(response.Responses) > 0 && string(response.Responses[0].GetResponseRange().Kvs[0].Value) == "shop") {
			number++
		}
	}
}

func main() {
	var err error
	if client, err = clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")}); err != nil {
		log.Fatal(err)
	}
	go register()
	go cache()
	// A mistake in one kind of write must not be hidden by the other kind.
	if mistake != "waits-for-itself" {
		go order()
	}
	if mistake == "" || mistake == "waits-for-itself" {
		go claim()
	}
	var options []clientv3.OpOption
	if mistake == "stale-read" {
		options = append(options, clientv3.WithSerializable())
	}
	for ; ; time.Sleep(pause) {
		if _, err := get("/settings", options...); err != nil {
			log.Print(err)
		}
	}
}
