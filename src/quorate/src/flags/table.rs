//! All flags of etcd 3.7, and how this version supports them. Some flags are not etcd's, such as `fast-failover`
//! and `convert`. `discovery`, `discovery-proxy`, the `proxy` flags and the old names come from older versions of etcd.
//!
//! Names, types and defaults are etcd's. The help texts are our own.

use super::value::FlagType;
use FlagType::{Bool, Duration, FeatureGates, Int, OneOf, OneOfRepeating, Origins, Text, Uint, Uint32, Urls, Words};

/// How this version supports a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The flag works as in etcd.
    Works,
    /// The flag is accepted but has no effect. A value other than the default gets a warning with this reason.
    NoEffect(&'static str),
    /// A name from before etcd 2.0. Like etcd, this version accepts it, logs a warning and ignores it.
    Dropped,
    /// An old name of this flag.
    OldName(&'static str),
    /// An old name of this feature gate.
    OldGate(&'static str),
    /// An old flag whose values differ from those of the flag that replaces it. The text is the replacement.
    Replaced(&'static str),
}

/// A flag of the command line.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// The type of its value.
    pub kind: FlagType,
    /// The default as text. It goes through the same parser as any value.
    pub default: &'static str,
    /// The help text.
    pub help: &'static str,
    /// How this version supports it.
    pub support: Support,
}

/// Flags that share a heading of the help text.
pub struct Group {
    /// The heading.
    pub heading: &'static str,
    /// The flags, in the order of the help text.
    pub flags: &'static [Flag],
}

const fn flag(name: &'static str, kind: FlagType, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, help, support: Support::Works }
}

impl Flag {
    const fn no_effect(mut self, why: &'static str) -> Flag {
        self.support = Support::NoEffect(why);
        self
    }

    const fn replaced_by(mut self, new: &'static str) -> Flag {
        self.support = Support::Replaced(new);
        self
    }

    /// What to write in place of an old flag, without the first dashes. `None` for other flags.
    pub fn replacement(&self) -> Option<String> {
        match self.support {
            Support::OldName(new) | Support::Replaced(new) => Some(new.to_owned()),
            Support::OldGate(gate) => Some(format!("feature-gates={gate}={}", self.default != "true")),
            _ => None,
        }
    }

    /// The help text. If the flag does not work as in etcd, the text begins by saying so.
    pub fn description(&self) -> String {
        let help = self.help;
        match self.support {
            Support::Works | Support::Dropped => help.to_owned(),
            Support::NoEffect(why) => format!("Has no effect: {why}. In etcd: {help}"),
            Support::OldName(new) => match find(new).map(|new| new.support) {
                Some(Support::NoEffect(_)) => format!("Has no effect. Old name of --{new}."),
                _ => format!("Old name of --{new}."),
            },
            Support::OldGate(UNUSED_GATE) => format!("Has no effect. Old name of the feature gate {UNUSED_GATE}."),
            Support::OldGate(gate) => format!("Old name of the feature gate {gate}."),
            Support::Replaced(new) => format!("{help} Use --{new} instead."),
        }
    }
}

const fn dropped(name: &'static str) -> Flag {
    Flag { name, kind: FlagType::Dropped, default: "", help: "", support: Support::Dropped }
}

const fn old_name(name: &'static str, kind: FlagType, default: &'static str, new: &'static str) -> Flag {
    Flag { name, kind, default, help: "", support: Support::OldName(new) }
}

const fn old_gate(name: &'static str, default: &'static str, gate: &'static str) -> Flag {
    Flag { name, kind: Bool, default, help: "", support: Support::OldGate(gate) }
}

/// All groups, in the order of the help text. The last one is hidden.
pub const GROUPS: &[Group] = &[
    Group { heading: "Member", flags: MEMBER },
    Group { heading: "Clustering", flags: CLUSTERING },
    Group { heading: "Self-healing", flags: MENDING },
    Group { heading: "Archive", flags: ARCHIVE },
    Group { heading: "Proxy", flags: PROXY },
    Group { heading: "Security", flags: SECURITY },
    Group { heading: "Auth", flags: AUTH },
    Group { heading: "Profiling and Monitoring", flags: MONITORING },
    Group { heading: "Logging", flags: LOGGING },
    Group { heading: "Distributed tracing", flags: TRACING },
    Group { heading: "Features", flags: FEATURES },
    Group { heading: "Unsafe feature", flags: UNSAFE },
    Group { heading: "Flags of etcd 3.3 to 3.6", flags: OLD },
    Group { heading: HIDDEN_HEADING, flags: HIDDEN },
];

/// The heading of the flags that the help text leaves out.
pub const HIDDEN_HEADING: &str = "";

/// All flags.
pub fn all() -> impl Iterator<Item = &'static Flag> {
    GROUPS.iter().flat_map(|group| group.flags)
}

/// Returns the flag with the given name.
pub fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}

/// The feature gate that has no effect here.
pub const UNUSED_GATE: &str = "TxnModeWriteWithSharedBuffer";

const MEMBER: &[Flag] = &[
    flag("name", Text, "default", "Name of this member, as people read it."),
    flag("data-dir", Text, "", "Directory of the member's data (empty: ${name}.etcd)."),
    flag("wal-dir", Text, "", "Directory of the write-ahead log (WAL), if it is not in the data directory."),
    flag(
        "convert",
        Bool,
        "false",
        "If the data directory belongs to etcd, convert it first. The original files are kept.",
    ),
    flag("snapshot-count", Uint, "10000", "Number of applied entries between two snapshots of the Raft log."),
    flag("heartbeat-interval", Uint, "100", "Time between two heartbeats, in milliseconds."),
    flag(
        "election-timeout",
        Uint,
        "1000",
        "Time without a leader before an election, in milliseconds. If it is not set, a steady cluster waits half of it.",
    ),
    flag(
        "fast-failover",
        Bool,
        "true",
        "Replace a dead, silent or slow leader at once, and repeat the requests that it has lost. false: etcd's timing.",
    ),
    flag("initial-election-tick-advance", Bool, "true", "Start the first election early.")
        .no_effect("the first election waits for a whole timeout, except in a cluster of one member"),
    flag("listen-peer-urls", Urls, "http://localhost:2380", "URLs to listen on for other members."),
    flag("listen-client-urls", Urls, "http://localhost:2379", "URLs to listen on for clients, gRPC and HTTP."),
    flag(
        "listen-client-http-urls",
        Urls,
        "",
        "URLs to listen on for clients over plain HTTP only. The URLs of --listen-client-urls then serve only gRPC.",
    ),
    flag("max-snapshots", Uint, "5", "Snapshot files to keep.").no_effect("there are no separate snapshot files"),
    flag("max-wals", Uint, "5", "WAL files to keep.")
        .no_effect("WAL files are removed as soon as the database holds their entries"),
    flag("memory-mlock", Bool, "false", "Lock the member's memory to keep it from being swapped out."),
    flag(
        "quota-backend-bytes",
        Int,
        "0",
        "Size of the database above which writes are refused (0: 2 GiB, negative: no limit).",
    ),
    flag(
        "prefix-limits-file",
        Text,
        "",
        "File with limits on the bytes and on the rate of puts of key prefixes. It is read again while the member runs.",
    ),
    flag("backend-bbolt-freelist-type", Text, "map", "Kind of bbolt's list of free pages.")
        .no_effect("the database is not bbolt"),
    flag(
        "backend-batch-interval",
        Duration,
        "0s",
        "Pause between two writes of applied changes to the database (0: 100ms, or 5s while less than 1 MiB waits). On a slow disk the pause is longer, up to 1s.",
    ),
    flag("backend-batch-limit", Int, "0", "Number of changes written to the database at once.")
        .no_effect("batches are limited by time and by bytes"),
    flag("max-txn-ops", Uint, "128", "Highest number of operations in each part of a transaction."),
    flag("max-request-bytes", Uint, "1572864", "Largest request, in bytes."),
    flag(
        "max-inflight-bytes",
        Uint,
        "268435456",
        "Memory for large requests, as much for large answers, and as much for streams, in bytes; further ones wait (0: no limit). Unless it is given, it is at most a sixteenth of the memory limit.",
    ),
    flag(
        "memory-limit-bytes",
        Int,
        "0",
        "Memory that the process may use, in bytes; caches and buffers are sized to fit (0: the limit of its cgroup, -1: no limit).",
    ),
    flag(
        "reactors",
        Uint,
        "0",
        "Number of threads that serve connections and Raft (0: one more than CPUs, and at most one for each 32 MiB of the memory limit).",
    ),
    flag(
        "max-write-batch-delay",
        Duration,
        "8ms",
        "Longest time for which a busy leader delays a write to batch it with others; saves CPU time and disk writes (0: never).",
    ),
    flag("max-concurrent-streams", Uint32, "4294967295", "Highest number of requests in flight on one connection."),
    flag(
        "grpc-keepalive-min-time",
        Duration,
        "5s",
        "Shortest time between two pings of a client; a client that pings more often is disconnected (0: 5m0s).",
    ),
    flag("grpc-keepalive-interval", Duration, "2h0m0s", "Idle time after which the server pings a client (0: never)."),
    flag("grpc-keepalive-timeout", Duration, "20s", "Time in which a client must answer a ping (0: no pings)."),
    flag("socket-reuse-port", Bool, "false", "Set SO_REUSEPORT on listeners."),
    flag("socket-reuse-address", Bool, "false", "Set SO_REUSEADDR on listeners.")
        .no_effect("SO_REUSEADDR is always set"),
    flag("raft-read-timeout", Duration, "5s", "Longest wait for bytes from a peer, at least 5s."),
    flag("raft-write-timeout", Duration, "5s", "Longest wait to send bytes to a peer, at least 5s."),
    flag("enable-grpc-gateway", Bool, "true", "Also serve the gRPC API as JSON over HTTP."),
    flag(
        "enable-v2",
        Bool,
        "true",
        "Also serve the v2 API, which has keys of its own. If it is set by name, v2 keys are not protected by v3 authentication.",
    ),
    flag("feature-gates", FeatureGates, "", "Switches for experimental features, as Name=true,Other=false."),
    flag("config-file", Text, "", "YAML file with all settings. All other flags and variables are then ignored."),
];

const CLUSTERING: &[Flag] = &[
    flag("initial-advertise-peer-urls", Urls, "http://localhost:2380", "URLs at which other members reach this one."),
    flag("advertise-client-urls", Urls, "http://localhost:2379", "URLs at which clients reach this member."),
    flag("initial-cluster", Text, "default=http://localhost:2380", "Members that bootstrap the cluster, as name=url,name=url."),
    flag(
        "initial-cluster-state",
        OneOf(&["new", "existing"]),
        "new",
        "Create a cluster ('new') or join one ('existing'). Ignored if the member already has data.",
    ),
    flag("initial-cluster-token", Text, "etcd-cluster", "Part of the ids' hash, so that two clusters with equal members have different ids."),
    flag("discovery", Text, "", "Discovery URL of the cluster, with the protocol of etcd 2 to 3.5."),
    flag("discovery-proxy", Text, "", "HTTP proxy for requests to that URL."),
    flag("discovery-endpoints", Words, "", "Endpoints of a running cluster that serves as the discovery service for a bootstrap."),
    flag("discovery-token", Text, "", "Token of the new cluster there."),
    flag("discovery-dial-timeout", Duration, "2s", "Longest wait for a connection to the discovery service."),
    flag("discovery-request-timeout", Duration, "5s", "Longest wait for an answer of the discovery service."),
    flag("discovery-keepalive-time", Duration, "2s", "Time between pings to the discovery service."),
    flag("discovery-keepalive-timeout", Duration, "6s", "Time in which the discovery service must answer a ping."),
    flag("discovery-insecure-transport", Bool, "true", "Connect to the discovery service without TLS."),
    flag("discovery-insecure-skip-tls-verify", Bool, "false", "Do not verify the certificate of the discovery service."),
    flag("discovery-cert", Text, "", "Client certificate for the discovery service."),
    flag("discovery-key", Text, "", "Private key of that certificate."),
    flag("discovery-cacert", Text, "", "CA certificates that verify the discovery service."),
    flag("discovery-user", Text, "", "User at the discovery service."),
    flag("discovery-password", Text, "", "Password of that user."),
    flag("discovery-fallback", OneOf(&["exit", "proxy"]), "exit", "What to do if the discovered cluster is already complete: 'exit', or run a 'proxy' for them."),
    flag("discovery-srv", Text, "", "DNS domain whose SRV records name the members."),
    flag("discovery-srv-name", Text, "", "Suffix of the names of those records."),
    flag("strict-reconfig-check", Bool, "true", "Refuse membership changes that would lose the quorum."),
    flag("pre-vote", Bool, "true", "Ask for votes before raising the term."),
    flag("auto-compaction-mode", Text, "periodic", "Unit of the retention: 'periodic' or 'revision'."),
    flag(
        "auto-compaction-retention",
        Text,
        "0",
        "History to keep: hours, a duration such as 30m, or a number of revisions (0: no automatic compaction).",
    ),
    flag(
        "v2-deprecation",
        OneOfRepeating(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone", "not-yet"]),
        "write-only",
        "Phase in which etcd removes the v2 store.",
    )
    .no_effect("--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input"),
];

#[rustfmt::skip]
const MENDING: &[Flag] = &[
    flag("scrub-interval", Duration, "1h0m0s", "Pause between two scrubs, which read all files to detect corruption (0: none)."),
    flag("auto-repair", OneOf(&["off", "damaged", "diverged"]), "damaged", "When to repair the database from healthy peers: if it is 'damaged', also if it has 'diverged', or never ('off')."),
    flag("auto-join", Bool, "false", "With an empty volume or a damaged WAL, join the running cluster as a new member, or bootstrap it if all initial members are empty. Also admit members that join this way."),
    flag("auto-join-instance", Text, "", "A member that was removed joins again once this text changes, such as the uid of its pod."),
    flag("desired-state-file", Text, "", "JSON file with the members, the users and the recovery steps that are wanted. It is read again while the member runs."),
    flag("auto-promote", Bool, "false", "Promote this learner to a voter once it has caught up. The default is the value of --auto-join."),
];

#[rustfmt::skip]
const ARCHIVE: &[Flag] = &[
    flag("archive", Text, "", "Where to write a continuous backup for point-in-time recovery: a directory, or s3://BUCKET/PREFIX?endpoint=URL&region=NAME&keys=FILE."),
    flag("archive-recipients", Text, "", "Public keys of age, or files with them, separated by commas. The archive is encrypted to them."),
    flag("archive-interval", Duration, "500ms", "Time between two writes of changes to the archive."),
    flag("archive-snapshot-interval", Duration, "1h0m0s", "Time between two snapshots in the archive."),
    flag("archive-retention", Duration, "24h0m0s", "How far back the archive can restore."),
    flag("archive-backlog-bytes", Uint, "67108864", "Memory for changes that wait for the archive, in bytes; beyond it the archive gets a gap. Unless it is given, it is at most an eighth of the memory limit."),
];

const PROXY: &[Flag] = &[
    flag(
        "proxy",
        OneOf(&["off", "readonly", "on"]),
        "off",
        "Run a proxy for plain HTTP, not a member. A data directory with a member or a proxy decides by itself.",
    ),
    flag(
        "proxy-failure-wait",
        Uint,
        "5000",
        "Time for which an endpoint that has failed is not used, in milliseconds.",
    ),
    flag("proxy-refresh-interval", Uint, "30000", "Time between two reads of the list of members, in milliseconds."),
    flag("proxy-dial-timeout", Uint, "1000", "Longest wait for a connection to a member, in milliseconds (0: 30 s)."),
    flag("proxy-write-timeout", Uint, "5000", "Longest wait until a member takes data, in milliseconds (0: no limit)."),
    flag(
        "proxy-read-timeout",
        Uint,
        "0",
        "Longest wait for data from a member, in milliseconds (0: no limit, so that clients can watch).",
    ),
];

const SECURITY: &[Flag] = &[
    flag("cert-file", Text, "", "Certificate of the client listeners."),
    flag("key-file", Text, "", "Private key of that certificate."),
    flag("client-cert-file", Text, "", "Certificate for the member's own connections as a client."),
    flag("client-key-file", Text, "", "Private key of that certificate."),
    flag("client-cert-auth", Bool, "false", "Require a certificate from clients (mTLS)."),
    flag("client-crl-file", Text, "", "List of revoked client certificates."),
    flag("client-cert-allowed-hostname", Words, "", "Host names that are allowed in client certificates."),
    flag("trusted-ca-file", Text, "", "CA certificates that verify clients."),
    flag("auto-tls", Bool, "false", "Generate certificates for the client listeners."),
    flag("peer-cert-file", Text, "", "Certificate of the peer listeners."),
    flag("peer-key-file", Text, "", "Private key of that certificate."),
    flag("peer-client-cert-file", Text, "", "Certificate for connections to peers."),
    flag("peer-client-key-file", Text, "", "Private key of that certificate."),
    flag("peer-client-cert-auth", Bool, "false", "Require a certificate from peers (mTLS)."),
    flag("peer-trusted-ca-file", Text, "", "CA certificates that verify peers."),
    flag("peer-cert-allowed-cn", Words, "", "Common names that are allowed in peer certificates."),
    flag("peer-cert-allowed-hostname", Words, "", "Host names that are allowed in peer certificates."),
    flag("peer-auto-tls", Bool, "false", "Generate certificates for the peer listeners."),
    flag("peer-crl-file", Text, "", "List of revoked peer certificates."),
    flag("peer-skip-client-san-verification", Bool, "false", "Do not verify the names in peer certificates."),
    flag("self-signed-cert-validity", Uint, "1", "Validity of generated certificates, in years."),
    flag("cipher-suites", Words, "", "Cipher suites of TLS 1.2."),
    flag("tls-min-version", Text, "TLS1.2", "Lowest version of TLS."),
    flag("tls-max-version", Text, "", "Highest version of TLS."),
    flag("cors", Origins, "*", "Origins whose web pages may send requests (* for all)."),
    flag("host-whitelist", Words, "*", "Host names that HTTP requests may address (* for all)."),
];

const AUTH: &[Flag] = &[
    flag("auth-token", Text, "simple", "Type of authentication tokens: simple, or jwt with its options."),
    flag("bcrypt-cost", Uint, "10", "Cost of bcrypt when passwords are hashed: 4 to 31."),
    flag("auth-token-ttl", Uint, "300", "Time without a request after which a simple token expires, in seconds."),
];

const MONITORING: &[Flag] = &[
    flag("enable-pprof", Bool, "false", "Serve profiles of the process under /debug/pprof/."),
    flag("metrics", Text, "basic", "Level of metrics; 'extensive' adds latencies of gRPC calls."),
    flag("listen-metrics-urls", Urls, "", "Further URLs to listen on for /metrics and /health."),
];

const LOGGING: &[Flag] = &[
    flag("logger", Text, "zap", "Logger: 'zap'. The old 'capnslog' is accepted, and means the same."),
    flag(
        "log-outputs",
        Words,
        "default",
        "Where the log output goes, separated by commas: default, stderr, stdout or files; or systemd/journal alone.",
    ),
    flag("log-level", Text, "info", "Lowest level that is logged: debug, info, warn, error, panic or fatal."),
    flag("log-format", Text, "json", "Format of log lines: json or console."),
    flag("enable-log-rotation", Bool, "false", "Rotate the log file when it is full."),
    flag(
        "log-rotation-config-json",
        Text,
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "When to rotate the log file (maxsize, in megabytes), and which old files to keep (maxage, in days; maxbackups).",
    ),
    flag("warning-unary-request-duration", Duration, "300ms", "Requests slower than this are logged."),
];

const TRACING: &[Flag] = &[
    flag("enable-distributed-tracing", Bool, "false", "Send OpenTelemetry traces to a collector."),
    flag(
        "distributed-tracing-address",
        Text,
        "localhost:4317",
        "Address of the collector, which takes OTLP over gRPC without TLS.",
    ),
    flag("distributed-tracing-service-name", Text, "etcd", "Name of the service in traces."),
    flag("distributed-tracing-instance-id", Text, "", "Name of this member in traces."),
    flag(
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        "Calls out of a million that are traced. If a call has the header traceparent, that decides instead.",
    ),
];

const FEATURES: &[Flag] = &[
    flag("corrupt-check-time", Duration, "0s", "Time between comparisons of all members' data (0: never)."),
    flag(
        "compact-hash-check-time",
        Duration,
        "1m0s",
        "Time between comparisons of compaction hashes, if the feature gate CompactHashCheck is on.",
    ),
    flag("compaction-batch-limit", Int, "0", "Number of revisions that a compaction removes at once (0: 1000)."),
    flag("compaction-sleep-interval", Duration, "0s", "Pause of a compaction between two such batches (0: 10ms)."),
    flag("watch-progress-notify-interval", Duration, "0s", "Time between progress notices of a watch (0: 10m)."),
    flag("warning-apply-duration", Duration, "100ms", "Requests that take longer to read or to apply are logged."),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        Uint,
        "0",
        "Defragment at start if that frees at least this much (0: never).",
    ),
    flag("max-learners", Int, "1", "Highest number of learners (members without a vote)."),
    flag("downgrade-check-time", Duration, "5s", "Time between checks of a downgrade.")
        .no_effect("the leader checks every four seconds"),
    flag(
        "snapshot-catchup-entries",
        Uint,
        "5000",
        "Number of Raft log entries kept before a snapshot for slow followers.",
    ),
];

const UNSAFE: &[Flag] = &[
    flag(
        "force-new-cluster",
        Bool,
        "false",
        "Remove all other members and all uncommitted entries, and continue alone.",
    ),
    flag(
        "unsafe-no-fsync",
        Bool,
        "false",
        "Do not sync writes to the disk: a power failure loses acknowledged writes.",
    ),
];

const OLD: &[Flag] = &[
    old_name("ca-file", Text, "", "trusted-ca-file"),
    old_name("peer-ca-file", Text, "", "peer-trusted-ca-file"),
    old_name("log-output", Words, "default", "log-outputs"),
    flag("debug", Bool, "false", "Log details.").replaced_by("log-level=debug"),
    flag(
        "log-package-levels",
        Text,
        "",
        "Levels as etcdserver=DEBUG,*=WARNING. The lowest one counts for all log output.",
    )
    .replaced_by("log-level"),
    old_name("experimental-backend-bbolt-freelist-type", Text, "map", "backend-bbolt-freelist-type"),
    old_name("experimental-bootstrap-defrag-threshold-megabytes", Uint, "0", "bootstrap-defrag-threshold-megabytes"),
    old_name("experimental-compact-hash-check-time", Duration, "1m0s", "compact-hash-check-time"),
    old_name("experimental-compaction-batch-limit", Int, "0", "compaction-batch-limit"),
    old_name("experimental-compaction-sleep-interval", Duration, "0s", "compaction-sleep-interval"),
    old_name("experimental-corrupt-check-time", Duration, "0s", "corrupt-check-time"),
    old_name("experimental-distributed-tracing-address", Text, "localhost:4317", "distributed-tracing-address"),
    old_name("experimental-distributed-tracing-instance-id", Text, "", "distributed-tracing-instance-id"),
    old_name("experimental-distributed-tracing-sampling-rate", Int, "0", "distributed-tracing-sampling-rate"),
    old_name("experimental-distributed-tracing-service-name", Text, "etcd", "distributed-tracing-service-name"),
    old_name("experimental-downgrade-check-time", Duration, "5s", "downgrade-check-time"),
    old_name("experimental-enable-distributed-tracing", Bool, "false", "enable-distributed-tracing"),
    old_name("experimental-memory-mlock", Bool, "false", "memory-mlock"),
    old_name("experimental-peer-skip-client-san-verification", Bool, "false", "peer-skip-client-san-verification"),
    old_name("experimental-snapshot-catchup-entries", Uint, "5000", "snapshot-catchup-entries"),
    old_name("experimental-warning-apply-duration", Duration, "100ms", "warning-apply-duration"),
    old_name("experimental-warning-unary-request-duration", Duration, "300ms", "warning-unary-request-duration"),
    old_name("experimental-watch-progress-notify-interval", Duration, "0s", "watch-progress-notify-interval"),
    old_gate("experimental-compact-hash-check-enabled", "false", "CompactHashCheck"),
    old_gate("experimental-enable-lease-checkpoint", "false", "LeaseCheckpoint"),
    old_gate("experimental-enable-lease-checkpoint-persist", "false", "LeaseCheckpointPersist"),
    old_gate("experimental-initial-corrupt-check", "false", "InitialCorruptCheck"),
    old_gate("experimental-stop-grpc-service-on-defrag", "false", "StopGRPCServiceOnDefrag"),
    old_gate("experimental-txn-mode-write-with-shared-buffer", "true", UNUSED_GATE),
    flag("experimental-enable-v2v3", Text, "", "Serve the v2 API from v3 keys below this prefix.")
        .no_effect("the v2 API has keys of its own"),
    flag("next-cluster-version-compatible", Bool, "false", "Let etcd 3.4 join a cluster of version 3.5.")
        .no_effect("this is not etcd 3.4"),
];

const HIDDEN: &[Flag] = &[
    flag("version", Bool, "false", "Print the version and exit."),
    dropped("cluster-active-size"),
    dropped("cluster-remove-delay"),
    dropped("cluster-sync-interval"),
    dropped("config"),
    dropped("force"),
    dropped("max-result-buffer"),
    dropped("max-retry-attempts"),
    dropped("peer-heartbeat-interval"),
    dropped("peer-election-timeout"),
    dropped("retry-interval"),
    dropped("snapshot"),
    dropped("v"),
    dropped("vv"),
    dropped("test.coverprofile"),
    dropped("test.outputdir"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::value::{FEATURE_GATES, FlagValue};
    use super::*;

    #[test]
    fn names_are_unique_and_defaults_are_valid() {
        let mut names = BTreeSet::new();
        for flag in all() {
            assert!(names.insert(flag.name), "--{} is in the table twice", flag.name);
            let default = flag.kind.parse(flag.default);
            assert!(default.is_ok(), "{}: {default:?}", flag.name);
            assert!(flag.kind != FlagType::Urls || flag.default.is_empty() || default != Ok(FlagValue::Nothing));
            assert_eq!(flag.kind == FlagType::Dropped, flag.support == Support::Dropped);
        }
    }

    #[test]
    fn an_old_name_has_the_type_and_the_default_of_the_new_one() {
        for old in all() {
            match old.support {
                Support::OldName(new) => {
                    assert_eq!(find(new).map(|new| (new.kind, new.default)), Some((old.kind, old.default)), "{new}");
                }
                Support::OldGate(name) => {
                    let gate = FEATURE_GATES.iter().find(|gate| gate.name == name);
                    assert_eq!(gate.map(|gate| gate.default.to_string()).as_deref(), Some(old.default), "{name}");
                }
                _ => {}
            }
        }
    }
}
