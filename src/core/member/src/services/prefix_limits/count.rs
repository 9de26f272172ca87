//! Keeps the books of limited prefixes current, in two loops with a worker each.
//!
//! - `follow` adds the rows that are newer than the books, and then frees the windows of the calls that had ended before.
//!   It reads rows from the store, so it needs no special case for a snapshot from the leader.
//! - `recount` reads the rules. At the start, and after each compaction or change of rules, it counts the limited
//!   prefixes anew. The old rules and counts hold meanwhile. It remembers the length of each row, so it reads a row
//!   from the disk only once.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};
use quorate_runtime::sync::watch;
use quorate_runtime::{clock, invariant_in_tests, join, mark, select, spawn, tunable};
use quorate_store::{RowLengths, StoreError, View};
use quorate_types::{Revision, escaped_key};

use super::early::{EarlyCounts, Stage, count_slice};
use super::{PrefixLimits, PrefixRules};
use crate::admission::queue::Ticket;
use crate::calls::linearizer::Linearizer;
use crate::metrics::registry::register;
use crate::shared::Core;
use crate::status::until_ready;

/// The time between two counts of new rows while no write waits.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two looks at the rules and at the compacted revision.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The bytes of each limited prefix up to a revision.
pub(super) struct Tally {
    pub rules: Arc<PrefixRules>,
    revision: Revision,
    /// The last compaction before the count; `None` before the first count.
    pub compacted: Option<Revision>,
    pub stored: BTreeMap<Vec<u8>, Stored>,
}

#[derive(Clone, Copy)]
pub(super) struct Stored {
    pub bytes: u64,
    pub limit_bytes: u64,
    is_child: bool,
}

impl Stored {
    pub fn fullness(&self) -> f64 {
        self.bytes as f64 / self.limit_bytes as f64
    }
}

impl Tally {
    pub fn new(rules: Arc<PrefixRules>) -> Self {
        Self { rules, revision: Revision(0), compacted: None, stored: BTreeMap::new() }
    }

    fn of(view: &View, rules: &Arc<PrefixRules>, known: &RowLengths) -> Result<(Self, RowLengths), StoreError> {
        let (revision, compacted) = (view.revision(), Some(view.compact_revision()));
        let mut tally = Self { revision, compacted, ..Self::new(Arc::clone(rules)) };
        // An empty prefix is shown too, so that a misspelt rule can be noticed.
        rules.all().filter(|rule| !rule.is_for_children()).for_each(|rule| tally.add(rule.prefix(), 0));
        let lengths = view.visit_sizes(&rules.counted_ranges(), known, |key, bytes| {
            tally.add(key, bytes);
            ControlFlow::Continue(())
        })?;
        Ok((tally, lengths))
    }

    fn add(&mut self, key: &[u8], bytes: u64) {
        self.rules.visit(key, |prefix, rule| match (self.stored.get_mut(prefix), rule.bytes) {
            (Some(stored), _) => stored.bytes += bytes,
            (None, Some(limit_bytes)) => {
                self.stored.insert(prefix.to_vec(), Stored { bytes, limit_bytes, is_child: rule.is_for_children() });
            }
            (None, None) => {}
        });
    }

    /// Adds the rows of `newer`. Afterwards `newer` has the totals of its prefixes.
    fn extend(&mut self, newer: &mut Self) {
        assert!(newer.revision >= self.revision, "the store's revision never falls");
        invariant_in_tests!(Arc::ptr_eq(&self.rules, &newer.rules), "rows are added to a count with the same rules");
        self.revision = newer.revision;
        for (prefix, stored) in &mut newer.stored {
            stored.bytes += self.stored.get(prefix).map_or(0, |before| before.bytes);
            self.stored.insert(prefix.clone(), *stored);
        }
    }

    /// True if each prefix can have metrics of its own.
    fn has_few(&self) -> bool {
        self.stored.len() <= 1000
    }
}

/// Runs until the member stops.
pub(crate) async fn run(
    limits: Arc<PrefixLimits>,
    core: Core,
    linearizer: Arc<Linearizer>,
    ready: watch::Receiver<bool>,
) {
    select! {
        biased;
        () = core.stopping.asked() => {}
        _ = async { join!(follow(&limits, &core, &linearizer, ready), recount(&limits)) } => {}
    }
}

async fn follow(limits: &Arc<PrefixLimits>, core: &Core, linearizer: &Linearizer, ready: watch::Receiver<bool>) {
    let (rt, worker) = (&core.rt, core.rt.worker("prefix-limits"));
    // The process before this one has left no windows. A ready member has applied that process's writes.
    until_ready(ready).await;
    let view = core.reader.view();
    limits.books().tally.revision = view.revision();
    limits.books().early = Some(EarlyCounts::new(view));
    limits.stage.send_replace(Stage::Early);
    let (mut ended, mut unconfirmed) = (Vec::new(), Vec::new());
    loop {
        ended.append(&mut limits.books().served);
        unconfirmed.append(&mut limits.books().unserved);
        if !unconfirmed.is_empty() && linearizer.linearize().await.is_ok() {
            ended.append(&mut unconfirmed);
        }
        let own = Arc::clone(limits);
        let Ok(counted) = spawn::run_on(&*worker, move || own.count_new_rows()).await else { return };
        match counted {
            Ok(()) => ended.clear(),
            Err(error) => limits.read_failed(&error),
        }
        _ = clock::timeout(
            &**rt,
            tunable!("prefix-follow-interval", FOLLOW_INTERVAL, ms = 20..=100),
            limits.hurry.notified(),
        )
        .await;
    }
}

async fn recount(limits: &Arc<PrefixLimits>) {
    let (core, worker) = (&limits.core, limits.core.rt.background_worker("prefix-recount"));
    let mut rules = Arc::clone(&limits.books().tally.rules);
    let (mut counted, mut last_read, mut told) = (None, None, None);
    let mut lengths = Arc::new(RowLengths::default());
    // The simulator has few rows, so it makes the first count late instead of long.
    core.rt.sleep(tunable!("prefix-count-delay", Duration::ZERO, ms = 0..=5_000)).await;
    loop {
        let due = (Arc::clone(&rules), core.reader.view().compact_revision());
        if counted.as_ref() != Some(&due) {
            let (own, rules, known) = (Arc::clone(limits), Arc::clone(&rules), Arc::clone(&lengths));
            let counting = move || {
                let (tally, lengths) = Tally::of(&own.core.reader.view(), &rules, &known)?;
                own.books().recount = Some(tally);
                Ok(lengths)
            };
            let Ok(result) = spawn::run_on(&*worker, counting).await else { return };
            match result {
                Ok(found) => (counted, lengths) = (Some(due), Arc::new(found)),
                Err(error) => limits.read_failed(&error),
            }
            limits.hurry.notify_one();
        }
        core.rt.sleep(tunable!("prefix-look-interval", LOOK_INTERVAL, ms = 50..=500)).await;
        let own = Arc::clone(limits);
        let looking = move || {
            let now = own.core.rt.mono_now();
            own.books().gates.retain(|_, gate| gate.paid_at > now || Arc::strong_count(&gate.window) > 1);
            own.source.read()
        };
        let Ok(read) = spawn::run_on(&*worker, looking).await else { return };
        // An editor may have written only a part of the file, so a content counts once it was read twice.
        if last_read.replace(read.clone()).as_ref() != Some(&read) {
            continue;
        }
        limits.metrics.invalid.set(read.is_err().into());
        match &read {
            Ok(new) if *new != *rules => {
                tracing::info!(rules = new.all().count(), "read new prefix limits");
                if new.all().next().is_none() {
                    tracing::warn!("the file of prefix limits has no rule any more; no prefix is limited");
                }
                rules = Arc::new(new.clone());
            }
            Err(reason) if told.as_ref() != Some(reason) => {
                tracing::warn!(reason, "cannot read the prefix limits; the old ones stay");
            }
            _ => {}
        }
        told = read.err();
    }
}

impl PrefixLimits {
    /// Brings the books to the newest revision. Blocking.
    fn count_new_rows(&self) -> Result<(), StoreError> {
        let mut books = self.books();
        let recount = books.recount.take();
        let Tally { rules, revision, .. } = recount.as_ref().unwrap_or(&books.tally);
        let (mut newer, after) = (Tally::new(Arc::clone(rules)), *revision);
        drop(books);
        match self.core.reader.visit_sizes_after(after, |key, bytes| newer.add(key, bytes)) {
            Ok(revision) => newer.revision = revision,
            Err(error) => {
                let mut books = self.books();
                books.recount = books.recount.take().or(recount);
                return Err(error);
            }
        }
        if let Some(mut recount) = recount {
            recount.extend(&mut newer);
            self.metrics.show_only(&recount);
            let mut books = self.books();
            // The old books may be large, so they are dropped outside the lock.
            let _old = (std::mem::replace(&mut books.tally, recount), books.early.take());
            drop(books);
            self.stage.send_if_modified(|stage| std::mem::replace(stage, Stage::Counted) != Stage::Counted);
        } else {
            let is_counted = *self.stage.borrow() == Stage::Counted;
            let mut books = self.books();
            invariant_in_tests!(!is_counted || books.early.is_none(), "the rows from before the start count once");
            let had_few = books.tally.has_few();
            books.tally.extend(&mut newer);
            if is_counted && had_few && !books.tally.has_few() {
                self.metrics.show_only(&books.tally);
            } else if is_counted {
                drop(books);
                self.metrics.show(&newer, had_few);
            }
        }
        Ok(())
    }

    fn read_failed(&self, error: &StoreError) {
        // A snapshot or a defragmentation has replaced the database. The next attempt reads the new one.
        if !matches!(error, StoreError::Closed { .. }) {
            self.core.stopping.read_failed("the count of limited prefixes", error);
        }
    }
}

impl PrefixLimits {
    /// Waits until the books have the rows of `prefix` from before the start.
    pub(super) async fn until_counted(&self, prefix: &[u8]) {
        let mut stage = self.stage.subscribe();
        select! {
            biased;
            () = async { _ = stage.wait_for(|stage| *stage == Stage::Counted).await } => {}
            Some(()) = self.count_early(prefix) => {}
        }
    }

    /// `None` if the write must rely on the first count. That count also reports rows that cannot be read.
    async fn count_early(&self, prefix: &[u8]) -> Option<()> {
        self.stage.subscribe().wait_for(|stage| *stage != Stage::Starting).await.ok()?;
        let turn = self.books().early.as_mut()?.of(prefix).turn.clone();
        let _turn = turn.enter(Ticket::default(), 1).await;
        loop {
            let counting = {
                let mut books = self.books();
                let (rules, early) = (Arc::clone(&books.tally.rules), books.early.as_mut()?);
                let Some(from) = early.of(prefix).next.clone() else { return Some(()) };
                let (view, prefix) = (Arc::clone(&early.view), prefix.to_vec());
                move || count_slice(&view, &rules, &prefix, &from)
            };
            let (bytes, next) = self.early_workers.run(counting).await.ok()?.ok()?;
            mark!("prefix_counted_by_a_write");
            let mut books = self.books();
            let progress = books.early.as_mut()?.of(prefix);
            (progress.bytes, progress.next) = (progress.bytes + bytes, next);
        }
    }
}

pub(super) struct LimitMetrics {
    bytes: IntGaugeVec,
    limit_bytes: IntGaugeVec,
    pub refused: IntCounterVec,
    invalid: IntGauge,
    digest: IntGauge,
}

impl LimitMetrics {
    pub fn register(registry: &Registry) -> Self {
        let by_prefix = |name, help| register(registry, IntGaugeVec::new(Opts::new(name, help), &["prefix"]));
        let gauge = |name, help| register(registry, IntGauge::new(name, help));
        let refused = Opts::new("quorate_prefix_refused_total", "Writes that a prefix limit has refused.");
        Self {
            bytes: by_prefix("quorate_prefix_bytes", "Stored bytes of a limited prefix, history included."),
            limit_bytes: by_prefix("quorate_prefix_limit_bytes", "The limit of a prefix."),
            refused: register(registry, IntCounterVec::new(refused, &["rule", "limit"])),
            invalid: gauge("quorate_prefix_rules_invalid", "Whether the file of prefix limits is refused: 1 is yes."),
            digest: gauge("quorate_prefix_rules_digest", "A hash of the prefix limits that are in force."),
        }
    }

    /// There may be any number of small children. Unless `all` is set, they are shown from half of their limit on.
    fn show(&self, tally: &Tally, all: bool) {
        for (prefix, stored) in tally.stored.iter().filter(|(_, it)| all || !it.is_child || it.fullness() >= 0.5) {
            for (series, bytes) in [(&self.bytes, stored.bytes), (&self.limit_bytes, stored.limit_bytes)] {
                series.with_label_values(&[label(prefix)]).set(bytes.try_into().unwrap_or(i64::MAX));
            }
        }
    }

    pub fn show_only(&self, tally: &Tally) {
        self.bytes.reset();
        self.limit_bytes.reset();
        self.digest.set(tally.rules.digest().into());
        self.show(tally, tally.has_few());
    }
}

/// `doctor` splits labels at commas.
pub(super) fn label(prefix: &[u8]) -> String {
    escaped_key(prefix).replace(',', "\\x2c")
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest};
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;
    use crate::{Member, MemberConfig, NotAdmitted, PrefixRulesSource};

    #[derive(Debug)]
    struct Tenants;

    impl PrefixRulesSource for Tenants {
        fn first(&self) -> PrefixRules {
            PrefixRules::parse("/t/* bytes=10kB").unwrap()
        }

        fn read(&self) -> Result<PrefixRules, String> {
            Ok(self.first())
        }
    }

    fn put(key: &'static str, bytes: usize) -> InternalRaftRequest {
        let put = PutRequest { key: key.into(), value: vec![7; bytes].into(), ..Default::default() };
        InternalRaftRequest { put: Some(put), ..Default::default() }
    }

    #[test]
    fn limits_hold_and_writes_pass_while_the_first_count_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let config = MemberConfig::single("m1", dir.path(), "http://127.0.0.1:2380", "http://127.0.0.1:2379");
        TokioRuntime::run(1, |rt| async move {
            let member = Member::start(rt, config.clone()).await.unwrap();
            for key in ["/t/a/1", "/t/a/2", "/t/a/2", "/t/a/2", "/t/a/3", "/t/a/4", "/t/bc"] {
                member.propose(Box::new(put(key, 1000))).await.unwrap();
            }
            let config = Arc::new(MemberConfig { prefix_rules: Some(Arc::new(Tenants)), ..config });
            let core = crate::shared::Core { config, ..member.parts.core.clone() };
            let limits = PrefixLimits::of(&core, &member.parts.linearizer, &member.parts.full_quotas).unwrap();
            let writing = async {
                for (key, bytes, fits) in [
                    ("/t/new/1", 9000, true),
                    ("/t/b", 9500, true),
                    ("/t/a/5", 4000, false),
                    ("/t/a/5", 3000, true),
                    ("/t/a/6", 1000, false),
                ] {
                    match limits.admit(None, &put(key, bytes)).await {
                        Ok(admitted) if fits => {
                            member.propose(Box::new(put(key, bytes))).await.unwrap();
                            admitted.applied();
                        }
                        other => {
                            assert!(!fits && matches!(other, Err(NotAdmitted::Full(_))), "{key}: {:?}", other.err())
                        }
                    }
                }
            };
            select! {
                biased;
                () = follow(&limits, &member.parts.core, &member.parts.linearizer, member.parts.ready.clone()) => unreachable!("the member runs"),
                () = writing => {}
            }
            member.stop();
            member.stopped().await;
        });
    }
}
