//! The history of keys in a snapshot or an archive, for the commands `history`, `undelete` and `export`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use quorate_archive::names::Stamp;
use quorate_archive::{ArchiveError, Flaw, Moment, Point, Record, RecordKind, Series};
use quorate_member::offline::LoggedRequest;
use quorate_proto::etcdserverpb::{InternalRaftRequest, RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_store::{Restoration, Store, View, import_restored};
use quorate_types::{ClusterId, Error, LeaseId, LogIndex, Revision, Term};
use quorate_undelete::{ArchivedPast, Change, KeyRange, Origin, Reading, Span, StoredPast, UndeleteError, Window};

use super::OpenArchive;
use super::replay::{Replay, store_options};
use super::scratch::Scratch;
use crate::failure::{Failure, Outcome};
use crate::snapshot::{self, checksum};

/// A state with its history, in files that have no names.
pub struct PastCopy {
    view: Arc<View>,
    /// Closing the database would end the view's reads.
    _store: Store,
    /// Revisions with the times by which they were made, in order. Empty for a snapshot.
    times: Vec<(i64, u64)>,
    is_checked: bool,
}

/// The series of an archive that are of one log, the newest first.
pub struct ArchiveHistory {
    rt: Rt,
    open: OpenArchive,
    series: Vec<Series>,
    flaws: Vec<Flaw>,
}

fn text(failure: Failure) -> String {
    failure.text(". ")
}

/// The user who has sent `request`; empty if the entry does not prove one. A leader, of etcd too, revokes an expired
/// lease in the name of root, and that entry is the same as if root had sent it.
fn author(request: &InternalRaftRequest) -> &str {
    match request.header.as_ref().map_or("", |header| &header.username) {
        "root" if request.lease_revoke.is_some() => "",
        user => user,
    }
}

impl PastCopy {
    /// Reads a snapshot of Quorate or of etcd, or a copy of etcd's database.
    ///
    /// # Errors
    /// The text says what is wrong with the file.
    pub(crate) fn of_snapshot(rt: &Rt, path: &Path) -> Result<Self, String> {
        let read = || -> Outcome<Self> {
            snapshot::refuse_live(rt, path)?;
            checksum::verify(rt, path)?;
            snapshot::open(rt, path)?;
            let is_checked = checksum::is_there(rt, path)?;
            let scratch = Scratch::temporary(rt)?;
            let database = scratch.path.join("state.redb");
            // As a new cluster, because the members and the position in the file do not matter here.
            let alone = Restoration { members: Vec::new(), index: LogIndex(1), term: Term(1), revision_bump: 0 };
            import_restored(&scratch.rt, path, &database, &alone, &store_options())?;
            Ok(Self { is_checked, ..Self::of(Store::open(&scratch.rt, &database, store_options())?) })
        };
        read().map_err(text)
    }

    fn of(store: Store) -> Self {
        Self { view: store.reader().view(), _store: store, times: Vec::new(), is_checked: true }
    }

    /// The whole state.
    pub fn view(&self) -> &View {
        &self.view
    }
}

impl StoredPast for PastCopy {
    fn revisions(&self) -> Span {
        Span { oldest: self.view.compact_revision().0.max(1), newest: self.view.revision().0 }
    }

    fn read(&self, request: &RangeRequest) -> Result<RangeResponse, UndeleteError> {
        let (wanted, oldest, newest) = (request.revision, self.view.compact_revision().0, self.view.revision().0);
        self.view.range(request).map_err(|error| match error.to_string() {
            text if text == Error::Compacted.message() => UndeleteError::Compacted { wanted, oldest },
            text if text == Error::FutureRev.message() => UndeleteError::Future { wanted, newest },
            text => UndeleteError::Other(text),
        })
    }

    fn visit_changes(&self, keys: &KeyRange, span: Span, visit: &mut dyn FnMut(Change)) -> Result<(), UndeleteError> {
        let visited = self.view.visit_rows(Revision(span.newest), |row| {
            if row.revision.0 >= span.oldest && keys.contains(row.key) {
                let pair = KeyValue {
                    key: Bytes::copy_from_slice(row.key),
                    value: Bytes::copy_from_slice(row.value),
                    create_revision: row.create_revision.0,
                    mod_revision: row.revision.0,
                    version: row.version,
                    lease: row.lease.0,
                };
                visit(Change { is_deletion: row.is_deletion, pair });
            }
        });
        visited.map_err(|error| UndeleteError::Other(error.to_string()))
    }

    fn granted_ttl(&self, lease: i64) -> Option<i64> {
        self.view.lease(LeaseId(lease)).map(|grant| grant.ttl_secs)
    }

    fn warning(&self) -> Option<&'static str> {
        (!self.is_checked).then_some(checksum::UNCHECKED)
    }

    fn made_at_ms(&self, revision: i64) -> Option<u64> {
        self.times.get(self.times.partition_point(|(known, _)| *known < revision)).map(|(_, time_ms)| *time_ms)
    }
}

impl ArchiveHistory {
    /// Opens an archive, and chooses the series that has `point`, as [`quorate_archive::Catalog::choose`] does.
    /// `identity` names the files with the private keys.
    ///
    /// # Errors
    /// The text says what is wrong, and what is possible.
    pub fn open<'a>(
        rt: &'a Rt,
        location: &'a str,
        identity: &'a str,
        point: Point,
        named: &'a str,
        cluster: Option<u64>,
    ) -> LocalBoxFuture<'a, Result<Self, String>> {
        Box::pin(async move {
            let opened = async {
                let open = OpenArchive::open(rt, location, identity).await?;
                // Entries without a revision change no key, so the exact point does not matter.
                let (chosen, _) = open.catalog.choose(&open.archive, point, named, cluster.map(ClusterId)).await?;
                let mut series = vec![chosen.clone()];
                // Within one log, the entries give the order.
                let place = |of: &Series| (of.end().map(|end| end.index), of.turn);
                let is_before = |other: &&Series| other.id != chosen.id && place(other) <= place(chosen);
                let mut before = Vec::from_iter(open.catalog.series.iter().filter(is_before));
                before.sort_unstable_by_key(|other| place(other));
                for earlier in before.into_iter().rev().filter(|_| named.is_empty()) {
                    if earlier.shares_log_with(&series[series.len() - 1], &open.archive).await? {
                        series.push(earlier.clone());
                    }
                }
                let flaws = open.catalog.all_flaws(&open.archive, Some(chosen.cluster)).await?;
                Ok(Self { rt: rt.clone(), open, series, flaws })
            };
            opened.await.map_err(text)
        })
    }

    /// The state at the `point` for which the archive was opened.
    ///
    /// # Errors
    /// As [`ArchiveHistory::open`].
    pub fn copy_at(&self, point: Point) -> LocalBoxFuture<'_, Result<PastCopy, String>> {
        Box::pin(async move {
            let replayed = async {
                let (archive, series) = (&self.open.archive, &self.series[0]);
                let mut replay = Replay::before(&self.rt, archive, series, point, None).await?;
                replay.reach(series, point).await?;
                Ok(PastCopy::of(replay.finish()?.0))
            };
            replayed.await.map_err(text)
        })
    }
}

impl ArchivedPast for ArchiveHistory {
    fn end(&self) -> Moment {
        self.series[0].end().expect("a series without a snapshot is never chosen")
    }

    fn cluster_id(&self) -> u64 {
        self.series[0].cluster.0
    }

    fn notes(&self) -> Vec<String> {
        let flaws = self.flaws.iter().map(|flaw| format!("Note: {}.", flaw.to_string().trim_end_matches('.')));
        flaws.chain([format!("The archive ends with {}.", self.end())]).collect()
    }

    fn last_known_revision(&self) -> i64 {
        let all = &self.open.catalog.series;
        let may_be_later = |id| all.iter().any(|series| series.id == id && !self.series[0].is_after(series));
        let lost = |flaw| match flaw {
            Flaw::LostEnd { reached, .. } => Some(reached.revision),
            // How much follows is unknown.
            Flaw::Cut { last, .. } => Some(last.revision + 1),
            Flaw::Useless { series } if may_be_later(series) => Some(self.end().revision + 1),
            _ => None,
        };
        self.flaws.iter().copied().filter_map(lost).fold(self.end().revision, i64::max)
    }

    fn at(&self, point: Point) -> Reading<'_, Box<dyn StoredPast>> {
        Box::pin(async move { Ok(Box::new(self.copy_at(point).await?) as Box<dyn StoredPast>) })
    }

    fn windows(&self) -> Vec<Window> {
        let mut windows = Vec::new();
        for (series, of) in self.series.iter().enumerate() {
            let holes = of.holes();
            let is_joined =
                |one: &Stamp, next: &Stamp| !holes.iter().any(|hole| hole.0 <= next.index && hole.1 > one.index);
            for snapshots in of.snapshots.chunk_by(is_joined).rev() {
                let counts = std::iter::successors(Some(1), |count| Some(count * 2));
                let counts = counts.take_while(|count| *count < snapshots.len());
                let bases = counts.map(|count| &snapshots[snapshots.len() - count]).chain(snapshots.first());
                windows.extend(bases.map(|base| Window { series, base: *base }));
            }
        }
        windows
    }

    fn history(&self, window: Window) -> Reading<'_, Box<dyn StoredPast>> {
        let replayed = async move {
            let (archive, series, base) =
                (&self.open.archive, &self.series[window.series], Point::Index(window.base.index));
            let mut replay = Replay::before(&self.rt, archive, series, base, None).await?;
            replay.keeps_history = true;
            // At damage the copy ends early, which its span shows.
            replay
                .advance(Point::Latest)
                .await?
                .or_else(|error| if error.is_damage() { Ok(()) } else { Err(error) })?;
            let stamps = series.pieces.iter().map(|piece| &piece.last).chain(&series.snapshots);
            let mut times = Vec::from_iter(stamps.map(|stamp| (stamp.revision, stamp.time_ms)));
            times.sort_unstable();
            Ok(Box::new(PastCopy { times, ..PastCopy::of(replay.finish()?.0) }) as Box<dyn StoredPast>)
        };
        Box::pin(async move { replayed.await.map_err(text) })
    }

    fn skipped_to(&self, revision: i64) -> Reading<'_, Option<Span>> {
        let read = async move {
            // A forced member begins its series with the raise, and the first snapshot comes later.
            for series in &self.series {
                let mut before = None;
                for Record { kind, data, revision: after, .. } in
                    self.open.archive.records_at(series.id, revision).await?
                {
                    if let (RecordKind::Request, true) = (kind, after == revision)
                        && let Ok(LoggedRequest::V3(request)) = LoggedRequest::decode(data)
                        && let Some(raise) = request.raise_revision
                    {
                        return Ok(Some(Span { oldest: before.unwrap_or(revision - raise.by), newest: revision }));
                    }
                    before = Some(after);
                }
            }
            Ok::<_, ArchiveError>(None)
        };
        Box::pin(async move { read.await.map_err(|error| error.to_string()) })
    }

    fn origins<'a>(&'a self, revisions: &'a BTreeSet<i64>) -> Reading<'a, BTreeMap<i64, Origin>> {
        Box::pin(async move {
            let mut origins = BTreeMap::new();
            for series in &self.series {
                // The first piece that ends at a revision or after it has the entry that made it.
                let piece_of = |revision: &i64| {
                    series.pieces.get(series.pieces.partition_point(|piece| piece.last.revision < *revision))
                };
                for name in revisions.iter().filter_map(piece_of).collect::<BTreeSet<_>>() {
                    let piece = match self.open.archive.piece(series.id, *name).await {
                        Err(error) if error.is_damage() => continue,
                        piece => piece.map_err(|error| error.to_string())?,
                    };
                    let earlier = series.pieces.iter().rev().find(|earlier| earlier.last.index + 1 == name.first);
                    let mut before = earlier.map(|earlier| earlier.last.revision);
                    for (record, _) in piece.records {
                        let has_made = before.replace(record.revision).is_some_and(|before| before < record.revision);
                        if has_made && record.kind == RecordKind::Request && revisions.contains(&record.revision) {
                            let user = match LoggedRequest::decode(record.data) {
                                Ok(LoggedRequest::V3(request)) => author(&request).to_owned(),
                                _ => String::new(),
                            };
                            origins.insert(record.revision, Origin { time_ms: record.time_ms, user });
                        }
                    }
                }
            }
            Ok(origins)
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::RequestHeader;

    use super::*;

    #[test]
    fn root_is_not_the_author_of_a_revocation_that_may_be_an_expiry() {
        for (user, revokes, expected) in [("root", true, ""), ("ann", true, "ann"), ("root", false, "root")] {
            let request = InternalRaftRequest {
                header: Some(RequestHeader { username: user.into(), ..RequestHeader::default() }),
                lease_revoke: revokes.then(Default::default),
                ..InternalRaftRequest::default()
            };
            assert_eq!(author(&request), expected);
        }
    }
}
