//! Collects the evidence about a run's archive. During the run it notes states of the members that write the archive,
//! and compares each member's lag with what the store has.
//! Afterwards it runs the real `quorateutl` on two copies of the archive: of a random moment, and of the end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate_archive::names::Stamp;
use quorate_archive::{Catalog, Flaw, Owner, Point, Series};
use quorate_member::Member;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_runtime::Rt;
use quorate_sim_oracle::checkers::{ArchiveClaims, ArchiveEvidence, ArchivedState, LagClaim, Pruning, Restore, judges};
use quorate_sim_world::bucket::{ProcessId, SimBucket, StoreCopy};
use quorate_sim_world::clock::{self, SimTime, by};
use quorate_sim_world::{World, lock};
use quorate_store::View;
use quorate_utl::ArchiveHistory;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::cluster::archive_tools::{self as tools, ARCHIVE};
use crate::run::evidence::retention::Retention;

/// The longest time between two noted states.
const NOTE_EVERY_MS: u64 = 3000;
/// The healed cluster must have archived everything within this time.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(60);
/// The time between two readings of the lags. A member renews its figures once a second.
const READ_EVERY: Duration = Duration::from_millis(500);
const SMALL_LAG: Duration = Duration::from_secs(5);
/// A member may notice a loss this much later than the time between its checks.
const NOTICE_LIMIT: Duration = Duration::from_secs(4);
/// The number of noted states that are restored, and of series that are verified.
const RESTORES: usize = 3;

/// Watches the archive of a run.
pub(in crate::run) struct ArchiveAuditor {
    world: Arc<World>,
    cluster: Arc<Cluster>,
    bucket: Arc<SimBucket>,
    /// States by their process, their last entry, and the number of forced starts before them.
    noted: Mutex<Vec<(ProcessId, u64, u64, ArchivedState)>>,
    /// The store at a random moment of the run.
    midway: Mutex<Option<StoreCopy>>,
    lacking: OnceLock<i64>,
    /// The revision that the healed cluster has shown as archived, and a series that had it.
    archived: OnceLock<(i64, String)>,
    lags: Mutex<Vec<LagClaim>>,
    prunings: Mutex<Vec<Pruning>>,
    /// The time after which every member must know of a loss.
    notice_time: Duration,
}

/// What was read from one process.
#[derive(Default)]
struct Readings {
    /// At each reading: the last applied entry, and the last one that the store could restore.
    entries: Vec<(SimTime, u64, u64)>,
    /// The requests at the last reading. If they have changed, the figures are new: a paused process keeps its old ones.
    requests: f64,
    /// The number of requests that it had applied then.
    applies: f64,
}

impl ArchiveAuditor {
    /// Begins to note states. `None` if the cluster has no archive.
    pub fn start(world: &Arc<World>, cluster: &Arc<Cluster>) -> Option<Arc<Self>> {
        let (bucket, cluster) = (cluster.bucket.clone()?, Arc::clone(cluster));
        let settings = cluster.settings(&cluster.machines[0], &[]).archive?;
        let auditor = Arc::new(Self {
            notice_time: settings.check_interval() + NOTICE_LIMIT,
            archived: OnceLock::new(),
            lags: Mutex::default(),
            prunings: Mutex::default(),
            world: Arc::clone(world),
            cluster,
            bucket,
            noted: Mutex::default(),
            midway: Mutex::default(),
            lacking: OnceLock::new(),
        });
        let (noting, mut rng) = (Arc::clone(&auditor), world.rng("noted states"));
        world.new_node("auditor of the archive").spawn(async move {
            for looks in 1.. {
                clock::sleep(Duration::from_millis(rng.between(100, NOTE_EVERY_MS))).await;
                // So each moment is as likely as any other.
                if rng.below(looks) == 0 {
                    *lock(&noting.midway) = Some(noting.bucket.copy());
                }
                if let Some((process, view)) = noting.writers().max_by_key(|(_, view)| view.applied()) {
                    let (index, forced_starts) = (view.applied().0.0, noting.cluster.forced_starts());
                    lock(&noting.noted).extend(state_of(&view).map(|state| (process, index, forced_starts, state)));
                }
            }
        });
        let reading = Arc::clone(&auditor);
        world.new_node("reader of the archive's lag").spawn(async move {
            let (mut readings, mut retention) = (BTreeMap::new(), Retention::new(settings.retention));
            loop {
                clock::sleep(READ_EVERY).await;
                let restorable = reading.bucket.restorable();
                reading
                    .read_lags(&mut readings, restorable.iter().map(|(_, range)| range.end().index).max().unwrap_or(0));
                lock(&reading.prunings).extend(retention.look(&reading.cluster, &reading.bucket, restorable));
            }
        });
        Some(auditor)
    }

    /// Notes what each member with a small lag claims. The store can restore the entry `restorable`.
    fn read_lags(&self, readings: &mut BTreeMap<ProcessId, Readings>, restorable: u64) {
        for machine in self.cluster.members() {
            let (Some(member), process) = (machine.member(), (machine.machine, machine.starts())) else { continue };
            let ([lag_secs, requests, applies], at) = (figures(&member), clock::now());
            let (earlier, lag) = (readings.entry(process).or_default(), Duration::from_secs_f64(lag_secs));
            // Entries without a request have no data, and the backlog may leave them out.
            let has_no_news = std::mem::replace(&mut earlier.applies, applies) == applies;
            let same = earlier.entries.last().filter(|_| has_no_news).map(|(_, entry, _)| *entry);
            earlier.entries.push((at, same.unwrap_or(member.view().applied().0.0), restorable));
            if std::mem::replace(&mut earlier.requests, requests) == requests || lag > SMALL_LAG {
                continue;
            }
            // The member counts by its own clock, which may be slow.
            let real = |time: Duration| time * 1_000_000 / (1_000_000 - machine.clock.errors().rate_ppm_max as u32);
            // A member cannot know of a recent loss. Then its claim is about the time before it had to notice.
            let may_err = self.bucket.faithful_for() < real(lag + self.notice_time);
            let age = real(lag + READ_EVERY * 2 + if may_err { self.notice_time } else { Duration::ZERO });
            let Some(then) = earlier.entries.iter().rposition(|(time, ..)| at.since(*time) > age) else { continue };
            let (claimed, since) = (earlier.entries[then].1, &earlier.entries[then..]);
            // The entries that a process has found at its start never pass its backlog.
            if claimed > earlier.entries[0].1 {
                let meanwhile = since.iter().filter(|_| may_err).map(|(.., restorable)| *restorable);
                let mut restorable = meanwhile.fold(restorable, u64::max);
                // The member may have checked a snapshot before its loss, and seen the entry's piece only after that.
                if may_err && claimed > restorable {
                    restorable = restorable.max(self.bucket.restorable_without_losses(since[0].0));
                }
                lock(&self.lags).push(LagClaim { at, process, claimed, restorable });
            }
        }
    }

    /// The running members that have written pieces.
    fn writers(&self) -> impl Iterator<Item = (ProcessId, Arc<View>)> {
        self.cluster.members().into_iter().filter_map(|machine| {
            let process = (machine.machine, machine.starts());
            (!self.bucket.series_of(process).is_empty()).then(|| Some((process, machine.member()?.view())))?
        })
    }

    /// Takes the archive over if a member asks for that, and docs/backup.md names the cause: the store has no owner record, the
    /// record has no address of today's voters, or a conversion has begun another lineage. In every other case the cluster must keep its archive
    /// by itself.
    async fn take_over_if_due(&self) -> bool {
        let mut members = self.cluster.members().into_iter().filter_map(|machine| machine.member());
        let Some(member) = members.find(tools::needs_takeover) else { return false };
        let owner =
            Owner::read(&tools::open(&tools::runtime(&self.world), &self.bucket)).await.expect("a healed store");
        let view = member.view();
        let mut urls = view.members().iter().filter(|it| !it.is_learner).flat_map(|voter| &voter.peer_urls);
        let has_other_lineage =
            |owner: &Owner| owner.identity.as_ref().is_some_and(|it| it.lineage != member.lineage_id());
        let is_due = owner.is_none_or(|owner| {
            !urls.any(|url| owner.peer_urls.contains(url))
                || (self.cluster.has_converted() && has_other_lineage(&owner))
        });
        if is_due {
            tools::take_over(&self.world, &self.bucket, &member).await;
        }
        is_due
    }

    /// Waits until the present revision can be restored.
    pub async fn await_last_revision(&self) {
        let revisions =
            self.cluster.members().into_iter().filter_map(|machine| Some(machine.member()?.view().revision().0));
        let Some(revision) = revisions.min().filter(|_| self.cluster.complaints().is_empty()) else { return };
        let series_with_it = || {
            let written: Vec<_> = self.writers().flat_map(|(process, _)| self.bucket.series_of(process)).collect();
            let mut restorable = self.bucket.restorable().into_iter();
            restorable.rfind(|(series, range)| written.contains(series) && range.end().revision >= revision)
        };
        // Followers look at the archive at different times, so while entries come their lags are not small all at once.
        let mut have_shown = BTreeSet::new();
        let mut shows_it = || {
            let lags =
                self.cluster.members().into_iter().filter_map(|of| Some((of.machine, figures(&of.member()?)[0])));
            let lags = Vec::from_iter(lags);
            have_shown
                .extend(lags.iter().filter(|(_, secs)| *secs < SMALL_LAG.as_secs_f64()).map(|(machine, _)| *machine));
            lags.iter().all(|(machine, _)| have_shown.contains(machine))
        };
        let waiting = async {
            let mut has_taken_over = false;
            loop {
                has_taken_over = has_taken_over || Box::pin(self.take_over_if_due()).await;
                match series_with_it().filter(|_| shows_it() && self.bucket.faithful_for() >= self.notice_time) {
                    Some((series, _)) => return self.archived.get_or_init(|| (revision, series)),
                    None => clock::sleep(Duration::from_millis(500)).await,
                }
            }
        };
        if by(clock::now().plus(CATCH_UP_LIMIT), waiting).await.is_none() && self.cluster.complaints().is_empty() {
            let lags =
                self.cluster.members().into_iter().filter_map(|of| Some((of.name.clone(), figures(&of.member()?)[0])));
            let ends = self.bucket.restorable().into_iter().map(|(series, range)| (series, range.end().revision));
            let (lags, ends) = (Vec::from_iter(lags), Vec::from_iter(ends));
            self.world.tell(format!("the members show the archive lags {lags:?}, and the series end at {ends:?}"));
            self.lacking.get_or_init(|| revision);
        }
    }

    /// Examines the archive as it was at a random moment, and as it is now.
    pub async fn examine(&self) -> ArchiveEvidence {
        let (rt, now, midway) = (tools::runtime(&self.world), self.bucket.copy(), lock(&self.midway).take());
        let mut evidence = ArchiveEvidence {
            lacking: self.lacking.get().copied(),
            prunings: std::mem::take(&mut *lock(&self.prunings)),
            abandoned: self.bucket.abandoned(),
            ..ArchiveEvidence::default()
        };
        if let Some(midway) = midway {
            Box::pin(self.examine_copy(&rt, &midway, false, &mut evidence)).await;
        }
        let catalog = Box::pin(self.examine_copy(&rt, &now, true, &mut evidence)).await;
        ArchiveEvidence { claims: Box::pin(self.claims(&rt, &catalog, &now)).await, ..evidence }
    }

    /// Verifies the newest series, and restores noted states. `is_last` is false for a copy that members were still writing.
    async fn examine_copy(&self, rt: &Rt, copy: &StoreCopy, is_last: bool, evidence: &mut ArchiveEvidence) -> Catalog {
        let catalog = Catalog::read(&tools::copy(rt, &copy.objects).await).await.expect("a healthy disk");
        let mut rng = self.world.rng(&format!("restores at {}", copy.at));
        let named = catalog.series.iter().rev().filter(|series| series.span().is_some() && series.is_named());
        for id in named.map(|series| series.id.to_string()).take(RESTORES) {
            let output =
                quorate_utl::output_on(rt, &["archive", "verify", ARCHIVE, "--series", &id, "-w", "json"]).await;
            evidence
                .faults
                .extend(judge_verify(copy, &id, &output).map(|what| format!("at {}, {what}: {output:?}", copy.at)));
        }
        let noted = lock(&self.noted).clone();
        let (mut restorable, in_store) = (Vec::new(), &copy.restorable);
        for (process, index, forced_starts, state) in &noted {
            // After a forced start, another process may continue the series with other entries than this one has applied.
            let may_be_lost = *forced_starts < self.cluster.forced_starts();
            let is_own =
                |id: &str| self.bucket.last_written(*process, id).is_some_and(|last| last >= *index || !may_be_lost);
            // A restore to a revision goes on to its last entry, and the store may lack a later one of those.
            let has_it = |(id, range): &&(String, RangeInclusive<Stamp>)| {
                let is_complete = state.revision < range.end().revision || (is_last && !copy.lacks_an_object_of(id));
                is_own(id) && (range.start().index..=range.end().index).contains(index) && is_complete
            };
            restorable.extend(in_store.iter().find(has_it).map(|(id, _)| (id, *index, state)));
        }
        let restores = &mut evidence.restores;
        for _ in 0..restorable.len().min(if is_last { RESTORES - 1 } else { 1 }) {
            let (series, index, expected) = restorable.swap_remove(rng.below(restorable.len() as u64) as usize);
            let is_exact = restores.len() % 2 == 1;
            let (point, flag) = match is_exact {
                true => (Point::Index(index), format!("--to-index={index}")),
                false => (Point::Revision(expected.revision), format!("--to-revision={}", expected.revision)),
            };
            let found = match Box::pin(restore(rt, series, &flag)).await {
                // Simulated members may claim a newer release than the tools have. Then only the new directory is refused.
                Err(error) if error.contains("Restore it with a newer release") => {
                    Box::pin(replay(rt, series, point)).await
                }
                found => found,
            };
            restores.push(Restore {
                what: format!("{flag} of series {series} at {}", copy.at),
                is_exact,
                expected: expected.clone(),
                found,
            });
        }
        catalog
    }

    /// Compares what the tools say of `catalog` with what the store has. It was read from `copy`.
    async fn claims(&self, rt: &Rt, catalog: &Catalog, copy: &StoreCopy) -> ArchiveClaims {
        let paged = Catalog::read(&tools::open(rt, &self.bucket)).await.expect("a healed store");
        let shown = |of: &Catalog| format!("{:?}", of.series.iter().map(Series::stretches).collect::<Vec<_>>());
        // A call of a stopped member may have had its effect meanwhile.
        let differ = shown(&paged) != shown(catalog) && copy.objects == self.bucket.objects();
        let mut claims = ArchiveClaims {
            lags: std::mem::take(&mut *lock(&self.lags)),
            listings: differ.then(|| (shown(&paged), shown(catalog))),
            ..ArchiveClaims::default()
        };
        // Revisions do not identify states of several logs, and the tools then ask for --series. `judge_verify` covers the gaps
        // within each series.
        let named: Vec<_> = catalog.series.iter().filter(|series| series.is_named()).collect();
        let has_one_log = !self.cluster.was_forced() && named.iter().all(|series| series.cluster == named[0].cluster);
        if !judges!("archive_claims: runs", has_one_log) {
            if let Some((revision, series)) = self.archived.get()
                && copy.restorable.iter().any(|(id, _)| id == series)
            {
                claims.last = Some((*revision, Box::pin(last_revision(rt, series)).await));
            }
            return claims;
        }
        let revisions = |(_, range): (String, RangeInclusive<Stamp>)| range.start().revision..=range.end().revision;
        claims.restorable = copy.restorable.iter().cloned().map(revisions).collect();
        for flaw in catalog.flaws(None) {
            if let Flaw::Gap { before, after, .. } = flaw {
                claims.named.push(before.revision + 1..=after.revision - 1);
            }
        }
        // Names do not show that a snapshot lacks a part. Then `verify` must tell.
        for series in catalog.series.iter().filter(|series| self.bucket.has_harmed(&series.id.to_string())) {
            let id = series.id.to_string();
            let verify = ["archive", "verify", ARCHIVE, "--series", &id];
            if quorate_utl::output_on(rt, &verify).await.is_err_and(|output| output.contains("/parts/")) {
                // Only the states up to the next snapshot need this one.
                let ends = series.snapshots.iter().skip(1).map(|next| next.revision);
                let spans = series.snapshots.iter().zip(ends.chain(series.span().map(|(_, end)| end.revision)));
                let lost = spans.filter(|(snapshot, _)| self.bucket.has_lost_snapshot(&id, snapshot));
                claims.named.extend(lost.map(|(snapshot, end)| snapshot.revision..=end));
            }
        }
        if let Some((revision, _)) = self.archived.get() {
            // A later series without a name needs the operator's choice.
            let is_open = |found: &Result<i64, String>| {
                named.len() < catalog.series.len()
                    && found.as_ref().is_err_and(|error| error.contains("has lost its name"))
            };
            let mut found = Box::pin(last_revision(rt, "")).await;
            // etcd's files lose the lineage. So after a way through etcd, the operator names the series.
            if self.cluster.has_converted()
                && found.as_ref().is_err_and(|error| error.contains("choose one with --series"))
                && let Some(newest) = named.iter().max_by_key(|series| series.span().map(|(_, end)| end.index))
            {
                found = Box::pin(last_revision(rt, &newest.id.to_string())).await;
            }
            claims.last = Some((*revision, found)).filter(|(_, found)| !is_open(found));
        }
        claims
    }
}

/// What is wrong with the `output` of `archive verify` for one series. It must call exactly those entries whole that the store's
/// objects can restore. It must fail over a gap, and may fail only over objects that the store lacks.
fn judge_verify(copy: &StoreCopy, id: &str, output: &Result<String, String>) -> Option<&'static str> {
    let (Ok(text) | Err(text)) = output;
    let Some(Ok(said)) = serde_json::Deserializer::from_str(text).into_iter::<Value>().next() else {
        return Some("it gives no response");
    };
    let list = |name: &str| said["series"][0][name].as_array().into_iter().flatten();
    let index = |moment: &Value| moment["index"].as_u64().unwrap_or(0);
    let whole = BTreeSet::from_iter(list("whole").flat_map(|stretch| index(&stretch["from"])..=index(&stretch["to"])));
    let ranges = copy.restorable.iter().filter(|(series, _)| series == id).map(|(_, range)| range);
    let restorable = BTreeSet::from_iter(ranges.flat_map(|range| range.start().index..=range.end().index));
    let has_gap = restorable.iter().rev().skip(1).any(|index| !restorable.contains(&(index + 1)));
    let only_misses = list("faults").all(|fault| fault.as_str().is_some_and(|fault| fault.contains("is missing")));
    match output {
        _ if whole != restorable => Some("it calls other entries whole than the store can restore"),
        Ok(_) if has_gap => Some("it passes over a gap"),
        Err(_) if !(only_misses && copy.lacks_an_object_of(id)) => {
            Some("it finds a fault that the store has not caused")
        }
        _ => None,
    }
}

async fn restore(rt: &Rt, series: &str, point: &str) -> Result<ArchivedState, String> {
    let member = tools::restore(rt, &["--series", series, point]).await?;
    state_of(&member.store.reader().view()).ok_or_else(|| "the restored database cannot be read".to_owned())
}

/// The revision that an operator gets who asks for the last state, or else for the nearest one that the refusal names.
async fn last_revision(rt: &Rt, series: &str) -> Result<i64, String> {
    match replay(rt, series, Point::Latest).await {
        // A member that was stopped may have left a series without a snapshot.
        Err(error) if error.contains("the cluster reached") || error.contains("snapshot; the last state") => {
            replay(rt, series, Point::LastWhole).await
        }
        state => state,
    }
    .map(|state| state.revision)
}

/// A member's lag in seconds, its number of requests to the store, and the number of requests that it has applied.
fn figures(member: &Member) -> [f64; 3] {
    let families = member.metrics().registry().gather();
    let named = |name| families.iter().find(|family| family.name() == name).map(|family| &family.get_metric()[0]);
    let lag = named("quorate_archive_lag_seconds").map(|lag| lag.get_gauge().get_value());
    let requests = named("quorate_archive_requests_total").map(|requests| requests.get_counter().get_value());
    let times = families.iter().filter(|family| family.name() == "etcd_server_apply_duration_seconds");
    let applies =
        times.flat_map(|family| family.get_metric()).map(|of| of.get_histogram().get_sample_count() as f64).sum();
    [lag, requests, Some(applies)].map(Option::unwrap_or_default)
}

/// The state that `undelete --from` reads.
async fn replay(rt: &Rt, series: &str, point: Point) -> Result<ArchivedState, String> {
    let copy = ArchiveHistory::open(rt, ARCHIVE, "", point, series, None).await?.copy_at(point).await?;
    state_of(copy.view()).ok_or_else(|| "the replayed database cannot be read".to_owned())
}

/// `None` if a read fails.
fn state_of(view: &View) -> Option<ArchivedState> {
    let everything = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let pairs = view.range(&everything).ok()?.kvs;
    let (hash, auth) = (view.hash_kv(view.revision()).ok()?, view.auth());
    let users = (auth.is_enabled(), auth.revision(), Vec::from_iter(auth.users()), Vec::from_iter(auth.roles()));
    Some(ArchivedState {
        revision: view.revision().0,
        keys: pairs.iter().fold(0, |sum, pair| crc32c::crc32c_append(sum, pair)),
        compact_revision: view.compact_revision().0,
        // At the revision of a compaction, a member that has applied it responds with the hash of that compaction.
        hash: (view.compact_revision() < view.revision()).then_some(hash.hash),
        rest: format!("{:?}", (view.leases(), users, view.alarms(), view.v2_key_count())),
    })
}
