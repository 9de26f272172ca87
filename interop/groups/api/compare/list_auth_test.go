package compare

import (
	"encoding/base64"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"
)

// authChosenMin is the minimum number of listed requests about users and their rights.
const authChosenMin = 600

// TestChosenAuthRequests sends listed requests about users, roles, tokens and rights. Each error that only exists with
// users must come up.
func TestChosenAuthRequests(t *testing.T) {
	t.Parallel()
	parts := []struct {
		name  string
		start func(t *testing.T) Pair
		lists [][]Request
	}{
		{"accounts", startUsers, [][]Request{listAccounts(), listPermissions(), listManyPermissions(), listRoot(), listPasswords()}},
		{"rights", startUsers, [][]Request{listAuthSetup(), listRights()}},
		{"watches", startUsers, [][]Request{listAuthSetup(), listWatchRights()}},
		{"tokens", startUsers, [][]Request{listAuthSetup(), listTokens(), listGateway()}},
		{"expiry", func(t *testing.T) Pair {
			return single(t, cheapPasswords, fmt.Sprint("--auth-token-ttl=", tokenTTLSecs))
		},
			[][]Request{listAuthSetup(), listExpiry()}},
		{"signed tokens", startAuth, [][]Request{listAuthSetup(), listSignedTokens()}},
		{"expiry of signed tokens", func(t *testing.T) Pair {
			return single(t, cheapPasswords, signedTokens(t, fmt.Sprintf(",ttl=%ds", tokenTTLSecs)))
		},
			[][]Request{listAuthSetup(), listExpiry()}},
	}
	// The last lines need JWTs.
	if !hasSignedTokens(t) {
		t.Log("quorate refuses --auth-token=jwt")
		parts = parts[:len(parts)-2]
	}
	tallies := make([]*Tally, len(parts))
	t.Run("lists", func(t *testing.T) {
		for number, part := range parts {
			tallies[number] = newTally()
			t.Run(part.name, func(t *testing.T) {
				t.Parallel()
				pair := part.start(t)
				for _, list := range part.lists {
					compareList(t, pair, list, tallies[number])
				}
			})
		}
	})
	total := newTally()
	for _, tally := range tallies {
		total.merge(tally)
	}
	t.Logf("%d requests", total.Requests)
	if t.Failed() {
		return
	}
	if total.Requests < authChosenMin {
		t.Errorf("the lists have %d requests, expected at least %d", total.Requests, authChosenMin)
	}
	for _, row := range rows {
		if onlyWithUsers(row) && total.Rows[row.name] == 0 && (row.text != string(outdated) || hasSignedTokens(t)) {
			t.Errorf("no request got %s", row.name)
		}
	}
	for _, method := range methodsOf() {
		if strings.HasPrefix(method, authService) && total.Methods[method] == 0 {
			t.Errorf("no request was made to %s", method)
		}
	}
}

// onlyWithUsers is true for the errors of users and roles. They stand between two others in etcd's list.
func onlyWithUsers(one row) bool {
	position := func(name string) int {
		return slices.IndexFunc(rows, func(each row) bool { return each.name == name })
	}
	at := position(one.name)
	return one.name == "auth.ErrNoPasswordUser" || (at >= position("ErrGRPCRootUserNotExist") && at <= position("ErrGRPCAuthOldRevision"))
}

// asksBy returns a request for each message, sent with the token of a login.
func asksBy(login string, messages ...proto.Message) []Request {
	list := asks(messages...)
	for number := range list {
		list[number].As = login
	}
	return list
}

// listAccounts tests users and roles without authentication.
func listAccounts() []Request {
	longest := strings.Repeat("x", 72)
	hashed := func(name, hash string) proto.Message {
		return &etcdserverpb.AuthUserChangePasswordRequest{Name: name, HashedPassword: hash}
	}
	return asks(
		authStatus, disable, enable, authenticate("ann", "ann"), authenticate("", ""), users, roles,
		// Names and passwords. A password is hashed before its user's name is examined.
		addUser("", "x"), addUser("", longest+"x"), addUser("ann", "ann"), addUser("ann", "other"), addSecretless("ann", ""), addSecretless("bob", ""),
		addSecretless("carl", "given"), addUser("dora", ""), addUser("emma", longest), addUser("fred", longest+"x"), addUser("ANN", "x"), addUser("ann ", "x"),
		addUser("ünï\x00", "ö"), &etcdserverpb.AuthUserAddRequest{Name: "gina", Password: "g", Options: &authpb.UserAddOptions{}},
		&etcdserverpb.AuthUserAddRequest{Name: "hugo", Password: "h", HashedPassword: "no base64"}, &etcdserverpb.AuthUserAddRequest{Name: "ida", HashedPassword: "&&"},
		users, authStatus, seeUser("ann"), seeUser("none"), seeUser(""),
		newPassword("ann", "new"), newPassword("none", "x"), newPassword("", "x"), newPassword("ann", ""), newPassword("ann", longest+"x"), newPassword("bob", "x"),
		hashed("ann", "no base64"), hashed("ann", "eA=="), hashed("ann", "eA"), hashed("bob", "no base64"), authStatus,
		// Roles.
		addRole(""), addRole("reader"), addRole("reader"), addRole("writer"), addRole("empty"), roles, seeRole("reader"), seeRole("none"), seeRole(""), seeRole("root"),
		grantRole("ann", "reader"), grantRole("ann", "reader"), grantRole("ann", "none"), grantRole("none", "reader"), grantRole("none", "none"), grantRole("", ""),
		grantRole("ann", "writer"), grantRole("ann", "empty"), grantRole("bob", "empty"), seeUser("ann"), authStatus,
		revokeRole("ann", "writer"), revokeRole("ann", "writer"), revokeRole("ann", "none"), revokeRole("none", "writer"), seeUser("ann"),
		// A role may be deleted while users have it.
		dropRole("none"), dropRole(""), dropRole("empty"), dropRole("empty"), seeUser("ann"), seeUser("bob"), roles, authStatus,
		// A user that is created again has no roles.
		dropUser("ann"), dropUser("ann"), dropUser(""), addUser("ann", "ann"), seeUser("ann"), grantRole("ann", "reader"), authStatus,
		// Authentication needs the user `root` with the role `root`. Other users may have that role before it exists.
		enable, addUser("root", "root"), enable, grantRole("root", "reader"), enable, grantRole("ann", "root"), revokeRole("ann", "root"), seeRole("root"),
		grantRole("root", "root"), seeUser("root"), addRole("root"), seeRole("root"), permit("root", readOnly, "a", ""), seeRole("root"), forbid("root", "a", ""),
		forbid("root", "a", ""), revokeRole("root", "root"), enable, dropRole("root"), grantRole("root", "root"), &etcdserverpb.StatusRequest{}, authStatus)
}

// listPermissions tests the permissions of a role: their ranges, their order, and what replaces what. Go sorts
// lists of more than twelve in another way, which can change the order of equal keys.
func listPermissions() []Request {
	list := asks(addRole("ranges"), &etcdserverpb.AuthRoleGrantPermissionRequest{Name: "ranges"}, &etcdserverpb.AuthRoleGrantPermissionRequest{},
		&etcdserverpb.AuthRoleGrantPermissionRequest{Name: "ranges", Perm: &authpb.Permission{}}, permit("none", readOnly, "a", ""), permit("none", readOnly, "", ""))
	for _, ends := range [][2]string{
		{"m", ""}, {"m", "p"}, {"m", "m"}, {"m", "a"}, {"m", "\x00"}, {"", ""}, {"", "a"}, {"", "\x00"}, {"\x00", "\x00"}, {"\x00", ""}, {"\x00", "\x00\x00"},
		{"\xff", "\x00"}, {"m\x00", "m"}, {"a", "m"}, {"z", "\x00\x00"},
	} {
		list = append(list, ask(permit("ranges", readOnly, ends[0], ends[1])))
	}
	return append(list, asks(seeRole("ranges"), authStatus,
		// Only the first permission with a key is compared with a new one.
		permit("ranges", writeOnly, "m", ""), permit("ranges", readWrite, "m", "p"), permit("ranges", readWrite, "m", "p"), seeRole("ranges"),
		permit("ranges", 7, "k", ""), permit("ranges", -1, "l", ""), seeRole("ranges"),
		forbid("ranges", "m", "o"), forbid("ranges", "m", "p"), forbid("ranges", "m", "p"), forbid("ranges", "", ""), forbid("none", "m", ""), forbid("ranges", "k", ""),
		seeRole("ranges"), authStatus, dropRole("ranges"), forbid("ranges", "m", ""))...)
}

// listManyPermissions gives a role many permissions with few different keys.
func listManyPermissions() []Request {
	list := asks(addRole("crowd"))
	for number := range 60 {
		key := "badc"[number*5/3%4]
		list = append(list, asks(permit("crowd", readWrite, string(key), fmt.Sprintf("z%02d", number)), seeRole("crowd"))...)
	}
	return append(list, ask(dropRole("crowd")))
}

// listRoot switches authentication on. After that, `root` must stay able to switch it off.
func listRoot() []Request {
	list := asks(addRole("root"), enable, enable, disable, authStatus, users, addUser("x", "x"), seeUser("ann"), seeUser(""))
	list = append(list, login("root", "root", "root"), login("ann", "ann", "ann"), login("wrong", "ann", "ANN"), login("none", "none", "none"), login("bob", "bob", ""),
		login("bob", "bob", "x"), login("nameless", "", ""))
	list = append(list, asksBy("root", enable, dropUser("root"), revokeRole("root", "root"), dropRole("root"), revokeRole("root", "reader"), revokeRole("root", "reader"),
		grantRole("root", "root"), permit("root", readOnly, "a", ""), newPassword("none", "x"), addUser("", "x"), users, roles, authStatus)...)
	list = append(list, asksBy("ann", enable, disable, users, roles, seeUser("ann"), seeUser("root"), seeUser("none"), seeUser(""), seeRole("reader"), seeRole("writer"),
		seeRole("root"), seeRole("none"), addUser("x", "x"), dropUser("ann"), newPassword("ann", "x"), grantRole("ann", "root"), revokeRole("ann", "reader"), addRole("x"),
		dropRole("reader"), permit("reader", readWrite, "a", ""), forbid("reader", "a", ""), authStatus)...)
	// A second administrator. Without the role, the user is an ordinary one again at once.
	list = append(list, asksBy("root", grantRole("ann", "root"))...)
	list = append(list, asksBy("ann", users, seeRole("root"), put("a", "1"), get("a", "\x00"), revokeRole("root", "root"), revokeRole("ann", "root"), users, get("a", ""))...)
	// A new password ends all sessions of the user, also the one in which it was set.
	list = append(list, asksBy("root", newPassword("root", "new"), users)...)
	list = append(list, login("root", "root", "root"), login("root", "root", "new"))
	list = append(list, asksBy("root", newPassword("root", "root"))...)
	list = append(list, login("root", "root", "root"))
	// Switching authentication off ends all sessions. Tokens are ignored until it is on again.
	list = append(list, asksBy("root", disable, disable, authStatus, users)...)
	list = append(list, asksBy("ann", users, put("a", "2"))...)
	list = append(list, ask(authenticate("root", "root")), ask(enable))
	return append(list, asksBy("ann", users, authStatus)...)
}

// hashOfA is a hash of the password "a".
const hashOfA = "$2a$04$9sUKtlDu2x.MYB/pYm8LC.3hfL5ndLRYOVy/9wUs9/AfC.CuMlni2"

// listPasswords tests which passwords match. bcrypt hashes up to 72 bytes: the password, a zero, and the password again.
func listPasswords() []Request {
	longest := strings.Repeat("x", 72)
	list := []Request{login("root", "root", "root")}
	for _, user := range []struct {
		name, password string
		tries          []string
	}{
		{"empty", "", []string{"", "x", "\x00"}},
		{"longest", longest, []string{longest, longest + "x", longest[1:], longest + strings.Repeat("y", 1000)}},
		{"short", "a", []string{"a", "A", "a\x00a", "a\x00b", "a\x00", ""}},
		{"zero", "a\x00b", []string{"a\x00b", "a", "a\x00", "ab"}},
		{"letters", "päss wörd", []string{"päss wörd", "pass word", "pa\u0308ss wo\u0308rd"}},
	} {
		list = append(list, ask(addUser(user.name, user.password)).by("root"))
		for _, password := range user.tries {
			list = append(list, ask(authenticate(user.name, password)))
		}
	}
	// A client may compute the hash itself, but only to change a password.
	list = append(list, ask(&etcdserverpb.AuthUserChangePasswordRequest{Name: "short", HashedPassword: base64.StdEncoding.EncodeToString(b(hashOfA)[:7])}).by("root"),
		ask(authenticate("short", "a")))
	change := &etcdserverpb.AuthUserChangePasswordRequest{Name: "short", HashedPassword: base64.StdEncoding.EncodeToString(b(hashOfA))}
	list = append(list, ask(change).by("root"), ask(authenticate("short", "a")), ask(newPassword("short", "")).by("root"), ask(authenticate("short", "")))
	return append(list, asksBy("root", newPassword("short", "a"), newPassword("short", longest+"x"))...)
}

// listAuthSetup creates users with different rights, and logs them in. `ann` may read and write some keys, `eve` none.
func listAuthSetup() []Request {
	list := asks(addUser("root", "root"), addRole("root"), grantRole("root", "root"), addUser("ann", "ann"), addUser("eve", "eve"), addSecretless("bob", ""),
		addRole("some"), addRole("more"), grantRole("ann", "some"), grantRole("ann", "more"), permit("some", readOnly, "b", ""), permit("some", writeOnly, "c", ""),
		permit("more", readWrite, "d", "f"), permit("more", readWrite, "f", "h"), permit("more", readOnly, "dir/", "dir0"), permit("some", readWrite, "door/", "door0"),
		grant(1, 6000), grant(2, 6100), grant(3, 6200), grant(4, 6300), attached("a", 1), attached("d", 1), attached("c", 2), attached("b", 4), put("e", "e"), put("f", "f"),
		put("dir/1", "1"), put("z", "z"), enable)
	return append(list, login("root", "root", "root"), login("ann", "ann", "ann"), login("eve", "eve", "eve"))
}

// listRights makes the same requests as different users, as `root` last.
func listRights() []Request {
	var list []Request
	for _, by := range []string{"ann", "eve", "nobody", forger, "root"} {
		if by == forger {
			list = append(list, forge())
		}
		for _, r := range slices.Concat(rightsToKeys(), rightsToServices(), rightsToLeases()) {
			list = append(list, r.by(by))
		}
		// Restores what the requests have changed.
		list = append(list, asksBy("root", grant(1, 6000), grant(2, 6100), grant(3, 6200), grant(4, 6300), attached("a", 1), attached("d", 1), attached("c", 2),
			attached("b", 4), put("e", "e"), put("f", "f"))...)
	}
	return list
}

// forge gives the forger a token that looks like a real one.
func forge() Request {
	return Request{Method: authService + "AuthStatus", Title: "a token is forged", Talk: func(t *Target, r *Request) Response {
		t.tokens[forger] = "forgedforgedforg.1"
		return Response{}
	}}
}

func rightsToKeys() []Request {
	withPair := func(key string) *etcdserverpb.PutRequest {
		return &etcdserverpb.PutRequest{Key: b(key), Value: b("v"), PrevKv: true}
	}
	plain := func(key, end string) *etcdserverpb.DeleteRangeRequest {
		return &etcdserverpb.DeleteRangeRequest{Key: b(key), RangeEnd: b(end)}
	}
	local := func(key string) *etcdserverpb.RangeRequest {
		return &etcdserverpb.RangeRequest{Key: b(key), Serializable: true}
	}
	then := func(inner ...proto.Message) *etcdserverpb.TxnRequest {
		return &etcdserverpb.TxnRequest{Success: ops(inner...)}
	}
	otherwise := func(inner ...proto.Message) *etcdserverpb.TxnRequest {
		return &etcdserverpb.TxnRequest{Failure: ops(inner...)}
	}
	comparing := func(key, end string) *etcdserverpb.TxnRequest {
		c := when(greater, key, version(0))
		c.RangeEnd = b(end)
		return &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{c}, Success: ops(get("b", "")), Failure: ops(get("e", ""))}
	}
	var list []Request
	for _, ends := range [][2]string{
		{"a", ""}, {"b", ""}, {"c", ""}, {"b", "c"}, {"b", "b\x00"}, {"b", "\x00"}, {"d", "f"}, {"d", "h"}, {"d", "i"}, {"e", "g"}, {"e", "e"}, {"b", "b"}, {"a", "a"}, {"g", "d"},
		{"c", "a"}, {"b", "a"}, {"dir/", "dir0"}, {"dir/1", ""}, {"dir", "dir0"}, {"\x00", "\x00"}, {"h", "\x00"}, {"", ""}, {"", "\x00"},
	} {
		list = append(list, ask(get(ends[0], ends[1])))
	}
	list = append(list, rangeStream(get("a", "")), rangeStream(get("d", "f")), rangeStream(get("d", "\x00")))
	list = append(list, asks(local("a"), local("b"), &etcdserverpb.RangeRequest{Key: b("a"), RangeEnd: b("z"), CountOnly: true}, &etcdserverpb.RangeRequest{Key: b("a"), Revision: 1 << 40},
		&etcdserverpb.RangeRequest{Key: b("b"), Revision: 1 << 40}, &etcdserverpb.RangeRequest{Key: b("a"), SortOrder: 9},
		// Puts. A previous pair needs the right to read, and a lease the right to write all its keys.
		put("a", "x"), put("b", "x"), put("c", "x"), withPair("c"), withPair("d"), put("", "x"), &etcdserverpb.PutRequest{Key: b("a"), IgnoreValue: true},
		&etcdserverpb.PutRequest{Key: b("none"), IgnoreValue: true}, &etcdserverpb.PutRequest{Key: b("e"), IgnoreValue: true},
		&etcdserverpb.PutRequest{Key: b("e"), Lease: 1}, &etcdserverpb.PutRequest{Key: b("e"), Lease: 2}, &etcdserverpb.PutRequest{Key: b("e"), Lease: 3},
		&etcdserverpb.PutRequest{Key: b("e"), Lease: 404}, &etcdserverpb.PutRequest{Key: b("a"), Lease: 404}, &etcdserverpb.PutRequest{Key: b("e"), IgnoreLease: true},
		// Deletes.
		plain("a", ""), plain("c", ""), del("c", ""), del("d", "f"), plain("c", "e"), plain("d", "i"), plain("g", "d"), plain("e", "a"), plain("z", "\x00"), del("e", "e"),
		put("e", "e"),
		// Transactions: compares, both branches, and nested ones.
		&etcdserverpb.TxnRequest{}, then(&etcdserverpb.TxnRequest{}), comparing("a", ""), comparing("b", ""), comparing("d", "f"), comparing("d", "i"), comparing("b", "a"),
		then(get("a", "")), then(get("b", "")), otherwise(get("a", "")), otherwise(get("b", "")), then(put("a", "x")), then(put("e", "x")), then(withPair("c")), then(withPair("e")),
		then(&etcdserverpb.PutRequest{Key: b("e"), Lease: 1}), then(&etcdserverpb.PutRequest{Key: b("e"), Lease: 2}), otherwise(&etcdserverpb.PutRequest{Key: b("e"), Lease: 1}),
		then(plain("c", "")), then(del("c", "")), then(plain("c", "e")), then(put("e", "x"), plain("g", "d")), then(put("e", "x"), put("a", "x")), get("e", ""),
		then(then(get("a", ""))), then(then(get("b", ""))), then(then(then(then(get("a", ""))))), then(then(then(then(get("b", ""))))), then(otherwise(then(put("a", "x")))),
		then(then(withPair("c"))), then(then(del("c", ""))), then(then(&etcdserverpb.PutRequest{Key: b("e"), Lease: 1})), then(then(comparing("a", ""))), otherwise(then(put("a", "x"))),
		then(put("", "x")), &etcdserverpb.TxnRequest{Success: []*etcdserverpb.RequestOp{{}}}, compact(1), compact(1<<40))...)
	return list
}

func rightsToLeases() []Request {
	times := func(id int64) proto.Message { return &etcdserverpb.LeaseTimeToLiveRequest{ID: id} }
	list := asks(leases, remaining(1), remaining(2), remaining(3), remaining(4), remaining(404), times(1), times(404), grant(5, 5000), grant(1, 5000), grant(6, 9000000001))
	list = append(list, keepAlive(1), keepAlive(2), keepAlive(3), keepAlive(404), keepAlive(3, 1, 2), keepAlive())
	return append(list, asks(revoke(404), revoke(1), revoke(2), revoke(3), revoke(5), leases)...)
}

// rightsToServices has the requests to other services than KV and Lease. What they change is undone by the next one.
func rightsToServices() []Request {
	list := []Request{added(addedAlias, ask(&etcdserverpb.MemberAddRequest{PeerURLs: peers("http://127.0.0.1:1"), IsLearner: true}))}
	list = append(list, asks(&etcdserverpb.MemberRemoveRequest{ID: addedAlias}, &etcdserverpb.MemberListRequest{}, &etcdserverpb.MemberListRequest{Linearizable: true},
		&etcdserverpb.MemberAddRequest{PeerURLs: peers("x")}, &etcdserverpb.MemberAddRequest{PeerURLs: peers(advertisedPeer)}, &etcdserverpb.MemberRemoveRequest{ID: 5},
		&etcdserverpb.MemberUpdateRequest{ID: ownID, PeerURLs: peers(advertisedPeer)}, &etcdserverpb.MemberPromoteRequest{ID: 5}, &etcdserverpb.StatusRequest{},
		&etcdserverpb.AlarmRequest{}, alarm(raise, ownID, noSpace), put("e", "full"), put("a", "full"), alarm(disarm, ownID, noSpace), alarm(0, 5, corrupt),
		&etcdserverpb.DefragmentRequest{}, &etcdserverpb.HashRequest{}, &etcdserverpb.HashKVRequest{}, &etcdserverpb.HashKVRequest{Revision: 1 << 40},
		&etcdserverpb.MoveLeaderRequest{TargetID: 5}, downgrade(etcdserverpb.DowngradeRequest_VALIDATE, "3.6"), downgrade(etcdserverpb.DowngradeRequest_CANCEL, ""), downgrade(7, ""),
		&grpc_health_v1.HealthCheckRequest{}, authStatus, users, roles, seeUser("ann"), seeUser(""), seeRole("some"), seeRole("root"),
		addUser("x", "x"), grantRole("x", "some"), newPassword("x", "y"), revokeRole("x", "some"), dropUser("x"), addRole("x"), permit("x", readOnly, "a", ""), forbid("x", "a", ""),
		dropRole("x"), enable,
		// Locks and elections are keys: `ann` may write those below `door`.
		lock("door", 3), get("door/", "door0"), unlock("door/3"), lock("door", 1), unlock("door/1"), lock("post", 4), unlock("post/4"), unlock("a"), leader("post"),
		campaign("door", 3, "x"), leader("door"))...)
	list = append(list, observe("door"))
	proclaimed := leaderKey("door", "door/3", 1, 3)
	return append(list, append(asks(&v3electionpb.ProclaimRequest{Leader: proclaimed, Value: b("y")}, &v3electionpb.ResignRequest{Leader: proclaimed}, del("door/", "door0")),
		snapshot(), healthWatch(""))...)
}

// listWatchRights tests watches whose range is inside, across or outside of the permitted ones. `root` changes the keys.
func listWatchRights() []Request {
	list := []Request{forge()}
	add := func(by string, messages ...proto.Message) {
		r := watch(messages...).by(by)
		r.OthersAs = "root"
		list = append(list, r)
	}
	changes := []proto.Message{put("a", "1"), put("b", "2"), put("c", "3"), put("e", "4"), put("z", "5"), del("b", "")}
	for _, ends := range [][2]string{
		{"b", ""}, {"b", "\x00"}, {"b", "c"}, {"b", "b\x00"}, {"b", "b"}, {"b", "a"}, {"a", ""}, {"a", "\x00"}, {"", ""}, {"", "\x00"}, {"", "c"}, {"\x00", ""}, {"\x00", "\x00"},
		{"d", "f"}, {"d", "h"}, {"d", "i"}, {"g", "d"}, {"dir/", "dir0"}, {"dir", "dir0"}, {"dir/", "\x00"}, {"c", ""}, {"\xff", "\x00"},
	} {
		add("ann", append([]proto.Message{on(ends[0], ends[1])}, changes...)...)
	}
	for _, by := range []string{"root", "eve", "nobody", forger} {
		add(by, append([]proto.Message{on("b", ""), on("b", "\x00", withPrevious), on("", "")}, changes...)...)
	}
	// A refused watch does not end the others of its stream, and its id stays free.
	add("ann", on("b", "", as(7)), on("a", "", as(8)), on("b", "\x00", as(7)), put("b", "1"), on("e", "", as(8)), put("e", "1"), cancelWatch(7), put("b", "2"), on("a", ""), cancelWatch(8))
	add("ann", on("a", ""), cancelWatch(0), cancelWatch(-1), progress(), on("b", ""), put("b", "1"))
	// Earlier changes, and revisions that do not exist.
	add("ann", on("b", "", from(2)), on("b", "\x00", from(2)), on("a", "", from(2)), on("a", "", from(-1)), on("b", "", from(-1)), on("a", "", from(1<<40)), settle)
	// An open watch continues when the user loses the right, gets a new password or is deleted.
	add("ann", on("b", ""), put("b", "1"), forbid("some", "b", ""), put("b", "2"), on("b", ""), on("e", ""), permit("some", readOnly, "b", ""), on("b", ""), put("b", "3"))
	add("ann", on("b", ""), newPassword("ann", "ann"), put("b", "1"), on("b", ""), put("b", "2"))
	list = append(list, login("ann", "ann", "ann"))
	add("ann", on("b", ""), dropUser("ann"), put("b", "1"), on("b", ""), on("a", ""))
	list = append(list, asksBy("root", addUser("ann", "ann"), grantRole("ann", "some"))...)
	list = append(list, login("ann", "ann", "ann"))
	add("ann", on("b", ""), on("a", ""), disable, put("b", "1"), on("a", ""), put("a", "1"), enable, put("b", "2"), on("a", ""))
	return list
}

// listTokens tests tokens in all forms, and their headers.
func listTokens() []Request {
	var list []Request
	for _, token := range []string{
		"", " ", "x", ".", "a.1", "a.b", "a.b.c", "forgedforgedforg.1", "forgedforgedforg.01", "forgedforgedforg.-1", "forgedforgedforg.+1", "forgedforgedforg.18446744073709551616",
		"forgedforgedforg.1 ", "Bearer ", "Bearer", "Basic cm9vdDpyb290", "root:root", "ann", strings.Repeat(".", 4000), strings.Repeat("x", 4000) + ".1",
	} {
		list = append(list, ask(get("b", "")).with("token", token))
	}
	read := ask(get("b", "")).by("ann")
	for _, each := range []struct {
		title  string
		change func(token string) string
	}{
		{"Bearer", func(token string) string { return "Bearer " + token }},
		{"bearer", func(token string) string { return "bearer " + token }},
		{"Bearer twice", func(token string) string { return "Bearer Bearer " + token }},
		{"two spaces", func(token string) string { return "Bearer  " + token }},
		{"a leading zero", func(token string) string { return strings.Replace(token, ".", ".0", 1) }},
		{"another index", func(token string) string { return token[:len(token)-1] }},
		{"capitals", strings.ToUpper},
	} {
		list = append(list, read.changed(each.title, each.change))
		other := read.changed(each.title, each.change)
		other.TokenIn = "authorization"
		list = append(list, other)
	}
	// The header `token` counts, and its first value.
	list = append(list, read.with("authorization", "x"), read.with("token", "x"), ask(get("b", "")).with("token", "x", "authorization", "y"))
	authorized := read
	authorized.TokenIn = "authorization"
	list = append(list, authorized, authorized.with("token", "x"), authorized.with("authorization", "x"))
	// A token with the index of a future entry is examined when that entry has been applied. Until then the call waits.
	list = append(list, hasty(ask(get("b", "")).with("token", "forgedforgedforg.1000000")), hasty(ask(put("b", "")).with("token", "forgedforgedforg.18446744073709551615")))
	// Two sessions of a user are independent, and end together.
	list = append(list, login("ann", "ann", "ann"), login("ann too", "ann", "ann"), ask(get("b", "")).by("ann"), ask(get("b", "")).by("ann too"), ask(newPassword("ann", "x")).by("root"),
		ask(get("b", "")).by("ann"), ask(get("b", "")).by("ann too"), login("ann", "ann", "ann"), login("ann", "ann", "x"), ask(get("b", "")).by("ann"), ask(get("b", "")).by("ann too"))
	// The token of a deleted user does not come back with a user of that name.
	list = append(list, asksBy("root", dropUser("eve"), addUser("eve", "eve"))...)
	list = append(list, ask(authStatus).by("eve"), login("eve", "eve", "eve"), ask(authStatus).by("eve"), ask(newPassword("ann", "ann")).by("root"), login("ann", "ann", "ann"))
	for _, message := range []proto.Message{
		put("b", ""), del("b", ""), &etcdserverpb.TxnRequest{}, leases, grant(9, 900), revoke(9), remaining(1), &etcdserverpb.MemberListRequest{}, &etcdserverpb.StatusRequest{},
		&etcdserverpb.AlarmRequest{}, compact(1), &etcdserverpb.HashKVRequest{}, authStatus, users, enable, disable, lock("x", 1), unlock("x"), leader("x"), authenticate("ann", "ann"),
		&grpc_health_v1.HealthCheckRequest{}, &etcdserverpb.MemberPromoteRequest{ID: 5},
	} {
		list = append(list, ask(message).with("token", "x"), ask(message))
	}
	return list
}

// hastyTimeout is the time limit of a call that is not served.
const hastyTimeout = 300 * time.Millisecond

func hasty(r Request) Request {
	r.Title = "in a hurry: "
	r.Talk = func(t *Target, r *Request) Response {
		var response Response
		ctx, cancel := t.contextOf(r, hastyTimeout)
		defer cancel()
		reply := responseOf(describe(r.Method))
		if err := t.Conns[r.At].Invoke(ctx, r.Method, r.Messages[0], reply); err != nil {
			response.fail(err)
			if response.Code == codes.DeadlineExceeded {
				// Sometimes the server notices first. Its text depends on the moment.
				response.Text = "no response"
			}
			return response
		}
		response.add(t, reply)
		return response
	}
	return r
}

// listGateway makes requests through the JSON gateway.
func listGateway() []Request {
	var list []Request
	for _, by := range []string{"root", "ann", "eve", "nobody"} {
		for _, message := range []proto.Message{
			get("a", ""), get("b", ""), get("b", "\x00"), get("d", "h"), put("a", "x"), put("e", "x"), &etcdserverpb.PutRequest{Key: b("c"), PrevKv: true},
			&etcdserverpb.PutRequest{Key: b("e"), Lease: 1}, del("a", ""), del("c", ""), &etcdserverpb.TxnRequest{Success: ops(&etcdserverpb.TxnRequest{Success: ops(get("a", ""))})},
			&etcdserverpb.TxnRequest{Failure: ops(put("a", "x"))}, &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{when(equal, "a", version(0))}},
			&etcdserverpb.TxnRequest{Success: ops(&etcdserverpb.TxnRequest{Success: ops(&etcdserverpb.PutRequest{Key: b("c"), PrevKv: true})})}, compact(1), leases, remaining(1), remaining(2),
			&etcdserverpb.MemberListRequest{}, &etcdserverpb.StatusRequest{}, &etcdserverpb.AlarmRequest{}, alarm(disarm, ownID, noSpace), &etcdserverpb.HashKVRequest{},
			&etcdserverpb.DefragmentRequest{}, authStatus, users, roles, seeUser("ann"), seeUser("root"), seeRole("some"), seeRole("root"), addUser("x", "x"), dropUser("x"), addRole("x"),
			dropRole("x"), permit("some", readOnly, "b", ""), lock("door", 2), unlock("door/2"), leader("post"), authenticate("ann", "ann"), authenticate("ann", "x"),
		} {
			list = append(list, ask(message).by(by).throughGateway())
		}
		for _, ends := range [][2]string{{"b", ""}, {"b", "\x00"}, {"a", ""}, {"", ""}} {
			list = append(list, watch(on(ends[0], ends[1])).by(by).throughGateway())
		}
		list = append(list, keepAlive(1).by(by).throughGateway(), keepAlive(2).by(by).throughGateway())
	}
	read := ask(get("b", "")).by("ann").throughGateway()
	inHeader := func(r Request, header string) Request {
		r.TokenIn = header
		return r
	}
	bearer := func(token string) string { return "Bearer " + token }
	return append(list, read.changed("Bearer", bearer), inHeader(read, "Grpc-Metadata-Token"), inHeader(read.changed("Bearer", bearer), "Grpc-Metadata-Token"),
		inHeader(read, "Grpc-Metadata-Authorization"), inHeader(read, "Token"), read.with("Grpc-Metadata-Token", "x"),
		ask(get("b", "")).throughGateway().with("Authorization", "x"), ask(get("b", "")).throughGateway().with("Authorization", "Basic YW5uOmFubg=="),
		login("by gateway", "ann", "ann").throughGateway(), ask(get("b", "")).by("by gateway"))
}

// listSignedTokens tests JWTs. Each contains the revision of the users and roles at the time of the login. After a change
// of these, its user must log in again before it may use keys.
func listSignedTokens() []Request {
	everything := asks(get("b", ""), get("a", ""), put("e", "x"), del("e", ""), &etcdserverpb.TxnRequest{}, &etcdserverpb.TxnRequest{Success: ops(get("b", ""))},
		&etcdserverpb.TxnRequest{Success: ops(put("e", "x"))}, &etcdserverpb.TxnRequest{Success: ops(&etcdserverpb.TxnRequest{})}, leases, remaining(1), remaining(3), grant(9, 900), revoke(9),
		revoke(404), &etcdserverpb.MemberListRequest{}, &etcdserverpb.StatusRequest{}, &etcdserverpb.AlarmRequest{}, compact(1), &etcdserverpb.HashKVRequest{}, authStatus, users, seeUser("ann"),
		seeRole("some"), lock("door", 3), unlock("door/3"), leader("door"))
	everything = append(everything, keepAlive(1), keepAlive(3), watch(on("b", ""), on("a", "")), rangeStream(get("b", "")))
	var list []Request
	use := func(logins ...string) {
		for _, by := range logins {
			for _, r := range everything {
				list = append(list, r.by(by))
			}
		}
	}
	use("root", "ann")
	// The next change makes all tokens outdated, also the one of `root`.
	list = append(list, ask(addRole("later")).by("root"))
	use("root", "ann", "eve")
	// An outdated token stays valid for requests without keys, such as changes of roles. In etcd it even does so after
	// its user was deleted, but not here (interop/groups/api/http, TestASignedTokenEndsWithItsPasswordAndItsUser).
	list = append(list, asksBy("root", permit("later", readOnly, "a", ""), grantRole("ann", "later"))...)
	list = append(list, login("ann", "ann", "ann"), ask(get("a", "")).by("ann"), ask(dropUser("ann")).by("root"))
	everything = append(everything[:7:7], watch(on("b", ""), on("a", "")), rangeStream(get("b", "")))
	use("ann")
	list = append(list, asksBy("root", addUser("ann", "ann"), grantRole("ann", "some"))...)
	use("ann")
	list = append(list, login("root", "root", "root"), login("ann", "ann", "ann"))

	claims := func(name any, more map[string]any) func(revision uint64) map[string]any {
		return func(revision uint64) map[string]any {
			all := map[string]any{"username": name, "revision": revision, "exp": time.Now().Add(time.Hour).Unix()}
			maps.Copy(all, more)
			return all
		}
	}
	for _, r := range asks(get("b", ""), put("e", "x"), users, &etcdserverpb.MemberListRequest{}) {
		for _, token := range []struct {
			title, algorithm, key string
			claims                func(revision uint64) map[string]any
		}{
			{"of root", "HS256", secret, claims("root", nil)},
			{"of ann", "HS256", secret, claims("ann", nil)},
			{"of a missing user", "HS256", secret, claims("nobody", nil)},
			{"of an empty name", "HS256", secret, claims("", nil)},
			{"with another key", "HS256", "unknown", claims("root", nil)},
			{"with an empty key", "HS256", "", claims("root", nil)},
			{"with another algorithm", "HS512", secret, claims("root", nil)},
			{"without a signature", "none", "", claims("root", nil)},
			{"without a signature, said otherwise", "None", "", claims("root", nil)},
			{"of an old revision", "HS256", secret, claims("root", map[string]any{"revision": 1})},
			{"of revision 0", "HS256", secret, claims("root", map[string]any{"revision": 0})},
			{"of a future revision", "HS256", secret, claims("root", map[string]any{"revision": 1000})},
			{"of a broken revision", "HS256", secret, claims("root", map[string]any{"revision": 1000.5})},
			{"of the revision text", "HS256", secret, claims("root", map[string]any{"revision": "1000"})},
			{"of no revision", "HS256", secret, claims("root", map[string]any{"revision": nil})},
			{"of a numbered user", "HS256", secret, claims(7, nil)},
			{"of no user", "HS256", secret, claims(nil, nil)},
			{"that has expired", "HS256", secret, claims("root", map[string]any{"exp": 1000})},
			{"that never expires", "HS256", secret, claims("root", map[string]any{"exp": nil})},
			{"that expires at a text", "HS256", secret, claims("root", map[string]any{"exp": "never"})},
			{"that is not good yet", "HS256", secret, claims("root", map[string]any{"nbf": math.MaxInt32})},
			{"from the future", "HS256", secret, claims("root", map[string]any{"iat": math.MaxInt32})},
			{"for others", "HS256", secret, claims("root", map[string]any{"aud": "others", "iss": "me", "sub": 7})},
		} {
			list = append(list, claiming(token.title, token.algorithm, token.key, token.claims, r))
		}
	}
	read := ask(get("b", "")).by("ann")
	for _, each := range []struct {
		title  string
		change func(token string) string
	}{
		{"Bearer", func(token string) string { return "Bearer " + token }},
		{"a shorter signature", func(token string) string { return token[:len(token)-2] }},
		{"no signature", func(token string) string { return token[:strings.LastIndex(token, ".")+1] }},
		{"no third part", func(token string) string { return token[:strings.LastIndex(token, ".")] }},
		{"a fourth part", func(token string) string { return token + ".x" }},
		{"padding", func(token string) string { return token + "=" }},
		{"other claims", func(token string) string {
			parts := strings.Split(token, ".")
			parts[1] = base64.RawURLEncoding.EncodeToString([]byte(`{"exp":9999999999,"revision":1000,"username":"root"}`))
			return strings.Join(parts, ".")
		}},
	} {
		list = append(list, read.changed(each.title, each.change))
	}
	for _, token := range []string{"", "x", "forgedforgedforg.1", "a.b.c", "..", strings.Repeat(".", 4000)} {
		list = append(list, ask(get("b", "")).with("token", token))
	}
	return list
}

// listExpiry uses tokens until they expire. A simple token is renewed by each use, and a JWT is not.
func listExpiry() []Request {
	list := []Request{login("ann", "ann", "ann"), login("eve", "eve", "eve"), login("root", "root", "root"), ask(get("b", "")).by("ann"), ask(get("b", "")).by("eve")}
	// The watch goes on after the token of `ann` has expired, but she cannot create another one. `root` is active meanwhile.
	open := watch(on("b", ""), put("b", "1"), outlive, on("b", ""), on("e", ""), put("b", "2"), authenticate("root", "root"), put("b", "3")).by("ann")
	open.OthersAs = "root"
	return append(list, open, ask(get("b", "")).by("ann"), ask(get("b", "")).by("eve"), login("ann", "ann", "ann"), ask(get("b", "")).by("ann"))
}
