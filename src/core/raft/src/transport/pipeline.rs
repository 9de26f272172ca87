//! Sends single messages as HTTP POSTs, while the peer reads no stream of this member that could carry them.
//!
//! `Transport` starts a few tasks ([`WORKERS`]) for each peer. They share one short queue, which `peer` fills. Each
//! task keeps its connection for the next message. Posts may overtake each other, which Raft allows.
//!
//! A worker closes an idle connection before the peer's listener does. Otherwise a message could be written into a
//! connection that the peer is closing, and be lost.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method};
use prost::Message as _;
use quorate_proto::raftpb;
use quorate_runtime::{clock, select, tunable};

use super::connection::{CallError, Connection};
use super::headers::{EtcdVersion, READS_V2, plain_request};
use super::old_form::{PeerProgram, has_old_entry};
use super::peer::Peer;
use super::peer_response::{check_response, read_text};
use super::request_body::RequestBody;
use super::settings::PATH_POST;
use super::url::PeerUrl;

/// How long an idle connection is kept: less than [`PEER_LIMIT_MIN`](super::PEER_LIMIT_MIN), after which the peer's
/// listener closes it.
const IDLE_LIMIT: Duration = Duration::from_secs(4);
/// Posts to one peer that can be under way at once.
pub const WORKERS: usize = 4;

/// Posts messages from the queue of `peer`. Runs until it is dropped.
pub async fn work(peer: Arc<Peer>) {
    let mut kept: Option<Connection> = None;
    loop {
        let mut message = match &mut kept {
            None => peer.pipeline.next().await,
            Some(connection) => {
                let idle = peer.rt().sleep(tunable!("post-idle-limit", IDLE_LIMIT, ms = 100..=4_000));
                select! {
                    biased;
                    message = peer.pipeline.next() => message,
                    () = connection.closed() => {
                        kept = None;
                        continue;
                    }
                    () = idle => {
                        kept = None;
                        continue;
                    }
                }
            }
        };
        match post(&peer, &mut kept, &mut message).await {
            Ok(sent_bytes) => {
                peer.activate();
                peer.count_sent(sent_bytes);
            }
            Err(error) => {
                kept = None;
                peer.on_post_failed("post", "write", error);
                peer.count_send_failure();
                peer.report_unreachable();
            }
        }
    }
}

/// Posts one message on the kept connection. If no usable connection is kept, dials a new connection and keeps it.
async fn post(peer: &Peer, kept: &mut Option<Connection>, message: &mut raftpb::Message) -> Result<usize, CallError> {
    let url = peer.urls.pick().map_err(CallError::Unusable)?;
    let result = async {
        let usable = match kept {
            Some(connection) => *connection.url() == url && connection.ready().await,
            None => false,
        };
        if !usable {
            *kept = None;
        }
        let connection = match kept {
            Some(connection) => connection,
            None => kept.insert(Connection::dial(peer.rt(), url.clone(), peer.local().dial_limit()).await?),
        };
        if has_old_entry(message) {
            program_at(peer, connection, &url).await?.adapt(&mut message.entries);
        }
        let encoded = Bytes::from(message.encode_to_vec());
        let sent_bytes = encoded.len();
        let body = RequestBody::Whole(encoded);
        let request =
            peer.local().with_lineage(peer.local().headers.post(&url, PATH_POST, "application/protobuf", body));
        let response = connection.call(peer.rt(), request, peer.local().read_limit()).await?;
        check_response(peer, connection, response).await?;
        Ok(sent_bytes)
    }
    .await;
    if result.is_err() {
        peer.urls.failed(&url);
    }
    result
}

/// Asks which program is at the other end of `connection`.
async fn program_at(peer: &Peer, connection: &mut Connection, url: &PeerUrl) -> Result<PeerProgram, CallError> {
    let mut request = plain_request(Method::GET, url, "/version", RequestBody::Empty);
    request.headers_mut().insert(READS_V2, HeaderValue::from_static("?"));
    let limit = peer.local().read_limit();
    let (head, body) = connection.call(peer.rt(), request, limit).await?.into_parts();
    let reading = clock::timeout(&**peer.rt(), limit, read_text(body));
    let text = connection.drive(reading).await.map_err(|_| CallError::Timeout(limit))??;
    if head.headers.contains_key(READS_V2) {
        return Ok(PeerProgram::Quorate);
    }
    let page: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let version = page["etcdserver"].as_str().and_then(EtcdVersion::parse);
    version.map(PeerProgram::Etcd).ok_or_else(|| CallError::Refused(format!("it tells no version: {text}")))
}
