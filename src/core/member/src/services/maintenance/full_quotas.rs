//! Compacts when history is what fills a quota: the store's, or that of a prefix (`--auto-compaction-when-full`).
//!
//! The older half of that history goes, but no revision that is younger than [`KEPT`]. That happens in two cases:
//!
//! - Three quarters of the quota are used, and overwritten values take a tenth. Deleted keys do not count here, or a
//!   mistaken deletion would bring about the compaction that makes it final.
//! - 95 % are used or a write does not fit, and all history takes a fiftieth. The write waits for the compaction.
//!
//! A compaction takes the history of all keys. So nothing is compacted for a prefix that is full of current values, and a
//! prefix gets only revisions that are older than the retention ([`kept_from_prefixes`]). Its own writes are refused instead.
//!
//! Each voter decides for itself, because the limits are not replicated and the leader may be an etcd. Members that decide
//! at the same moment choose nearly the same revision.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::{invariant_in_tests, mark, select, spawn};
use quorate_store::{PrefixHistory, StoreError};
use quorate_types::{AutoCompaction, Revision, escaped_key};

use super::auto_compaction::compact;
use super::quota;
use crate::calls::proposer::Proposer;
use crate::config::MemberConfig;
use crate::shared::Core;

/// The prefix that stands for the quota of the whole store.
pub const WHOLE: &[u8] = b"";

/// No younger revision is compacted, so a flood cannot overtake other clients' lists and watches. It is slowed down to
/// this pace instead. The time is below the five seconds after which most clients give a write up.
pub const KEPT: Duration = Duration::from_secs(3);

/// The history that no prefix can take from the others, without a retention. kube-apiserver keeps as much for its clients.
const KEPT_FROM_PREFIXES: Duration = Duration::from_secs(5 * 60);

/// How often the revision is noted within the time that is kept. That also bounds the compactions for a full prefix.
const NOTES: u32 = 15;

const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// How often a waiting write looks for room.
const WAIT_INTERVAL: Duration = Duration::from_millis(50);

/// A measurement counts for this many times as long as it took. That bounds the work for a quota that stays full.
const RESTS_TIMES: u32 = 50;

/// For how long a revision is safe from the quotas of prefixes. `None` if the retention is a number, which its own
/// compactions leave nothing beyond.
fn kept_from_prefixes(config: &MemberConfig) -> Option<Duration> {
    match config.auto_compaction {
        None => Some(KEPT_FROM_PREFIXES),
        Some(AutoCompaction::Periodic(period)) => Some(period.max(KEPT)),
        Some(AutoCompaction::Revision { .. }) => None,
    }
}

/// Finds the newest revision that is known to be older than `kept`.
struct Ages {
    kept: Duration,
    young: VecDeque<(MonoTime, Revision)>,
    old_enough: Revision,
}

impl Ages {
    fn new(kept: Duration) -> Self {
        Self { kept, young: VecDeque::new(), old_enough: Revision(0) }
    }

    fn old_enough(&mut self, now: MonoTime, newest: Revision) -> Revision {
        invariant_in_tests!(self.young.back().is_none_or(|(_, last)| *last <= newest), "the revision never falls");
        if self.young.back().is_none_or(|(at, _)| now - *at >= self.kept / NOTES) {
            self.young.push_back((now, newest));
        }
        while let Some((_, revision)) = self.young.pop_front_if(|(at, _)| now - *at >= self.kept) {
            self.old_enough = revision;
        }
        self.old_enough
    }
}

/// The use of one quota.
#[derive(Clone, Copy)]
pub(crate) struct QuotaUse {
    pub used_bytes: u64,
    pub limit_bytes: u64,
}

impl QuotaUse {
    pub fn is_nearly_full(self) -> bool {
        self.used_bytes >= self.limit_bytes / 4 * 3
    }
}

/// The quotas of prefixes.
pub(crate) trait PrefixQuotas: Send + Sync {
    /// The use of the `wanted` quotas, unless it is known only from before the compaction at `compacted`.
    fn uses_since(&self, compacted: Revision, wanted: &dyn Fn(&[u8], QuotaUse) -> bool) -> Vec<(Vec<u8>, QuotaUse)>;
}

/// The history of one quota, since the last compaction.
#[derive(Clone, Copy)]
struct Measured {
    of: QuotaUse,
    history: PrefixHistory,
    valid_until: MonoTime,
}

impl Measured {
    /// The compaction that helps a write of `cost_bytes`, if there is one.
    fn cure(&self, cost_bytes: u64) -> Option<Revision> {
        let (QuotaUse { used_bytes, limit_bytes }, all) = (self.of, self.history.all);
        let would_fit = used_bytes.saturating_sub(all.bytes) + cost_bytes < limit_bytes;
        all.half_freed_at.filter(|_| all.bytes >= limit_bytes / 50 && would_fit)
    }

    /// True if no compaction helps that write. A measurement from when it still fitted lacks the history since then.
    fn refuses(&self, cost_bytes: u64) -> bool {
        self.of.used_bytes + cost_bytes >= self.of.limit_bytes && self.cure(cost_bytes).is_none()
    }

    /// The compaction that is due before a write has to wait.
    fn precaution(&self) -> Option<Revision> {
        let (QuotaUse { used_bytes, limit_bytes }, overwritten) = (self.of, self.history.overwritten);
        let early = overwritten.half_freed_at.filter(|_| overwritten.bytes >= limit_bytes / 10);
        early.filter(|_| self.of.is_nearly_full()).or(self.cure(0).filter(|_| used_bytes >= limit_bytes / 20 * 19))
    }
}

#[derive(Default)]
struct Findings {
    /// The revision of the last compaction before the measurements.
    compacted: Revision,
    /// The newest revision that may be compacted for a prefix, if it is after that one.
    due_for_prefixes: Option<Revision>,
    measured: BTreeMap<Vec<u8>, Measured>,
    /// The smallest write that has waited for each quota since the last look.
    wanted: BTreeMap<Vec<u8>, u64>,
}

/// What the task and the waiting writes tell each other.
pub struct FullQuotas {
    core: Core,
    findings: Mutex<Findings>,
}

impl FullQuotas {
    pub(crate) fn new(core: &Core) -> Arc<Self> {
        Arc::new(Self { core: core.clone(), findings: Mutex::default() })
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().expect("no holder of the lock panics")
    }

    /// Waits until a write of `cost_bytes` `fits` the quota of `prefix`, or until no compaction will help it in time.
    pub(crate) async fn until_room(&self, prefix: &[u8], cost_bytes: u64, fits: impl Fn() -> bool) {
        let Core { rt, config, stopping, .. } = &self.core;
        let waiting = async {
            while config.compacts_when_full && !stopping.is_asked() && !fits() && self.asks_for(prefix, cost_bytes) {
                mark!("write_waits_for_a_compaction");
                rt.sleep(WAIT_INTERVAL).await;
            }
        };
        _ = clock::timeout(&**rt, config.request_timeout(), waiting).await;
    }

    /// Asks the task for room. False if it has found that no compaction helps.
    fn asks_for(&self, prefix: &[u8], cost_bytes: u64) -> bool {
        let mut findings = self.findings();
        let smallest = findings.wanted.entry(prefix.to_vec()).or_insert(cost_bytes);
        *smallest = cost_bytes.min(*smallest);
        let may_compact = prefix == WHOLE || findings.due_for_prefixes.is_some();
        findings.measured.get(prefix).is_none_or(|measured| may_compact && !measured.refuses(cost_bytes))
    }

    /// Runs until the member stops.
    pub(crate) async fn run(self: Arc<Self>, limits: Option<Arc<impl PrefixQuotas>>, proposer: Arc<Proposer>) {
        select! {
            biased;
            () = self.core.stopping.asked() => {}
            () = self.keep_room(limits.as_deref(), &proposer) => {}
        }
    }

    async fn keep_room(self: &Arc<Self>, limits: Option<&impl PrefixQuotas>, proposer: &Proposer) {
        let Core { rt, reader, status, stopping, .. } = &self.core;
        let worker = rt.background_worker("full-quotas");
        let (mut of_store, mut of_prefixes) = (Ages::new(KEPT), kept_from_prefixes(&self.core.config).map(Ages::new));
        loop {
            rt.sleep(LOOK_INTERVAL).await;
            let (view, now) = (reader.view(), rt.mono_now());
            let old_enough = of_store.old_enough(now, view.revision());
            let due_for_prefixes = of_prefixes.as_mut().map(|ages| ages.old_enough(now, view.revision()));
            let (compacted, is_settled) =
                (view.compact_revision(), view.finished_compact_revision() >= view.compact_revision());
            drop(view);
            // Revision 1 has no rows.
            self.findings().due_for_prefixes = due_for_prefixes.filter(|due| *due > compacted.max(Revision(1)));
            let full = self.full(limits, compacted, is_settled);
            if full.is_empty() || status.raft().is_learner {
                continue;
            }
            let own = Arc::clone(self);
            let Ok(found) = spawn::run_on(&*worker, move || own.cures(full)).await else { return };
            let cures = found.unwrap_or_else(|error| {
                // A snapshot or a defragmentation may have replaced the database. The next look reads the new one.
                if !matches!(error, StoreError::Closed { .. }) {
                    stopping.read_failed("the measurement of a full quota", &error);
                }
                Vec::new()
            });
            let due = cures.into_iter().filter(|(revision, _)| *revision <= old_enough).max();
            // Another member may have compacted meanwhile.
            let Some((revision, prefix)) = due.filter(|_| reader.view().compact_revision() == compacted) else {
                continue;
            };
            invariant_in_tests!(revision > compacted, "a cure goes beyond the last compaction");
            invariant_in_tests!(
                prefix == WHOLE || Some(revision) <= due_for_prefixes,
                "no prefix takes young history from the others"
            );
            let prefix = escaped_key(&prefix);
            tracing::info!(revision = revision.0, prefix, "starting auto compaction, because history fills a quota");
            match compact(proposer, revision.0).await {
                Ok(()) => mark!("full_quota_compacted"),
                Err(error) => {
                    tracing::warn!(revision = revision.0, prefix, %error, "failed auto compaction of a full quota");
                    rt.sleep(KEPT).await;
                }
            }
        }
    }

    /// The full quotas, each with the size of the write that waits for it. A use counts only once it shows what the last
    /// compaction has freed: for the whole store, that is when the compaction `is_settled`.
    fn full(&self, limits: Option<&impl PrefixQuotas>, compacted: Revision, is_settled: bool) -> Vec<FullQuota> {
        let mut wanted = std::mem::take(&mut self.findings().wanted);
        // During an alarm no write waits.
        if let Some(room_bytes) = quota::room_for_an_alarm(&self.core.config, &self.core.reader) {
            wanted.insert(WHOLE.to_vec(), room_bytes);
        }
        let is_full = |prefix: &[u8], of: QuotaUse| {
            of.is_nearly_full()
                || wanted.get(prefix).is_some_and(|cost_bytes| of.used_bytes + cost_bytes >= of.limit_bytes)
        };
        let whole = self.core.config.quota_bytes.filter(|_| is_settled);
        let whole = whole.map(|limit_bytes| QuotaUse { used_bytes: self.core.reader.in_use_bytes(), limit_bytes });
        let mut full = BTreeMap::from_iter(whole.filter(|of| is_full(WHOLE, *of)).map(|of| (WHOLE.to_vec(), of)));
        full.extend(limits.into_iter().flat_map(|limits| limits.uses_since(compacted, &is_full)));
        let mut findings = self.findings();
        let is_current = std::mem::replace(&mut findings.compacted, compacted) == compacted;
        findings.measured.retain(|prefix, _| is_current && full.contains_key(prefix));
        let with_write = |(prefix, of): (Vec<u8>, QuotaUse)| {
            let cost_bytes = wanted.get(&prefix).copied().filter(|bytes| of.used_bytes + bytes >= of.limit_bytes);
            FullQuota { cost_bytes, prefix, of }
        };
        full.into_iter().map(with_write).collect()
    }

    /// The compactions that would help, each with its prefix. Blocking.
    fn cures(&self, full: Vec<FullQuota>) -> Result<Vec<(Revision, Vec<u8>)>, StoreError> {
        let (rt, mut cures) = (&self.core.rt, Vec::new());
        for FullQuota { prefix, of, cost_bytes } in full {
            let (begun_at, known) = (rt.mono_now(), self.findings().measured.get(&prefix).copied());
            let measured = match known.filter(|known| begun_at < known.valid_until) {
                Some(known) => known,
                None => {
                    let history = self.core.reader.view().old_revisions(&prefix)?;
                    let measured =
                        Measured { of, history, valid_until: begun_at + RESTS_TIMES * (rt.mono_now() - begun_at) };
                    self.findings().measured.insert(prefix.clone(), measured);
                    measured
                }
            };
            // A write that can never fit is no reason to compact, and no reason not to.
            let (needed, precaution) = (cost_bytes.and_then(|bytes| measured.cure(bytes)), measured.precaution());
            let cure = match self.findings().due_for_prefixes {
                _ if prefix == WHOLE => needed.or(precaution),
                // A write cannot wait until half of the history is old enough, so it gets what is.
                Some(due) => {
                    needed.map(|revision| revision.min(due)).or(precaution.filter(|revision| *revision <= due))
                }
                None => None,
            };
            cures.extend(cure.map(|revision| (revision, prefix)));
        }
        Ok(cures)
    }
}

struct FullQuota {
    prefix: Vec<u8>,
    of: QuotaUse,
    /// The size of the write that waits.
    cost_bytes: Option<u64>,
}

#[cfg(test)]
mod tests {
    use quorate_store::OldRevisions;

    use super::*;

    /// A quota of 1000 bytes. The deletions are at revision 9, and the other history is older.
    fn measured(used_bytes: u64, overwritten_bytes: u64, deleted_bytes: u64) -> Measured {
        let old = |bytes, at| OldRevisions { bytes, half_freed_at: (bytes > 0).then_some(Revision(at)) };
        let all = old(overwritten_bytes + deleted_bytes, if deleted_bytes > overwritten_bytes { 9 } else { 7 });
        let history = PrefixHistory { all, overwritten: old(overwritten_bytes, 7) };
        Measured { of: QuotaUse { used_bytes, limit_bytes: 1000 }, history, valid_until: MonoTime::from_nanos(0) }
    }

    #[test]
    fn only_history_that_stands_in_the_way_is_compacted() {
        for (bytes, cost_bytes, helps) in [(20, 20, true), (19, 20, false), (500, 509, true), (500, 510, false)] {
            let cure = measured(990, bytes, 0).cure(cost_bytes);
            assert_eq!(cure, helps.then_some(Revision(7)), "{bytes} for {cost_bytes}");
        }
    }

    #[test]
    fn a_write_is_not_refused_for_a_measurement_from_before_a_burst() {
        assert!(!measured(920, 0, 0).refuses(10));
        assert!(!measured(990, 70, 0).refuses(10));
        assert!(measured(990, 0, 0).refuses(10));
    }

    #[test]
    fn deleted_keys_stay_until_their_room_is_needed() {
        for (used_bytes, overwritten_bytes, deleted_bytes, due) in [
            (749, 700, 0, None),
            (750, 100, 600, Some(7)),
            (949, 99, 800, None),
            (950, 0, 20, Some(9)),
            (999, 0, 19, None),
        ] {
            let found = measured(used_bytes, overwritten_bytes, deleted_bytes).precaution();
            assert_eq!(found, due.map(Revision), "{used_bytes}, {overwritten_bytes}, {deleted_bytes}");
        }
    }
}
