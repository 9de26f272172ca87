package mixed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/interop/harness/cluster"
	"quorate/interop/harness/daemon"
)

// cheapPasswords makes password hashing fast.
const cheapPasswords = "--bcrypt-cost=4"

// Some of the users. The password of each is its name.
const (
	administrator = "root"
	// clerk may read and write the keys below "clerk/", and read "public".
	clerk = "clerk"
	// guest may only read "public".
	guest = "guest"
)

// users creates users and roles, each through another member, and switches authentication on.
func (s *steps) users() {
	s.t.Helper()
	s.c.Login(administrator, administrator)
	ctx, cancel := s.context()
	defer cancel()
	calls := []func(client *clientv3.Client) error{
		func(client *clientv3.Client) error {
			_, err := client.RoleAdd(ctx, administrator)
			return err
		},
	}
	for _, user := range []string{administrator, clerk, guest} {
		calls = append(calls, func(client *clientv3.Client) error {
			_, err := client.UserAdd(ctx, user, user)
			return err
		})
		if user != administrator {
			calls = append(calls, func(client *clientv3.Client) error {
				_, err := client.RoleAdd(ctx, user)
				return err
			}, func(client *clientv3.Client) error {
				_, err := client.RoleGrantPermission(ctx, user, "public", "", clientv3.PermissionType(authpb.Permission_READ))
				return err
			})
		}
		calls = append(calls, func(client *clientv3.Client) error {
			_, err := client.UserGrantRole(ctx, user, user)
			return err
		})
	}
	calls = append(calls, func(client *clientv3.Client) error {
		_, err := client.RoleGrantPermission(ctx, clerk, clerk+"/", clientv3.GetPrefixRangeEnd(clerk+"/"), clientv3.PermissionType(authpb.Permission_READWRITE))
		return err
	}, func(client *clientv3.Client) error {
		_, err := client.RoleGrantPermission(ctx, clerk, "b", "c", clientv3.PermissionType(authpb.Permission_READWRITE))
		return err
	}, func(client *clientv3.Client) error {
		_, err := client.Put(ctx, "public", "read me")
		return err
	}, func(client *clientv3.Client) error {
		_, err := client.AuthEnable(ctx)
		return err
	})
	for number, call := range calls {
		m := s.c.Members[number%len(s.c.Members)]
		s.must(call(m.Client()), "creating users and roles, step %d, through %s", number, m)
	}
	s.equalUsers()
}

// equalUsers checks that all members know the same users and roles, at the same revision of these.
func (s *steps) equalUsers() {
	s.t.Helper()
	var first string
	for _, m := range s.c.Members {
		s.c.Eventually(m.String()+" returns its users", func(ctx context.Context) error {
			status, err := m.Client().AuthStatus(ctx)
			if err != nil {
				return err
			}
			found := fmt.Sprintf("enabled %t, revision %d:", status.Enabled, status.AuthRevision)
			users, err := m.Client().UserList(ctx)
			if err != nil {
				return err
			}
			for _, user := range users.Users {
				its, err := m.Client().UserGet(ctx, user)
				if err != nil {
					return err
				}
				found += fmt.Sprintf(" %s %v", user, its.Roles)
			}
			roles, err := m.Client().RoleList(ctx)
			if err != nil {
				return err
			}
			for _, role := range roles.Roles {
				its, err := m.Client().RoleGet(ctx, role)
				if err != nil {
					return err
				}
				found += fmt.Sprintf(" %s %v", role, its.Perm)
			}
			if first == "" {
				first = found
			}
			if found != first {
				s.c.Must(fmt.Errorf("%s has %s\n%s has %s", s.c.Members[0], first, m, found))
			}
			return nil
		})
	}
}

// rights checks at each member what a user may do. Refused writes must change nothing at any member.
func (s *steps) rights(prefix string) {
	s.t.Helper()
	ctx, cancel := s.context()
	defer cancel()
	for _, m := range s.c.Members {
		own := clerk + "/" + prefix + "/" + m.Name
		byClerk, byGuest := m.As(s.t, clerk, clerk), m.As(s.t, guest, guest)
		_, err := byClerk.Put(ctx, own, "first")
		s.must(err, "put of %s through %s", clerk, m)
		got, err := byClerk.Get(ctx, "public")
		s.must(err, "get of %s through %s", clerk, m)
		if got.Count != 1 {
			s.t.Fatalf("%s returns %v", m, got)
		}
		lease, err := m.Client().Grant(ctx, 3600)
		s.must(err, "granting a lease through %s", m)
		_, err = m.Client().Put(ctx, "leased/"+prefix+"/"+m.Name, "x", clientv3.WithLease(lease.ID))
		s.must(err, "put with a lease through %s", m)

		// Members must judge each entry alike. Otherwise their data would differ from now on. This delete is empty, because its
		// end is before its key, but the put beside it is not. etcd searches the permissions for such a range in a balanced tree.
		// With the two that `clerk` has, it finds none if the end is "a", and the right one if the end is "bb".
		withEmptyDelete := func(end, value string) error {
			_, err := byClerk.Txn(ctx).Then(clientv3.OpPut(own, value), clientv3.OpDelete(own+"/none", clientv3.WithRange(end))).Commit()
			return err
		}
		s.must(withEmptyDelete("bb", "first"), "an empty delete through %s", m)
		before, err := m.Client().Get(ctx, own)
		s.must(err, "get through %s", m)
		for what, err := range map[string]error{
			"put of a guest":       func() error { _, err := byGuest.Put(ctx, own, "refused"); return err }(),
			"put of a public key":  func() error { _, err := byClerk.Put(ctx, "public", "refused"); return err }(),
			"delete of everything": func() error { _, err := byClerk.Delete(ctx, "", clientv3.WithPrefix()); return err }(),
			"transaction with two puts": func() error {
				_, err := byClerk.Txn(ctx).Then(clientv3.OpPut(own, "refused"), clientv3.OpPut("public", "refused")).Commit()
				return err
			}(),
			"transaction in a transaction": func() error {
				_, err := byClerk.Txn(ctx).Then(clientv3.OpTxn(nil, nil, []clientv3.Op{clientv3.OpPut("public", "refused")})).Commit()
				return err
			}(),
			"put with a lease of others": func() error { _, err := byClerk.Put(ctx, own, "refused", clientv3.WithLease(lease.ID)); return err }(),
			"revocation of a lease":      func() error { _, err := byClerk.Revoke(ctx, lease.ID); return err }(),
			"empty delete":               withEmptyDelete("a", "refused"),
			"compaction":                 func() error { _, err := byClerk.Compact(ctx, 1); return err }(),
			"new user":                   func() error { _, err := byClerk.UserAdd(ctx, "intruder", "x"); return err }(),
		} {
			if !errors.Is(err, rpctypes.ErrPermissionDenied) {
				s.t.Errorf("%s through %s: %v, expected %v", what, m, err, rpctypes.ErrPermissionDenied)
			}
		}
		for _, other := range s.c.Members {
			after, err := other.Client().Get(ctx, own)
			s.must(err, "get through %s", other)
			if after.Count != 1 || after.Kvs[0].ModRevision != before.Kvs[0].ModRevision {
				s.t.Fatalf("refused requests through %s have changed a key at %s: %v, before %v", m, other, after.Kvs, before.Kvs)
			}
		}
	}
}

// changes lets each member change users and roles, while the others have old tokens.
func (s *steps) changes(prefix string) {
	s.t.Helper()
	ctx, cancel := s.context()
	defer cancel()
	for number, m := range s.c.Members {
		user, other := prefix+"-"+m.Name, s.c.Members[(number+1)%len(s.c.Members)]
		_, err := m.Client().UserAdd(ctx, user, user)
		s.must(err, "adding a user through %s", m)
		_, err = other.Client().UserGrantRole(ctx, user, clerk)
		s.must(err, "granting a role through %s", other)
		key := clerk + "/by-" + user
		_, err = m.As(s.t, user, user).Put(ctx, key, "x")
		s.must(err, "put of the new user through %s", m)
		client := other.As(s.t, user, user)
		_, err = client.Put(ctx, key, "y")
		s.must(err, "put of the new user through %s", other)
		_, err = other.Client().UserRevokeRole(ctx, user, clerk)
		s.must(err, "revoking a role through %s", other)
		if _, err := client.Put(ctx, key, "z"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
			s.t.Errorf("put through %s after the role was revoked: %v, expected %v", other, err, rpctypes.ErrPermissionDenied)
		}
		_, err = m.Client().UserChangePassword(ctx, user, "new")
		s.must(err, "changing a password through %s", m)
		if _, err := m.As(s.t, user, user).Get(ctx, key); !errors.Is(err, rpctypes.ErrAuthFailed) {
			s.t.Errorf("login through %s with the old password: %v, expected %v", m, err, rpctypes.ErrAuthFailed)
		}
		if number > 0 {
			_, err = m.Client().UserDelete(ctx, user)
			s.must(err, "deleting a user through %s", m)
		}
	}
	s.equalUsers()
}

// expiry makes a member the leader, and grants a lease that expires soon. The leader revokes it as `root`. Members that
// judged the user of that entry otherwise would keep its key. The returned function checks that all have deleted it.
func (s *steps) expiry(leader *cluster.Member) (check func()) {
	s.t.Helper()
	s.c.MoveLeader(leader)
	ctx, cancel := s.context()
	defer cancel()
	key := "expires/" + leader.Name
	lease, err := leader.Client().Grant(ctx, 2)
	s.must(err, "granting a lease through %s", leader)
	_, err = leader.Client().Put(ctx, key, "x", clientv3.WithLease(lease.ID))
	s.must(err, "put with a lease through %s", leader)
	return func() {
		s.t.Helper()
		for _, m := range s.c.Members {
			s.c.Eventually(fmt.Sprintf("the key of a lease expires at %s, and %s leads", m, leader), func(ctx context.Context) error {
				got, err := m.Client().Get(ctx, key, clientv3.WithSerializable())
				if err == nil && got.Count != 0 {
					err = fmt.Errorf("it has %v", got.Kvs)
				}
				return err
			})
		}
	}
}

// join adds a member after a new login. A member that has joined does not know older simple tokens. If such a member leads,
// it refuses a promotion that another member passes on with one of these.
func (s *steps) join(kind cluster.Kind) *cluster.Member {
	s.t.Helper()
	s.c.Login(administrator, administrator)
	return s.c.Join(kind)
}

// Members of etcd and quorate serve one cluster with users. Whichever leads, each member must know the same users, and
// accept and refuse the same requests. That stays so after restarts, for members that join later, and in a snapshot.
func TestUsersInOneCluster(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, []string{cheapPasswords, "--snapshot-count", "100", "--snapshot-catchup-entries", "20"}, cluster.Quorate, cluster.Etcd37)
	c.Start()
	step := &steps{t: t, c: c}
	step.users()
	for _, leader := range c.Members {
		checkExpiry := step.expiry(leader)
		step.rights("led-by-" + leader.Name)
		step.changes("made-by-" + leader.Name)
		checkExpiry()
	}
	step.burst("burst")
	c.EqualHashes()

	// The members need several snapshots of their databases before they truncate their logs.
	for range 3 {
		fewPuts(step, 100)
		time.Sleep(300 * time.Millisecond)
	}
	// The leader sends its snapshot to each new member, which is of the other kind and leads next. The first member passes
	// the promotions on to the leader.
	for _, kind := range []cluster.Kind{cluster.Quorate, cluster.Etcd37} {
		joiner := step.join(kind)
		if !joiner.HasLogged(installedLine) {
			t.Errorf("%s was not brought up by a snapshot", joiner)
		}
		step.equalUsers()
		c.MoveLeader(joiner)
	}
	step.rights("joined")
	step.changes("joined")

	for _, m := range c.Members[:2] {
		c.Must(m.Kill())
		c.Must(m.Spawn())
		c.AwaitReady()
		step.equalUsers()
	}
	step.rights("restarted")
	c.EqualHashes()
	c.Stop()
	equalLogs(t, c.Members, 10)
}

// A token from one member is good at all others, so a client may go to another endpoint. Simple tokens come from the log,
// and JWTs are signed with the same key.
func TestTokensInOneCluster(t *testing.T) {
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("known to all members"), 0o600); err != nil {
		t.Fatal(err)
	}
	kinds := map[string]string{"simple": "--auth-token=simple", "signed": "--auth-token=jwt,sign-method=HS256,priv-key=" + secret}
	if daemon.Lacks(t, "--auth-token=jwt") {
		t.Log("quorate refuses --auth-token=jwt")
		delete(kinds, "signed")
	}
	for name, flag := range kinds {
		t.Run(name, func(t *testing.T) {
			c := cluster.New(t, []string{cheapPasswords, flag}, cluster.Etcd37, cluster.Quorate)
			c.Start()
			step := &steps{t: t, c: c}
			step.users()
			step.tokens()
			c.EqualHashes()
		})
	}
}

// tokens uses a token of each member at all members.
func (s *steps) tokens() {
	s.t.Helper()
	ctx, cancel := s.context()
	defer cancel()
	for _, issuer := range s.c.Members {
		response, err := issuer.Client().Authenticate(ctx, clerk, clerk)
		s.must(err, "login through %s", issuer)
		for _, m := range s.c.Members {
			// etcd refuses a token until it has applied the login. A linearizable read waits for that.
			_, err := m.Client().Get(ctx, "public")
			s.must(err, "get through %s", m)
			client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.ClientURL}, Token: response.Token, Logger: zap.NewNop()})
			s.c.Must(err)
			_, err = client.Put(ctx, clerk+"/"+issuer.Name, m.Name)
			s.must(err, "put through %s with a token of %s", m, issuer)
			if _, err := client.Put(ctx, "public", "refused"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
				s.t.Errorf("put through %s with a token of %s: %v, expected %v", m, issuer, err, rpctypes.ErrPermissionDenied)
			}
			s.c.Must(client.Close())
		}
	}
}

// Members of etcd with users are replaced one by one by quorate, and in the full form back again.
func TestMigrationWithUsers(t *testing.T) {
	c := cluster.New(t, []string{cheapPasswords}, cluster.Etcd37, cluster.Etcd37, cluster.Etcd37)
	c.Start()
	step := &steps{t: t, c: c}
	step.users()
	kinds := []cluster.Kind{cluster.Quorate}
	if full() {
		kinds = append(kinds, cluster.Etcd37)
	}
	for _, kind := range kinds {
		for _, old := range append([]*cluster.Member(nil), c.Members...) {
			replacement := step.join(kind)
			step.equalUsers()
			c.MoveLeader(replacement)
			c.Remove(old)
			step.rights("without-" + old.Name)
			c.EqualHashes()
		}
		step.changes("all-" + strings.ReplaceAll(kind.Name, " ", ""))
	}
	step.expiry(c.Members[0])()
	c.EqualHashes()
}
