//! A member for these tests: a listener, a transport, and a record of what the transport has reported.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use quorate_http::{HyperStream, Timer, WriteLimit};
use quorate_proto::raftpb::{self, MessageType};
use quorate_raft::transport::{
    Full as QueueFull, Inbox, PEER_LIMIT_MIN, ReceivedSnapshot, SnapshotBody, SnapshotWay, Transport, TransportConfig,
    TransportLimits,
};
use quorate_runtime::clock::timeout;
use quorate_runtime::net::{Address, BoxStream, ListenOptions, Listener};
use quorate_runtime::sync::{Notify, watch};
use quorate_runtime::{BoxFuture, Rt, select};
use quorate_types::{ClusterId, MemberId};

/// Longer than anything here takes.
pub const PATIENCE: Duration = Duration::from_secs(20);
pub const CLUSTER: ClusterId = ClusterId(0x2d02_5cca_6233_67cb);

/// What the transport has reported to the member.
#[derive(Default)]
pub struct Reports {
    pub messages: Vec<raftpb::Message>,
    pub snapshots: Vec<ReceivedSnapshot>,
    pub unreachable: Vec<MemberId>,
    pub sent: Vec<(MemberId, bool)>,
    pub transfers_begun: Vec<(SnapshotWay, MemberId)>,
    pub transfers_ended: Vec<(SnapshotWay, MemberId, bool)>,
    pub removed_by: Vec<MemberId>,
    pub probed: Vec<(MemberId, Duration)>,
}

#[derive(Default)]
pub struct RecordingInbox {
    pub told: Mutex<Reports>,
    pub changed: Notify,
    pub removed: Mutex<BTreeSet<MemberId>>,
    pub is_full: std::sync::atomic::AtomicBool,
    pub has_v2_keys: std::sync::atomic::AtomicBool,
    /// True while another snapshot is being installed. A sender then waits until that has ended, and is refused.
    pub is_busy: watch::Sender<bool>,
}

impl RecordingInbox {
    pub fn tell(&self, change: impl FnOnce(&mut Reports)) {
        change(&mut self.told.lock().unwrap());
        self.changed.notify_waiters();
    }
}

impl Inbox for RecordingInbox {
    fn deliver(&self, message: raftpb::Message) -> Result<(), QueueFull> {
        if self.is_full.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(QueueFull);
        }
        self.tell(|told| told.messages.push(message));
        Ok(())
    }

    fn has_v2_keys(&self) -> bool {
        self.has_v2_keys.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn ready_for_snapshot(&self) -> BoxFuture<'static, Result<(), String>> {
        let mut is_busy = self.is_busy.subscribe();
        Box::pin(async move {
            if !*is_busy.borrow_and_update() {
                return Ok(());
            }
            is_busy.changed().await.expect("the member lives");
            Err("it was busy".to_owned())
        })
    }

    fn deliver_snapshot(&self, received: ReceivedSnapshot) -> BoxFuture<'static, Result<(), String>> {
        self.tell(|told| told.snapshots.push(received));
        Box::pin(async { Ok(()) })
    }

    fn unreachable(&self, peer: MemberId) {
        self.tell(|told| told.unreachable.push(peer));
    }

    fn snapshot_sent(&self, peer: MemberId, ok: bool) {
        self.tell(|told| told.sent.push((peer, ok)));
    }

    fn transfer_begins(&self, way: SnapshotWay, peer: MemberId) {
        self.tell(|told| told.transfers_begun.push((way, peer)));
    }

    fn transfer_ends(&self, way: SnapshotWay, peer: MemberId, arrived: bool, _took: Duration) {
        self.tell(|told| told.transfers_ended.push((way, peer, arrived)));
    }

    fn removed(&self, by: MemberId) {
        self.tell(|told| told.removed_by.push(by));
    }

    fn probed(&self, peer: MemberId, smoothed: Duration) {
        self.tell(|told| told.probed.push((peer, smoothed)));
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.removed.lock().unwrap().contains(&id)
    }
}

/// A listener, a transport, and a record of what the transport has reported.
pub struct TestMember {
    pub rt: Rt,
    pub id: MemberId,
    pub url: String,
    pub recorder: Arc<RecordingInbox>,
    pub transport: Arc<Transport>,
    pub dir: tempfile::TempDir,
    /// When this is dropped, the listener closes and its connections are cut.
    pub serving: Option<watch::Sender<()>>,
}

impl TestMember {
    pub async fn start(rt: &Rt, id: u64) -> TestMember {
        Self::start_in(rt, id, CLUSTER).await
    }

    pub async fn start_in(rt: &Rt, id: u64, cluster_id: ClusterId) -> TestMember {
        Self::start_with(rt, id, cluster_id, TransportLimits::default()).await
    }

    pub async fn start_with(rt: &Rt, id: u64, cluster_id: ClusterId, limits: TransportLimits) -> TestMember {
        let id = MemberId(id);
        let dir = tempfile::tempdir().unwrap();
        let listener = listen(rt).await;
        let url = format!("http://{}", listener.local_address());
        drop(listener);
        let recorder = Arc::new(RecordingInbox::default());
        let config = TransportConfig {
            id,
            cluster_id,
            peer_urls: vec![url.clone()],
            server_version: "3.7.1",
            election_timeout: Duration::from_secs(1),
            snapshot_dir: dir.path().join("snap"),
            limits,
        };
        let transport = Transport::new(rt.clone(), config, recorder.clone());
        let mut member = TestMember { rt: rt.clone(), id, url, recorder, transport, dir, serving: None };
        member.serve().await;
        member
    }

    /// Listens at the member's address, for the first time or again.
    pub async fn serve(&mut self) {
        let address = Address::Tcp(self.url.strip_prefix("http://").unwrap().parse().unwrap());
        let mut listener = self.rt.listen(address, ListenOptions::default()).await.unwrap();
        let (serving, serves) = watch::channel(());
        self.serving = Some(serving);
        let (rt, transport) = (self.rt.clone(), self.transport.clone());
        self.rt.spawn(Box::pin(async move {
            let mut ends = serves.clone();
            loop {
                let incoming = select! {
                    _ = ends.changed() => return,
                    incoming = listener.accept() => incoming.unwrap(),
                };
                let stream = incoming.into_stream().unwrap();
                rt.spawn(Box::pin(serve_connection(rt.clone(), stream, transport.clone(), serves.clone())));
            }
        }));
    }

    pub fn knows(&self, other: &TestMember) {
        self.transport.add_peer(other.id, vec![other.url.clone()]);
    }

    /// Waits until `wanted` finds something in what the transport has reported.
    pub async fn until<T>(&self, what: &str, mut wanted: impl FnMut(&mut Reports) -> Option<T>) -> T {
        let waiting = async {
            loop {
                let changed = self.recorder.changed.notified();
                let mut changed = std::pin::pin!(changed);
                changed.as_mut().enable();
                if let Some(found) = wanted(&mut self.recorder.told.lock().unwrap()) {
                    return found;
                }
                changed.await;
            }
        };
        timeout(&*self.rt, PATIENCE, waiting).await.unwrap_or_else(|_| panic!("{} was never told: {what}", self.id))
    }

    /// Waits until `peer` reads both streams of this member.
    pub async fn until_read_by(&self, peer: &TestMember) {
        self.until_status(|status| status.get(&peer.id).is_some_and(|peer| peer.reads_messages && peer.reads_appends))
            .await;
    }

    pub async fn until_status(
        &self,
        wanted: impl Fn(&std::collections::BTreeMap<MemberId, quorate_raft::transport::PeerStatus>) -> bool,
    ) {
        let waiting = async {
            while !wanted(&self.transport.status()) {
                self.rt.sleep(Duration::from_millis(5)).await;
            }
        };
        let result = timeout(&*self.rt, PATIENCE, waiting).await;
        assert!(result.is_ok(), "{} has {:?}", self.id, self.transport.status());
    }

    pub fn told<T>(&self, look: impl FnOnce(&Reports) -> T) -> T {
        look(&self.recorder.told.lock().unwrap())
    }
}

pub async fn serve_connection(rt: Rt, stream: BoxStream, transport: Arc<Transport>, mut ends: watch::Receiver<()>) {
    let service = service_fn(move |request: Request<Incoming>| {
        let transport = transport.clone();
        async move { Ok::<_, std::convert::Infallible>(transport.handle(request).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(Timer::new(rt.clone()))
        .header_read_timeout(PEER_LIMIT_MIN)
        .auto_date_header(false)
        .serve_connection(HyperStream::new(WriteLimit::new(rt, stream, PEER_LIMIT_MIN)), service);
    select! {
        _ = connection => {}
        _ = ends.changed() => {}
    }
}

pub fn heartbeat(from: &TestMember, to: &TestMember, commit: u64) -> raftpb::Message {
    raftpb::Message {
        r#type: Some(MessageType::MsgHeartbeat as i32),
        from: Some(from.id.0),
        to: Some(to.id.0),
        term: Some(2),
        commit: Some(commit),
        ..Default::default()
    }
}

pub fn append(from: &TestMember, to: &TestMember, index: u64, data: &Bytes) -> raftpb::Message {
    let entry = raftpb::Entry { r#type: None, term: Some(2), index: Some(index + 1), data: Some(data.clone()) };
    raftpb::Message {
        r#type: Some(MessageType::MsgApp as i32),
        log_term: Some(2),
        index: Some(index),
        entries: vec![entry],
        ..heartbeat(from, to, index)
    }
}

pub fn snapshot(from: &TestMember, to: &TestMember, index: u64) -> raftpb::Message {
    let conf_state = raftpb::ConfState { voters: vec![from.id.0, to.id.0], ..Default::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: Some(index), term: Some(2) };
    raftpb::Message {
        r#type: Some(MessageType::MsgSnap as i32),
        commit: None,
        snapshot: Some(raftpb::Snapshot { data: Some(Bytes::from_static(b"{}")), metadata: Some(metadata) }),
        ..heartbeat(from, to, 0)
    }
}

pub async fn pair(rt: &Rt) -> (TestMember, TestMember) {
    let (one, two) = (TestMember::start(rt, 1).await, TestMember::start(rt, 0xabc).await);
    one.knows(&two);
    two.knows(&one);
    one.until_read_by(&two).await;
    two.until_read_by(&one).await;
    (one, two)
}

/// Listens on a free port.
pub async fn listen(rt: &Rt) -> Box<dyn Listener> {
    rt.listen(Address::Tcp("127.0.0.1:0".parse().unwrap()), ListenOptions::default()).await.unwrap()
}

/// A request as etcd 3.7 sends it. Tests change parts of it.
pub fn request(
    method: Method,
    path: &str,
    from: &TestMember,
    to: &TestMember,
    body: impl Into<Bytes>,
) -> Request<Full<Bytes>> {
    Request::builder()
        .method(method)
        .uri(path)
        .header("Host", "peer")
        .header("X-Server-From", from.id.to_string())
        .header("X-Server-Version", "3.7.1")
        .header("X-Min-Cluster-Version", "3.0.0")
        .header("X-Etcd-Cluster-Id", CLUSTER.to_string())
        .header("X-Peerurls", &from.url)
        .header("X-Raft-To", to.id.to_string())
        .body(Full::new(body.into()))
        .unwrap()
}

pub async fn dial(rt: &Rt, to: &TestMember) -> BoxStream {
    rt.connect(Address::Tcp(to.url.strip_prefix("http://").unwrap().parse().unwrap())).await.unwrap()
}

pub async fn ask(rt: &Rt, to: &TestMember, request: Request<Full<Bytes>>) -> Response<Incoming> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(HyperStream::new(dial(rt, to).await)).await.unwrap();
    rt.spawn(Box::pin(async move {
        let _ = connection.await;
    }));
    let response = timeout(&**rt, PATIENCE, sender.send_request(request)).await.unwrap().unwrap();
    // The connection lives as long as its sender.
    let (head, body) = response.into_parts();
    let rt = rt.clone();
    let held = rt.clone();
    rt.spawn(Box::pin(async move {
        held.sleep(PATIENCE).await;
        drop(sender);
    }));
    Response::from_parts(head, body)
}

pub async fn text(response: Response<Incoming>) -> (StatusCode, HeaderMap, String) {
    let (head, body) = response.into_parts();
    let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
    (head.status, head.headers, text)
}

/// A snapshot's body in pieces. `None` stands for a read error.
pub struct Chunks(pub Vec<Option<Bytes>>);

impl SnapshotBody for Chunks {
    fn len_bytes(&self) -> u64 {
        self.0.iter().flatten().map(|chunk| chunk.len() as u64).sum()
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        match self.0.is_empty() {
            true => Ok(None),
            false => self.0.remove(0).map(Some).ok_or_else(|| io::Error::other("the disk is gone")),
        }
    }
}
