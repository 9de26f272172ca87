//! Clusters of members that are connected over their peer ports: members change, leadership moves, and members agree on
//! a version. No request that is made meanwhile gets lost. Each test plays several seeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use prost::Message as _;
use quorate_api::{Api, ApiOptions, PeerPort, serve};
use quorate_client::{Connection, WatchStream};
use quorate_member::{Member, MemberConfig, StopReason, peer_http};
use quorate_proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, PutRequest, WatchCreateRequest,
};
use quorate_proto::raftpb;
use quorate_runtime::net::ListenOptions;
use quorate_runtime::spawn::spawn_with_result;
use quorate_runtime::sync::{oneshot, watch};
use quorate_runtime::{Rt, clock};
use quorate_sim::run::in_world;
use quorate_sim::world::World;
use quorate_sim::world::cluster::client_runtime;
use quorate_types::{Error, LeaseId, MemberId, Revision};
use tonic::Status;

use super::founders::{FounderMachine, any_port, founders};

const SOON: Duration = Duration::from_secs(20);
const ELECTION: Duration = Duration::from_secs(1);
const NOBODY: u64 = 0x1234;
const SEEDS: std::ops::Range<u64> = 0..5;

/// A member, with the services that clients call.
struct ServedMember {
    /// The clock, disk and network of its machine.
    rt: Rt,
    member: Member,
    api: Arc<Api>,
    peer_url: String,
    config: MemberConfig,
}

struct PeerCluster {
    /// The machine of the clients.
    rt: Rt,
    served: Vec<ServedMember>,
    shutdown: watch::Sender<bool>,
}

/// Runs `test` with a cluster of `count` founders, once for each seed.
fn with_cluster(
    count: u64,
    change: impl Fn(&mut MemberConfig) + Copy + Send + 'static,
    test: impl AsyncFn(&PeerCluster) + Copy + Send + 'static,
) {
    for seed in SEEDS {
        in_world(seed, move |world| async move {
            let cluster = PeerCluster::start(&world, count, change).await;
            test(&cluster).await;
            cluster.stop().await;
            drop(cluster);
            world.shut_down().await;
        });
    }
}

impl PeerCluster {
    async fn start(world: &Arc<World>, count: u64, change: impl Fn(&mut MemberConfig)) -> Self {
        let (shutdown, asked) = watch::channel(false);
        let mut served = Vec::new();
        for FounderMachine { rt, listener, config } in founders(world, count, ELECTION, change).await {
            let member = Member::start(rt.clone(), config.clone()).await.unwrap();
            let service = quorate_api::service(rt.clone(), member.clone(), ApiOptions::default());
            let port = PeerPort::new(service, member.clone());
            rt.spawn(Box::pin(serve(rt.clone(), listener, port, asked.clone())));
            let api = Api::new(rt.clone(), member.clone(), ApiOptions::default());
            let peer_url = config.advertise_peer_urls[0].clone();
            served.push(ServedMember { rt, member, api, peer_url, config });
        }
        let cluster = Self { rt: client_runtime(world, 0), served, shutdown };
        for served in &cluster.served {
            clock::timeout(&*cluster.rt, SOON, served.member.ready()).await.expect("all are part of the cluster soon");
        }
        cluster
    }

    async fn stop(&self) {
        self.shutdown.send_replace(true);
        for served in &self.served {
            served.member.stop();
            served.member.stopped().await;
        }
    }

    #[track_caller]
    fn leader(&self) -> &ServedMember {
        let leads = |served: &&ServedMember| served.member.raft_status().leader == Some(served.member.id());
        self.served.iter().find(leads).expect("there is a leader")
    }

    fn followers(&self) -> Vec<&ServedMember> {
        let leader = self.leader().member.id();
        self.served.iter().filter(|served| served.member.id() != leader).collect()
    }

    /// Waits until `done` returns true.
    async fn soon(&self, what: &str, done: impl AsyncFn() -> bool) {
        let deadline = self.rt.mono_now() + SOON;
        while !done().await {
            assert!(self.rt.mono_now() < deadline, "not within {SOON:?}: {what}");
            self.rt.sleep(Duration::from_millis(10)).await;
        }
    }

    /// Starts a writer for each of `at`, which makes one put after the other until [`Writers::end`]. A failed put fails
    /// the test.
    fn writers(&self, at: &[&ServedMember]) -> Writers {
        let go_on = Arc::new(AtomicBool::new(true));
        let ends = at.iter().enumerate().map(|(number, served)| {
            let (rt, member, go_on) = (served.rt.clone(), served.member.clone(), Arc::clone(&go_on));
            spawn_with_result(&*served.rt, async move {
                let (mut count, mut longest) = (0, Duration::ZERO);
                while go_on.load(Ordering::Relaxed) {
                    let started = rt.mono_now();
                    if let Err(error) = put(&member, &format!("{number}/{count}")).await {
                        panic!("put {count} of writer {number}: {error}");
                    }
                    longest = longest.max(rt.mono_now() - started);
                    count += 1;
                }
                (count, longest)
            })
        });
        Writers { ends: ends.collect(), go_on }
    }
}

struct Writers {
    go_on: Arc<AtomicBool>,
    ends: Vec<oneshot::Receiver<(u64, Duration)>>,
}

impl Writers {
    /// Stops the writers. Returns the number of puts, and the longest time that one of them took.
    async fn end(self) -> (u64, Duration) {
        self.go_on.store(false, Ordering::Relaxed);
        let (mut count, mut longest) = (0, Duration::ZERO);
        for end in self.ends {
            let (puts, took) = end.await.expect("no put failed");
            count += puts;
            longest = longest.max(took);
        }
        (count, longest)
    }
}

async fn put(member: &Member, key: &str) -> Result<(), Error> {
    let put = PutRequest { key: Bytes::from(key.to_owned()), ..PutRequest::default() };
    let request = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() };
    member.propose(request).await.map(drop)
}

fn lax(config: &mut MemberConfig) {
    config.strict_reconfig_check = false;
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, error: Error) {
    let status = result.unwrap_err();
    assert_eq!((status.code() as i32, status.message()), (error.code() as i32, error.message()));
}

impl ServedMember {
    async fn add(&self, url: &str, is_learner: bool) -> Result<(u64, usize), Status> {
        let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner };
        let response = self.api.clone().member_add(request).await?;
        let member = response.member.unwrap();
        assert_eq!((member.name.as_str(), member.peer_ur_ls.as_slice()), ("", [url.to_owned()].as_slice()));
        assert_eq!(member.is_learner, is_learner);
        let header = response.header.unwrap();
        assert_eq!((header.cluster_id, header.revision), (self.member.cluster_id().0, 0));
        Ok((member.id, response.members.len()))
    }

    async fn remove(&self, id: u64) -> Result<usize, Status> {
        let removed = self.api.clone().member_remove(MemberRemoveRequest { id }).await;
        removed.map(|response| response.members.len())
    }

    async fn update(&self, id: u64, urls: &[&str]) -> Result<Vec<String>, Status> {
        let peer_ur_ls = urls.iter().map(|url| (*url).to_owned()).collect();
        let response = self.api.clone().member_update(MemberUpdateRequest { id, peer_ur_ls }).await?;
        Ok(response.members.into_iter().find(|member| member.id == id).unwrap().peer_ur_ls)
    }

    async fn promote(&self, id: u64) -> Result<usize, Status> {
        let promoted = self.api.clone().member_promote(MemberPromoteRequest { id }).await;
        promoted.map(|response| response.members.len())
    }

    async fn list(&self) -> Vec<(u64, bool)> {
        let listed = self.api.clone().member_list(MemberListRequest { linearizable: true }).await.unwrap();
        listed.members.into_iter().map(|member| (member.id, member.is_learner)).collect()
    }

    async fn move_leader(&self, to: u64) -> Result<(), Status> {
        self.api.clone().move_leader(MoveLeaderRequest { target_id: to }, None).await.map(drop)
    }

    fn id(&self) -> u64 {
        self.member.id().0
    }

    /// Calls the peer port. Returns the status, the body, and whether the answer names the cluster.
    async fn ask(&self, rt: &Rt, method: Method, path: &str) -> (StatusCode, String, bool) {
        let answer = peer_http::call(rt, &self.peer_url, method, path, HeaderMap::new(), Bytes::new(), SOON).await;
        let (status, headers, body) = answer.unwrap();
        let names_cluster = headers
            .get("x-etcd-cluster-id")
            .is_some_and(|id| id.to_str().unwrap() == self.member.cluster_id().to_string());
        (status, String::from_utf8(body.to_vec()).unwrap(), names_cluster)
    }
}

#[test]
fn members_change_through_any_member_one_after_the_other() {
    with_cluster(3, lax, async |cluster| {
        let followers = cluster.followers();
        let (follower, other) = (followers[0], followers[1]);
        // Several changes are made at once, through different members. They are made one after the other.
        let urls = ([follower.peer_url.as_str(), "http://a:1"], [other.peer_url.as_str(), "http://b:1"]);
        let (first, second, third) = quorate_runtime::join!(
            follower.update(follower.id(), &urls.0),
            other.update(other.id(), &urls.1),
            follower.add("http://c:1", true),
        );
        assert_eq!(
            (first.unwrap().as_slice(), second.unwrap().as_slice()),
            (&urls.0.map(String::from)[..], &urls.1.map(String::from)[..])
        );
        let (learner, count) = third.unwrap();
        assert_eq!(count, 4);
        for served in &cluster.served {
            let listed = served.list().await;
            assert!(listed.is_sorted() && listed.contains(&(learner, true)), "{listed:?}");
            let is_known = || async { served.member.transport().status().contains_key(&MemberId(learner)) };
            cluster.soon("the new member is a peer", is_known).await;
        }
        assert_eq!(other.remove(learner).await.unwrap(), 3);
        let is_gone = || async { cluster.served.iter().all(|served| served.member.transport().status().len() == 2) };
        cluster.soon("the removed member is no peer any more", is_gone).await;
    });
}

#[test]
fn changes_of_members_are_logged_as_etcd_logs_them() {
    with_cluster(3, lax, async |cluster| {
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let (learner, _) = follower.add("http://c:1", true).await.unwrap();
        follower.update(learner, &["http://c:2"]).await.unwrap();
        follower.remove(learner).await.unwrap();
        let (voter, _) = follower.add("http://d:1", false).await.unwrap();
        cluster.stop().await;
        let log = quorate_raft::wal::read_all(&leader.rt, &leader.config.wal_path()).unwrap();
        let changes: Vec<_> = log
            .entries
            .iter()
            .skip(3)
            .filter(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange)
            .map(|entry| raftpb::ConfChange::decode(entry.data()).unwrap())
            .collect();
        let shown: Vec<_> = changes
            .iter()
            .map(|change| {
                let context = change.context.clone().map(|context| String::from_utf8(context.to_vec()).unwrap());
                (change.r#type() as i32, change.node_id(), context)
            })
            .collect();
        let expected = [
            (3, learner, Some(format!(r#"{{"id":{learner},"peerURLs":["http://c:1"],"isLearner":true}}"#))),
            (2, learner, Some(format!(r#"{{"id":{learner},"peerURLs":["http://c:2"]}}"#))),
            (1, learner, None),
            (0, voter, Some(format!(r#"{{"id":{voter},"peerURLs":["http://d:1"]}}"#))),
        ];
        assert_eq!(shown, expected);
        let proposer = follower.id() & 0xffff;
        assert!(changes.iter().all(|change| change.id() >> 48 == proposer), "ids are the proposer's: {changes:?}");
    });
}

#[test]
fn bad_changes_get_etcds_errors_and_change_nothing() {
    with_cluster(3, lax, async |cluster| {
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let before = leader.list().await;
        for asked in [leader, follower] {
            for bad in ["foo", "http://a", "http://a:1/path", "ftp://a:1"] {
                assert_refused(asked.add(bad, false).await, Error::MemberBadUrls);
            }
            let none = MemberAddRequest { peer_ur_ls: vec![], is_learner: false };
            assert_refused(asked.api.clone().member_add(none).await, Error::MemberBadUrls);
            assert_refused(asked.add(&leader.peer_url, false).await, Error::PeerUrlExist);
            assert_refused(asked.update(NOBODY, &["http://a:1"]).await, Error::MemberNotFound);
            assert_refused(asked.update(follower.id(), &[&leader.peer_url]).await, Error::PeerUrlExist);
            assert_refused(asked.remove(NOBODY).await, Error::MemberNotFound);
            assert_refused(asked.promote(NOBODY).await, Error::MemberNotFound);
            assert_refused(asked.promote(leader.id()).await, Error::MemberNotLearner);
        }
        assert_refused(leader.move_leader(NOBODY).await, Error::BadLeaderTransferee);
        assert_refused(follower.move_leader(leader.id()).await, Error::NotLeader);
        assert_eq!(follower.list().await, before);

        let (learner, _) = follower.add("http://c:1", true).await.unwrap();
        assert_refused(follower.add("http://d:1", true).await, Error::TooManyLearners);
        for asked in [leader, follower] {
            assert_refused(asked.promote(learner).await, Error::LearnerNotReady);
        }
        assert_refused(leader.move_leader(learner).await, Error::BadLeaderTransferee);
        leader.remove(learner).await.unwrap();
        assert_refused(leader.remove(learner).await, Error::MemberNotFound);
        assert_refused(follower.promote(learner).await, Error::MemberNotFound);
    });
}

#[test]
fn changes_that_would_endanger_the_quorum_are_refused() {
    let with_checks = |_: &mut MemberConfig| {};
    with_cluster(3, with_checks, async |cluster| {
        let leader = cluster.leader();
        // The members have not been connected for five seconds yet.
        assert_refused(leader.add("http://c:1", false).await, Error::Unhealthy);
        assert_refused(leader.add("http://c:1", true).await, Error::Unhealthy);
        assert_refused(leader.remove(cluster.followers()[0].id()).await, Error::Unhealthy);
        let connected = || async { leader.add("http://c:1", false).await.is_ok() };
        cluster.soon("a cluster that was well for five seconds takes a member", connected).await;
        // The new member has not started, but counts as a voter. Three running members are a quorum of five, but not of
        // six.
        leader.add("http://d:1", false).await.unwrap();
        assert_refused(leader.add("http://e:1", false).await, Error::MemberNotEnoughStarted);
        assert_refused(leader.remove(cluster.followers()[0].id()).await, Error::MemberNotEnoughStarted);
        let listed = leader.list().await;
        let added: Vec<_> = listed.iter().filter(|(id, _)| cluster.served.iter().all(|m| m.id() != *id)).collect();
        assert_eq!(leader.remove(added[0].0).await.unwrap(), 4);
        assert_eq!(leader.remove(added[1].0).await.unwrap(), 3);
    });
    with_cluster(1, lax, async |cluster| {
        let alone = &cluster.served[0];
        assert_refused(alone.remove(alone.id()).await, Error::MemberNotEnoughStarted);
        put(&alone.member, "k").await.unwrap();
    });
}

#[test]
fn the_peer_port_answers_promotions_as_etcd_does() {
    with_cluster(3, lax, async |cluster| {
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let (learner, _) = leader.add("http://c:1", true).await.unwrap();
        for asked in [leader, follower] {
            let ask = async |id: &str| asked.ask(&cluster.rt, Method::POST, &format!("/members/promote/{id}")).await;
            let not_found = |text: &str| (StatusCode::NOT_FOUND, format!("{text}\n"), true);
            let refused = |text: &str| (StatusCode::PRECONDITION_FAILED, format!("{text}\n"), true);
            assert_eq!(ask("1f").await, not_found("member 1f not found in cluster"));
            assert_eq!(ask("").await, not_found("member  not found in cluster"));
            assert_eq!(ask("+5").await, not_found("member +5 not found in cluster"));
            assert_eq!(ask("5").await, not_found("membership: ID not found"));
            let voter = ask(&leader.id().to_string()).await;
            assert_eq!(voter, refused("membership: can only promote a learner member"));
            let behind = ask(&learner.to_string()).await;
            assert_eq!(behind, refused("etcdserver: can only promote a learner member which is in sync with leader"));
        }
        let wrong_method = leader.ask(&cluster.rt, Method::GET, "/members/promote/5").await;
        assert_eq!(wrong_method, (StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned(), false));
        let failures = leader.member.metrics().promotions_failed.with_label_values(&["membership: ID not found"]).get();
        assert_eq!(failures, 2, "the leader counts what it refuses, also if another member forwarded it");
    });
}

#[test]
fn leadership_moves_under_load_and_no_request_fails_or_waits_long() {
    with_cluster(3, lax, async |cluster| {
        let all: Vec<_> = cluster.served.iter().collect();
        let before = all[0].member.view().revision();
        let writers = cluster.writers(&[all[0], all[1], all[2], all[0], all[1], all[2]]);
        for _ in 0..10 {
            let (leader, to) = (cluster.leader(), cluster.followers()[0].id());
            leader.move_leader(to).await.unwrap();
            assert_eq!(leader.member.raft_status().leader, Some(MemberId(to)));
            cluster.rt.sleep(Duration::from_millis(100)).await;
        }
        let (puts, longest) = writers.end().await;
        assert!(longest < ELECTION, "a put took {longest:?}");
        cluster.leader().list().await;
        // Each put was made exactly once.
        assert_eq!(cluster.leader().member.view().revision(), Revision(before.0 + puts as i64));
    });
}

#[test]
fn a_leader_that_stops_hands_over_first() {
    with_cluster(3, lax, async |cluster| {
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let writers = cluster.writers(&[followers[0], followers[1]]);
        cluster.rt.sleep(Duration::from_millis(200)).await;
        let started = cluster.rt.mono_now();
        leader.member.transfer_leadership().await;
        let took = cluster.rt.mono_now() - started;
        assert!(took < ELECTION / 2, "{took:?}");
        assert!(followers.iter().any(|follower| Some(follower.member.id()) == leader.member.raft_status().leader));
        leader.member.stop();
        assert_eq!(leader.member.stopped().await, StopReason::Asked);
        cluster.rt.sleep(ELECTION).await;
        let (_, longest) = writers.end().await;
        assert!(longest < ELECTION, "a put took {longest:?}");
        // A member that does not lead has nothing to hand over. A leader without a successor does not wait for long.
        let (leader, follower) = match cluster.leader().id() == followers[0].id() {
            true => (followers[0], followers[1]),
            false => (followers[1], followers[0]),
        };
        follower.member.transfer_leadership().await;
        assert_eq!(follower.member.raft_status().leader, Some(leader.member.id()));
        follower.member.stop();
        follower.member.stopped().await;
        let started = cluster.rt.mono_now();
        leader.member.transfer_leadership().await;
        assert!(cluster.rt.mono_now() - started < 2 * ELECTION);
    });
}

#[test]
fn a_leader_that_stops_passes_the_times_of_leases_on() {
    with_cluster(3, lax, async |cluster| {
        let (leader, follower) = (&cluster.leader().member, &cluster.followers()[0].member);
        let lease_grant = Some(LeaseGrantRequest { id: 7, ttl: 60 });
        leader.propose(InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() }).await.unwrap();
        cluster.rt.sleep(Duration::from_secs(10)).await;
        leader.transfer_leadership().await;
        leader.stop();
        let left_secs = follower.lease_time_to_live(LeaseId(7), false).await.unwrap().left_secs;
        assert!((48..=50).contains(&left_secs), "{left_secs}");
    });
}

#[test]
fn a_removed_leader_leaves_soon_and_no_client_waits_for_an_election() {
    with_cluster(3, lax, async |cluster| {
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let writers = cluster.writers(&followers);
        cluster.rt.sleep(Duration::from_millis(200)).await;
        // The leader itself is asked to remove itself, and still answers.
        assert_eq!(leader.remove(leader.id()).await.unwrap(), 2);
        let reason = clock::timeout(&*cluster.rt, Duration::from_secs(3), leader.member.stopped()).await;
        assert_eq!(reason, Ok(StopReason::Removed));
        assert_eq!(put(&leader.member, "k").await, Err(Error::Stopped));
        cluster.rt.sleep(ELECTION).await;
        let (puts, longest) = writers.end().await;
        assert!(longest < ELECTION, "a put took {longest:?}");
        assert!(puts > 0 && cluster.leader().list().await.len() == 2);
    });
}

#[test]
fn a_removed_follower_stops_and_answers_all_waiting_clients() {
    with_cluster(3, lax, async |cluster| {
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let started = cluster.rt.mono_now();
        // A put that the member forwards while it is being removed may be written, but its client may not hear of it.
        let (asked, removed) = quorate_runtime::join!(put(&follower.member, "a"), leader.remove(follower.id()));
        assert!(matches!(asked, Ok(()) | Err(Error::Stopped)), "{asked:?}");
        assert_eq!(removed.unwrap(), 2);
        let reason = clock::timeout(&*cluster.rt, SOON, follower.member.stopped()).await;
        assert_eq!(reason, Ok(StopReason::Removed));
        assert!(cluster.rt.mono_now() - started < Duration::from_secs(3));
        let own = follower.member.id();
        assert!(follower.member.view().removed().contains(&own), "it saw its removal in the log");
        assert_eq!(cluster.leader().id(), leader.id());
    });
}

#[test]
fn the_cluster_speaks_the_version_of_all_its_members() {
    with_cluster(3, lax, async |cluster| {
        // If a member did not answer the first leader in time, the version was raised later.
        let is_raised =
            || async { cluster.served.iter().all(|served| served.member.view().cluster_version() == Some("3.7.0")) };
        cluster.soon("the cluster's version is that of its members", is_raised).await;
        for served in &cluster.served {
            let (status, body, _) = served.ask(&cluster.rt, Method::GET, "/version").await;
            assert_eq!(status, StatusCode::OK);
            assert_eq!(body, r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0"}"#);
        }
    });
}

/// A member that has lost its cluster ends the streams of clients that require a leader, after three election timeouts.
/// Other streams stay open.
#[test]
fn a_watch_that_requires_a_leader_ends_without_one() {
    const ELECTION: Duration = Duration::from_millis(300);
    let quick = |config: &mut MemberConfig| (config.heartbeat_ms, config.election_ms) = (30, 300);
    with_cluster(2, quick, async |cluster| {
        let [kept, lost] = &cluster.served[..] else { panic!("two members") };
        let listener = kept.rt.listen(any_port(), ListenOptions::default()).await.unwrap();
        let address = listener.local_address();
        let service = quorate_api::service(kept.rt.clone(), kept.member.clone(), ApiOptions::default());
        kept.rt.spawn(Box::pin(serve(kept.rt.clone(), listener, service, cluster.shutdown.subscribe())));
        let connection = Connection::connect(&cluster.rt, address).await.unwrap();
        let mut leading = WatchStream::open(&connection, true).await.unwrap();
        let mut plain = WatchStream::open(&connection, false).await.unwrap();
        for stream in [&mut leading, &mut plain] {
            stream.create(WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() });
            assert!(stream.next().await.unwrap().unwrap().created);
        }
        lost.member.stop();
        lost.member.stopped().await;
        let start = cluster.rt.mono_now();
        let status = clock::timeout(&*cluster.rt, SOON, leading.next()).await.expect("an end").unwrap_err();
        let took = cluster.rt.mono_now() - start;
        assert_eq!(status.message(), Error::NoLeader.message());
        assert!(took >= 2 * ELECTION, "elections are sat out: {took:?}");
        assert_refused(WatchStream::open(&connection, true).await, Error::NoLeader);
        // The other stream gets no response.
        assert_eq!(clock::timeout(&*cluster.rt, ELECTION, plain.next()).await.err(), Some(clock::Elapsed));
    });
}
