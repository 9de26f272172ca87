//! Connects a member to its archive (`quorate_archive`): the apply loop feeds it, and a task writes it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use prometheus::{Gauge, IntCounter, IntGauge, Opts};
use prost::Message as _;
use quorate_archive::{
    Archive, ArchiveSettings, Archiver, Backlog, Claimant, Fingerprint, Highest, Progress, Recipients, Record,
    RecordKind, SnapshotReading, Source,
};
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_raft::node::{Committed, Payload};
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::{oneshot, watch};
use quorate_runtime::{BoxFuture, Rt, select, tunable};
use quorate_types::{LogIndex, MemberId, Revision};
use sha2::{Digest as _, Sha256};

use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::config::MemberConfig;
use crate::config::desired::Restore;
use crate::data::lineage::archive_note;
use crate::metrics::registry::register;
use crate::services::auth::redact::{Redacted, without_credentials};
use crate::services::maintenance::save::{self, SavedSnapshot, SnapshotPiece};
use crate::services::parts::MemberParts;
use crate::shared::Core;

/// The pause after the request that follows a snapshot has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The apply loop's end of the archive. When it is dropped, the archiver writes the last entries and ends.
pub struct ArchiveFeed {
    rt: Rt,
    backlog: Arc<Backlog>,
    /// Changes with each snapshot of the leader.
    snapshots: watch::Sender<()>,
}

impl ArchiveFeed {
    /// Adds an entry that was applied at `now`, and the revision after it. Never waits.
    pub fn applied(&self, Committed { index, term, payload }: Committed, revision: Revision, now: MonoTime) {
        let (kind, data) = match payload {
            Payload::Empty => (RecordKind::Empty, Bytes::new()),
            Payload::Request(data) => (RecordKind::Request, data),
            Payload::ConfChange(change) => (RecordKind::ConfChange, change.encode_to_vec().into()),
        };
        let time_ms = self.rt.wall_now().unix_millis();
        let record = Record { index: index.0, term: term.0, revision: revision.0, time_ms, kind, data };
        self.backlog.push(&redacted(record), now);
    }

    /// Tells that a snapshot of the leader has brought the state to the entry `index`.
    pub(crate) fn skipped_to(&self, index: LogIndex) {
        self.backlog.skip_to(index.0, self.rt.mono_now());
        self.snapshots.send_replace(());
    }
}

/// `record` without tokens and passwords.
fn redacted(mut record: Record) -> Record {
    let is_request = record.kind == RecordKind::Request;
    match is_request.then(|| without_credentials(&record.data, LogIndex(record.index))).flatten() {
        // The old fingerprint would help to guess the password.
        Some(Redacted { data, had_password: true }) => record.data = data.into(),
        // The fingerprint stays that of the whole entry, as in old archives and at members of 0.5.0. That tells 32 of
        // the token's 91 random bits, and only a member can confirm a guess of the others.
        Some(Redacted { data, had_password: false }) => record.replace_keeping_fingerprint(data),
        None => {}
    }
    record
}

/// Puts a request that changes nothing into the log after each snapshot of the leader, until the feed is dropped. Only a
/// request gives the member a fingerprint again, without which it could not continue the series as the leader of an idle cluster.
async fn follow_snapshots(proposer: Arc<Proposer>, mut snapshots: watch::Receiver<()>) {
    let mut event = snapshots.changed().await;
    while event.is_ok() {
        let request = async {
            while proposer.propose_nothing().await.is_err() {
                proposer.rt.sleep(tunable!("archiving-retry-pause", RETRY_PAUSE, ms = 20..=1_000)).await;
            }
            std::future::pending().await
        };
        event = select! {
            biased;
            next = snapshots.changed() => next,
            never = Box::pin(request) => never,
        };
    }
}

/// The fingerprint at the entry `applied`. `None` unless `entries` have a request before it, and no membership change since:
/// the log does not tell whether one was refused.
pub fn fingerprint_at(entries: &[Entry], applied: LogIndex) -> Option<Fingerprint> {
    let entries = &entries[..=entries.iter().rposition(|entry| entry.index() == applied.0)?];
    let since_request = &entries[entries.iter().rposition(|entry| !entry.data().is_empty())?..];
    since_request.iter().try_fold(Fingerprint::default(), |before, entry| {
        let data = entry.data.clone().unwrap_or_default();
        let kind = if data.is_empty() { RecordKind::Empty } else { RecordKind::Request };
        let record = Record { index: entry.index(), term: entry.term(), revision: 0, time_ms: 0, kind, data };
        (entry.r#type() == EntryType::EntryNormal).then(|| before.then(&redacted(record)))
    })
}

/// An archive whose files of keys were read.
pub struct Prepared {
    archive: Archive,
    settings: ArchiveSettings,
    recipients: Option<Recipients>,
}

/// Prepares the member's archive, if it has one. The member starts even if the archive cannot be reached.
pub fn open(rt: &Rt, config: &MemberConfig) -> Result<Option<Prepared>, String> {
    let Some(settings) = config.archive.clone() else { return Ok(None) };
    let recipients = (!settings.recipients.is_empty()).then(|| Recipients::read(rt, &settings.recipients)).transpose();
    let recipients = recipients.map_err(|why| format!("cannot use --archive-recipients: {why}"))?;
    let archive = Archive::open(rt, &settings.location)?;
    if archive_note::is_written(rt, config) {
        archive.expect_objects();
    }
    Ok(Some(Prepared { archive, settings, recipients }))
}

/// Stands for the source and the point that `restore` names; 0 if it asks for the last state of the member's own archive.
pub fn number_of(Restore { archive, snapshot, flags, .. }: &Restore) -> u32 {
    let json = serde_json::to_vec(&(archive, snapshot, flags)).expect("texts");
    let number = u32::from_be_bytes(Sha256::digest(json)[..4].try_into().expect("four bytes"));
    if archive.is_none() && snapshot.is_none() && flags.is_empty() { 0 } else { number.max(1) }
}

/// Why no empty cluster is bootstrapped.
pub const HAS_DATA: &str = "the archive has data, and this data directory is empty, so no new cluster is bootstrapped. Mount \
    the volumes; or stop this member, remove its directory `member`, and run `quorateutl snapshot restore --archive`. \
    To begin empty, give another --archive";

/// True if the member has an archive with data, of whichever cluster.
pub async fn has_data(rt: &Rt, config: &MemberConfig) -> Result<bool, String> {
    let Some(settings) = config.archive.as_ref() else {
        return Ok(false);
    };
    Archive::open(rt, &settings.location)?.has_data().await.map_err(|error| error.to_string())
}

/// The highest revisions in the member's archive. Fails while that cannot be read.
pub async fn highest_revisions(parts: &MemberParts) -> Result<Highest, String> {
    let core = &parts.core;
    let Some(settings) = &core.config.archive else { return Ok(Highest::default()) };
    let archive = Archive::open(&core.rt, &settings.location)?;
    if parts
        .defragmenter
        .disk_room
        .on_worker(|rt, config| Ok(archive_note::is_written(rt, config)))
        .await
        .is_ok_and(|is| is)
    {
        archive.expect_objects();
    }
    archive.highest(core.cluster_id, &core.lineage.get()).await.map_err(|error| error.to_string())
}

/// Starts the archiver. `fingerprint` is that of the last applied entry. The receiver completes when it has ended.
pub fn spawn(
    Prepared { archive, settings, recipients }: Prepared,
    parts: &MemberParts,
    fingerprint: Option<Fingerprint>,
    was_forced: bool,
) -> (ArchiveFeed, oneshot::Receiver<()>) {
    let Core { rt, own, cluster_id, metrics, config, .. } = &parts.core;
    let registry = metrics.registry();
    let lag = "Age of the oldest applied change that this member does not know to be restorable from the archive.";
    let takeover = "1 if this member writes nothing, because the archive is another cluster's or its directory is empty. \
        `quorateutl archive take-over --archive PLACE --peer-url URL` gives the archive to this cluster.";
    let takeover = Opts::new("quorate_archive_needs_takeover", takeover)
        .const_label("peer_url", config.advertise_peer_urls.first().map_or("", String::as_str));
    let last_index = "The last Raft index in the archive, while this member has no leader; 0 if it is unknown.";
    let source = ArchivedMember {
        needs_takeover: register(registry, IntGauge::with_opts(takeover)),
        last_index: register(registry, IntGauge::new("quorate_archive_last_index", last_index)),
        core: parts.core.clone(),
        was_forced,
        linearizer: Arc::clone(&parts.linearizer),
        lag_secs: register(registry, Gauge::new("quorate_archive_lag_seconds", lag)),
        is_writing: register(
            registry,
            IntGauge::new("quorate_archive_is_writing", "1 if this member writes the archive."),
        ),
        failures: register(
            registry,
            IntCounter::new("quorate_archive_failures_total", "Failed attempts to use the archive."),
        ),
        written_bytes: register(
            registry,
            IntCounter::new("quorate_archive_written_bytes_total", "Bytes written to the archive."),
        ),
        requests: register(registry, IntCounter::new("quorate_archive_requests_total", "Requests to the archive.")),
        losses: register(
            registry,
            IntCounter::new("quorate_archive_losses_total", "Times that states were found to be lost to the archive."),
        ),
    };
    let backlog = Arc::new(Backlog::new(settings.backlog_bytes));
    if let Some(fingerprint) = fingerprint {
        let view = parts.core.reader.view();
        backlog.resume(view.applied().0.0, view.revision().0, fingerprint);
    }
    let archiver = Archiver::new(archive, settings, (*own, *cluster_id), Arc::clone(&backlog), Box::new(source));
    let ((snapshots, seen), (ending, ended)) = (watch::channel(()), oneshot::channel());
    let proposer = Arc::clone(&parts.proposer);
    let task = async move {
        archiver.encrypting(recipients).run(was_forced, follow_snapshots(proposer, seen)).await;
        drop(ending);
    };
    // Not beside the raft loop, because uploads are encrypted in the task.
    rt.spawn_on(rt.reactor_count() - 1, Box::new(move || Box::pin(task)));
    (ArchiveFeed { rt: rt.clone(), backlog, snapshots }, ended)
}

struct ArchivedMember {
    core: Core,
    linearizer: Arc<Linearizer>,
    was_forced: bool,
    lag_secs: Gauge,
    is_writing: IntGauge,
    needs_takeover: IntGauge,
    last_index: IntGauge,
    failures: IntCounter,
    written_bytes: IntCounter,
    requests: IntCounter,
    losses: IntCounter,
}

impl Source for ArchivedMember {
    fn leader(&self) -> Option<MemberId> {
        self.core.status.leader()
    }

    fn term(&self) -> u64 {
        self.core.status.raft().term.0
    }

    fn claimant(&self) -> Claimant {
        let Core { own, cluster_id, config, lineage, reader, .. } = &self.core;
        let view = reader.view();
        let members = |are_learners| view.members().iter().filter(move |member| member.is_learner == are_learners);
        let urls = |are_learners| members(are_learners).flat_map(|member| member.peer_urls.clone()).collect();
        Claimant {
            cluster: *cluster_id,
            lineage: lineage.get(),
            advertised: config.advertise_peer_urls.clone(),
            voter_urls: urls(false),
            learner_urls: urls(true),
            is_only_voter: members(false).map(|voter| voter.id).eq([*own]),
            was_forced: self.was_forced,
        }
    }

    fn desired_restore(&self) -> u32 {
        let desired = self.core.config.desired.as_ref().and_then(|source| source.read().ok());
        desired.and_then(|desired| desired.restore).map_or(0, |from| number_of(&from))
    }

    fn note_archive(&self) -> bool {
        let written = archive_note::write(&self.core.rt, &self.core.config);
        written.inspect_err(|error| tracing::warn!(%error, "cannot write member/quorate.archive; trying again")).is_ok()
    }

    fn has_peers(&self) -> bool {
        self.core.reader.view().members().len() > 1
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.linearizer.linearize().await.map_err(|error| error.to_string()) })
    }

    fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotReading, String>> {
        Box::pin(async {
            let Core { rt, reader, metrics, stopping, config, .. } = &self.core;
            let view = reader.view();
            let (index, revision) = (view.applied().0.0, view.revision().0);
            let saved = save::save(rt, view, &metrics.database, stopping).await.map_err(|error| error.to_string())?;
            let chunks = stream::try_unfold(Some(saved), next_chunk).boxed();
            Ok(SnapshotReading { index, revision, lease_ttl_min_secs: config.lease_ttl_min_secs(), chunks })
        })
    }

    fn report(&self, progress: Progress) {
        self.lag_secs.set(progress.lag.as_secs_f64());
        self.is_writing.set(progress.is_writing.into());
        self.needs_takeover.set(progress.needs_takeover.into());
        self.last_index.set(progress.last_index.cast_signed());
        self.failures.inc_by(progress.failures - self.failures.get());
        self.written_bytes.inc_by(progress.written_bytes - self.written_bytes.get());
        self.requests.inc_by(progress.requests - self.requests.get());
        self.losses.inc_by(progress.losses - self.losses.get());
    }
}

/// The next bytes of a snapshot, and what is left of it. It is complete only with its digest.
async fn next_chunk(rest: Option<SavedSnapshot>) -> Result<Option<(Bytes, Option<SavedSnapshot>)>, String> {
    let Some(mut saved) = rest else { return Ok(None) };
    match saved.next().await.ok_or("the archive took too long")?.map_err(|error| error.to_string())? {
        SnapshotPiece::Data(chunk) => Ok(Some((chunk, Some(saved)))),
        SnapshotPiece::Digest(digest) => Ok(Some((digest, None))),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{InternalAuthenticateRequest, InternalRaftRequest};

    use super::*;

    #[test]
    fn a_login_loses_its_token_and_keeps_its_fingerprint() {
        let login = |token: &str| {
            let login =
                InternalAuthenticateRequest { name: "root".into(), simple_token: token.into(), ..Default::default() };
            InternalRaftRequest { authenticate: Some(login), ..Default::default() }
        };
        for index in 1..100 {
            let data = login(&format!("canary{index}")).encode_to_vec().into();
            let whole = Record { index, term: 2, revision: 1, time_ms: 0, kind: RecordKind::Request, data };
            let archived = redacted(whole.clone());
            assert_eq!(Fingerprint::default().then(&archived), Fingerprint::default().then(&whole));
            assert_eq!(InternalRaftRequest::decode(archived.data).unwrap(), login(""));
        }
    }
}
