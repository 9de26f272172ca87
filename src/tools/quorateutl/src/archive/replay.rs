//! Makes a state from an archive: imports a snapshot, and applies the later entries with the member's own code.
//!
//! Each entry must result in the revision that it had in the cluster. So a replay that goes another way than the cluster
//! did is an error, and no wrong result.

use std::path::Path;

use prost::Message as _;
use quorate_archive::names::Stamp;
use quorate_archive::{Archive, ArchiveError, Moment, Point, Record, RecordKind, Records, Series};
use quorate_member::offline::LoggedRequest;
use quorate_proto::raftpb::ConfChange;
use quorate_runtime::disk::OpenMode;
use quorate_runtime::{Rt, bug};
use quorate_store::{ApplyProgress, Command, Store, StoreOptions, import_snapshot};
use quorate_types::{LogIndex, Revision, Term};

use super::scratch::Scratch;
use crate::disks::progress;
use crate::failure::{Failure, Outcome};
use crate::snapshot::checksum::{self, Checksum};

/// A state of a series. Its files have no names.
pub struct Replay {
    rt: Rt,
    store: Store,
    records: Records,
    /// The state of `store`.
    pub reached: Moment,
    /// Ignore compactions, so that the store has every revision since the snapshot.
    pub keeps_history: bool,
}

/// The settings of a store that is thrown away.
pub fn store_options() -> StoreOptions {
    // Membership changes that the cluster has refused are not in the archive.
    StoreOptions { quota_bytes: None, max_learners: usize::MAX, unsafe_no_fsync: true, ..StoreOptions::default() }
}

impl Replay {
    /// Begins at the newest snapshot that is not after `point` and can be read. Its files take the space of the directory
    /// `place`, or else that of the one for temporary files.
    pub async fn before(
        rt: &Rt,
        archive: &Archive,
        series: &Series,
        point: Point,
        place: Option<&Path>,
    ) -> Outcome<Self> {
        let mut first_failure: Option<Failure> = None;
        for snapshot in series.snapshots.iter().rev().filter(|snapshot| point.includes((**snapshot).into())) {
            if let Some(failure) = &first_failure {
                tracing::warn!(error = failure.what, "trying an earlier snapshot");
            }
            let scratch = place.map_or_else(|| Scratch::temporary(rt), |place| Scratch::new(rt, place))?;
            match Self::at(archive, series, *snapshot, scratch).await? {
                Ok(replay) => return Ok(replay),
                Err(damage) => first_failure = first_failure.or(Some(damage.into())),
            }
        }
        let failure = first_failure.expect("the series was chosen for a snapshot before the point");
        Err(match series.snapshots.iter().find(|snapshot| !point.includes((**snapshot).into())) {
            Some(later) => Failure::new(format!("{}; the next snapshot has {}", failure.what, Moment::from(*later))),
            None => Failure::new(format!("{}, and this series has no other snapshot", failure.what)),
        })
    }

    /// Begins at `snapshot`. The inner error is damage of that snapshot.
    pub async fn at(
        archive: &Archive,
        series: &Series,
        snapshot: Stamp,
        scratch: Scratch,
    ) -> Outcome<Result<Self, ArchiveError>> {
        let rt = &scratch.rt;
        let (file, database) = (scratch.path.join("snapshot.db"), scratch.path.join("state.redb"));
        let lease_ttl_min_secs = match download(rt, archive, series, snapshot, &file).await? {
            Ok(secs) => secs,
            Err(error) if error.is_damage() => return Ok(Err(error)),
            Err(error) => return Err(error.into()),
        };
        let damaged =
            |what: String| ArchiveError::Damaged { name: format!("{}/{snapshot}", series.id.snapshots()), what };
        if checksum::verify(rt, &file) != Ok(Checksum::Right) {
            return Ok(Err(damaged("has a wrong SHA-256".to_owned())));
        }
        let options = StoreOptions { lease_ttl_min_secs, ..store_options() };
        let imported = import_snapshot(rt, &file, &database, &options)?;
        if (imported.index.0, imported.revision.0) != (snapshot.index, snapshot.revision) {
            return Ok(Err(damaged(format!("has entry {} and revision {}", imported.index, imported.revision))));
        }
        let (store, records) = (Store::open(rt, &database, options)?, Records::after(archive, series, snapshot));
        Ok(Ok(Self { rt: rt.clone(), store, records, reached: snapshot.into(), keeps_history: false }))
    }

    /// Applies the entries up to `point`. After the inner error, `reached` is the last state that the archive has. Call
    /// it once.
    pub async fn advance(&mut self, point: Point) -> Outcome<Result<(), ArchiveError>> {
        while point != Point::Index(self.reached.index) {
            let record = match self.records.next().await {
                Ok(Some(record)) => record,
                Ok(None) => break,
                // The entries that cannot be read are not needed for this revision.
                Err(error) if error.is_damage() && point.is_at(self.reached) => break,
                Err(ArchiveError::Encrypted { .. }) if point.is_at(self.reached) => break,
                Err(ArchiveError::Missing { .. }) if point == Point::LastWhole => break,
                Err(error) => return Ok(Err(error)),
            };
            let moment = Moment { index: record.index, revision: record.revision, time_ms: record.time_ms };
            if !point.includes(moment) {
                break;
            }
            self.apply(record)?;
            self.reached = moment;
            if self.store.pending_full() {
                self.run_jobs()?;
            }
        }
        Ok(Ok(()))
    }

    /// Applies the entries up to `point`. An error says what else can be had.
    pub async fn reach(&mut self, series: &Series, point: Point) -> Outcome {
        let Err(error) = self.advance(point).await? else {
            return if let Point::Time(time_ms) = point {
                Ok(series.check_time(time_ms, self.reached)?)
            } else {
                Ok(())
            };
        };
        if !error.is_damage() {
            return Err(error.into());
        }
        let later = series
            .snapshots
            .iter()
            .find(|snapshot| snapshot.index > self.reached.index && !point.includes((**snapshot).into()));
        Err(Failure::new(match later {
            Some(later) => format!("{error}; the nearest states are {} and {}", self.reached, Moment::from(*later)),
            None => format!("{error}; the last state before it is {}", self.reached),
        }))
    }

    /// The hash of the keys and their history at the state that was reached.
    pub fn hash(&mut self) -> Outcome<u32> {
        self.store.publish();
        Ok(self.store.reader().view().hash_kv(Revision(0))?.hash)
    }

    /// The store, and the errors of damaged pieces that were not needed.
    pub fn finish(mut self) -> Outcome<(Store, Vec<ArchiveError>)> {
        self.run_jobs()?;
        self.store.publish();
        Ok((self.store, self.records.passed_over().collect()))
    }

    fn apply(&mut self, Record { index, term, revision, kind, data, .. }: Record) -> Outcome {
        let invalid = |what: &dyn std::fmt::Display| {
            Failure::new(format!("entry {index} of the archive cannot be applied: {what}"))
        };
        let command = match kind {
            RecordKind::Empty => Command::Empty,
            RecordKind::ConfChange => {
                let change = ConfChange::decode(data).map_err(|error| invalid(&error))?;
                // Raft's configuration is not needed: a restore gives the cluster new members.
                Command::ConfChange { change, conf_state: (*self.store.conf_state()).clone() }
            }
            RecordKind::Request => match LoggedRequest::decode(data).map_err(|error| invalid(&error))? {
                LoggedRequest::V2(request) => Command::V2(request),
                LoggedRequest::V3(request) if self.keeps_history && request.raise_revision.is_some() => {
                    Command::SkipTo(Revision(revision))
                }
                LoggedRequest::V3(request) => {
                    // A transaction that failed because it read a compacted revision would succeed without the compaction.
                    let is_idle_txn = request.txn.is_some() && revision == self.reached.revision;
                    let is_skipped = self.keeps_history && (request.compaction.is_some() || is_idle_txn);
                    let is_lost = bug!("archive-replays-only-changes-of-keys")
                        && revision == self.reached.revision
                        && request.compaction.is_some();
                    if is_skipped || is_lost { Command::Empty } else { Command::Request(request) }
                }
            },
        };
        if Term(term) < self.store.applied().1 {
            return Err(invalid(&"its term is lower than the one before"));
        }
        let mut progress = self.store.start(LogIndex(index), Term(term), command)?;
        while progress == ApplyProgress::More {
            progress = self.store.resume()?;
        }
        match self.store.revision().0 {
            made if made == revision => Ok(()),
            made => Err(invalid(&format!("it makes revision {made} here, and made {revision} in the cluster"))),
        }
    }

    fn run_jobs(&mut self) -> Outcome {
        while let Some(due) = self.store.next_job_at() {
            if let Some(job) = self.store.take_job(due) {
                self.store.finish_job(job.run(&*self.rt), due)?;
            }
        }
        Ok(())
    }
}

/// Writes a snapshot into the new file `path`. Returns the cluster's shortest time to live of a lease.
async fn download(
    rt: &Rt,
    archive: &Archive,
    series: &Series,
    snapshot: Stamp,
    path: &Path,
) -> Outcome<Result<i64, ArchiveError>> {
    let manifest = match archive.manifest(series.id, snapshot).await {
        Ok(manifest) => manifest,
        Err(error) => return Ok(Err(error)),
    };
    let bar = progress::bar("fetching", manifest.len_bytes);
    let file = rt.open(path, OpenMode::CreateNew).map_err(Failure::io("create", path))?;
    let mut at = 0;
    for number in 0..manifest.parts {
        let part = match archive.part(series.id, snapshot, number).await {
            Ok(part) => part,
            Err(error) => return Ok(Err(error)),
        };
        file.write_all_at(&part, at).map_err(Failure::io("write", path))?;
        at += part.len() as u64;
        bar.set_position(at);
    }
    Ok(Ok(manifest.lease_ttl_min_secs))
}
