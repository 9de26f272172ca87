//! The history of keys in a snapshot or an archive, for `quoratectl history` and `quoratectl undelete`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_archive::names::Stamp;
use quorate_archive::{Flaw, Moment, Point, RecordKind, Series};
use quorate_member::offline::LoggedRequest;
use quorate_proto::etcdserverpb::{InternalRaftRequest, RangeRequest, RangeResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_store::{Restoration, Store, View, import_restored};
use quorate_types::{ClusterId, Error, LogIndex, Revision, Term};
use quorate_undelete::{Change, KeyRange, Past, Span, UndeleteError};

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

/// When a revision was made, and by whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// The user; empty if the request had none, or if a lease may have expired.
    pub user: String,
}

/// The series of an archive that are of one log, the newest first.
pub struct ArchivedPast {
    rt: Rt,
    open: OpenArchive,
    series: Vec<Series>,
    flaws: Vec<Flaw>,
}

/// A part of an archive: a series from one of its snapshots to its end.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    series: usize,
    base: Stamp,
}

impl Window {
    /// The window has every change after this revision.
    pub fn first_revision(&self) -> i64 {
        self.base.revision
    }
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
    /// True if `from` names a snapshot, and not an archive.
    pub fn is_snapshot(rt: &Rt, from: &str) -> bool {
        !from.contains("://") && !rt.metadata(from.as_ref()).is_ok_and(|found| found.is_dir)
    }

    /// Reads a snapshot of Quorate or of etcd, or a copy of etcd's database.
    ///
    /// # Errors
    /// The text says what is wrong with the file.
    pub fn of_snapshot(rt: &Rt, path: &Path) -> Result<Self, String> {
        let read = || -> Outcome<Self> {
            snapshot::refuse_live(rt, path)?;
            checksum::verify(rt, path)?;
            snapshot::open(rt, path)?;
            let is_checked = checksum::is_there(rt, path)?;
            let scratch = Scratch::temporary(rt)?;
            let database = scratch.path.join("state.redb");
            // As a new cluster, because the members and the position in the file do not matter here.
            let alone = Restoration { members: Vec::new(), index: LogIndex(1), term: Term(1), revision_bump: 0 };
            import_restored(rt, path, &database, &alone, &store_options())?;
            Ok(Self { is_checked, ..Self::of(Store::open(rt, &database, store_options())?) })
        };
        read().map_err(text)
    }

    fn of(store: Store) -> Self {
        Self { view: store.reader().view(), _store: store, times: Vec::new(), is_checked: true }
    }

    /// A warning if the values are from a file without a checksum.
    pub fn warning(&self) -> Option<&'static str> {
        (!self.is_checked).then_some(checksum::UNCHECKED)
    }

    /// The whole state.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.view.revision().0
    }
}

impl Past for PastCopy {
    async fn span(&self, _: &KeyRange) -> Result<Span, UndeleteError> {
        Ok(Span { oldest: self.view.compact_revision().0.max(1), newest: self.revision() })
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, UndeleteError> {
        let (wanted, oldest, newest) = (request.revision, self.view.compact_revision().0, self.revision());
        self.view.range(&request).map_err(|error| match error.to_string() {
            text if text == Error::Compacted.message() => UndeleteError::Compacted { wanted, oldest },
            text if text == Error::FutureRev.message() => UndeleteError::Future { wanted, newest },
            text => UndeleteError::Other(text),
        })
    }

    async fn changes(&self, keys: &KeyRange, span: Span, visit: &mut dyn FnMut(Change)) -> Result<(), UndeleteError> {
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

    fn time_ms(&self, revision: i64) -> Option<u64> {
        self.times.get(self.times.partition_point(|(known, _)| *known < revision)).map(|(_, time_ms)| *time_ms)
    }
}

impl ArchivedPast {
    /// Opens an archive, and chooses the series that has `point`, as [`quorate_archive::Catalog::choose`] does.
    ///
    /// # Errors
    /// The text says what is wrong, and what is possible.
    pub async fn open(
        rt: &Rt,
        location: &str,
        point: Point,
        named: &str,
        cluster: Option<u64>,
    ) -> Result<Self, String> {
        Self::open_with(rt, location, "", point, named, cluster).await
    }

    /// Opens an archive as [`ArchivedPast::open`] does, with the private keys in the files `identity`.
    ///
    /// # Errors
    /// As [`ArchivedPast::open`].
    pub async fn open_with(
        rt: &Rt,
        location: &str,
        identity: &str,
        point: Point,
        named: &str,
        cluster: Option<u64>,
    ) -> Result<Self, String> {
        let opened = async {
            let open = OpenArchive::open_with(rt, location, identity).await?;
            let chosen = open.catalog.choose(&open.archive, point, named, cluster.map(ClusterId)).await?;
            let mut series = vec![chosen.clone()];
            for earlier in open.catalog.series.iter().rev().filter(|other| named.is_empty() && other.id < chosen.id) {
                if earlier.shares_log_with(&series[series.len() - 1], &open.archive).await? {
                    series.push(earlier.clone());
                }
            }
            let flaws = open.catalog.all_flaws(&open.archive, Some(chosen.cluster)).await?;
            Ok(Self { rt: rt.clone(), open, series, flaws })
        };
        opened.await.map_err(text)
    }

    /// The last state of the chosen series.
    pub fn end(&self) -> Moment {
        self.series[0].end().expect("a series without a snapshot is never chosen")
    }

    /// The cluster that has written the chosen series.
    pub fn cluster_id(&self) -> u64 {
        self.series[0].cluster.0
    }

    /// Sentences about what the archive lacks, and where it ends.
    pub fn notes(&self) -> Vec<String> {
        let flaws = self.flaws.iter().map(|flaw| format!("Note: {}.", flaw.to_string().trim_end_matches('.')));
        flaws.chain([format!("The archive ends with {}.", self.end())]).collect()
    }

    /// The highest revision that the archive shows the cluster to have had, even if it cannot restore it.
    pub fn last_known_revision(&self) -> i64 {
        let lost = |flaw| match flaw {
            Flaw::LostEnd { reached, .. } => Some(reached.revision),
            // How much follows is unknown.
            Flaw::Cut { last, .. } => Some(last.revision + 1),
            Flaw::Useless { series } if series > self.series[0].id => Some(self.end().revision + 1),
            _ => None,
        };
        self.flaws.iter().copied().filter_map(lost).fold(self.end().revision, i64::max)
    }

    /// The state at the `point` for which the archive was opened.
    ///
    /// # Errors
    /// As [`ArchivedPast::open`].
    pub async fn at(&self, point: Point) -> Result<PastCopy, String> {
        let replayed = async {
            let (archive, series) = (&self.open.archive, &self.series[0]);
            let mut replay =
                Replay::before(&self.rt, archive, series, point, &Scratch::temporary(&self.rt)?.path).await?;
            replay.reach(series, point).await?;
            Ok(PastCopy::of(replay.finish()?.0))
        };
        replayed.await.map_err(text)
    }

    /// Windows that reach further and further back. Each has twice as many snapshots as the one before, so that a search
    /// for a recent change reads little.
    pub fn windows(&self) -> Vec<Window> {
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

    /// The revisions of a window up to its first hole, whatever the cluster has compacted meanwhile.
    ///
    /// # Errors
    /// As [`ArchivedPast::open`].
    pub async fn history(&self, window: Window) -> Result<PastCopy, String> {
        let replayed = async {
            let (archive, series, base) =
                (&self.open.archive, &self.series[window.series], Point::Index(window.base.index));
            let mut replay =
                Replay::before(&self.rt, archive, series, base, &Scratch::temporary(&self.rt)?.path).await?;
            replay.keeps_history = true;
            // At damage the copy ends early, which its span shows.
            replay
                .advance(Point::Latest)
                .await?
                .or_else(|error| if error.is_damage() { Ok(()) } else { Err(error) })?;
            let stamps = series.pieces.iter().map(|piece| &piece.last).chain(&series.snapshots);
            let mut times = Vec::from_iter(stamps.map(|stamp| (stamp.revision, stamp.time_ms)));
            times.sort_unstable();
            Ok(PastCopy { times, ..PastCopy::of(replay.finish()?.0) })
        };
        replayed.await.map_err(text)
    }

    /// The origins of those `revisions` whose entries are in the archive.
    ///
    /// # Errors
    /// The archive cannot be reached.
    pub async fn origins(&self, revisions: &BTreeSet<i64>) -> Result<BTreeMap<i64, Origin>, String> {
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
