package judge

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// goClient is a client of etcd's own library, with its default settings.
type goClient struct {
	*actor
	client  *clientv3.Client
	lease   clientv3.LeaseID
	session *concurrency.Session
}

func connectGo(c *actor, urls []string, lease int64) (library, error) {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		return &counted{Conn: connection, tally: c.tally}, err
	}
	settings := clientv3.Config{Endpoints: urls, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}}
	if c.play.HasLogin {
		settings.Username, settings.Password = user, password
	}
	client, err := clientv3.New(settings)
	if err != nil {
		return nil, err
	}
	c.play.t.Cleanup(func() { client.Close() })
	g := &goClient{actor: c, client: client, lease: clientv3.LeaseID(lease)}
	ctx, cancel := context.WithTimeout(c.play.t.Context(), setUpTimeout)
	defer cancel()
	if _, err := client.Get(ctx, c.key(0)); err != nil {
		return nil, err
	}
	if c.Verb == "lock" || c.Verb == "mutex" || c.Pace == "standby" {
		g.session, err = concurrency.NewSession(client, concurrency.WithLease(g.lease))
	}
	return g, err
}

func (g *goClient) call(ctx context.Context, number int) (err error) {
	client, rows := g.client, g.prefix+rowsFolder
	switch g.Verb {
	case "put":
		_, err = client.Put(ctx, g.key(number), random(g.Size))
	case "batch":
		var puts []clientv3.Op
		for n := range g.Count {
			puts = append(puts, clientv3.OpPut(g.key(number*g.Count+n), random(g.Size)))
		}
		_, err = client.Txn(ctx).Then(puts...).Commit()
	case "get":
		_, err = client.Get(ctx, g.key(number))
	case "list":
		_, err = client.Get(ctx, rows, clientv3.WithPrefix())
	case "keys":
		_, err = client.Get(ctx, rows, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	case "stream":
		var chunks clientv3.GetStreamChan
		if chunks, err = client.GetStream(ctx, rows, clientv3.WithPrefix()); err == nil {
			_, err = clientv3.GetStreamToGetResponse(chunks)
		}
	case "page":
		_, err = client.Get(ctx, g.row(number*g.Count), clientv3.WithRange(clientv3.GetPrefixRangeEnd(rows)), clientv3.WithLimit(int64(g.Count)))
	case "compare":
		err = g.compare(ctx, number)
	case "renew":
		_, err = client.KeepAliveOnce(ctx, g.lease)
	case "lock":
		err = g.lock(ctx, g.freeLock())
	case "mutex":
		err = g.lock(ctx, g.prefix+"mutex")
	case "login":
		_, err = client.Authenticate(ctx, user, password)
	case "compact":
		err = compact(ctx, client)
	case "campaign":
		err = concurrency.NewElection(g.session, g.prefix+"mutex").Campaign(ctx, "")
	case "lock-service":
		request := &v3lockpb.LockRequest{Name: []byte(g.prefix + "mutex"), Lease: int64(g.lease)}
		_, err = v3lockpb.NewLockClient(client.ActiveConnection()).Lock(ctx, request)
	default:
		panic("no such verb: " + g.Verb)
	}
	return err
}

func (g *goClient) lock(ctx context.Context, name string) error {
	mutex := concurrency.NewMutex(g.session, name)
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	return mutex.Unlock(ctx)
}

// compare makes each member read a row. It then waits until the slow member is at most `Behind` revisions behind.
func (g *goClient) compare(ctx context.Context, number int) error {
	// The step is a prime, so that rows which follow each other are on different pages.
	differs := clientv3.Compare(clientv3.Value(g.row(number*7919)), "!=", "")
	done, err := g.client.Txn(ctx).If(differs).Then(clientv3.OpPut(g.key(0), "")).Commit()
	for slow := g.play.cluster.Members[g.play.Condition.Member]; err == nil; time.Sleep(g.play.Condition.Delay.duration()) {
		var there *clientv3.GetResponse
		there, err = slow.Client().Get(ctx, "none", clientv3.WithSerializable())
		if err == nil && there.Header.Revision+int64(g.Behind) >= done.Header.Revision {
			break
		}
	}
	return err
}

// compact drops the whole history.
func compact(ctx context.Context, client *clientv3.Client) error {
	newest, err := client.Get(ctx, "none")
	if err == nil {
		_, err = client.Compact(ctx, newest.Header.Revision)
	}
	if errors.Is(err, rpctypes.ErrCompacted) {
		return nil
	}
	return err
}

// watch is a plain watch. With the verb `watch-leader` it requires a leader and starts again without one, as kube-apiserver does.
func (g *goClient) watch(ctx context.Context, event func(int)) error {
	if g.Verb == "watch-leader" {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	for next := int64(0); ; time.Sleep(retryPause) {
		err := errors.New("its channel was closed")
		for response := range g.client.Watch(ctx, g.key(0), clientv3.WithPrevKV(), clientv3.WithRev(next)) {
			if response.Err() != nil {
				err = response.Err()
			}
			for _, change := range response.Events {
				digits, _, _ := bytes.Cut(change.Kv.Value, []byte(" "))
				number, _ := strconv.Atoi(string(digits))
				event(number)
				next = change.Kv.ModRevision + 1
			}
		}
		if g.Verb != "watch-leader" || !errors.Is(err, rpctypes.ErrNoLeader) || ctx.Err() != nil {
			return err
		}
		g.tally.called(1, nil)
	}
}
