//! Lets a server respond to clients that close their sending side after the request.
//!
//! `printf 'GET /version HTTP/1.0\r\n\r\n' | nc -N host port` does that. A server cannot tell such a client from a
//! client that is gone. With hyper's option `half_close` the server responds, but then hyper does not notice during a
//! response that its client is gone: a watch over HTTP/1 would go on until its next event.
//!
//! [`HalfClose`] notices a client that is gone, in hyper's place. Once the client's side has ended, the response must
//! begin within [`RESPONSE_PAUSE_MAX`], and must not pause for longer. Otherwise the connection fails, and its call
//! leaves the queue in which it waits. If hyper reads again, it gets the end of the stream as usual.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::rt::{Read, ReadBuf, ReadBufCursor, Write};
use quorate_runtime::{BoxFuture, Rt};

use crate::write_through::write_through;

/// The longest pause before or in a response after the client's side has ended. etcd cancels such a call at once.
const RESPONSE_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The most bytes that are read ahead while hyper is busy with a response.
const AHEAD_BYTES: usize = 1024;

/// Detects that the client of `inner` is gone, at times when hyper does not read. The module's comment has the rules.
/// `S` implements hyper's stream traits.
pub struct HalfClose<S> {
    inner: S,
    rt: Rt,
    /// True if hyper waits for data. Then it notices the end of the stream by itself.
    is_awaited: bool,
    /// Data that was read ahead and that hyper has not taken yet.
    ahead: Vec<u8>,
    /// Set when the stream ended while hyper did not read. Completes when the client is assumed to be gone.
    ended: Option<BoxFuture<'static, ()>>,
}

impl<S> HalfClose<S> {
    /// Wraps `inner`, a server's end of a new connection.
    pub fn new(rt: Rt, inner: S) -> Self {
        Self { inner, rt, is_awaited: false, ahead: Vec::new(), ended: None }
    }

    /// Starts the timer after which the client counts as gone. Called when the client's side ends, and after each later
    /// write.
    fn await_response(&mut self) {
        self.ended = Some(self.rt.sleep(RESPONSE_PAUSE_MAX));
    }

    fn wrote(&mut self, _: &[io::IoSlice<'_>], _: usize) {
        if self.ended.is_some() {
            self.await_response();
        }
    }
}

impl<S: Read + Unpin> HalfClose<S> {
    /// Checks whether the client is gone, if hyper does not do so itself.
    fn look(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.ended.is_none() && !self.is_awaited && self.ahead.is_empty() {
            let mut memory = [0; AHEAD_BYTES];
            let mut buffer = ReadBuf::new(&mut memory);
            match Pin::new(&mut self.inner).poll_read(context, buffer.unfilled()) {
                Poll::Pending => {}
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => self.await_response(),
                Poll::Ready(Ok(())) => self.ahead.extend_from_slice(buffer.filled()),
            }
        }
        if self.ended.as_mut().is_some_and(|gone| gone.as_mut().poll(context).is_ready()) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client is gone"));
        }
        Ok(())
    }
}

impl<S: Read + Unpin> Read for HalfClose<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() {
            let delivered = self.ahead.len().min(cursor.remaining());
            cursor.put_slice(&self.ahead[..delivered]);
            self.ahead.drain(..delivered);
            return Poll::Ready(Ok(()));
        }
        if self.ended.is_some() {
            return Poll::Ready(Ok(()));
        }
        let poll = Pin::new(&mut self.inner).poll_read(context, cursor);
        self.is_awaited = poll.is_pending();
        poll
    }
}

impl<S: Read + Write + Unpin> Write for HalfClose<S> {
    write_through!();

    /// hyper flushes each time that it polls its connection, so the check runs here.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.inner).poll_flush(context))?;
        Poll::Ready(self.look(context))
    }
}
