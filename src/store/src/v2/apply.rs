//! Applies entries about v2 keys. The checks run in etcd's order, and a refused request changes nothing. The same checks
//! tell beforehand whether a write would be refused ([`refusal`]).
//!
//! Source: etcd 3.4 `etcdserver/api/v2store/store.go` and `etcdserver/apply_v2.go`.

use std::sync::Arc;

use quorate_proto::etcdserverpb::Request;
use quorate_runtime::{bug, mark};
use quorate_types::MemberId;

use super::error::{Error, ErrorCode};
use super::event::{Action, Event, Node};
use super::nodes::Nodes;
use super::path;
use super::record::NodeRecord;
use super::removal::Removal;
use super::state::{RequestFailure, V2State, find};
use super::statistics::{Counters, count};
use crate::error::StoreError;
use crate::membership::Membership;

/// A `PUT` to this path records which members can read entries about v2 keys. No client can address the path.
pub const READERS_PATH: &str = "/0/v2_readers";

/// A new key whose expiration is before this date, 2000-01-01, does not expire. Some old clients of etcd write such
/// dates.
const FIRST_EXPIRATION: i64 = 946_684_800_000_000_000;

/// The answer to an entry about v2 keys.
#[derive(Clone, Debug, PartialEq)]
pub enum V2Answer {
    /// The event that describes the change.
    Event(Box<Event>),
    /// The request was refused, and has changed nothing.
    Refused(Error),
    /// The entry has no answer of its own. For a read, the caller reads the published state.
    Done,
}

/// An entry that is applied, or that needs more slices.
pub(crate) enum V2Progress {
    Done(V2Answer),
    More(Box<Removal>),
}

/// True if clients may write to this path: it is in `/1` (the keys of clients) or in `/2` (the users of the v2 API).
pub fn is_in_reach(path: &str) -> bool {
    let path = path::clean(path);
    ["/1", "/2"]
        .iter()
        .any(|root| path.strip_prefix(root).is_some_and(|below| below.is_empty() || below.starts_with('/')))
}

/// True if readers could see the request half applied.
pub(crate) fn may_stop_halfway(request: &Request) -> bool {
    request.method == "SYNC" || request.method == "DELETE" && request.recursive
}

/// The number of bytes that a request may add; 0 if it cannot make the store larger.
pub(crate) fn cost_bytes(request: &Request) -> u64 {
    match request.method.as_str() {
        "PUT" | "POST" if request.path != READERS_PATH => (request.path.len() + request.val.len()) as u64,
        _ => 0,
    }
}

/// A write request with its cleaned path, and with the index and the time of the store.
struct WriteRequest<'a> {
    request: &'a Request,
    path: String,
    /// The index before the request.
    index: u64,
    /// The cluster's time when the request was made.
    now: i64,
    /// How far the time in the request lags behind `now`. The receiving member has set that time. The lag is added to
    /// the expiration, so that the key does not expire too early.
    behind: i64,
}

/// The state that the creation of a node finds.
struct Creation {
    path: String,
    /// The directories above the node that do not exist.
    missing: Vec<String>,
    /// The directory of the node, if it exists.
    parent: Option<Arc<NodeRecord>>,
    old: Option<Arc<NodeRecord>>,
}

/// The error with which the store would refuse a write now, if its nodes are `nodes` and its index is `index`.
pub(super) fn refusal(nodes: &Nodes, index: u64, request: &Request) -> Result<Option<Error>, StoreError> {
    let change = WriteRequest { request, path: path::clean(&request.path).into(), index, now: 0, behind: 0 };
    let checked = match action_of(request) {
        action @ (Action::Create | Action::Set) => change.check_create(nodes, action).map(drop),
        action @ (Action::Update | Action::CompareAndSwap) => change.check_change(nodes, action).map(drop),
        _ => change.check_delete(nodes).map(drop),
    };
    match checked {
        Ok(()) => Ok(None),
        Err(RequestFailure::Refused(error)) => Ok(Some(error)),
        Err(RequestFailure::Store(error)) => Err(error),
    }
}

/// What a write does.
fn action_of(request: &Request) -> Action {
    let compares = request.prev_index > 0 || !request.prev_value.is_empty();
    match (request.method.as_str(), request.prev_exist) {
        ("DELETE", _) if compares => Action::CompareAndDelete,
        ("DELETE", _) => Action::Delete,
        ("POST", _) | (_, Some(false)) => Action::Create,
        _ if compares => Action::CompareAndSwap,
        (_, Some(true)) => Action::Update,
        (_, None) => Action::Set,
    }
}

/// Counts a write by what it does, and by whether it has succeeded.
pub(super) fn count_write(counters: &Counters, request: &Request, has_succeeded: bool) {
    let (success, fail) = match action_of(request) {
        Action::CompareAndDelete => (&counters.compare_and_delete_success, &counters.compare_and_delete_fail),
        Action::Delete => (&counters.delete_success, &counters.delete_fail),
        Action::Create => (&counters.create_success, &counters.create_fail),
        Action::CompareAndSwap => (&counters.compare_and_swap_success, &counters.compare_and_swap_fail),
        Action::Update => (&counters.update_success, &counters.update_fail),
        _ => (&counters.sets_success, &counters.sets_fail),
    };
    count(if has_succeeded { success } else { fail });
}

impl WriteRequest<'_> {
    fn refuse(&self, code: ErrorCode, cause: impl Into<String>) -> RequestFailure {
        Error::new(code, cause, self.index).into()
    }

    fn expiration(&self) -> Option<i64> {
        Some(self.request.expiration).filter(|at| *at != 0).map(|at| at.saturating_add(self.behind))
    }

    fn is_refresh(&self) -> bool {
        self.request.refresh()
    }

    fn compares(&self) -> bool {
        self.request.prev_index > 0 || !self.request.prev_value.is_empty()
    }

    /// Returns an error unless the node has the value and the index that the request names.
    fn compare(&self, record: &NodeRecord) -> Result<(), RequestFailure> {
        let Request { prev_value, prev_index, .. } = self.request;
        let value = record.value.as_deref().unwrap_or_default();
        let index_matches = *prev_index == 0 || *prev_index == record.modified_index;
        let value_matches = prev_value.is_empty() || prev_value == value;
        let by_index = || format!("[{prev_index} != {}]", record.modified_index);
        let by_value = || format!("[{prev_value} != {value}]");
        let cause = match (value_matches, index_matches) {
            (true, true) => return Ok(()),
            (true, false) => by_index(),
            (false, true) => by_value(),
            (false, false) => format!("{} {}", by_value(), by_index()),
        };
        Err(self.refuse(ErrorCode::TestFailed, cause))
    }

    fn event(&self, action: Action, node: Node, prev_node: Option<Node>) -> Event {
        let is_refresh = self.is_refresh() && action != Action::Create;
        Event { action, node, prev_node, index: self.index + 1, is_refresh }
    }

    fn check_create(&self, nodes: &Nodes, action: Action) -> Result<Creation, RequestFailure> {
        let path = match self.request.method.as_str() {
            "POST" => format!("{}{:020}", path::as_prefix(&self.path), self.index + 1),
            _ => self.path.clone(),
        };
        if path::is_fixed(&path) {
            return Err(self.refuse(ErrorCode::RootReadOnly, "/"));
        }
        if path::levels(&path) > path::LEVELS_MAX {
            let cause = format!("the key has more than {} levels", path::LEVELS_MAX);
            return Err(self.refuse(ErrorCode::InvalidField, cause));
        }
        if path.len() > path::PATH_BYTES_MAX {
            let cause = format!("the key is longer than {} bytes", path::PATH_BYTES_MAX);
            return Err(self.refuse(ErrorCode::InvalidField, cause));
        }
        let parent = nodes.get(path::parent(&path))?.filter(|parent| parent.is_dir());
        let missing = if parent.is_some() { Vec::new() } else { self.missing_parents(nodes, &path)? };
        let old = if missing.is_empty() { nodes.get(&path)? } else { None };
        match &old {
            None if self.is_refresh() && action == Action::Set => {
                Err(find(nodes, &path, self.index).expect_err("the node is missing"))
            }
            Some(_) if action != Action::Set => Err(self.refuse(ErrorCode::NodeExist, path)),
            Some(old) if old.is_dir() => Err(self.refuse(ErrorCode::NotFile, path)),
            _ => Ok(Creation { path, missing, parent, old }),
        }
    }

    /// The directories above `path` that do not exist.
    fn missing_parents(&self, nodes: &Nodes, path: &str) -> Result<Vec<String>, RequestFailure> {
        let mut missing = Vec::new();
        for dir in path::with_parents(path::parent(path)) {
            match nodes.get(dir)? {
                None => missing.push(dir.to_owned()),
                Some(record) if record.is_dir() => {}
                Some(_) => return Err(self.refuse(ErrorCode::NotDir, dir)),
            }
        }
        Ok(missing)
    }

    /// Returns the node that may be changed.
    fn check_change(&self, nodes: &Nodes, action: Action) -> Result<Arc<NodeRecord>, RequestFailure> {
        if path::is_fixed(&self.path) {
            return Err(self.refuse(ErrorCode::RootReadOnly, "/"));
        }
        let old = find(nodes, &self.path, self.index)?;
        // An update can renew the time to live of a directory.
        if old.is_dir() && (action == Action::CompareAndSwap || !self.request.val.is_empty()) {
            return Err(self.refuse(ErrorCode::NotFile, &self.path));
        }
        if action == Action::CompareAndSwap && !bug!("v2-swap-without-comparison") {
            self.compare(&old)?;
        }
        Ok(old)
    }

    /// Returns the node that may be deleted.
    fn check_delete(&self, nodes: &Nodes) -> Result<Arc<NodeRecord>, RequestFailure> {
        let (Self { request, path, .. }, compares) = (self, self.compares());
        if path::is_fixed(path) && !compares {
            return Err(self.refuse(ErrorCode::RootReadOnly, "/"));
        }
        let old = find(nodes, path, self.index)?;
        if old.is_dir() {
            if compares || !request.dir && !request.recursive {
                return Err(self.refuse(ErrorCode::NotFile, path));
            }
            if !request.recursive && nodes.children(path)?.next()?.is_some() {
                return Err(self.refuse(ErrorCode::DirNotEmpty, path));
            }
        }
        if compares {
            self.compare(&old)?;
        }
        Ok(old)
    }
}

impl V2State {
    /// Applies an entry, or its first slice.
    pub(crate) fn start(&mut self, membership: &Membership, request: &Request) -> Result<V2Progress, StoreError> {
        // The time of a request is never before that of the last `SYNC` entry. Requests of etcd have no time.
        let now = request.time.max(self.time.last);
        let behind = if request.time > 0 { now - request.time } else { 0 };
        match request.method.as_str() {
            "QGET" => return Ok(V2Progress::Done(V2Answer::Done)),
            "SYNC" => return self.sync(request),
            "PUT" if request.path == READERS_PATH => {
                self.set_readers(&request.val);
                return Ok(V2Progress::Done(V2Answer::Done));
            }
            _ => {}
        }
        let change = WriteRequest {
            request,
            path: path::clean(&request.path).into(),
            index: self.index(membership),
            now,
            behind,
        };
        let applied = match action_of(request) {
            action @ (Action::Create | Action::Set) => self.create(&change, action),
            action @ (Action::Update | Action::CompareAndSwap) => self.change(&change, action),
            action => match change.check_delete(&self.nodes) {
                Ok(old) => {
                    let removal = Removal::of_node(self, action, &change.path, old, change.index, now);
                    return self.remove(Box::new(removal));
                }
                Err(failure) => Err(failure),
            },
        };
        let answer = match applied {
            Ok(event) => {
                self.complete(&event, Vec::new());
                V2Answer::Event(Box::new(event))
            }
            Err(RequestFailure::Refused(error)) => {
                mark!("v2_request_refused");
                V2Answer::Refused(error)
            }
            Err(RequestFailure::Store(error)) => return Err(error),
        };
        count_write(&self.counters, request, matches!(answer, V2Answer::Event(_)));
        Ok(V2Progress::Done(answer))
    }

    /// Applies an entry with all its slices.
    pub(super) fn apply_whole(&mut self, membership: &Membership, request: &Request) -> Result<V2Answer, StoreError> {
        let mut removal = match self.start(membership, request)? {
            V2Progress::Done(answer) => return Ok(answer),
            V2Progress::More(removal) => removal,
        };
        loop {
            if let Some(answer) = self.resume(&mut removal)? {
                return Ok(answer);
            }
        }
    }

    /// Applies the next slice of an entry that removes keys.
    pub(crate) fn resume(&mut self, removal: &mut Removal) -> Result<Option<V2Answer>, StoreError> {
        removal.step(self)
    }

    fn remove(&mut self, mut removal: Box<Removal>) -> Result<V2Progress, StoreError> {
        Ok(match removal.step(self)? {
            Some(answer) => V2Progress::Done(answer),
            None => V2Progress::More(removal),
        })
    }

    fn set_readers(&mut self, ids: &str) {
        let ids = ids.split(',').filter_map(|id| u64::from_str_radix(id, 16).ok()).map(MemberId);
        let mut ids: Vec<MemberId> = ids.collect();
        ids.sort_unstable();
        // Before the first v2 key, the database has no record that could store the readers.
        if self.is_used {
            self.readers = ids.into();
        }
    }

    /// Applies a `SYNC` entry: advances the cluster's time, and removes the keys that have expired.
    fn sync(&mut self, request: &Request) -> Result<V2Progress, StoreError> {
        let now = request.time;
        if !self.is_used {
            return Ok(V2Progress::Done(V2Answer::Done));
        }
        self.time.last = self.time.last.max(now);
        self.time.dated(request.since, now, false);
        self.remove(Box::new(Removal::of_expired(now)))
    }

    /// Creates a node, and the directories above it. `Set` also replaces a file.
    fn create(&mut self, change: &WriteRequest<'_>, action: Action) -> Result<Event, RequestFailure> {
        let WriteRequest { request, index, now, .. } = *change;
        let next = index + 1;
        let Creation { path, missing, parent, old } = change.check_create(&self.nodes, action)?;
        if let Some(dir) = parent {
            self.nodes.keep(path::parent(&path), &dir);
        }
        let kept = old.as_ref().filter(|_| change.is_refresh()).and_then(|old| old.value.clone());
        let value = (!request.dir).then(|| kept.unwrap_or_else(|| request.val.clone()));
        self.note_date(change);
        for dir in missing {
            self.set_node(&dir, None, Some(NodeRecord::new(None, next, None)));
        }
        let expiration = change.expiration().filter(|at| *at >= FIRST_EXPIRATION);
        let record = NodeRecord::new(value, next, expiration);
        let node = record.to_node(&path, self.time, now);
        let prev_node = old.as_ref().map(|old| old.to_node(&path, self.time, now));
        self.set_node(&path, old.as_deref(), Some(record));
        Ok(change.event(action, node, prev_node))
    }

    /// Records the date of the request if it sets an expiration while no other key has one. From then on, the dates in
    /// the leader's `SYNC` entries are used.
    fn note_date(&mut self, change: &WriteRequest<'_>) {
        if change.expiration().is_some() && self.expirations.is_empty() {
            self.time.dated(change.request.since, change.now, true);
        }
    }

    /// Changes the value and the expiration of an existing node.
    fn change(&mut self, change: &WriteRequest<'_>, action: Action) -> Result<Event, RequestFailure> {
        let WriteRequest { request, path, index, now, .. } = change;
        let old = change.check_change(&self.nodes, action)?;
        self.note_date(change);
        let mut new = NodeRecord { expiration: change.expiration(), ..NodeRecord::clone(&old) };
        if !old.is_dir() {
            new.modified_index = index + 1;
            if !change.is_refresh() {
                new.value = Some(request.val.clone());
            }
        }
        // As in etcd, a directory keeps its index, but the event has the new one.
        let node = Node { modified_index: index + 1, ..new.to_node(path, self.time, *now) };
        let prev_node = old.to_node(path, self.time, *now);
        self.set_node(path, Some(&old), Some(new));
        Ok(change.event(action, node, Some(prev_node)))
    }
}
