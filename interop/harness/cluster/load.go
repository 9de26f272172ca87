package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	counterKey = "counter/value"
	doneKey    = "counter/done/"
)

// Load is a load that runs while members are added and removed. A Gauge judges every request. Some clients increment a
// common counter with compare-and-put. The others put, get and delete keys.
type Load struct {
	Gauge   *Gauge
	options LoadOptions
	stop    atomic.Bool
	ended   sync.WaitGroup
	counted atomic.Int64
	broken  chan error
}

// LoadOptions set the size of the load.
type LoadOptions struct {
	// Counters is the number of clients that increment the counter, Others that of all others.
	Counters, Others int
	// Think is the mean pause between two requests of a client.
	Think time.Duration
	// Persists makes clients go on after a failed request.
	Persists bool
}

// StartLoad starts the clients.
func StartLoad(gauge *Gauge, options LoadOptions) *Load {
	load := &Load{Gauge: gauge, options: options, broken: make(chan error, options.Counters+options.Others)}
	run := func(client func(*Load, int, func()) error, number int) {
		pause := func() { time.Sleep(time.Duration((0.5 + rand.Float64()) * float64(options.Think))) }
		load.ended.Go(func() {
			if err := client(load, number, pause); err != nil {
				load.broken <- err
			}
		})
	}
	for number := range options.Counters {
		run((*Load).count, number)
	}
	for number := range options.Others {
		run((*Load).mix, number)
	}
	return load
}

// Finish stops the load, and checks that all requests were fast enough, and that each increment has counted exactly
// once.
func (load *Load) Finish(t testing.TB) {
	t.Helper()
	load.End(t)
	if err := load.Gauge.Verdict(); err != nil {
		t.Error(err)
	}
}

// End stops the load, and checks that each increment has counted exactly once. It does not judge failed requests.
func (load *Load) End(t testing.TB) {
	t.Helper()
	load.stop.Store(true)
	load.ended.Wait()
	t.Logf("clients saw: %s; counted to %d", load.Gauge.Summary(), load.counted.Load())
	select {
	case err := <-load.broken:
		t.Error(err)
	default:
	}
	var value int
	var receipts int64
	err := load.Gauge.Do("reading the counter", func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.Get(ctx, counterKey)
		if err != nil {
			return err
		}
		done, err := client.Get(ctx, doneKey, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		if response.Count == 1 {
			if value, err = strconv.Atoi(string(response.Kvs[0].Value)); err != nil {
				return err
			}
		}
		receipts = done.Count
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	if counted := load.counted.Load(); int64(value) != counted || receipts != counted || counted == 0 {
		t.Errorf("the counter is %d with %d receipts, but there were %d increments", value, receipts, counted)
	}
}

// count increments the counter repeatedly: it reads the counter, and puts the next number if the counter has not
// changed meanwhile. The same transaction puts a receipt. It tells a retry that the first attempt has succeeded.
func (load *Load) count(number int, pause func()) error {
	for step := 0; !load.stop.Load(); step++ {
		receipt := fmt.Sprintf("%s%d-%d", doneKey, number, step)
		for counted := false; !counted; {
			err := load.Gauge.Do("compare-and-put", func(ctx context.Context, client *clientv3.Client) error {
				var err error
				counted, err = countOnce(ctx, client, receipt)
				return err
			})
			if err != nil && !load.options.Persists {
				return fmt.Errorf("counting stopped: %w", err)
			}
			pause()
		}
		load.counted.Add(1)
	}
	return nil
}

// countOnce makes one attempt. It returns false without an error if another client has changed the counter meanwhile.
func countOnce(ctx context.Context, client *clientv3.Client, receipt string) (bool, error) {
	read, err := client.Txn(ctx).Then(clientv3.OpGet(counterKey), clientv3.OpGet(receipt)).Commit()
	if err != nil {
		return false, err
	}
	counter, receipts := read.Responses[0].GetResponseRange(), read.Responses[1].GetResponseRange()
	if receipts.Count == 1 {
		return true, nil
	}
	var value int
	var revision int64
	if counter.Count == 1 {
		revision = counter.Kvs[0].ModRevision
		if value, err = strconv.Atoi(string(counter.Kvs[0].Value)); err != nil {
			return false, err
		}
	}
	put, err := client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(counterKey), "=", revision), clientv3.Compare(clientv3.Version(receipt), "=", 0)).
		Then(clientv3.OpPut(counterKey, strconv.Itoa(value+1)), clientv3.OpPut(receipt, "")).
		Commit()
	return err == nil && put.Succeeded, err
}

var errStale = errors.New("a linearizable read misses an acknowledged write")

// mix puts, gets and deletes the client's own keys. Each key is put once, and is not read after its deletion: a first
// attempt with unknown outcome may take effect long after its retry.
func (load *Load) mix(number int, pause func()) error {
	key := func(step int) string { return fmt.Sprintf("load/%d/%d", number, step) }
	var putSteps []int
	for step := 0; !load.stop.Load(); step++ {
		var err error
		switch draw := rand.IntN(10); {
		case draw < 5 || len(putSteps) == 0:
			err = load.Gauge.Do("put", func(ctx context.Context, client *clientv3.Client) error {
				_, err := client.Put(ctx, key(step), strconv.Itoa(step))
				return err
			})
			if err == nil {
				putSteps = append(putSteps, step)
			}
		case draw < 9:
			wanted := putSteps[rand.IntN(len(putSteps))]
			err = load.Gauge.Do("get", func(ctx context.Context, client *clientv3.Client) error {
				response, err := client.Get(ctx, key(wanted))
				if err == nil && (response.Count != 1 || string(response.Kvs[0].Value) != strconv.Itoa(wanted)) {
					err = fmt.Errorf("%w: %s is %v", errStale, key(wanted), response.Kvs)
				}
				return err
			})
		default:
			doomed := putSteps[0]
			putSteps = putSteps[1:]
			err = load.Gauge.Do("delete", func(ctx context.Context, client *clientv3.Client) error {
				_, err := client.Delete(ctx, key(doomed))
				return err
			})
		}
		if errors.Is(err, errStale) || (err != nil && !load.options.Persists) {
			return err
		}
		pause()
	}
	return nil
}
