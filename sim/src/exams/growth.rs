//! The exam `growth`: a cluster gets far more keys, leases and v2 keys than a run has, while a follower is down. The
//! follower catches up by a snapshot and takes the lead. Then the data shrinks again. After each step the member must
//! have exactly the data of a model, and its metrics and its log must tell of that step.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_serve::Method;
use serde_json::{Value, json};

use super::Log;
use super::bench::{Bench, until};
use super::logs::{has, has_some};
use super::verdict::{Verdict, demand, same, wait};
use super::wire::{Ask, Examiner, base64, decoded, encoded};
use crate::world::dice::Dice;
use crate::world::disk::Death;

/// More than a leaf of the tree of leases has.
const LEASES: i64 = 40;
const PUTS_PER_TXN: usize = 100;
/// The numbers in keys are below this one.
const KEY_NUMBERS: u64 = 4000;

/// Gauges follow the store at the next tick, and the database at the next flush.
const SETTLED_MS: u64 = 350;

const OPEN_READS: &str = "etcd_mvcc_db_open_read_transactions";

struct Session {
    dice: Dice,
    /// A client of the leader.
    examiner: Examiner,
    keys: BTreeMap<Bytes, KeyValue>,
    leases: Vec<i64>,
    revision: i64,
    /// The rows that were written and are not compacted yet.
    rows: usize,
    v2_keys: Value,
    /// The open read transactions of an idle member.
    idle_reads: f64,
}

fn key(number: u64) -> Bytes {
    format!("k{number:04}{}", "-".repeat(number as usize % 7 * 9)).into()
}

pub async fn sit(mut bench: Bench, log: Log<'_>) -> Verdict {
    bench.configure(|settings| {
        (settings.member.snapshot_count, settings.member.snapshot_catchup_entries) = (10, 5);
        settings.member.wal_segment_bytes = 8 << 10;
    });
    bench.found().await?;
    let ranked = bench.by_rank().await?;
    let (host, examiner) = (ranked[2], bench.examiner(ranked[0]));
    let (leader, id) = (bench.id(ranked[0]).await?, bench.id(host).await?);
    // Only a member that runs can say that it reads v2 keys.
    same("the status", examiner.page(&Ask::new("PUT /v2/keys/a").form("value=1")).await?.status, 201)?;
    // The table of v2 keys is read from the next flush on, and a quiet member waits with it.
    wait(5000 + SETTLED_MS).await;
    let idle_reads = examiner.metrics().await?.get(OPEN_READS);
    bench.end(host, Death::Kill);
    // The leader must give the follower up before the data comes.
    wait(3000).await;
    let (dice, keys, leases) = (bench.world.dice("session"), BTreeMap::new(), Vec::new());
    let mut session = Session { dice, examiner, keys, leases, revision: 1, rows: 0, v2_keys: Value::Null, idle_reads };
    session.grow().await?;
    session.compact(log, 2).await?;
    has(log, 0, &["database snapshot"])?;

    bench.start(host).await?;
    session.check(&bench.examiner(host)).await?;
    // In a few runs the leader still has the whole log. The counts below are those after a snapshot.
    if has_some(log, &["applying snapshot"]).is_err() {
        return Ok(());
    }
    check_transfer(&session.examiner, &bench.examiner(host), (leader, id), log).await?;

    session.examiner.ask(Method::MoveLeader, &json!({"targetID": id})).await?;
    has(log, 1, &["leadership transfer finished"])?;
    session.examiner = bench.examiner(host);
    session.shrink().await?;
    session.compact(log, 3).await?;
    Box::pin(defragment(&bench, host, log)).await?;
    session.check(&session.examiner).await?;
    bench.stop(host).await?;
    bench.start(host).await?;
    has(log, 2, &["restarting local member"])?;
    session.check(&bench.examiner(host)).await
}

/// The log and the metrics of both members must tell of a snapshot that `leader` has sent to the member `id`.
async fn check_transfer(sender: &Examiner, receiver: &Examiner, (leader, id): (u64, u64), log: Log<'_>) -> Verdict {
    for words in ["sent database snapshot", "received and saved database snapshot", "applied snapshot"] {
        has_some(log, &[words])?;
    }
    let (sender, receiver) = (sender.metrics().await?, receiver.metrics().await?);
    for (metrics, way, peer) in
        [(&sender, "send", format!(r#"To="{id:x}""#)), (&receiver, "receive", format!(r#"From="{leader:x}""#))]
    {
        let series = |name| format!("etcd_network_snapshot_{way}_{name}{{{peer}}}");
        metrics.has(&[&series("success"), &series("total_duration_seconds_sum")])?;
        metrics.is(&series("inflights_total"), 0)?;
    }
    sender.has(&[&format!(r#"etcd_network_peer_sent_failures_total{{To="{id:x}"}}"#)])?;
    receiver.has(&["etcd_snap_db_save_total_duration_seconds_sum", "etcd_snap_db_fsync_duration_seconds_count"])?;
    receiver.is("etcd_server_snapshot_apply_in_progress_total", 0)
}

async fn defragment(bench: &Bench, host: usize, log: Log<'_>) -> Verdict {
    let (examiner, before) = (bench.examiner(host), bench.status(host).await?);
    examiner.ask(Method::Defragment, &json!({})).await?;
    wait(SETTLED_MS).await;
    let after = bench.status(host).await?;
    let is_smaller = after.db_size <= before.db_size && after.db_size_in_use == after.db_size;
    demand(is_smaller, &format!("a defragmentation has changed {before:?} to {after:?}"))?;
    has(log, 1, &["finished defragmenting"])?;
    let metrics = examiner.metrics().await?;
    metrics.is("etcd_disk_backend_defrag_duration_seconds_count", 1)?;
    metrics.is("etcd_mvcc_db_total_size_in_bytes", after.db_size)?;
    metrics.is("etcd_disk_defrag_inflight", 0)
}

impl Session {
    async fn grow(&mut self) -> Verdict {
        let shift = *self.dice.pick(&[0, 4, 40]);
        for number in 1..=LEASES {
            self.leases.push(number << shift);
            self.examiner.ask(Method::LeaseGrant, &json!({"ID": number << shift, "TTL": 1000 + number})).await?;
        }
        let is_rising = self.dice.percent(30);
        for txn in 0..self.dice.between(5, 25) {
            let number = |at| if is_rising { txn * 150 + at as u64 } else { self.dice.below(KEY_NUMBERS) };
            let keys = (0..PUTS_PER_TXN).map(number).map(key).collect();
            self.put(keys).await?;
        }
        for _ in 0..3 {
            let from = self.dice.below(KEY_NUMBERS);
            self.delete(from, from + 100).await?;
        }
        for number in 0..12 {
            let form = ["value=v", "value=v&ttl=1000", "dir=true"][number % 3];
            let ask = Ask::new(&format!("PUT /v2/keys/d{}/{}k{number}", number % 4, "e/".repeat(number % 2)));
            same("the status", self.examiner.page(&ask.form(form)).await?.status, 201)?;
        }
        self.v2_keys = v2_keys(&self.examiner).await?;
        self.examiner.ask(Method::RoleAdd, &json!({"name": "role"})).await?;
        self.examiner.ask(Method::UserAdd, &json!({"name": "user", "password": "p"})).await?;
        self.examiner.ask(Method::UserGrantRole, &json!({"user": "user", "role": "role"})).await
    }

    async fn shrink(&mut self) -> Verdict {
        for _ in 0..self.dice.between(5, LEASES as u64 - 1) {
            let id = self.leases.remove(self.dice.below(self.leases.len() as u64) as usize);
            let left: pb::LeaseTimeToLiveResponse =
                self.examiner.call(Method::LeaseTimeToLive, &json!({"ID": id, "keys": true})).await?;
            let attached = self.keys.values().filter(|row| row.lease == id).map(|row| row.key.clone());
            same("the keys of a lease", &left.keys, &attached.collect::<Vec<_>>())?;
            demand((left.granted_ttl - 30..=left.granted_ttl + 1).contains(&left.ttl), "a lease has lost its time")?;
            self.examiner.ask(Method::LeaseRevoke, &json!({"ID": id})).await?;
            self.remove(|row| row.lease == id);
        }
        for from in (0..KEY_NUMBERS).step_by(1000) {
            let to = from + self.dice.between(700, 1000);
            self.delete(from, to).await?;
        }
        let keys = (0..PUTS_PER_TXN).map(|_| key(self.dice.below(KEY_NUMBERS))).collect();
        self.put(keys).await
    }

    async fn put(&mut self, keys: BTreeSet<Bytes>) -> Verdict {
        self.revision += 1;
        let mut success = Vec::new();
        for key in keys {
            let lease = if self.dice.percent(30) { *self.dice.pick(&self.leases) } else { 0 };
            let value = Bytes::from(self.dice.bits().to_string());
            let put = pb::PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
            success.push(pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) });
            let new = KeyValue { key: key.clone(), create_revision: self.revision, ..Default::default() };
            let row = self.keys.entry(key).or_insert(new);
            (row.value, row.lease, row.mod_revision, row.version) = (value, lease, self.revision, row.version + 1);
        }
        self.rows += success.len();
        self.examiner.answer(Method::Txn, encoded(&pb::TxnRequest { success, ..Default::default() })).await?;
        Ok(())
    }

    async fn delete(&mut self, from: u64, to: u64) -> Verdict {
        let request = json!({"key": base64(key(from)), "range_end": base64(key(to))});
        let answer: pb::DeleteRangeResponse = self.examiner.call(Method::DeleteRange, &request).await?;
        let range = key(from)..key(to);
        same("the deleted keys", answer.deleted as usize, self.remove(|row| range.contains(&row.key)))
    }

    /// Removes keys from the model in one revision, and returns their number.
    fn remove(&mut self, goes: impl Fn(&KeyValue) -> bool) -> usize {
        let before = self.keys.len();
        self.keys.retain(|_, row| !goes(row));
        let removed = before - self.keys.len();
        self.rows += removed;
        self.revision += i64::from(removed > 0);
        removed
    }

    /// Compacts all history. It is the first compaction of the leader's process, and `members` take part.
    async fn compact(&mut self, log: Log<'_>, members: usize) -> Verdict {
        // Deletions in the revision of a compaction would stay.
        self.put([key(0)].into()).await?;
        self.examiner.ask(Method::Compact, &json!({"revision": self.revision, "physical": true})).await?;
        wait(SETTLED_MS).await;
        let removed = std::mem::replace(&mut self.rows, self.keys.len()) - self.keys.len();
        let (revision, rows) =
            (format!("compact_revision={} ", self.revision), format!("number_of_keys_compacted={removed} "));
        has(log, members, &["finished scheduled compaction", &revision, &rows])?;
        let metrics = self.examiner.metrics().await?;
        metrics.is("etcd_debugging_mvcc_db_compaction_keys_total", removed as i64)?;
        metrics.is("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count", 1)?;
        metrics.has(&[
            "etcd_debugging_mvcc_db_compaction_last",
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count",
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds_count",
        ])
    }

    /// The member of `examiner` must have all data.
    async fn check(&self, examiner: &Examiner) -> Verdict {
        let mut dice = self.dice.clone();
        for round in 0..12 {
            let from = if round == 0 { 0 } else { dice.below(KEY_NUMBERS) };
            let (to, limit) = if round == 0 { (9999, 0) } else { (from + dice.between(1, 2000), dice.between(1, 70)) };
            let is_descending = round % 3 == 2;
            let order = if is_descending { "DESCEND" } else { "NONE" };
            let request =
                json!({"key": base64(key(from)), "range_end": base64(key(to)), "limit": limit, "sort_order": order});
            let answer: pb::RangeResponse = examiner.call(Method::Range, &request).await?;
            let mut wanted: Vec<_> = self.keys.range(key(from)..key(to)).map(|(_, row)| row.clone()).collect();
            let revision = answer.header.unwrap_or_default().revision;
            same("the count and the revision", (answer.count as usize, revision), (wanted.len(), self.revision))?;
            if is_descending {
                wanted.reverse();
            }
            wanted.truncate(if limit > 0 { limit as usize } else { usize::MAX });
            same("the keys", answer.kvs.into_iter().map(decoded).collect::<Result<Vec<KeyValue>, _>>()?, wanted)?;
        }
        let leases: pb::LeaseLeasesResponse = examiner.call(Method::LeaseLeases, &json!({})).await?;
        let mut ids: Vec<_> = leases.leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        same("the leases", &ids, &self.leases)?;
        same("the v2 keys", &v2_keys(examiner).await?, &self.v2_keys)?;
        let user: pb::AuthUserGetResponse = examiner.call(Method::UserGet, &json!({"name": "user"})).await?;
        same("the roles", user.roles, ["role"])?;
        wait(SETTLED_MS).await;
        let metrics = examiner.metrics().await?;
        metrics.is("etcd_debugging_mvcc_keys_total", self.keys.len() as i64)?;
        metrics.is("etcd_debugging_mvcc_current_revision", self.revision)?;
        // A reader that kept an old state would keep its pages from being used again.
        let is_idle = async || Ok(examiner.metrics().await?.get(OPEN_READS) <= self.idle_reads);
        until("no reader keeps an old state of the database", is_idle).await
    }
}

/// All v2 keys. Of a time to live only the fact remains, because it counts down.
async fn v2_keys(examiner: &Examiner) -> Verdict<Value> {
    fn without_times(node: &mut Value) {
        for time in ["ttl", "expiration"] {
            node.get_mut(time).into_iter().for_each(|time| *time = json!(true));
        }
        node.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten().for_each(without_times);
    }
    let mut root = examiner.get("/v2/keys/?recursive=true&sorted=true&quorum=true").await?.json()?["node"].take();
    without_times(&mut root);
    Ok(root)
}
