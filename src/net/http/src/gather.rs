//! Sends what an HTTP/2 connection writes in one run of its task together.
//!
//! h2 flushes after each frame with 256 bytes of data or more. So each event of a watch would cost a system call and a
//! packet, and with TLS also a record. [`GatheredWrites`] collects the frames, and [`Gatherer::run`] sends them when the
//! task has nothing more to do. Nothing waits for a timer.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use quorate_runtime::tunable;

/// The most bytes that a connection collects. A larger write goes to the stream at once.
const GATHERED_BYTES_MAX: usize = 64 << 10;
/// The most memory that a connection keeps while it has nothing to send.
const KEPT_BYTES_MAX: usize = 2 << 10;

/// A server's end of a connection. It must be used inside [`Gatherer::run`]. HTTP/1 passes unchanged.
pub struct GatheredWrites<S>(Arc<Mutex<Outlet<S>>>);

/// Sends what its [`GatheredWrites`] has collected.
pub struct Gatherer<S>(Arc<Mutex<Outlet<S>>>);

struct Outlet<S> {
    stream: S,
    /// `None` before the first write.
    is_http2: Option<bool>,
    gathered: Vec<u8>,
    /// How much of `gathered` the stream has taken.
    sent_bytes: usize,
    owes_flush: bool,
    /// The error of a send for which nobody has waited.
    failure: Option<io::Error>,
}

impl<S: AsyncWrite + Unpin> GatheredWrites<S> {
    /// Wraps `stream`.
    pub fn new(stream: S) -> (Self, Gatherer<S>) {
        let outlet =
            Outlet { stream, is_http2: None, gathered: Vec::new(), sent_bytes: 0, owes_flush: false, failure: None };
        let outlet = Arc::new(Mutex::new(outlet));
        (Self(Arc::clone(&outlet)), Gatherer(outlet))
    }
}

impl<S: AsyncWrite + Unpin> Gatherer<S> {
    /// Runs `work`, which polls the connection, and sends after each poll. It does not wait for a stream that is full
    /// when `work` ends: an orderly end shuts the stream down, and that sends everything.
    pub async fn run<F: Future>(self, work: F) -> F::Output {
        let mut work = pin!(work);
        poll_fn(|context| {
            let done = work.as_mut().poll(context);
            let mut outlet = lock(&self.0);
            if outlet.failure.is_none()
                && let Poll::Ready(Err(error)) = outlet.poll_send_and_flush(context)
            {
                outlet.failure = Some(error);
            }
            done
        })
        .await
    }
}

fn lock<S>(outlet: &Mutex<Outlet<S>>) -> MutexGuard<'_, Outlet<S>> {
    outlet.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<S: AsyncWrite + Unpin> Outlet<S> {
    fn check(&self) -> io::Result<()> {
        self.failure.as_ref().map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error.to_string())))
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent_bytes < self.gathered.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.gathered[self.sent_bytes..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                taken_bytes => self.sent_bytes += taken_bytes,
            }
        }
        self.gathered.clear();
        self.sent_bytes = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_send_and_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.owes_flush {
            ready!(self.poll_send(context))?;
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.owes_flush = false;
            if self.gathered.capacity() > KEPT_BYTES_MAX {
                self.gathered = Vec::new();
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.check()?;
        // HTTP/2 begins with the length of a short frame, and HTTP/1 with a letter.
        self.is_http2 = self.is_http2.or_else(|| parts.iter().find_map(|part| part.first()).map(|first| *first == 0));
        if self.is_http2 == Some(true) {
            self.owes_flush = true;
            let bytes: usize = parts.iter().map(|part| part.len()).sum();
            let bytes_max = tunable!("gathered-bytes", GATHERED_BYTES_MAX, 100..=64 << 10);
            if self.gathered.len() + bytes > bytes_max {
                ready!(self.poll_send(context))?;
            }
            if bytes <= bytes_max {
                self.gathered.reserve(bytes);
                parts.iter().for_each(|part| self.gathered.extend_from_slice(part));
                return Poll::Ready(Ok(bytes));
            }
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GatheredWrites<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GatheredWrites<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        lock(&self.0).poll_write(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        lock(&self.0).poll_write(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        lock(&self.0).stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut outlet = lock(&self.0);
        if outlet.is_http2 == Some(true) {
            return Poll::Ready(outlet.check());
        }
        Pin::new(&mut outlet.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut outlet = lock(&self.0);
        outlet.check()?;
        ready!(outlet.poll_send_and_flush(context))?;
        Pin::new(&mut outlet.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Takes writes until its room is used up.
    #[derive(Default)]
    struct Socket {
        writes: Vec<Vec<u8>>,
        room_bytes: usize,
        is_broken: bool,
        is_shut_down: bool,
    }

    impl AsyncWrite for Socket {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
            let taken_bytes = data.len().min(self.room_bytes);
            if self.is_broken {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            } else if taken_bytes == 0 {
                return Poll::Pending;
            }
            self.room_bytes -= taken_bytes;
            self.writes.push(data[..taken_bytes].to_vec());
            Poll::Ready(Ok(taken_bytes))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.is_shut_down = true;
            Poll::Ready(Ok(()))
        }
    }

    /// Writes and flushes each frame, as h2 does. Then shuts the stream down.
    async fn send(mut stream: GatheredWrites<Socket>, frames: &[Vec<u8>], pause: bool) -> io::Result<()> {
        for frame in frames {
            let mut rest = &frame[..];
            while !rest.is_empty() {
                rest = &rest[poll_fn(|context| Pin::new(&mut stream).poll_write(context, rest)).await?..];
            }
            poll_fn(|context| Pin::new(&mut stream).poll_flush(context)).await?;
        }
        let mut pause = pause;
        poll_fn(|_| if std::mem::take(&mut pause) { Poll::Pending } else { Poll::Ready(()) }).await;
        poll_fn(|context| Pin::new(&mut stream).poll_shutdown(context)).await
    }

    /// Polls a connection until it ends. `turn` gets the socket before each poll.
    fn play(frames: &[Vec<u8>], pause: bool, mut turn: impl FnMut(&mut Socket)) -> (io::Result<()>, Socket) {
        let (stream, gatherer) = GatheredWrites::new(Socket::default());
        let outlet = Arc::clone(&gatherer.0);
        let mut connection = pin!(gatherer.run(send(stream, frames, pause)));
        loop {
            turn(&mut lock(&outlet).stream);
            assert!(lock(&outlet).gathered.len() <= GATHERED_BYTES_MAX);
            if let Poll::Ready(result) = connection.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return (result, std::mem::take(&mut lock(&outlet).stream));
            }
        }
    }

    #[test]
    fn the_frames_of_a_turn_leave_together_at_its_end() {
        let frames = vec![vec![0; 300]; 100];
        let mut writes_before_turns = Vec::new();
        let (result, _) = play(&frames, true, |socket| {
            socket.room_bytes = usize::MAX;
            writes_before_turns.push(socket.writes.clone());
        });
        assert!(result.is_ok() && writes_before_turns == [vec![], vec![frames.concat()]]);
    }

    #[test]
    fn http1_is_not_held_back() {
        let parts = [b"HTTP/1.1 200 OK\r\n".to_vec(), vec![0; 10]];
        assert_eq!(play(&parts, false, |socket| socket.room_bytes = usize::MAX).1.writes, parts);
    }

    #[test]
    fn a_slow_reader_gets_all_bytes_in_order_before_the_shutdown() {
        let sizes = [9, 300, GATHERED_BYTES_MAX, 1, GATHERED_BYTES_MAX + 1, 16_393, 50_000, 7];
        let frames: Vec<Vec<u8>> = (0..).zip(sizes).map(|(number, size)| vec![number; size]).collect();
        for room_bytes in [97, 10_000, 1 << 20] {
            let (result, socket) = play(&frames, false, |socket| socket.room_bytes = room_bytes);
            assert!(result.is_ok() && socket.is_shut_down && socket.writes.concat() == frames.concat());
        }
    }

    #[test]
    fn a_send_that_has_failed_is_reported_by_the_next_call() {
        let mut turns = 0;
        let (result, socket) = play(&[vec![0; 9]], true, |socket| {
            turns += 1;
            (socket.is_broken, socket.room_bytes) = (turns == 1, usize::MAX);
        });
        assert_eq!((result.unwrap_err().kind(), socket.writes.len()), (io::ErrorKind::BrokenPipe, 0));
    }
}
