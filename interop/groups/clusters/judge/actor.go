package judge

import (
	"cmp"
	"context"
	crypto "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// retryPause is the time after which a program first repeats a failed call. Later pauses are up to five times as long.
	retryPause = 200 * time.Millisecond
	rowsFolder = "rows/"
	// keysWritten is the number of keys that a writer overwrites in turn.
	keysWritten = 2000
	leaseTTL    = 300
)

// library is one connection of a client library.
type library interface {
	// call makes one attempt at the client's verb.
	call(ctx context.Context, number int) error
	// watch reports the number in each new value of the client's first key, until the watch ends.
	watch(ctx context.Context, event func(int)) error
}

// actor is a client in one play.
type actor struct {
	Client
	play  *play
	index int
	// prefix begins all keys of this client.
	prefix       string
	tally        *tally
	connections  []library
	calls, locks atomic.Int64
}

// random returns bytes that cannot be compressed.
func random(count int) string {
	value := make([]byte, count)
	crypto.Read(value)
	return string(value)
}

func (c *actor) key(number int) string { return fmt.Sprintf("%skeys/%d", c.prefix, number%keysWritten) }

func (c *actor) row(number int) string {
	return fmt.Sprintf("%s%s%06d", c.prefix, rowsFolder, number%c.Rows)
}

// freeLock returns a new name, so that no attempt waits for a lock that a failed attempt has left.
func (c *actor) freeLock() string { return fmt.Sprintf("%slocks/%d", c.prefix, c.locks.Add(1)) }

// store writes the rows that the client reads.
func (c *actor) store() {
	step := min(128, 1+500_000/max(c.Size, 1))
	c.play.each((c.Rows+step-1)/step, func(ctx context.Context, batch int) error {
		var puts []clientv3.Op
		for n := batch * step; n < min(c.Rows, (batch+1)*step); n++ {
			puts = append(puts, clientv3.OpPut(c.row(n), random(c.Size)))
		}
		_, err := c.play.cluster.Members[0].Client().Txn(ctx).Then(puts...).Commit()
		return err
	})
}

// prepare connects the client, and returns its part in the play.
func (c *actor) prepare() (act func()) {
	urls, connect := c.play.endpoints(c), connectForeign
	if c.Library == "go" {
		connect = connectGo
	}
	c.connections = make([]library, c.Connections)
	c.play.each(c.Connections, func(ctx context.Context, n int) error {
		lease, err := c.play.cluster.Members[0].Client().Grant(ctx, leaseTTL)
		if err == nil {
			c.connections[n], err = connect(c, urls, int64(lease.ID))
		}
		return err
	})
	switch c.Pace {
	case "watch":
		return c.watchers()
	case "standby":
		return c.standby()
	}
	return map[string]func(){"loop": c.loop, "rate": c.rate, "burst": c.bursts}[c.Pace]
}

// ticks yields until the play's end, on average once a period. The times are the same in all plays. With `skips`, it
// leaves out those that have passed while the caller was busy.
func (c *actor) ticks(stream int, skips bool) func(func() bool) {
	rng := rand.New(rand.NewPCG(c.play.Seed, uint64(c.index<<16+stream)))
	period, end := float64(c.Period.duration()), c.play.began.Add(c.play.Length.duration())
	return func(yield func() bool) {
		at := c.play.began.Add(time.Duration(period * rng.Float64() / 2))
		for at.Before(end) {
			time.Sleep(time.Until(at))
			if !yield() {
				return
			}
			if period == 0 {
				at = time.Now()
				continue
			}
			for isFirst := true; isFirst || skips && time.Until(at) < 0; isFirst = false {
				at = at.Add(time.Duration(period * (0.5 + rng.Float64())))
			}
		}
	}
}

// persist repeats a call until it succeeds or the play gives up. So failing at once is no quicker than waiting.
func (c *actor) persist(connection library) {
	number := int(c.calls.Add(1))
	var first error
	for attempts := 1; ; attempts++ {
		ctx, cancel := context.WithTimeout(c.play.patience, c.Timeout.duration())
		err := connection.call(ctx, number)
		cancel()
		if first = cmp.Or(first, err); err == nil || c.play.patience.Err() != nil {
			c.tally.called(attempts, first)
			return
		}
		time.Sleep(retryPause * time.Duration(min(attempts, 5)))
	}
}

func (c *actor) timed(work func()) {
	began := time.Now()
	work()
	c.tally.waited(time.Since(began))
}

// loop makes one call after the other on each connection.
func (c *actor) loop() {
	together(c.Connections, func(n int) {
		for range c.ticks(n, true) {
			c.timed(func() { c.persist(c.connections[n]) })
		}
	})
}

// rate begins calls without waiting for the earlier ones.
func (c *actor) rate() {
	var running sync.WaitGroup
	count := 0
	for range c.ticks(0, false) {
		connection := c.connections[count%c.Connections]
		running.Go(func() { c.timed(func() { c.persist(connection) }) })
		count++
	}
	running.Wait()
}

// bursts makes many calls at once, and times them as a whole.
func (c *actor) bursts() {
	for range c.ticks(0, true) {
		c.timed(func() { together(c.Count, func(n int) { c.persist(c.connections[n%c.Connections]) }) })
	}
}

func together(count int, work func(int)) {
	var running sync.WaitGroup
	for n := range count {
		running.Go(func() { work(n) })
	}
	running.Wait()
}
