//! The errors of the v2 API. The v2 store refuses requests with them, and the API (`v2::error` in `src/server/api`) turns them
//! into HTTP responses.

use std::fmt;

macro_rules! error_codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $message:literal;)*) => {
        /// The kind of a v2 error. Clients get its number and its message.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ErrorCode {
            $($(#[$doc])* $name = $number,)*
        }

        impl ErrorCode {
            /// All codes, in rising order.
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$name,)*];

            /// The number, which clients see as `errorCode`.
            pub const fn number(self) -> u32 {
                self as u32
            }

            /// The text that clients see as `message`.
            pub const fn message(self) -> &'static str {
                match self {
                    $(ErrorCode::$name => $message,)*
                }
            }
        }
    };
}

// Source: etcd 3.4 `etcdserver/api/v2error/error.go`, and the codes of older versions that clients may know.
error_codes! {
    /// The key does not exist.
    KeyNotFound = 100, "Key not found";
    /// The key's value or index differs from the one in the request.
    TestFailed = 101, "Compare failed";
    /// The key is a directory.
    NotFile = 102, "Not a file";
    /// Only in etcd 0.4.
    NoMorePeer = 103, "Reached the max number of peers in the cluster";
    /// A file is used as a directory.
    NotDir = 104, "Not a directory";
    /// The key exists already.
    NodeExist = 105, "Key already exists";
    /// Only in etcd 0.4.
    KeyIsPreserved = 106, "The prefix of given key is a keyword in etcd";
    /// The root cannot be changed.
    RootReadOnly = 107, "Root is read only";
    /// The directory has content, and the request is not recursive.
    DirNotEmpty = 108, "Directory not empty";
    /// Only in etcd 0.4.
    ExistingPeerAddr = 109, "Peer address has existed";
    /// The user may not do this.
    Unauthorized = 110, "The request requires user authentication";
    /// Not used.
    ValueRequired = 200, "Value is Required in POST form";
    /// The value to compare with is empty.
    PrevValueRequired = 201, "PrevValue is Required in POST form";
    /// The time to live is not a number.
    TtlNaN = 202, "The given TTL in POST form is not a number";
    /// An index is not a number.
    IndexNaN = 203, "The given index in POST form is not a number";
    /// Not used.
    ValueOrTtlRequired = 204, "Value or TTL is required in POST form";
    /// Not used.
    TimeoutNaN = 205, "The given timeout in POST form is not a number";
    /// Not used.
    NameRequired = 206, "Name is required in POST form";
    /// Not used.
    IndexOrValueRequired = 207, "Index or value is required";
    /// Not used.
    IndexValueMutex = 208, "Index and value cannot both be specified";
    /// A parameter has an invalid value.
    InvalidField = 209, "Invalid field";
    /// The request cannot be parsed.
    InvalidForm = 210, "Invalid POST form";
    /// A refresh cannot change the value.
    RefreshValue = 211, "Value provided on refresh";
    /// A refresh needs a time to live.
    RefreshTtlRequired = 212, "A TTL must be provided on refresh";
    /// The cluster has not responded, or has refused the request.
    RaftInternal = 300, "Raft Internal Error";
    /// There is no leader.
    LeaderElect = 301, "During Leader Election";
    /// The watch was lost.
    WatcherCleared = 400, "watcher is cleared due to etcd recovery";
    /// The history does not reach back to the requested index.
    EventIndexCleared = 401, "The event in requested index is outdated and cleared";
    /// Only in etcd 0.4.
    StandbyInternal = 402, "Standby Internal Error";
    /// Only in etcd 0.4.
    InvalidActiveSize = 403, "Invalid active size";
    /// Only in etcd 0.4.
    InvalidRemoveDelay = 404, "Standby remove delay";
    /// Only in clients of etcd 0.4.
    ClientInternal = 500, "Client Internal Error";
}

/// A refused request. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// What is wrong.
    pub code: ErrorCode,
    /// The details: mostly a key, with its full path.
    pub cause: String,
    /// The index of the store when it refused the request; 0 if the store was not asked.
    pub index: u64,
}

impl Error {
    /// An error of the store at `index`.
    pub fn new(code: ErrorCode, cause: impl Into<String>, index: u64) -> Self {
        Self { code, cause: cause.into(), index }
    }
}

impl fmt::Display for Error {
    /// Writes the error as etcd's logs and `etcdctl` show it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}) [{}]", self.code.message(), self.cause, self.index)
    }
}

impl std::error::Error for Error {}
