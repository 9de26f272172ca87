//! Histories in snapshots and archives. `quorateutl` reads the files, and `quoratectl` knows only these traits.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

use quorate_archive::names::Stamp;
use quorate_archive::{Moment, Point};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::past::{Change, KeyRange, Past, Span, UndeleteError};

/// Work on files. Its error says what is wrong, and what the operator can do.
pub type Reading<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + 'a>>;

/// A state with its history, on this machine. In a box it is a [`Past`].
pub trait StoredPast {
    /// The revisions that can be read.
    fn revisions(&self) -> Span;

    /// Responds to a range request.
    fn read(&self, request: &RangeRequest) -> Result<RangeResponse, UndeleteError>;

    /// Calls `visit` for each change of `keys` in `span`, in order.
    fn visit_changes(&self, keys: &KeyRange, span: Span, visit: &mut dyn FnMut(Change)) -> Result<(), UndeleteError>;

    /// The TTL in seconds with which a lease was granted, if the newest state has the lease.
    fn granted_ttl(&self, lease: i64) -> Option<i64>;

    /// About when `revision` was made, in milliseconds since 1970. A snapshot has no times.
    fn made_at_ms(&self, revision: i64) -> Option<u64>;

    /// A warning if the values are from a file without a checksum.
    fn warning(&self) -> Option<&'static str>;
}

impl Past for Box<dyn StoredPast> {
    async fn span(&self, _: &KeyRange) -> Result<Span, UndeleteError> {
        Ok(self.revisions())
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, UndeleteError> {
        self.read(&request)
    }

    async fn changes(&self, keys: &KeyRange, span: Span, visit: &mut dyn FnMut(Change)) -> Result<(), UndeleteError> {
        self.visit_changes(keys, span, visit)
    }

    async fn lease_ttl(&self, id: i64) -> Result<Option<i64>, UndeleteError> {
        Ok(self.granted_ttl(id))
    }

    fn time_ms(&self, revision: i64) -> Option<u64> {
        self.made_at_ms(revision)
    }
}

/// The chosen series of an archive, and the earlier series of the same log.
pub trait ArchivedPast {
    /// The last state of the chosen series.
    fn end(&self) -> Moment;

    /// The cluster that has written the chosen series.
    fn cluster_id(&self) -> u64;

    /// Sentences about what the archive lacks, and where it ends.
    fn notes(&self) -> Vec<String>;

    /// The highest revision that the archive shows the cluster to have had, even if it cannot restore it.
    fn last_known_revision(&self) -> i64;

    /// The state at the `point` for which the archive was opened.
    fn at(&self, point: Point) -> Reading<'_, Box<dyn StoredPast>>;

    /// Windows that reach further and further back. Each has twice as many snapshots as the one before, so that a search
    /// for a recent change reads little.
    fn windows(&self) -> Vec<Window>;

    /// The revisions of a window up to its first hole, whatever the cluster has compacted meanwhile.
    fn history(&self, window: Window) -> Reading<'_, Box<dyn StoredPast>>;

    /// The revisions that a recovery has skipped to get to `revision`, from the last one that existed. `None` if the archive
    /// shows no such recovery.
    fn skipped_to(&self, revision: i64) -> Reading<'_, Option<Span>>;

    /// The origins of those `revisions` whose entries are in the archive.
    fn origins<'a>(&'a self, revisions: &'a BTreeSet<i64>) -> Reading<'a, BTreeMap<i64, Origin>>;
}

impl dyn ArchivedPast + '_ {
    /// Adds to `spans` what lies between them and has never existed, so that it is no gap.
    pub async fn add_skipped(&self, spans: &mut Vec<Span>) -> Result<(), String> {
        for (_, last) in Span::gaps(spans) {
            spans.extend(self.skipped_to(last).await?);
        }
        Ok(())
    }
}

/// A part of an archive: a series from one of its snapshots to its end.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The number of newer series.
    pub series: usize,
    /// The snapshot. The window has every change after its revision.
    pub base: Stamp,
}

/// When a revision was made, and by whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// The user; empty if the request had none, or if a lease may have expired.
    pub user: String,
}
