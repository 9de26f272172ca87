//! Makes a prefix of a cluster equal to an export.
//!
//! The plan, the writing, the removal and the check each walk the file beside the cluster's keys. A page of the file stands
//! for the *stretch* of keys up to its last one, so stretches are independent, and several are under way at once. Nothing is
//! remembered between runs: a second run finds the keys of the first, and leaves them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::vec;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use quorate_proto::mvccpb::KeyValue;
use quorate_types::Error;

use crate::export::{CALLS_AT_ONCE, Progress};
use crate::export_file::ExportFile;
use crate::guarded::{Guarded, Writer, Written, put_bytes, quota_bytes, rehearse};
use crate::import_leases::ImportLeases;
use crate::import_locks::{LockQueue, Turn, is_lock_key, is_taken_from_holder};
use crate::import_revision::Raise;
use crate::kubernetes::is_sign_of_api_server;
use crate::live::{Live, Server};
use crate::past::{FIRST_PAGE_KEYS, KeyRange, Pages, UndeleteError, decoded_in_place, successor};
use crate::plan::Rules;

/// The keys that a [`Sample`] names.
const SAMPLE_KEYS: usize = 5;

/// How the cluster differs from the file in one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the file has the key.
    Missing,
    /// The cluster has another value or lease.
    Different,
    /// Only the cluster has the key.
    Extra,
}

/// A number of keys, with the first of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// All keys.
    pub count: usize,
    /// The first few.
    pub first: BTreeSet<Bytes>,
}

/// The differences between the file and the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// See [`Difference::Missing`].
    pub missing: Sample,
    /// See [`Difference::Different`].
    pub different: Sample,
    /// See [`Difference::Extra`].
    pub extra: Sample,
    /// The keys that are equal.
    pub unchanged: usize,
    /// The missing and the different keys that have a lease.
    pub leased: usize,
    /// The keys of the file that do not count, because their lease has ended.
    pub lease_ended: usize,
    /// A key that shows a running kube-apiserver.
    pub api_server: Option<Bytes>,
    /// The different and the extra keys that a client holds with a lease.
    pub held: Sample,
    /// How the plan raises the cluster's revision, if that is below the file's.
    pub raise: Option<Raise>,
    /// What the missing and the different keys take of a quota, and what the removal of the extra ones takes.
    bytes: (u64, u64),
    /// See [`Obstacle::WiderPrefix`].
    is_wider: bool,
    /// See [`Obstacle::LongerName`].
    longer_name: Option<Bytes>,
    /// See [`Obstacle::TooLarge`].
    too_large: Option<Bytes>,
}

/// Why a plan is not carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Keys have other values, and the operator has not allowed to replace them. Writing the rest would mix two states.
    OtherValues,
    /// This key shows a running kube-apiserver. Its controllers would act on a half-written state.
    ApiServer(Bytes),
    /// Keys would be replaced under a prefix that is wider than the exported one, as an unset variable makes it.
    WiderPrefix,
    /// The prefix has no final slash, and this key would be removed for a name that only begins like it.
    LongerName(Bytes),
    /// The cluster refuses a request of this key's size.
    TooLarge(Bytes),
    /// Keys would be taken from clients that hold them. A lock would then have two holders.
    Held,
    /// The cluster's revision is too far below the file's to be raised.
    LowRevision,
}

/// What an import has done so far.
#[derive(Debug, Default)]
pub struct Imported {
    /// The removal of extra keys.
    pub removed: Cell<Written>,
    /// The writing of the file's keys.
    pub written: Cell<Written>,
}

/// An import of a file into a cluster.
pub struct Import<'a, S> {
    file: &'a ExportFile,
    cluster: &'a Live<S>,
    /// The keys of the prefix in the cluster.
    keys: &'a KeyRange,
    /// Here `overwrites` also removes the extra keys.
    rules: Rules,
    leases: ImportLeases<'a, S>,
    progress: &'a dyn Progress,
    /// The cluster's revision before the plan. A key that has changed since is left alone.
    pub revision: i64,
}

/// A key of the file, under the prefix in the cluster.
struct FileKey {
    key: Bytes,
    value: Bytes,
    lease: i64,
    ttl: i64,
    /// The revisions in the exported cluster.
    create_revision: i64,
    mod_revision: i64,
}

/// A key of the file, of the cluster, or of both.
enum Found {
    /// `is_original` is false for a key that an import has written.
    Same {
        wanted: FileKey,
        is_original: bool,
    },
    Missing(FileKey),
    Different(FileKey, KeyValue),
    Extra(KeyValue),
}

/// A range of keys, with what the file has in it.
struct Stretch {
    range: KeyRange,
    keys: Vec<FileKey>,
    lease_ended: usize,
}

impl Found {
    /// The key as the file has it.
    fn wanted(&self) -> Option<&FileKey> {
        match self {
            Self::Same { wanted, .. } | Self::Missing(wanted) | Self::Different(wanted, _) => Some(wanted),
            Self::Extra(_) => None,
        }
    }
}

impl Sample {
    fn add(&mut self, key: &[u8]) {
        self.count += 1;
        if self.first.len() < SAMPLE_KEYS || self.first.last().is_some_and(|last| key < &last[..]) {
            // A copy, which does not keep the key's page in memory.
            self.first.insert(Bytes::copy_from_slice(key));
        }
        if self.first.len() > SAMPLE_KEYS {
            self.first.pop_last();
        }
    }
}

impl Comparison {
    /// The number of keys that are written or removed under `rules`.
    pub fn changes(&self, rules: Rules) -> usize {
        self.missing.count + self.different.count + if rules.overwrites { self.extra.count } else { 0 }
    }

    /// What the changes take of a quota. 0 if they only remove keys, which a full quota allows.
    pub fn bytes(&self, rules: Rules) -> u64 {
        let written = self.bytes.0.saturating_add(self.raise.as_ref().map_or(0, Raise::bytes));
        written.saturating_add(if rules.overwrites && written > 0 { self.bytes.1 } else { 0 })
    }

    /// True if keys are removed or overwritten under `rules`.
    pub fn replaces(&self, rules: Rules) -> bool {
        rules.overwrites && self.different.count + self.extra.count > 0
    }

    /// What stands against these changes.
    pub fn obstacle(&self, rules: Rules) -> Option<Obstacle> {
        if self.different.count > 0 && !rules.overwrites {
            return Some(Obstacle::OtherValues);
        }
        if self.is_wider && self.replaces(rules) {
            return Some(Obstacle::WiderPrefix);
        }
        let longer_name = self.longer_name.clone().filter(|_| rules.overwrites).map(Obstacle::LongerName);
        let api_server = self.api_server.clone().filter(|_| self.changes(rules) > 0).map(Obstacle::ApiServer);
        let held = (rules.overwrites && !rules.takes_leased && self.held.count > 0).then_some(Obstacle::Held);
        let low = self.raise.as_ref().filter(|raise| !raise.is_possible()).map(|_| Obstacle::LowRevision);
        longer_name.or(api_server).or(held).or(low).or_else(|| self.too_large.clone().map(Obstacle::TooLarge))
    }

    fn add(&mut self, found: &[Found], visit: &dyn Fn(Difference, &[u8])) {
        for found in found {
            let (difference, sample, key) = match found {
                Found::Same { wanted, is_original } => {
                    // The export is younger than the key's last renewal.
                    if *is_original && is_sign_of_api_server(&wanted.key, wanted.lease) {
                        self.api_server = Some(Bytes::copy_from_slice(&wanted.key));
                    }
                    self.unchanged += 1;
                    continue;
                }
                Found::Missing(wanted) => (Difference::Missing, &mut self.missing, &wanted.key),
                Found::Different(wanted, _) => (Difference::Different, &mut self.different, &wanted.key),
                Found::Extra(present) => (Difference::Extra, &mut self.extra, &present.key),
            };
            sample.add(key);
            visit(difference, key);
            if let Found::Missing(wanted) | Found::Different(wanted, _) = found {
                self.leased += usize::from(wanted.lease != 0);
                self.bytes.0 += quota_bytes(key, &wanted.value);
            } else {
                self.bytes.1 += quota_bytes(key, b"");
            }
            // An import brings such a key itself, but nobody renews that one.
            if let Found::Different(_, present) | Found::Extra(present) = found
                && is_sign_of_api_server(key, present.lease)
            {
                self.api_server = Some(Bytes::copy_from_slice(key));
            }
        }
    }
}

impl<'a, S: Server> Import<'a, S> {
    /// `keys` are those of the prefix that takes the place of the file's prefix.
    pub async fn new(
        file: &'a ExportFile,
        cluster: &'a Live<S>,
        keys: &'a KeyRange,
        rules: Rules,
        progress: &'a dyn Progress,
    ) -> Result<Self, UndeleteError> {
        let header = cluster.header(keys).await?;
        let leases = ImportLeases::new(cluster, keys, &file.head);
        Ok(Self { file, cluster, keys, rules, leases, progress, revision: header.revision })
    }

    /// Compares, and changes nothing. Calls `visit` for each difference, in the order of the keys.
    pub async fn plan(&self, visit: &dyn Fn(Difference, &[u8])) -> Result<Comparison, UndeleteError> {
        self.progress.begin("comparing", self.file.keys);
        let prefix = &self.keys.key;
        let plan =
            RefCell::new(Comparison { is_wider: is_wider(prefix, &self.file.head.prefix), ..Default::default() });
        let (largest, cheapest) = (RefCell::new((0, Bytes::new())), RefCell::new(None));
        let note = async |found: Vec<Found>| {
            self.advance(&found);
            let (mut plan, mut largest) = (plan.borrow_mut(), largest.borrow_mut());
            plan.add(&found, visit);
            for found in &found {
                self.note_holder(found, &mut plan.held);
                offer_for_raise(found, &mut cheapest.borrow_mut());
                let (bytes, key) = match found {
                    Found::Missing(FileKey { key, value, lease, .. })
                    | Found::Different(FileKey { key, value, lease, .. }, _) => {
                        (put_bytes(key, value, *lease != 0), key)
                    }
                    Found::Extra(KeyValue { key, .. }) if self.rules.overwrites => {
                        if plan.longer_name.is_none() && has_longer_name(key, prefix) {
                            plan.longer_name = Some(Bytes::copy_from_slice(key));
                        }
                        (key.len(), key)
                    }
                    Found::Same { wanted, .. } => {
                        self.leases.note_existing(wanted.lease);
                        continue;
                    }
                    Found::Extra(_) => continue,
                };
                if bytes > largest.0 {
                    *largest = (bytes, Bytes::copy_from_slice(key));
                }
            }
            Ok(())
        };
        let lease_ended = self.walk(1, &note).await?;
        let (mut plan, (bytes, key)) = (Comparison { lease_ended, ..plan.into_inner() }, largest.into_inner());
        if self.revision < self.file.head.revision && !self.rules.keeps_revision {
            let (put_bytes, key) = cheapest.into_inner().map_or((0, None), |((.., bytes), key)| (bytes, Some(key)));
            plan.raise = Some(Raise { revisions: self.file.head.revision.abs_diff(self.revision), key, put_bytes });
        }
        if plan.changes(self.rules) > 0 && plan.obstacle(self.rules).is_none() {
            plan.api_server = Box::pin(self.api_server_above()).await?;
            // So that no key is removed for a file that cannot be written.
            let fits = Box::pin(rehearse(self.cluster, prefix, key.clone(), bytes)).await?;
            plan.too_large = (!fits).then_some(key);
        }
        Ok(plan)
    }

    fn note_holder(&self, found: &Found, held: &mut Sample) {
        let (present, next) = match found {
            Found::Different(wanted, present) if self.leases.is_same(wanted.lease, present.lease) => {
                (present, present.lease)
            }
            Found::Different(_, present) | Found::Extra(present) => (present, 0),
            Found::Same { .. } | Found::Missing(_) => return,
        };
        if is_taken_from_holder(present, next) {
            held.add(&present.key);
        }
    }

    /// The sign of a kube-apiserver that has the prefix as a part of its own, if the user may read it.
    async fn api_server_above(&self) -> Result<Option<Bytes>, UndeleteError> {
        let prefix = &self.keys.key;
        for end in (1..prefix.len()).filter(|end| prefix[end - 1] == b'/') {
            let below = |name: &[u8]| Bytes::from([&prefix[..end], name].concat());
            let signs = KeyRange { key: below(b"masterleases/"), end: below(b"masterleases0") };
            let page = match Pages::new(&signs, 0, FIRST_PAGE_KEYS).next(self.cluster).await {
                Err(error) if error.is(Error::PermissionDenied) => continue,
                page => page?,
            };
            for pair in page.unwrap_or_default() {
                let KeyValue { key, lease, .. } = decoded_in_place(pair)?;
                if is_sign_of_api_server(&key, lease) && !self.keys.contains(&key) {
                    return Ok(Some(key));
                }
            }
        }
        Ok(None)
    }

    /// Writes and removes what `plan` shows, and then compares again. `done` is also right after an error.
    ///
    /// What adds comes first, and what removes comes last. So an import that is stopped by a quota or a permission that the plan
    /// could not see has given up as little as possible.
    pub async fn carry_out(&self, plan: &Comparison, done: &Imported) -> Result<Comparison, UndeleteError> {
        assert_eq!(plan.obstacle(self.rules), None, "the caller refuses such a plan");
        if let Some(raise) = &plan.raise {
            self.progress.begin("raising", raise.revisions);
            let is_put = |found: &Found| found.wanted().map(|wanted| &wanted.key) == raise.key.as_ref();
            Box::pin(self.change(&done.written, &is_put)).await?;
            Box::pin(raise.carry_out(self.cluster, self.file.head.revision, self.progress)).await?;
        }
        if plan.missing.count > 0 {
            self.progress.begin("writing", plan.missing.count as u64);
            Box::pin(self.change(&done.written, &|found| matches!(found, Found::Missing(_)))).await?;
        }
        if plan.different.count > 0 {
            self.progress.begin("replacing", plan.different.count as u64);
            Box::pin(self.change(&done.written, &|found| matches!(found, Found::Different(..)))).await?;
        }
        if self.rules.overwrites && plan.extra.count > 0 {
            self.progress.begin("removing", plan.extra.count as u64);
            Box::pin(self.change(&done.removed, &|found| matches!(found, Found::Extra(_)))).await?;
        }
        Box::pin(self.verify()).await
    }

    /// Ends the chosen differences.
    async fn change(&self, done: &Cell<Written>, is_chosen: &dyn Fn(&Found) -> bool) -> Result<(), UndeleteError> {
        let count = |more: Written| {
            self.progress.advance((more.keys + more.changed + more.lease_ended) as u64);
            done.update(|before| before + more);
        };
        let writer = Writer::new(self.cluster, self.rules.drops_leases, &count);
        let (locks, is_first_walk) = (RefCell::new(LockQueue::new((i64::MIN, Bytes::new()))), Cell::new(true));
        let guarded = async |FileKey { key, value, lease, ttl, .. }, seen| {
            let lease = if lease == 0 { 0 } else { Box::pin(self.leases.provide(lease, ttl)).await? };
            Ok::<_, UndeleteError>(Guarded { key, value: Some(value), lease, seen })
        };
        let write = async |found: Vec<Found>| {
            let (is_vacant, mut changes) = (found.iter().all(|found| matches!(found, Found::Missing(_))), Vec::new());
            for found in found.into_iter().filter(is_chosen) {
                let (wanted, seen) = match found {
                    // A key that is overwritten keeps its place in the queue of its lock.
                    Found::Missing(wanted) if is_lock_key(&wanted.key, wanted.lease) => {
                        // Copies, which do not keep the page in memory.
                        let [key, value] = [&wanted.key, &wanted.value].map(|bytes| Bytes::copy_from_slice(bytes));
                        let (turn, bytes): (Turn, _) = ((wanted.create_revision, key.clone()), key.len() + value.len());
                        locks.borrow_mut().offer(turn, bytes, FileKey { key, value, ..wanted });
                        continue;
                    }
                    _ if !is_first_walk.get() => continue,
                    Found::Same { .. } => continue,
                    Found::Different(_, present) | Found::Extra(present)
                        if !self.rules.overwrites || present.mod_revision > self.revision =>
                    {
                        count(Written { changed: 1, ..Written::default() });
                        continue;
                    }
                    Found::Extra(KeyValue { key, mod_revision, .. }) => {
                        changes.push(Guarded { key, value: None, lease: 0, seen: mod_revision });
                        continue;
                    }
                    Found::Missing(wanted) => (wanted, 0),
                    Found::Different(wanted, present) => (wanted, present.mod_revision),
                };
                changes.push(guarded(wanted, seen).await?);
            }
            writer.write(changes.into_iter(), is_vacant).await
        };
        loop {
            self.walk(CALLS_AT_ONCE, &write).await?;
            let mut queue = locks.replace(LockQueue::new(Turn::default()));
            while let Some(wanted) = queue.pop() {
                Box::pin(writer.write(std::iter::once(guarded(wanted, 0).await?), false)).await?;
            }
            let Some(rest) = queue.rest else { break };
            locks.replace(LockQueue::new(rest));
            is_first_walk.set(false);
        }
        writer.finish()
    }

    /// Compares again. A key that has expired with its lease meanwhile is not missing.
    async fn verify(&self) -> Result<Comparison, UndeleteError> {
        self.progress.begin("verifying", self.file.keys);
        let left = RefCell::new(Comparison::default());
        let note = async |found: Vec<Found>| {
            self.advance(&found);
            let (count, mut kept, mut known) = (found.len(), Vec::with_capacity(found.len()), BTreeMap::new());
            for found in found {
                match &found {
                    Found::Missing(FileKey { lease, .. })
                        if *lease != 0 && Box::pin(self.leases.has_ended(*lease, &mut known)).await? => {}
                    _ => kept.push(found),
                }
            }
            let mut left = left.borrow_mut();
            left.lease_ended += count - kept.len();
            left.add(&kept, &|_, _| {});
            Ok(())
        };
        let lease_ended = self.walk(CALLS_AT_ONCE, &note).await?;
        let left = left.into_inner();
        Ok(Comparison { lease_ended: left.lease_ended + lease_ended, ..left })
    }

    fn advance(&self, found: &[Found]) {
        self.progress.advance(found.iter().filter(|found| !matches!(found, Found::Extra(_))).count() as u64);
    }

    /// Gives all keys of the file and of the cluster to `act`, with `at_once` stretches under way. Returns the number of keys
    /// that are left out for their lease.
    async fn walk(
        &self,
        at_once: usize,
        act: &impl AsyncFn(Vec<Found>) -> Result<(), UndeleteError>,
    ) -> Result<usize, UndeleteError> {
        let left_out = &Cell::new(0);
        let is_same = &|id, present| self.leases.is_same(id, present);
        let walk_one = |Stretch { range, keys, lease_ended }| {
            Box::pin(async move {
                left_out.update(|before| before + lease_ended);
                let mut pages = Pages::new(&range, 0, keys.len().max(FIRST_PAGE_KEYS));
                let mut keys = keys.into_iter().peekable();
                while let Some(page) = pages.next(self.cluster).await? {
                    act(merged(&mut keys, page, pages.is_done, is_same)?).await?;
                }
                Ok(())
            })
        };
        let stretches = stretches(self.file, self.keys, self.rules.drops_leases);
        stream::iter(stretches).try_for_each_concurrent(at_once, walk_one).await?;
        Ok(left_out.get())
    }
}

/// How well a key serves to raise the revision; the lowest is the best. The last field is the size of each put.
type Fitness = (i64, bool, bool, u64);

/// Keeps the key that best raises the revision. That key is written before all others, so it should not be a lock's or else the
/// first of those, should not expire, and should replace no value.
fn offer_for_raise(found: &Found, best: &mut Option<(Fitness, Bytes)>) {
    let Some(FileKey { key, value, lease, create_revision, .. }) = found.wanted() else { return };
    let turn = if is_lock_key(key, *lease) { *create_revision } else { 0 };
    let fitness = (turn, *lease != 0, matches!(found, Found::Different(..)), quota_bytes(key, value));
    if best.as_ref().is_none_or(|(known, _)| fitness < *known) {
        *best = Some((fitness, Bytes::copy_from_slice(key)));
    }
}

/// True if `new` has fewer segments than `old`, or is a beginning of it.
fn is_wider(new: &[u8], old: &[u8]) -> bool {
    let segments = |prefix: &[u8]| prefix.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).count();
    segments(new) < segments(old) || (new != old && old.starts_with(new))
}

/// True for `/tenants/acme/x` under the prefix `/tenants/a`.
fn has_longer_name(key: &[u8], prefix: &[u8]) -> bool {
    !prefix.ends_with(b"/") && key.get(prefix.len()).is_some_and(|next| *next != b'/')
}

/// Divides `keys` into a stretch for each page of the file, and one after the last page.
fn stretches<'a>(
    file: &'a ExportFile,
    keys: &'a KeyRange,
    drops_leases: bool,
) -> Box<dyn Iterator<Item = Result<Stretch, UndeleteError>> + 'a> {
    let (old, mut from) = (&file.head.prefix, keys.key.clone());
    let moved = move |key: Bytes| if *old == keys.key { key } else { [&keys.key, &key[old.len()..]].concat().into() };
    Box::new(file.pages().chain([Ok(Default::default())]).map(move |page| {
        let (pairs, ttls) = page?;
        let end = pairs.last().map_or(keys.end.clone(), |last| successor(&moved(last.key.clone())));
        let (range, count) = (KeyRange { key: std::mem::replace(&mut from, end.clone()), end }, pairs.len());
        let wanted =
            pairs.into_iter().filter_map(|KeyValue { key, value, lease, create_revision, mod_revision, .. }| {
                let (lease, ttl) = match ttls.get(&lease) {
                    Some(&ttl) if ttl > 0 => (lease, ttl),
                    _ if lease == 0 || drops_leases => (0, 0),
                    _ => return None,
                };
                Some(FileKey { key: moved(key), value, lease, ttl, create_revision, mod_revision })
            });
        let keys = Vec::from_iter(wanted);
        Ok(Stretch { range, lease_ended: count - keys.len(), keys })
    }))
}

/// Merges a page of the cluster with the file's keys up to its end.
fn merged(
    keys: &mut Peekable<vec::IntoIter<FileKey>>,
    page: Vec<Bytes>,
    is_last: bool,
    is_same_lease: &dyn Fn(i64, i64) -> bool,
) -> Result<Vec<Found>, UndeleteError> {
    let mut found = Vec::with_capacity(keys.len());
    for present in page {
        let present = decoded_in_place(present)?;
        found.extend(std::iter::from_fn(|| keys.next_if(|wanted| wanted.key < present.key)).map(Found::Missing));
        found.push(match keys.next_if(|wanted| wanted.key == present.key) {
            Some(wanted) if wanted.value == present.value && is_same_lease(wanted.lease, present.lease) => {
                Found::Same { is_original: wanted.mod_revision == present.mod_revision, wanted }
            }
            Some(wanted) => Found::Different(wanted, present),
            None => Found::Extra(present),
        });
    }
    if is_last {
        found.extend(keys.map(Found::Missing));
    }
    Ok(found)
}
