package compare

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"quorate/interop/harness/daemon"
)

// advisory is a published flaw of etcd. Its requests show the flaw, so they must be refused, by both servers alike. The
// sources are etcd's advisories: https://github.com/etcd-io/etcd/security/advisories/ID.
type advisory struct {
	id, flaw string
	refused  verdict
	requests []Request
}

// advisories need the users of listAuthSetup. They do not include the flaws of `etcd gateway` and `etcd grpc-proxy`, which
// quorate does not have. The comments name the seeded bugs that bring a flaw back. The group `flaws` checks that the tests then
// fail.
func advisories() []advisory {
	then := func(inner ...proto.Message) *etcdserverpb.TxnRequest {
		return &etcdserverpb.TxnRequest{Success: ops(inner...)}
	}
	nested := func(inner proto.Message, depth int) *etcdserverpb.TxnRequest {
		r := then(inner)
		for range depth {
			r = &etcdserverpb.TxnRequest{Success: ops(get("b", "")), Failure: ops(r)}
		}
		return r
	}
	compares := &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{when(equal, "a", value("v"))}}
	watchAll := watch(on("b", "\x00"), put("b", "seen"), put("z", "unseen")).by("ann")
	watchAll.OthersAs = "root"
	renewal := keepAlive(1)
	return []advisory{
		// Seeded bug: open-range-checked-as-one-key.
		{"GHSA-xg4h-6gfc-h4m8", "the right to read one key was enough to watch all keys after it", denied, []Request{watchAll}},
		// Seeded bug: nested-transactions-unchecked.
		{"GHSA-rfx7-8w68-q57q", "the operations of nested transactions were not examined", denied, asksBy("ann",
			nested(get("a", ""), 1), nested(put("a", "x"), 1), nested(del("a", ""), 1), nested(compares, 1), nested(get("a", ""), 4), nested(put("a", "x"), 4))},
		// Seeded bugs: previous-value-without-the-right-to-read, keys-attached-to-any-lease.
		{"GHSA-x35m-3gp4-4fh5", "a put in a transaction could read the previous value, and take part in any lease", denied, asksBy("ann",
			then(&etcdserverpb.PutRequest{Key: b("c"), PrevKv: true}), then(&etcdserverpb.PutRequest{Key: b("e"), Lease: 1}),
			nested(&etcdserverpb.PutRequest{Key: b("c"), PrevKv: true}, 2), nested(&etcdserverpb.PutRequest{Key: b("e"), Lease: 1}, 2))},
		// Seeded bug: names-of-lease-keys-unchecked.
		{"GHSA-3p4g-rcw5-8298", "everyone could read the names of the keys that a lease has", denied, asksBy("ann", remaining(1), leases)},
		// Seeded bug: calls-without-a-login.
		{"GHSA-q8m4-xhhv-38mg", "some calls needed no login", unnamed, append(asks(&etcdserverpb.MemberListRequest{}, &etcdserverpb.MemberListRequest{Linearizable: true},
			&etcdserverpb.StatusRequest{}, &etcdserverpb.AlarmRequest{}, alarm(raise, ownID, noSpace), alarm(disarm, ownID, noSpace), grant(99, 600), revoke(3), revoke(1), remaining(3),
			&etcdserverpb.LeaseTimeToLiveRequest{ID: 3}, leases, compact(1)), renewal)},
		// Seeded bug: administration-by-any-user.
		{"GHSA-q8m4-xhhv-38mg", "some calls were open to every user", denied, asksBy("ann", alarm(raise, ownID, noSpace), alarm(disarm, ownID, noSpace), compact(1), revoke(1))},
	}
}

func TestAdvisories(t *testing.T) {
	t.Parallel()
	pair, tally := startUsers(t), newTally()
	compareList(t, pair, listAuthSetup(), tally)
	for _, advisory := range advisories() {
		t.Run(advisory.id, func(t *testing.T) {
			t.Log(advisory.flaw)
			for number := range advisory.requests {
				requests := []Request{advisory.requests[number]}
				if r := requests[0]; r.Talk == nil && !describe(r.Method).IsStreamingServer() {
					requests = append(requests, r.throughGateway())
				}
				for _, r := range requests {
					v := askBoth(pair, &r, tally)
					got := v.Ours.Text
					if len(v.Ours.Reasons) > 0 {
						got = withoutCode(v.Ours.Reasons[0])
					}
					if v.Differs || got != string(advisory.refused) || strings.Contains(v.Ours.String(), "unseen") {
						t.Errorf("%s\netcd     %s\nquorate  %s", r.String(), v.Theirs.String(), v.Ours.String())
					}
				}
			}
		})
	}
}

// The cost of a transaction has to include nested ones (https://github.com/etcd-io/etcd/pull/22139). Otherwise they fill a
// database beyond its quota.
//
// Seeded bug: nested-puts-cost-nothing.
func TestNestedPutsCountForTheQuota(t *testing.T) {
	t.Parallel()
	pair := single(t, "--quota-backend-bytes=1")
	inner := &etcdserverpb.TxnRequest{Failure: ops(&etcdserverpb.TxnRequest{Success: ops(put("a", "x"))})}
	r := ask(&etcdserverpb.TxnRequest{Success: ops(get("b", ""), inner)})
	v := askBoth(pair, &r, newTally())
	if v.Differs || v.Ours.Code != codes.ResourceExhausted || v.Ours.Text != "etcdserver: mvcc: database space exceeded" {
		t.Errorf("%s\netcd     %s\nquorate  %s", r.String(), v.Theirs.String(), v.Ours.String())
	}
}

// Passwords and tokens may not be readable in the log of entries (GHSA-528j-9r78-wffx), in the log for operators, or in the
// debugging pages (GHSA-gmph-wf7j-9gcm).
//
// Seeded bug: passwords-in-proposals.
func TestSecretsAreNotWritten(t *testing.T) {
	t.Parallel()
	d := daemon.New(t)
	d.Flags = []string{cheapPasswords, "--log-level=debug"}
	d.Start(t)
	conn := daemon.Dial(t, d.Endpoint)
	server := newTarget("quorate", conn)
	const first, second, wrong = "correct horse", "battery staple", "wrong guess"
	for _, r := range append(asks(addUser("root", first), addRole("root"), grantRole("root", "root"), addUser("ann", first), newPassword("ann", second), enable),
		login("root", "root", first), login("ann", "ann", second), ask(newPassword("ann", first)).by("root"), login("ann", "ann", first),
		ask(put("a", "1")).by("root"), ask(put("a", "1")).by("root").throughGateway(), ask(authenticate("root", first)).throughGateway()) {
		if response := server.Ask(&r); response.Code != codes.OK {
			t.Fatalf("%s: %s", r.String(), response.String())
		}
	}
	for _, r := range []Request{ask(authenticate("root", wrong)), ask(get("a", "")).with("token", "forgedforgedforg.1")} {
		if response := server.Ask(&r); response.Code == codes.OK {
			t.Fatalf("%s: %s", r.String(), response.String())
		}
	}
	d.Stop(t)
	secrets := []string{first, second, wrong, server.tokens["root"], server.tokens["ann"], "forgedforgedforg.1"}
	files := 0
	search := func(file string) {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		files++
		for _, secret := range secrets {
			if bytes.Contains(content, []byte(secret)) {
				t.Errorf("%s contains %q", file, secret)
			}
		}
	}
	search(d.LogPath())
	if err := filepath.WalkDir(filepath.Dir(d.WALDir()), func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			search(path)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if files < 3 {
		t.Errorf("only %d files were searched", files)
	}
}

// A simple token is not signed. So it must be random, and nothing may follow from other tokens. etcd says so at each start:
// "simple token is not cryptographically signed".
//
// Seeded bug: tokens-easily-guessed.
func TestSimpleTokensAreRandom(t *testing.T) {
	t.Parallel()
	d := daemon.New(t)
	d.Flags = []string{cheapPasswords, "--unsafe-no-fsync"}
	d.Start(t)
	server := newTarget("quorate", daemon.Dial(t, d.Endpoint))
	for _, r := range listAuthSetup() {
		if response := server.Ask(&r); response.Code != codes.OK {
			t.Fatalf("%s: %s", r.String(), response.String())
		}
	}
	const logins, letters, length = 200, 52, 16
	seen, counts := map[string]bool{}, map[rune]int{}
	for range logins {
		r := login("ann", "ann", "ann")
		server.Ask(&r)
		prefix, _, _ := strings.Cut(server.tokens["ann"], ".")
		if len(prefix) != length || seen[prefix[:4]] && seen[prefix] {
			t.Fatalf("token %q after %d others", server.tokens["ann"], len(seen))
		}
		seen[prefix] = true
		for _, letter := range prefix {
			counts[letter]++
		}
	}
	// Each letter is expected about 61 times. These limits are more than five standard deviations away.
	const fewest, most = 20, 105
	if len(counts) != letters {
		t.Errorf("the tokens have %d different letters", len(counts))
	}
	for letter, count := range counts {
		if count < fewest || count > most {
			t.Errorf("%q occurs %d times in %d letters", letter, count, logins*length)
		}
	}
}

// The parser of JWTs split a token at every dot before it looked at it (CVE-2025-30204), so that a long one cost much
// memory. A server must refuse such tokens quickly, and go on.
//
// Seeded bug: none, because the flaw was in a library.
func TestManyLongTokens(t *testing.T) {
	t.Parallel()
	pair, tally := startAuth(t), newTally()
	compareList(t, pair, listAuthSetup(), tally)
	const calls, bytesEach, limit = 200, 7000, 10 * time.Second
	began := time.Now()
	for number, target := range pair {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		ctx = metadata.AppendToOutgoingContext(ctx, "token", strings.Repeat(".", bytesEach))
		for range calls {
			if _, err := etcdserverpb.NewKVClient(target.Conns[0]).Range(ctx, get("b", "")); err == nil || !strings.Contains(err.Error(), string(invalidToken)) {
				t.Fatalf("%s: %v", pair[number].Name, err)
			}
		}
		cancel()
	}
	t.Logf("%d tokens of %d bytes refused in %.1f s", 2*calls, bytesEach, time.Since(began).Seconds())
	compareList(t, pair, []Request{login("ann", "ann", "ann"), ask(get("b", "")).by("ann")}, tally)
}
