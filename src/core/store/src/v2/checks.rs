//! Checks a write of a v2 key, in etcd's order. `apply` does so for each entry. A member also does it beforehand
//! ([`check`]), so that a refused write makes no entry.
//!
//! Source: etcd 3.4 `etcdserver/api/v2store/store.go` and `etcdserver/apply_v2.go`.

use std::sync::Arc;

use quorate_proto::etcdserverpb::Request;

use super::error::{Error, ErrorCode};
use super::event::{Action, Event, Node};
use super::nodes::Nodes;
use super::path;
use super::record::NodeRecord;
use super::statistics::{Counters, count};
use crate::error::StoreError;

/// Why a request does not change anything.
pub(super) enum RequestFailure {
    /// The client gets this error.
    Refused(Error),
    /// The store cannot be read.
    Store(StoreError),
}

impl From<StoreError> for RequestFailure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<Error> for RequestFailure {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

/// Returns the node at `path`. If there is none, the error names the first part of the path that is missing, or that is
/// a file.
pub(super) fn find(nodes: &Nodes, path: &str, index: u64) -> Result<Arc<NodeRecord>, RequestFailure> {
    if let Some(record) = nodes.get(path)? {
        return Ok(record);
    }
    for part in path::with_parents(path) {
        match nodes.get(part)? {
            Some(record) if record.is_dir() => {}
            Some(_) => return Err(Error::new(ErrorCode::NotDir, part, index).into()),
            None => return Err(Error::new(ErrorCode::KeyNotFound, part, index).into()),
        }
    }
    unreachable!("the last part of the path is missing")
}

/// A write request with its cleaned path, and with the index and the time of the store.
pub(super) struct WriteRequest<'a> {
    pub request: &'a Request,
    pub path: String,
    /// The index before the request.
    pub index: u64,
    /// The cluster's time when the request was made.
    pub now: i64,
    /// How far the time in the request lags behind `now`. The receiving member has set that time. The lag is added to
    /// the expiration, so that the key does not expire too early.
    pub behind: i64,
}

/// The state that the creation of a node finds.
pub(super) struct Creation {
    pub path: String,
    /// The directories above the node that do not exist.
    pub missing: Vec<String>,
    /// The directory of the node, if it exists.
    pub parent: Option<Arc<NodeRecord>>,
    pub old: Option<Arc<NodeRecord>>,
}

/// What the checks of a write have found.
pub(super) enum Checked {
    Create(Creation),
    Change(Arc<NodeRecord>),
    Delete(Arc<NodeRecord>),
    Refused(Error),
}

/// Checks a write against a store whose nodes are `nodes` and whose index is `index`.
pub(super) fn check(nodes: &Nodes, index: u64, request: &Request) -> Result<Checked, StoreError> {
    WriteRequest { request, path: path::clean(&request.path).into(), index, now: 0, behind: 0 }.check(nodes)
}

/// What a write does.
pub(super) fn action_of(request: &Request) -> Action {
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
    pub fn check(&self, nodes: &Nodes) -> Result<Checked, StoreError> {
        let checked = match action_of(self.request) {
            action @ (Action::Create | Action::Set) => self.check_create(nodes, action).map(Checked::Create),
            action @ (Action::Update | Action::CompareAndSwap) => self.check_change(nodes, action).map(Checked::Change),
            _ => self.check_delete(nodes).map(Checked::Delete),
        };
        checked.or_else(|failure| match failure {
            RequestFailure::Refused(error) => Ok(Checked::Refused(error)),
            RequestFailure::Store(error) => Err(error),
        })
    }

    fn refuse(&self, code: ErrorCode, cause: impl Into<String>) -> RequestFailure {
        Error::new(code, cause, self.index).into()
    }

    pub fn expiration(&self) -> Option<i64> {
        Some(self.request.expiration).filter(|at| *at != 0).map(|at| at.saturating_add(self.behind))
    }

    pub fn is_refresh(&self) -> bool {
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

    pub fn event(&self, action: Action, node: Node, prev_node: Option<Node>) -> Event {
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
        if action == Action::CompareAndSwap {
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
