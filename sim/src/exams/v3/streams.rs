//! A watch that follows the calls of the exam, and streams whose user loses the right to them.

use bytes::Bytes;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_proto::v3electionpb::LeaderResponse;
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::json;

use super::Session;
use super::accounts::Identity;
use crate::exams::verdict::{Verdict, same, wait};
use crate::exams::wire::{Ask, Call, Door, base64, encoded, message, same_answer};
use crate::history::access::{KeyRange, ROOT};
use crate::history::{KvRequest, contains};
use crate::model::KeyChanges;
use crate::workloads::users;

pub struct Watching {
    call: Call,
    /// Empty if authentication was off at its beginning.
    user: String,
    keys: KeyRange,
    /// The changes of its keys that it has not got yet.
    due: KeyChanges,
}

/// The reason for the end of a watch, which is a gRPC error as Go writes it.
fn reason(error: Error) -> String {
    format!("rpc error: code = {:?} desc = {}", error.code(), error.message())
}

impl Session {
    /// Replaces the watch by a new one of the present caller.
    pub(super) async fn watch(&mut self) -> Verdict {
        let keys = self.draw_range();
        let allowed = self.who().and_then(|who| self.accounts.check_keys(&who, false, &keys).map(|()| who));
        let request = json!({"create_request": {"key": base64(&keys.key), "range_end": base64(&keys.range_end)}});
        let mut call = self.examiner.begin(Method::Watch, &request).await?;
        let created = pb::WatchResponse { header: self.header(), created: true, ..Default::default() };
        let wanted = match &allowed {
            Ok(_) => created,
            Err(error) => pb::WatchResponse { watch_id: -1, canceled: true, cancel_reason: reason(*error), ..created },
        };
        same_answer(Method::Watch, call.more().await, Ok(encoded(&wanted)))?;
        if let Ok(who) = allowed {
            // A member notices only after a while that a client of HTTP/1 has left, and would count events for it.
            if self.examiner.door != Door::Json {
                self.watching = Some(Watching { call, user: who.name, keys, due: Vec::new() });
            } else {
                call.send(message(Method::Watch, &json!({"cancel_request": {}}))).await?;
                let canceled = pb::WatchResponse { header: self.header(), canceled: true, ..Default::default() };
                same_answer(Method::Watch, call.more().await, Ok(encoded(&canceled)))?;
            }
        }
        // The member must have seen the end of the old watch before the next write.
        wait(2).await;
        Ok(())
    }

    /// Notes the effect of a request, for the metrics and for the watch.
    pub(super) fn note(&mut self, changes: KeyChanges, ranges: usize, deletes: usize) {
        let put: Vec<_> = changes.iter().filter_map(|(_, row)| row.as_ref()).collect();
        let ledger = &self.examiner.ledger;
        ledger.add("etcd_mvcc_range_total", ranges);
        ledger.add("etcd_mvcc_put_total", put.len());
        ledger.add("etcd_mvcc_delete_total", deletes);
        ledger.add("etcd_mvcc_txn_total", usize::from(ranges + put.len() + deletes > 1));
        let bytes = put.iter().map(|row| row.key.len() + row.value.len()).sum();
        ledger.add("etcd_debugging_mvcc_total_put_size_in_bytes", bytes);
        if let Some(Watching { keys, due, .. }) = &mut self.watching {
            due.extend(changes.into_iter().filter(|(key, _)| contains(&keys.key, &keys.range_end, key)));
        }
    }

    /// The watch must get the newest changes of its keys, or end if its user may not read them any more.
    pub(super) async fn check_events(&mut self) -> Verdict {
        let (header, revision) = (self.header(), self.keys.revision());
        let Some(watching) = self.watching.as_mut().filter(|watching| !watching.due.is_empty()) else { return Ok(()) };
        let who = Identity { name: watching.user.clone(), revision: self.accounts.revision };
        let may_read = |(key, _): &(Bytes, _)| self.accounts.check_keys(&who, false, &KeyRange::single(key)).is_ok();
        self.examiner.ledger.add("etcd_debugging_mvcc_events_total", watching.due.len());
        let got = watching.call.more().await;
        if !watching.due.iter().all(may_read) {
            self.watching = None;
            let cancel_reason = reason(Error::PermissionDenied);
            let canceled = pb::WatchResponse { header, canceled: true, cancel_reason, ..Default::default() };
            return same_answer(Method::Watch, got, Ok(encoded(&canceled)));
        }
        let event = |(key, row): (Bytes, Option<KeyValue>)| {
            let kind = i32::from(row.is_none());
            let row = row.unwrap_or(KeyValue { key, mod_revision: revision, ..Default::default() });
            Event { r#type: kind, kv: encoded(&row), prev_kv: Bytes::new() }
        };
        let events = watching.due.drain(..).map(event).collect();
        same_answer(Method::Watch, got, Ok(encoded(&pb::WatchResponse { header, events, ..Default::default() })))
    }

    /// An observer of an election and a watcher of v2 keys get nothing more once their user has lost its role.
    pub(super) async fn lose_the_right_to_streams(&mut self) -> Verdict {
        self.disarm().await?;
        self.enable().await?;
        self.act_as(ROOT).await?;
        let queue = KeyRange::new(&"q/".into(), &"q0".into());
        for request in [
            users::add_role("observers"),
            users::grant_permission("observers", PermissionType::Read, queue),
            users::add_user("eve", "three"),
            users::grant_role("eve", "observers"),
        ] {
            self.auth(request).await?;
            self.act_as(ROOT).await?;
        }
        let lead = |value: &'static str| {
            KvRequest::Put(pb::PutRequest { key: "q/1".into(), value: value.into(), ..Default::default() })
        };
        self.kv(lead("first")).await?;
        self.act_as("eve").await?;
        let mut forbidden = self.examiner.begin(Method::Observe, &json!({"name": base64("b")})).await?;
        same("the answer to an observer without the right", forbidden.next().await, Ok(None))?;
        let mut observer = self.examiner.begin(Method::Observe, &json!({"name": base64("q")})).await?;
        let kv = encoded(&self.keys.at(b"q/1", self.keys.revision()).unwrap_or_default());
        same("the leader", observer.read().await, Ok(LeaderResponse { header: self.header(), kv }))?;
        self.act_as(ROOT).await?;
        self.auth(users::revoke_role("eve", "observers")).await?;
        self.act_as(ROOT).await?;
        self.kv(lead("second")).await?;
        same(
            "the answer to an observer who lost the right",
            observer.next().await,
            Err(Error::PermissionDenied.into()),
        )?;

        self.auth(users::grant_role("eve", ROOT)).await?;
        let mut watcher =
            self.examiner.send(&Ask::new("GET /v2/keys/w?wait=true&stream=true").basic("eve", "three")).await?;
        same("the status", watcher.head().await?.status, 200)?;
        for is_root in [true, false] {
            self.act_as(ROOT).await?;
            let put =
                Ask::new("PUT /v2/keys/w?value=1").with("token", self.examiner.token.as_deref().unwrap_or_default());
            same("the status", self.examiner.page(&put).await?.status, if is_root { 201 } else { 200 })?;
            let is_open = self.bench.hosts[self.host].settings.api.v2_allows_anonymous;
            same("whether a v2 watcher gets the event", watcher.line().await?.is_some(), is_root || is_open)?;
            self.auth(users::revoke_role("eve", ROOT)).await?;
        }
        Ok(())
    }
}
