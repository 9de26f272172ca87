//! Nodes and events, as clients of the v2 API get them.

/// What a request did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// The key was read.
    Get,
    /// The key was created or replaced.
    Set,
    /// The key was created, and did not exist before.
    Create,
    /// The value or the time to live of an existing key was changed.
    Update,
    /// The key was deleted, with everything below it.
    Delete,
    /// The value was changed after a comparison.
    CompareAndSwap,
    /// The key was deleted after a comparison.
    CompareAndDelete,
    /// The time to live of the key has ended.
    Expire,
}

impl Action {
    /// All actions, in the order of their numbers in a database.
    const ALL: [Self; 8] = [
        Self::Get,
        Self::Set,
        Self::Create,
        Self::Update,
        Self::Delete,
        Self::CompareAndSwap,
        Self::CompareAndDelete,
        Self::Expire,
    ];

    /// The name that clients see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::CompareAndSwap => "compareAndSwap",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }

    pub(super) fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|action| action.name() == name)
    }

    pub(super) fn to_byte(self) -> u8 {
        self as u8
    }

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte)).copied()
    }
}

/// A key as clients see it: a file with a value, or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The full path, with the prefix that the HTTP API removes.
    pub key: String,
    /// The value of a file. `None` for a directory, and for a key that was deleted.
    pub value: Option<String>,
    /// True for a directory.
    pub is_dir: bool,
    /// When the key expires, in nanoseconds since 1970. `None` if it does not.
    pub expiration: Option<i64>,
    /// The seconds that are left until then, rounded up; 0 if the key does not expire, or if it has expired and is
    /// about to be removed.
    pub ttl_secs: i64,
    /// The content of a directory, ordered by key, without hidden keys. `None` if the request did not ask for the
    /// content.
    pub nodes: Option<Vec<Node>>,
    /// The index of the last change.
    pub modified_index: u64,
    /// The index at which the key was created.
    pub created_index: u64,
}

/// The response to a successful request. A watcher gets the same event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The kind of the operation.
    pub action: Action,
    /// The key after the operation.
    pub node: Node,
    /// The key before the operation, if it existed.
    pub prev_node: Option<Node>,
    /// The index of the store, for `X-Etcd-Index`.
    pub index: u64,
    /// True if only the time to live was renewed. Watchers do not get such an event.
    pub is_refresh: bool,
}

impl Event {
    /// True if the event removed a directory with everything below it.
    pub(super) fn removes_dir(&self) -> bool {
        matches!(self.action, Action::Delete | Action::Expire) && self.node.is_dir
    }

    /// The memory that the event takes.
    pub(super) fn weight_bytes(&self) -> usize {
        let node = |node: &Node| node.key.len() + node.value.as_ref().map_or(0, String::len);
        size_of::<Self>() + node(&self.node) + self.prev_node.as_ref().map_or(0, node)
    }
}
