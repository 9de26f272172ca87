//! Adapts a runtime's byte stream to hyper, and limits how much a connection reads before its task yields.
//!
//! Servers and clients wrap a stream in `HyperStream` before they give it to hyper. A turn is one run of the
//! connection's task, up to its next yield. The HTTP server (`server` in `quorate-http-server`) marks the start of each turn
//! itself, with `ReadTurn`.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use quorate_runtime::{bug, tunable};

use crate::write_through::write_through;

/// Adapts a stream with [`AsyncRead`] and [`AsyncWrite`] to hyper's traits.
///
/// A connection reads at most [`TURN_BYTES`] in one run of its task. Then the task yields, so that handlers can take
/// the requests before more of them come. Without that, h2 would collect small frames that no handler has read, and end
/// a connection with too many of them.
///
/// Data is read directly into hyper's buffer. hyper flushes each time that it polls the connection. A flush without a
/// write before it is not passed on, because it can cost a message (the simulated network sends one).
#[derive(Debug)]
pub struct HyperStream<S> {
    inner: S,
    turn: ReadTurn,
    /// True if [`ReadTurn::give_to`] begins the turns. Otherwise the stream does it.
    has_turns_given: bool,
    written_since_flush: bool,
}

/// The most bytes that a connection reads in one turn: a few thousand of the smallest frames.
pub const TURN_BYTES: usize = 64 << 10;

/// Limits how much a connection reads in one run of its task.
///
/// The stream counts what it reads, and the task that polls the connection begins a new turn each time it runs. The
/// stream cannot detect a new turn by itself: hyper reads again after every request that it takes from the received
/// data, so a read that returns nothing does not mean that the task has yielded.
#[derive(Clone, Debug, Default)]
pub struct ReadTurn {
    read_bytes: Arc<AtomicUsize>,
}

impl ReadTurn {
    /// Runs `work`, which polls the connection. Each poll is a new turn.
    pub async fn give_to<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        poll_fn(|context| {
            self.begin();
            work.as_mut().poll(context)
        })
        .await
    }

    fn begin(&self) {
        self.read_bytes.store(0, Ordering::Relaxed);
    }

    fn is_over(&self) -> bool {
        self.read_bytes.load(Ordering::Relaxed) >= tunable!("read-turn-bytes", TURN_BYTES, 500..=64 << 10)
            && !bug!("busy-connection-is-read-to-its-end")
    }

    fn count(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl<S> HyperStream<S> {
    /// Adapts `inner`. The stream itself begins a new turn when a read has to wait.
    pub fn new(inner: S) -> Self {
        Self { inner, turn: ReadTurn::default(), has_turns_given: false, written_since_flush: false }
    }

    /// Adapts `inner`, which reads in turns. Only [`ReadTurn::give_to`] begins a turn, so the connection must be polled
    /// inside that call.
    pub fn in_turns(inner: S, turn: ReadTurn) -> Self {
        Self { inner, turn, has_turns_given: true, written_since_flush: false }
    }

    /// The wrapped stream.
    pub fn into_inner(self) -> S {
        self.inner
    }
}

impl<S: AsyncRead + Unpin> hyper::rt::Read for HyperStream<S> {
    #[allow(unsafe_code)]
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut cursor: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        if self.turn.is_over() {
            if !self.has_turns_given {
                self.turn.begin();
            }
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let filled = {
            // SAFETY: `ReadBuf::uninit` treats the memory as uninitialised. It can only write to it, and never
            // de-initialises it.
            let mut buffer = ReadBuf::uninit(unsafe { cursor.as_mut() });
            let Poll::Ready(read) = Pin::new(&mut self.inner).poll_read(context, &mut buffer) else {
                if !self.has_turns_given {
                    self.turn.begin();
                }
                return Poll::Pending;
            };
            read?;
            buffer.filled().len()
        };
        self.turn.count(filled);
        // SAFETY: `buffer` covered this memory, and its `filled()` says that the first `filled` bytes were written.
        unsafe { cursor.advance(filled) };
        Poll::Ready(Ok(()))
    }
}

impl<S> HyperStream<S> {
    fn wrote(&mut self, _: &[io::IoSlice<'_>], _: usize) {
        self.written_since_flush = true;
    }
}

impl<S: AsyncWrite + Unpin> hyper::rt::Write for HyperStream<S> {
    write_through!();

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.written_since_flush {
            ready!(Pin::new(&mut self.inner).poll_flush(context))?;
            self.written_since_flush = false;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::mem::MaybeUninit;
    use std::task::Waker;

    use hyper::rt::{Read as _, Write as _};

    use super::*;

    /// A stream whose reads return `abc`. It counts writes and flushes.
    #[derive(Default)]
    struct CountingStream {
        writes: usize,
        flushes: usize,
    }

    impl AsyncRead for CountingStream {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            buffer.put_slice(b"abc");
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for CountingStream {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
            self.writes += 1;
            Poll::Ready(Ok(data.len()))
        }

        fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.flushes += 1;
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// True if a read of three bytes completes at once.
    fn reads(stream: &mut HyperStream<CountingStream>) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        let mut memory = [MaybeUninit::uninit(); 3];
        let mut buffer = hyper::rt::ReadBuf::uninit(&mut memory);
        Pin::new(stream).poll_read(&mut context, buffer.unfilled()).is_ready()
    }

    #[test]
    fn a_flush_without_a_write_before_it_does_not_reach_the_stream() {
        let mut context = Context::from_waker(Waker::noop());
        let mut stream = HyperStream::new(CountingStream::default());
        assert!(Pin::new(&mut stream).poll_flush(&mut context).is_ready());
        assert_eq!(stream.inner.flushes, 0);
        assert!(Pin::new(&mut stream).poll_write(&mut context, b"x").is_ready());
        assert!(Pin::new(&mut stream).poll_flush(&mut context).is_ready());
        assert!(Pin::new(&mut stream).poll_flush(&mut context).is_ready());
        assert_eq!((stream.inner.writes, stream.inner.flushes), (1, 1));
    }

    #[test]
    fn a_stream_that_has_read_for_a_whole_turn_yields_once() {
        let mut stream = HyperStream::new(CountingStream::default());
        let mut read = || reads(&mut stream);
        for _ in 0..2 {
            assert_eq!((0..).take_while(|_| read()).count(), TURN_BYTES.div_ceil(3));
        }
    }

    #[test]
    fn a_stream_reads_no_more_until_its_task_begins_the_next_turn() {
        let turn = ReadTurn::default();
        let mut stream = HyperStream::in_turns(CountingStream::default(), turn.clone());
        let mut read = || reads(&mut stream);
        for _ in 0..2 {
            assert_eq!((0..).take_while(|_| read()).count(), TURN_BYTES.div_ceil(3));
            assert!(!read() && !read());
            turn.begin();
        }
    }

    #[test]
    fn data_is_appended_to_the_callers_buffer() {
        let mut context = Context::from_waker(Waker::noop());
        let mut stream = HyperStream::new(CountingStream::default());
        let mut memory = [MaybeUninit::uninit(); 8];
        let mut buffer = hyper::rt::ReadBuf::uninit(&mut memory);
        for _ in 0..2 {
            assert!(Pin::new(&mut stream).poll_read(&mut context, buffer.unfilled()).is_ready());
        }
        assert_eq!(buffer.filled(), b"abcabc");
    }
}
