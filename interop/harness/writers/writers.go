// Package writers puts load on a server that will be killed, and records the acknowledged writes.
//
// Each writer puts one key after the other, waits for each response, and stops at its first error. No key is used
// twice, and the value follows from the key. So the state after a crash can be checked without further records: each
// acknowledged put must be there with its value and revision. Of the other puts, only the one that each writer had in
// flight may be there, and it must be complete.
package writers

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// putTimeout is far longer than a put. If a put exceeds it, the put counts as failed and its writer stops.
const putTimeout = 10 * time.Second

// Ack is an acknowledged put with its revision.
type Ack struct {
	Key      string
	Revision int64
}

// Options configure a load.
type Options struct {
	Endpoint   string
	Prefix     string // keys are PREFIX/WRITER/NUMBER
	Writers    int
	ValueBytes int
	// PerConnection is the number of writers that share an HTTP/2 connection.
	PerConnection int
}

// Load is a running load.
type Load struct {
	acks  [][]Ack
	ended sync.WaitGroup
	// Running is closed once every writer has got an acknowledgement. From then on a kill interrupts all of them.
	Running chan struct{}
	// FirstError is the error that stopped the first writer.
	FirstError atomic.Pointer[error]
}

// Connect creates a client that does not log and does not wait for the connection.
func Connect(endpoint string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
}

// Value returns the value of a key: printable text of the given length, different for each key.
func Value(key string, length int) string {
	sum := sha256.Sum256([]byte(key))
	text := hex.EncodeToString(sum[:])
	return strings.Repeat(text, length/len(text)+1)[:length]
}

// Key returns the key of a put. Its numbers have leading zeros, so keys sort in the order in which they are put.
func Key(prefix string, writer, number int) string {
	return fmt.Sprintf("%s/%03d/%07d", prefix, writer, number)
}

// Start starts the writers. They run until the server fails them or the context ends.
func Start(ctx context.Context, options Options) (*Load, error) {
	load := &Load{acks: make([][]Ack, options.Writers), Running: make(chan struct{})}
	var waiting atomic.Int64
	waiting.Store(int64(options.Writers))
	var client *clientv3.Client
	for writer := range options.Writers {
		if writer%options.PerConnection == 0 {
			connected, err := Connect(options.Endpoint)
			if err != nil {
				return nil, err
			}
			client = connected
			context.AfterFunc(ctx, func() { connected.Close() })
		}
		load.ended.Add(1)
		go func(client *clientv3.Client) {
			defer load.ended.Done()
			for number := 0; ; number++ {
				key := Key(options.Prefix, writer, number)
				putCtx, cancel := context.WithTimeout(ctx, putTimeout)
				response, err := client.Put(putCtx, key, Value(key, options.ValueBytes))
				cancel()
				if err != nil {
					load.FirstError.CompareAndSwap(nil, &err)
					return
				}
				load.acks[writer] = append(load.acks[writer], Ack{key, response.Header.Revision})
				if number == 0 && waiting.Add(-1) == 0 {
					close(load.Running)
				}
			}
		}(client)
	}
	return load, nil
}

// Wait waits until all writers have stopped, and returns the acknowledged puts by writer.
func (load *Load) Wait() []Ack {
	load.ended.Wait()
	var all []Ack
	for _, acks := range load.acks {
		all = append(all, acks...)
	}
	return all
}
