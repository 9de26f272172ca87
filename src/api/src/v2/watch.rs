//! The response to a request that waits for changes: one event per line.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use quorate_member::V2Watcher;
use quorate_runtime::select;

use super::auth::access::Viewer;
use super::json;
use super::path::KEYS;
use crate::body::Lines;
use crate::state::Api;

/// The events of `watcher`: only the first one, or all if `is_stream`. Ends early if this server stops, if the
/// viewer has lost the right to the key, or if the client reads too slowly and the store drops the watcher.
pub fn lines(api: &Api, viewer: Viewer, watcher: V2Watcher, is_stream: bool) -> Lines {
    let api = api.with_credentials(api.credentials.clone());
    let viewer = Arc::new(viewer);
    let next = move |watcher: Option<V2Watcher>| {
        let (api, viewer) = (Arc::clone(&api), Arc::clone(&viewer));
        async move {
            let mut watcher = watcher?;
            let event = select! {
                biased;
                event = watcher.next() => event?,
                () = api.stopped() => return None,
            };
            if !viewer.may_still_read(&api).await {
                return None;
            }
            let line = Bytes::from(json::event(&event, KEYS));
            Some((line, is_stream.then_some(watcher)))
        }
    };
    Box::pin(stream::unfold(Some(watcher), next))
}
