package outages

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

const workers = 8

// load creates objects until `during` returns. It returns the errors, and prints how many requests were slow.
func load(t *testing.T, create func() error, during func()) (failures []error) {
	var isOver atomic.Bool
	var mutex sync.Mutex
	var count, slow int
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			for ; !isOver.Load(); time.Sleep(80 * time.Millisecond) {
				began := time.Now()
				err := create()
				mutex.Lock()
				count++
				if time.Since(began) > time.Second {
					slow++
				}
				if err != nil {
					failures = append(failures, err)
				}
				mutex.Unlock()
			}
		})
	}
	during()
	isOver.Store(true)
	running.Wait()
	t.Logf("%d of %d requests failed, %d took more than a second", len(failures), count, slow)
	return failures
}

func TestKubernetes(t *testing.T) {
	for name, kinds := range pure {
		t.Run(name, func(t *testing.T) {
			c := cluster.New(t, nil, kinds...)
			network := c.Proxied()
			c.Start()
			create := c.StartAPIServer().CreateConfigMap
			t.Log("each member is killed twice:")
			failures := load(t, create, func() {
				for _, m := range append(c.Members, c.Members...) {
					time.Sleep(3 * time.Second)
					c.Must(m.Kill())
					time.Sleep(long)
					c.Must(m.Spawn())
					c.AwaitReady()
				}
			})
			for _, err := range failures {
				// A request in flight at the killed member fails with an error of its connection.
				if name == "quorate" && strings.Contains(err.Error(), "etcdserver:") {
					t.Errorf("a surviving member has failed a request: %v", err)
				}
			}
			t.Log("a follower is cut off from the other members for 15 s:")
			load(t, create, func() {
				network.Isolate(otherThan(c, c.Leader()))
				time.Sleep(15 * time.Second)
				network.Heal()
			})
		})
	}
}
