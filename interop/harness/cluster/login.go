package cluster

import (
	"context"
	"errors"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

const authenticateMethod = "/etcdserverpb.Auth/Authenticate"

// login has the credentials of a client. The client logs in when the member asks for it, and repeats the call. That also
// happens if the token has become invalid, for example because the member was restarted. The credentials of clientv3
// would not do: with them, a client cannot be created while its member is dead.
type login struct {
	mutex                 sync.Mutex
	name, password, token string
}

// Login makes the clients of all members log in as this user, also those of members that join later. The user may be
// created afterwards: without authentication the clients need no token.
func (c *Cluster) Login(name, password string) {
	c.name, c.password = name, password
	for _, m := range c.Members {
		m.login.set(name, password)
	}
}

func (l *login) set(name, password string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.name, l.password, l.token = name, password, ""
}

// As returns a client of this member that logs in as another user. It is closed at the end of the test.
func (m *Member) As(t testing.TB, name, password string) *clientv3.Client {
	t.Helper()
	client := m.newClient(&login{name: name, password: password}, m.settings())
	t.Cleanup(func() { client.Close() })
	return client
}

func (l *login) options() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(l.call), grpc.WithChainStreamInterceptor(l.stream)}
}

func (l *login) call(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, options ...grpc.CallOption) error {
	identified, token := l.identified(ctx)
	err := call(identified, method, request, reply, conn, options...)
	if err == nil || method == authenticateMethod || !l.asked(err, token) {
		return err
	}
	l.mutex.Lock()
	credentials := &etcdserverpb.AuthenticateRequest{Name: l.name, Password: l.password}
	l.mutex.Unlock()
	response := &etcdserverpb.AuthenticateResponse{}
	if err := call(ctx, authenticateMethod, credentials, response, conn, options...); err != nil {
		return err
	}
	l.mutex.Lock()
	l.token = response.Token
	l.mutex.Unlock()
	identified, _ = l.identified(ctx)
	return call(identified, method, request, reply, conn, options...)
}

// stream uses the token of an earlier call. A watch is refused in its first response, so it could not be repeated here.
func (l *login) stream(ctx context.Context, kind *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	identified, _ := l.identified(ctx)
	return open(identified, kind, conn, method, options...)
}

// identified adds the token, if there is one, and also returns it.
func (l *login) identified(ctx context.Context) (context.Context, string) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.token == "" {
		return ctx, ""
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, l.token), l.token
}

// asked is true if the member wants a new token from a client that has credentials. `sent` is the token of the refused call.
func (l *login) asked(err error, sent string) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.name == "" {
		return false
	}
	// Without a token the name in the certificate counts. If that is empty, the member refuses the call as one of a user
	// without any rights.
	if sent == "" && errors.Is(rpctypes.Error(err), rpctypes.ErrPermissionDenied) {
		return true
	}
	for _, reason := range []error{rpctypes.ErrUserEmpty, rpctypes.ErrInvalidAuthToken, rpctypes.ErrAuthOldRevision} {
		if errors.Is(rpctypes.Error(err), reason) {
			return true
		}
	}
	return false
}
