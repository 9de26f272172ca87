package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/client/v2"
)

const (
	instanceTTL    = 5 * time.Second
	countEvery     = 20 * time.Millisecond
	countsAfterMin = 50

	shop     = "/shop"
	counter  = shop + "/orders"
	kept     = shop + "/web-1"
	forsaken = shop + "/web-2"
	lockKey  = shop + "/lock"
)

// runV2 is the scenario for the client of the v2 API: instances of a service, a lock and a counter.
func runV2(ctx context.Context, endpoints []string) {
	connected := must(client.New(client.Config{Endpoints: endpoints, HeaderTimeoutPerRequest: 2 * time.Second}))
	keys := client.NewKeysAPI(connected)

	start := must(keys.Set(ctx, counter, "0", nil)).Node.ModifiedIndex
	seen := watch(ctx, keys, start)
	for _, instance := range []string{kept, forsaken} {
		must(keys.Set(ctx, instance, "up", &client.SetOptions{TTL: instanceTTL}))
	}
	check("the lock is acquired once", []bool{lock(ctx, keys), lock(ctx, keys)}, []bool{true, false})
	orders := &orders{keys: keys}
	working, stop := context.WithCancel(ctx)
	var workers sync.WaitGroup
	workers.Go(func() { renew(working, keys) })
	workers.Go(func() { orders.run(working) })
	waitUntil("orders are counted", func() bool { return orders.made() >= 20 })

	haveLeaderKilled()
	counted := orders.made()
	waitUntil("orders are counted after the leader's death", func() bool { return orders.made() >= counted+countsAfterMin })
	waitUntil("the instance without renewals expires", func() bool { return fmt.Sprint(seen.of(forsaken)) == "[set up expire ]" })
	check("the lock is still held", lock(ctx, keys), false)
	stop()
	workers.Wait()

	last := persist(ctx, func() (*client.Response, error) {
		return keys.Get(ctx, counter, &client.GetOptions{Quorum: true})
	})
	check("each order is counted once", last.Node.Value, orders.made())
	want := []string{"set 0"}
	for number := range orders.made() {
		want = append(want, "compareAndSwap "+strconv.Itoa(number+1))
	}
	waitUntil("the watch has seen the last increment", func() bool { return len(seen.of(counter)) >= len(want) })
	check("the watch has seen all increments in order", seen.of(counter), want)
	check("the renewed instance never expired", seen.of(kept), []string{"set up"})
	fmt.Println("end")
}

// isUnreachable is true if the call may succeed later or at another server. While there is no leader, servers respond
// with the codes 300 and 301.
func isUnreachable(err error) bool {
	var refused client.Error
	return !errors.As(err, &refused) || refused.Code == 300 || refused.Code == client.ErrorCodeLeaderElect
}

// persist repeats a call while no server responds to it.
func persist(ctx context.Context, call func() (*client.Response, error)) *client.Response {
	for {
		response, err := call()
		if err == nil || !isUnreachable(err) || ctx.Err() != nil {
			return must(response, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// lock is true if no other client holds the lock.
func lock(ctx context.Context, keys client.KeysAPI) bool {
	for {
		_, err := keys.Create(ctx, lockKey, "me")
		var refused client.Error
		if errors.As(err, &refused) && refused.Code == client.ErrorCodeNodeExist {
			return false
		}
		if err == nil || !isUnreachable(err) || ctx.Err() != nil {
			done(err)
			return true
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func renew(ctx context.Context, keys client.KeysAPI) {
	for ctx.Err() == nil {
		// The context of the program must not end a call half way.
		persist(context.WithoutCancel(ctx), func() (*client.Response, error) {
			return keys.Set(context.WithoutCancel(ctx), kept, "", &client.SetOptions{TTL: instanceTTL, Refresh: true, PrevExist: client.PrevExist})
		})
		time.Sleep(instanceTTL / 5)
	}
}

// orders increments a counter by comparing its last value.
type orders struct {
	keys  client.KeysAPI
	mutex sync.Mutex
	count int
}

func (o *orders) made() int {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	return o.count
}

func (o *orders) run(stopped context.Context) {
	ctx := context.WithoutCancel(stopped)
	for stopped.Err() == nil {
		before := o.made()
		after := before + 1
		_, err := o.keys.Set(ctx, counter, strconv.Itoa(after), &client.SetOptions{PrevValue: strconv.Itoa(before)})
		if err != nil {
			// The client tries other servers by itself, so it may have compared with its own first attempt.
			var refused client.Error
			if !isUnreachable(err) && !(errors.As(err, &refused) && refused.Code == client.ErrorCodeTestFailed) {
				done(err)
			}
			found := persist(ctx, func() (*client.Response, error) {
				return o.keys.Get(ctx, counter, &client.GetOptions{Quorum: true})
			})
			after = must(strconv.Atoi(found.Node.Value))
			if after != before && after != before+1 {
				done(fmt.Errorf("%d after %d", after, before))
			}
		}
		o.mutex.Lock()
		o.count = after
		o.mutex.Unlock()
		time.Sleep(countEvery)
	}
}

// events are all changes below the directory, by key.
type events struct {
	mutex sync.Mutex
	byKey map[string][]string
}

func (e *events) of(key string) []string {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return append([]string{}, e.byKey[key]...)
}

// watch records events from an index on. If a server fails, the watch goes on at another one.
func watch(ctx context.Context, keys client.KeysAPI, start uint64) *events {
	seen := &events{byKey: map[string][]string{}}
	go func() {
		for ctx.Err() == nil {
			watcher := keys.Watcher(shop, &client.WatcherOptions{AfterIndex: start - 1, Recursive: true})
			for {
				event, err := watcher.Next(ctx)
				if err != nil {
					time.Sleep(50 * time.Millisecond)
					break
				}
				start = event.Node.ModifiedIndex + 1
				seen.mutex.Lock()
				seen.byKey[event.Node.Key] = append(seen.byKey[event.Node.Key], event.Action+" "+event.Node.Value)
				seen.mutex.Unlock()
			}
		}
	}()
	return seen
}
