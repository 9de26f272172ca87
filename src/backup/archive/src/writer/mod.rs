//! Keeps an archive up to date. Every member that has the setting runs an [`Archiver`].
//!
//! The leader writes. The other members only *look*: they list the archive, and free the entries that it has. If the
//! archive stands still, such a member *stands in*, until it sees the pieces of another one. So the archive also grows if
//! the leader is an etcd, cannot reach it, or has a directory of its own.
//!
//! Five tasks run side by side, so that none delays the changes: `ownership`, `pieces`, `snapshots`, `checks` and `retention`.

mod checks;
mod ownership;
mod pieces;
mod retention;
mod secrecy;
mod snapshots;
mod turns;

use std::fmt::Display;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{BoxFuture, Rt, clock, invariant_in_tests, select, tunable};
use quorate_types::{ClusterId, MemberId};

use crate::archive::Archive;
use crate::backlog::Backlog;
use crate::encryption::Recipients;
use crate::error::ArchiveError;
use crate::format::{self, Version};
use crate::location::Location;
use crate::names::{self, SeriesId, SeriesName, Stamp};
use crate::owner::{Claimant, Owner};

/// How long a member that stops may try to write its last entries.
const STOP_LIMIT: Duration = Duration::from_secs(2);
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// The time between two checks of the last state, and that time where each request is billed.
const CHECK_EVERY: Duration = Duration::from_secs(10);
const CHECK_EVERY_BILLED: Duration = Duration::from_secs(60);
/// How long a member waits for a quorum to confirm that its log is the cluster's.
const CONFIRMATION_LIMIT: Duration = Duration::from_secs(2);
/// A look or a check counts as lag once it is overdue by this much.
const GRACE: Duration = Duration::from_secs(2);

/// Where and how a member archives.
#[derive(Clone, Debug)]
pub struct ArchiveSettings {
    /// The place of the archive.
    pub location: Location,
    /// The time between two pieces.
    pub interval: Duration,
    /// The time between two snapshots.
    pub snapshot_interval: Duration,
    /// Each state that is younger than this stays in the archive.
    pub retention: Duration,
    /// The memory for entries that wait for the archive.
    pub backlog_bytes: usize,
    /// The public keys to which entries and snapshots are encrypted, as [`Recipients::read`] takes them; empty for none.
    pub recipients: String,
}

impl ArchiveSettings {
    /// The default settings.
    pub fn new(location: Location) -> Self {
        Self {
            location,
            interval: Duration::from_millis(500),
            snapshot_interval: Duration::from_secs(60 * 60),
            retention: Duration::from_secs(24 * 60 * 60),
            backlog_bytes: 64 << 20,
            recipients: String::new(),
        }
    }

    /// The time between two checks that the last state can be restored.
    pub fn check_interval(&self) -> Duration {
        let usual = if self.is_billed() {
            CHECK_EVERY_BILLED
        } else {
            tunable!("archive-check-interval", CHECK_EVERY, ms = 1_000..=10_000, scope = All)
        };
        usual.min(self.snapshot_interval).max(REPORT_EVERY)
    }

    fn is_billed(&self) -> bool {
        !matches!(self.location, Location::Dir(_) | Location::Given(_))
    }
}

/// The member whose entries are archived.
pub trait Source: Send + Sync {
    /// The leader, if one is known.
    fn leader(&self) -> Option<MemberId>;

    /// The present term.
    fn term(&self) -> u64;

    /// The member's lineage and peers, up to about the last applied entry.
    fn claimant(&self) -> Claimant;

    /// Stands for the backup that the member's desired state names in `restore`; 0 if it names none. Blocking.
    fn desired_restore(&self) -> u32;

    /// Notes for the next start that there is an archive at this place. Returns false if that has failed. Blocking.
    fn note_archive(&self) -> bool;

    /// True if the cluster has other members.
    fn has_peers(&self) -> bool;

    /// Waits until the member has applied all entries that are committed now.
    fn catch_up(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Begins to read a snapshot of the newest state.
    fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotReading, String>>;

    /// Gets the archiver's figures, once a second.
    fn report(&self, progress: Progress);
}

/// A snapshot that is being read.
pub struct SnapshotReading {
    /// Its last entry.
    pub index: u64,
    /// Its revision.
    pub revision: i64,
    /// The cluster's shortest time to live of a lease.
    pub lease_ttl_min_secs: i64,
    /// The file, with its SHA-256 at the end.
    pub chunks: BoxStream<'static, Result<Bytes, String>>,
}

/// How far a member's archive is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The age of the oldest applied entry that the member does not know to be restorable. If a check is overdue, it is
    /// at least that delay, because the store may have lost anything meanwhile.
    pub lag: Duration,
    /// True if this member writes.
    pub is_writing: bool,
    /// The number of failed attempts since the start.
    pub failures: u64,
    /// The bytes that this member has written since the start.
    pub written_bytes: u64,
    /// The calls to the store since the start.
    pub requests: u64,
    /// How often this member has found that states are missing in the archive for good.
    pub losses: u64,
    /// True if the member writes nothing, because the archive is another cluster's, or its directory is empty.
    pub needs_takeover: bool,
    /// While the member has no leader: the archive's last entry. 0 if it is unknown.
    pub last_index: u64,
}

/// How far a series is known to reach.
#[derive(Clone, Copy, Debug)]
struct Position {
    series: SeriesId,
    /// When this member began or joined the series. A check counts only for the position with which it began.
    taken_at: MonoTime,
    /// The store has accepted all entries up to this one.
    tail: u64,
    /// Listings have shown all entries up to this one. It is at most `tail`.
    seen: u64,
    /// The store has accepted the entries up to this one, and a listing has then lacked some. The lag goes on until a
    /// check finds them restorable.
    dropped: u64,
    /// The snapshot from which the last check could restore the last state.
    base: Option<Stamp>,
    /// False until the series has a piece. Then `tail` is the entry before its first one.
    has_pieces: bool,
    /// When the last check began that found the last state restorable.
    checked_at: Option<MonoTime>,
    /// True if checks have found that the last state cannot be restored.
    is_lost: bool,
}

/// What a member knows of the archive.
#[derive(Default)]
struct Knowledge {
    /// The owner record, as it was last read.
    owner: Option<Owner>,
    position: Option<Position>,
    /// The states since then are not known to be restorable, whatever was written. A check ends that.
    doubt_since: Option<MonoTime>,
}

/// Writes the entries of a [`Backlog`], and snapshots, to an archive.
pub struct Archiver {
    rt: Rt,
    archive: Archive,
    settings: ArchiveSettings,
    own: MemberId,
    cluster: ClusterId,
    backlog: Arc<Backlog>,
    source: Arc<dyn Source>,
    /// Copies, encrypts and sums the bytes of objects.
    worker: Arc<dyn Worker>,
    recipients: Option<Recipients>,
    started_at: MonoTime,
    knowledge: Mutex<Knowledge>,
    is_writing: AtomicBool,
    needs_takeover: AtomicBool,
    last_index: AtomicU64,
    /// The last entry of the first piece that this process has written.
    first_written: AtomicU64,
    /// True if the archive is known to be an encrypted one.
    is_encrypted: AtomicBool,
    /// With these, one task asks another to do its work at once.
    wants_look: AtomicBool,
    wants_check: AtomicBool,
    wants_pruning: AtomicBool,
    losses: AtomicU64,
    failures: AtomicU64,
    written_bytes: AtomicU64,
}

impl Archiver {
    /// An archiver for the member `own` of `cluster`. If the settings have recipients, call [`Archiver::encrypting`].
    pub fn new(
        mut archive: Archive,
        settings: ArchiveSettings,
        (own, cluster): (MemberId, ClusterId),
        backlog: Arc<Backlog>,
        source: Box<dyn Source>,
    ) -> Self {
        let rt = archive.rt.clone();
        archive.insists = false;
        Self {
            started_at: rt.mono_now(),
            worker: rt.worker("archive"),
            rt,
            archive,
            settings,
            own,
            cluster,
            backlog,
            source: source.into(),
            recipients: None,
            knowledge: Mutex::default(),
            is_writing: AtomicBool::default(),
            needs_takeover: AtomicBool::default(),
            last_index: AtomicU64::default(),
            first_written: AtomicU64::new(u64::MAX),
            is_encrypted: AtomicBool::default(),
            wants_look: AtomicBool::default(),
            wants_check: AtomicBool::default(),
            wants_pruning: AtomicBool::default(),
            losses: AtomicU64::default(),
            failures: AtomicU64::default(),
            written_bytes: AtomicU64::default(),
        }
    }

    /// Sets the public keys that were read for [`ArchiveSettings::recipients`].
    pub fn encrypting(self, recipients: Option<Recipients>) -> Self {
        Self { recipients, ..self }
    }

    /// Archives until `end` completes, and then writes the last entries. A member that `was_forced` into a new cluster
    /// continues no earlier series, because the old cluster may still write to it.
    pub async fn run(self, was_forced: bool, end: impl Future<Output = ()>) {
        assert_eq!(self.recipients.is_none(), self.settings.recipients.is_empty(), "the recipients were read");
        let (mut ownership, mut pieces) =
            (ownership::Ownership::new(&self), pieces::PieceWriter::new(&self, was_forced));
        select! {
            biased;
            () = end => {}
            () = Box::pin(ownership.run()) => {}
            () = Box::pin(pieces.run()) => {}
            () = Box::pin(snapshots::run(&self)) => {}
            () = Box::pin(checks::run(&self)) => {}
            () = Box::pin(retention::run(&self)) => {}
            () = self.report() => {}
        }
        let finish = async { pieces.finish().await.and(ownership.finish().await) };
        match clock::timeout(&*self.rt, tunable!("archive-stop-limit", STOP_LIMIT, ms = 100..=2_000), Box::pin(finish))
            .await
        {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the last entries may be missing in the archive"),
            Err(_) => tracing::warn!(error = "no answer in time", "the last entries may be missing in the archive"),
        }
    }

    async fn report(&self) {
        loop {
            self.source.report(Progress {
                lag: self.rt.mono_now() - self.lags_since(),
                requests: self.archive.requests.load(Ordering::Relaxed),
                losses: self.losses.load(Ordering::Relaxed),
                is_writing: self.is_writing.load(Ordering::Relaxed),
                needs_takeover: self.needs_takeover.load(Ordering::Relaxed),
                last_index: self.last_index.load(Ordering::Relaxed),
                failures: self.failures.load(Ordering::Relaxed),
                written_bytes: self.written_bytes.load(Ordering::Relaxed),
            });
            self.rt.sleep(REPORT_EVERY).await;
        }
    }

    /// The beginning of the lag; the present if there is none.
    fn lags_since(&self) -> MonoTime {
        let Knowledge { position, doubt_since, .. } = *self.knowledge();
        let (tail, seen) = position.map_or((0, 0), |position| (position.tail, position.seen));
        invariant_in_tests!(seen <= tail, "a listing shows only what the store has accepted");
        let overdue = |since| since + self.settings.check_interval() + GRACE;
        let unchecked = position.and_then(|position| position.checked_at).map(overdue);
        // One step writes an entry, and a later one looks for it.
        let unseen = self.backlog.since_after(seen).map(|since| overdue(since) + self.settings.interval * 2);
        let skipped = self.backlog.skipped().map(|(_, since)| since);
        let all = [doubt_since, self.backlog.since_after(tail), unseen, unchecked, skipped];
        all.into_iter().flatten().fold(self.rt.mono_now(), MonoTime::min)
    }

    fn knowledge(&self) -> MutexGuard<'_, Knowledge> {
        self.knowledge.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn position(&self) -> Option<Position> {
        self.knowledge().position
    }

    /// Takes a series that has the entries up to `tail`, or none. The lag goes on until a check finds that series whole.
    fn take(&self, series: Option<SeriesId>, tail: u64, has_pieces: bool) {
        self.doubt(self.lags_since());
        let taken_at = self.rt.mono_now();
        let base = self.position().filter(|old| Some(old.series) == series).and_then(|old| old.base);
        self.knowledge().position = series.map(|series| Position {
            series,
            taken_at,
            tail,
            seen: tail,
            dropped: 0,
            base,
            has_pieces,
            checked_at: None,
            is_lost: false,
        });
    }

    /// Changes the position, unless the member has taken another one since `known`.
    fn change_own(&self, known: Position, change: impl FnOnce(&mut Position)) -> bool {
        let is_same = |now: &&mut Position| (now.series, now.taken_at) == (known.series, known.taken_at);
        self.knowledge().position.as_mut().filter(is_same).map(change).is_some()
    }

    fn doubt(&self, since: MonoTime) {
        let doubt_since = &mut self.knowledge().doubt_since;
        *doubt_since = Some(doubt_since.map_or(since, |earlier| earlier.min(since)));
    }

    fn is_in_doubt(&self) -> bool {
        self.knowledge().doubt_since.is_some()
    }

    fn found_whole(&self, checked: Position, began: MonoTime) {
        if self.change_own(checked, |position| position.checked_at = Some(began)) {
            let lacks = self.position().is_some_and(|position| position.dropped > checked.seen);
            self.knowledge().doubt_since = self.backlog.since_after(checked.seen).filter(|_| lacks);
        }
    }

    /// True if a quorum confirms in time that this member has all committed entries.
    async fn is_confirmed(&self) -> bool {
        matches!(clock::timeout(&*self.rt, CONFIRMATION_LIMIT, self.source.catch_up()).await, Ok(Ok(())))
    }

    /// How long ago an object was made. Another member's clock may have been ahead.
    fn age_of(&self, stamp: Stamp) -> Duration {
        Duration::from_millis(self.rt.wall_now().unix_millis().abs_diff(stamp.time_ms))
    }

    /// The pause of a task that waits for work.
    async fn pause(&self) {
        self.rt.sleep(self.settings.interval.min(REPORT_EVERY)).await;
    }

    /// Counts a failure. Only the first one of a row is logged.
    fn failed(&self, is_first: bool, what: &str, error: &dyn Display) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        if is_first {
            tracing::warn!(what, %error, "cannot write to the archive; trying again");
        }
    }

    async fn on_worker<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        match spawn::run_on(&*self.worker, job).await {
            Ok(done) => done,
            // The worker ends only with the process.
            Err(_gone) => std::future::pending().await,
        }
    }

    async fn announce(&self, id: SeriesId) -> Result<(), ArchiveError> {
        let name = SeriesName { id, cluster: self.cluster };
        self.put(format!("{}/{name}", names::SERIES), Version::One, Vec::new()).await
    }

    async fn put_head(&self, series: SeriesId, end: Stamp) -> Result<(), ArchiveError> {
        let head = Stamp { writer: self.own, ..end };
        match self.put(series.head(), Version::Two, vec![head.to_string().into()]).await {
            // Under a retention policy such as Google's Bucket Lock, no object can be replaced.
            Err(ArchiveError::Store { source, .. }) if source.kind() == ErrorKind::PermissionDenied => {
                self.put(format!("{}/{head}", series.heads()), Version::Two, Vec::new()).await
            }
            written => written,
        }
    }

    /// The version and the body of a piece or a part with this content.
    async fn encrypted(&self, content: Vec<Bytes>) -> (Version, Vec<Bytes>) {
        let Some(recipients) = self.recipients.clone() else { return (Version::One, content) };
        let encrypt = move || recipients.encrypt_all(&content);
        let file =
            self.on_worker(encrypt).await.expect("the keys were tried when they were read, and memory takes all");
        (Version::Two, vec![file.into()])
    }

    async fn put(&self, path: String, version: Version, body: Vec<Bytes>) -> Result<(), ArchiveError> {
        secrecy::check(self)?;
        if !ownership::owns(self) {
            return Err(ArchiveError::Refused("this cluster does not own the archive".to_owned()));
        }
        let name = path.clone();
        let object = self.on_worker(move || format::seal_versioned(&name, version, &body)).await;
        let len_bytes = object.len() as u64;
        self.archive.put(&path, object).await?;
        self.written_bytes.fetch_add(len_bytes, Ordering::Relaxed);
        Ok(())
    }
}
