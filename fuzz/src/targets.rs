//! The table of fuzz targets.

use anyhow::anyhow;

use crate::target::{Code, FuzzTarget};
use crate::{archive, auth, auth_snapshot, bolt, certificates, jwt, packed_row, parsers, peer, wal};

/// All targets.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget {
        name: "bolt",
        about: "Damaged bbolt files: reading ends with sorted pairs or an error, and its memory is proportional to the file",
        code: Code::Decides(bolt::run),
        input_bytes_max: 4096,
        smoke_iterations: 5000,
    },
    FuzzTarget {
        name: "wal",
        about: "Damaged write-ahead logs: opening never panics, and its memory is proportional to the files",
        code: Code::Decides(wal::run),
        input_bytes_max: 4096,
        smoke_iterations: 5000,
    },
    FuzzTarget {
        name: "packed-row",
        about: "Wrong records of compressed rows: they are refused, and no claimed size is allocated",
        code: Code::Decides(packed_row::run),
        input_bytes_max: 256,
        smoke_iterations: 20_000,
    },
    FuzzTarget {
        name: "archive",
        about: "Changed objects and names of an archive: they are refused, or read exactly as they are",
        code: Code::Decides(archive::run),
        input_bytes_max: 512,
        smoke_iterations: 5000,
    },
    FuzzTarget {
        name: "peer",
        about: "Damaged streams between members: decoding never panics, and its memory is proportional to the input",
        code: Code::Decides(peer::run),
        input_bytes_max: 2048,
        smoke_iterations: 20_000,
    },
    FuzzTarget {
        name: "certificates",
        about: "Changed certificates and lists of revoked ones: a changed certificate is refused, and memory is bounded",
        code: Code::Decides(certificates::run),
        input_bytes_max: 64,
        smoke_iterations: 5000,
    },
    FuzzTarget {
        name: "jwt",
        about: "Changed, forged and strange signed tokens: only those with the right signature count, while they are valid",
        code: Code::Decides(jwt::run),
        input_bytes_max: 256,
        smoke_iterations: 20_000,
    },
    FuzzTarget {
        name: "auth",
        about: "Entries about users, roles and keys: the store refuses what a slow model refuses, and a restart changes nothing",
        code: Code::Decides(auth::run),
        input_bytes_max: 2048,
        smoke_iterations: 200,
    },
    FuzzTarget {
        name: "auth-snapshot",
        about: "Changed snapshots with users: they are refused, or imported exactly as they are",
        code: Code::Decides(auth_snapshot::run),
        input_bytes_max: 64,
        smoke_iterations: 200,
    },
    FuzzTarget {
        name: "v2",
        about: "Paths, forms and JSON of the v2 API, and etcd's snapshots of it: no path leaves the clients' keys",
        code: Code::Parses(parsers::v2::PARSERS),
        input_bytes_max: 2048,
        smoke_iterations: 4000,
    },
    FuzzTarget {
        name: "gateway",
        about: "Requests in JSON, also in streams: they become valid messages, in whatever pieces they come",
        code: Code::Parses(parsers::gateway::PARSERS),
        input_bytes_max: 2048,
        smoke_iterations: 2000,
    },
    FuzzTarget {
        name: "grpc",
        about: "Frames of gRPC, and transactions: the decoder of deep ones agrees with prost",
        code: Code::Parses(parsers::grpc::PARSERS),
        input_bytes_max: 2048,
        smoke_iterations: 2000,
    },
    FuzzTarget {
        name: "http",
        about: "HTTP/2 through its filters, in any pieces; paths, queries, headers and handshakes of WebSockets",
        code: Code::Parses(parsers::http::PARSERS),
        input_bytes_max: 1024,
        smoke_iterations: 4000,
    },
    FuzzTarget {
        name: "entries",
        about: "Log entries in all forms, and messages of Raft: the lenient decoder agrees with prost",
        code: Code::Parses(parsers::entries::PARSERS),
        input_bytes_max: 2048,
        smoke_iterations: 4000,
    },
    FuzzTarget {
        name: "settings",
        about: "The configuration file in YAML, flags, variables, resolv.conf and the input of quoratectl",
        code: Code::Parses(parsers::settings::PARSERS),
        input_bytes_max: 1024,
        smoke_iterations: 1000,
    },
    FuzzTarget {
        name: "texts",
        about: "URLs, durations, numbers, PEM and the forms of discovery: what is printed is read back",
        code: Code::Parses(parsers::texts::PARSERS),
        input_bytes_max: 2048,
        smoke_iterations: 4000,
    },
    FuzzTarget {
        name: "logs",
        about: "Logs of members in all their forms: each is explained or refused, and no control character comes out",
        code: Code::Parses(parsers::logs::PARSERS),
        input_bytes_max: 4096,
        smoke_iterations: 500,
    },
];

/// The target with this name.
pub fn find(name: &str) -> anyhow::Result<&'static FuzzTarget> {
    TARGETS.iter().find(|target| target.name == name).ok_or_else(|| anyhow!("no target {name}: `list` shows them"))
}
