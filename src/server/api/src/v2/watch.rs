//! The response to a request that waits for changes: one event per line.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use quorate_runtime::select;
use quorate_store::v2::V2Watcher;

use super::auth::access::Viewer;
use super::json;
use super::path::KEYS;
use crate::body::Lines;
use crate::state::Api;
use crate::top::watchers::{RecordedStream, Watched};

/// The name of such requests in `quoratectl top`.
pub const OPERATION: &str = "v2 watch";

/// Records a watch of `key` for `quoratectl top`, as a stream with one watch.
pub fn record(api: &Api, key: &str, client: Option<SocketAddr>, user: &str) -> RecordedStream {
    let record = api.watchers.open(OPERATION, client);
    record.watches().insert(0, Watched::new(key.as_bytes()), user.as_bytes());
    record
}

/// The events of `watcher`: only the first one, or all if `is_stream`. Ends early if this server stops or is stale, if the
/// viewer has lost the right to the key, or if the client reads too slowly and the store drops the watcher.
pub fn lines(api: &Api, viewer: Viewer, watcher: V2Watcher, is_stream: bool, record: RecordedStream) -> Lines {
    let api = api.with_credentials(api.credentials.clone());
    let viewer = Arc::new(viewer);
    let next = move |watcher: Option<(V2Watcher, RecordedStream)>| {
        let (api, viewer) = (Arc::clone(&api), Arc::clone(&viewer));
        async move {
            let (mut watcher, record) = watcher?;
            let event = select! {
                biased;
                event = watcher.next() => event?,
                _ = api.end_of_waiting() => return None,
            };
            if !viewer.may_still_read(&api).await {
                return None;
            }
            let line = Bytes::from(json::event(&event, KEYS));
            if api.top.is_viewed() {
                record.watches().sent(0, 1, line.len());
            }
            Some((line, is_stream.then_some((watcher, record))))
        }
    };
    Box::pin(stream::unfold(Some((watcher, record)), next))
}
