package compare

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"quorate/interop/harness/daemon"
)

// The lowest cost makes password hashing fast.
const cheapPasswords = "--bcrypt-cost=4"

// startUsers starts both servers with simple tokens.
func startUsers(t *testing.T) Pair { return single(t, cheapPasswords) }

// startAuth starts both servers with JWT tokens, if quorate has them. These contain the revision of the users and roles, so
// a token can be outdated.
func startAuth(t *testing.T) Pair {
	if !hasSignedTokens(t) {
		return startUsers(t)
	}
	return single(t, cheapPasswords, signedTokens(t, ""))
}

var signing struct {
	sync.Once
	missing bool
}

// hasSignedTokens is false as long as quorate refuses the flag for JWTs. Then nothing can be compared.
func hasSignedTokens(t *testing.T) bool {
	t.Helper()
	signing.Do(func() { signing.missing = daemon.Lacks(t, "--auth-token=jwt") })
	return !signing.missing
}

// signedTokens returns the flag for JWTs that both servers sign with the same secret.
func signedTokens(t *testing.T, options string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(secret), 0o600); err != nil {
		t.Fatal(err)
	}
	return "--auth-token=jwt,sign-method=HS256,priv-key=" + file + options
}

// Callers besides the users. A user's password is the user's name.
const (
	nobody   = ""
	stranger = "stranger"
	sleeper  = "sleeper"
)

// askedBy makes a request as a user. If authentication is on, the user logs in first. The caller `sleeper` uses a token
// from before the last change, which is one of roles.
func askedBy(user string, r Request) Request {
	r.Title = "as " + user + " "
	r.Talk = func(t *Target, r *Request) Response {
		ctx, cancel := t.context(r)
		defer cancel()
		var response Response
		if user != nobody {
			token, err := tokenOf(ctx, etcdserverpb.NewAuthClient(t.Conns[0]), user)
			// Without authentication, the request needs no token.
			if err != nil && status.Convert(err).Message() != string(notEnabled) {
				response.fail(err)
				return response
			}
			if err == nil {
				ctx = metadata.AppendToOutgoingContext(ctx, "token", token)
			}
		}
		reply := responseOf(describe(r.Method))
		if err := t.Conns[0].Invoke(ctx, r.Method, r.Messages[0], reply); err != nil {
			response.fail(err)
			return response
		}
		response.add(t, reply)
		return response
	}
	return r
}

func tokenOf(ctx context.Context, auth etcdserverpb.AuthClient, user string) (string, error) {
	name := user
	switch user {
	case forger:
		return "forged", nil
	case sleeper:
		name = "root"
	}
	response, err := auth.Authenticate(ctx, &etcdserverpb.AuthenticateRequest{Name: name, Password: name})
	if err != nil {
		return "", err
	}
	if user == sleeper {
		asRoot := metadata.AppendToOutgoingContext(ctx, "token", response.Token)
		if _, err := auth.RoleAdd(asRoot, &etcdserverpb.AuthRoleAddRequest{Name: sleeper}); err != nil {
			return "", err
		}
		if _, err := auth.RoleDelete(asRoot, &etcdserverpb.AuthRoleDeleteRequest{Role: sleeper}); err != nil {
			return "", err
		}
	}
	return response.Token, nil
}

// authDraws change users and roles at random. They change `root` only while authentication is off.
func authDraws() []draw {
	user := func(g *generator) string { return pick(g, "root", "ann", "ann", "bob", stranger) }
	role := func(g *generator) string { return pick(g, "root", "reader", "reader", "writer", "none") }
	key := func(g *generator) []byte { return b(pick(g, "a", "b")) }
	by := func(g *generator) string {
		if g.chance(85) {
			return "root"
		}
		return pick(g, nobody, "ann", "bob", stranger, forger, sleeper)
	}
	add := func(g *generator) *etcdserverpb.AuthUserAddRequest {
		name := pick(g, "root", "ann", "bob", "")
		// The user bob has no password.
		return &etcdserverpb.AuthUserAddRequest{Name: name, Password: name, Options: &authpb.UserAddOptions{NoPassword: name == "bob"}}
	}
	permission := func(g *generator) *etcdserverpb.AuthRoleGrantPermissionRequest {
		if g.chance(30) {
			return &etcdserverpb.AuthRoleGrantPermissionRequest{Name: role(g)}
		}
		return &etcdserverpb.AuthRoleGrantPermissionRequest{Name: role(g), Perm: &authpb.Permission{Key: key(g)}}
	}
	enable := ask(&etcdserverpb.AuthEnableRequest{})
	return []draw{
		{2, func(g *generator) Request { return askedBy(by(g), enable) }},
		{4, func(g *generator) Request {
			// These requests fulfil all conditions for switching authentication on.
			g.queue = append(g.queue, askedBy("root", ask(&etcdserverpb.AuthRoleAddRequest{Name: "root"})),
				askedBy("root", ask(&etcdserverpb.AuthUserGrantRoleRequest{User: "root", Role: "root"})), askedBy("root", enable))
			return askedBy("root", ask(&etcdserverpb.AuthUserAddRequest{Name: "root", Password: "root"}))
		}},
		{4, func(g *generator) Request {
			// While authentication is on, `root` makes the changes and is not changed itself.
			g.queue = append(g.queue, askedBy("root", pick(g, ask(&etcdserverpb.AuthUserDeleteRequest{Name: "root"}),
				ask(&etcdserverpb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"}))), askedBy("root", enable))
			return askedBy(by(g), ask(&etcdserverpb.AuthDisableRequest{}))
		}},
		{2, func(g *generator) Request { return ask(&etcdserverpb.AuthStatusRequest{}) }},
		{4, func(g *generator) Request {
			return ask(&etcdserverpb.AuthenticateRequest{Name: user(g), Password: user(g)})
		}},
		{8, func(g *generator) Request { return askedBy(by(g), ask(add(g))) }},
		{2, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthUserGetRequest{Name: user(g)}))
		}},
		{2, func(g *generator) Request { return askedBy(by(g), ask(&etcdserverpb.AuthUserListRequest{})) }},
		{8, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthUserDeleteRequest{Name: user(g)}))
		}},
		{2, func(g *generator) Request {
			name := user(g)
			return askedBy(by(g), ask(&etcdserverpb.AuthUserChangePasswordRequest{Name: name, Password: name}))
		}},
		{8, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthUserGrantRoleRequest{User: user(g), Role: role(g)}))
		}},
		{3, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthUserRevokeRoleRequest{Name: user(g), Role: role(g)}))
		}},
		{5, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthRoleAddRequest{Name: pick(g, "root", "reader", "writer", "")}))
		}},
		{2, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthRoleGetRequest{Role: role(g)}))
		}},
		{2, func(g *generator) Request { return askedBy(by(g), ask(&etcdserverpb.AuthRoleListRequest{})) }},
		{2, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthRoleDeleteRequest{Role: role(g)}))
		}},
		{4, func(g *generator) Request { return askedBy(by(g), ask(permission(g))) }},
		{3, func(g *generator) Request {
			return askedBy(by(g), ask(&etcdserverpb.AuthRoleRevokePermissionRequest{Role: role(g), Key: key(g)}))
		}},
		{25, func(g *generator) Request {
			return askedBy(pick(g, nobody, "ann", "ann", "ann", "bob", forger, sleeper), ask(get(string(key(g)), "")))
		}},
	}
}
