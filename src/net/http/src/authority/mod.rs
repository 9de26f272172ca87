//! Lets a server accept clients that send an invalid `:authority`, as etcd's server does.
//!
//! [`AuthorityFilter`] lies between a connection's stream and the HTTP parser, which would refuse such a client. The
//! filter follows the incoming frames ([`FrameWalker`](crate::frames::FrameWalker)) and replaces invalid authorities in
//! their header blocks ([`BlockWalker`](crate::header_block::BlockWalker), whose module says which ones and why).
//! Written data passes unchanged. It is written by hand because the parser (h2) has no option to accept such a field, and
//! keeps its decoder of headers private.
//!
//! A read may end in the middle of an `:authority`. Then the filter keeps the first part back until the rest has come.
//! This delays nothing: the part belongs to an incomplete frame, which the parser could not use yet. If the stream ends
//! there, the filter delivers the part unchanged.
//!
//! The HTTP server (`server` in `quorate-http-server`) reads the connections of clients through the filter.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::frames::{ByteRun, FrameWalker};
use crate::header_block::{BlockWalker, STAND_IN};
use crate::write_through::write_through;

/// The most bytes that are read at once to complete an authority that was kept back.
const MORE_BYTES: usize = 256;

/// The invalid authorities of one connection, as its client sent them. The parser sees replacements. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct SentAuthorities {
    /// The last invalid authority. Keeping only the last is enough, because a client sends the same authority with
    /// every request.
    last: Arc<Mutex<Option<String>>>,
}

impl SentAuthorities {
    /// Returns the authority that the client sent, given the `authority` that the parser saw.
    pub fn behind(&self, authority: &str) -> String {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        match &*last {
            Some(sent) if authority.bytes().all(|byte| byte == STAND_IN) => sent.clone(),
            _ => authority.to_owned(),
        }
    }

    fn note(&self, sent: String) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(sent);
    }
}

/// Replaces invalid authorities in the data that is read from a server's end of a new connection.
///
/// All other data passes unchanged, and so does HTTP/1.
#[derive(Debug)]
pub struct AuthorityFilter<S> {
    inner: S,
    repair: AuthorityRepair,
    undelivered: UndeliveredBytes,
}

impl<S> AuthorityFilter<S> {
    /// Filters the data that is read from `inner`.
    pub fn new(inner: S) -> Self {
        Self { inner, repair: AuthorityRepair::new(), undelivered: UndeliveredBytes::default() }
    }

    /// The invalid authorities that the client sends on this connection.
    pub fn sent(&self) -> SentAuthorities {
        self.repair.sent.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFilter<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { inner, repair, undelivered } = self.get_mut();
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        loop {
            if undelivered.walked > 0 {
                undelivered.deliver(buffer);
                return Poll::Ready(Ok(()));
            }
            if !undelivered.bytes.is_empty() {
                // The first part of an authority was kept back. That is rare and concerns few bytes, so the rest is
                // read into a small buffer.
                let mut memory = [0; MORE_BYTES];
                let mut more = ReadBuf::new(&mut memory);
                ready!(Pin::new(&mut *inner).poll_read(context, &mut more))?;
                undelivered.bytes.extend_from_slice(more.filled());
                undelivered.walked = if more.filled().is_empty() {
                    undelivered.bytes.len()
                } else {
                    repair.walk(&mut undelivered.bytes)
                };
                continue;
            }
            let before = buffer.filled().len();
            ready!(Pin::new(&mut *inner).poll_read(context, buffer))?;
            let read = &mut buffer.filled_mut()[before..];
            let walked = repair.walk(read);
            undelivered.bytes.extend_from_slice(&read[walked..]);
            let ended = read.is_empty();
            buffer.set_filled(before + walked);
            if walked > 0 || ended {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S> AuthorityFilter<S> {
    fn wrote(&mut self, _: &[io::IoSlice<'_>], _: usize) {}
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFilter<S> {
    write_through!();

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }
}

/// Bytes that were read and not delivered yet.
#[derive(Debug, Default)]
struct UndeliveredBytes {
    bytes: Vec<u8>,
    /// The number of bytes at the start of `bytes` that are checked and can be delivered.
    walked: usize,
}

impl UndeliveredBytes {
    /// Moves checked bytes to `buffer`, as many as fit.
    fn deliver(&mut self, buffer: &mut ReadBuf<'_>) {
        let delivered = self.walked.min(buffer.remaining());
        buffer.put_slice(&self.bytes[..delivered]);
        self.bytes.drain(..delivered);
        self.walked -= delivered;
    }
}

/// Finds and replaces the invalid authorities of one connection.
#[derive(Debug)]
struct AuthorityRepair {
    frames: FrameWalker,
    block: BlockWalker,
    sent: SentAuthorities,
}

impl AuthorityRepair {
    fn new() -> Self {
        Self { frames: FrameWalker::new(), block: BlockWalker::new(), sent: SentAuthorities::default() }
    }

    /// Checks and repairs `bytes`, the connection's next bytes. Returns how many bytes are done.
    ///
    /// The remaining bytes are the first part of an authority. The caller must pass them again, together with the bytes
    /// that follow.
    fn walk(&mut self, bytes: &mut [u8]) -> usize {
        let mut done = 0;
        while done < bytes.len() {
            match self.frames.step(&bytes[done..]) {
                ByteRun::Other(passed) => done += passed,
                ByteRun::Block { begins, in_frame } => {
                    if begins {
                        self.block = BlockWalker::new();
                    }
                    let end = bytes.len().min(done + in_frame);
                    let passed = self.block.walk(&mut bytes[done..end], in_frame);
                    if let Some(sent) = self.block.take_replaced() {
                        self.sent.note(sent);
                    }
                    self.frames.pass_block(passed);
                    done += passed;
                    if done < end {
                        break;
                    }
                }
            }
        }
        done
    }
}

#[cfg(test)]
mod tests;
