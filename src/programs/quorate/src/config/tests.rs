//! Tests the configurations that [`build`] makes of command lines, and that its errors have etcd's texts.

use super::*;
use crate::flags::{self, ServerAction};

const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 2, 3));

fn config(line: &[&str]) -> Result<ServerConfig, String> {
    whole_config(line).map(|config| config.server)
}

fn whole_config(line: &[&str]) -> Result<Config, String> {
    let words: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
    match flags::read(&words) {
        Ok(ServerAction::Run(mut settings)) => {
            settings.adopt_old_names();
            build(&settings, || Ok(HOST))
        }
        other => panic!("{other:?}"),
    }
}

fn refused(line: &[&str]) -> String {
    config(line).err().unwrap_or_else(|| panic!("{line:?} is accepted"))
}

#[test]
fn the_interval_of_progress_notices_has_two_names() {
    let interval = |line: &[&str]| config(line).unwrap().api.watch_progress_interval;
    assert_eq!(interval(&[]), Duration::from_secs(600));
    assert_eq!(interval(&["--watch-progress-notify-interval=3s"]), Duration::from_secs(3));
    assert_eq!(interval(&["--watch-progress-notify-interval=1ms"]), Duration::from_millis(100));
    let old = "--experimental-watch-progress-notify-interval=5s";
    assert_eq!(interval(&[old]), Duration::from_secs(5));
    assert_eq!(interval(&[old, "--watch-progress-notify-interval=3s"]), Duration::from_secs(3));
}

#[test]
fn defaults_are_etcds() {
    let config = config(&[]).unwrap();
    let member = &config.member;
    assert_eq!(member.data_dir, Path::new("default.etcd"));
    assert_eq!(member.wal_dir, None);
    assert_eq!(member.initial_cluster, [("default".to_owned(), vec![DEFAULT_PEER_URL.to_owned()])]);
    assert_eq!((member.heartbeat_ms, member.election_ms), (100, 1000));
    assert!(member.fast_failover && !member.election_ms_is_set);
    let patient = self::config(&["--election-timeout=1000", "--fast-failover=false"]).unwrap().member;
    assert!(!patient.fast_failover && patient.election_ms_is_set);
    assert_eq!((member.snapshot_count, member.snapshot_catchup_entries), (10_000, 5_000));
    assert_eq!(member.quota_bytes, Some(2_147_483_648));
    assert_eq!((member.max_txn_ops, member.max_request_bytes), (128, 1_572_864));
    assert_eq!(member.flush_interval, Duration::from_millis(100));
    assert_eq!((member.compaction_batch_rows, member.compaction_interval), (1000, Duration::from_millis(10)));
    assert!(member.pre_vote && !member.unsafe_no_fsync && member.bootstrap_defrag_threshold_bytes.is_none());
    assert_eq!(member.initial_cluster_state, ClusterState::New);
    assert!(!member.force_new_cluster && member.strict_reconfig_check);
    assert_eq!(config.connections.max_concurrent_streams, u32::MAX);
    assert_eq!(config.connections.keepalive_interval, Some(Duration::from_secs(7200)));
}

#[test]
fn zero_streams_mean_no_limit() {
    let config = config(&["--max-concurrent-streams=0"]).unwrap();
    assert_eq!((config.connections.max_concurrent_streams, config.api.gateway_streams_max), (u32::MAX, u32::MAX));
}

#[test]
fn the_memory_limit_lowers_only_what_is_not_given() {
    let sizes = |line: &[&str]| config(line).map(|it| (it.member.inflight_bytes_max, it.member.cache_bytes)).unwrap();
    assert_eq!(sizes(&["--memory-limit-bytes=-1"]), (256 << 20, 64 << 20));
    assert_eq!(sizes(&["--memory-limit-bytes=99000000000"]), (256 << 20, 64 << 20));
    assert_eq!(sizes(&["--memory-limit-bytes=268435456"]), (16 << 20, 24 << 20));
    assert_eq!(sizes(&["--memory-limit-bytes=268435456", "--max-inflight-bytes=0"]), (usize::MAX, 24 << 20));
    let backlog = |more| {
        let member = config(&["--memory-limit-bytes=268435456", "--archive=/archive", more]).unwrap().member;
        member.archive.unwrap().backlog_bytes
    };
    assert_eq!([backlog("--reactors=0"), backlog("--archive-backlog-bytes=67108864")], [16 << 20, 64 << 20]);
    assert!(refused(&["--memory-limit-bytes=256"]).contains("too low"));
    assert_eq!(whole_config(&["--reactors=3"]).unwrap().reactors, Some(3));
    assert!(refused(&["--reactors=5000"]).contains("too high"));
}

#[test]
fn settings_reach_the_member() {
    let config = config(&[
        "--name=n",
        "--data-dir=/d",
        "--wal-dir=/w",
        "--initial-cluster=n=http://a:2,n=http://a:1",
        "--initial-cluster-token=t",
        "--initial-advertise-peer-urls=http://a:1,http://a:2",
        "--listen-client-urls=http://127.0.0.1:5",
        "--advertise-client-urls=http://c:5",
        "--quota-backend-bytes=-1",
        "--backend-batch-interval=5ms",
        "--compaction-batch-limit=7",
        "--compaction-sleep-interval=1s",
        "--bootstrap-defrag-threshold-megabytes=3",
        "--max-txn-ops=3",
        "--grpc-keepalive-timeout=0",
        "--grpc-keepalive-min-time=7s",
        "--socket-reuse-port",
        "--initial-cluster-state=existing",
        "--force-new-cluster",
        "--strict-reconfig-check=false",
        "--raft-read-timeout=7s",
        "--raft-write-timeout=1s",
        "--feature-gates=PriorityRequest=true,FastLeaseKeepAlive=false",
    ])
    .unwrap();
    let member = &config.member;
    assert_eq!((member.data_dir.to_str(), member.wal_dir.as_deref()), (Some("/d"), Some(Path::new("/w"))));
    assert_eq!(member.initial_cluster, [("n".to_owned(), vec!["http://a:1".to_owned(), "http://a:2".to_owned()])]);
    assert_eq!(member.advertise_client_urls, ["http://c:5"]);
    assert_eq!((member.quota_bytes, member.max_txn_ops), (None, 3));
    assert_eq!(member.flush_interval, Duration::from_millis(5));
    assert_eq!((member.compaction_batch_rows, member.compaction_interval), (7, Duration::from_secs(1)));
    assert_eq!(member.bootstrap_defrag_threshold_bytes, Some(3_145_728));
    assert_eq!(config.connections.keepalive_interval, None);
    assert_eq!(config.connections.keepalive_min_time, Duration::from_secs(7));
    assert!(config.listen.reuse_port);
    assert_eq!(member.initial_cluster_state, ClusterState::Existing);
    assert!(member.force_new_cluster && !member.strict_reconfig_check);
    assert!(member.revocations_go_first && !member.renewals_count_at_once);
    assert_eq!(member.peer_limits, PeerLimits { read: Duration::from_secs(7), write: PEER_LIMIT_MIN });
}

#[test]
fn connections_to_peers_come_from_the_first_address_that_others_can_reach() {
    let urls = "--initial-advertise-peer-urls=http://127.0.0.1:1,http://h:1,http://10.0.0.7:1,http://10.0.0.8:1";
    let cluster = "--initial-cluster=default=http://127.0.0.1:1,default=http://h:1,default=http://10.0.0.7:1,\
                   default=http://10.0.0.8:1";
    let from = |gates: &str| whole_config(&[urls, cluster, gates]).unwrap().connects_from;
    assert_eq!(from("--feature-gates=SetMemberLocalAddr=true"), Some("10.0.0.7".parse().unwrap()));
    assert_eq!(from("--feature-gates=SetMemberLocalAddr=false"), None);
    assert_eq!(whole_config(&["--feature-gates=SetMemberLocalAddr=true"]).unwrap().connects_from, None);
}

#[test]
fn a_name_alone_renames_the_initial_member() {
    let cluster = |line: &[&str]| config(line).unwrap().member.initial_cluster;
    assert_eq!(cluster(&["--name=x"]), [("x".to_owned(), vec![DEFAULT_PEER_URL.to_owned()])]);
    assert_eq!(
        cluster(&["--name=x", "--initial-advertise-peer-urls=http://h:1"]),
        [("x".to_owned(), vec!["http://h:1".to_owned()])]
    );
    assert_eq!(
        cluster(&["--name=x", "--initial-cluster=y=http://h:1"]),
        [("y".to_owned(), vec!["http://h:1".to_owned()])]
    );
}

#[test]
fn a_wildcard_listener_advertises_this_machines_address() {
    let config = config(&["--name=x", "--listen-peer-urls=http://0.0.0.0:77"]).unwrap();
    assert_eq!(config.member.advertise_peer_urls, ["http://10.1.2.3:77"]);
    assert_eq!(config.member.initial_cluster, [("x".to_owned(), vec!["http://10.1.2.3:77".to_owned()])]);
    assert_eq!(config.member.advertise_client_urls, [DEFAULT_CLIENT_URL]);
}

#[test]
fn the_limit_of_requests_is_at_most_what_peers_can_read() {
    let accepted = |flag: &str| config(&["--name=x", flag]).unwrap().member.max_request_bytes;
    assert_eq!(accepted("--max-request-bytes=100000000"), 100_000_000);
    // etcd's members accept at most 512 MiB from a peer at once.
    assert_eq!(accepted("--max-request-bytes=4294967295"), 504 << 20);
}

#[test]
fn errors_have_etcds_texts() {
    for (line, text) in [
        (["--listen-client-urls=http://127.0.0.1:1"].as_slice(), ADVERTISE_REQUIRED),
        (&["--listen-client-urls=http://foo:1234"], "expected IP in URL for binding (http://foo:1234)"),
        (
            &["--initial-advertise-peer-urls=http://:1"],
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (
            &["--heartbeat-interval=500"],
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[500ms]",
        ),
        (&["--election-timeout=60000"], "--election-timeout[60000ms] is too long, and should be set less than 50000ms"),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--election-timeout=0"], "--election-timeout must be >0 (set to 0ms)"),
        (&["--auto-compaction-mode=x"], "unknown auto-compaction-mode \"x\""),
        (
            &["--auto-compaction-retention=1d"],
            "error parsing CompactionRetention: time: unknown unit \"d\" in duration \"1d\"",
        ),
        (
            &["--auto-compaction-retention=-1"],
            "error parsing CompactionRetention: time: missing unit in duration \"-1\"",
        ),
        (&["--auto-compaction-retention=-1h"], "--auto-compaction-retention must be >=0 (set to -1h)"),
        (
            &["--listen-client-http-urls=http://localhost:2379"],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://localhost:2379",
        ),
        (&["--compact-hash-check-time=0"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (&["--discovery-token=x"], "both --discovery-token and --discovery-endpoints must be set"),
        (
            &["--discovery-srv=x", "--initial-cluster=a=http://b:1"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            &["--discovery=http://x/t", "--discovery-srv=x"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \"discovery-srv\"",
        ),
        (
            &["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://a:1"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            &["--listen-metrics-urls=https://127.0.0.1:1"],
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:1"],
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented (--peer-cert-file, --peer-key-file)",
        ),
        (
            &["--listen-client-http-urls=https://localhost:2379"],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url https://localhost:2379",
        ),
        (&["--cipher-suites=x"], "unexpected TLS cipher suite \"x\""),
        (&["--tls-min-version=TLS1.1"], "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"),
        (
            &["--initial-cluster=a=b"],
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: b",
        ),
    ] {
        assert_eq!(refused(line), text);
    }
}

#[test]
fn the_flags_for_traces_count_only_if_traces_are_enabled() {
    for flag in ["--enable-distributed-tracing", "--experimental-enable-distributed-tracing"] {
        let traces = config(&[flag, "--distributed-tracing-sampling-rate=9"]).unwrap().traces.unwrap();
        assert_eq!((traces.address.as_str(), traces.service_name.as_str(), traces.rate), ("localhost:4317", "etcd", 9));
    }
    assert_eq!(config(&["--distributed-tracing-sampling-rate=-1"]).unwrap().traces, None);
}

#[test]
fn a_feature_gate_needs_the_one_that_it_builds_on() {
    assert_eq!(
        refused(&["--feature-gates=LeaseCheckpointPersist=true"]),
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
    );
}

#[test]
fn tls_flags_reach_their_side() {
    let tls = config(&[
        "--cert-file=c",
        "--key-file=k",
        "--listen-client-urls=https://127.0.0.1:1",
        "--advertise-client-urls=https://127.0.0.1:1",
        "--listen-peer-urls=https://127.0.0.1:2",
        "--trusted-ca-file=ca",
        "--client-cert-auth",
        "--client-cert-allowed-hostname=h",
        "--peer-cert-file=pc",
        "--peer-key-file=pk",
        "--peer-trusted-ca-file=pca",
        "--peer-crl-file=crl",
        "--peer-cert-allowed-cn=b,a",
        "--peer-skip-client-san-verification",
        "--peer-auto-tls",
        "--self-signed-cert-validity=3",
        "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    ])
    .unwrap()
    .tls;
    let (clients, peers) = (&tls.clients.settings, &tls.peers.settings);
    assert_eq!((clients.cert_file.as_str(), clients.key_file.as_str()), ("c", "k"));
    assert!(clients.client_cert_auth && !clients.accepts_other_addresses && clients.allowed_hosts == ["h"]);
    assert_eq!((peers.trusted_ca_file.as_str(), peers.crl_file.as_str()), ("pca", "crl"));
    assert!(!peers.client_cert_auth && peers.accepts_other_addresses && peers.allowed_common_names == ["a", "b"]);
    assert!(peers.allowed_hosts.is_empty() && !tls.clients.is_automatic && tls.peers.is_automatic);
    assert_eq!((tls.validity_years, tls.cipher_suites.len()), (3, 1));
    assert_eq!(
        peers.to_string(),
        "cert = pc, key = pk, client-cert=, client-key=, trusted-ca = pca, client-cert-auth = false, crl-file = crl"
    );
}

#[test]
fn a_flag_for_tls_takes_effect_or_is_refused() {
    let checked = |line: &str| config(&Vec::from_iter(line.split(' '))).map(drop);
    for (side, urls, demand) in [
        ("", "--advertise-client-urls=http://a:1 --listen-client-urls", "--client-cert-auth"),
        ("", "--advertise-client-urls=http://a:1 --listen-client-urls", "--client-cert-allowed-cn=a"),
        ("", "--advertise-client-urls=http://a:1 --listen-client-urls", "--client-crl-file=a"),
        ("peer-", "--listen-peer-urls", "--peer-client-cert-auth"),
        ("peer-", "--listen-peer-urls", "--peer-cert-allowed-hostname=a"),
    ] {
        let (pair, ca) = (format!("--{side}cert-file=c --{side}key-file=k"), format!("--{side}trusted-ca-file=ca"));
        let https = format!("{urls}=http://127.0.0.1:1,https://127.0.0.1:1");
        assert_eq!(checked(&format!("{https} {pair} {ca} {demand}")), Ok(()));
        for (line, why) in [
            (format!("{pair} {ca} {demand}"), "has no https URL"),
            (format!("--{side}auto-tls"), "has no https URL"),
            (format!("{https} --{side}auto-tls {ca}"), "verifies no certificate"),
            (format!("{https} --{side}auto-tls {demand}"), "verifies no certificate"),
            (format!("{https} {pair} {demand}"), "trusted-ca-file: name the CA"),
        ] {
            assert!(checked(&line).expect_err(&line).contains(why), "{line}");
        }
    }
    assert_eq!(checked("--cert-file=c --key-file=k --listen-metrics-urls=https://127.0.0.1:1"), Ok(()));
    assert_eq!(checked("--proxy=on --cert-file=c --key-file=k --peer-trusted-ca-file=ca"), Ok(()));
    let only_for_http = "--listen-client-http-urls=https://127.0.0.1:1 --trusted-ca-file=ca --client-cert-auth";
    for line in ["--cert-file=c --key-file=k".to_owned(), format!("--cert-file=c --key-file=k {only_for_http}")] {
        assert!(checked(&line).expect_err(&line).contains("--listen-client-urls has no https URL"));
    }
    assert_eq!(checked("--peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=ca"), Ok(()));
    assert_eq!(checked("--peer-cert-allowed-cn= --tls-min-version=TLS1.3"), Ok(()));
}

#[test]
fn http_access_follows_its_flags() {
    assert_eq!(config(&[]).unwrap().api.access.origins, [""; 0]);
    let config = config(&[
        "--cors=http://b:2,http://a:1",
        "--host-whitelist=h",
        "--enable-grpc-gateway=false",
        "--enable-v2=false",
        "--listen-client-http-urls=http://127.0.0.1:7",
        "--listen-metrics-urls=http://127.0.0.1:8",
        "--feature-gates=StopGRPCServiceOnDefrag=true",
    ])
    .unwrap();
    assert_eq!(
        (config.api.access.origins, config.api.access.hosts),
        (vec!["http://a:1".into(), "http://b:2".into()], vec!["h".into()])
    );
    assert!(!config.api.has_gateway && !config.api.has_v2 && config.api.unwell_in_defragmentation);
    assert_eq!(
        (urls::texts(&config.listen_clients[1].1), urls::texts(&config.listen_metrics)),
        (vec!["http://127.0.0.1:7".into()], vec!["http://127.0.0.1:8".into()])
    );
}

#[test]
fn the_retention_of_compaction_is_read_as_in_etcd() {
    let kept = |line: &[&str]| config(line).unwrap().member.auto_compaction;
    let hours = |hours: u64| Some(AutoCompaction::Periodic(Duration::from_secs(3600 * hours)));
    let revisions = |kept| Some(AutoCompaction::Revision { kept, interval: REVISION_INTERVAL });
    assert_eq!(kept(&[]), None);
    assert_eq!(kept(&["--auto-compaction-retention="]), None);
    assert_eq!(kept(&["--auto-compaction-retention=2"]), hours(2));
    assert_eq!(kept(&["--auto-compaction-retention=90m"]), Some(AutoCompaction::Periodic(Duration::from_secs(5400))));
    assert_eq!(kept(&["--auto-compaction-mode=revision", "--auto-compaction-retention=1000"]), revisions(1000));
    assert_eq!(kept(&["--auto-compaction-mode=revision", "--auto-compaction-retention=2us"]), revisions(2000));
}

#[test]
fn a_missing_feature_may_be_set_to_its_default() {
    for line in [
        ["--auth-token=simple", "--cert-file=", "--cors=*", "--host-whitelist=*"].as_slice(),
        &["--auto-compaction-retention=0", "--auto-compaction-mode=revision", "--tls-min-version=TLS1.2"],
        &["--initial-cluster-state=new", "--feature-gates=FastLeaseKeepAlive=true", "--corrupt-check-time=0"],
        &["--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true", "--corrupt-check-time=1m"],
        &["--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true"],
        &["--max-wals=9", "--snapshot", "--v2-deprecation=gone", "--strict-reconfig-check=false"],
    ] {
        assert!(config(line).is_ok(), "{line:?}: {:?}", config(line).err());
    }
}
