//! etcd's wire types: the public v3 API, internal Raft requests, Raft messages, and records of the write-ahead log.
//!
//! The code is generated at build time from `proto/`, with the names and numbers of etcd 3.7. All byte fields, such as
//! keys and values, are [`bytes::Bytes`], so decoding from a `Bytes` copies nothing. Responses and events contain
//! encoded [`mvccpb::KeyValue`]s as `Bytes`; `build.rs` has the reason.
//!
//! The crates that use a message define its meaning. [`lenient`] decodes what etcd writes and prost refuses.

pub mod lenient;

/// Includes the generated code of a protobuf package as a module of the same name.
macro_rules! package {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[allow(missing_docs, clippy::all)]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
        }
    };
}

package!(
    /// The client API, and the requests in log entries.
    etcdserverpb
);
package!(
    /// A key at one revision, and an event.
    mvccpb
);
package!(
    /// Stored users, roles and permissions.
    authpb
);
package!(
    /// Membership changes that are stored as normal log entries.
    membershippb
);
package!(
    /// The API for locks.
    v3lockpb
);
package!(
    /// The API for elections.
    v3electionpb
);
package!(
    /// Stored leases, and questions about leases between peers.
    leasepb
);
package!(
    /// Raft messages.
    raftpb
);
package!(
    /// Records of the write-ahead log.
    walpb
);
package!(
    /// The frame of a Raft snapshot file.
    snappb
);

/// gRPC's standard services.
pub mod grpc {
    /// The health service.
    #[allow(missing_docs, clippy::all)]
    pub mod health {
        include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
    }

    /// The reflection service, which describes the other services.
    #[allow(missing_docs, clippy::all)]
    pub mod reflection {
        include!(concat!(env!("OUT_DIR"), "/grpc.reflection.v1.rs"));
    }
}

/// All files of `proto/` as an encoded `google.protobuf.FileDescriptorSet`. With it, a program can inspect the messages
/// at run time.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
