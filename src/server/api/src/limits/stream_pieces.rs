//! Limits the memory that streams hold for clients that do not read.
//!
//! A stream has no deadline, and there is no limit on the number of streams. So what a stream has ready to send counts
//! in a memory budget if it is large, and leaves in pieces (`large_response`). [`Pieces`] does that for the messages
//! that a handler has ready. [`BodyInPieces`] does it for a body that makes them large again by compression or as JSON.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame};
use prost::Message;
use quorate_http_server::grpc::respond::trailers_of;
use tonic::Status;

use crate::body::ApiBody;
use crate::calls::messages::Chunk;
use crate::grpc::parts::{self, Part};
use crate::limits::large_response::{Content, LargeResponse};
use crate::limits::memory_budget::{MemoryBudget, Reserved};
use crate::limits::unread::Listed;

/// Messages that are ready to send. An error says that the rest was dropped, and must end the call.
pub enum Pieces {
    /// Too few bytes to count.
    Small(VecDeque<Chunk>),
    /// The first piece counts all `messages`.
    Large { response: LargeResponse, messages: u64 },
}

impl Default for Pieces {
    fn default() -> Self {
        Self::Small(VecDeque::new())
    }
}

impl Pieces {
    /// Messages that cannot wait for memory, such as events.
    pub fn of_stream(budget: &MemoryBudget, chunks: VecDeque<Chunk>) -> Self {
        if budget.is_small(chunks.iter().map(|chunk| chunk.data.len()).sum()) {
            return Self::Small(chunks);
        }
        let messages = chunks.iter().map(|chunk| chunk.messages).sum();
        let data: VecDeque<Bytes> = chunks.into_iter().map(|chunk| chunk.data).collect();
        Self::Large { response: LargeResponse::of_stream(budget, data.into()), messages }
    }

    /// So many `messages` that cannot wait for memory, and lack the listed rows.
    pub async fn of_listed(
        budget: &MemoryBudget,
        messages: u64,
        parts: VecDeque<Part>,
        listed: Listed,
    ) -> Result<Self, Status> {
        let content = Content::of(budget, parts, Some(listed)).await?;
        Ok(Self::Large { response: LargeResponse::of_stream(budget, content), messages })
    }

    /// One message, whose listed rows are read now within its reservation.
    pub async fn of_read<M: Message + 'static>(budget: &MemoryBudget, mut read: Reserved<M>) -> Result<Self, Status> {
        let (content, reservation) = match read.listed.take() {
            Some(listed) => {
                let parts = parts::encode(read.response, Some(&listed.rows))?.parts;
                (Content::whole(budget, parts, *listed).await?, read.reservation)
            }
            None => match budget.encode(read)? {
                (data, _) if budget.is_small(data.len()) => {
                    return Ok(Self::Small([Chunk { data, messages: 1 }].into()));
                }
                (data, reservation) => (VecDeque::from([data]).into(), reservation),
            },
        };
        Ok(Self::Large { response: LargeResponse::new(budget, content, reservation), messages: 1 })
    }

    /// The next piece. `None` after the last one.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Chunk, Status>>> {
        match self {
            Self::Small(chunks) => Poll::Ready(chunks.pop_front().map(Ok)),
            Self::Large { response, messages } => {
                response.poll_next(context).map_ok(|data| Chunk { data, messages: std::mem::take(messages) })
            }
        }
    }
}

/// A streaming body whose large frames are sent in pieces. If the rest of a frame is dropped, a gRPC call ends with an
/// error, and plain HTTP ends in the middle of a line.
pub struct BodyInPieces {
    budget: MemoryBudget,
    body: ApiBody,
    frame: Option<LargeResponse>,
}

impl BodyInPieces {
    /// Wraps `body`, which is a stream of messages or of lines.
    pub fn of(budget: &MemoryBudget, body: ApiBody) -> ApiBody {
        match body {
            ApiBody::Empty => body,
            body => ApiBody::InPieces(Box::new(Self { budget: budget.clone(), body, frame: None })),
        }
    }

    /// The next frame.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        loop {
            if let Some(frame) = &mut self.frame
                && let Some(piece) = ready!(frame.poll_next(context))
            {
                let failure = match piece {
                    Ok(piece) => return Poll::Ready(Some(Frame::data(piece))),
                    Err(failure) => failure,
                };
                self.frame = None;
                let is_grpc = !matches!(std::mem::take(&mut self.body), ApiBody::Lines(_));
                return Poll::Ready(is_grpc.then(|| Frame::trailers(trailers_of(&failure))));
            }
            self.frame = None;
            let Some(Ok(frame)) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            match frame.into_data() {
                Ok(data) if self.budget.is_small(data.len()) => return Poll::Ready(Some(Frame::data(data))),
                Ok(data) => self.frame = Some(LargeResponse::of_stream(&self.budget, VecDeque::from([data]).into())),
                Err(trailers) => return Poll::Ready(Some(trailers)),
            }
        }
    }
}
