package bystanders

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

// slowWrite returns a Txn that compares 20,000 values, over the door of that name.
func slowWrite(m *cluster.Member, door string) func(context.Context) error {
	if door == "gRPC" {
		all := clientv3.Compare(clientv3.Value("/keys/").WithPrefix(), "!=", "another")
		return func(ctx context.Context) error {
			_, err := m.Client().Txn(ctx).If(all).Then(clientv3.OpPut("busy", "")).Commit()
			return err
		}
	}
	type object = map[string]any
	txn, _ := json.Marshal(object{
		"compare": []object{{"key": []byte("/keys/"), "range_end": []byte("/keys0"), "target": "VALUE", "result": "NOT_EQUAL", "value": []byte("another")}},
		"success": []object{{"request_put": object{"key": []byte("busy")}}},
	})
	return func(ctx context.Context) error {
		call, _ := http.NewRequestWithContext(ctx, "POST", m.ClientURL+"/v3/kv/txn", strings.NewReader(string(txn)))
		response, err := m.HTTP().Do(call)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if text, _ := io.ReadAll(response.Body); response.StatusCode != 200 {
			return errors.New(string(text))
		}
		return nil
	}
}

// retrying lets clients call until the time is over. They give up after `timeout`. It returns the responses per second.
func retrying(t *testing.T, clients int, timeout, over time.Duration, call func(context.Context) error) float64 {
	ctx, end := context.WithTimeout(t.Context(), over)
	defer end()
	var begun, responses atomic.Int64
	together(clients, func() error {
		time.Sleep(timeout * time.Duration(begun.Add(1)-1) / time.Duration(max(clients, 100)))
		for ctx.Err() == nil {
			limited, cancel := context.WithTimeout(ctx, timeout)
			if call(limited) == nil {
				responses.Add(1)
			} else if limited.Err() == nil {
				time.Sleep(100 * time.Millisecond)
			}
			cancel()
		}
		return nil
	})
	return float64(responses.Load()) / over.Seconds()
}

// TestOverloadOfWrites sends three times the capacity: on one connection of gRPC, or on one of HTTP/1.1 for each call.
func TestOverloadOfWrites(t *testing.T) {
	const timeout, ttl = 2 * time.Second, 5
	for _, door := range []string{"gRPC", "JSON"} {
		t.Run(door, func(t *testing.T) {
			besideEtcd(t, nil, func(t *testing.T, c *cluster.Cluster) bool {
				c.Start()
				m, term := c.Leader(), termOf(t, c)
				apply(t, m, 20_000, func(n int) clientv3.Op { return clientv3.OpPut(key(n), random(100)) })
				// By then the values are in the file.
				time.Sleep(6 * time.Second)
				quiet, err := clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, Logger: m.Client().GetLogger()})
				c.Must(err)
				defer quiet.Close()
				lease, err := quiet.Grant(t.Context(), ttl)
				c.Must(err)
				renewals, err := quiet.KeepAlive(t.Context(), lease.ID)
				c.Must(err)
				var isLost atomic.Bool
				go func() {
					for range renewals {
					}
					isLost.Store(true)
				}()
				put := func() error {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					_, err := quiet.Put(ctx, "quiet", "")
					return err
				}

				capacity := retrying(t, 2, 2*timeout, 2*timeout, slowWrite(m, door))
				var puts, failed int
				stop := repeat(200*time.Millisecond, func() {
					if puts++; put() != nil {
						failed++
					}
				})
				served := retrying(t, int(3*capacity*timeout.Seconds()), timeout, 15*time.Second, slowWrite(m, door))
				ended := time.Now()
				stop()
				for began := time.Now(); put() != nil || time.Since(began) > 200*time.Millisecond; began = time.Now() {
					if time.Since(ended) > time.Minute {
						break
					}
				}
				recovery, elections := since(ended), termOf(t, c)-term
				t.Logf("%.1f of %.1f responses a second; %d of %d quiet puts failed; lease lost: %t; %d elections; normal after %s",
					served, capacity, failed, puts, isLost.Load(), elections, recovery)
				return 2*served >= capacity && failed == 0 && !isLost.Load() && elections == 0 && recovery < 5*time.Second
			})
		})
	}
}
