//! The responses of a streaming call: a stream of encoded messages. It ends early if the deadline passes or the leader
//! is lost.
//!
//! Streaming handlers return such a stream, `call` wraps it in these two checks, and `body` sends it.

use std::pin::Pin;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use prost::Message;
use quorate_http_server::grpc::{self, frame};
use quorate_runtime::select;
use quorate_types::Error;
use tonic::Status;

use crate::calls::deadline::{Deadline, time_is_over};
use crate::calls::leader_watch::LeaderLost;

/// The encoded responses of a streaming call. An error ends the call.
pub type Messages = Pin<Box<dyn Stream<Item = Result<Chunk, Status>> + Send>>;

/// A part of the responses: one or several messages with their gRPC prefixes, or a piece of a large message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The bytes that are sent.
    pub data: Bytes,
    /// How many messages begin in these bytes.
    pub messages: u64,
}

impl Chunk {
    /// Encodes one whole message.
    pub fn encode(message: &impl Message) -> Result<Self, Status> {
        Ok(Self { data: frame::encode(message)?, messages: 1 })
    }
}

/// Passes `messages` on, and ends with an error when `deadline` passes.
pub fn until_deadline(deadline: Option<Deadline>, messages: Messages) -> Messages {
    let Some(deadline) = deadline else { return messages };
    let over = Box::pin(async move { deadline.over().await });
    Box::pin(stream::try_unfold((messages, over), |(mut messages, mut over)| async move {
        select! {
            biased;
            () = &mut over => Err(time_is_over()),
            chunk = messages.next() => Ok(chunk.transpose()?.map(|chunk| (chunk, (messages, over)))),
        }
    }))
}

/// Passes `messages` on, and ends with an error when the leader is lost.
pub fn until_leader_lost(messages: Messages, leader_lost: LeaderLost) -> Messages {
    Box::pin(stream::try_unfold((messages, leader_lost), |(mut messages, mut leader_lost)| async move {
        select! {
            biased;
            () = leader_lost.told() => Err(grpc::status(Error::NoLeader)),
            chunk = messages.next() => Ok(chunk.transpose()?.map(|chunk| (chunk, (messages, leader_lost)))),
        }
    }))
}
