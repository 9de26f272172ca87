//! Receives, counts and decodes the requests of a streaming call, one after the other.
//!
//! `call` makes the stream, and the handlers in `watch`, `lease` and `reflection` read it.

use prost::Message;
use quorate_http_server::grpc::frame;
use quorate_http_server::grpc::reader::MessageReader;
use tonic::Status;

use crate::calls::request_body::RequestBody;
use crate::metrics::ReceivedCounter;
use crate::state::ClientAddress;

/// The requests of a streaming call.
pub struct RequestStream {
    pub requests: MessageReader<RequestBody>,
    pub counter: ReceivedCounter,
    pub remote: ClientAddress,
    /// True if the client is known to continue on a new call when this one ends.
    pub is_resumed: bool,
}

impl RequestStream {
    /// The next request. `None` after the client's last one.
    pub async fn next<Q: Message + Default + 'static>(&mut self) -> Result<Option<Q>, Status> {
        let Some(message) = self.requests.next().await? else { return Ok(None) };
        self.counter.add(message.len());
        frame::decode(message).map(Some)
    }
}
