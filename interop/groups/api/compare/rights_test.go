package compare

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// The kinds of tokens share the requests. On a busy machine, a run ends earlier.
const (
	rightsShort, rightsFull           = 20_000, 400_000
	rightsLimitShort, rightsLimitFull = 20 * time.Second, 20 * time.Minute
	// rightsMin is how often each verdict must occur, even on a busy machine.
	rightsMin = 1
)

// petitioner draws requests of users whose rights change all the time. The password of each user is the user's name.
type petitioner struct {
	*generator
	m *rights
}

// TestGeneratedRights sends requests of random users to both servers. A model (rights.go) judges each request and each
// response.
func TestGeneratedRights(t *testing.T) {
	t.Parallel()
	seed := number(t, "QUORATE_COMPARE_SEED", 1)
	count, limit := int64(rightsShort), rightsLimitShort
	if full() {
		count, limit = rightsFull, rightsLimitFull
	}
	count = number(t, "QUORATE_COMPARE_COUNT", count)
	t.Logf("QUORATE_COMPARE_SEED=%d", seed)
	var mutex sync.Mutex
	total := map[verdict]int{}
	kinds := []phase{{name: "simple", start: startUsers}, {name: "signed", start: startAuth}}
	if !hasSignedTokens(t) {
		t.Log("quorate refuses --auth-token=jwt")
		kinds = kinds[:1]
	}
	t.Run("tokens", func(t *testing.T) {
		for _, kind := range kinds {
			t.Run(kind.name, func(t *testing.T) {
				t.Parallel()
				verdicts := kind.petition(t, kind.name == "signed", seed, int(count)/len(kinds), limit)
				mutex.Lock()
				defer mutex.Unlock()
				for each, times := range verdicts {
					total[each] += times
				}
			})
		}
	})
	for _, each := range []verdict{allowed, denied, unnamed, invalidToken, outdated, loginFailed} {
		t.Logf("%7d %q", total[each], string(each))
		if total[each] < rightsMin && !t.Failed() && (each != outdated || hasSignedTokens(t)) {
			t.Errorf("only %d requests had the verdict %q", total[each], string(each))
		}
	}
}

// petition sends requests until there are enough or the time is over. It returns how often each verdict occurred.
func (p phase) petition(t *testing.T, signedTokens bool, seed int64, count int, limit time.Duration) map[verdict]int {
	pair := p.start(t)
	g := petitioner{newGenerator(seedOf(seed, "rights "+p.name)), newRights(signedTokens)}
	g.queue = authSetup()
	for _, target := range pair {
		target.tokens[forger] = "forgedforgedforg.1"
	}
	g.m.tickets[forger] = &ticket{withdrawn: true}
	verdicts, tally, began := map[verdict]int{}, newTally(), time.Now()
	var asked []Request
	for len(asked) < count && time.Since(began) < limit {
		asked = append(asked, g.next())
		r := &asked[len(asked)-1]
		expected := g.m.judge(r.As, r.Messages[0])
		v := askBoth(pair, r, tally)
		if v.Differs || silent(&v.Theirs) || silent(&v.Ours) {
			t.Errorf("QUORATE_COMPARE_SEED=%d: request %d with %s tokens\n%s", seed, len(asked)-1, p.name, explain(asked, v))
			p.reduce(t, asked)
			break
		}
		verdicts[expected]++
		if wrong := g.m.check(r, expected, &v.Theirs); wrong != "" {
			t.Errorf("QUORATE_COMPARE_SEED=%d: request %d with %s tokens: %s\n%s", seed, len(asked)-1, p.name, wrong, explain(asked, v))
			break
		}
		g.observe(r, &v.Theirs)
		g.learn(r, &v.Theirs)
	}
	t.Logf("%s tokens: %d requests in %.1f s, %d revisions of users and roles", p.name, len(asked), time.Since(began).Seconds(), g.m.revision)
	return verdicts
}

// authSetup creates users and roles, and switches authentication on.
func authSetup() []Request {
	list := asks(addUser("root", "root"), addRole("root"), grantRole("root", "root"), addRole("r1"), addRole("r2"), addRole("r3"))
	for number, user := range []string{"ann", "ben", "eve"} {
		list = append(list, asks(addUser(user, user), grantRole(user, fmt.Sprint("r", number+1)))...)
	}
	return append(list, asks(permit("r1", readWrite, "a", "c"), permit("r1", readOnly, "dir/", "dir0"), permit("r2", writeOnly, "b", "e"), permit("r2", readOnly, "c", ""),
		permit("r3", readWrite, "dir/2", "\x00"), enable)...)
}

// next returns the next request. Usually a user logs in again first if the token has become useless.
func (g *petitioner) next() Request {
	if len(g.queue) > 0 {
		first := g.queue[0]
		g.queue = g.queue[1:]
		return first
	}
	by := pick(g.generator, "root", "ann", "ann", "ann", "ben", "ben", "eve", "eve")
	if g.chance(10) {
		by = pick(g.generator, "", "", forger, "zoe")
	} else if g.m.users[by] == nil && g.chance(80) {
		by = "root"
	}
	r := g.petition(&by)
	if known := g.m.tickets[by]; known != nil && known.superseded {
		g.queue = nil
		return login(by, by, by)
	}
	r.As, r.OthersAs = by, "root"
	for number := range g.queue {
		g.queue[number].As = by
	}
	if described := describe(r.Method); r.Talk == nil && !described.IsStreamingServer() && g.chance(12) {
		r = r.throughGateway()
	}
	if by == "" || by == forger || !g.useless(by) || g.chance(25) {
		return r
	}
	g.queue = append([]Request{r}, g.queue...)
	return login(by, by, by)
}

func (g *petitioner) useless(login string) bool {
	known := g.m.tickets[login]
	return known == nil || known.withdrawn || (g.m.signed && known.revision < g.m.revision)
}

// petition draws a request, and sometimes another user for it.
func (g *petitioner) petition(by *string) Request {
	switch draw := g.rng.Intn(1000); {
	case draw < 700:
		return g.generator.next(kvDraws[:5])
	case draw < 720:
		return keepAlive(g.lease())
	case draw < 850:
		// All draws of leases except renewals, which would have several messages.
		return g.generator.next(slices.Concat(leaseDraws[:2], leaseDraws[3:]))
	case draw < 853 && !g.useless("root"):
		return g.watch()
	case draw < 900:
		return ask(pick[proto.Message](g.generator, &etcdserverpb.StatusRequest{}, &etcdserverpb.MemberListRequest{}, &etcdserverpb.AlarmRequest{},
			alarm(disarm, ownID, noSpace), &etcdserverpb.HashKVRequest{}, &etcdserverpb.MemberPromoteRequest{ID: 5}, &etcdserverpb.MoveLeaderRequest{TargetID: 5},
			downgrade(etcdserverpb.DowngradeRequest_VALIDATE, "3.6"), compact(max(1, g.revision-100))))
	case draw < 960:
		return ask(pick[proto.Message](g.generator, authStatus, authStatus, users, roles, seeUser(g.user()), seeUser(*by), seeRole(g.role())))
	case draw < 970:
		name := g.user()
		return ask(&etcdserverpb.AuthenticateRequest{Name: name, Password: pick(g.generator, name, "wrong")})
	}
	if !g.chance(12) {
		*by = "root"
	}
	return g.change()
}

// watch draws a watch, during which `root` changes two keys.
func (g *petitioner) watch() Request {
	created := g.watchMessage()
	if message := created.(*etcdserverpb.WatchRequest).GetCreateRequest(); message.StartRevision < 0 {
		message.StartRevision = 0
	}
	return watch(created, put(g.key(), "watched"), put(g.key(), "watched"))
}

func (g *petitioner) user() string { return pick(g.generator, "ann", "ben", "eve", "zoe", "root") }

func (g *petitioner) role() string { return pick(g.generator, "r1", "r2", "r3", "r4", "root") }

// change draws a change of users and roles. Most changes give rights, so that these do not run out.
func (g *petitioner) change() Request {
	switch draw := g.rng.Intn(100); {
	case draw < 30:
		key := g.key()
		return ask(permit(g.role(), pick(g.generator, readOnly, writeOnly, readWrite), key, g.end(key)))
	case draw < 45:
		role := g.role()
		if its := g.m.roles[role]; len(its) > 0 && g.chance(80) {
			one := its[g.rng.Intn(len(its))]
			return ask(forbid(role, one.key, one.end))
		}
		return ask(forbid(role, g.key(), ""))
	case draw < 62:
		return ask(grantRole(g.user(), g.role()))
	case draw < 70:
		return ask(revokeRole(g.user(), g.role()))
	case draw < 80:
		return g.addition()
	case draw < 84:
		return ask(dropUser(g.user()))
	case draw < 88:
		name := g.user()
		return ask(newPassword(name, name))
	case draw < 94:
		return ask(addRole(g.role()))
	case draw < 97:
		return ask(dropRole(g.role()))
	case draw < 98:
		return ask(enable)
	}
	g.queue = append(g.queue, ask(authStatus), ask(enable))
	return ask(disable)
}

// addition adds a user, usually one that does not exist, and gives it a role.
func (g *petitioner) addition() Request {
	name := g.user()
	for range 3 {
		if g.m.users[name] != nil {
			name = g.user()
		}
	}
	g.queue = append(g.queue, ask(grantRole(name, g.role())))
	return ask(addUser(name, name))
}

// learn applies a successful request to the model.
func (g *petitioner) learn(r *Request, response *Response) {
	if r.Method == watchMethod {
		for _, message := range r.Messages[1:] {
			if wrote, ok := message.(*etcdserverpb.PutRequest); ok && len(wrote.Key) > 0 {
				g.m.stored(wrote)
			}
		}
	}
	if response.Code != codes.OK || response.Last == nil {
		return
	}
	if asked, ok := r.Messages[0].(*etcdserverpb.AuthenticateRequest); ok && r.Learn != nil {
		g.m.tickets[asked.Name] = &ticket{user: asked.Name, revision: g.m.revision}
		return
	}
	g.m.apply(r.Messages[0], response.Last)
}

// earlier are errors of requests that etcd refuses before it examines the caller's rights.
var earlier = []string{
	"etcdserver: key is not provided", "etcdserver: invalid sort option", "etcdserver: value is provided", "etcdserver: lease is provided",
	"etcdserver: too many operations in txn request", "etcdserver: duplicate key given in txn request", "etcdserver: key not found",
	"RangeStream does not support custom sort orders", "RangeStream does not support revision filters",
}

// check compares a response with the verdict of the model. It returns what is wrong.
func (m *rights) check(r *Request, expected verdict, response *Response) string {
	got := response.Text
	if len(response.Reasons) > 0 {
		got = withoutCode(response.Reasons[0])
	}
	switch {
	case expected == either:
	case expected != allowed && got != string(expected) && !slices.Contains(earlier, got):
		return fmt.Sprintf("the model expects %q", string(expected))
	case expected == allowed && slices.Contains([]verdict{denied, unnamed, invalidToken, outdated}, verdict(got)):
		return "the model expects that the caller has the right"
	}
	if told, ok := response.Last.(*etcdserverpb.AuthStatusResponse); ok && (told.AuthRevision != m.revision || told.Enabled != m.enabled) {
		return fmt.Sprintf("the model expects revision %d, enabled %t", m.revision, m.enabled)
	}
	for _, message := range response.Messages {
		if refused := m.visible(r.As, message); refused != allowed {
			return fmt.Sprintf("the response shows a key that the caller must not see: %s", string(refused))
		}
	}
	return ""
}
