//! A stream whose first bytes were read already, to find out its protocol.
//!
//! The listener (`listener`) passes it on, so that the handshake or a plain server sees all bytes of the connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use quorate_runtime::net::BoxStream;

/// Returns `head` before the rest of `stream`.
pub struct PrefixedStream {
    head: Vec<u8>,
    /// How much of `head` was returned.
    returned: usize,
    stream: BoxStream,
}

impl PrefixedStream {
    /// Wraps `stream`. `head` are the bytes that were already read from it.
    pub fn new(head: Vec<u8>, stream: BoxStream) -> Self {
        Self { head, returned: 0, stream }
    }
}

impl AsyncRead for PrefixedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.returned == this.head.len() {
            return Pin::new(&mut this.stream).poll_read(context, buffer);
        }
        let rest = &this.head[this.returned..];
        let len = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..len]);
        this.returned += len;
        if this.returned == this.head.len() {
            (this.head, this.returned) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PrefixedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
