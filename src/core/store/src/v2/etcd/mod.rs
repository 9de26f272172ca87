//! The v2 store of a stopped etcd.
//!
//! etcd up to 3.5 keeps these keys in memory. It writes them whole into each Raft snapshot, as JSON, and replays the
//! later entries of its log when it starts. [`V2Replay`] does the same. It applies the entries with the code that a
//! running member uses.
//!
//! **Time.** etcd compares the dates in its log with the date of the leader. So after a conversion, the cluster's time
//! (`clock`) starts at a real date, and runs on from there. The snapshot does not contain the time. The time comes from
//! the entries with the method `SYNC`, which etcd's leader writes every 500 ms as long as there are keys that expire.
//!
//! Source: etcd 3.4 `etcdserver/api/v2store`, `store.go` (`Save`), `node.go` and `event_history.go`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::raftpb::ConfChangeType;
use quorate_types::MemberId;
use serde::Deserialize;

use super::apply::V2Outcome;
use super::clock::ClusterTime;
use super::error::ErrorCode;
use super::event::{Action, Event, Node};
use super::history::V2History;
use super::path;
use super::record::NodeRecord;
use super::state::{V2Flush, V2State};
use crate::apply::Command;
use crate::error::StoreError;
use crate::state::membership::{Member, Membership};

/// The v2 store at some entry of an etcd's log, with the members that etcd keeps in the same tree.
pub struct V2Replay {
    membership: Membership,
    state: V2State,
}

/// A file that a client has written, below `/1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2File {
    /// The key as clients write it.
    pub key: String,
    /// The value.
    pub value: String,
    /// The seconds until the file, or a directory above it, expires. `None` if none of them expires.
    pub ttl_secs: Option<i64>,
}

/// The v2 store for a new database.
pub struct V2Keys {
    pub(crate) flush: V2Flush,
    /// The number of files and directories.
    pub count: u64,
}

impl Default for V2Replay {
    /// The state before the first entry of the log.
    fn default() -> Self {
        Self { membership: Membership::default(), state: V2State { is_used: true, ..V2State::default() } }
    }
}

impl V2Replay {
    /// A state with these members, and without keys.
    pub fn of_members(membership: Membership) -> Self {
        Self { membership, ..Self::default() }
    }

    /// Reads the data of a Raft snapshot. The error says what is wrong with it.
    pub fn from_snapshot(json: &[u8]) -> Result<Self, String> {
        let json = std::str::from_utf8(json).map_err(|error| error.to_string())?;
        let (mut replay, mut cluster) = (Self::default(), ClusterNodes::default());
        let rest = visit_nodes(json, |node, is_dir| {
            if node.path.starts_with("/0/") {
                return cluster.add(&node);
            }
            replay.add(node, is_dir)
        })?;
        let rest = rest.strip_prefix(',').ok_or("nothing follows the keys")?;
        let StoreJson { watcher_hub, current_index } =
            serde_json::from_str(&format!("{{{rest}")).map_err(|error| error.to_string())?;
        if i64::try_from(current_index).is_err() {
            return Err(format!("the index {current_index} is too large"));
        }
        replay.membership = cluster.membership()?;
        replay.state.index = current_index;
        replay.state.history = watcher_hub.event_history.read(current_index);
        Ok(replay)
    }

    fn add(&mut self, node: NodeJson, is_dir: bool) -> Result<(), String> {
        let path = path::clean(&node.path).into_owned();
        if path::is_fixed(&path) {
            return Ok(());
        }
        check_path(&path)?;
        let record = NodeRecord {
            value: (!is_dir).then_some(node.value),
            created_index: node.created_index,
            modified_index: node.modified_index,
            expiration: date(&node.expire_time)?,
        };
        self.state.set_node(&path, None, Some(record));
        Ok(())
    }

    /// Applies an entry. Entries that concern neither members nor v2 keys are ignored. The error says what cannot be
    /// applied.
    pub fn apply(&mut self, command: &Command) -> Result<(), String> {
        let Self { membership, state } = self;
        match command {
            Command::V2(request) => {
                let response = state.apply_whole(membership, request).map_err(|error| error.to_string())?;
                if let V2Outcome::Refused(error) = response
                    && error.code == ErrorCode::InvalidField
                {
                    // The key is too long or too deep for this store. etcd has no such limits, so it has accepted the
                    // request.
                    return Err(error.cause);
                }
            }
            Command::ConfChange { change, .. } => {
                if membership.apply(change, usize::MAX).is_ok() {
                    let is_removal = change.r#type() == ConfChangeType::ConfChangeRemoveNode;
                    state.membership_changed(if is_removal { 2 } else { 1 });
                }
            }
            Command::Request(request) => {
                if let Some(attributes) = &request.cluster_member_attr_set {
                    state.membership_changed(1);
                    // The error for an unknown member is ignored: such a member has no attributes in etcd either.
                    let _ = membership.set_attributes(attributes);
                } else if let Some(version) = &request.cluster_version_set {
                    state.membership_changed(1);
                    let _ = membership.set_cluster_version(&version.ver);
                }
            }
            Command::Empty | Command::RefusedConfChange(_) | Command::SkipTo(_) => {}
        }
        Ok(())
    }

    /// Takes the learners from Raft's configuration in the same snapshot. When the URL of a learner is updated, etcd
    /// forgets that it is one (issue 21694), and Raft does not.
    pub fn keep_learners(&mut self, conf_state: &quorate_proto::raftpb::ConfState) {
        self.membership.keep_learners(&conf_state.learners);
    }

    /// The members after the last entry.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Sets the cluster's time, unless it is known already. `date` is in nanoseconds since 1970.
    pub fn set_time(&mut self, date: i64) {
        if !self.knows_time() {
            self.state.time.last = date;
        }
    }

    /// True if an entry or `set_time` has set the cluster's time.
    pub fn knows_time(&self) -> bool {
        self.state.time != ClusterTime::default()
    }

    /// True if there are keys of clients, or users.
    pub fn has_keys(&self) -> bool {
        self.state.totals.nodes > 0
    }

    /// All files of clients (below `/1`), ordered by level and path.
    pub fn files(&self) -> Result<Vec<V2File>, StoreError> {
        let now = self.state.time.last;
        // Directories come before their content.
        let mut expiring: BTreeMap<String, i64> = BTreeMap::new();
        let mut files = Vec::new();
        let mut scan = self.state.nodes.scan(Vec::new(), None)?;
        while let Some((row_key, record)) = scan.next()? {
            let path = path::path_of(&row_key).expect("each node has the key of its path");
            let Some(key) = path.strip_prefix("/1").filter(|key| key.starts_with('/')) else { continue };
            let above = expiring.get(path::parent(path)).copied();
            let expiration = [above, record.expiration].into_iter().flatten().min();
            match &record.value {
                Some(value) => files.push(V2File {
                    key: key.to_owned(),
                    value: value.clone(),
                    ttl_secs: expiration.map(|at| ClusterTime::left_secs(at, now).max(1)),
                }),
                None => drop(expiration.map(|at| expiring.insert(path.to_owned(), at))),
            }
        }
        Ok(files)
    }

    /// Returns the v2 store for a new database, or `None` if it was never used. Set `is_needed` if later entries write
    /// keys. They depend on the store's index and time, so even an unused store is returned then.
    pub fn finish(mut self, is_needed: bool) -> Option<V2Keys> {
        let is_used = is_needed || self.has_keys() || !self.state.history.events().is_empty();
        let count = self.state.totals.nodes;
        self.state.seal().filter(|_| is_used).map(|flush| V2Keys { flush, count })
    }
}

fn check_path(path: &str) -> Result<(), String> {
    if path::levels(path) > path::LEVELS_MAX || path.len() > path::PATH_BYTES_MAX {
        let begin: String = path.chars().take(40).collect();
        let (levels, bytes) = (path::LEVELS_MAX, path::PATH_BYTES_MAX);
        return Err(format!("the key {begin}… has more than {levels} levels or {bytes} bytes"));
    }
    Ok(())
}

/// A node without its content.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeJson {
    path: String,
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    value: String,
}

/// The fields of the snapshot's JSON that follow the tree of nodes.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoreJson {
    watcher_hub: WatcherHubJson,
    current_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WatcherHubJson {
    event_history: HistoryJson,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HistoryJson {
    queue: QueueJson,
    start_index: u64,
}

/// A ring: the first event is at `front`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueueJson {
    events: Option<Vec<Option<EventJson>>>,
    size: usize,
    front: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventJson {
    action: String,
    node: Option<EventNodeJson>,
    prev_node: Option<EventNodeJson>,
    #[serde(default)]
    refresh: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventNodeJson {
    #[serde(default)]
    key: String,
    value: Option<String>,
    #[serde(default)]
    dir: bool,
    expiration: Option<String>,
    #[serde(default)]
    ttl: i64,
    #[serde(default)]
    modified_index: u64,
    #[serde(default)]
    created_index: u64,
}

impl HistoryJson {
    /// The events about keys of clients and about users. If an event cannot be read, the history begins after it.
    fn read(self, current_index: u64) -> V2History {
        let mut from = self.start_index.max(1);
        let Self { queue: QueueJson { events, size, front }, .. } = self;
        let mut events = events.unwrap_or_default();
        let (places, mut read) = (events.len(), Vec::new());
        for place in (front % places.max(1)..).take(size.min(places)) {
            let Some(event) = events[place % places].take() else { continue };
            let index = event.node.as_ref().map_or(0, |node| node.modified_index);
            match event.read() {
                Some(event) if super::is_in_reach(&event.node.key) && index <= current_index => read.push(event),
                Some(_) => {}
                None => {
                    from = index.saturating_add(1);
                    read.clear();
                }
            }
        }
        // The database has one row for each index.
        read.sort_by_key(|event| event.index);
        read.dedup_by_key(|event| event.index);
        let mut history = V2History::restore(Vec::new(), from, 0);
        for event in read {
            let index = event.index;
            history.push(event, index);
        }
        history.forget_old(current_index);
        history
    }
}

impl EventJson {
    fn read(self) -> Option<Event> {
        let Self { action, node, prev_node, refresh } = self;
        let (action, node) = (Action::of_name(&action)?, node?.read()?);
        let prev_node = match prev_node {
            Some(node) => Some(node.read()?),
            None => None,
        };
        Some(Event { action, index: node.modified_index, node, prev_node, is_refresh: refresh })
    }
}

impl EventNodeJson {
    fn read(self) -> Option<Node> {
        let Self { key, value, dir, expiration, ttl, modified_index, created_index } = self;
        let expiration = match expiration {
            Some(text) => date(&text).ok()?,
            None => None,
        };
        Some(Node { key, value, is_dir: dir, expiration, ttl_secs: ttl, nodes: None, modified_index, created_index })
    }
}

/// The members, removed members and cluster version that etcd stores below `/0`.
#[derive(Default)]
struct ClusterNodes {
    members: BTreeMap<MemberId, Member>,
    removed: Vec<MemberId>,
    version: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberJson {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    name: Option<String>,
    #[serde(default)]
    is_learner: bool,
}

impl ClusterNodes {
    fn add(&mut self, node: &NodeJson) -> Result<(), String> {
        let invalid = |what: &dyn std::fmt::Display| format!("{}: {what}", node.path);
        let id = |text| u64::from_str_radix(text, 16).map(MemberId).map_err(|error| invalid(&error));
        let names: Vec<&str> = node.path.split('/').skip(2).collect();
        match names[..] {
            ["version"] => self.version = Some(node.value.clone()),
            ["removed_members", removed] => self.removed.push(id(removed)?),
            ["members", member, "raftAttributes" | "attributes"] => {
                let id = id(member)?;
                let found: MemberJson = serde_json::from_str(&node.value).map_err(|error| invalid(&error))?;
                let member = self.members.entry(id).or_insert_with(|| Member {
                    id,
                    peer_urls: Vec::new(),
                    is_learner: false,
                    name: String::new(),
                    client_urls: Vec::new(),
                });
                member.is_learner |= found.is_learner;
                member.peer_urls.extend(found.peer_urls.unwrap_or_default());
                member.client_urls.extend(found.client_urls.unwrap_or_default());
                member.name.push_str(&found.name.unwrap_or_default());
            }
            _ => {}
        }
        Ok(())
    }

    fn membership(self) -> Result<Membership, String> {
        let removed: BTreeSet<MemberId> = self.removed.into_iter().collect();
        let mut membership = Membership::restore(self.members.into_values().collect(), removed.into_iter().collect());
        if let Some(version) = self.version {
            membership.set_cluster_version(&version).map_err(|error| format!("/0/version: {error}"))?;
        }
        Ok(membership)
    }
}

/// Visits all nodes of the tree, directories before their content. Returns the text after the tree.
///
/// The tree can be deeper than a recursive parser allows. So this function scans the text, which Go always writes in
/// the same order: a node's own fields, and then its content. Inside a string there is no quotation mark without a
/// backslash, so the names of the fields cannot be mistaken.
fn visit_nodes(json: &str, mut visit: impl FnMut(NodeJson, bool) -> Result<(), String>) -> Result<&str, String> {
    const CONTENT: &str = ",\"Children\":";
    const INCOMPLETE: &str = "the tree of keys is incomplete";
    let mut rest = json.strip_prefix("{\"Root\":").ok_or("it has no tree of keys")?;
    let mut open_dirs = 0;
    loop {
        let (fields, content) = rest.split_once(CONTENT).ok_or(INCOMPLETE)?;
        let node = serde_json::from_str(&format!("{fields}}}")).map_err(|error| format!("a key: {error}"))?;
        let is_dir = !content.starts_with("null");
        visit(node, is_dir)?;
        rest = match is_dir {
            true => {
                open_dirs += 1;
                content.strip_prefix('{').ok_or(INCOMPLETE)?
            }
            false => content.strip_prefix("null}").ok_or(INCOMPLETE)?,
        };
        while let Some(after) = rest.strip_prefix("}}").filter(|_| open_dirs > 0) {
            rest = after;
            open_dirs -= 1;
        }
        if open_dirs == 0 {
            return Ok(rest);
        }
        // Skips the name of the next node, because its path contains the name too.
        let begin = rest.find("\":{\"Path\":").ok_or(INCOMPLETE)?;
        rest = &rest[begin + 2..];
    }
}

/// Reads a date as Go writes it: `2026-01-02T03:04:05.678+01:00`. `None` for the date that means "never".
fn date(text: &str) -> Result<Option<i64>, String> {
    const NEVER: &str = "0001-01-01T00:00:00Z";
    if text == NEVER {
        return Ok(None);
    }
    nanos_since_1970(text).map(Some).ok_or_else(|| format!("{text} is not a date"))
}

fn nanos_since_1970(text: &str) -> Option<i64> {
    let number = |from: usize, to: usize| text.get(from..to)?.parse::<i64>().ok();
    let (mut year, month, day) = (number(0, 4)?, number(5, 7)?, number(8, 10)?);
    let (hours, minutes, secs) = (number(11, 13)?, number(14, 16)?, number(17, 19)?);
    let rest = text.get(19..)?;
    let zone_at = rest.find(['Z', '+', '-'])?;
    let nanos = match rest[..zone_at].strip_prefix('.') {
        Some(digits) => format!("{digits:0<9}").get(..9)?.parse::<i64>().ok()?,
        None => 0,
    };
    let zone = &rest[zone_at..];
    let zone_mins = match zone.strip_prefix(['+', '-']) {
        Some(offset) => {
            let (hours, minutes) = offset.split_once(':')?;
            let minutes = i64::from(hours.parse::<u8>().ok()?) * 60 + i64::from(minutes.parse::<u8>().ok()?);
            if zone.starts_with('-') { -minutes } else { minutes }
        }
        None => 0,
    };
    // The year begins in March, so that the leap day is its last one.
    let month = (month + 9) % 12;
    year -= i64::from(month >= 10);
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1 - 719_468;
    let secs = ((days * 24 + hours) * 60 + minutes - zone_mins) * 60 + secs;
    secs.checked_mul(1_000_000_000)?.checked_add(nanos)
}

#[cfg(test)]
mod tests;
