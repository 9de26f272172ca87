//! The v2 store's records in the database, as protobuf messages: nodes, events, and one record with the store's index,
//! time and totals.
//!
//! Field numbers must not change. Snapshots contain the same messages.

use quorate_types::MemberId;

use super::clock::ClusterTime;
use super::event::{Action, Event, Node};

/// A file or a directory.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct NodeRecord {
    /// The value of a file; `None` for a directory.
    #[prost(string, optional, tag = "1")]
    pub(super) value: Option<String>,
    #[prost(uint64, tag = "2")]
    pub(super) created_index: u64,
    #[prost(uint64, tag = "3")]
    pub(super) modified_index: u64,
    /// The cluster's time (`clock`) at which the node expires.
    #[prost(int64, optional, tag = "4")]
    pub(super) expiration: Option<i64>,
}

impl NodeRecord {
    pub(super) fn new(value: Option<String>, index: u64, expiration: Option<i64>) -> Self {
        Self { value, created_index: index, modified_index: index, expiration }
    }

    pub(super) fn is_dir(&self) -> bool {
        self.value.is_none()
    }

    /// The node as clients see it at the time `now`, without the content of a directory.
    pub(super) fn to_node(&self, path: &str, time: ClusterTime, now: i64) -> Node {
        Node {
            key: path.to_owned(),
            value: self.value.clone(),
            is_dir: self.is_dir(),
            expiration: self.expiration.map(|at| time.shown(at)),
            ttl_secs: self.expiration.map_or(0, |at| ClusterTime::left_secs(at, now)),
            nodes: None,
            modified_index: self.modified_index,
            created_index: self.created_index,
        }
    }
}

/// A node as an event contains it.
#[derive(Clone, PartialEq, prost::Message)]
struct EventNode {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, optional, tag = "2")]
    value: Option<String>,
    #[prost(bool, tag = "3")]
    is_dir: bool,
    #[prost(int64, optional, tag = "4")]
    expiration: Option<i64>,
    #[prost(int64, tag = "5")]
    ttl_secs: i64,
    #[prost(uint64, tag = "6")]
    modified_index: u64,
    #[prost(uint64, tag = "7")]
    created_index: u64,
}

impl From<&Node> for EventNode {
    fn from(node: &Node) -> Self {
        Self {
            key: node.key.clone(),
            value: node.value.clone(),
            is_dir: node.is_dir,
            expiration: node.expiration,
            ttl_secs: node.ttl_secs,
            modified_index: node.modified_index,
            created_index: node.created_index,
        }
    }
}

impl From<EventNode> for Node {
    fn from(node: EventNode) -> Self {
        let EventNode { key, value, is_dir, expiration, ttl_secs, modified_index, created_index } = node;
        Self { key, value, is_dir, expiration, ttl_secs, nodes: None, modified_index, created_index }
    }
}

/// An event of the history.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct EventRecord {
    #[prost(uint32, tag = "1")]
    action: u32,
    #[prost(message, optional, tag = "2")]
    node: Option<EventNode>,
    #[prost(message, optional, tag = "3")]
    prev_node: Option<EventNode>,
    #[prost(bool, tag = "4")]
    is_refresh: bool,
}

impl From<&Event> for EventRecord {
    fn from(event: &Event) -> Self {
        Self {
            action: u32::from(event.action.to_byte()),
            node: Some((&event.node).into()),
            prev_node: event.prev_node.as_ref().map(Into::into),
            is_refresh: event.is_refresh,
        }
    }
}

impl EventRecord {
    /// The event. `None` if the record has no valid content.
    pub(super) fn into_event(self) -> Option<Event> {
        let node = Node::from(self.node?);
        let action = Action::from_byte(u8::try_from(self.action).ok()?)?;
        let (index, prev_node) = (node.modified_index, self.prev_node.map(Node::from));
        Some(Event { action, node, prev_node, index, is_refresh: self.is_refresh })
    }
}

/// The index, the time and the totals of the v2 store, and the members that can read its entries.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StoreRecord {
    /// The index of the last change.
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    /// The history has all events from this index on.
    #[prost(uint64, tag = "2")]
    pub(super) history_from: u64,
    /// The number of nodes.
    #[prost(uint64, tag = "3")]
    pub(super) nodes: u64,
    /// The size of all nodes in bytes.
    #[prost(uint64, tag = "4")]
    pub(super) node_bytes: u64,
    /// The number of nodes with an expiration.
    #[prost(uint64, tag = "5")]
    pub(super) expirations: u64,
    /// The cluster's time, in nanoseconds.
    #[prost(int64, tag = "6")]
    pub(super) time: i64,
    /// The difference between the date and the cluster's time.
    #[prost(int64, tag = "7")]
    pub(super) date_offset: i64,
    /// The members that can read entries about v2 keys.
    #[prost(uint64, repeated, tag = "8")]
    pub(super) readers: Vec<u64>,
}

impl StoreRecord {
    pub(super) fn readers(&self) -> Vec<MemberId> {
        self.readers.iter().copied().map(MemberId).collect()
    }
}
