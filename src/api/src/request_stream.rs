//! Receives, counts and decodes the requests of a streaming call, one after the other.
//!
//! `call` makes the stream, and the handlers in `watch`, `lease` and `reflection` read it.

use std::fmt::Display;

use bytes::Bytes;
use http_body::Body;
use prost::Message;
use tonic::Status;

use crate::grpc::frame;
use crate::grpc::receive::MessageReader;
use crate::metrics::ReceivedCounter;

/// The requests of a streaming call.
pub struct RequestStream<B> {
    pub requests: MessageReader<B>,
    pub counter: ReceivedCounter,
}

impl<B> RequestStream<B>
where
    B: Body<Data = Bytes, Error: Display>,
{
    /// The next request. `None` after the client's last one.
    pub async fn next<Q: Message + Default>(&mut self) -> Result<Option<Q>, Status> {
        let Some(message) = self.requests.next().await? else { return Ok(None) };
        self.counter.add(message.len());
        frame::decode(message).map(Some)
    }
}
