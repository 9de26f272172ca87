//! The exam `members`: an operator changes the members of a healthy cluster, and makes the usual mistakes. Each change
//! must show in all lists, and must have its consequence.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use prost::Message as _;
use quorate_member::ClusterState;
use quorate_proto::{etcdserverpb as pb, raftpb};
use quorate_runtime::net::{Address, ListenOptions};
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::{Value, json};

use super::Log;
use super::bench::{Bench, PEER_PORT, listen_at, until, url};
use super::logs::has_some;
use super::times::{queued, to_wait};
use super::verdict::{Verdict, demand, same, took, wait, within};
use super::wire::{Ask, Examiner, base64};
use crate::world::clock;
use crate::world::cluster::{CLIENT_PORT, REMOVED, member_ip};

/// The host of the member that joins.
const NEW: usize = 3;
const NEW_PEER_PORT: u16 = 2390;

/// A change needs members that have been connected for longer than five seconds.
const HEALTHY_MS: u64 = 5500;

struct Session {
    bench: Bench,
    /// The hosts of the leader and of the followers at the beginning.
    ranked: Vec<usize>,
    /// The id of the member on each host.
    ids: Vec<u64>,
    /// A client of the last follower.
    examiner: Examiner,
    members: BTreeMap<u64, pb::Member>,
}

fn started(host: usize, id: u64) -> pb::Member {
    let (peer_ur_ls, client_ur_ls) = (vec![url(host, PEER_PORT)], vec![url(host, CLIENT_PORT)]);
    pb::Member { id, name: format!("m{}", host + 1), peer_ur_ls, client_ur_ls, is_learner: false }
}

fn in_v2(member: &pb::Member) -> Value {
    let pb::Member { id, name, peer_ur_ls, client_ur_ls, .. } = member;
    json!({"id": format!("{id:x}"), "name": name, "peerURLs": peer_ur_ls, "clientURLs": client_ur_ls})
}

pub async fn sit(bench: Bench, log: Log<'_>) -> Verdict {
    bench.found().await?;
    let (ranked, mut ids) = (bench.by_rank().await?, Vec::new());
    for host in bench.founders() {
        ids.push(bench.id(host).await?);
    }
    let members = ids.iter().enumerate().map(|(host, id)| (*id, started(host, *id))).collect();
    let mut session = Session { examiner: bench.examiner(ranked[2]), bench, ranked, ids, members };
    if clock::now().as_nanos() < 4_500_000_000 {
        session
            .examiner
            .refuses(Method::MemberAdd, &json!({"peerURLs": [url(NEW, PEER_PORT)]}), Error::Unhealthy)
            .await?;
        session.examiner.refuses(Method::MemberRemove, &json!({"ID": session.ids[0]}), Error::Unhealthy).await?;
    }
    wait(HEALTHY_MS).await;
    session.check_lists().await?;
    session.check_statistics().await?;
    session.make_mistakes().await?;
    match session.bench.part(8) {
        0..3 => Box::pin(session.add_and_remove()).await?,
        3 => return Box::pin(session.endanger_the_quorum()).await,
        4 => return Box::pin(session.change_at_once()).await,
        5 => Box::pin(session.remove_the_leader()).await?,
        _ => Box::pin(session.move_a_member()).await?,
    }
    // In these parts a member has stopped.
    has_some(log, &["WARN lost TCP streaming connection"])?;
    has_some(log, &["WARN peer became inactive"])
}

impl Session {
    async fn check_lists(&self) -> Verdict {
        let listed: pb::MemberListResponse =
            self.examiner.call(Method::MemberList, &json!({"linearizable": true})).await?;
        same("the members", listed.members.iter().collect::<Vec<_>>(), self.members.values().collect::<Vec<_>>())?;
        same(
            "the revision in the header",
            listed.header.map(|header| (header.revision, header.raft_term > 0)),
            Some((0, true)),
        )?;
        let wanted: Vec<_> = self.members.values().map(in_v2).collect();
        same("the members in v2", self.examiner.get("/v2/members/").await?.json()?, json!({"members": wanted}))?;
        let mut urls: Vec<_> = self.members.values().flat_map(|member| member.client_ur_ls.clone()).collect();
        urls.sort();
        self.examiner.get("/v2/machines").await?.is(200, &urls.join(", "))?;
        let for_peers = |member: &pb::Member| {
            let mut shown = json!({"id": member.id, "peerURLs": member.peer_ur_ls});
            if !member.name.is_empty() {
                (shown["name"], shown["clientURLs"]) = (json!(member.name), json!(member.client_ur_ls));
            }
            if member.is_learner {
                shown["isLearner"] = json!(true);
            }
            shown
        };
        let wanted: Value = self.members.values().map(for_peers).collect();
        same("the members for peers", self.examiner.at_port(PEER_PORT).get("/members").await?.json()?, wanted)
    }

    /// The statistics of v2 and the metrics must name the leader, and show traffic with each peer.
    async fn check_statistics(&self) -> Verdict {
        let [leader, other, own] = [0, 1, 2].map(|rank| format!("{:x}", self.ids[self.ranked[rank]]));
        let (at_leader, led_by) = (self.bench.examiner(self.ranked[0]), &self.members[&self.ids[self.ranked[0]]]);
        same("the leader", self.examiner.get("/v2/members/leader").await?.json()?, in_v2(led_by))?;
        self.examiner.get("/v2/stats/leader").await?.is(403, r#"{"message":"not current leader"}"#)?;
        for (rank, id, state, direction) in [(0, &leader, "StateLeader", "send"), (2, &own, "StateFollower", "recv")] {
            let told = self.bench.examiner(self.ranked[rank]).get("/v2/stats/self").await?.json()?;
            let has_appends = told[format!("{direction}AppendRequestCnt")].as_u64() > Some(0);
            let has_led =
                told["leaderInfo"]["uptime"].as_str().and_then(|time| time.strip_suffix('s')?.parse().ok()) > Some(5.0);
            let is_later =
                told["leaderInfo"]["startTime"].as_str() > told["startTime"].as_str().map(|time| &time[..19]);
            let got = json!([
                told["name"],
                told["id"],
                told["state"],
                told["leaderInfo"]["leader"],
                has_appends,
                has_led,
                is_later
            ]);
            same(
                &format!("of {told} this"),
                got,
                json!([format!("m{}", self.ranked[rank] + 1), id, state, leader, true, true, true]),
            )?;
        }
        let (followers, metrics) = (at_leader.get("/v2/stats/leader").await?.json()?, at_leader.metrics().await?);
        for id in [&other, &own] {
            let (counts, latency) = (&followers["followers"][id]["counts"], &followers["followers"][id]["latency"]);
            let times = ["minimum", "average", "maximum"].map(|name| latency[name].as_f64().unwrap_or(0.0));
            let is_plausible =
                counts["success"].as_u64() > Some(0) && times[0] > 0.0 && times.is_sorted() && times[2] < 50.0;
            demand(
                is_plausible && followers["leader"] == leader.as_str(),
                &format!("the statistics are wrong: {followers}"),
            )?;
            metrics.has(&[
                &format!(r#"etcd_network_peer_sent_bytes_total{{To="{id}"}}"#),
                &format!(r#"etcd_network_peer_received_bytes_total{{From="{id}"}}"#),
                &format!(r#"etcd_network_peer_round_trip_time_seconds_sum{{To="{id}"}}"#),
                &format!(r#"etcd_network_active_peers{{Local="{leader}",Remote="{id}"}}"#),
                &format!(r#"etcd_network_known_peers{{Local="{leader}",Remote="{id}"}}"#),
            ])?;
        }
        Ok(())
    }

    async fn make_mistakes(&mut self) -> Verdict {
        let (id, taken) = (self.ids[0], json!({"peerURLs": [url(1, PEER_PORT)]}));
        for (method, request, error) in [
            (Method::MemberAdd, json!({}), Error::MemberBadUrls),
            (Method::MemberAdd, json!({"peerURLs": ["http://no-port"]}), Error::MemberBadUrls),
            (Method::MemberAdd, json!({"peerURLs": ["http://a:1/path"]}), Error::MemberBadUrls),
            (Method::MemberAdd, json!({"peerURLs": ["ftp://a:1"]}), Error::MemberBadUrls),
            (Method::MemberAdd, taken.clone(), Error::PeerUrlExist),
            (Method::MemberUpdate, json!({"ID": id, "peerURLs": taken["peerURLs"]}), Error::PeerUrlExist),
            (Method::MemberPromote, json!({"ID": id}), Error::MemberNotLearner),
            (Method::MoveLeader, json!({"targetID": id}), Error::NotLeader),
            (Method::Downgrade, json!({"version": "v3.6"}), Error::WrongDowngradeVersionFormat),
        ] {
            self.examiner.refuses(method, &request, error).await?;
        }
        for (line, status, message) in [
            ("POST /v2/members".to_owned(), 409, "membership: peerURL exists"),
            (format!("PUT /v2/members/{id:x}"), 409, "membership: peerURL exists"),
            ("PUT /v2/members/0A".to_owned(), 404, "No such member: a"),
            ("DELETE /v2/members/a".to_owned(), 404, "No such member: a"),
        ] {
            let page = self.examiner.page(&Ask::new(&line).json(&taken.to_string())).await?;
            page.is(status, &json!({"message": message}).to_string())?;
        }
        let right = self.bench.hosts[NEW].settings.member.clone();
        let mistake = self.bench.dice.below(5);
        let config = &mut self.bench.hosts[NEW].settings.member;
        config.data_dir.push("mistake");
        let words = match mistake {
            0 => {
                config.name = "other".to_owned();
                "couldn't find local name \"other\""
            }
            1 => {
                config.advertise_peer_urls = vec![url(NEW, NEW_PEER_PORT)];
                "--initial-advertise-peer-urls"
            }
            2 => {
                config.initial_cluster[0].1 = vec![url(1, PEER_PORT)];
                "has duplicate url"
            }
            3 => {
                // A founder has lost its disk.
                config.initial_cluster.pop();
                (config.name, config.advertise_peer_urls) = ("m1".to_owned(), vec![url(0, PEER_PORT)]);
                "has already been bootstrapped"
            }
            _ => {
                config.initial_cluster_state = ClusterState::Existing;
                "member count is unequal"
            }
        };
        self.bench.refuses_to_start(NEW, words).await?;
        self.bench.hosts[NEW].settings.member = right;
        self.check_lists().await
    }

    async fn add_and_remove(&mut self) -> Verdict {
        let is_learner = self.bench.dice.percent(70);
        let urls = json!({"peerURLs": [url(NEW, PEER_PORT)], "isLearner": is_learner});
        let id = if is_learner {
            self.examiner.call::<pb::MemberAddResponse>(Method::MemberAdd, &urls).await?.member.unwrap_or_default().id
        } else {
            let page = self.examiner.page(&Ask::new("POST /v2/members").json(&urls.to_string())).await?;
            same("the status", page.status, 201)?;
            u64::from_str_radix(page.json()?["id"].as_str().unwrap_or_default(), 16).unwrap_or(0)
        };
        let added = pb::Member { id, is_learner, peer_ur_ls: vec![url(NEW, PEER_PORT)], ..Default::default() };
        self.members.insert(id, added);
        self.check_lists().await?;
        if is_learner {
            self.examiner.refuses(Method::MemberPromote, &json!({"ID": id}), Error::LearnerNotReady).await?;
            for (id, why) in [
                (self.ids[0], "membership: can only promote a learner member\n"),
                (id, "etcdserver: can only promote a learner member which is in sync with leader\n"),
            ] {
                self.examiner
                    .at_port(PEER_PORT)
                    .page(&Ask::new(&format!("POST /members/promote/{id}")))
                    .await?
                    .is(412, why)?;
            }
            let second = json!({"peerURLs": [url(NEW, NEW_PEER_PORT)], "isLearner": true});
            self.examiner.refuses(Method::MemberAdd, &second, Error::TooManyLearners).await?;
        }
        wait(200).await;
        self.bench.hosts[NEW].settings.member.initial_cluster_state = ClusterState::Existing;
        self.bench.start(NEW).await?;
        self.members.insert(id, pb::Member { is_learner, ..started(NEW, id) });
        self.check_lists().await?;
        if is_learner {
            self.promote(id).await?;
        }

        // A client that waits at the member is told to try another one, and loses its place.
        let at_new = self.bench.examiner(NEW);
        at_new.ask(Method::Lock, &to_wait(&at_new, 60).await?).await?;
        let method = *self.bench.dice.pick(&[Method::Lock, Method::Campaign]);
        let mut waiter = at_new.begin(method, &to_wait(&at_new, 60).await?).await?;
        wait(200).await;
        let removal = Ask::new(&format!("DELETE /v2/members/{id:x}"));
        self.examiner.page(&removal).await?.is(204, "")?;
        self.members.remove(&id);
        same("the answer to a waiter", waiter.next().await, Err(Error::Stopped.into()))?;
        same("the keys in the queue", queued(&self.examiner).await?, 1)?;
        same("the reason of the stop", self.bench.ends(NEW).await?, REMOVED)?;
        same("the leader", self.bench.status(self.ranked[2]).await?.leader, self.ids[self.ranked[0]])?;
        self.examiner
            .page(&removal)
            .await?
            .is(410, &json!({"message": format!("Member permanently removed: {id:x}")}).to_string())?;
        let known = format!(r#"etcd_network_known_peers{{Local="{:x}",Remote="{id:x}"}}"#, self.ids[self.ranked[2]]);
        self.examiner.metrics().await?.is(&known, 0)?;
        self.check_lists().await
    }

    /// A learner answers only for itself, until it is promoted.
    async fn promote(&mut self, id: u64) -> Verdict {
        let (learner, leader) = (self.bench.examiner(NEW), self.bench.examiner(self.ranked[0]));
        let key = json!({"key": base64("a")});
        for (method, request) in [
            (Method::Range, &key),
            (Method::Put, &key),
            (Method::RangeStream, &key),
            (Method::Watch, &json!({})),
            (Method::MemberList, &json!({})),
        ] {
            learner.refuses(method, request, Error::NotSupportedForLearner).await?;
        }
        learner.ask(Method::Range, &json!({"key": base64("a"), "serializable": true})).await?;
        learner.begin(Method::Snapshot, &json!({})).await?.more().await?;
        learner.get("/readyz/non_learner").await?.is(503, "[-]non_learner failed: not supported for learner\n\n")?;
        same("whether it is a learner", self.bench.status(NEW).await?.is_learner, true)?;
        learner.metrics().await?.is("etcd_server_is_learner", 1)?;
        leader.refuses(Method::MoveLeader, &json!({"targetID": id}), Error::BadLeaderTransferee).await?;
        wait(200).await;
        let promoted: pb::MemberPromoteResponse = self.examiner.call(Method::MemberPromote, &json!({"ID": id})).await?;
        self.members.insert(id, started(NEW, id));
        same("the members", promoted.members.iter().collect::<Vec<_>>(), self.members.values().collect::<Vec<_>>())?;
        let metrics = leader.metrics().await?;
        metrics.is("etcd_server_learner_promote_successes", 1)?;
        metrics.is(
            &format!(r#"etcd_server_learner_promote_failures{{Reason="{}"}}"#, Error::LearnerNotReady.message()),
            2,
        )?;
        until("the promoted member is ready", async || Ok(learner.get("/readyz").await?.status == 200)).await?;
        // Otherwise its removal would count as a danger to the quorum.
        wait(HEALTHY_MS).await;
        Ok(())
    }

    /// A member moves to another port. Nobody may dial the old one any more, and everybody must find the new one.
    async fn move_a_member(&mut self) -> Verdict {
        let (host, urls) = (self.ranked[1], vec![url(self.ranked[1], NEW_PEER_PORT)]);
        let id = self.ids[host];
        if self.bench.dice.percent(50) {
            self.examiner.ask(Method::MemberUpdate, &json!({"ID": id, "peerURLs": urls})).await?;
        } else {
            let ask = Ask::new(&format!("PUT /v2/members/{id:x}")).json(&json!({"peerURLs": urls}).to_string());
            self.examiner.page(&ask).await?.is(204, "")?;
        }
        self.members.insert(id, pb::Member { peer_ur_ls: urls.clone(), ..started(host, id) });
        self.check_lists().await?;
        // The others warn of the stop only if they are connected again.
        wait(300).await;
        self.bench.stop(host).await?;
        // Long enough for them to dial in vain.
        wait(1200).await;
        let settings = &mut self.bench.hosts[host].settings;
        (settings.listen_peer, settings.member.advertise_peer_urls) = (listen_at(host, NEW_PEER_PORT), urls);
        self.bench.start(host).await?;
        let old = Address::Tcp(SocketAddr::new(member_ip(host as u64 + 1), PEER_PORT));
        let rt = self.bench.hosts[host].machine.server().ok_or("the member does not serve")?.rt;
        let mut old = rt.listen(old, ListenOptions::default()).await.map_err(|error| error.to_string())?;
        self.bench.examiner(self.ranked[0]).ask(Method::MoveLeader, &json!({"targetID": id})).await?;
        wait(300).await;
        // A follower asks the leader's peer port about a lease.
        self.examiner.ask(Method::LeaseGrant, &json!({"ID": 1, "TTL": 60})).await?;
        self.examiner.ask(Method::LeaseTimeToLive, &json!({"ID": 1})).await?;
        demand(within(Duration::from_millis(HEALTHY_MS), old.accept()).await.is_none(), "the old URL is dialled")?;
        self.check_lists().await
    }

    /// Members that never start count as voters. Three running members are a quorum of five, but not of six.
    async fn endanger_the_quorum(&self) -> Verdict {
        let (leader, add) = (self.bench.examiner(self.ranked[0]), |url| json!({"peerURLs": [url]}));
        let mut added = Vec::new();
        for url in ["http://c:1", "http://d:1"] {
            added.push(
                leader.call::<pb::MemberAddResponse>(Method::MemberAdd, &add(url)).await?.member.unwrap_or_default().id,
            );
        }
        leader.refuses(Method::MemberAdd, &add("http://e:1"), Error::MemberNotEnoughStarted).await?;
        let follower = json!({"ID": self.ids[self.ranked[1]]});
        leader.refuses(Method::MemberRemove, &follower, Error::MemberNotEnoughStarted).await?;
        for id in added {
            leader.ask(Method::MemberRemove, &json!({"ID": id})).await?;
            leader.refuses(Method::MemberRemove, &json!({"ID": id}), Error::MemberNotFound).await?;
        }
        self.check_lists().await?;
        // As in etcd, the refusal guesses why a forwarded change has timed out.
        self.bench.world.net.cut(self.ranked[2] as u64 + 1, self.ranked[0] as u64 + 1);
        let update = json!({"ID": self.ids[0], "peerURLs": [url(0, PEER_PORT)]});
        self.examiner.refuses(Method::MemberUpdate, &update, Error::TimeoutDueToConnectionLost).await
    }

    /// Changes that are made at once, through different members, all take effect. The WAL has them as etcd writes them.
    async fn change_at_once(&self) -> Verdict {
        let (other, leader) = (self.bench.examiner(self.ranked[1]), &self.bench.hosts[self.ranked[0]]);
        let (id, urls) = (self.ids[0], json!([url(0, PEER_PORT), "http://a:1"]));
        let (update, add) =
            (json!({"ID": id, "peerURLs": urls}), json!({"peerURLs": ["http://c:1"], "isLearner": true}));
        let (updated, added) = quorate_runtime::join!(
            other.ask(Method::MemberUpdate, &update),
            self.examiner.call::<pb::MemberAddResponse>(Method::MemberAdd, &add)
        );
        let learner = updated.and(added.map_err(String::from))?.member.unwrap_or_default().id;
        self.examiner.ask(Method::MemberRemove, &json!({"ID": learner})).await?;
        let server = leader.machine.server().ok_or("the leader does not serve")?;
        let is_gone = async || Ok(leader.machine.member().is_some_and(|member| member.transport().status().len() == 2));
        until("the removed member is no peer any more", is_gone).await?;
        let log =
            quorate_raft::wal::read_all(&server.rt, &leader.machine.wal_path()).map_err(|error| error.to_string())?;
        let changes = log.entries.iter().rev().filter(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange);
        let shown = |change: raftpb::ConfChange| {
            let context = change.context.as_ref().map(|context| String::from_utf8_lossy(context).into_owned());
            (change.r#type() as i32, change.node_id(), change.id() >> 48, context)
        };
        let mut changes =
            Vec::from_iter(changes.filter_map(|entry| raftpb::ConfChange::decode(entry.data()).ok().map(shown)));
        changes.truncate(3);
        changes.sort();
        let [of_other, of_own] = [1, 2].map(|rank| self.ids[self.ranked[rank]] & 0xffff);
        let wanted = [
            (1, learner, of_own, None),
            (2, id, of_other, Some(format!(r#"{{"id":{id},"peerURLs":{urls}}}"#))),
            (3, learner, of_own, Some(format!(r#"{{"id":{learner},"peerURLs":["http://c:1"],"isLearner":true}}"#))),
        ];
        same("the changes in the WAL", changes, wanted)
    }

    /// A leader that removes itself still answers, and hands over. So no client waits for an election.
    async fn remove_the_leader(&self) -> Verdict {
        let (host, began) = (self.ranked[0], clock::now());
        self.bench.examiner(host).ask(Method::MemberRemove, &json!({"ID": self.ids[host]})).await?;
        for _ in 0..20 {
            self.examiner.ask(Method::Put, &json!({"key": base64("a")})).await?;
        }
        took("the removal and the next puts", began, 0..=900)?;
        same("the reason of the stop", self.bench.ends(host).await?, REMOVED)?;
        self.bench.cluster.retire(&self.bench.hosts[host].machine);
        took("the end of the removed leader", began, 0..=3000)?;
        // A leader that stops passes the times of leases on.
        let (ranked, lease) = (self.bench.status(self.ranked[1]).await?.leader, json!({"ID": 7, "TTL": 60}));
        let (new, other) = if ranked == self.ids[self.ranked[1]] { (1, 2) } else { (2, 1) };
        self.examiner.ask(Method::LeaseGrant, &lease).await?;
        wait(10_000).await;
        self.bench.stop(self.ranked[new]).await?;
        self.bench.start(self.ranked[new]).await?;
        let left: pb::LeaseTimeToLiveResponse =
            self.bench.examiner(self.ranked[other]).call(Method::LeaseTimeToLive, &json!({"ID": 7})).await?;
        demand((45..=50).contains(&left.ttl), &format!("after a hand-over a lease has {} s left", left.ttl))?;
        // A leader without a successor does not wait for long.
        let is_leader = self.bench.status(self.ranked[new]).await?.leader == self.ids[self.ranked[new]];
        let (leader, follower) = if is_leader { (new, other) } else { (other, new) };
        self.bench.stop(self.ranked[follower]).await?;
        let began = clock::now();
        self.bench.stop(self.ranked[leader]).await?;
        took("the stop of a leader without a successor", began, 0..=2000)
    }
}
