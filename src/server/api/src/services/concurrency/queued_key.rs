//! The key of a call that waits in the queue of a lock or an election.
//!
//! If the call fails, its key must go: otherwise the caller would later own the lock, or lead, without knowing it. The
//! key is deleted before the client gets the error, because the client may repeat the call at once with the same key.
//!
//! A member that is stale, or was removed from its cluster, cannot propose. It asks another member for the deletion, at
//! [`LEAVE_PATH`] of the peer port and with the client's token.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use prost::Message as _;
use quorate_http_server::pages::{response, whole_body};
use quorate_member::{Credentials, peer_http};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::v3electionpb::LeaderKey;
use quorate_runtime::tunable;
use quorate_types::Error;
use tonic::{Code, Status};

use super::{KeyEvent, KeyWatcher, delete_if_created_at, is_stopped, key_values, last_before, revision_of};
use crate::body::ApiBody;
use crate::calls::elsewhere::STALE;
use crate::calls::request_body::RequestBody;
use crate::state::Api;

/// The path of the peer port at which a member deletes a key for a removed member. The body is a [`LeaderKey`].
pub const LEAVE_PATH: &str = "/queues/leave";

/// How long one other member may take for the deletion. A removed member stops after a second.
const LEAVE_LIMIT: Duration = Duration::from_millis(500);

/// A key in a queue. It is deleted if the call is cancelled before [`keep`](Self::keep).
pub(super) struct QueuedKey {
    api: Arc<Api>,
    key: Bytes,
    create_revision: i64,
    /// The caller's name, once the call has found another key ahead of this one.
    waiter: Option<String>,
    is_settled: bool,
}

impl QueuedKey {
    pub fn new(api: &Arc<Api>, key: Bytes, create_revision: i64) -> Self {
        Self { api: Arc::clone(api), key, create_revision, waiter: None, is_settled: false }
    }

    /// Waits until no key of the queue is older than this one.
    pub async fn wait_for_turn(&mut self, prefix: &Bytes) -> Result<(), Status> {
        let mut end = self.api.owned_end_of_waiting();
        loop {
            let before = read_queue(&self.api, last_before(prefix, self.create_revision)).await?;
            let Some(ahead) = key_values(&before)?.pop() else { return Ok(()) };
            self.waiter = Some(self.api.caller().await?.username);
            let mut watcher = KeyWatcher::begin(&self.api, ahead.key.into(), revision_of(before.header.as_ref()))?;
            // After a deletion, or after a compaction that may hide one, the loop reads the queue again.
            while let KeyEvent::Put { .. } = watcher.next(&mut end).await? {}
        }
    }

    /// True if the call has found another key ahead of this one.
    pub fn has_waited(&self) -> bool {
        self.waiter.is_some()
    }

    /// Keeps the key in the queue.
    pub fn keep(mut self) {
        self.is_settled = true;
    }

    /// Deletes the key, and waits until that is done or has failed.
    pub async fn leave(mut self) {
        self.is_settled = true;
        // The deletion has a task of its own, so it goes on if the call is cancelled.
        let _ = quorate_runtime::spawn::spawn_with_result(&*self.api.rt, self.deletion()).await;
    }

    fn deletion(&self) -> impl Future<Output = ()> + Send + 'static {
        let (caller, key, rev) = (Arc::clone(&self.api), self.key.clone(), self.create_revision);
        // The token may have expired during the wait. The user's rights still count.
        let api = match self.waiter.clone().filter(|name| !name.is_empty()) {
            Some(name) => caller.with_credentials(Credentials { common_name: Some(name), token: None }),
            None => Arc::clone(&caller),
        };
        async move {
            let status = if api.member.is_stale() {
                Status::unavailable(STALE)
            } else {
                let Err(status) = api.txn(delete_if_created_at(&key, rev)).await else { return };
                status
            };
            if !(is_stopped(&status) && ask_others(&caller, LeaderKey { key, rev, ..Default::default() }).await) {
                // The key is still deleted when its lease ends.
                tracing::warn!(error = %status, "failed to delete the key of a cancelled call");
            }
        }
    }
}

impl Drop for QueuedKey {
    fn drop(&mut self) {
        if !self.is_settled {
            self.api.rt.spawn(Box::pin(self.deletion()));
        }
    }
}

/// Reads keys of a queue. A change of the leader does not cost the caller its place.
pub(super) async fn read_queue(api: &Arc<Api>, request: RangeRequest) -> Result<RangeResponse, Status> {
    loop {
        match Arc::clone(api).range(request.clone()).await {
            Err(status) if status.message() == Error::LeaderChanged.message() => {}
            read => return read,
        }
    }
}

/// Asks the other members in turn to delete `key`. True if one has done it.
async fn ask_others(api: &Api, key: LeaderKey) -> bool {
    let _permit = api.leave_permits.acquire().await;
    let token = api.credentials.token.as_deref().and_then(|token| HeaderValue::from_str(token).ok());
    let headers: HeaderMap = token.map(|token| (AUTHORIZATION, token)).into_iter().collect();
    let body = Bytes::from(key.encode_to_vec());
    let limit = if api.member.is_stale() {
        api.member.config().request_timeout()
    } else {
        tunable!("lock-leave-limit", LEAVE_LIMIT, ms = 20..=1_000)
    };
    let members = api.member.view().members().to_vec();
    for url in members.into_iter().filter(|member| member.id != api.member.id()).flat_map(|member| member.peer_urls) {
        let (method, headers) = (http::Method::POST, headers.clone());
        let response = peer_http::call(&api.rt, &url, method, LEAVE_PATH, headers, body.clone(), limit).await;
        if response.is_ok_and(|(status, ..)| status == StatusCode::NO_CONTENT) {
            return true;
        }
    }
    false
}

/// Responds to a request at [`LEAVE_PATH`].
pub async fn handle_leave(api: Arc<Api>, request: Request<RequestBody>) -> Response<ApiBody> {
    let api = api.for_call(request.headers());
    let body = whole_body::read(request.into_body(), api.message_bytes_max).await;
    let Some(key) = body.ok().and_then(|body| LeaderKey::decode(body).ok()) else {
        return response::error(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };
    let deleted = Arc::clone(&api).txn(delete_if_created_at(&key.key, key.rev)).await;
    api.audit_leave(&key.key, deleted.as_ref().err());
    match deleted {
        Ok(_) => {
            let mut response = Response::new(ApiBody::Empty);
            *response.status_mut() = StatusCode::NO_CONTENT;
            response
        }
        Err(status) if status.code() == Code::Unavailable => {
            response::error(StatusCode::SERVICE_UNAVAILABLE, status.message())
        }
        Err(status) => response::error(StatusCode::FORBIDDEN, status.message()),
    }
}
