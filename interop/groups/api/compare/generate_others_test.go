package compare

import (
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"
)

func (g *generator) lease() int64 {
	if g.chance(4) {
		return pick(g, int64(-1), 0, 404)
	}
	return 1 + g.rng.Int63n(6)
}

// leaseDraws grant leases that do not expire during the run. Each has a different TTL, so that the order of expiry is
// the same on both servers.
var leaseDraws = []draw{
	{20, func(g *generator) Request {
		id := g.lease()
		ttl := 10_000 * (1 + max(id, 0))
		if g.chance(10) {
			ttl = pick(g, int64(9_000_000_001), 1<<62)
		}
		if id == 0 {
			// The lease is revoked at once, because later requests do not know its id.
			g.queue = append(g.queue, ask(remaining(chosenAlias)), ask(revoke(chosenAlias)))
			return chose(chosenAlias, ask(grant(0, 5000)))
		}
		return ask(grant(id, ttl))
	}},
	{9, func(g *generator) Request { return ask(revoke(g.lease())) }},
	{10, func(g *generator) Request {
		var ids []int64
		for range g.rng.Intn(4) {
			ids = append(ids, g.lease())
		}
		return keepAlive(ids...)
	}},
	{10, func(g *generator) Request {
		r := remaining(g.lease())
		r.Keys = g.chance(70)
		return ask(r)
	}},
	{6, func(g *generator) Request { return ask(leases) }},
	{20, func(g *generator) Request { return ask(attached(g.key(), g.lease())) }},
}

// lockDraws never let a call wait for another one, except within a single request: a known holder releases its lock
// first.
var lockDraws = []draw{
	{10, func(g *generator) Request {
		name, lease := pick(g, "lock1", "lock2", "lock3"), g.owner()
		taken := ask(lock(name, lease))
		if holder := g.holders[name]; holder != 0 && holder != lease {
			g.queue = append(g.queue, taken)
			taken = ask(unlock(fmt.Sprintf("%s/%x", name, holder)))
		}
		g.holders[name] = lease
		return taken
	}},
	{4, func(g *generator) Request {
		return ask(unlock(fmt.Sprintf("%s/%x", pick(g, "lock1", "lock2", "lock3"), g.owner())))
	}},
	{1, func(g *generator) Request { return ask(unlock("")) }},
	{8, func(g *generator) Request {
		name, lease := pick(g, "post1", "post2"), g.owner()
		taken := ask(campaign(name, lease, g.value()))
		if holder := g.leaders[name]; holder != 0 && holder != lease {
			g.queue = append(g.queue, taken)
			taken = ask(del(fmt.Sprintf("%s/%x", name, holder), ""))
		}
		g.leaders[name] = lease
		return taken
	}},
	{4, func(g *generator) Request {
		return ask(&v3electionpb.ProclaimRequest{Leader: g.leader(), Value: b(g.value())})
	}},
	{4, func(g *generator) Request { return ask(&v3electionpb.ResignRequest{Leader: g.leader()}) }},
	{4, func(g *generator) Request { return ask(leader(pick(g, "post1", "post2", "nobody"))) }},
	{2, func(g *generator) Request {
		// An observer gets a response only when the election has a leader.
		lease := int64(31)
		g.queue = append(g.queue, ask(campaign("seen", lease, g.value())), observe("seen"), ask(revoke(lease)))
		return ask(grant(lease, 5000))
	}},
	{1, waiting},
}

// owner returns a lease for a lock. Sometimes it does not exist, and the lock is refused.
func (g *generator) owner() int64 {
	if g.chance(5) {
		return pick(g, int64(404), -1)
	}
	return 1 + g.rng.Int63n(6)
}

func (g *generator) leader() *v3electionpb.LeaderKey {
	if g.chance(15) {
		return nil
	}
	name := pick(g, "post1", "post2")
	lease := g.leaders[name]
	if lease == 0 {
		// Without a lease id, the server would grant a lease of one minute.
		lease = 404
	}
	return leaderKey(name, fmt.Sprintf("%s/%x", name, lease), pick(g, 0, g.revision, max(0, g.revision-g.rng.Int63n(5))), lease)
}

// proclaimed campaigns, proclaims a value and resigns. The leader key comes from the first response.
func proclaimed(g *generator) Request {
	return Request{Method: "/v3electionpb.Election/Campaign", Title: "told: campaign, proclaim, observe, resign", Messages: []proto.Message{
		campaign("told", 33, g.value())}, Talk: func(t *Target, r *Request) Response {
		response := t.askAll(ask(grant(33, 4000)), ask(r.Messages[0]))
		won, ok := response.Last.(*v3electionpb.CampaignResponse)
		if !ok {
			return response
		}
		return t.continued(response, ask(&v3electionpb.ProclaimRequest{Leader: won.Leader, Value: b("proclaimed")}), observe("told"),
			ask(&v3electionpb.ResignRequest{Leader: won.Leader}), ask(&v3electionpb.ProclaimRequest{Leader: won.Leader}), ask(leader("told")), ask(revoke(33)))
	}}
}

// clusterDraws keep the quorum of the only member: new members are learners that never start.
var clusterDraws = []draw{
	{6, func(g *generator) Request { return ask(&etcdserverpb.MemberListRequest{Linearizable: g.chance(50)}) }},
	{9, func(g *generator) Request {
		urls := pick(g, g.fresh(), g.fresh(), g.fresh(), append(g.fresh(), g.fresh()...), peers(advertisedPeer), peers("nothing"), peers(), peers("http://h:1/p"))
		return added(addedAlias, ask(&etcdserverpb.MemberAddRequest{PeerURLs: urls, IsLearner: true}))
	}},
	{2, func(g *generator) Request {
		return ask(&etcdserverpb.MemberAddRequest{PeerURLs: pick(g, peers(advertisedPeer), peers("nothing"), peers())})
	}},
	{3, func(g *generator) Request { return ask(&etcdserverpb.MemberRemoveRequest{ID: g.member()}) }},
	{6, func(g *generator) Request { return ask(&etcdserverpb.MemberPromoteRequest{ID: g.member()}) }},
	{4, func(g *generator) Request {
		id := g.member()
		// Invalid URLs are left out: etcd accepts them, and then crashes.
		urls := pick(g, g.fresh(), peers(advertisedPeer))
		if id == ownID {
			urls = peers(advertisedPeer)
		}
		return ask(&etcdserverpb.MemberUpdateRequest{ID: id, PeerURLs: urls})
	}},
	{3, func(g *generator) Request { return ask(&etcdserverpb.MoveLeaderRequest{TargetID: g.member()}) }},
	{1, func(g *generator) Request { return ask(&etcdserverpb.MemberRemoveRequest{ID: ownID}) }},
}

// rareDraws take a second each.
var rareDraws = []draw{{1, twins}}

// fresh returns a new peer URL. The id of a member is a hash of its URL and of the second in which it was added.
func (g *generator) fresh() []string {
	g.urls++
	return peers(fmt.Sprintf("http://127.0.0.1:%d", g.urls))
}

// twins adds and removes a member repeatedly within one second, so that it gets the same id.
func twins(g *generator) Request {
	first, other := g.fresh(), g.fresh()
	add := &etcdserverpb.MemberAddRequest{PeerURLs: first, IsLearner: true}
	return Request{Method: "/etcdserverpb.Cluster/MemberAdd", Title: "again and again: ", Messages: []proto.Message{add},
		Talk: func(t *Target, r *Request) Response {
			now := time.Now()
			time.Sleep(now.Truncate(time.Second).Add(time.Second).Sub(now))
			response := t.askAll(ask(&etcdserverpb.MemberRemoveRequest{ID: addedAlias}), added(addedAlias, ask(add)),
				ask(&etcdserverpb.MemberUpdateRequest{ID: addedAlias, PeerURLs: other}))
			for range 10 {
				response = t.continued(response, ask(add))
			}
			return t.continued(response, ask(&etcdserverpb.MemberRemoveRequest{ID: addedAlias}), ask(add))
		}}
}

func (g *generator) member() uint64 { return pick(g, uint64(addedAlias), addedAlias, ownID, 5, 0) }

// maintenanceDraws are cheap, except for a few.
var maintenanceDraws = []draw{
	{12, func(g *generator) Request { return ask(&etcdserverpb.StatusRequest{}) }},
	{12, func(g *generator) Request {
		return ask(&etcdserverpb.HashKVRequest{Revision: pick(g, 0, g.anyRevision())})
	}},
	{5, func(g *generator) Request { return ask(&etcdserverpb.HashRequest{}) }},
	{3, func(g *generator) Request { return ask(&etcdserverpb.DefragmentRequest{}) }},
	{4, func(g *generator) Request { return snapshot() }},
	{12, func(g *generator) Request {
		return ask(downgrade(pick(g, etcdserverpb.DowngradeRequest_VALIDATE, etcdserverpb.DowngradeRequest_CANCEL, 7),
			pick(g, "3.6", "3.6.0", "3.5.0", "3.7", "3.8.1", "old", "", "3")))
	}},
	{2, func(g *generator) Request {
		return ask(downgrade(etcdserverpb.DowngradeRequest_ENABLE, pick(g, "3.5.0", "3.7", "old", "")))
	}},
	{4, func(g *generator) Request { return ask(&etcdserverpb.AlarmRequest{}) }},
	{4, alarmed},
	{6, func(g *generator) Request {
		return ask(&grpc_health_v1.HealthCheckRequest{Service: pick(g, "", "etcdserverpb.KV")})
	}},
	{4, func(g *generator) Request { return ask(&grpc_health_v1.HealthListRequest{}) }},
	{4, func(g *generator) Request { return healthWatch(pick(g, "", "etcdserverpb.KV")) }},
	{4, func(g *generator) Request { return badVersion(g.putMessage()) }},
}

// alarmed raises an alarm, makes some requests, and clears the alarm.
func alarmed(g *generator) Request {
	kind, member := pick(g, noSpace, corrupt), uint64(ownID)
	if kind == noSpace {
		// A Quorate member would clear such an alarm in its own name after two seconds.
		member = 0
	}
	for range 5 + g.rng.Intn(10) {
		g.queue = append(g.queue, g.drawn(pick(g, kvDraws, kvDraws, leaseDraws)))
	}
	g.queue = append(g.queue, ask(&etcdserverpb.AlarmRequest{}), ask(alarm(disarm, member, kind)))
	return ask(alarm(raise, member, kind))
}

// drawn draws a request that needs no follow-up.
func (g *generator) drawn(draws []draw) Request {
	kept := g.queue
	g.queue = nil
	one := g.next(draws)
	g.queue = kept
	return one
}

// plainDraws cover all services of a single member, mainly the KV service.
func plainDraws() []draw {
	return []draw{
		{560, func(g *generator) Request { return g.next(kvDraws) }},
		{160, func(g *generator) Request { return g.next(leaseDraws) }},
		{100, func(g *generator) Request { return g.next(lockDraws) }},
		{6, proclaimed},
		{50, func(g *generator) Request { return g.next(clusterDraws) }},
		{60, func(g *generator) Request { return g.next(maintenanceDraws) }},
		{7, (*generator).conversation},
		{1, func(g *generator) Request {
			if g.chance(20) {
				return g.next(rareDraws)
			}
			return g.conversation()
		}},
	}
}

// waiting makes a lock request that waits until another client releases the lock.
func waiting(g *generator) Request {
	name := pick(g, "queue1", "queue2")
	return Request{Method: "/v3lockpb.Lock/Lock", Title: "one waits: ", Messages: []proto.Message{lock(name, 42)},
		Talk: func(t *Target, r *Request) Response {
			first, second := ask(lock(name, 41)), ask(lock(name, 42))
			response := t.askAll(ask(grant(41, 4000)), ask(grant(42, 4100)), first)
			waits := make(chan Response, 1)
			go func() { waits <- t.Ask(&second) }()
			// The client waits for the lock once its key exists.
			for begun := time.Now(); time.Since(begun) < patience; time.Sleep(2 * time.Millisecond) {
				count := ask(&etcdserverpb.RangeRequest{Key: b(name + "/"), RangeEnd: b(name + "0"), CountOnly: true})
				counted := t.Ask(&count)
				if found, ok := counted.Last.(*etcdserverpb.RangeResponse); ok && found.Count == 2 {
					break
				}
			}
			response = t.continued(response, ask(unlock(name+"/29")))
			later := <-waits
			response.Lines = append(response.Lines, later.String())
			return t.continued(response, ask(get(name+"/", name+"0")), ask(revoke(42)), ask(revoke(41)))
		}}
}
