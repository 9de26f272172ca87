//! The v2 store as entries change it, and as readers see it. The store's state contains a `V2State`, which `apply`
//! changes, and each view contains a `V2View`.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use prost::Message as _;
use quorate_proto::etcdserverpb::Request;
use quorate_runtime::{invariant_in_tests, mark};
use quorate_types::MemberId;

use super::checks::{Checked, RequestFailure, check, count_write, find};
use super::clock::ClusterTime;
use super::error::Error;
use super::event::{Action, Event, Node};
use super::history::{Events, HistoryChanges, V2History};
use super::listing::{ListingStep, V2Listing};
use super::lookup::Lookup;
use super::nodes::{ChangedNodes, DurableNodes, Nodes, weight_bytes};
use super::path;
use super::recent::RecentNodes;
use super::record::{EventRecord, NodeRecord, StoreRecord};
use super::snapshot::V2Snapshot;
use super::statistics::{Counters, Statistics, count};
use super::watch::{self, V2WatchRequest, V2Watcher, Watchers};
use crate::error::StoreError;
use crate::state::membership::Membership;

/// The node that says whether clients of the v2 API have to log in.
const LOGINS_PATH: &str = "/2/enabled";

/// The number and the size of all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeTotals {
    pub(super) nodes: u64,
    pub(super) bytes: u64,
}

/// The writer's state. It takes almost no memory as long as there was never a v2 key.
#[derive(Default)]
pub(crate) struct V2State {
    /// A v2 key was written at some time.
    pub(super) is_used: bool,
    /// The index of the last change. Only valid if the store is used; see [`V2State::index`].
    pub(super) index: u64,
    pub(super) nodes: Nodes,
    pub(crate) lookup: Lookup,
    pub(super) totals: NodeTotals,
    /// Whether clients have to log in, as [`LOGINS_PATH`] says. Every request checks this. `None` if there is no such
    /// node.
    pub(super) needs_login: Option<bool>,
    /// When nodes expire, with their paths.
    pub(super) expirations: BTreeSet<(i64, String)>,
    pub(super) time: ClusterTime,
    pub(super) history: V2History,
    /// The members that can read entries about v2 keys, in order.
    pub(super) readers: Arc<[MemberId]>,
    pub(super) counters: Arc<Counters>,
    pub(super) watchers: Arc<Mutex<Watchers>>,
    /// The index that readers can see; `None` if no change was ever published.
    pub(super) published: Option<u64>,
    /// The size of the changes that are not in the database yet. Item 0 counts the changes since the last flush began,
    /// and item 1 those in the running flush.
    pub(super) pending_bytes: [usize; 2],
}

/// The index of a cluster that never had a v2 key. etcd stores its members in the same tree, so their changes count
/// too. A removed member counts as the four changes that etcd has made for it.
fn index_without_keys(membership: &Membership) -> u64 {
    let of_members: usize =
        membership.members().iter().map(|member| 1 + usize::from(!member.client_urls.is_empty())).sum();
    let of_removed = 4 * membership.removed().len();
    (of_members + of_removed) as u64 + u64::from(membership.cluster_version().is_some())
}

fn tells_to_log_in(record: &NodeRecord) -> bool {
    record.value.as_deref() == Some("true")
}

impl V2State {
    /// Sets `needs_login` from its node. Called after the state was read from a database.
    pub(super) fn with_logins(mut self) -> Result<Self, StoreError> {
        self.needs_login = self.nodes.get(LOGINS_PATH)?.as_deref().map(tells_to_log_in);
        Ok(self)
    }

    /// The index of the last change.
    pub(crate) fn index(&self, membership: &Membership) -> u64 {
        if self.is_used { self.index } else { index_without_keys(membership) }
    }

    /// Advances the index by `changes`. As in etcd, each change of the members takes an index.
    pub(crate) fn membership_changed(&mut self, changes: u64) {
        if self.is_used {
            self.index += changes;
            self.history.forget_old(self.index);
        }
    }

    /// Skips the indexes that a restore has given up. Watches from any of them then find their history cleared.
    pub(crate) fn raise_index(&mut self, raise: impl Fn(i64) -> i64) {
        if self.is_used {
            self.index = raise(self.index.cast_signed()).cast_unsigned();
            self.history.forget_old(self.index);
        }
    }

    /// Changes, adds or removes a node. `old` is the node before the change.
    pub(super) fn set_node(&mut self, path: &str, old: Option<&NodeRecord>, new: Option<NodeRecord>) {
        if let Some(old) = old {
            self.totals.nodes -= 1;
            self.totals.bytes -= weight_bytes(path, old);
            if let Some(at) = old.expiration {
                self.expirations.remove(&(at, path.to_owned()));
            }
        }
        if path == LOGINS_PATH {
            self.needs_login = new.as_ref().map(tells_to_log_in);
        }
        let mut change_bytes = size_of::<NodeRecord>() + 2 * path.len();
        if let Some(new) = &new {
            self.totals.nodes += 1;
            self.totals.bytes += weight_bytes(path, new);
            change_bytes += new.value.as_ref().map_or(0, String::len);
            if let Some(at) = new.expiration {
                self.expirations.insert((at, path.to_owned()));
            }
        }
        self.pending_bytes[0] += change_bytes;
        self.nodes.set(path, new);
        invariant_in_tests!((self.totals.nodes == 0) == (self.totals.bytes == 0), "the bytes of v2 keys add up");
        invariant_in_tests!(self.expirations.len() as u64 <= self.totals.nodes, "only keys that exist expire");
    }

    /// Completes a change: its event becomes a part of the history, and is queued for its watchers. `removed` are the
    /// watched keys that were removed with a directory.
    pub(super) fn complete(&mut self, event: &Event, removed: Vec<String>) {
        invariant_in_tests!(!self.is_used || event.index >= self.index, "the v2 index never falls");
        self.is_used = true;
        self.index = event.index;
        let shared = self.history.push(event.clone(), event.index);
        watch::lock(&self.watchers).find(&shared, removed);
    }

    /// Sends events to watchers, because readers can see the state now.
    pub(crate) fn publish(&mut self) {
        if self.is_used && self.published != Some(self.index) {
            invariant_in_tests!(self.published < Some(self.index), "readers never see the v2 index fall");
            self.published = Some(self.index);
            watch::lock(&self.watchers).send_due();
        }
    }

    /// Begins a watch. `since` is the first index that the watcher wants; 0 for the next one.
    pub(crate) fn watch(
        &self,
        membership: &Membership,
        path: &str,
        is_recursive: bool,
        is_stream: bool,
        since: u64,
    ) -> Result<V2Watcher, Error> {
        let index = self.index(membership);
        let since = Some(since).filter(|since| *since > 0);
        let interest = V2WatchRequest { path: path::clean(path).into(), is_recursive, is_stream, since };
        let published = self.published.filter(|_| self.is_used).unwrap_or(index);
        watch::begin(&self.watchers, &self.history, interest, published, index)
    }

    /// Takes over the counters and the watcher registry of `old`, the store that this one replaces. Ends all watches.
    pub(crate) fn succeed(&mut self, old: &Self) {
        self.watchers = Arc::clone(&old.watchers);
        self.counters = Arc::clone(&old.counters);
        watch::lock(&self.watchers).end_all();
    }

    /// The cluster's time as of the last `SYNC` entry, and whether it is running.
    pub(crate) fn time(&self) -> V2Time {
        V2Time { last: self.time.last, is_running: !self.expirations.is_empty() }
    }

    /// A test whether a write would be refused now. It may wait for the disk, so run it without the state's lock.
    pub(crate) fn refuses(&self, membership: &Membership) -> impl Fn(&Request) -> bool + use<> {
        let (nodes, index) = (self.nodes.clone(), self.index(membership));
        move |request| matches!(check(&nodes, index, request), Ok(Checked::Refused(_)))
    }

    /// The request counts, and the current number of watchers.
    pub(crate) fn statistics(&self) -> Statistics {
        self.counters.read(watch::lock(&self.watchers).count() as u64)
    }

    /// The size of all nodes, for the quota.
    pub(crate) fn node_bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// The memory that changes take until they are in the database.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.pending_bytes.iter().sum()
    }

    /// The state for readers.
    pub(crate) fn view(&self, membership: &Membership) -> V2View {
        self.view_at(self.index(membership))
    }

    fn view_at(&self, index: u64) -> V2View {
        V2View {
            is_used: self.is_used,
            index,
            nodes: self.nodes.clone(),
            totals: self.totals,
            expirations: self.expirations.len() as u64,
            time: self.time,
            events: self.history.events(),
            history_from: self.history.start(index),
            readers: Arc::clone(&self.readers),
            counters: Arc::clone(&self.counters),
        }
    }
}

/// The v2 store as readers see it.
#[derive(Clone)]
pub(crate) struct V2View {
    is_used: bool,
    pub(crate) index: u64,
    nodes: Nodes,
    totals: NodeTotals,
    /// The number of nodes that expire.
    expirations: u64,
    time: ClusterTime,
    events: Events,
    history_from: u64,
    readers: Arc<[MemberId]>,
    counters: Arc<Counters>,
}

/// The cluster's time by which keys expire, as of the last `SYNC` entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct V2Time {
    /// The time of the last `SYNC` entry, in nanoseconds.
    pub last: i64,
    /// True if there are keys that expire. Otherwise the time stands still.
    pub is_running: bool,
}

/// A read that failed.
#[derive(Debug)]
pub enum V2ReadError {
    /// The client gets this error.
    Refused(Error),
    /// The database is damaged, or was closed.
    Store(StoreError),
}

impl V2View {
    /// Reads a key. `now` is the cluster's time.
    pub(crate) fn get(&self, path: &str, is_recursive: bool, now: i64) -> Result<Event, V2ReadError> {
        let (mut event, listing) = self.begin_get(path, is_recursive, now)?;
        let Some(mut listing) = listing else { return Ok(event) };
        // The content of each directory that was entered.
        let mut open = vec![Vec::new()];
        listing
            .advance(usize::MAX, |step| {
                let node = match step {
                    ListingStep::Enter(_) => return open.push(Vec::new()),
                    ListingStep::Node(node) => node,
                    ListingStep::Leave(dir) => Node { nodes: open.pop(), ..dir },
                };
                match open.last_mut() {
                    Some(content) => content.push(node),
                    None => event.node = node,
                }
            })
            .map_err(V2ReadError::Store)?;
        Ok(event)
    }

    /// Reads a key. The content of a directory is left to the returned walk.
    pub(crate) fn begin_get(
        &self,
        path: &str,
        is_recursive: bool,
        now: i64,
    ) -> Result<(Event, Option<V2Listing>), V2ReadError> {
        let found = self.read(path, is_recursive, now);
        count(if found.is_ok() { &self.counters.gets_success } else { &self.counters.gets_fail });
        found
    }

    /// Returns the error with which `request`, a write, is refused in this state, and counts it.
    pub(crate) fn check_write(&self, request: &Request) -> Result<(), V2ReadError> {
        let checked = check(&self.nodes, self.index, request).map_err(V2ReadError::Store)?;
        let Checked::Refused(error) = checked else { return Ok(()) };
        mark!("v2_request_refused");
        count_write(&self.counters, request, false);
        Err(V2ReadError::Refused(error))
    }

    fn read(&self, path: &str, is_recursive: bool, now: i64) -> Result<(Event, Option<V2Listing>), V2ReadError> {
        let path = path::clean(path);
        let record = match find(&self.nodes, &path, self.index) {
            Ok(record) => record,
            Err(RequestFailure::Refused(error)) => return Err(V2ReadError::Refused(error)),
            Err(RequestFailure::Store(error)) => return Err(V2ReadError::Store(error)),
        };
        let node = record.to_node(&path, self.time, now);
        let listing =
            record.is_dir().then(|| V2Listing::new(self.nodes.clone(), self.time, node.clone(), is_recursive, now));
        Ok((Event { action: Action::Get, node, prev_node: None, index: self.index, is_refresh: false }, listing))
    }
}

/// The replicated content of the v2 store, for comparisons between members.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct V2Content(StoreContent);

#[derive(Clone, Debug, Default, PartialEq)]
enum StoreContent {
    /// There was never a v2 key.
    #[default]
    Unused,
    /// The record, all nodes with their paths, and the history.
    Used(StoreRecord, Vec<(String, NodeRecord)>, Vec<Event>),
    /// The disk has failed.
    Unreadable,
}

impl V2Content {
    /// False if the disk has failed. Then the content cannot be compared with that of other members.
    pub fn is_readable(&self) -> bool {
        self.0 != StoreContent::Unreadable
    }

    /// A short text that differs if the content differs.
    pub fn digest(&self) -> String {
        let (record, nodes, events) = match &self.0 {
            StoreContent::Unused => return "none".to_owned(),
            StoreContent::Used(record, nodes, events) => (record, nodes, events),
            StoreContent::Unreadable => return "unreadable".to_owned(),
        };
        let nodes = nodes.iter().fold(0, |sum, (path, record)| {
            crc32c::crc32c_append(crc32c::crc32c_append(sum, path.as_bytes()), &record.encode_to_vec())
        });
        let encoded = |event| EventRecord::from(event).encode_to_vec();
        let events = events.iter().fold(0, |sum, event| crc32c::crc32c_append(sum, &encoded(event)));
        format!("{record:?}, nodes {nodes:08x}, events {events:08x}")
    }
}

impl V2View {
    /// The record that snapshots and databases store. It has everything except the nodes and the events.
    pub(super) fn record(&self) -> StoreRecord {
        StoreRecord {
            index: self.index,
            history_from: self.history_from,
            nodes: self.totals.nodes,
            node_bytes: self.totals.bytes,
            expirations: self.expirations,
            time: self.time.last,
            date_offset: self.time.date_offset,
            readers: self.readers.iter().map(|id| id.0).collect(),
        }
    }

    /// The number of nodes. `None` if there was never one.
    pub(crate) fn key_count(&self) -> Option<u64> {
        self.is_used.then_some(self.totals.nodes)
    }

    /// Reads everything, for a comparison.
    pub(crate) fn content(&self) -> V2Content {
        if !self.is_used {
            return V2Content::default();
        }
        let events = || self.events.iter().map(|event| event.event.clone()).collect();
        V2Content(
            self.read_nodes()
                .map_or(StoreContent::Unreadable, |nodes| StoreContent::Used(self.record(), nodes, events())),
        )
    }

    /// Verifies all nodes, and hashes them. Members that were converted from etcd may differ in the times of expirations.
    pub(crate) fn hash(&self) -> Result<u32, StoreError> {
        self.nodes.check_sum()?;
        let (mut hash, mut scan) = (0, self.nodes.scan(Vec::new(), None)?);
        while let Some((key, record)) = scan.next()? {
            let record = NodeRecord { expiration: record.expiration.map(|_| 0), ..NodeRecord::clone(&record) };
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &record.encode_to_vec());
        }
        Ok(hash)
    }

    fn read_nodes(&self) -> Result<Vec<(String, NodeRecord)>, StoreError> {
        let (mut nodes, mut scan) = (Vec::new(), self.nodes.scan(Vec::new(), None)?);
        while let Some((key, record)) = scan.next()? {
            nodes.push((String::from_utf8_lossy(&key[2..]).into_owned(), NodeRecord::clone(&record)));
        }
        Ok(nodes)
    }

    /// The v2 keys for a snapshot file. `None` if there was never a v2 key.
    pub(crate) fn snapshot(&self) -> Option<V2Snapshot> {
        self.is_used.then(|| V2Snapshot::new(self.record(), self.nodes.clone(), Arc::clone(&self.events)))
    }
}

/// The changes of the v2 store that one flush writes.
pub(crate) struct V2Flush {
    pub(super) nodes: ChangedNodes,
    pub(super) history: HistoryChanges,
    pub(super) record: StoreRecord,
}

impl V2Flush {
    /// The number of nodes that have changed.
    pub(crate) fn node_count(&self) -> usize {
        self.nodes.len()
    }
}

impl V2State {
    /// Seals everything that has changed, for a flush. `None` if there was never a v2 key.
    pub(crate) fn seal(&mut self) -> Option<V2Flush> {
        if !self.is_used {
            return None;
        }
        invariant_in_tests!(self.pending_bytes[1] == 0, "the last flush has ended");
        self.pending_bytes = [0, self.pending_bytes[0]];
        let history = self.history.take_changes(self.index);
        let record = self.view_at(self.index).record();
        Some(V2Flush { nodes: self.nodes.seal(), record, history })
    }

    /// Takes the recent nodes out, and returns them with the sealed changes. The caller adds these changes to the
    /// nodes, and passes the result to [`V2State::flushed`].
    pub(crate) fn take_recent(&mut self) -> (RecentNodes, ChangedNodes) {
        self.nodes.take_recent()
    }

    /// Records that the sealed changes are in the database. `recent` contains them.
    pub(crate) fn flushed(&mut self, durable: Option<Arc<DurableNodes>>, recent: RecentNodes) {
        self.pending_bytes[1] = 0;
        self.nodes.flushed(durable, recent);
    }

    /// Replaces the read transaction by another one with the same nodes.
    pub(crate) fn replace_durable(&mut self, durable: Option<Arc<DurableNodes>>) {
        self.nodes.replace_durable(durable);
    }
}
