package judge

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// lookPeriod is the time between two looks at something that the play waits for.
const lookPeriod = 20 * time.Millisecond

// audience knows which of the written values each watcher has seen.
type audience struct {
	mutex sync.Mutex
	// written has the time at which the write of each value began.
	written []time.Time
	seen    []map[int]bool
	ended   []bool
}

// awaited counts the watchers that still run and lack a value.
func (a *audience) awaited() (count int) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	for n, seen := range a.seen {
		if !a.ended[n] && len(seen) < len(a.written) {
			count++
		}
	}
	return count
}

// watchers starts the watches. In the play another program writes their key, and each of them must see each value.
func (c *actor) watchers() (act func()) {
	p := c.play
	a := &audience{written: []time.Time{{}}, seen: make([]map[int]bool, c.Count), ended: make([]bool, c.Count)}
	for n := range c.Count {
		a.seen[n] = map[int]bool{}
		go func() {
			err := c.connections[n%c.Connections].watch(p.t.Context(), func(number int) {
				a.mutex.Lock()
				defer a.mutex.Unlock()
				// The value 0 is written before the play. A write that was repeated can be seen twice.
				if number > 0 && !a.seen[n][number] {
					c.tally.waited(time.Since(a.written[number]))
				}
				a.seen[n][number] = true
			})
			c.tally.lose(fmt.Sprint("the watch has ended: ", err))
			a.mutex.Lock()
			defer a.mutex.Unlock()
			a.ended[n] = true
		}()
	}
	put := func(number int) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := p.bystander().Put(ctx, c.key(0), fmt.Sprint(number, " ", random(c.Size)))
			return err
		}
	}
	p.cluster.Eventually("the watches have begun", func(ctx context.Context) error {
		err := put(0)(ctx)
		if time.Sleep(5 * lookPeriod); a.awaited() > 0 {
			return errors.Join(err, errors.New("a watcher has seen no value"))
		}
		return err
	})
	write := func() {
		a.mutex.Lock()
		number := len(a.written)
		a.written = append(a.written, time.Now())
		a.mutex.Unlock()
		p.insist(put(number))
	}
	return func() {
		if c.Period > 0 {
			for range c.ticks(0, true) {
				write()
			}
		}
		p.sleepUntil(p.Length)
		for write(); a.awaited() > 0 && p.patience.Err() == nil; {
			time.Sleep(lookPeriod)
		}
		if count := a.awaited(); count > 0 {
			c.tally.lose(fmt.Sprintf("%d of %d watchers still lack a value after %s", count, c.Count, grace))
		}
	}
}

// standby waits for a lock or an election that another program gives up at the end of the play.
func (c *actor) standby() (act func()) {
	p, name := c.play, c.prefix+"mutex/"
	ctx, cancel := context.WithCancel(p.t.Context())
	p.t.Cleanup(cancel)
	_, err := p.bystander().Put(ctx, name+"holder", "")
	p.cluster.Must(err)
	ended := make(chan error, 1)
	go func() { ended <- c.connections[0].call(ctx, 0) }()
	p.cluster.Eventually("the standby waits", func(ctx context.Context) error {
		found, err := p.bystander().Get(ctx, name, clientv3.WithPrefix())
		if err == nil && found.Count < 2 {
			return errors.New("it has no key")
		}
		return err
	})
	// The standby looks for the holder, and then begins to watch it. A compaction in between would end its wait.
	time.Sleep(10*lookPeriod + 4*p.Condition.Delay.duration())
	return func() {
		context.AfterFunc(p.patience, cancel)
		p.sleepUntil(p.Length)
		isEarly := len(ended) > 0
		c.timed(func() {
			p.insist(func(ctx context.Context) error {
				_, err := p.bystander().Delete(ctx, name+"holder")
				return err
			})
			if err := <-ended; err != nil {
				c.tally.lose("the wait has ended: " + err.Error())
			} else if isEarly {
				c.tally.lose("it took a lock that was held")
			}
		})
	}
}
