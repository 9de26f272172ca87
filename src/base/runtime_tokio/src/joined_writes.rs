//! Sends small vectored writes with `send` instead of `writev`. `net` wraps each accepted TCP connection in
//! `JoinedWrites`.
//!
//! `writev` passes through the kernel's layer for files before it reaches the socket. For the head and the body of a
//! short response, that costs more than to copy both into one buffer.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The largest write that is copied into one buffer.
const JOINED_BYTES_MAX: usize = 2048;

/// A connection that joins the parts of small writes.
pub(crate) struct JoinedWrites(pub(crate) TcpStream);

impl AsyncRead for JoinedWrites {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for JoinedWrites {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = parts {
            return self.poll_write(context, only);
        }
        if parts.iter().map(|part| part.len()).sum::<usize>() > JOINED_BYTES_MAX {
            return Pin::new(&mut self.0).poll_write_vectored(context, parts);
        }
        let mut memory = [MaybeUninit::uninit(); JOINED_BYTES_MAX];
        let mut joined = ReadBuf::uninit(&mut memory);
        parts.iter().for_each(|part| joined.put_slice(part));
        self.poll_write(context, joined.filled())
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
