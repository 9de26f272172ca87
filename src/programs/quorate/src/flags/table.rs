//! All flags of etcd 3.7, and how this version supports them. Some flags are not etcd's, such as `fast-failover`
//! and `convert`. `discovery`, `discovery-proxy`, the `proxy` flags and the old names come from older versions of etcd.
//!
//! Names, types and defaults are etcd's, except the default of `cors`. The help texts are our own.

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
    pub(crate) fn replacement(&self) -> Option<String> {
        match self.support {
            Support::OldName(new) | Support::Replaced(new) => Some(new.to_owned()),
            Support::OldGate(gate) => Some(format!("feature-gates={gate}={}", self.default != "true")),
            _ => None,
        }
    }

    /// The help text. If the flag does not work as in etcd, the text begins by saying so.
    pub(crate) fn description(&self) -> String {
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
pub(crate) const GROUPS: &[Group] = &[
    Group { heading: "Member", flags: MEMBER },
    Group { heading: "Clustering", flags: CLUSTERING },
    Group { heading: "Self-healing", flags: HEALING },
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
pub(crate) const HIDDEN_HEADING: &str = "";

/// All flags.
pub fn all() -> impl Iterator<Item = &'static Flag> {
    GROUPS.iter().flat_map(|group| group.flags)
}

/// Returns the flag with the given name.
pub fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}

/// The feature gate that has no effect here.
pub(crate) const UNUSED_GATE: &str = "TxnModeWriteWithSharedBuffer";

const MEMBER: &[Flag] = &[
    flag("name", Text, "default", "Human-readable name of this member."),
    flag("data-dir", Text, "", "Path to the data directory (empty: ${name}.etcd)."),
    flag(
        "wal-dir",
        Text,
        "",
        "Path to a dedicated directory for the write-ahead log (WAL). By default the WAL is in the data directory.",
    ),
    flag(
        "convert",
        Bool,
        "false",
        "Migrate from etcd: if the data directory belongs to etcd, convert it before the start. The original files are kept.",
    ),
    flag(
        "snapshot-count",
        Uint,
        "10000",
        "Number of applied entries that triggers a Raft snapshot, after which old WAL files can be removed.",
    ),
    flag("heartbeat-interval", Uint, "100", "Interval between the leader's heartbeats, in milliseconds."),
    flag(
        "election-timeout",
        Uint,
        "1000",
        "Time without a heartbeat after which a follower starts an election, in milliseconds. If this flag is not set, a stable cluster waits only half of the default.",
    ),
    flag(
        "fast-failover",
        Bool,
        "true",
        "Replace a dead, silent or slow leader at once, and retry the requests that were lost with that leader (false: use etcd's timing).",
    ),
    flag(
        "leader-priority",
        Int,
        "0",
        "Preference for this member as the leader, from -1000 to 1000. A healthy voter takes the leadership from a member with a lower priority.",
    ),
    flag("initial-election-tick-advance", Bool, "true", "Shorten the wait for the first election after a start.")
        .no_effect("the first election waits for a whole timeout, except in a cluster of one member"),
    flag("listen-peer-urls", Urls, "http://localhost:2380", "Comma-separated URLs to listen on for peer traffic."),
    flag(
        "listen-client-urls",
        Urls,
        "http://localhost:2379",
        "Comma-separated URLs to listen on for client traffic, both gRPC and HTTP.",
    ),
    flag(
        "listen-client-http-urls",
        Urls,
        "",
        "Comma-separated URLs to listen on for HTTP client traffic without gRPC. The URLs of --listen-client-urls then serve only gRPC.",
    ),
    flag("max-snapshots", Uint, "5", "Maximum number of snapshot files to retain.")
        .no_effect("there are no separate snapshot files"),
    flag("max-wals", Uint, "5", "Maximum number of WAL files to retain.")
        .no_effect("WAL files are removed as soon as the database holds their entries"),
    flag("memory-mlock", Bool, "false", "Lock the member's memory in RAM, so that it is never swapped out."),
    flag(
        "quota-backend-bytes",
        Int,
        "0",
        "Storage quota: the database size at which the member raises the NOSPACE alarm and refuses writes (0: 2 GiB, negative: no quota).",
    ),
    flag(
        "prefix-limits-file",
        Text,
        "",
        "Path to a file with storage quotas and rate limits for key prefixes. The member reloads the file while it runs.",
    ),
    flag("backend-bbolt-freelist-type", Text, "map", "Type of bbolt's freelist, array or map.")
        .no_effect("the database is not bbolt"),
    flag(
        "backend-batch-interval",
        Duration,
        "0s",
        "Interval between commits of applied changes to the database (0: 100ms, or 250ms while less than 1 MiB is pending). On a slow disk the interval grows, up to 1s.",
    ),
    flag("backend-batch-limit", Int, "0", "Maximum number of operations in one database commit.")
        .no_effect("batches are limited by time and by bytes"),
    flag("max-txn-ops", Uint, "128", "Maximum number of operations in each part of a transaction."),
    flag("max-request-bytes", Uint, "1572864", "Maximum size of a client request, in bytes."),
    flag(
        "max-inflight-bytes",
        Uint,
        "268435456",
        "Memory budget for large requests, in bytes (0: no limit). Large responses and streams each have a budget of the same size. Calls wait while their budget is used up. The default is lowered to a sixteenth of the memory limit.",
    ),
    flag(
        "memory-limit-bytes",
        Int,
        "0",
        "Memory limit of the process, in bytes (0: the limit of its cgroup, -1: no limit). The member sizes its caches and buffers to fit.",
    ),
    flag(
        "reactors",
        Uint,
        "0",
        "Number of event loop threads for connections and Raft (0: the number of CPUs plus one, but at most one for each 32 MiB of the memory limit).",
    ),
    flag(
        "max-write-batch-delay",
        Duration,
        "0s",
        "Maximum time for which the leader delays a write while earlier writes are being committed, in order to batch it (0: no delay). Batching saves CPU time and disk writes.",
    ),
    flag(
        "max-concurrent-streams",
        Uint32,
        "4294967295",
        "Maximum number of concurrent streams (requests in flight) on one client connection.",
    ),
    flag(
        "grpc-keepalive-min-time",
        Duration,
        "5s",
        "Minimum interval between a client's keepalive pings (0: 5m0s). A client that pings more often is disconnected.",
    ),
    flag(
        "grpc-keepalive-interval",
        Duration,
        "2h0m0s",
        "Idle time after which the server sends a keepalive ping to a client (0: never).",
    ),
    flag(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Time in which a client must respond to a keepalive ping before it is disconnected (0: no pings).",
    ),
    flag("socket-reuse-port", Bool, "false", "Set SO_REUSEPORT on listeners."),
    flag("socket-reuse-address", Bool, "false", "Set SO_REUSEADDR on listeners.")
        .no_effect("SO_REUSEADDR is always set"),
    flag("raft-read-timeout", Duration, "5s", "Read timeout of peer connections, at least 5s."),
    flag("raft-write-timeout", Duration, "5s", "Write timeout of peer connections, at least 5s."),
    flag("enable-grpc-gateway", Bool, "true", "Enable the gRPC gateway, which serves the v3 API as JSON over HTTP."),
    flag("enable-v2", Bool, "true", "Serve the v2 API, whose keys are separate from the v3 keys."),
    flag(
        "v2-allow-anonymous",
        Bool,
        "false",
        "Serve v2 keys and statistics to clients without credentials, even while v3 authentication is enabled. With v2 authentication, these clients have the role guest.",
    ),
    flag(
        "feature-gates",
        FeatureGates,
        "",
        "Comma-separated feature gates, such as InitialCorruptCheck=true,LeaseCheckpoint=true.",
    ),
    flag(
        "config-file",
        Text,
        "",
        "Path to a YAML configuration file. It replaces all other flags and environment variables. If those ask for a protection that the file lacks, the member does not start.",
    ),
];

const CLUSTERING: &[Flag] = &[
    flag("initial-advertise-peer-urls", Urls, "http://localhost:2380", "Peer URLs of this member to advertise to the other members."),
    flag("advertise-client-urls", Urls, "http://localhost:2379", "Client URLs of this member to advertise to clients."),
    flag("initial-cluster", Text, "default=http://localhost:2380", "Initial members for bootstrapping the cluster, as name=peer-url,name=peer-url."),
    flag(
        "initial-cluster-state",
        OneOf(&["new", "existing"]),
        "new",
        "Bootstrap a cluster ('new') or join a running cluster ('existing'). Ignored if the member already has data.",
    ),
    flag("initial-cluster-token", Text, "etcd-cluster", "Token that distinguishes this cluster during the bootstrap. Clusters with different tokens get different cluster and member IDs."),
    flag("discovery", Text, "", "Discovery URL for bootstrapping the cluster (v2 discovery, as in etcd 2 to 3.5)."),
    flag("discovery-proxy", Text, "", "HTTP proxy for requests to the discovery URL."),
    flag("discovery-endpoints", Words, "", "gRPC endpoints of the cluster that serves as the discovery service for the bootstrap (v3 discovery)."),
    flag("discovery-token", Text, "", "Token under which the new cluster registers at the discovery service."),
    flag("discovery-dial-timeout", Duration, "2s", "Dial timeout for connections to the discovery service."),
    flag("discovery-request-timeout", Duration, "5s", "Timeout for requests to the discovery service."),
    flag("discovery-keepalive-time", Duration, "2s", "Interval between keepalive pings to the discovery service."),
    flag("discovery-keepalive-timeout", Duration, "6s", "Time in which the discovery service must respond to a keepalive ping."),
    flag("discovery-insecure-transport", Bool, "true", "Connect to the discovery service without TLS."),
    flag("discovery-insecure-skip-tls-verify", Bool, "false", "Do not verify the certificate of the discovery service."),
    flag("discovery-cert", Text, "", "Path to the TLS client certificate for the discovery service."),
    flag("discovery-key", Text, "", "Path to the private key of --discovery-cert."),
    flag("discovery-cacert", Text, "", "Path to the CA bundle that verifies the discovery service."),
    flag("discovery-user", Text, "", "User name for authentication at the discovery service."),
    flag("discovery-password", Text, "", "Password of --discovery-user."),
    flag("discovery-fallback", OneOf(&["exit", "proxy"]), "exit", "What to do if the discovered cluster already has all its members: 'exit', or run as a 'proxy' for that cluster."),
    flag("discovery-srv", Text, "", "DNS domain whose SRV records list the initial members (DNS discovery)."),
    flag("discovery-srv-name", Text, "", "Suffix of the SRV service name that DNS discovery queries."),
    flag("strict-reconfig-check", Bool, "true", "Reject membership changes that would cause quorum loss."),
    flag("pre-vote", Bool, "true", "Enable Raft's pre-vote phase, so that a member that returns from a partition does not disrupt the leader."),
    flag("auto-compaction-mode", Text, "periodic", "How to interpret --auto-compaction-retention: as a time ('periodic') or as a number of revisions ('revision')."),
    flag(
        "auto-compaction-retention",
        Text,
        "0",
        "Key history that automatic compaction retains: a number of hours, a duration such as 30m, or a number of revisions (0: no automatic compaction).",
    ),
    flag(
        "auto-compaction-when-full",
        Bool,
        "false",
        "Compact the key history when it fills the storage quota, or the quota of a prefix.",
    ),
    flag(
        "v2-deprecation",
        OneOfRepeating(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone", "not-yet"]),
        "write-only",
        "Deprecation stage of the v2 store.",
    )
    .no_effect("--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input"),
];

#[rustfmt::skip]
const HEALING: &[Flag] = &[
    flag("scrub-interval", Duration, "1h0m0s", "Interval between scrubs (0: never). A scrub reads all files of the member in the background to detect corruption, and compares its data with the other members."),
    flag("auto-repair", OneOf(&["off", "damaged", "diverged"]), "damaged", "When to repair the database from healthy peers: if it is corrupt or missing ('damaged'), also if it differs from the majority's ('diverged'), or never ('off')."),
    flag("auto-join", Bool, "false", "Manage membership automatically. With an empty volume or a corrupt WAL, the member joins the running cluster as a new member, or bootstraps the cluster if all initial members are empty. The member also accepts peers that join in this way."),
    flag("auto-join-instance", Text, "", "Identifier of this instance, such as the UID of its pod. With --auto-join, a removed member joins again when the identifier changes."),
    flag("desired-state-file", Text, "", "Path to a JSON file that declares the members, the users and the disaster recovery steps. The member reloads the file while it runs."),
    flag("auto-promote", Bool, "false", "Promote this learner to a voter once it has caught up. The default is the value of --auto-join."),
    flag("standby", Bool, "false", "Keep this learner as a standby. It is never promoted automatically, does not count towards --max-learners, and responds to health checks."),
    flag("peer-secret-file", Text, "", "Path to a file with a secret of at least 16 bytes that all members share. While authentication is enabled, peers without verified certificates need it for --auto-repair, --auto-join and --auto-promote. The default is root's password in the desired state."),
];

#[rustfmt::skip]
const ARCHIVE: &[Flag] = &[
    flag("archive", Text, "", "Destination of the continuous backup for point-in-time recovery: a directory, or s3://BUCKET/PREFIX?endpoint=URL&region=NAME&keys=FILE."),
    flag("archive-recipients", Text, "", "Encrypt the archive to these age public keys. Give a comma-separated list of keys, or of files that contain keys."),
    flag("archive-interval", Duration, "500ms", "Interval between uploads of new changes to the archive."),
    flag("archive-snapshot-interval", Duration, "1h0m0s", "Interval between full snapshots in the archive."),
    flag("archive-retention", Duration, "24h0m0s", "Retention period of the archive: how far back a point-in-time recovery can go."),
    flag("archive-backlog-bytes", Uint, "67108864", "Memory for changes that are not in the archive yet, in bytes. If the backlog exceeds this size, the archive gets a gap. The default is lowered to an eighth of the memory limit."),
];

const PROXY: &[Flag] = &[
    flag(
        "proxy",
        OneOf(&["off", "readonly", "on"]),
        "off",
        "Run as a v2 HTTP proxy instead of a member: 'off', 'readonly' or 'on'. A data directory that already belongs to a member or a proxy overrides this flag.",
    ),
    flag("proxy-failure-wait", Uint, "5000", "Time for which the proxy avoids a failed endpoint, in milliseconds."),
    flag(
        "proxy-refresh-interval",
        Uint,
        "30000",
        "Interval between refreshes of the proxy's endpoints from the member list, in milliseconds.",
    ),
    flag("proxy-dial-timeout", Uint, "1000", "Dial timeout for connections to a member, in milliseconds (0: 30 s)."),
    flag("proxy-write-timeout", Uint, "5000", "Timeout for writes to a member, in milliseconds (0: no timeout)."),
    flag(
        "proxy-read-timeout",
        Uint,
        "0",
        "Timeout for reads from a member, in milliseconds (0: no timeout, which watches need).",
    ),
];

const SECURITY: &[Flag] = &[
    flag("cert-file", Text, "", "Path to the TLS server certificate for client connections."),
    flag("key-file", Text, "", "Path to the private key of --cert-file."),
    flag(
        "client-cert-file",
        Text,
        "",
        "Path to the TLS certificate that the member presents when it acts as a client.",
    ),
    flag("client-key-file", Text, "", "Path to the private key of --client-cert-file."),
    flag(
        "client-cert-auth",
        Bool,
        "false",
        "Enable client certificate authentication (mTLS): every client of an https URL must present a certificate from a CA in --trusted-ca-file.",
    ),
    flag("client-crl-file", Text, "", "Path to the certificate revocation list (CRL) for client certificates."),
    flag(
        "client-cert-allowed-cn",
        Words,
        "",
        "Comma-separated common names (CN), one of which a client certificate must have.",
    ),
    flag(
        "client-cert-allowed-hostname",
        Words,
        "",
        "Comma-separated host names, one of which a client certificate must be valid for.",
    ),
    flag("trusted-ca-file", Text, "", "Path to the CA bundle that verifies client certificates."),
    flag("auto-tls", Bool, "false", "Serve clients over TLS with a generated, self-signed certificate."),
    flag("peer-cert-file", Text, "", "Path to the TLS server certificate for peer connections."),
    flag("peer-key-file", Text, "", "Path to the private key of --peer-cert-file."),
    flag(
        "peer-client-cert-file",
        Text,
        "",
        "Path to the TLS certificate that the member presents when it connects to peers (empty: --peer-cert-file).",
    ),
    flag("peer-client-key-file", Text, "", "Path to the private key of --peer-client-cert-file."),
    flag(
        "peer-client-cert-auth",
        Bool,
        "false",
        "Enable peer certificate authentication (mTLS): every peer at an https URL must present a certificate from a CA in --peer-trusted-ca-file.",
    ),
    flag("peer-trusted-ca-file", Text, "", "Path to the CA bundle that verifies peer certificates."),
    flag(
        "peer-cert-allowed-cn",
        Words,
        "",
        "Comma-separated common names (CN), one of which a peer certificate must have.",
    ),
    flag(
        "peer-cert-allowed-hostname",
        Words,
        "",
        "Comma-separated host names, one of which a peer certificate must be valid for.",
    ),
    flag("peer-auto-tls", Bool, "false", "Use TLS between peers with generated, self-signed certificates."),
    flag("peer-crl-file", Text, "", "Path to the certificate revocation list (CRL) for peer certificates."),
    flag(
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Do not verify the subject alternative names (SAN) in the certificate of a connecting peer.",
    ),
    flag(
        "self-signed-cert-validity",
        Uint,
        "1",
        "Years until the certificates of --auto-tls and --peer-auto-tls expire.",
    ),
    flag(
        "cipher-suites",
        Words,
        "",
        "Comma-separated cipher suites that are allowed with TLS 1.2 (empty: the defaults).",
    ),
    flag("tls-min-version", Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    flag("tls-max-version", Text, "", "Maximum TLS version: TLS1.2 or TLS1.3 (empty: the newest)."),
    flag(
        "cors",
        Origins,
        "",
        "Comma-separated origins of the web pages that may use this server (CORS), such as https://ui.example:443; * allows all. Other pages are refused.",
    ),
    flag(
        "host-whitelist",
        Words,
        "*",
        "Comma-separated host names that are accepted in the Host header of HTTP requests; * accepts all.",
    ),
];

const AUTH: &[Flag] = &[
    flag(
        "auth-token",
        Text,
        "simple",
        "Type of authentication tokens: 'simple', or 'jwt' followed by its comma-separated options.",
    ),
    flag("bcrypt-cost", Uint, "10", "Cost factor of bcrypt for hashing passwords, from 4 to 31."),
    flag(
        "auth-token-ttl",
        Uint,
        "300",
        "Lifetime of a simple authentication token, in seconds. The token expires if it is not used for that long.",
    ),
];

const MONITORING: &[Flag] = &[
    flag(
        "enable-pprof",
        Bool,
        "false",
        "Serve CPU and heap profiles under /debug/pprof/ on the client port. While authentication is enabled, only root gets them.",
    ),
    flag(
        "metrics",
        Text,
        "basic",
        "Level of detail of the Prometheus metrics: 'basic', or 'extensive', which adds latency histograms of gRPC calls.",
    ),
    flag("listen-metrics-urls", Urls, "", "Additional URLs to listen on for the /metrics and /health endpoints."),
];

const LOGGING: &[Flag] = &[
    flag("logger", Text, "zap", "Logger to use: 'zap'. The old value 'capnslog' is accepted, and has the same effect."),
    flag(
        "log-outputs",
        Words,
        "default",
        "Comma-separated destinations of the log output: default, stderr, stdout or file paths. The destination systemd/journal must stand alone.",
    ),
    flag("log-level", Text, "info", "Log level: debug, info, warn, error, panic or fatal."),
    flag("log-format", Text, "json", "Format of the log output: json or console."),
    flag(
        "enable-log-rotation",
        Bool,
        "false",
        "Enable rotation of the files that --log-outputs and --audit-log-outputs name.",
    ),
    flag(
        "log-rotation-config-json",
        Text,
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "Log rotation settings as JSON: the size at which the file is rotated (maxsize, in megabytes), and the old files to retain (maxage, in days; maxbackups).",
    ),
    flag(
        "audit-log-outputs",
        Words,
        "",
        "Comma-separated destinations of the audit log: stderr, stdout, systemd/journal or file paths. It records changes, logins, refusals and administrative calls.",
    ),
    flag("audit-read-prefixes", Words, "", "Comma-separated key prefixes whose reads the audit log also records."),
    flag(
        "warning-unary-request-duration",
        Duration,
        "300ms",
        "Log a warning if a unary request takes longer than this duration.",
    ),
];

const TRACING: &[Flag] = &[
    flag("enable-distributed-tracing", Bool, "false", "Send OpenTelemetry traces to a collector."),
    flag(
        "distributed-tracing-address",
        Text,
        "localhost:4317",
        "Address of the OpenTelemetry collector, which must accept OTLP over gRPC without TLS.",
    ),
    flag("distributed-tracing-service-name", Text, "etcd", "Service name in traces."),
    flag("distributed-tracing-instance-id", Text, "", "Instance ID of this member in traces."),
    flag(
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        "Number of requests per million that are sampled. If a request has a traceparent header, the header decides instead.",
    ),
];

const FEATURES: &[Flag] = &[
    flag(
        "corrupt-check-time",
        Duration,
        "0s",
        "Interval between corruption checks, which compare the data of all members (0: never).",
    ),
    flag(
        "compact-hash-check-time",
        Duration,
        "1m0s",
        "Interval between comparisons of the members' compaction hashes, if the feature gate CompactHashCheck is enabled.",
    ),
    flag(
        "compaction-batch-limit",
        Int,
        "0",
        "Maximum number of revisions that a compaction deletes in one batch (0: 1000).",
    ),
    flag("compaction-sleep-interval", Duration, "0s", "Pause between the batches of a compaction (0: 10ms)."),
    flag(
        "watch-progress-notify-interval",
        Duration,
        "0s",
        "Interval between progress notifications of a watch (0: 10m).",
    ),
    flag(
        "warning-apply-duration",
        Duration,
        "100ms",
        "Log a warning if reading or applying a request takes longer than this duration.",
    ),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        Uint,
        "0",
        "Defragment the database at startup if that frees at least this many megabytes (0: never).",
    ),
    flag("max-learners", Int, "1", "Maximum number of learners (non-voting members) in the cluster."),
    flag("downgrade-check-time", Duration, "5s", "Interval between checks of the downgrade status.")
        .no_effect("the leader checks every four seconds"),
    flag(
        "snapshot-catchup-entries",
        Uint,
        "5000",
        "Number of Raft log entries that are retained after a snapshot, so that slow followers can catch up.",
    ),
];

const UNSAFE: &[Flag] = &[
    flag(
        "force-new-cluster",
        Bool,
        "false",
        "Force a new cluster with this member alone, for disaster recovery after quorum loss. All other members are removed, and uncommitted entries are discarded. No effect while a quorum responds, or if the last start had this flag too.",
    ),
    flag(
        "bump-revision",
        Uint,
        "0",
        "How much --force-new-cluster adds to the revision. If not set, a margin for all that the cluster can have lost. If set to 0, the revision and the old revisions stay.",
    ),
    flag("unsafe-no-fsync", Bool, "false", "Disable fsync. A power failure then loses acknowledged writes."),
];

const OLD: &[Flag] = &[
    old_name("ca-file", Text, "", "trusted-ca-file"),
    old_name("peer-ca-file", Text, "", "peer-trusted-ca-file"),
    old_name("log-output", Words, "default", "log-outputs"),
    flag("debug", Bool, "false", "Enable debug logging.").replaced_by("log-level=debug"),
    flag(
        "log-package-levels",
        Text,
        "",
        "Log levels by package, such as etcdserver=DEBUG,*=WARNING. The most verbose level applies to all log output.",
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
    flag("experimental-enable-v2v3", Text, "", "Emulate the v2 API with the v3 keys under this prefix.")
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
