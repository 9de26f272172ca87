//! Writes the members as etcd's v2 tree. The member's `snapshot_sender` and `quorateutl`'s conversion to etcd get it
//! through `View::membership_v2_json`.
//!
//! Besides the file, a Raft snapshot has a few bytes of data. etcd puts the JSON of its old v2 store there, which now
//! contains only the members. etcd 3.7 ignores it. etcd 3.5 and 3.6 load it, and crash if that fails. So the JSON must
//! have everything that they load, including an event history with 1000 empty slots.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::state::membership::{Member, Membership};

/// The number of slots in the event history. etcd writes event n to slot n modulo this number, without checking how
/// many slots there are.
const EVENTS: usize = 1000;

const VERSION: u32 = 2;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct V2Store {
    root: V2Node,
    watcher_hub: WatcherHub,
    current_index: u64,
    stats: RequestCounters,
    current_version: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct V2Node {
    path: String,
    created_index: u64,
    modified_index: u64,
    expire_time: &'static str,
    value: String,
    /// `None` (null) for a value. A directory has an object here.
    children: Option<BTreeMap<String, V2Node>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WatcherHub {
    event_history: EventHistory,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EventHistory {
    queue: EventQueue,
    start_index: u64,
    last_index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EventQueue {
    events: Vec<Option<()>>,
    size: usize,
    front: usize,
    back: usize,
    capacity: usize,
}

/// etcd's request counters. The object is empty, because etcd accepts missing counters.
#[derive(Serialize)]
struct RequestCounters {}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RaftAttributes<'a> {
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(skip_serializing_if = "is_false")]
    is_learner: bool,
}

#[derive(Serialize)]
struct Attributes<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

fn is_false(value: &bool) -> bool {
    !value
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings and numbers become JSON")
}

/// Builds the nodes of the tree. Each value gets the next index. A directory gets the index of the first value in it.
struct V2NodeBuilder {
    index: u64,
}

fn node(path: &str, index: u64, value: String, children: Option<BTreeMap<String, V2Node>>) -> V2Node {
    V2Node {
        path: path.to_owned(),
        created_index: index,
        modified_index: index,
        expire_time: "0001-01-01T00:00:00Z",
        value,
        children,
    }
}

fn directory(path: &str, index: u64, children: BTreeMap<String, V2Node>) -> V2Node {
    node(path, index, String::new(), Some(children))
}

impl V2NodeBuilder {
    fn value(&mut self, path: &str, value: String) -> V2Node {
        self.index += 1;
        node(path, self.index, value, None)
    }

    fn member(&mut self, path: &str, member: &Member) -> V2Node {
        let index = self.index + 1;
        let raft = RaftAttributes { peer_urls: &member.peer_urls, is_learner: member.is_learner };
        let mut children = BTreeMap::new();
        children.insert("raftAttributes".to_owned(), self.value(&format!("{path}/raftAttributes"), json(&raft)));
        if !member.client_urls.is_empty() {
            let own = Attributes { name: &member.name, client_urls: &member.client_urls };
            children.insert("attributes".to_owned(), self.value(&format!("{path}/attributes"), json(&own)));
        }
        directory(path, index, children)
    }

    /// The part of the tree about the cluster.
    fn cluster(&mut self, membership: &Membership) -> BTreeMap<String, V2Node> {
        let mut cluster = BTreeMap::new();
        let (index, mut members) = (self.index + 1, BTreeMap::new());
        for member in membership.members() {
            let id = member.id.to_string();
            let node = self.member(&format!("/0/members/{id}"), member);
            members.insert(id, node);
        }
        if !members.is_empty() {
            cluster.insert("members".to_owned(), directory("/0/members", index, members));
        }
        let (index, mut removed) = (self.index + 1, BTreeMap::new());
        for id in membership.removed() {
            let id = id.to_string();
            let node = self.value(&format!("/0/removed_members/{id}"), String::new());
            removed.insert(id, node);
        }
        if !removed.is_empty() {
            cluster.insert("removed_members".to_owned(), directory("/0/removed_members", index, removed));
        }
        if let Some(version) = membership.cluster_version() {
            cluster.insert("version".to_owned(), self.value("/0/version", version.to_owned()));
        }
        cluster
    }
}

/// Returns the tree as JSON.
pub(crate) fn membership_v2_json(membership: &Membership) -> Vec<u8> {
    let mut builder = V2NodeBuilder { index: 0 };
    let cluster = builder.cluster(membership);
    let children = [
        ("0".to_owned(), directory("/0", 0, cluster)),
        // The directory for the keys of v2 clients.
        ("1".to_owned(), directory("/1", 0, BTreeMap::new())),
    ];
    let queue = EventQueue { events: vec![None; EVENTS], size: 0, front: 0, back: 0, capacity: EVENTS };
    let store = V2Store {
        root: directory("/", 0, children.into()),
        watcher_hub: WatcherHub { event_history: EventHistory { queue, start_index: 0, last_index: 0 } },
        current_index: builder.index,
        stats: RequestCounters {},
        current_version: VERSION,
    };
    json(&store).into_bytes()
}
