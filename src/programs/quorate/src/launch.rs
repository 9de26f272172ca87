//! Starts the server of `quorate-lifecycle` on a real machine. The program and the crate `quorate-embed` both do it here.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, thread};

use quorate_lifecycle::discovery::Discovery;
use quorate_lifecycle::{Listening, Server, ServerConfig, StartFailure};
pub use quorate_reconciler::decide::Content as DataDirContent;
use quorate_runtime::Rt;
use quorate_runtime_tokio::{RuntimeOptions, TokioRuntime};
use quorate_types::GoDuration;

use crate::config::Config;
use crate::{descriptors, server_metrics, urls, version};

/// By default there is at most one reactor for so many bytes of the memory limit: each has buffers and a watch hub.
const REACTOR_BYTES: usize = 32 << 20;

/// Converts the data directory if that is due, and tells what it holds. The error has the failed step and the reason.
pub fn prepare_data_dir(config: &Config) -> Result<DataDirContent, (&'static str, String)> {
    let (options, unconverted) =
        (RuntimeOptions { reactors: 1, source: config.connects_from }, "cannot convert the data directory");
    let prepared = TokioRuntime::try_run(options, async |rt| {
        convert(&rt, config).await.map_err(|error| (unconverted, error))?;
        warn_if_others_may_read(config.data_dir());
        quorate_reconciler::inspect(&rt, &config.server.member).map_err(|why| ("cannot use the data directory", why))
    });
    let found = prepared.map_err(|error| (unconverted, format!("cannot start the runtime: {error}")))??;
    let message = match found {
        DataDirContent::Empty => "Initialize and start etcd server",
        DataDirContent::Member | DataDirContent::Proxy => "server has already been initialized",
    };
    tracing::info!(data_dir = %config.data_dir().display(), dir_type = found.name(), "{message}");
    Ok(found)
}

/// The options of the runtime for a server.
pub fn runtime_options(config: &Config) -> RuntimeOptions {
    let limit_bytes = config.server.member.memory_limit_bytes.unwrap_or(usize::MAX);
    let reactors = config.reactors.unwrap_or_else(|| (cores() + 1).min(limit_bytes / REACTOR_BYTES).max(2));
    RuntimeOptions { reactors, source: config.connects_from }
}

/// Binds the listeners, and logs the settings.
pub async fn listen(rt: &Rt, config: &Config, found: DataDirContent) -> Result<Listening, StartFailure> {
    let mut server = config.server.clone();
    server
        .api
        .registries
        .push(server_metrics::registry(&config.gates).expect("the metrics have valid, distinct names"));
    let listening = Listening::open(rt, server).await?;
    log_start(rt, &listening.config, found);
    Ok(listening)
}

/// Starts the member.
pub async fn start(listening: Listening) -> Result<Server, StartFailure> {
    listening.start(None, &descriptors::free).await
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

async fn convert(rt: &Rt, config: &Config) -> Result<(), String> {
    quorate_utl::check_platform(rt, config.data_dir())?;
    // The conversion asks the other members, with this member's certificate.
    let prepare_tls = || config.server.prepare_tls(rt).map(drop);
    quorate_utl::prepare_start(rt, &config.server.member, config.converts, &prepare_tls).await
}

fn warn_if_others_may_read(dir: &Path) {
    let Ok(found) = fs::metadata(dir) else { return };
    let mode = found.permissions().mode() & 0o777;
    if found.is_dir() && mode != 0o700 {
        let error = format!(
            "directory {dir:?} exist, but the permission is \"d{}\". The recommended permission is \"-{}\" to prevent \
             possible unprivileged access to the data",
            letters(mode),
            letters(0o700)
        );
        tracing::warn!(error, "check file permission");
    }
}

/// Formats permissions as `ls` does: `rwxr-x---`.
fn letters(mode: u32) -> String {
    (0..9).rev().map(|bit| if mode >> bit & 1 == 1 { ['x', 'w', 'r'][bit as usize % 3] } else { '-' }).collect()
}

/// Logs etcd's start line, with Quorate's version after etcd's.
fn log_start(rt: &Rt, config: &ServerConfig, found: DataDirContent) {
    let member = &config.member;
    let path = |path: &Path| path.display().to_string();
    let wal_dir = member.wal_dir.as_deref().map(path).unwrap_or_default();
    let cluster: Vec<String> = member
        .initial_cluster
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    let fields = ExtraFields::default()
        .with("etcd-version", version::ETCD_VERSION)
        .with("quorate-version", version::QUORATE_VERSION)
        .with("git-sha", version::GIT_SHA)
        .with("go-version", version::GO_VERSION)
        .with("go-os", version::OS)
        .with("go-arch", version::ARCH)
        .with("max-cpu-set", rt.reactor_count())
        .with("max-cpu-available", cores())
        .with("member-initialized", found == DataDirContent::Member)
        .with("name", member.name.as_str())
        .with("data-dir", path(&member.data_dir))
        .with("wal-dir", wal_dir.as_str())
        .with("wal-dir-dedicated", wal_dir.as_str())
        .with("member-dir", path(&member.member_dir()))
        .with("force-new-cluster", member.force_new_cluster)
        .with("heartbeat-interval", GoDuration::from_millis(member.heartbeat_ms).to_string())
        .with("election-timeout", GoDuration::from_millis(member.election_ms).to_string())
        .with("initial-election-tick-advance", true)
        .with("snapshot-count", member.snapshot_count)
        .with("snapshot-catchup-entries", member.snapshot_catchup_entries)
        .with("initial-advertise-peer-urls", member.advertise_peer_urls.clone())
        .with("listen-peer-urls", urls::texts(&config.listen_peer))
        .with("advertise-client-urls", member.advertise_client_urls.clone())
        .with("listen-client-urls", urls::texts(&config.listen_client_urls()))
        .with("listen-metrics-urls", urls::texts(&config.listen_metrics))
        .with("initial-cluster", cluster.join(","))
        .with("initial-cluster-state", member.initial_cluster_state.name())
        .with("initial-cluster-token", member.initial_cluster_token.as_str())
        .with("quota-backend-bytes", member.quota_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)))
        .with(
            "memory-limit-bytes",
            member.memory_limit_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
        )
        .with("max-txn-ops", member.max_txn_ops)
        .with("max-request-bytes", member.max_request_bytes)
        .with("max-concurrent-streams", config.connections.max_concurrent_streams)
        .with("pre-vote", member.pre_vote)
        .with("fast-failover", member.fast_failover)
        .with("unsafe-no-fsync", member.unsafe_no_fsync)
        .with("discovery-token", config.discovery.as_ref().and_then(Discovery::token).unwrap_or_default())
        .with("v2-deprecation", "write-only")
        .with("max-learners", member.max_learners);
    tracing::info!(spread = ?fields, "starting an etcd server");
}

/// Any number of further fields for an event, in order; the log inserts them in the place of the field `spread`.
#[derive(Default)]
pub struct ExtraFields(Vec<(&'static str, serde_json::Value)>);

impl ExtraFields {
    /// Adds a field.
    pub fn with(mut self, name: &'static str, value: impl Into<serde_json::Value>) -> Self {
        self.0.push((name, value.into()));
        self
    }
}

/// Formats the fields as the log appends them. Even in the console format, the separators have no spaces: such
/// lines have dozens of fields and are not meant for reading.
impl std::fmt::Debug for ExtraFields {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|(name, value)| write!(f, ",{}:{value}", serde_json::Value::from(*name)))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use quorate_member::MemberConfig;

    use super::*;

    fn inspect(data_dir: &Path, wal_dir: Option<&Path>) -> Result<DataDirContent, String> {
        let config =
            MemberConfig { wal_dir: wal_dir.map(Path::to_path_buf), ..MemberConfig::single("m", data_dir, "", "") };
        TokioRuntime::run(1, async |rt| quorate_reconciler::inspect(&rt, &config))
    }

    fn dir_with(files: &[(&str, &[u8])]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, contents) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, contents).unwrap();
        }
        dir
    }

    fn found(files: &[(&str, &[u8])]) -> Result<DataDirContent, String> {
        let dir = dir_with(files);
        let before = walk(dir.path());
        let found = inspect(dir.path(), None);
        assert_eq!(walk(dir.path()), before, "the inspection changed a file");
        found
    }

    fn walk(dir: &Path) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                paths.extend(walk(&path));
            }
            paths.push(path);
        }
        paths.sort();
        paths
    }

    fn bbolt(magic_at: usize) -> Vec<u8> {
        let mut file = vec![0; 32768];
        file[magic_at..magic_at + 4].copy_from_slice(&[0xED, 0xDA, 0x0C, 0xED]);
        file
    }

    #[test]
    fn a_directory_is_empty_or_has_a_member() {
        assert_eq!(found(&[]), Ok(DataDirContent::Empty));
        assert_eq!(inspect(Path::new("/nonexistent/data"), None), Ok(DataDirContent::Empty));
        assert_eq!(found(&[("stray", b"x")]), Ok(DataDirContent::Empty));
        assert_eq!(
            found(&[("quorate.lock", b""), ("member/snap/quorate.redb", b"x"), ("member/wal/0-0.wal", b"x")]),
            Ok(DataDirContent::Member)
        );
        // An etcd was started on it once.
        assert_eq!(
            found(&[("member/snap/quorate.redb", b"x"), ("member/snap/db", &bbolt(16))]),
            Ok(DataDirContent::Member)
        );
    }

    #[test]
    fn etcds_directory_is_refused_and_the_error_names_the_file() {
        let refused = |files: &[(&str, &[u8])], name: &str| {
            let why = found(files).unwrap_err();
            assert!(why.contains(name) && why.contains("belongs to etcd"), "{why}");
            assert!(why.contains("--convert") && why.contains("quorateutl convert --data-dir"), "{why}");
        };
        refused(&[("member/snap/db", &bbolt(16))], "member/snap/db");
        refused(&[("member/snap/db", &bbolt(4096 + 16))], "member/snap/db");
        refused(&[("member/snap/db", &bbolt(16384 + 16))], "member/snap/db");
        refused(&[("member/snap/db", b"short")], "member/snap/db");
        refused(&[("quorate.lock", b""), ("member/snap/db", &bbolt(16))], "member/snap/db");
        refused(&[("member/snap/0000000000000002-0000000000000005.snap", b"x")], ".snap");
        refused(&[("member/wal/0000000000000000-0000000000000000.wal", b"x")], ".wal");
    }

    #[test]
    fn a_separate_log_directory_is_inspected_too() {
        let wal = dir_with(&[("0000000000000000-0000000000000000.wal", b"x")]);
        let data = dir_with(&[]);
        let why = inspect(data.path(), Some(wal.path())).unwrap_err();
        assert!(why.contains(".wal") && why.contains(&format!("--wal-dir {}`", wal.path().display())), "{why}");
    }

    #[test]
    fn a_directory_belongs_to_a_proxy_or_to_a_member() {
        assert_eq!(found(&[("proxy/cluster", b"{}")]), Ok(DataDirContent::Proxy));
        assert_eq!(
            found(&[("proxy/cluster", b"{}"), ("member/x", b"")]).unwrap_err(),
            "invalid datadir; both member and proxy directories exist"
        );
    }

    #[test]
    fn permissions_are_shown_as_letters() {
        assert_eq!((letters(0o700).as_str(), letters(0o754).as_str()), ("rwx------", "rwxr-xr--"));
    }
}
