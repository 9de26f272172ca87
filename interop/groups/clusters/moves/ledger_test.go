package moves

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

const (
	ledgerPrefix = "ledger/"
	think        = 60 * time.Millisecond
	writeTimeout = 500 * time.Millisecond
	// progressWrites is the number of acknowledged writes that show that a cluster serves.
	progressWrites = 4
)

// ledger has the keys of all acknowledged writes. Unlike cluster.Load, it outlasts a copy, a restore, and a time without members.
type ledger struct {
	mutex sync.Mutex
	keys  []string
}

func (l *ledger) list() []string {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return slices.Clone(l.keys)
}

// startLoad starts a writer for each member.
func (c *trial) startLoad() {
	running, stop := context.WithCancel(c.t.Context())
	var writers sync.WaitGroup
	for _, m := range c.Members {
		l, client := c.ledger, m.Client()
		writers.Go(func() {
			for ; running.Err() == nil; time.Sleep(think) {
				key := ledgerPrefix + rand.Text()
				ctx, cancel := context.WithTimeout(running, writeTimeout)
				if _, err := client.Put(ctx, key, key); err == nil {
					l.mutex.Lock()
					l.keys = append(l.keys, key)
					l.mutex.Unlock()
				}
				cancel()
			}
		})
	}
	c.endLoad = func() {
		stop()
		writers.Wait()
	}
	c.progress()
}

// progress waits until some more writes are acknowledged.
func (c *trial) progress() {
	c.t.Helper()
	before := len(c.ledger.list())
	c.Eventually("the cluster serves", func(context.Context) error {
		if len(c.ledger.list()) < before+progressWrites {
			return errors.New("too few writes are acknowledged")
		}
		return nil
	})
}

func (c *trial) checkLedger(m *cluster.Member) {
	stored := map[string]string{}
	c.Eventually(fmt.Sprintf("reading %s", m), func(ctx context.Context) error {
		response, err := m.Client().Get(ctx, ledgerPrefix, clientv3.WithPrefix())
		if err == nil {
			for _, pair := range response.Kvs {
				stored[string(pair.Key)] = string(pair.Value)
			}
		}
		return err
	})
	if lost := slices.DeleteFunc(c.ledger.list(), func(key string) bool { return stored[key] == key }); len(lost) > 0 {
		c.t.Errorf("%s has lost %d acknowledged writes, such as %s", m, len(lost), lost[0])
	}
}
