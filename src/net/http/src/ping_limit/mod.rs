//! Ends the connections of clients that ping too often.
//!
//! Clients use pings to check that their connection still works. Each ping wakes the server and costs a response. A
//! client that sends too many gets GOAWAY with `ENHANCE_YOUR_CALM` and `too_many_pings`, and its connection ends. gRPC
//! clients then ping half as often.
//!
//! hyper responds to pings without telling the server. So the API's server puts a [`PingLimit`] between each connection
//! and the HTTP parser. There the limit follows the frames in both directions.
//!
//! The rules are those of gRPC's Go server (`internal/transport/http2_server.go`, `handlePing`):
//!
//! - A ping is a strike if it follows the previous one too soon: within the configured gap while a call is in flight,
//!   and within [`IDLE_GAP`] otherwise.
//! - When the server sends headers or data, all strikes are forgotten, and the next ping is no strike.
//! - More than [`STRIKES_MAX`] strikes end the connection.

use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::frames::{FrameHeader, FrameHeaderReader, HEADERS, Opening};
use crate::write_through::write_through;

/// The least time between two pings while no call is in flight.
const IDLE_GAP: Duration = Duration::from_secs(2 * 60 * 60);

/// The most strikes that a connection survives.
const STRIKES_MAX: u32 = 2;

const DATA: u8 = 0x0;
const RST_STREAM: u8 = 0x3;
const PING: u8 = 0x6;
const GOAWAY: u8 = 0x7;
const FLAG_END_STREAM: u8 = 0x1;
const FLAG_ACK: u8 = 0x1;
const ENHANCE_YOUR_CALM: u32 = 0xb;
const TOO_MANY_PINGS: &[u8] = b"too_many_pings";

/// Ends the connection of a client that pings too often. HTTP/1 passes unchanged.
pub struct PingLimit<S> {
    inner: S,
    now: Box<dyn Fn() -> MonoTime + Send>,
    /// The least time between two pings while calls are in flight.
    least_gap: Duration,
    opening: Opening,
    received: FrameFinder,
    sent: FrameFinder,
    calls: CallsInFlight,
    strikes: Strikes,
    /// The unwritten rest of the GOAWAY frame. Set once the client has sent too many pings; empty from the start if the
    /// frame cannot be sent.
    farewell: Option<Vec<u8>>,
}

impl<S> PingLimit<S> {
    /// Wraps `inner`, a server's end of a new connection. While calls are in flight, `least_gap` must pass between two
    /// pings. `now` reads the monotonic clock.
    pub fn new(inner: S, least_gap: Duration, now: impl Fn() -> MonoTime + Send + 'static) -> Self {
        Self {
            inner,
            now: Box::new(now),
            least_gap,
            opening: Opening::Preface { seen: 0 },
            received: FrameFinder::default(),
            sent: FrameFinder::default(),
            calls: CallsInFlight::default(),
            strikes: Strikes::default(),
            farewell: None,
        }
    }

    /// Follows the frames that the client sends.
    fn receive(&mut self, bytes: &[u8]) {
        let frames = &bytes[self.opening.pass(bytes)..];
        let (calls, strikes, now, least_gap) = (&mut self.calls, &mut self.strikes, &self.now, self.least_gap);
        self.received.walk(frames, |frame| match frame.kind {
            HEADERS => calls.begin(frame.stream),
            RST_STREAM => calls.end(frame.stream),
            PING if frame.flags & FLAG_ACK == 0 => {
                let gap = if calls.in_flight.is_empty() { IDLE_GAP } else { least_gap };
                strikes.ping(now(), gap);
            }
            _ => {}
        });
        if self.strikes.are_too_many() && self.farewell.is_none() {
            // GOAWAY cannot begin inside another frame. If the server has written only a part of one, the connection
            // ends without GOAWAY.
            let whole = self.sent.is_between_frames();
            self.farewell = Some(if whole { farewell(self.calls.newest) } else { Vec::new() });
        }
    }

    /// Follows the frames that the server sends.
    fn send(&mut self, bytes: &[u8]) {
        if !matches!(self.opening, Opening::Http2) {
            return;
        }
        let (calls, strikes) = (&mut self.calls, &mut self.strikes);
        self.sent.walk(bytes, |frame| match frame.kind {
            DATA | HEADERS => {
                strikes.take_back();
                if frame.flags & FLAG_END_STREAM != 0 {
                    calls.end(frame.stream);
                }
            }
            RST_STREAM => calls.end(frame.stream),
            _ => {}
        });
    }

    fn wrote(&mut self, slices: &[io::IoSlice<'_>], written_bytes: usize) {
        let mut left = written_bytes;
        for slice in slices {
            let part = left.min(slice.len());
            self.send(&slice[..part]);
            left -= part;
        }
    }
}

impl<S: AsyncWrite + Unpin> PingLimit<S> {
    /// Writes the rest of the GOAWAY frame. Then the connection fails.
    fn poll_farewell(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { inner, farewell, .. } = self;
        let left = farewell.as_mut().expect("there were too many pings");
        while !left.is_empty() {
            let written = ready!(Pin::new(&mut *inner).poll_write(context, left))?;
            if written == 0 {
                break;
            }
            left.drain(..written);
        }
        ready!(Pin::new(&mut *inner).poll_flush(context))?;
        Poll::Ready(Err(io::Error::other("got too many pings from the client")))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for PingLimit<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.farewell.is_none() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.inner).poll_read(context, buffer))?;
            self.receive(&buffer.filled()[before..]);
        }
        match self.farewell {
            Some(_) => self.poll_farewell(context),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PingLimit<S> {
    write_through!();

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }
}

/// A GOAWAY frame. It says that the server may have processed the calls up to stream `newest`.
fn farewell(newest: u32) -> Vec<u8> {
    let payload_bytes = (4 + 4 + TOO_MANY_PINGS.len()) as u8;
    let mut frame = vec![0, 0, payload_bytes, GOAWAY, 0, 0, 0, 0, 0];
    frame.extend_from_slice(&newest.to_be_bytes());
    frame.extend_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
    frame.extend_from_slice(TOO_MANY_PINGS);
    frame
}

/// The calls of one connection.
#[derive(Default)]
struct CallsInFlight {
    /// The stream numbers of the calls in flight.
    in_flight: BTreeSet<u32>,
    /// The highest stream number so far.
    newest: u32,
}

impl CallsInFlight {
    /// Handles the client's headers on `stream`. They begin a new call, or they are the trailers of an old one.
    fn begin(&mut self, stream: u32) {
        if stream > self.newest {
            self.newest = stream;
            self.in_flight.insert(stream);
        }
    }

    fn end(&mut self, stream: u32) {
        self.in_flight.remove(&stream);
    }
}

/// Counts pings that came too soon.
#[derive(Default)]
struct Strikes {
    last_at: Option<MonoTime>,
    count: u32,
    /// True if the server has sent headers or data since the last ping.
    are_taken_back: bool,
}

impl Strikes {
    fn ping(&mut self, now: MonoTime, gap: Duration) {
        if std::mem::take(&mut self.are_taken_back) {
            self.count = 0;
        } else if self.last_at.is_some_and(|last_at| now < last_at + gap) {
            self.count += 1;
        }
        self.last_at = Some(now);
    }

    fn take_back(&mut self) {
        self.are_taken_back = true;
    }

    fn are_too_many(&self) -> bool {
        self.count > STRIKES_MAX
    }
}

/// Finds the frames in one direction of a connection.
#[derive(Default)]
struct FrameFinder {
    header: FrameHeaderReader,
    /// How many bytes of the current frame's payload have not come yet.
    payload_left: usize,
}

impl FrameFinder {
    /// Scans `bytes`, the next bytes in this direction, and calls `show` for each frame that begins.
    fn walk(&mut self, mut bytes: &[u8], mut show: impl FnMut(FrameHeader)) {
        while !bytes.is_empty() {
            let skipped = bytes.len().min(self.payload_left);
            self.payload_left -= skipped;
            let (taken, header) = self.header.take(&bytes[skipped..]);
            bytes = &bytes[skipped + taken..];
            if let Some(header) = header {
                self.payload_left = header.payload_bytes as usize;
                show(header);
            }
        }
    }

    fn is_between_frames(&self) -> bool {
        self.header.is_empty() && self.payload_left == 0
    }
}

#[cfg(test)]
mod tests;
