//! A simple and slow model of the v2 store: a map of paths. It shares no code with the real store.
//!
//! Source: etcd 3.4 `etcdserver/api/v2store/store.go`.

use std::collections::BTreeMap;

use quorate_proto::etcdserverpb::Request;
use quorate_store::v2::{Action, ErrorCode};

/// A file or a directory. A directory has no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelNode {
    /// The value of a file.
    pub value: Option<String>,
    /// The index of the last change.
    pub modified: u64,
    /// The index at which the node was created.
    pub created: u64,
    /// The time at which it expires.
    pub expires_at: Option<i64>,
}

/// One change of a key that a request has made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The kind of the change.
    pub action: Action,
    /// The index of the change.
    pub index: u64,
    /// The key.
    pub key: String,
    /// The node after the change; `None` if it was removed.
    pub node: Option<ModelNode>,
    /// The node before the change.
    pub before: Option<ModelNode>,
    /// Only the time to live was renewed.
    pub is_refresh: bool,
    /// All keys that were removed.
    pub removed: Vec<String>,
}

/// Whether a watcher gets an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventDelivery {
    /// It must get the event.
    Yes,
    /// The watcher gets the event only if it is served from the history, not if the watch was open when the event
    /// happened. That holds for a hidden key, and for the removal of a directory in which the watched key did not
    /// exist.
    Perhaps,
    /// It must not get the event.
    No,
}

/// Whether a watcher of `path` gets the event of `change`.
pub fn gets(change: &Change, path: &str, is_recursive: bool) -> EventDelivery {
    let is_below = |key: &str, dir: &str| key.strip_prefix(dir).is_some_and(|below| below.starts_with('/'));
    if change.is_refresh {
        EventDelivery::No
    } else if change.key == path {
        EventDelivery::Yes
    } else if is_recursive && is_below(&change.key, path) {
        if change.key[path.len()..].contains("/_") { EventDelivery::Perhaps } else { EventDelivery::Yes }
    } else if change.removed.iter().any(|removed| removed == path) {
        EventDelivery::Yes
    } else if change.node.is_none()
        && change.before.as_ref().is_some_and(|old| old.value.is_none())
        && is_below(path, &change.key)
    {
        EventDelivery::Perhaps
    } else {
        EventDelivery::No
    }
}

/// The model of the v2 store: all nodes, the index and the time.
#[derive(Clone, Debug, Default)]
pub struct V2Model {
    /// The index of the last change.
    pub index: u64,
    /// All nodes by their paths. Directories that always exist are not here.
    pub nodes: BTreeMap<String, ModelNode>,
    /// The latest time that a `SYNC` entry has carried.
    time: i64,
}

fn is_root(path: &str) -> bool {
    ["/", "/0", "/1"].contains(&path)
}

fn parent(path: &str) -> String {
    match path.rsplit_once('/') {
        Some(("", _)) | None => "/".to_owned(),
        Some((parent, _)) => parent.to_owned(),
    }
}

impl V2Model {
    fn is_dir(&self, path: &str) -> Option<bool> {
        if is_root(path) { Some(true) } else { self.nodes.get(path).map(|node| node.value.is_none()) }
    }

    /// The error for a node that does not exist: `NotDir` if its nearest existing ancestor is a file, else
    /// `KeyNotFound`.
    fn missing(&self, path: &str) -> ErrorCode {
        let mut part = path.to_owned();
        while part != "/" {
            part = parent(&part);
            match self.is_dir(&part) {
                Some(false) => return ErrorCode::NotDir,
                Some(true) => break,
                None => {}
            }
        }
        ErrorCode::KeyNotFound
    }

    /// All nodes below `path`, on all levels.
    pub fn below<'a>(&'a self, path: &'a str) -> impl Iterator<Item = (&'a String, &'a ModelNode)> {
        let prefix = if path == "/" { path.to_owned() } else { format!("{path}/") };
        self.nodes.iter().filter(move |(key, _)| key.starts_with(&prefix))
    }

    fn put(&mut self, path: &str, node: ModelNode) {
        let mut dir = parent(path);
        while !is_root(&dir) && !self.nodes.contains_key(&dir) {
            let made = ModelNode { value: None, modified: node.modified, created: node.modified, expires_at: None };
            self.nodes.insert(dir.clone(), made);
            dir = parent(&dir);
        }
        self.nodes.insert(path.to_owned(), node);
    }

    fn remove(&mut self, path: &str, action: Action) -> Change {
        self.index += 1;
        let mut removed: Vec<String> = self.below(path).map(|(key, _)| key.clone()).collect();
        removed.push(path.to_owned());
        let before = self.nodes.get(path).cloned();
        removed.iter().for_each(|key| drop(self.nodes.remove(key)));
        Change { action, index: self.index, key: path.to_owned(), node: None, before, is_refresh: false, removed }
    }

    /// Applies an entry of the log. A `SYNC` may make several changes.
    pub fn apply(&mut self, request: &Request) -> Result<Vec<Change>, ErrorCode> {
        match request.method.as_str() {
            "SYNC" => {
                self.time = self.time.max(request.time);
                let mut changes = Vec::new();
                loop {
                    let expired = self.nodes.iter().filter_map(|(key, node)| Some((node.expires_at?, key)));
                    let Some((_, key)) = expired.min().filter(|(at, _)| *at <= request.time) else {
                        return Ok(changes);
                    };
                    let key = key.clone();
                    changes.push(self.remove(&key, Action::Expire));
                }
            }
            "DELETE" => self.delete(request).map(|change| vec![change]),
            "PUT" | "POST" => self.write(request).map(|change| vec![change]),
            _ => Ok(Vec::new()),
        }
    }

    fn compare(request: &Request, node: &ModelNode) -> Result<(), ErrorCode> {
        let value = node.value.as_deref().unwrap_or_default();
        let fits = (request.prev_index == 0 || request.prev_index == node.modified)
            && (request.prev_value.is_empty() || request.prev_value == value);
        if fits { Ok(()) } else { Err(ErrorCode::TestFailed) }
    }

    fn delete(&mut self, request: &Request) -> Result<Change, ErrorCode> {
        let path = request.path.as_str();
        let compares = request.prev_index > 0 || !request.prev_value.is_empty();
        if is_root(path) {
            return Err(if compares { ErrorCode::NotFile } else { ErrorCode::RootReadOnly });
        }
        let node = self.nodes.get(path).ok_or_else(|| self.missing(path))?;
        let is_dir = node.value.is_none();
        if compares {
            if is_dir {
                return Err(ErrorCode::NotFile);
            }
            Self::compare(request, node)?;
            return Ok(self.remove(path, Action::CompareAndDelete));
        }
        if is_dir && !request.dir && !request.recursive {
            return Err(ErrorCode::NotFile);
        }
        if is_dir && !request.recursive && self.below(path).next().is_some() {
            return Err(ErrorCode::DirNotEmpty);
        }
        Ok(self.remove(path, Action::Delete))
    }

    fn write(&mut self, request: &Request) -> Result<Change, ErrorCode> {
        let next = self.index + 1;
        let compares = request.prev_index > 0 || !request.prev_value.is_empty();
        let action = match (request.method.as_str(), request.prev_exist) {
            ("POST", _) | (_, Some(false)) => Action::Create,
            _ if compares => Action::CompareAndSwap,
            (_, Some(true)) => Action::Update,
            (_, None) => Action::Set,
        };
        let path = match request.method.as_str() {
            "POST" => format!("{}/{next:020}", request.path),
            _ => request.path.clone(),
        };
        if is_root(&path) {
            return Err(ErrorCode::RootReadOnly);
        }
        let is_refresh = request.refresh() && action != Action::Create;
        // If the proposing member's time is behind the log's, the expiration is postponed by the difference. Otherwise
        // the key would expire too early.
        let behind = (self.time - request.time).max(0);
        let expires_at = Some(request.expiration).filter(|at| *at != 0).map(|at| at + behind);
        let before = self.nodes.get(&path).cloned();
        if before.is_none() {
            let missing = self.missing(&path);
            let needs_node = is_refresh || matches!(action, Action::CompareAndSwap | Action::Update);
            if missing == ErrorCode::NotDir || needs_node {
                return Err(missing);
            }
        }
        let node = match (&before, action) {
            (Some(_), Action::Create) => return Err(ErrorCode::NodeExist),
            (Some(old), Action::Set | Action::CompareAndSwap) if old.value.is_none() => return Err(ErrorCode::NotFile),
            (Some(old), Action::Update) if old.value.is_none() && !request.val.is_empty() => {
                return Err(ErrorCode::NotFile);
            }
            (Some(old), Action::Update | Action::CompareAndSwap) => {
                if action == Action::CompareAndSwap {
                    Self::compare(request, old)?;
                }
                let is_file = old.value.is_some();
                let value = if is_refresh || !is_file { old.value.clone() } else { Some(request.val.clone()) };
                ModelNode { value, modified: if is_file { next } else { old.modified }, expires_at, ..old.clone() }
            }
            (old, _) => {
                let kept = old.as_ref().filter(|_| is_refresh).and_then(|old| old.value.clone());
                let value = if request.dir { None } else { Some(kept.unwrap_or_else(|| request.val.clone())) };
                ModelNode { value, modified: next, created: next, expires_at }
            }
        };
        self.put(&path, node.clone());
        self.index = next;
        Ok(Change { action, index: next, key: path, node: Some(node), before, is_refresh, removed: Vec::new() })
    }
}
