//! Reads the messages of a streaming call from the body of its request.
//!
//! The prefix of a message tells its length. If that exceeds the limit, the message is refused before it takes memory.

use std::fmt::Display;
use std::pin::Pin;

use bytes::{Buf, Bytes, BytesMut};
use http_body::Body;
use http_body_util::BodyExt as _;
use tonic::Status;

use super::compression::{Decompression, Encoding};
use super::frame::{PREFIX_BYTES, total_bytes};

/// The most memory that is allocated when a prefix announces a message. More follows as the message arrives.
const RESERVE_BYTES_MAX: usize = 64 << 10;

/// Reads the requests of a streaming call.
pub struct MessageReader<B> {
    body: Pin<Box<B>>,
    encoding: Encoding,
    limit_bytes: usize,
    /// Data that was received and does not form a whole message yet.
    buffer: BytesMut,
    /// The next message, if it is compressed.
    unpacking: Option<Decompression>,
}

impl<B> MessageReader<B>
where
    B: Body<Data = Bytes, Error: Display>,
{
    /// Reads messages of up to `limit_bytes` from `body`.
    pub fn new(body: B, encoding: Encoding, limit_bytes: usize) -> Self {
        Self { body: Box::pin(body), encoding, limit_bytes, buffer: BytesMut::new(), unpacking: None }
    }

    /// The next message without its prefix. `None` after the client's last one. Cancel safe: no data is lost if the
    /// future is dropped.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(unpacking) = &mut self.unpacking {
                let message = unpacking.all(self.limit_bytes).await;
                self.unpacking = None;
                return message.map(Some);
            }
            if let Some((is_packed, total)) = total_bytes(&self.buffer, self.limit_bytes)? {
                if self.buffer.len() >= total {
                    let mut message = self.buffer.split_to(total);
                    message.advance(PREFIX_BYTES);
                    if is_packed {
                        self.unpacking = Some(self.encoding.unpack(message.freeze())?);
                        continue;
                    }
                    return Ok(Some(message.freeze()));
                }
                self.buffer.reserve((total - self.buffer.len()).min(RESERVE_BYTES_MAX));
            }
            let data = next_data(&mut self.body.as_mut()).await;
            match data.map_err(|error| Status::cancelled(format!("the request broke off: {error}")))? {
                Some(data) => self.buffer.extend_from_slice(&data),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::internal("unexpected EOF")),
            }
        }
    }
}

/// The next data of a body, without limits. `None` at its end. The error says why the body broke off.
pub async fn next_data<B>(body: &mut Pin<&mut B>) -> Result<Option<Bytes>, String>
where
    B: Body<Data = Bytes, Error: Display>,
{
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| error.to_string())?;
        if let Ok(data) = frame.into_data()
            && !data.is_empty()
        {
            return Ok(Some(data));
        }
    }
    Ok(None)
}
