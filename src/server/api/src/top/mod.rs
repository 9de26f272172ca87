//! Counts who uses which keys, for `quoratectl top`.
//!
//! Nothing is counted until a *viewer* asks for the page `/debug/top` (`page`). The viewer then gets a `tally` on each
//! reactor for as long as it has asked. A call adds itself to the tallies of its own reactor when it ends. So counting
//! allocates nothing, and only a viewer that comes or goes competes for the lock.
//!
//! `touched` finds the keys of a request, and `prefix` shortens them. `watchers` knows the open watches.

pub(crate) mod page;
pub(crate) mod prefix;
mod standing;
pub(crate) mod tally;
pub(crate) mod touched;
pub(crate) mod viewers;
pub(crate) mod watchers;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::PREFIX_BYTES;

use self::tally::{Counts, KeyText};
use self::viewers::Usage;
use crate::calls::messages::Messages;
use crate::state::{Api, ClientAddress};

impl Api {
    /// Counts a use of `keys` by the caller, if a viewer is present.
    pub(crate) fn count(&self, remote: &ClientAddress, operation: &'static str, keys: Option<&[u8]>, counts: Counts) {
        if self.top.is_viewed() {
            self.top.add(&Usage { operation, keys, client: viewers::client(remote), user: self.user_name() }, counts);
        }
    }

    /// Counts a unary call that has ended, if a viewer is present. `request` is its encoded request.
    pub(crate) fn count_call(
        &self,
        remote: &ClientAddress,
        method: Method,
        request: &[u8],
        sent: usize,
        took: Duration,
    ) {
        if self.top.is_viewed() {
            let (operation, keys) = touched::by(method, request);
            // These calls wait for other clients, not for this member.
            let took = if matches!(method, Method::Lock | Method::Campaign) { Duration::ZERO } else { took };
            self.count(remote, operation, keys, Counts::call(request.len(), sent, took));
        }
    }

    /// Counts a call with many responses: the call with the first one, and the bytes as they are sent.
    pub(crate) fn count_stream(
        self: Arc<Self>,
        remote: ClientAddress,
        method: Method,
        request: &[u8],
        messages: Messages,
    ) -> Messages {
        let (operation, keys) = touched::by(method, request);
        let (keys, mut uncounted) = (keys.map(KeyText::cut), Counts::call(request.len(), 0, Duration::ZERO));
        // The other streams mainly wait.
        let mut since = (method == Method::RangeStream).then(|| self.rt.mono_now());
        Box::pin(messages.inspect(move |chunk| {
            let mut counts = std::mem::take(&mut uncounted);
            if let Ok(chunk) = chunk {
                counts.sent_bytes = (chunk.data.len() as u64).saturating_sub(chunk.messages * PREFIX_BYTES as u64);
            }
            if let Some(since) = &mut since {
                let now = self.rt.mono_now();
                counts.nanos = now.as_nanos().saturating_sub(std::mem::replace(since, now).as_nanos());
            }
            self.count(&remote, operation, keys.as_deref(), counts);
        }))
    }
}
