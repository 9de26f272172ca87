//! Applies entries about v2 keys. A request that `checks` refuses changes nothing.
//!
//! Source: etcd 3.4 `etcdserver/api/v2store/store.go` and `etcdserver/apply_v2.go`.

use quorate_proto::etcdserverpb::Request;
use quorate_runtime::mark;
use quorate_types::MemberId;

use super::checks::{Checked, Creation, WriteRequest, action_of, check, count_write};
use super::error::Error;
use super::event::{Action, Event, Node};
use super::nodes::Nodes;
use super::path;
use super::record::NodeRecord;
use super::removal::Removal;
use super::state::V2State;
use crate::error::StoreError;
use crate::state::membership::Membership;

/// A `PUT` to this path records which members can read entries about v2 keys. No client can address the path.
pub const READERS_PATH: &str = "/0/v2_readers";

/// A new key whose expiration is before this date, 2000-01-01, does not expire. Some old clients of etcd write such
/// dates.
const FIRST_EXPIRATION: i64 = 946_684_800_000_000_000;

/// The response to an entry about v2 keys.
#[derive(Clone, Debug, PartialEq)]
pub enum V2Outcome {
    /// The event that describes the change.
    Event(Box<Event>),
    /// The request was refused, and has changed nothing.
    Refused(Error),
    /// The entry has no response of its own. For a read, the caller reads the published state.
    Done,
}

/// An entry that is applied, or that needs more slices.
pub(crate) enum V2Progress {
    Done(V2Outcome),
    More(Box<Removal>),
    /// The entry waits for a read, and has changed nothing. Start it again.
    NotBegun,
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

impl V2State {
    /// Applies an entry, or its first slice.
    pub(crate) fn start(&mut self, membership: &Membership, request: &Request) -> Result<V2Progress, StoreError> {
        // The time of a request is never before that of the last `SYNC` entry. Requests of etcd have no time.
        let now = request.time.max(self.time.last);
        let behind = if request.time > 0 { now - request.time } else { 0 };
        match request.method.as_str() {
            "QGET" => return Ok(V2Progress::Done(V2Outcome::Done)),
            "SYNC" => return self.sync(request),
            "PUT" if request.path == READERS_PATH => {
                self.set_readers(&request.val);
                return Ok(V2Progress::Done(V2Outcome::Done));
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
        let later = || {
            let (request, index) = (request.clone(), change.index);
            move |nodes: &Nodes| check(nodes, index, &request)
        };
        let Some(checked) = self.lookup.read(&self.nodes, |nodes| change.check(nodes), later)? else {
            return Ok(V2Progress::NotBegun);
        };
        let action = action_of(request);
        let response = match checked {
            Checked::Create(creation) => V2Outcome::Event(Box::new(self.create(&change, action, creation))),
            Checked::Change(old) => V2Outcome::Event(Box::new(self.change(&change, action, &old))),
            Checked::Delete(old) => {
                let removal = Removal::of_node(self, action, &change.path, old, change.index, now);
                return self.remove(Box::new(removal));
            }
            Checked::Refused(error) => {
                mark!("v2_request_refused");
                V2Outcome::Refused(error)
            }
        };
        if let V2Outcome::Event(event) = &response {
            self.complete(event, Vec::new());
        }
        count_write(&self.counters, request, matches!(response, V2Outcome::Event(_)));
        Ok(V2Progress::Done(response))
    }

    /// Applies an entry with all its slices.
    pub(super) fn apply_whole(&mut self, membership: &Membership, request: &Request) -> Result<V2Outcome, StoreError> {
        let mut removal = match self.start(membership, request)? {
            V2Progress::Done(response) => return Ok(response),
            V2Progress::More(removal) => removal,
            V2Progress::NotBegun => return self.apply_whole(membership, request),
        };
        loop {
            if let Some(response) = self.resume(&mut removal)? {
                return Ok(response);
            }
        }
    }

    /// Applies the next slice of an entry that removes keys.
    pub(crate) fn resume(&mut self, removal: &mut Removal) -> Result<Option<V2Outcome>, StoreError> {
        removal.step(self)
    }

    fn remove(&mut self, mut removal: Box<Removal>) -> Result<V2Progress, StoreError> {
        Ok(match removal.step(self)? {
            Some(response) => V2Progress::Done(response),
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
            return Ok(V2Progress::Done(V2Outcome::Done));
        }
        self.time.last = self.time.last.max(now);
        self.time.dated(request.since, now, false);
        self.remove(Box::new(Removal::of_expired(now)))
    }

    /// Creates a node, and the directories above it. `Set` also replaces a file.
    fn create(&mut self, change: &WriteRequest<'_>, action: Action, creation: Creation) -> Event {
        let WriteRequest { request, index, now, .. } = *change;
        let next = index + 1;
        let Creation { path, missing, parent, old } = creation;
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
        change.event(action, node, prev_node)
    }

    /// Records the date of the request if it sets an expiration while no other key has one. From then on, the dates in
    /// the leader's `SYNC` entries are used.
    fn note_date(&mut self, change: &WriteRequest<'_>) {
        if change.expiration().is_some() && self.expirations.is_empty() {
            self.time.dated(change.request.since, change.now, true);
        }
    }

    /// Changes the value and the expiration of an existing node.
    fn change(&mut self, change: &WriteRequest<'_>, action: Action, old: &NodeRecord) -> Event {
        let WriteRequest { request, path, index, now, .. } = change;
        self.note_date(change);
        let mut new = NodeRecord { expiration: change.expiration(), ..old.clone() };
        if !old.is_dir() {
            new.modified_index = index + 1;
            if !change.is_refresh() {
                new.value = Some(request.val.clone());
            }
        }
        // As in etcd, a directory keeps its index, but the event has the new one.
        let node = Node { modified_index: index + 1, ..new.to_node(path, self.time, *now) };
        let prev_node = old.to_node(path, self.time, *now);
        self.set_node(path, Some(old), Some(new));
        change.event(action, node, Some(prev_node))
    }
}
