//! Tests what a member without data asks the other members before it bootstraps or joins a cluster, and how it decides
//! from their responses.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quorate_member::{ClusterState, Member, MemberConfig, StopReason};
use quorate_runtime::Rt;
use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use quorate_runtime::net::{Address, BoxStream, ListenOptions};
use quorate_runtime_tokio::TokioRuntime;

const CLUSTER: &str = "2d025cca623367cb";

/// The responses of another member at its peer port.
#[derive(Clone)]
struct PeerResponses {
    cluster: Option<&'static str>,
    members: String,
    version: &'static str,
    downgrade: &'static str,
}

impl PeerResponses {
    /// The responses of a member of [`CLUSTER`] with version 3.7.0, which has the list `members`.
    fn with(members: String) -> Self {
        Self {
            cluster: Some(CLUSTER),
            members,
            version: r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0"}"#,
            downgrade: "false",
        }
    }
}

/// A peer port with given responses. Without any, it does not respond at all.
struct FakePeer {
    url: String,
    responses: Arc<Mutex<Option<PeerResponses>>>,
    asked: Arc<AtomicUsize>,
}

impl FakePeer {
    async fn open(rt: &Rt) -> FakePeer {
        let any = Address::Tcp("127.0.0.1:0".parse().unwrap());
        let mut listener = rt.listen(any, ListenOptions::default()).await.unwrap();
        let port = FakePeer {
            url: format!("http://{}", listener.local_address()),
            responses: Arc::default(),
            asked: Arc::default(),
        };
        let (responses, asked, rt_inside) = (Arc::clone(&port.responses), Arc::clone(&port.asked), rt.clone());
        rt.spawn(Box::pin(async move {
            loop {
                let stream = listener.accept().await.unwrap().into_stream().unwrap();
                rt_inside.spawn(Box::pin(respond(stream, Arc::clone(&responses), Arc::clone(&asked))));
            }
        }));
        port
    }

    fn respond_with(&self, responses: PeerResponses) {
        *self.responses.lock().unwrap() = Some(responses);
    }
}

async fn respond(mut stream: BoxStream, responses: Arc<Mutex<Option<PeerResponses>>>, asked: Arc<AtomicUsize>) {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        let mut byte = [0; 1];
        if stream.read_exact(&mut byte).await.is_err() {
            return;
        }
        request.push(byte[0]);
    }
    let responses = responses.lock().unwrap().clone();
    // Without responses, the connection hangs.
    let Some(responses) = responses else { return std::future::pending().await };
    let request = String::from_utf8(request).unwrap();
    let (status, body) = match request.split(' ').nth(1).unwrap() {
        "/members" => {
            asked.fetch_add(1, Ordering::Relaxed);
            ("200 OK", responses.members)
        }
        "/version" => ("200 OK", responses.version.to_owned()),
        "/downgrade/enabled" => ("200 OK", responses.downgrade.to_owned()),
        _ => ("404 Not Found", "404 page not found\n".to_owned()),
    };
    let cluster = responses.cluster.map_or(String::new(), |cluster| format!("X-Etcd-Cluster-Id: {cluster}\r\n"));
    let text = format!("HTTP/1.1 {status}\r\n{cluster}Content-Length: {}\r\n\r\n{body}", body.len());
    let _ = stream.write_all(text.as_bytes()).await;
}

fn shown(id: u64, url: &str, more: &str) -> String {
    format!(r#"{{"id":{id},"peerURLs":["{url}"]{more}}}"#)
}

/// The settings of `m1` at [`OWN`]. The members at `others` are `m2`, `m3` and so on.
fn config(dir: &Path, others: &[&FakePeer]) -> MemberConfig {
    let own = "http://127.0.0.1:22001";
    let mut config = MemberConfig::single("m1", &dir.join("m1.etcd"), own, "http://127.0.0.1:22000");
    let others = others.iter().zip(2..).map(|(port, number)| (format!("m{number}"), vec![port.url.clone()]));
    config.initial_cluster.extend(others);
    config
}

fn joining(dir: &Path, others: &[&FakePeer]) -> MemberConfig {
    MemberConfig { initial_cluster_state: ClusterState::Existing, ..config(dir, others) }
}

/// Starts a member that must be refused, and must leave nothing behind. Returns the error's text.
async fn refusal(rt: &Rt, config: MemberConfig) -> String {
    let dir = config.data_dir.clone();
    let error = match Member::start(rt.clone(), config).await {
        Ok(_) => panic!("started where it must refuse"),
        Err(error) => error.to_string(),
    };
    assert!(!dir.exists(), "a refused start created {}", dir.display());
    error
}

fn with_ports(count: usize, test: impl AsyncFnOnce(Rt, &Path, &[&FakePeer])) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_path_buf();
    TokioRuntime::run(1, |rt| async move {
        let mut ports = Vec::new();
        for _ in 0..count {
            ports.push(FakePeer::open(&rt).await);
        }
        let ports: Vec<&FakePeer> = ports.iter().collect();
        test(rt, &path, &ports).await;
    });
}

const OWN: &str = "http://127.0.0.1:22001";

/// The first member that is asked lags behind: it still has a member at the joiner's URL that was removed long ago.
#[test]
fn a_joiner_asks_further_members_if_the_first_has_an_old_list() {
    with_ports(2, async |rt, dir, ports| {
        let (early, late) = if ports[0].url < ports[1].url { (ports[0], ports[1]) } else { (ports[1], ports[0]) };
        let others = [shown(11, &ports[0].url, ""), shown(10, &ports[1].url, "")].join(",");
        early.respond_with(PeerResponses::with(format!("[{others},{}]", shown(8, OWN, r#","name":"m1""#))));
        late.respond_with(PeerResponses::with(format!("[{others},{}]", shown(9, OWN, ""))));
        let member = Member::start(rt.clone(), joining(dir, ports)).await.unwrap();
        assert_eq!(member.id().0, 9);
        member.stop();
        member.stopped().await;
    });
}

#[test]
fn a_joiner_gets_its_id_from_the_cluster_and_starts_with_an_empty_log() {
    with_ports(2, async |rt, dir, ports| {
        let list = |order: [usize; 3]| {
            let all = [shown(11, &ports[0].url, r#","name":"x""#), shown(9, OWN, ""), shown(10, &ports[1].url, "")];
            format!("[{}]\n", order.map(|at| all[at].clone()).join(","))
        };
        // One of the two does not know the joiner yet.
        let (early, late) = if ports[0].url < ports[1].url { (ports[0], ports[1]) } else { (ports[1], ports[0]) };
        early.respond_with(PeerResponses::with(format!("[{}]", shown(11, &ports[0].url, ""))));
        late.respond_with(PeerResponses::with(list([0, 1, 2])));
        let member = Member::start(rt.clone(), joining(dir, ports)).await.unwrap();
        assert_eq!((member.id().0, member.cluster_id().to_string()), (9, CLUSTER.to_owned()));
        assert_eq!((early.asked.load(Ordering::Relaxed), late.asked.load(Ordering::Relaxed)), (1, 1));
        assert!(member.view().members().is_empty());
        // The joiner knows the URLs of the others.
        let peers: Vec<u64> = member.transport().status().keys().map(|id| id.0).collect();
        assert_eq!(peers, [10, 11]);
        member.stop();
        assert_eq!(member.stopped().await, StopReason::Asked);
        drop(member);

        let log = quorate_raft::wal::read_all(&rt, &joining(dir, ports).wal_path()).unwrap();
        assert_eq!((log.metadata.node_id, log.metadata.cluster_id), (Some(9), Some(0x2d02_5cca_6233_67cb)));
        assert!(log.entries.is_empty());

        // The next start ignores the flags, and asks no other member.
        let other = MemberConfig { initial_cluster: Vec::new(), ..config(dir, ports) };
        let member = Member::start(rt.clone(), other).await.unwrap();
        assert_eq!(member.id().0, 9);
        assert_eq!(late.asked.load(Ordering::Relaxed), 1);
        member.stop();
        member.stopped().await;
    });
}

#[test]
fn joining_is_refused_in_etcds_words() {
    with_ports(1, async |rt, dir, ports| {
        let port = ports[0];
        let join = || joining(dir, ports);
        let fine = format!("[{},{}]", shown(11, &port.url, ""), shown(9, OWN, ""));
        let list = |members: &str| port.respond_with(PeerResponses::with(members.to_owned()));

        let stranger = MemberConfig { name: "m9".to_owned(), ..join() };
        assert_eq!(
            refusal(&rt, stranger).await,
            "couldn't find local name \"m9\" in the initial cluster configuration"
        );

        let mut twice = join();
        twice.initial_cluster.push(("m3".to_owned(), vec![port.url.clone()]));
        assert_eq!(
            refusal(&rt, twice).await,
            format!("initial cluster m1={OWN},m2={0},m3={0} has duplicate url", port.url)
        );

        let nobody =
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs";
        for garbage in ["", "{", "[]", r#"[{"id":"x"}]"#] {
            list(garbage);
            assert_eq!(refusal(&rt, join()).await, nobody, "{garbage}");
        }
        port.respond_with(PeerResponses { cluster: None, ..PeerResponses::with(fine.clone()) });
        assert_eq!(refusal(&rt, join()).await, nobody);
        let mut alone = join();
        alone.initial_cluster.truncate(1);
        assert_eq!(refusal(&rt, alone).await, nobody);

        list(&format!("[{}]", shown(11, &port.url, r#","name":"m2","clientURLs":["http://c:1"]"#)));
        assert_eq!(
            refusal(&rt, join()).await,
            format!(
                "error validating peerURLs {{ClusterID:{CLUSTER} Members:[&{{ID:b RaftAttributes:{{PeerURLs:[{}] \
                 IsLearner:false}} Attributes:{{Name:m2 ClientURLs:[http://c:1]}}}}] RemovedMemberIDs:[]}}: member count is \
                 unequal",
                port.url
            )
        );
        list(&format!("[{},{}]", shown(11, &port.url, ""), shown(9, "http://127.0.0.1:1", "")));
        let error = refusal(&rt, join()).await;
        assert!(
            error.contains(
                "PeerURLs: no match found for existing member (9, [http://127.0.0.1:1]), last resolver error"
            ),
            "{error}"
        );

        list(&format!("[{},{}]", shown(11, &port.url, ""), shown(9, OWN, r#","name":"m1""#)));
        assert_eq!(refusal(&rt, join()).await, "member 9 has already been bootstrapped");

        for (version, downgrade) in [
            (r#"{"etcdserver":"3.4.23","etcdcluster":"3.4.0"}"#, "false"),
            (r#"{"etcdserver":"3.8.0","etcdcluster":"3.8.0"}"#, "false"),
            (r#"{"etcdserver":"3.7.1","etcdcluster":"not_decided"}"#, "false"),
            (r#"{"etcdserver":"3.6.1","etcdcluster":"3.6.0"}"#, "true"),
            ("no json", "false"),
        ] {
            port.respond_with(PeerResponses { version, downgrade, ..PeerResponses::with(fine.clone()) });
            assert_eq!(refusal(&rt, join()).await, "incompatible with current running cluster", "{version}");
        }

        let learner = r#","isLearner":true"#;
        list(&format!("[{},{}]", shown(11, &port.url, learner), shown(9, OWN, learner)));
        assert_eq!(refusal(&rt, join()).await, "membership: too many learner members in cluster");

        // A cluster of version 3.5 can be joined.
        let spelled = port.url.replace("127.0.0.1", "localhost");
        let mut join = join();
        join.initial_cluster[1].1 = vec![spelled];
        let version = r#"{"etcdserver":"3.5.16","etcdcluster":"3.5.0"}"#;
        port.respond_with(PeerResponses { version, ..PeerResponses::with(fine) });
        let error = refusal(&rt, join.clone()).await;
        // As in etcd, `localhost` is never looked up.
        assert!(error.contains("no match found"), "{error}");
        join.initial_cluster[1].1 = vec![port.url.clone()];
        let member = Member::start(rt.clone(), join).await.unwrap();
        member.stop();
        member.stopped().await;
    });
}

#[test]
fn a_member_that_has_been_running_before_does_not_found_a_cluster_again() {
    with_ports(2, async |rt, dir, ports| {
        let own = quorate_member::ids::initial_member_id(&[OWN.to_owned()], "etcd-cluster");
        // One member does not respond. The other knows this member as one that has been running.
        let client_urls = r#","name":"m1","clientURLs":["http://127.0.0.1:22000"]"#;
        ports[1].respond_with(PeerResponses::with(format!("[{}]", shown(own.0, OWN, client_urls))));
        assert_eq!(refusal(&rt, config(dir, ports)).await, format!("member {own} has already been bootstrapped"));
        // Now the other knows it as one that has never started.
        ports[1].respond_with(PeerResponses::with(format!("[{}]", shown(own.0, OWN, ""))));
        let member = Member::start(rt.clone(), config(dir, ports)).await.unwrap();
        assert_eq!(member.id(), own);
        member.stop();
        member.stopped().await;
    });
}

#[test]
fn advertised_urls_must_be_those_of_the_initial_cluster() {
    with_ports(0, async |rt, dir, _| {
        let with = |listed: &[&str], advertised: &[&str]| {
            let texts = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
            MemberConfig {
                initial_cluster: vec![("m1".to_owned(), texts(listed))],
                advertise_peer_urls: texts(advertised),
                ..config(dir, &[])
            }
        };
        assert_eq!(
            refusal(&rt, with(&["http://127.0.0.1:3"], &["http://127.0.0.1:2"])).await,
            "--initial-cluster has m1=http://127.0.0.1:3 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:2 (resolved urls: \"http://127.0.0.1:2\" != \
             \"http://127.0.0.1:3\")"
        );
        assert_eq!(
            refusal(&rt, with(&["http://127.0.0.1:2"], &["http://127.0.0.1:2", "http://127.0.0.1:3"])).await,
            "--initial-advertise-peer-urls has http://127.0.0.1:3 but missing from \
             --initial-cluster=m1=http://127.0.0.1:2,m1=http://127.0.0.1:3"
        );
        assert_eq!(
            refusal(&rt, with(&["http://127.0.0.1:2", "http://127.0.0.1:2"], &["http://127.0.0.1:2"; 2])).await,
            "initial cluster m1=http://127.0.0.1:2,m1=http://127.0.0.1:2 has duplicate url"
        );
        // One address in two spellings is accepted.
        let member =
            Member::start(rt.clone(), with(&["http://[::1]:3"], &["http://[0:0:0:0:0:0:0:1]:3"])).await.unwrap();
        member.stop();
        member.stopped().await;
    });
}
