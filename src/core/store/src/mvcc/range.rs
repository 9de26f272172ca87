//! Serves range requests.
//!
//! The order of the steps is etcd's, because clients can notice it:
//!
//! 1. The index returns the keys in byte order. If the request has neither a sort order nor a filter, at most one key
//!    more than the limit is taken. The additional key shows that there are more.
//! 2. The filters are applied.
//! 3. The keys are sorted.
//! 4. The result is cut to the limit.
//!
//! `count` is the number of keys in the range at that revision. Filters and the limit do not change it.
//!
//! Two rules of etcd may surprise. If the sort target is not the key and there is no order, the result is sorted in
//! ascending order, but only after the limit was applied in key order. And a `keys_only` request returns no leases,
//! unless the sort target is the value.
//!
//! Rows are returned as they are stored, encoded. At the current revision, the index knows everything about a key
//! except its value. So counting needs no walk, filters are applied before rows are read, and a `keys_only` request
//! does not read the database.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use quorate_runtime::invariant_in_tests;
use quorate_types::{Error, Revision};

use super::KeySnapshot;
use super::encode::KeyValueRef;
use super::index::{KeyRange, KeyState};
use super::revision::RowRevision;
use super::row_list::{ListCost, RowList};
use crate::error::{ReadError, StoreError};

/// Responds to a range request. The header contains only the current revision.
pub(crate) fn range(snapshot: &KeySnapshot<'_>, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
    if request.revision > snapshot.revision {
        return Err(Error::FutureRev.into());
    }
    let at = if request.revision <= 0 { snapshot.revision } else { request.revision };
    if at < snapshot.compacted {
        return Err(Error::Compacted.into());
    }
    let keys = KeyRange::from_request(&request.key, &request.range_end);
    let newest = at == snapshot.revision;
    let mut response = RangeResponse { header: header(snapshot.revision), kvs: Vec::new(), more: false, count: 0 };
    // The cost of a walk at an older revision grows with the changes since, which only the walk finds out.
    if !newest && keys.as_single().is_none() && !snapshot.take_keys(usize::MAX) {
        return Ok(response);
    }
    if request.count_only {
        let count = if newest { snapshot.index.count(&keys) } else { snapshot.index.count_at(&keys, Revision(at)) };
        response.count = count as i64;
        return Ok(response);
    }

    let plan = RangePlan::of(request);
    let mut taken = RangeCollector { snapshot, plan: &plan, kvs: Vec::new(), failed: None };
    if let (true, Some(key)) = (newest, keys.as_single()) {
        if let Some(current) = snapshot.index.get(key) {
            response.count = 1;
            let _ = taken.newest(key, &current);
            invariant_in_tests!(
                taken.kvs.first().map(stored).is_none_or(|row| (row.key, row.version) == (key, current.version)),
                "the row of a key is the one that the index names"
            );
        }
    } else if newest {
        let count = snapshot.index.count(&keys);
        response.count = count as i64;
        taken.kvs.reserve(plan.take_max.min(count as usize).min(RESERVED_ROWS));
        snapshot.index.scan(&keys, |key, current| taken.newest(key, current));
    } else {
        response.count = snapshot.index.count_at(&keys, Revision(at)) as i64;
        snapshot.index.scan_at(&keys, Revision(at), |_, row| taken.older(row));
    }
    let RangeCollector { mut kvs, failed, .. } = taken;
    if let Some(failed) = failed {
        return Err(failed.into());
    }
    invariant_in_tests!(
        plan.filter.is_some()
            || kvs.len() == plan.take_max.min(response.count as usize)
            || snapshot.limits.is_some_and(|limits| limits.is_exceeded()),
        "a walk finds as many keys as the index counts"
    );

    plan.sort(&mut kvs);
    if plan.strip_after_sort {
        kvs.iter_mut().for_each(|kv| *kv = without_value(kv, true));
    }
    if let Ok(limit) = usize::try_from(request.limit)
        && limit > 0
        && kvs.len() > limit
    {
        kvs.truncate(limit);
        response.more = true;
    }
    response.kvs = kvs;
    Ok(response)
}

/// What [`list`] takes. For an older revision it is a guess.
pub(crate) fn cost(snapshot: &KeySnapshot<'_>, request: &RangeRequest) -> ListCost {
    let count = snapshot.index.count(&KeyRange::from_request(&request.key, &request.range_end)) as usize;
    ListCost::of(if request.count_only { 0 } else { count.min(RangePlan::of(request).take_max) })
}

/// What [`list`] takes besides its [`cost`]: keys without values stand in the response itself. Walks the index.
pub(crate) fn key_bytes(snapshot: &KeySnapshot<'_>, request: &RangeRequest) -> usize {
    /// The revisions and the version of a key, as they are encoded and allocated.
    const FIELDS_BYTES: usize = 32;
    let (mut keys_left, mut bytes) = (RangePlan::of(request).take_max, 0);
    if request.keys_only && !request.count_only {
        let at = if request.revision <= 0 { snapshot.revision } else { request.revision };
        snapshot.index.scan_at(&KeyRange::from_request(&request.key, &request.range_end), Revision(at), |key, _| {
            (keys_left, bytes) = (keys_left - 1, bytes + FIELDS_BYTES + key.len());
            if keys_left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    }
    bytes
}

/// Responds as [`range`] does, but adds rows with values to `list` instead of the response. Holds two values at most.
pub(crate) fn list(
    snapshot: &KeySnapshot<'_>,
    request: &RangeRequest,
    operation: u32,
    list: &mut RowList,
) -> Result<RangeResponse, ReadError> {
    let plan = RangePlan::of(request);
    if request.count_only || plan.keys_alone {
        return range(snapshot, request);
    }
    let mut response = range(snapshot, &RangeRequest { count_only: true, ..request.clone() })?;
    let at = if request.revision <= 0 { snapshot.revision } else { request.revision };
    let keys = KeyRange::from_request(&request.key, &request.range_end);
    let mut chosen = plan.choose(snapshot, &keys, at)?;
    invariant_in_tests!(
        plan.filter.is_some() || chosen.len() == plan.take_max.min(response.count as usize),
        "a walk finds as many keys as the index counts"
    );
    match plan.sort {
        None => {}
        Some((SortTarget::Key, _)) => chosen.reverse(),
        Some((SortTarget::Value, order)) => sort_by_value(snapshot, &mut chosen, order)?,
        Some((_, order)) => chosen.sort_by(|a, b| directed(order, a.number.cmp(&b.number))),
    }
    if let Ok(limit @ 1..) = usize::try_from(request.limit) {
        response.more = chosen.len() > limit;
        chosen.truncate(limit);
    }
    let rows = chosen.iter().map(|chosen| chosen.row);
    if plan.strip_after_sort {
        let stripped = rows.map(|row| Ok(without_value(&snapshot.rows.get(row)?, true)));
        response.kvs = stripped.collect::<Result<_, StoreError>>()?;
    } else {
        // Only the later pages of a list name their revision. A first page may be all that its client wants, again and again.
        let is_later_page = request.revision > 0 && plan.filter.is_none();
        list.add(operation, at, if is_later_page { response.count as usize } else { rows.len() }, rows)?;
    }
    Ok(response)
}

/// A row that has passed the filters, and the number by which it is sorted.
#[derive(Clone, Copy)]
struct ChosenRow {
    row: RowRevision,
    number: i64,
}

fn directed(order: SortOrder, ordering: Ordering) -> Ordering {
    if order == SortOrder::Descend { ordering.reverse() } else { ordering }
}

/// A stable merge sort. It reads each row once for each level, because all values together may not fit into memory.
fn sort_by_value(snapshot: &KeySnapshot<'_>, rows: &mut [ChosenRow], order: SortOrder) -> Result<(), StoreError> {
    if rows.len() < 2 {
        return Ok(());
    }
    let (left, right) = rows.split_at_mut(rows.len() / 2);
    sort_by_value(snapshot, left, order)?;
    sort_by_value(snapshot, right, order)?;
    let mut halves = [left.to_vec(), right.to_vec()].map(Vec::into_iter);
    let mut next = |half: usize| halves[half].next().map(|it| snapshot.rows.get(it.row).map(|kv| (it, kv))).transpose();
    let mut heads = [next(0)?, next(1)?];
    for place in rows {
        let half = match &heads {
            [Some((_, a)), Some((_, b))] => usize::from(directed(order, stored(a).value.cmp(stored(b).value)).is_gt()),
            [left, _] => usize::from(left.is_none()),
        };
        *place = std::mem::replace(&mut heads[half], next(half)?).expect("each place has a row").0;
    }
    Ok(())
}

/// Checks the revision of a range inside a transaction, before the transaction writes anything.
pub(crate) fn check_revision(snapshot: &KeySnapshot<'_>, request: &RangeRequest) -> Result<(), Error> {
    match request.revision {
        0 => Ok(()),
        at if at > snapshot.revision => Err(Error::FutureRev),
        // Outside of transactions, a negative revision means the current one. Here it is compared like any other
        // number.
        at if at < snapshot.compacted => Err(Error::Compacted),
        _ => Ok(()),
    }
}

/// A header that contains only a revision. The API adds the rest.
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// The largest number of rows for which memory is allocated in advance.
const RESERVED_ROWS: usize = 10_000;

/// What a request asks for: how many keys to take, and how to filter and sort them.
struct RangePlan {
    take_max: usize,
    filter: Option<RevisionFilter>,
    sort: Option<(SortTarget, SortOrder)>,
    /// Only keys are requested, and the sort does not need values.
    keys_alone: bool,
    /// Only keys are requested, but the sort needs values.
    strip_after_sort: bool,
}

/// Inclusive bounds; 0 is no bound.
struct RevisionFilter {
    min_mod: i64,
    max_mod: i64,
    min_create: i64,
    max_create: i64,
}

impl RevisionFilter {
    fn passes_mod(&self, revision: i64) -> bool {
        (self.min_mod == 0 || revision >= self.min_mod) && (self.max_mod == 0 || revision <= self.max_mod)
    }

    fn passes_create(&self, revision: i64) -> bool {
        (self.min_create == 0 || revision >= self.min_create) && (self.max_create == 0 || revision <= self.max_create)
    }
}

impl RangePlan {
    fn of(request: &RangeRequest) -> Self {
        // The API refuses an unknown sort order or target. If a log entry has one all the same, all members treat it as
        // the default.
        let order = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        let natural = order == SortOrder::None || (target == SortTarget::Key && order == SortOrder::Ascend);
        let has_filter = request.min_mod_revision != 0
            || request.max_mod_revision != 0
            || request.min_create_revision != 0
            || request.max_create_revision != 0;
        let take_max = match usize::try_from(request.limit) {
            Ok(limit) if limit > 0 && natural && !has_filter => limit.saturating_add(1),
            _ => usize::MAX,
        };
        Self {
            take_max,
            filter: has_filter.then_some(RevisionFilter {
                min_mod: request.min_mod_revision,
                max_mod: request.max_mod_revision,
                min_create: request.min_create_revision,
                max_create: request.max_create_revision,
            }),
            sort: match (target, order) {
                (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
                (target, SortOrder::None) => Some((target, SortOrder::Ascend)),
                (target, order) => Some((target, order)),
            },
            keys_alone: request.keys_only && target != SortTarget::Value,
            strip_after_sort: request.keys_only && target == SortTarget::Value,
        }
    }

    /// The rows at revision `at` that pass the filters, in key order.
    fn choose(&self, snapshot: &KeySnapshot<'_>, keys: &KeyRange<'_>, at: i64) -> Result<Vec<ChosenRow>, StoreError> {
        let (mut chosen, mut failed) = (Vec::new(), None);
        let target = self.sort.map(|(target, _)| target);
        let mut visit = |row: RowRevision, create: i64, version: i64| {
            if self.filter.as_ref().is_none_or(|filter| filter.passes_mod(row.main) && filter.passes_create(create)) {
                let number = match target {
                    Some(SortTarget::Version) => version,
                    Some(SortTarget::Create) => create,
                    _ => row.main,
                };
                chosen.push(ChosenRow { row, number });
            }
            if chosen.len() < self.take_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        if at == snapshot.revision {
            snapshot.index.scan(keys, |_, current| visit(current.row, current.create, current.version));
        } else if self.filter.is_none() && !matches!(target, Some(SortTarget::Version | SortTarget::Create)) {
            snapshot.index.scan_at(keys, Revision(at), |_, row| visit(row, 0, 0));
        } else {
            // The index knows these numbers only of the newest row.
            snapshot.index.scan_at(keys, Revision(at), |_, row| match snapshot.rows.get(row) {
                Ok(kv) => visit(row, stored(&kv).create_revision, stored(&kv).version),
                Err(error) => {
                    failed = Some(error);
                    ControlFlow::Break(())
                }
            });
        }
        failed.map_or(Ok(chosen), Err)
    }

    fn sort(&self, kvs: &mut [Bytes]) {
        let Some((target, order)) = self.sort else { return };
        if target == SortTarget::Key {
            // The keys are already in ascending order.
            return kvs.reverse();
        }
        let number = |kv: &Bytes| {
            let fields = stored(kv);
            match target {
                SortTarget::Version => fields.version,
                SortTarget::Create => fields.create_revision,
                SortTarget::Mod => fields.mod_revision,
                SortTarget::Key | SortTarget::Value => 0,
            }
        };
        // The sort is stable in both directions: rows that compare equal stay in key order.
        if target == SortTarget::Value {
            kvs.sort_by(|a, b| directed(order, stored(a).value.cmp(stored(b).value)));
        } else {
            kvs.sort_by(|a, b| directed(order, number(a).cmp(&number(b))));
        }
    }
}

/// Collects the rows of a response.
struct RangeCollector<'a> {
    snapshot: &'a KeySnapshot<'a>,
    plan: &'a RangePlan,
    kvs: Vec<Bytes>,
    failed: Option<StoreError>,
}

impl RangeCollector<'_> {
    /// Adds a key with its current state, if it passes the filter.
    fn newest(&mut self, key: &[u8], current: &KeyState) -> ControlFlow<()> {
        if !self.snapshot.take_keys(1) {
            return ControlFlow::Break(());
        }
        if let Some(filter) = &self.plan.filter
            && !(filter.passes_mod(current.row.main) && filter.passes_create(current.create))
        {
            return ControlFlow::Continue(());
        }
        if self.plan.keys_alone {
            let fields = KeyValueRef {
                key,
                create_revision: current.create,
                mod_revision: current.row.main,
                version: current.version,
                ..KeyValueRef::default()
            };
            return self.take(fields.encode());
        }
        let kv = self.row(current.row)?;
        self.take(kv)
    }

    /// Adds a key with an older state, if it passes the filter.
    fn older(&mut self, row: RowRevision) -> ControlFlow<()> {
        if let Some(filter) = &self.plan.filter
            && !filter.passes_mod(row.main)
        {
            return ControlFlow::Continue(());
        }
        let kv = self.row(row)?;
        if let Some(filter) = &self.plan.filter
            && !filter.passes_create(stored(&kv).create_revision)
        {
            return ControlFlow::Continue(());
        }
        self.take(if self.plan.keys_alone { without_value(&kv, false) } else { kv })
    }

    fn take(&mut self, kv: Bytes) -> ControlFlow<()> {
        if !self.snapshot.take_room(kv.len()) {
            return ControlFlow::Break(());
        }
        self.kvs.push(kv);
        if self.kvs.len() < self.plan.take_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn row(&mut self, row: RowRevision) -> ControlFlow<(), Bytes> {
        let read = self.snapshot.row(row).unwrap_or_else(|error| {
            self.failed = Some(error);
            None
        });
        read.map_or(ControlFlow::Break(()), ControlFlow::Continue)
    }
}

/// Parses a row. That cannot fail: the row was encoded here, or its checksum was verified.
pub(crate) fn stored(kv: &Bytes) -> KeyValueRef<'_> {
    KeyValueRef::parse(kv).expect("a row that passed its checksum is a KeyValue")
}

fn without_value(kv: &Bytes, keep_lease: bool) -> Bytes {
    let fields = stored(kv);
    KeyValueRef { value: &[], lease: if keep_lease { fields.lease } else { 0 }, ..fields }.encode()
}
