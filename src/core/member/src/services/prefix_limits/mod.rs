//! Limits on the stored bytes and on the rate of puts of a prefix. The API asks here before it proposes a write, so a
//! refused write never enters the log. Nothing here is replicated: each member has its own rules (`rules`), and adds up
//! the rows that it has applied (`count`).
//!
//! **The overshoot.** The counts lag behind the log. So a write takes a part of its prefix's *window*, a hundredth of the
//! limit, and keeps it until its rows are counted. Further writes wait in its fair queue. Take the first entry after which a
//! prefix exceeds its limit. A member admits a write only as long as it has not counted that entry. Until then, all its
//! writes from that entry on hold the window. So each member adds at most one window, or one larger request, however far
//! it lags.
//!
//! A write without a response may be committed at any later time. It keeps the window only until a linearizable read.

mod count;
mod early;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestOp, TxnRequest};
use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::sync::{Notify, watch};
use quorate_runtime::{bug, invariant_in_tests, mark, select, tunable};
use quorate_store::AuthInfo;
use quorate_types::usage::LimitedPrefix;
use quorate_types::{Error, Revision, escaped_key};

pub(crate) use self::count::run;
use self::count::{LimitMetrics, Tally};
use self::early::{EarlyCounts, Stage};
use crate::calls::linearizer::Linearizer;
use crate::calls::readers::WorkerPool;
use crate::config::prefix_rules::Rule;
pub use crate::config::prefix_rules::{PrefixRules, PrefixRulesSource};
use crate::services::maintenance::full_quotas::{FullQuotas, PrefixQuotas, QuotaUse};
use crate::shared::Core;
use crate::{Permit, Queue, Ticket};

/// A row takes less than this besides its key and its value.
const ROW_OVERHEAD_BYTES_MAX: u64 = 100;

/// The limit of a prefix is this many windows.
const WINDOWS: u64 = 100;

/// A prefix that was idle may use the puts of this time at once.
const BURST: Duration = Duration::from_secs(1);

/// A refusal is sent this late. Otherwise a client that retries at once would take the CPU from all others.
const REFUSAL_PAUSE: Duration = Duration::from_millis(50);

/// The shortest time between two log lines about refusals.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a write was not admitted. Nothing has changed.
#[derive(Debug)]
pub enum NotAdmitted {
    /// This prefix has no room for the write.
    Full(Vec<u8>),
    /// This prefix has used up its rate.
    TooFast(Vec<u8>),
    /// The write has waited too long for the count, its user lacks the permission, or the member stops.
    Failed(Error),
}

/// The limits of one member.
pub struct PrefixLimits {
    core: Core,
    linearizer: Arc<Linearizer>,
    full_quotas: Arc<FullQuotas>,
    source: Arc<dyn PrefixRulesSource>,
    metrics: LimitMetrics,
    books: Mutex<Books>,
    stage: watch::Sender<Stage>,
    early_workers: Arc<WorkerPool>,
    /// Asks for a count of the newest rows before its time.
    hurry: Notify,
}

struct Books {
    tally: Tally,
    /// A new count, perhaps with other rules. It replaces `tally` once it has caught up.
    recount: Option<Tally>,
    /// Set while `tally` lacks the rows from before the member's start.
    early: Option<EarlyCounts>,
    /// The prefixes that were written lately.
    gates: BTreeMap<Vec<u8>, Gate>,
    /// The parts of windows whose calls were served, and of those that ended otherwise.
    served: Vec<WindowPart>,
    unserved: Vec<WindowPart>,
    next_log_at: MonoTime,
}

struct Gate {
    rule: Arc<Rule>,
    /// A permit is a byte.
    window: Arc<Queue>,
    /// The time at which the rate has paid for all admitted puts.
    paid_at: MonoTime,
}

/// A part of a window. It keeps the gate from being removed.
type WindowPart = (Arc<Queue>, Permit);

/// The most that a request may add to one prefix.
struct Cost {
    rule: Arc<Rule>,
    bytes: u64,
    puts: u64,
    /// A put keeps the old value, whose size is not known here.
    is_open: bool,
}

type Costs = BTreeMap<Vec<u8>, Cost>;

/// A write that may be proposed. Keep it until the call ends.
pub struct Admitted<'a> {
    limits: &'a PrefixLimits,
    held: Vec<WindowPart>,
    is_served: bool,
}

impl Admitted<'_> {
    /// Notes that this member has applied the write.
    pub fn applied(mut self) {
        self.is_served = true;
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        if self.held.is_empty() {
            return;
        }
        let is_awaited = self.held.iter().any(|(window, _)| window.try_enter(0).is_none());
        let mut books = self.limits.books();
        if self.is_served { &mut books.served } else { &mut books.unserved }.append(&mut self.held);
        if is_awaited {
            self.limits.hurry.notify_one();
        }
    }
}

impl PrefixLimits {
    /// `None` if the member's settings have no rules.
    pub(crate) fn of(core: &Core, linearizer: &Arc<Linearizer>, full_quotas: &Arc<FullQuotas>) -> Option<Arc<Self>> {
        let source = core.config.prefix_rules.clone()?;
        let books = Books {
            tally: Tally::new(Arc::new(source.first())),
            recount: None,
            early: None,
            gates: BTreeMap::new(),
            served: Vec::new(),
            unserved: Vec::new(),
            next_log_at: core.rt.mono_now(),
        };
        let metrics = LimitMetrics::register(core.metrics.registry());
        metrics.show_only(&books.tally);
        Some(Arc::new(Self {
            core: core.clone(),
            linearizer: Arc::clone(linearizer),
            full_quotas: Arc::clone(full_quotas),
            source,
            metrics,
            books: Mutex::new(books),
            stage: watch::Sender::new(Stage::Starting),
            early_workers: WorkerPool::new(&core.rt, "prefix-early", early::WORKERS),
            hurry: Notify::new(),
        }))
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().expect("no holder of the lock panics")
    }

    /// Decides whether `request` of `caller`, which names its user already, may be proposed.
    ///
    /// # Errors
    /// See [`NotAdmitted`].
    pub async fn admit(&self, caller: Option<u64>, request: &InternalRaftRequest) -> Result<Admitted<'_>, NotAdmitted> {
        let rules = Arc::clone(&self.books().tally.rules);
        let mut costs = Costs::new();
        request.put.iter().for_each(|put| add_put(&mut costs, &rules, put));
        request.txn.iter().for_each(|txn| add_txn(&mut costs, &rules, txn));
        if costs.is_empty() {
            return Ok(Admitted { limits: self, held: Vec::new(), is_served: false });
        }
        // A write without permission must not use up the rate of somebody else's prefix. Nor may it enter the log for free:
        // authentication may be off when it is applied.
        if self.check_permission(request).is_err() {
            self.linearizer.linearize().await.map_err(NotAdmitted::Failed)?;
            self.check_permission(request).map_err(NotAdmitted::Failed)?;
        }
        let Core { rt, config, stopping, .. } = &self.core;
        let mut full = None;
        let passed = select! {
            biased;
            passed = clock::timeout(&**rt, config.request_timeout(), self.pass_with_room(caller, &costs, &mut full)) => passed,
            () = stopping.asked() => return Err(NotAdmitted::Failed(Error::Stopped)),
        };
        let passed = passed.unwrap_or(Err(full.map_or(NotAdmitted::Failed(Error::Timeout), NotAdmitted::Full)));
        let (prefix, limit) = match &passed {
            Err(NotAdmitted::Full(prefix)) => (prefix, "bytes"),
            Err(NotAdmitted::TooFast(prefix)) => (prefix, "puts-per-second"),
            _ => return passed,
        };
        self.tell_of_refusal(prefix, &costs[prefix].rule, limit);
        rt.sleep(tunable!("prefix-refusal-pause", REFUSAL_PAUSE, ms = 1..=100)).await;
        passed
    }

    /// Fails if the store would now refuse `request` for its user's permissions.
    fn check_permission(&self, request: &InternalRaftRequest) -> Result<(), Error> {
        let auth = self.core.reader.auth();
        let Some(header) = request.header.as_ref().filter(|header| header.auth_revision <= auth.revision()) else {
            return Ok(());
        };
        let user = AuthInfo { username: header.username.clone(), revision: header.auth_revision };
        request.put.iter().try_for_each(|put| auth.check_write(&user, &put.key))?;
        request.txn.iter().try_for_each(|txn| auth.check_read_txn(&user, txn))
    }

    /// Tries again whenever a compaction has made room. `full` gets the prefix for which the write has waited last.
    async fn pass_with_room(
        &self,
        caller: Option<u64>,
        costs: &Costs,
        full: &mut Option<Vec<u8>>,
    ) -> Result<Admitted<'_>, NotAdmitted> {
        loop {
            let prefix = match self.pass(caller, costs).await {
                Err(NotAdmitted::Full(prefix)) if self.core.config.compacts_when_full => full.insert(prefix),
                passed => return passed,
            };
            let cost = &costs[&*prefix];
            let fits = || self.books().fits(prefix, cost);
            // An empty prefix is not in the books, so nothing would tell the write that it waits in vain.
            if Some(cost.bytes) <= cost.rule.bytes {
                self.full_quotas.until_room(prefix, cost.bytes, fits).await;
            }
            if !fits() {
                return Err(NotAdmitted::Full(prefix.clone()));
            }
        }
    }

    async fn pass(&self, caller: Option<u64>, costs: &Costs) -> Result<Admitted<'_>, NotAdmitted> {
        let windows = self.books().charge(costs, self.core.rt.mono_now())?;
        for (prefix, _) in costs.iter().filter(|(_, cost)| cost.rule.bytes.is_some()) {
            self.until_counted(prefix).await;
        }
        let mut held = Vec::new();
        // Children come first, so that a write that waits for its child does not hold the window of all siblings.
        for (window, size_bytes) in windows.into_iter().rev() {
            let permit = match window.try_enter(size_bytes) {
                Some(permit) => permit,
                None => {
                    mark!("write_waits_for_its_prefix");
                    self.hurry.notify_one();
                    window.enter(Ticket { size_bytes, caller }, size_bytes).await
                }
            };
            held.push((window, permit));
        }
        invariant_in_tests!(
            held.len() == costs.values().filter(|cost| cost.rule.bytes.is_some()).count(),
            "a write holds a part of each of its windows"
        );
        self.books().check_room(costs)?;
        if bug!("prefix-window-freed-before-the-count") {
            held.clear();
        }
        Ok(Admitted { limits: self, held, is_served: false })
    }

    fn tell_of_refusal(&self, prefix: &[u8], rule: &Rule, limit: &str) {
        mark!("prefix_limit_reached");
        self.metrics.refused.with_label_values(&[&count::label(rule.name.as_bytes()), limit]).inc();
        let (now, mut books) = (self.core.rt.mono_now(), self.books());
        if books.next_log_at <= now {
            books.next_log_at = now + LOG_INTERVAL;
            drop(books);
            tracing::warn!(prefix = escaped_key(prefix), rule = rule.name, limit, "refused a write at a prefix limit");
        }
    }

    /// The `count` fullest prefixes with a limit on bytes that are within `within` or contain it. Its time grows with the
    /// number of children, so call it on a worker.
    pub(crate) fn fullest(&self, within: &[u8], count: usize) -> Vec<LimitedPrefix> {
        if *self.stage.borrow() != Stage::Counted {
            return Vec::new();
        }
        let all = self.books().tally.stored.clone();
        let mut all = Vec::from_iter(all.iter().filter(|(it, _)| it.starts_with(within) || within.starts_with(it)));
        all.sort_by(|(_, one), (_, other)| other.fullness().total_cmp(&one.fullness()));
        let shown = all.into_iter().take(count).map(|(prefix, stored)| LimitedPrefix {
            prefix: escaped_key(prefix),
            bytes: stored.bytes,
            limit_bytes: stored.limit_bytes,
        });
        shown.collect()
    }

    /// The bytes that writes hold of all windows, and the writes that wait for some.
    pub(crate) fn in_use(&self) -> usize {
        self.books().gates.values().map(|gate| gate.window.in_use()).sum()
    }
}

impl PrefixQuotas for PrefixLimits {
    fn uses_since(&self, compacted: Revision, wanted: &dyn Fn(&[u8], QuotaUse) -> bool) -> Vec<(Vec<u8>, QuotaUse)> {
        let books = self.books();
        let all = books.tally.stored.iter().filter(|_| books.tally.compacted == Some(compacted));
        let uses = all.map(|(prefix, it)| (prefix, QuotaUse { used_bytes: it.bytes, limit_bytes: it.limit_bytes }));
        uses.filter(|(prefix, of)| wanted(prefix, *of)).map(|(prefix, of)| (prefix.clone(), of)).collect()
    }
}

impl Books {
    fn fits(&self, prefix: &[u8], cost: &Cost) -> bool {
        let early = || self.early.as_ref().map_or(0, |early| early.bytes_of(prefix));
        let stored = || early() + self.tally.stored.get(prefix).map_or(0, |stored| stored.bytes);
        cost.rule.bytes.is_none_or(|max| stored() + cost.bytes <= max)
    }

    fn check_room(&self, costs: &Costs) -> Result<(), NotAdmitted> {
        let full = costs.iter().find(|(prefix, cost)| !self.fits(prefix, cost));
        full.map_or(Ok(()), |(prefix, _)| Err(NotAdmitted::Full(prefix.clone())))
    }

    /// Charges the rates of all prefixes or of none. Returns the windows, and the part of each that the write needs.
    fn charge(&mut self, costs: &Costs, now: MonoTime) -> Result<Vec<(Arc<Queue>, usize)>, NotAdmitted> {
        self.check_room(costs)?;
        let is_spent = |prefix: &&Vec<u8>| self.gates.get(*prefix).is_some_and(|gate| gate.paid_at >= now + BURST);
        if let Some(prefix) = costs.keys().find(is_spent) {
            return Err(NotAdmitted::TooFast(prefix.clone()));
        }
        let mut windows = Vec::new();
        for (prefix, Cost { rule, bytes, puts, is_open }) in costs {
            let window_bytes = (rule.bytes.unwrap_or(0) / WINDOWS).clamp(1, 1 << 28);
            let new =
                || Gate { rule: Arc::clone(rule), window: Queue::new(window_bytes as usize).into(), paid_at: now };
            let gate = self.gates.entry(prefix.clone()).or_insert_with(new);
            if gate.rule != *rule {
                *gate = new();
            }
            if let Some(rate) = rule.puts_per_second {
                gate.paid_at = gate.paid_at.max(now) + Duration::from_nanos((puts * 1_000_000_000).div_ceil(rate));
            }
            if rule.bytes.is_some() {
                let part = if *is_open { window_bytes } else { window_bytes.min(*bytes) };
                windows.push((Arc::clone(&gate.window), part as usize));
            }
        }
        Ok(windows)
    }
}

fn add_put(costs: &mut Costs, rules: &PrefixRules, put: &PutRequest) {
    let bytes = ROW_OVERHEAD_BYTES_MAX + (put.key.len() + put.value.len()) as u64;
    rules.visit(&put.key, |prefix, rule| {
        let cost = Cost { rule: Arc::clone(rule), bytes, puts: 1, is_open: put.ignore_value };
        merge(costs, prefix.to_vec(), cost, u64::saturating_add);
    });
}

/// Adds, for each prefix, the cost of the more expensive branch.
fn add_txn(costs: &mut Costs, rules: &PrefixRules, txn: &TxnRequest) {
    let of_branch = |ops: &[RequestOp]| {
        let mut costs = Costs::new();
        for op in ops {
            match &op.request {
                Some(Request::RequestPut(put)) => add_put(&mut costs, rules, put),
                Some(Request::RequestTxn(inner)) => add_txn(&mut costs, rules, inner),
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {}
            }
        }
        costs
    };
    let mut larger = of_branch(&txn.success);
    of_branch(&txn.failure).into_iter().for_each(|(prefix, cost)| merge(&mut larger, prefix, cost, u64::max));
    larger.into_iter().for_each(|(prefix, cost)| merge(costs, prefix, cost, u64::saturating_add));
}

fn merge(costs: &mut Costs, prefix: Vec<u8>, mut cost: Cost, by: fn(u64, u64) -> u64) {
    if let Some(Cost { bytes, puts, is_open, .. }) = costs.get(&prefix) {
        cost =
            Cost { bytes: by(cost.bytes, *bytes), puts: by(cost.puts, *puts), is_open: cost.is_open | is_open, ..cost };
    }
    costs.insert(prefix, cost);
}
