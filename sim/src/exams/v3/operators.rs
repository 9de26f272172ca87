//! What operators call and read: maintenance, members, alarms, health, the pages that need root, and the metrics.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::json;

use super::Session;
use crate::exams::verdict::{Verdict, demand, same, wait};
use crate::exams::wire::{Ask, Door, decoded, encoded};
use crate::history::access::{Need, ROOT};
use crate::world::clock;

const NOSPACE: i32 = AlarmType::Nospace as i32;
const CORRUPT: i32 = AlarmType::Corrupt as i32;

fn name(alarm: i32) -> &'static str {
    if alarm == NOSPACE { "NOSPACE" } else { "CORRUPT" }
}

impl Session {
    fn has_alarm(&self, kind: i32) -> bool {
        self.alarms.iter().any(|(_, raised)| *raised == kind)
    }

    /// Checks whether alarms stop a request in the log. `adds` is true if the request may add data.
    pub(super) fn check_alarms(&self, adds: bool) -> Result<(), Error> {
        match (self.has_alarm(CORRUPT), self.has_alarm(NOSPACE) && adds) {
            (true, _) => Err(Error::Corrupt),
            (_, true) => Err(Error::NoSpace),
            _ => Ok(()),
        }
    }

    fn allows(&mut self, need: Need) -> Result<(), Error> {
        let who = self.who()?;
        self.check_needs(&who, &[need])
    }

    pub(super) async fn operate(&mut self) -> Verdict {
        match self.dice.below(12) {
            0..3 => {
                let (action, alarm) = (*self.dice.pick(&[0, 0, 1, 1, 2, 9]), self.dice.below(3) as i32);
                let member_id = self.dice.between(7, 8);
                self.alarm(pb::AlarmRequest { action, member_id, alarm }).await?;
                self.check_health().await
            }
            3 => self.status().await.map(drop),
            4..7 => self.read_page().await,
            _ => self.maintain().await,
        }
    }

    /// Makes a call that changes nothing, because it only reads or names something that does not exist.
    async fn maintain(&mut self) -> Verdict {
        let (newest, compacted) = (self.keys.revision(), self.keys.compacted());
        let hashed = *self.dice.pick(&[0, newest, newest + 1, compacted + 1, compacted - 1]).max(&0);
        // At the revision of a compaction a member may answer with the hash that it kept, or may not have it yet.
        if self.compactions.contains(&hashed) || (hashed == 0 && self.compactions.contains(&newest)) {
            return Ok(());
        }
        let unhashed = match hashed {
            0 => None,
            _ => (hashed > newest).then_some(Error::FutureRev).or((hashed < compacted).then_some(Error::Compacted)),
        };
        let is_alone = self.bench.founders().len() == 1;
        let not_moved = if is_alone { Error::BadLeaderTransferee } else { Error::NotLeader };
        let own_urls = &self.bench.hosts[self.host].settings.member.advertise_peer_urls;
        let calls = [
            (Method::MemberList, json!({"linearizable": newest % 2 == 0}), None),
            (Method::Hash, json!({}), None),
            (Method::HashKv, json!({"revision": hashed}), unhashed),
            (Method::Defragment, json!({}), None),
            (Method::Snapshot, json!({}), None),
            (Method::MoveLeader, json!({"targetID": 7}), Some(not_moved)),
            (Method::Downgrade, json!({"version": "3.5"}), Some(Error::InvalidDowngradeTargetVersion)),
            (Method::MemberUpdate, json!({"ID": 7}), Some(Error::MemberNotFound)),
            (Method::MemberRemove, json!({"ID": 7}), Some(Error::MemberNotFound)),
            (Method::MemberPromote, json!({"ID": 7}), Some(Error::MemberNotFound)),
            // Among several members the refusal depends on how long they have been connected.
            (Method::MemberAdd, json!({"peerURLs": own_urls}), Some(Error::PeerUrlExist)),
        ];
        let (method, request, error) = self.dice.pick(&calls[..calls.len() - usize::from(!is_alone)]).clone();
        let allowed = self.allows(if method == Method::MemberList { Need::User } else { Need::Root });
        let shown = self.accounts.tokens.iter().find(|token| Some(&token.text) == self.examiner.token.as_ref());
        let is_old = shown.is_some_and(|token| token.ends_unused < clock::now().plus(Duration::from_secs(1)));
        if method == Method::MemberPromote && allowed.is_ok() && is_old && !is_alone {
            // The leader checks the token again. If it has expired there, the client must be told to log in.
            let refusal = self.examiner.call::<pb::MemberPromoteResponse>(method, &request).await.err();
            let is_right =
                [Error::MemberNotFound, Error::InvalidAuthToken].map(|it| Some(it.into())).contains(&refusal);
            return demand(is_right, &format!("a promotion with an old token ends with {refusal:?}"));
        }
        if let Some(error) = allowed.err().or(error) {
            return self.examiner.refuses(method, &request, error).await;
        }
        let mut call = self.examiner.through(Door::Grpc).begin(method, &request).await?;
        let first = call.more().await?;
        while call.next().await?.is_some() {}
        let counted = match method {
            Method::Hash => "etcd_mvcc_hash_duration_seconds_count",
            Method::Defragment => "etcd_disk_backend_defrag_duration_seconds_count",
            Method::Snapshot => "etcd_disk_backend_snapshot_duration_seconds_count",
            Method::HashKv => {
                let answer: pb::HashKvResponse = decoded(first)?;
                let got = (answer.header, answer.hash_revision, answer.compact_revision);
                same("the hash", got, (self.header(), if hashed == 0 { newest } else { hashed }, compacted))?;
                self.examiner.ledger.add_some("etcd_mvcc_hash_rev_duration_seconds_count");
                "etcd_mvcc_hash_rev_duration_seconds_count"
            }
            _ => return Ok(()),
        };
        self.examiner.ledger.add(counted, 1);
        Ok(())
    }

    async fn alarm(&mut self, request: pb::AlarmRequest) -> Verdict {
        let named = (request.member_id, request.alarm);
        let wanted = self.allows(if request.action == 0 { Need::User } else { Need::Root }).map(|()| {
            self.count_success("Alarm");
            let told: Vec<_> = match request.action {
                0 => self.alarms.iter().copied().filter(|(_, kind)| [0, *kind].contains(&request.alarm)).collect(),
                1 if request.alarm != 0 => {
                    self.alarms.insert(named);
                    vec![named]
                }
                2 => self.alarms.take(&named).into_iter().collect(),
                _ => Vec::new(),
            };
            let alarms = told.into_iter().map(|(member_id, alarm)| pb::AlarmMember { member_id, alarm }).collect();
            encoded(&pb::AlarmResponse { header: self.header(), alarms })
        });
        self.examiner.expect(Method::Alarm, encoded(&request), wanted.map_err(Into::into)).await
    }

    /// Takes all alarms back.
    pub(super) async fn disarm(&mut self) -> Verdict {
        self.act_as(ROOT).await?;
        for (member_id, alarm) in self.alarms.clone() {
            self.alarm(pb::AlarmRequest { action: 2, member_id, alarm }).await?;
        }
        Ok(())
    }

    async fn check_health(&mut self) -> Verdict {
        let excluded = *self.dice.pick(&["", "", "NOSPACE", "CORRUPT"]);
        let page = self.examiner.get(&format!("/health?exclude={excluded}")).await?;
        let alarm = self.alarms.iter().map(|(_, kind)| name(*kind)).find(|kind| *kind != excluded);
        match alarm {
            Some(alarm) => page.is(503, &format!("{{\"health\":\"false\",\"reason\":\"ALARM {alarm}\"}}\n"))?,
            None => page.is(200, r#"{"health":"true","reason":""}"#)?,
        }
        let (ledger, is_sound) = (&self.examiner.ledger, !self.has_alarm(CORRUPT));
        ledger.add("etcd_server_health_success", alarm.is_none().into());
        ledger.add("etcd_server_health_failures", alarm.is_some().into());
        let status = if is_sound { "success" } else { "error" };
        ledger.add(
            &format!(r#"etcd_server_healthchecks_total{{name="data_corruption",status="{status}",type="readyz"}}"#),
            1,
        );
        let page = self.examiner.get("/readyz/data_corruption").await?;
        if is_sound {
            page.is(200, "ok\n")
        } else {
            page.is(503, "[-]data_corruption failed: alarm activated: CORRUPT\n\n")
        }
    }

    /// Asks for the status. `None` if the caller may not.
    async fn status(&mut self) -> Verdict<Option<pb::StatusResponse>> {
        if let Err(error) = self.allows(Need::User) {
            return self.examiner.refuses(Method::Status, &json!({}), error).await.map(|()| None);
        }
        let status: pb::StatusResponse = self.examiner.call(Method::Status, &json!({})).await?;
        let config = &self.bench.hosts[self.host].settings.member;
        let alarm = |(member, kind): &(u64, i32)| format!("memberID:{member} alarm:{}", name(*kind));
        let wanted = pb::StatusResponse {
            header: self.header(),
            version: config.server_version.to_owned(),
            raft_term: self.ids.raft_term,
            raft_applied_index: status.raft_index,
            errors: self.alarms.iter().map(alarm).collect(),
            is_learner: false,
            storage_version: format!("{}.0", &config.server_version[..3]),
            db_size_quota: 2 << 30,
            downgrade_info: Some(pb::DowngradeInfo::default()),
            ..status.clone()
        };
        same("the status", &status, &wanted)?;
        Ok(Some(status))
    }

    /// Asks for a page that needs root while authentication is on, with a token or with a password.
    async fn read_page(&mut self) -> Verdict {
        let is_open = self.bench.hosts[self.host].settings.api.v2_allows_anonymous;
        // Each request with its status, and whether it needs root.
        let pages = [
            (Ask::new("PUT /config/local/log").body(r#"{"Level":"info"}"#), 204, true),
            (Ask::new("GET /v2/members"), 200, true),
            (Ask::new("GET /v2/machines"), 200, true),
            (Ask::new("PUT /v2/auth/enable"), 409, true),
            (Ask::new("PUT /v2/auth/users/x").json("{"), 400, true),
            (Ask::new("GET /v2/auth/roles"), 200, !is_open),
            (Ask::new("GET /v2/stats/self"), 200, !is_open),
            (Ask::new("GET /v2/keys/"), 200, !is_open),
        ];
        let (mut ask, status, needs_root) = self.dice.pick(&pages).clone();
        let who = if self.dice.percent(40) {
            let user = *self.dice.pick(&[ROOT, ROOT, "ann", "cy"]);
            let right = self.accounts.users.get(user).and_then(|user| user.password.clone());
            let password = right.filter(|_| self.dice.percent(75)).unwrap_or_else(|| "wrong".to_owned());
            ask = ask.basic(user, &password);
            let who = super::Identity { name: user.to_owned(), revision: self.accounts.revision };
            self.accounts.check_password(user, &password).map(|()| who)
        } else {
            let header = *self.dice.pick(&["token", "authorization"]);
            ask = self.examiner.token.iter().fold(ask, |ask, token| ask.with(header, token));
            if needs_root { self.who() } else { Err(Error::UserEmpty) }
        };
        let is_root = !self.accounts.is_enabled || who.and_then(|who| self.accounts.check_root(&who)).is_ok();
        same("the status", self.examiner.page(&ask).await?.status, if needs_root && !is_root { 401 } else { status })
    }

    pub(super) async fn check_metrics(&mut self) -> Verdict {
        self.examiner.door = Door::Grpc;
        self.act_as(ROOT).await?;
        let watchers = i64::from(self.watching.is_some());
        // Gauges follow with a tick, and the end of a call over HTTP/1 is noticed after half a second.
        wait(800).await;
        let metrics = self.examiner.metrics().await?;
        self.examiner.ledger.check(&metrics)?;
        let status = self.status().await?.ok_or("root is not told the status")?;
        let (revision, id) = (self.keys.revision(), self.ids.member_id);
        let gauges = [
            ("etcd_debugging_mvcc_current_revision", revision),
            ("etcd_debugging_mvcc_compact_revision", self.keys.compacted()),
            ("etcd_debugging_mvcc_keys_total", self.keys.rows_with_prefix(b"", revision).len() as i64),
            ("etcd_debugging_mvcc_watch_stream_total", watchers),
            ("etcd_debugging_mvcc_watcher_total", watchers),
            ("etcd_debugging_mvcc_slow_watcher_total", 0),
            ("etcd_debugging_mvcc_pending_events_total", 0),
            ("etcd_debugging_auth_revision", self.accounts.revision as i64),
            ("etcd_server_has_leader", 1),
            ("etcd_server_is_leader", i64::from(status.leader == id)),
            ("etcd_server_is_learner", 0),
            ("etcd_server_leader_changes_seen_total", 1),
            ("etcd_server_proposals_committed_total", status.raft_index as i64),
            ("etcd_server_proposals_applied_total", status.raft_index as i64),
            ("etcd_server_proposals_pending", 0),
            ("etcd_server_proposals_failed_total", 0),
            ("etcd_server_read_indexes_failed_total", 0),
            ("etcd_server_slow_read_indexes_total", 0),
            ("etcd_server_heartbeat_send_failures_total", 0),
            ("etcd_server_quota_backend_bytes", status.db_size_quota),
            ("etcd_mvcc_db_total_size_in_bytes", status.db_size),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", status.db_size_in_use),
            ("etcd_disk_defrag_inflight", 0),
            ("etcd_debugging_server_lease_expired_total", 0),
            ("promhttp_metric_handler_requests_in_flight", 1),
            (r#"promhttp_metric_handler_requests_total{code="200"}"#, 1),
            (&format!(r#"etcd_server_id{{server_id="{id:x}"}}"#), 1),
            (&format!(r#"etcd_server_version{{server_version="{}"}}"#, status.version), 1),
            (&format!(r#"etcd_cluster_version{{cluster_version="{}"}}"#, &status.version[..3]), 1),
        ];
        gauges.into_iter().try_for_each(|(series, wanted)| metrics.is(series, wanted))?;
        for alarm @ (member, kind) in [(7, NOSPACE), (7, CORRUPT), (8, NOSPACE), (8, CORRUPT)] {
            let series = format!(r#"etcd_debugging_server_alarms{{alarm_type="{}",server_id="{member}"}}"#, name(kind));
            metrics.is(&series, self.alarms.contains(&alarm).into())?;
        }
        demand(status.db_size_in_use > 0, "the database has no size")?;
        metrics.has(&[
            "etcd_disk_wal_fsync_duration_seconds_count",
            "etcd_disk_wal_write_duration_seconds_count",
            "etcd_disk_wal_write_bytes_total",
            "etcd_disk_backend_commit_duration_seconds_count",
        ])
    }
}
