//! Measures how much a server reads from one of its connections before other tasks have their turn. A member's process
//! (`cluster::process`) wraps its listeners in it, and the checker `turns` judges the result. The meter lies above TLS,
//! because below TLS one read of the server appears as several.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quorate_runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use quorate_runtime::net::{Address, BoxStream, ClientCertificate, Incoming, Listener};
use quorate_runtime::{BoxFuture, tunable};

use super::conduct::LongTurn;
use super::{MachineId, SimNet};
use crate::clock::{self, SimTime};

/// The highest number of bytes that a server reads in one turn, unless the run has drawn another threshold
/// `read-turn-bytes`. Equal to `quorate_http::TURN_BYTES`.
const TURN_BYTES: usize = 64 << 10;

/// A server may hold back up to this many bytes of a turn if they are the beginning of a header. It may then exceed its
/// threshold by that many bytes.
const HELD_BYTES_MAX: usize = 1 << 10;

/// A listener whose connections are measured.
pub struct MeteredListener {
    listener: Box<dyn Listener>,
    meter: Meter,
}

/// The network, where long turns are noted, and the machine of the measured server.
#[derive(Clone)]
struct Meter {
    net: Arc<SimNet>,
    server: MachineId,
}

impl MeteredListener {
    /// Measures the connections that `server` accepts from `listener`.
    pub fn new(net: &Arc<SimNet>, server: MachineId, listener: Box<dyn Listener>) -> Self {
        Self { listener, meter: Meter { net: Arc::clone(net), server } }
    }
}

impl Listener for MeteredListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let incoming = self.listener.accept().await?;
            Ok(Box::new(MeteredIncoming { incoming, meter: self.meter.clone() }) as Box<dyn Incoming>)
        })
    }

    fn local_address(&self) -> Address {
        self.listener.local_address()
    }
}

struct MeteredIncoming {
    incoming: Box<dyn Incoming>,
    meter: Meter,
}

impl Incoming for MeteredIncoming {
    fn peer_address(&self) -> Address {
        self.incoming.peer_address()
    }

    fn client_certificate(&self) -> ClientCertificate {
        self.incoming.client_certificate()
    }

    fn into_stream(self: Box<Self>) -> io::Result<BoxStream> {
        let caller = self.incoming.peer_address();
        let stream = self.incoming.into_stream()?;
        Ok(Box::new(MeteredStream { stream, meter: self.meter, caller, turn_at: clock::now(), read_bytes: 0 }))
    }
}

/// A connection, with the bytes that its server has read in its newest turn. The turn of a task lasts from one moment
/// of simulated time to the next, because other tasks run only then.
struct MeteredStream {
    stream: BoxStream,
    meter: Meter,
    caller: Address,
    turn_at: SimTime,
    read_bytes: usize,
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let (now, bytes) = (clock::now(), buffer.filled().len() - before);
        if self.turn_at != now {
            (self.turn_at, self.read_bytes) = (now, 0);
        }
        // The reader is the task that runs now, so this is the threshold of its member.
        let turn_bytes = tunable::value("read-turn-bytes", TURN_BYTES);
        if bytes > 0 && self.read_bytes >= turn_bytes + HELD_BYTES_MAX {
            let (caller, server, read_bytes) = (self.caller.clone(), self.meter.server, self.read_bytes);
            self.meter.net.note_long_turn(LongTurn { at: now, caller, server, read_bytes, turn_bytes });
        }
        self.read_bytes += bytes;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredStream {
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
