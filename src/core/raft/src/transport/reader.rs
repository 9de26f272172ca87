//! Reads one stream of a peer.
//!
//! `Transport` starts two reading tasks for each other member, one for each stream. A task dials, reads until the
//! stream ends, and dials again, mostly after [`REDIAL_INTERVAL`]. A stream that brings nothing for the read limit (5
//! s by default), not even a link heartbeat, counts as dead. The stream also ends if its bytes cannot be decoded.
//!
//! Raft never repeats a proposal that a follower has passed on. So a dead stream is still read for proposals, for as long
//! again: they arrive if the network heals while their callers wait.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use quorate_proto::raftpb::MessageType;
use quorate_runtime::clock::timeout;
use quorate_runtime::sync::mpsc;
use quorate_runtime::tunable;

use super::codec::{CodecError, Decoder, Frame, StreamKind};
use super::connection::{CallError, Connection};
use super::headers;
use super::peer::Peer;
use super::peer_response::read_text;
use super::settings::PATH_STREAM;
use super::wait_limit::WaitLimit;

/// The shortest time between the starts of two dials of one stream.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);

/// The time until the second dial after a stream has ended. A process that dies may close its listener last, so that the
/// first dial is not refused yet.
const SECOND_DIAL_AFTER: Duration = Duration::from_millis(10);

/// Why a stream could not be opened.
enum OpenStreamError {
    /// The peer's release does not serve such streams. The peer may still be alive.
    Unsupported,
    /// The peer belongs to the cluster with this id.
    OtherCluster(String),
    Failed(CallError),
}

impl<E: Into<CallError>> From<E> for OpenStreamError {
    fn from(error: E) -> Self {
        OpenStreamError::Failed(error.into())
    }
}

/// Why a stream has ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("the peer closed it")]
    Closed,
    #[error("nothing came for {0:?}")]
    Silent(Duration),
    #[error("the connection broke: {0}")]
    Broken(#[from] hyper::Error),
    #[error("a message of the stream cannot be decoded: {0}")]
    Unreadable(#[from] CodecError),
}

/// An open stream.
struct Frames {
    body: Incoming,
    decoder: Decoder,
    is_dead: bool,
}

/// Reads one stream of `peer`. Runs until it is dropped.
pub async fn read(peer: Arc<Peer>, kind: StreamKind) {
    let (to_dead, mut dead) = mpsc::channel::<(Connection, Frames)>(1);
    let late_proposals = async {
        while let Some((mut connection, mut frames)) = dead.recv().await {
            let reading = connection.drive(read_frames(&peer, kind, &mut frames));
            _ = timeout(&**peer.rt(), peer.local().read_limit(), reading).await;
        }
    };
    quorate_runtime::join!(dial_and_read(&peer, kind, to_dead), late_proposals);
}

async fn dial_and_read(peer: &Peer, kind: StreamKind, to_dead: mpsc::Sender<(Connection, Frames)>) {
    // A failure is logged once, not with each dial, which would be ten times a second.
    let mut last_failure = String::new();
    // A wrong URL is refused too, so a refusal counts only after a stream that has worked.
    let mut has_worked = false;
    loop {
        let (started, mut interval) =
            (peer.rt().mono_now(), tunable!("redial-interval", REDIAL_INTERVAL, ms = 30..=200));
        match dial(peer, kind).await {
            Ok((mut connection, body)) => {
                peer.activate();
                last_failure.clear();
                has_worked = true;
                let (stream_reader_type, local_member_id, remote_peer_id) =
                    (kind.log_name(), peer.local().config.id, peer.id());
                tracing::info!(
                    stream_reader_type,
                    %local_member_id,
                    %remote_peer_id,
                    "established TCP streaming connection with remote peer"
                );
                let decoder = Decoder::new(kind, local_member_id, remote_peer_id, peer.local().config.limits.codec);
                let mut frames = Frames { body, decoder, is_dead: false };
                let ended = connection.drive(read_frames(peer, kind, &mut frames)).await;
                if matches!((&ended, kind), (StreamEnd::Silent(_), StreamKind::Message)) {
                    _ = to_dead.try_send((connection, Frames { is_dead: true, ..frames }));
                }
                tracing::warn!(
                    stream_reader_type,
                    %local_member_id,
                    %remote_peer_id,
                    error = %ended,
                    "lost TCP streaming connection with remote peer"
                );
                if !matches!(ended, StreamEnd::Closed) {
                    peer.deactivate(kind.name(), "read", ended);
                }
            }
            Err(failure) => {
                let text = match failure {
                    OpenStreamError::Unsupported => "the peer's version does not serve such streams".to_owned(),
                    OpenStreamError::OtherCluster(theirs) => {
                        let text = format!("its cluster is {theirs}, ours is {}", peer.local().config.cluster_id);
                        peer.deactivate(kind.name(), "dial", headers::CLUSTER_ID_MISMATCH);
                        if text != last_failure {
                            log_other_cluster(peer, &theirs);
                        }
                        text
                    }
                    OpenStreamError::Failed(error) => {
                        if finds_no_listener(&error) && std::mem::take(&mut has_worked) {
                            peer.local().inbox.gone(peer.id());
                        }
                        let text = error.to_string();
                        peer.deactivate(kind.name(), "dial", error);
                        text
                    }
                };
                if has_worked && last_failure.is_empty() {
                    interval = tunable!("second-dial-delay", SECOND_DIAL_AFTER, ms = 1..=30);
                }
                if text != last_failure {
                    let stream = kind.name();
                    tracing::warn!(peer = %peer.id(), stream, reason = text, "cannot read the peer's stream; trying again");
                    last_failure = text;
                }
            }
        }
        peer.rt().sleep_until(started + interval).await;
    }
}

fn finds_no_listener(error: &CallError) -> bool {
    matches!(error, CallError::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused)
}

fn log_other_cluster(peer: &Peer, theirs: &str) {
    let config = &peer.local().config;
    tracing::warn!(
        remote_peer_id = %peer.id(),
        remote_peer_cluster_id = theirs,
        local_member_id = %config.id,
        local_member_cluster_id = %config.cluster_id,
        error = headers::CLUSTER_ID_MISMATCH,
        advice = "in a new cluster, give all members the same --initial-cluster and --initial-cluster-token",
        "request sent was ignored by remote peer due to cluster ID mismatch"
    );
}

async fn dial(peer: &Peer, kind: StreamKind) -> Result<(Connection, Incoming), OpenStreamError> {
    let url = peer.urls.pick().map_err(CallError::Unusable)?;
    let result = async {
        let local = peer.local();
        let mut connection = Connection::dial(peer.rt(), url.clone(), local.dial_limit()).await?;
        let path = format!("{PATH_STREAM}/{}/{}", kind.name(), local.config.id);
        let request = local.with_lineage(local.headers.stream_request(&url, &path, peer.id()));
        let response = connection.call(peer.rt(), request, local.read_limit()).await?;
        let (head, body) = response.into_parts();
        if !headers::supports_streams(&head.headers, local.config.server_version) {
            return Err(OpenStreamError::Unsupported);
        }
        match head.status {
            StatusCode::OK => Ok((connection, body)),
            StatusCode::NOT_FOUND => {
                Err(CallError::Refused("the peer does not know this member yet".to_owned()).into())
            }
            status => {
                let text = connection.drive(timeout(&**peer.rt(), local.read_limit(), read_text(body))).await;
                let text = text.map_err(|_| CallError::Timeout(local.read_limit()))?.map_err(CallError::from)?;
                if headers::tells_removal(status, &text) {
                    local.inbox.removed(peer.id());
                    return Err(CallError::Refused("this member was removed from the cluster".to_owned()).into());
                }
                if text == headers::CLUSTER_ID_MISMATCH {
                    let theirs = headers::text(&head.headers, &headers::CLUSTER_ID).unwrap_or("");
                    return Err(OpenStreamError::OtherCluster(theirs.to_owned()));
                }
                Err(CallError::Refused(format!("the peer responded with {status}: {text}")).into())
            }
        }
    }
    .await;
    if result.is_err() {
        peer.urls.failed(&url);
    }
    result
}

async fn read_frames(peer: &Peer, kind: StreamKind, frames: &mut Frames) -> StreamEnd {
    let (local, Frames { body, decoder, is_dead }) = (peer.local(), frames);
    let mut wait_limit = WaitLimit::new(peer.rt().clone(), local.read_limit());
    let mut dropping = false;
    loop {
        let data = match wait_limit.wait(body.frame()).await {
            Err(_) => return StreamEnd::Silent(wait_limit.limit()),
            Ok(None) => return decoder.finish().map_or_else(StreamEnd::from, |()| StreamEnd::Closed),
            Ok(Some(Err(error))) => return error.into(),
            Ok(Some(Ok(frame))) => match frame.into_data() {
                Ok(data) => data,
                Err(_trailers) => continue,
            },
        };
        peer.count_received(data.len());
        decoder.push(data);
        loop {
            let message = match decoder.next_frame() {
                Err(error) => return error.into(),
                Ok(None) => break,
                Ok(Some(Frame::LinkHeartbeat)) => continue,
                Ok(Some(Frame::Message(message))) if *is_dead && message.r#type() != MessageType::MsgProp => continue,
                Ok(Some(Frame::Message(message))) => message,
            };
            let delivered = local.deliver(message);
            if let Err(reason) = delivered {
                peer.count_receive_failure();
                if !dropping {
                    tracing::warn!(peer = %peer.id(), stream = kind.name(), reason, "messages from the peer are dropped");
                }
            }
            dropping = delivered.is_err();
        }
    }
}
