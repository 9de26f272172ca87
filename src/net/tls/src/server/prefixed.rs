//! A stream whose first bytes were read already, to find out its protocol.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use quorate_runtime::net::BoxStream;

use crate::server::server_name::{self, Found};

/// Returns `head` before the rest of `stream`.
pub struct PrefixedStream {
    head: Vec<u8>,
    /// How much of `head` was returned.
    returned: usize,
    /// While the client may send a hello: how much of `head` was searched for a server name to hide.
    searched: Option<usize>,
    stream: BoxStream,
}

impl PrefixedStream {
    /// Wraps `stream`. `head` are the bytes that were already read from it.
    pub fn new(head: Vec<u8>, stream: BoxStream) -> Self {
        Self { head, returned: 0, searched: None, stream }
    }

    /// Reads the client's hello. Returns true if it has a server name that is hidden from now on; see [`server_name`].
    pub async fn hide_server_name(&mut self) -> io::Result<bool> {
        self.searched = Some(0);
        poll_fn(|context| self.poll_search(context)).await?;
        Ok(self.searched.is_some())
    }

    /// Reads until `head` has searched bytes to return, or the search is over.
    fn poll_search(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.searched == Some(self.returned) {
            match server_name::hide(&mut self.head[self.returned..]) {
                Found::Passed(len) => self.searched = Some(self.returned + len),
                Found::Nothing => self.searched = None,
                Found::Incomplete => {
                    let mut more = [0; 2048];
                    let mut more = ReadBuf::new(&mut more);
                    ready!(Pin::new(&mut self.stream).poll_read(context, &mut more))?;
                    self.searched.take_if(|_| more.filled().is_empty());
                    self.head.extend(more.filled());
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for PrefixedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(this.poll_search(context))?;
        if this.returned == this.head.len() {
            return Pin::new(&mut this.stream).poll_read(context, buffer);
        }
        let rest = &this.head[this.returned..this.searched.unwrap_or(this.head.len())];
        let len = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..len]);
        this.returned += len;
        if this.returned == this.head.len() && this.searched.is_none() {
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
