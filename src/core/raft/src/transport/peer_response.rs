//! Reads the responses of peers to requests of this member, and keeps only a bounded part of each.

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use quorate_runtime::clock;

use super::connection::{CallError, Connection};
use super::headers;
use super::peer::Peer;

/// The longest response that is kept. Responses are one line; the rest of a longer one is dropped.
const RESPONSE_BYTES_MAX: usize = 4 << 10;

/// Reads the response to a POST to its end, so that the connection can be used again.
///
/// # Errors
/// The status is not 204, or the response does not arrive in time. If the peer says that this member was removed from
/// the cluster, the [`Inbox`](super::Inbox) is told.
pub async fn check_response(
    peer: &Peer,
    connection: &mut Connection,
    response: http::Response<Incoming>,
) -> Result<(), CallError> {
    let (head, body) = response.into_parts();
    let limit = peer.local().read_limit();
    let reading = clock::timeout(&**peer.rt(), limit, read_text(body));
    let text = connection.drive(reading).await.map_err(|_| CallError::Timeout(limit))??;
    match head.status {
        http::StatusCode::NO_CONTENT => Ok(()),
        status if headers::tells_removal(status, &text) => {
            peer.local().inbox.removed(peer.id());
            Err(CallError::Refused("this member was removed from the cluster".to_owned()))
        }
        http::StatusCode::PRECONDITION_FAILED if text == headers::CLUSTER_ID_MISMATCH => {
            let theirs = headers::text(&head.headers, &headers::CLUSTER_ID).unwrap_or("").to_owned();
            tracing::error!(
                peer = %peer.id(),
                cluster = theirs,
                own_cluster = %peer.local().config.cluster_id,
                "the peer is in another cluster: it was started with other initial settings, or two clusters use its URL"
            );
            Err(CallError::Refused(text))
        }
        status => Err(CallError::Refused(format!("responded with {status}: {text}"))),
    }
}

/// Reads a body as text, up to the limit and without the newline at its end.
pub async fn read_text(mut body: Incoming) -> Result<String, hyper::Error> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            let room = RESPONSE_BYTES_MAX.saturating_sub(bytes.len());
            bytes.extend_from_slice(&data[..data.len().min(room)]);
        }
    }
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.strip_suffix('\n').unwrap_or(&text).to_owned())
}
