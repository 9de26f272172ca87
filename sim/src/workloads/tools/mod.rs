//! The workloads that run the code of `quoratectl`'s tools: `undelete`, `import` and `reclaim`. The checker `tools` judges them.
//!
//! The first two work in *rounds*. A round writes keys under a prefix of its own, spoils them, and lets the tool bring them back
//! from the cluster's history or from the archive. Meanwhile the operator interrupts the tool and begins again, and a *rival*
//! changes the same keys.

pub mod import;
pub mod reclaim;
pub mod undelete;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use quorate_archive::Point;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_sim_oracle::checkers::prefix_limits::PACED;
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::tools::{Claim, Order};
use quorate_sim_oracle::history::{KvRequest, Outcome};
use quorate_sim_world::clock::{self, SimTime};
use quorate_sim_world::rng::Rng;
use quorate_types::Error;
use quorate_undelete::{ArchivedPast as _, KeyRange, Live, Rules, StoredPast, UndeleteError};
use quorate_utl::ArchiveHistory;

use super::SimClient;
use super::client::tool::ToolLink;
use crate::cluster::archive_tools::{self as tools, ARCHIVE};
use crate::faults::Stage;
use crate::scripted::verdict::{Verdict, wait};

/// The names of the workloads in [`super::ALL`].
pub const NAMES: [&str; 3] = ["undelete", "import", "reclaim"];

/// The beginnings of the prefixes: of a round's keys, and of their copies. The workload `tenants` limits the last two.
const PLACES: [[&str; 2]; 4] = [["", "app"], ["", "copy"], ["tenants/", "copy"], [PACED, "copy"]];
/// The TTLs of the lease that lives on, and of the one that ends. They tell the leases apart.
const TTLS: [i64; 2] = [100_000, 200_000];
/// The changes in a transaction of a round. Each run allows that many.
const BATCH_KEYS: usize = 30;

/// `Err` ends the round.
type Played<T = ()> = Result<T, UndeleteError>;
/// A key with its new value and lease; `None` deletes it.
type Edit = (Bytes, Option<(Bytes, i64)>);

struct Round<'a> {
    live: Live<ToolLink<'a>>,
    stage: Arc<Stage>,
    rng: RefCell<Rng>,
    began: SimTime,
    /// The numbers of the client and of the round.
    name: String,
    /// The number of names that keys can have.
    names: u64,
}

/// Plays rounds until the stage is over. The last one must end on the healed cluster.
async fn play_rounds(client: &mut SimClient, play: for<'r> fn(&'r Round<'_>) -> LocalBoxFuture<'r, Played>) {
    let (stage, number, mut rounds) = (Arc::clone(&client.stage), client.number, 0);
    let has_room = stage.cluster.settings(&stage.cluster.machines[0], &[]).quota_bytes.is_none_or(|it| it > 1 << 20);
    while client.goes_on() {
        // Many keys need several pages and transactions.
        let names =
            if has_room && client.rng.percent(4) { client.rng.between(50, 300) } else { client.rng.between(1, 12) };
        let (rng, name) = (RefCell::new(client.rng.fork("round")), format!("{number}.{rounds}"));
        let round = Round {
            live: Live(ToolLink::new(client)),
            stage: Arc::clone(&stage),
            rng,
            began: clock::now(),
            name,
            names,
        };
        match play(&round).await {
            // Other clients compact, fill the quota, and delete the key with which an import raises the revision.
            Ok(()) | Err(UndeleteError::Compacted { .. }) => {}
            Err(error) if [Error::Compacted, Error::NoSpace, Error::KeyNotFound].into_iter().any(|it| error.is(it)) => {
            }
            Err(error) => round.judge(Err(format!("the tool fails in round {}: {error:?}", round.name))),
        }
        drop(round);
        let delete = |[place, name]: [&str; 2]| {
            let [key, range_end] = [".", "/"].map(|end| Bytes::from(format!("{place}{name}{number}{end}")));
            Op::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
        };
        while !matches!(client.call(txn(PLACES.map(delete))).await, Outcome::Served(_)) {
            wait(100).await;
        }
        rounds += 1;
        for _ in 0..client.rng.magnitude(1, 30) {
            client.think().await;
        }
    }
}

fn txn(ops: impl IntoIterator<Item = Op>) -> KvRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    KvRequest::Txn(pb::TxnRequest { success, ..Default::default() })
}

/// The keys of a prefix that ends with a slash.
fn keys_of(prefix: &Bytes) -> KeyRange {
    KeyRange { key: prefix.clone(), end: [&prefix[..prefix.len() - 1], b"0".as_slice()].concat().into() }
}

fn key_in(prefix: &Bytes, name: &str) -> Bytes {
    [&prefix[..], name.as_bytes()].concat().into()
}

fn rules_of(order: &Order) -> Rules {
    let Order { overwrites, drops_leases, takes_leased, .. } = *order;
    Rules { overwrites, drops_leases, takes_leased, keeps_revision: false }
}

impl Round<'_> {
    fn percent(&self, percent: u64) -> bool {
        self.rng.borrow_mut().percent(percent)
    }

    fn pick<T: Copy>(&self, items: &[T]) -> T {
        *self.rng.borrow_mut().pick(items)
    }

    fn prefix(&self, place: usize) -> Bytes {
        format!("{}{}/", PLACES[place].concat(), self.name).into()
    }

    fn claim(&self, claim: Claim) {
        self.stage.recorder.claim(self.began, claim);
    }

    fn judge(&self, verdict: Verdict) {
        self.claim(Claim::Verdict(verdict));
    }

    /// The cluster's revision, read linearizably.
    async fn revision(&self) -> Played<i64> {
        Ok(Box::pin(self.live.header(&keys_of(&self.prefix(0)))).await?.revision)
    }

    /// Makes recorded transactions. Returns the last revision if all were served.
    async fn edit(&self, edits: &[Edit]) -> Option<i64> {
        let op = |(key, content): Edit| match content {
            Some((value, lease)) => Op::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() }),
            None => Op::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
        };
        let (mut client, mut revision) = (self.live.0.client.lock().await, None);
        for batch in edits.chunks(BATCH_KEYS) {
            // The checker `whole_txns` leaves out a transaction with a deletion. A tool writes its values again in other groups.
            let ops = batch.iter().cloned().chain([(self.prefix(0), None)]).map(op);
            let Outcome::Served(response) = Box::pin(client.call(txn(ops))).await else { return None };
            revision = Some(response.revision());
        }
        revision
    }

    /// New values for about `percent` of the names. Two draws share no value.
    fn draw(&self, prefix: &Bytes, percent: u64, leases: &[i64], bytes_max: u64) -> Vec<Edit> {
        let mut rng = self.rng.borrow_mut();
        let draw = |name: u64| {
            let value = format!("{:x}{}", rng.bits(), "-".repeat(rng.below(bytes_max) as usize));
            let content = (value.into(), if rng.percent(30) { *rng.pick(leases) } else { 0 });
            rng.percent(percent).then(|| (key_in(prefix, &format!("{name:03}")), Some(content)))
        };
        (0..self.names).filter_map(draw).collect()
    }

    /// Writes the round's keys, and a neighbour on each side. Returns the order to bring them back, and the leases of [`TTLS`].
    /// A lease that was not granted is 0.
    async fn fill(&self, bytes_max: u64) -> Played<(Order, [i64; 2])> {
        let (prefix, mut leases) = (self.prefix(0), [0; 2]);
        for (lease, ttl) in leases.iter_mut().zip(TTLS).filter(|_| self.percent(60)) {
            let grant = LeaseRequest::Grant(pb::LeaseGrantRequest { id: 0, ttl });
            let outcome = Box::pin(self.live.0.client.lock().await.lease(grant)).await;
            if let Outcome::Served(LeaseResponse::Grant(granted)) = outcome {
                *lease = granted.id;
            }
        }
        let mut edits = self.draw(&prefix, 70, &leases, bytes_max);
        let neighbours = [prefix.slice(..prefix.len() - 1), keys_of(&prefix).end];
        edits.extend(neighbours.map(|key| (key, Some((Bytes::from("neighbour"), 0)))));
        self.edit(&edits).await;
        let (source, revision, drops_leases) = (prefix.clone(), self.revision().await?, self.percent(30));
        Ok((Order { prefix, source, revision, drops_leases, ..Order::default() }, leases))
    }

    /// Returns the lease once it has ended.
    async fn end_lease(&self, id: i64) -> Option<i64> {
        let (mut client, id) = (self.live.0.client.lock().await, Some(id).filter(|id| *id != 0)?);
        loop {
            match Box::pin(client.lease(LeaseRequest::Revoke(pb::LeaseRevokeRequest { id }))).await {
                Outcome::Served(_) => return Some(id),
                _ if client.last_error == Error::LeaseNotFound.message() => return Some(id),
                _ => wait(100).await,
            }
        }
    }

    /// The state at `revision` as the archive has it, or all history up to the archive's end. `None` if the archive lacks it;
    /// the checker `archive` judges that.
    async fn archived(&self, revision: i64, with_history: bool) -> Option<Box<dyn StoredPast>> {
        // After a loss, the operator would have to choose among histories.
        let has_one_history = self.stage.recorder.losses().is_empty();
        let bucket = self.stage.cluster.bucket.as_ref().filter(|_| has_one_history && self.percent(70))?;
        let archiving = async {
            while !bucket.restorable().iter().any(|(_, range)| range.end().revision >= revision) {
                wait(500).await;
            }
        };
        clock::within(Duration::from_secs(5), archiving).await?;
        let (rt, point) = (tools::runtime(&self.stage.world), Point::Revision(revision));
        tools::copy(&rt, &bucket.objects()).await;
        let past = Box::pin(ArchiveHistory::open(&rt, ARCHIVE, "", point, "", None)).await.ok()?;
        let reading = if with_history { past.history(past.windows().pop()?) } else { past.at(point) };
        reading.await.ok()
    }

    /// Begins `attempt` again until it ends. While faults strike, the operator interrupts it too.
    async fn repeat<T>(&self, attempt: impl AsyncFn() -> Played<T>) -> Played<T> {
        loop {
            let is_interrupted = !self.stage.is_over() && self.percent(40);
            let patience_ms = if is_interrupted { self.rng.borrow_mut().magnitude(10, 5000) } else { 3_600_000 };
            match clock::within(Duration::from_millis(patience_ms), Box::pin(attempt())).await {
                Some(Err(UndeleteError::Call(status))) if !ToolLink::is_final(&status) => {}
                Some(outcome) => return outcome,
                None => {}
            }
        }
    }

    /// In half of the rounds, puts and deletes some keys of `prefix`.
    async fn rival(&self, prefix: &Bytes) {
        for _ in 0..self.pick(&[0, 0, 2, 6]) {
            wait(self.pick(&[1, 10, 30, 100, 300, 1000])).await;
            let edits = self.draw(prefix, 100, &[0], 1);
            let (key, content) = self.rng.borrow_mut().pick(&edits).clone();
            self.edit(&[(key.clone(), content)]).await;
            if self.percent(40) {
                self.edit(&[(key, None)]).await;
            }
        }
    }
}
