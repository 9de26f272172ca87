//! Reads rows from the newest state of the store and makes the events that watchers want.
//!
//! Pending rows come from memory, and others from the database. The rows for watchers in step are usually pending. Rows
//! that no watcher wants are not copied. A revision is always read completely, because a watcher gets all events of a
//! revision in one response.
//!
//! The previous values are looked up in the writer's own index, under its lock, and once for all writes of a step. A
//! view would work too, but after each view the writer must copy the parts of the index that it changes next.
//!
//! All watchers of a hub wait for its step. So a step reads only a few previous values from the disk, and leaves many or
//! large ones to the streams that want them ([`StoreReader::list_previous`]).

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use quorate_runtime::{invariant_in_tests, mark, tunable};

use super::event::{Event, HeldBytes};
use super::interests::Interests;
use super::limits::WatchLimits;
use super::stream::HubResponse;
use crate::database::cached_read::CachedBudget;
use crate::error::StoreError;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::revision::RowRevision;
use crate::mvcc::row_list::RowList;
use crate::view::{RecentRows, StoreReader};

/// The most previous values that one step reads from the disk.
const PREVIOUS_READS_MAX: usize = 8;

/// The events that at least one watcher wants, in order.
pub(super) struct GatheredEvents {
    found: Vec<(Arc<Event>, Range<usize>)>,
    wanting: Vec<usize>,
    /// All events up to this revision are included.
    pub(super) through: i64,
}

impl GatheredEvents {
    /// Each event, with the interests that it matches.
    pub(super) fn events(&self) -> impl Iterator<Item = (&Arc<Event>, &[usize])> {
        self.found.iter().map(|(event, wanting)| (event, &self.wanting[wanting.clone()]))
    }

    /// The events grouped by revision, each with the interests that it matches.
    pub(super) fn revisions(&self) -> impl Iterator<Item = impl Iterator<Item = (&Arc<Event>, &[usize])>> {
        self.found
            .chunk_by(|(left, _), (right, _)| left.revision() == right.revision())
            .map(|chunk| chunk.iter().map(|(event, wanting)| (event, &self.wanting[wanting.clone()])))
    }
}

/// A row that at least one watcher wants.
struct WantedRow {
    revision: i64,
    is_delete: bool,
    encoded: Bytes,
    /// A watcher wants the previous value, and the key existed before.
    with_previous: bool,
    wanting: Range<usize>,
}

/// A read of the given revisions, or of as many of them as the limits of one step allow.
#[derive(Clone)]
pub(super) struct Gathering<'a> {
    pub(super) reader: &'a StoreReader,
    pub(super) recent: &'a RecentRows,
    pub(super) interests: &'a Arc<Interests>,
    pub(super) held: &'a HeldBytes,
    pub(super) limits: WatchLimits,
    pub(super) revisions: RangeInclusive<i64>,
    /// Previous values may stay unread.
    pub(super) leaves_previous: bool,
}

/// A read for watchers that needs the disk; see [`WatchHub::take_read`](super::WatchHub::take_read).
pub struct HistoryRead(Box<dyn FnOnce() -> HistoryReadOutcome + Send>);

/// The outcome of a [`HistoryRead`], to be passed to [`WatchHub::finish_read`](super::WatchHub::finish_read).
pub struct HistoryReadOutcome(pub(super) Result<GatheredEvents, StoreError>);

impl HistoryRead {
    /// Reads. Blocks on the disk.
    pub fn run(self) -> HistoryReadOutcome {
        self.0()
    }
}

impl std::fmt::Debug for HistoryRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a read of the history")
    }
}

impl Gathering<'_> {
    /// Makes a read that owns its inputs, so that a worker can run it.
    pub(super) fn for_later(self) -> HistoryRead {
        let Self { limits, revisions, leaves_previous, .. } = self;
        let owned = (self.reader.clone(), self.recent.clone(), Arc::clone(self.interests), self.held.clone());
        HistoryRead(Box::new(move || {
            let (reader, recent, interests, held) = &owned;
            let gathered =
                gather(Gathering { reader, recent, interests, held, limits, revisions, leaves_previous }, true);
            HistoryReadOutcome(gathered.map(|gathered| gathered.expect("it may wait")))
        }))
    }
}

/// Reads rows and makes their events. Unless it `may_wait`, it returns `None` if it needs the disk, or meets a revision
/// with very many rows.
pub(super) fn gather(gathering: Gathering<'_>, may_wait: bool) -> Result<Option<GatheredEvents>, StoreError> {
    let Gathering { reader, recent, interests, held, limits, revisions, leaves_previous } = gathering;
    if !may_wait && !recent.rows.are_pending_from(*revisions.start()) {
        return Ok(None);
    }
    let until = *revisions.end();
    // Each reactor has a hub, and after a restart of their clients all of them read the same history.
    let mut scan = recent.rows.scan_from(*revisions.start(), until)?.sharing_large_rows();
    let mut wanted: Vec<WantedRow> = Vec::new();
    let mut wanting = Vec::new();
    let (mut rows, mut bytes, mut told) = (0, 0, 0);
    let mut last = None;
    let through = loop {
        let is_enough = rows >= limits.step_rows_max || bytes >= limits.step_bytes_max || told >= limits.step_told_max;
        let step = scan.next(|row| {
            let revision = row.revision.main;
            if is_enough && last.is_some_and(|last| last != revision) {
                return Ok(false);
            }
            (last, rows) = (Some(revision), rows + 1);
            let Some(fields) = KeyValueRef::parse(row.encoded) else {
                let what = format!("table key, row {}: not a key-value", row.revision);
                return Err(StoreError::damaged(recent.rows.file(), what));
            };
            let start = wanting.len();
            let mut with_previous = false;
            interests.visit(fields.key, |slot| {
                wanting.push(slot);
                let interest = interests.interest(slot);
                told += interest.watchers.len();
                with_previous |= interest.with_previous > 0;
            });
            if wanting.len() > start {
                bytes += row.encoded.len();
                let is_new = !row.tombstone && fields.create_revision == fields.mod_revision;
                wanted.push(WantedRow {
                    revision,
                    is_delete: row.tombstone,
                    encoded: row.to_bytes(),
                    with_previous: with_previous && !is_new,
                    wanting: start..wanting.len(),
                });
            }
            Ok(true)
        })?;
        match step.transpose()? {
            Some(true) if !may_wait && rows > limits.step_rows_max.saturating_mul(2) => return Ok(None),
            Some(true) => {}
            // The row belongs to the next revision, so the revision `last` is complete.
            Some(false) => break last.expect("a row was read"),
            None => break until,
        }
    };
    invariant_in_tests!(
        revisions.contains(&through),
        "a read completes a revision, and only those that it was asked for"
    );
    invariant_in_tests!(
        wanted.first().is_none_or(|first| revisions.contains(&first.revision)),
        "a read begins at its revision"
    );
    invariant_in_tests!(wanted.last().is_none_or(|last| last.revision <= through), "a read ends with a whole revision");
    let bytes_max = leaves_previous.then_some(limits.step_bytes_max);
    let Some(previous) = previous_of(reader, recent, &wanted, may_wait, bytes_max)? else { return Ok(None) };
    let mut previous = previous.into_iter();
    let found = wanted
        .into_iter()
        .map(|WantedRow { revision, is_delete, encoded, with_previous, wanting }| {
            let Previous { kv, unread } = with_previous.then(|| previous.next()).flatten().unwrap_or_default();
            let mut event = Event::new(revision, is_delete, encoded, kv, held);
            event.unread_previous = unread;
            (Arc::new(event), wanting)
        })
        .collect();
    invariant_in_tests!(previous.len() == 0, "each previous value has its event");
    Ok(Some(GatheredEvents { found, wanting, through }))
}

/// The previous key-value of an event, or the row that has it. Neither if it is compacted.
#[derive(Default)]
struct Previous {
    kv: Bytes,
    unread: Option<RowRevision>,
}

/// The previous key-value for each row that needs one, in order. All are read unless there is a `bytes_max`. `None` if
/// one must be read from the disk, unless the caller `may_wait`.
fn previous_of(
    reader: &StoreReader,
    recent: &RecentRows,
    wanted: &[WantedRow],
    may_wait: bool,
    bytes_max: Option<usize>,
) -> Result<Option<Vec<Previous>>, StoreError> {
    let asking = wanted.iter().filter(|wanted| wanted.with_previous);
    let keys = asking.map(|wanted| (KeyValueRef::parse(&wanted.encoded).unwrap_or_default().key, wanted.revision - 1));
    let budget = CachedBudget::full();
    let found = |row: Option<RowRevision>| match row.and_then(|row| recent.rows.at_once(row, &budget)) {
        Some(kv) => (row, Previous { kv, unread: None }),
        None => (row, Previous { kv: Bytes::new(), unread: row }),
    };
    let all: Vec<_> = reader.rows_at(keys).into_iter().map(found).collect();
    let missing = all.iter().filter(|(_, previous)| previous.unread.is_some()).count();
    let reads = bytes_max.is_none() || missing <= tunable!("watch-previous-reads", PREVIOUS_READS_MAX, 0..=8);
    if reads && missing > 0 && !may_wait {
        return Ok(None);
    }
    let mut bytes = 0;
    let complete = |(row, mut previous): (Option<RowRevision>, Previous)| {
        if bytes_max.is_some_and(|max| bytes > max) {
            previous = Previous { kv: Bytes::new(), unread: row };
        } else if let Some(row) = previous.unread.take_if(|_| reads) {
            previous.kv = recent.rows.get(row)?;
        }
        bytes += previous.kv.len();
        Ok(previous)
    };
    all.into_iter().map(complete).collect::<Result<_, _>>().map(Some)
}

impl StoreReader {
    /// Lists the previous values that `responses` lack. Also returns a length for each of
    /// [their events](HubResponse::lacking_previous). As in etcd, a value that is compacted by now is left out: its length
    /// is 0. Blocks on the disk.
    pub fn list_previous(&self, responses: &[HubResponse]) -> Result<(Vec<usize>, RowList), StoreError> {
        mark!("stream_reads_previous_values");
        let recent = self.recent();
        let events = || responses.iter().flat_map(HubResponse::lacking_previous);
        let is_kept = |event: &&Event| event.revision() > recent.compacted;
        let rows: Vec<_> = events().filter(is_kept).filter_map(|event| event.unread_previous).collect();
        let at = events().filter(is_kept).map(|event| event.revision() - 1).min().unwrap_or(i64::MAX);
        let mut list = RowList::new(recent.rows.clone());
        list.add(0, at, rows.len(), rows.into_iter())?;
        let mut listed = list.lengths();
        let lengths = events().map(|event| is_kept(&event).then(|| listed.next()).flatten().unwrap_or(0)).collect();
        drop(listed);
        Ok((lengths, list))
    }
}
