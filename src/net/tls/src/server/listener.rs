//! A listener whose connections use TLS.
//!
//! The handshake begins with the first read of a connection. So it runs in the connection's own task, on its own
//! reactor, and a slow client delays no others.
//!
//! The first byte tells whether the client speaks TLS. Some listeners also accept clients without it. On the others, a
//! client that sends plain HTTP gets a response that says that the port needs TLS.
//!
//! Each listener that uses TLS is wrapped in it (`listeners` in `quorate-lifecycle`). `server` makes the handshake.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quorate_runtime::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use quorate_runtime::net::{Address, BoxStream, ClientCertificate, Incoming, Listener};
use quorate_runtime::{BoxFuture, clock};

use crate::server::prefixed::PrefixedStream;
use crate::server::{HANDSHAKE_LIMIT, SecureStream, TlsServer};
use crate::verifier::HandshakeNotes;

/// The first byte of every TLS connection: the type of a handshake record.
const HANDSHAKE_RECORD: u8 = 0x16;
/// Size of the first read. A client's first message usually fits.
const HEAD_BYTES: usize = 2048;
/// The number of bytes needed to recognise a method of HTTP/1.
const METHOD_BYTES: usize = 5;
/// The response of Go's HTTP server to a plain request on a TLS connection.
const PLAIN_HTTP_REFUSED: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// A listener whose connections use TLS.
pub struct TlsListener {
    listener: Box<dyn Listener>,
    server: Arc<TlsServer>,
    accepts_plain: bool,
}

impl TlsListener {
    /// Accepts connections of `listener`, with TLS only.
    pub fn new(listener: Box<dyn Listener>, server: Arc<TlsServer>) -> Self {
        Self { listener, server, accepts_plain: false }
    }

    /// Also accepts connections without TLS.
    pub fn with_plain_connections(self) -> Self {
        Self { accepts_plain: true, ..self }
    }
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let incoming = self.listener.accept().await?;
            let (server, accepts_plain) = (self.server.clone(), self.accepts_plain);
            let certificate = ClientCertificate::awaited();
            Ok(Box::new(TlsIncoming { incoming, server, accepts_plain, certificate }) as Box<dyn Incoming>)
        })
    }

    fn local_address(&self) -> Address {
        self.listener.local_address()
    }
}

struct TlsIncoming {
    incoming: Box<dyn Incoming>,
    server: Arc<TlsServer>,
    accepts_plain: bool,
    certificate: ClientCertificate,
}

impl Incoming for TlsIncoming {
    fn peer_address(&self) -> Address {
        self.incoming.peer_address()
    }

    fn client_certificate(&self) -> ClientCertificate {
        self.certificate.clone()
    }

    fn into_stream(self: Box<Self>) -> io::Result<BoxStream> {
        let client = self.incoming.peer_address();
        let stream = self.incoming.into_stream()?;
        let opening = open(self.server, stream, client, self.certificate, self.accepts_plain);
        Ok(Box::new(ServerStream::Opening(Box::pin(opening))))
    }
}

/// Finds out the protocol of a new connection, and makes the TLS handshake.
async fn open(
    server: Arc<TlsServer>,
    mut stream: BoxStream,
    client: Address,
    certificate: ClientCertificate,
    accepts_plain: bool,
) -> ServerStream {
    let refuse = |error: &str| server.log_refusal(&client, &HandshakeNotes::default(), error);
    let head = match clock::timeout(&*server.rt, HANDSHAKE_LIMIT, read_head(&mut stream)).await {
        Ok(Ok(head)) if head.is_empty() => {
            refuse("EOF");
            return ServerStream::Closed;
        }
        Ok(Ok(head)) => head,
        Ok(Err(error)) => {
            refuse(&error.to_string());
            return ServerStream::Closed;
        }
        Err(clock::Elapsed) => {
            refuse("i/o timeout");
            return ServerStream::Closed;
        }
    };
    if head[0] == HANDSHAKE_RECORD {
        return match server.open(PrefixedStream::new(head, stream), &client, &certificate).await {
            Some(stream) => ServerStream::Secure { revocation: server.revocation_of(&stream, client), stream },
            None => ServerStream::Closed,
        };
    }
    if accepts_plain {
        return ServerStream::Plain(PrefixedStream::new(head, stream));
    }
    refuse("tls: first record does not look like a TLS handshake");
    if is_http(&head) {
        // Errors are ignored, because the connection is closed anyway.
        let _ = stream.write_all(PLAIN_HTTP_REFUSED).await;
        let _ = stream.shutdown().await;
    }
    ServerStream::Closed
}

/// Reads the first bytes of a connection: one for TLS, and enough to recognise HTTP otherwise.
async fn read_head(stream: &mut BoxStream) -> io::Result<Vec<u8>> {
    let mut head = vec![0; HEAD_BYTES];
    let mut len = 0;
    while len == 0 || (head[0] != HANDSHAKE_RECORD && len < METHOD_BYTES) {
        match stream.read(&mut head[len..]).await? {
            0 => break,
            read => len += read,
        }
    }
    head.truncate(len);
    Ok(head)
}

fn is_http(head: &[u8]) -> bool {
    ["GET /", "HEAD ", "POST ", "PUT /", "OPTIO"].iter().any(|method| head.starts_with(method.as_bytes()))
}

/// A connection that a client has opened.
enum ServerStream {
    /// The handshake. It runs when the connection is read or written.
    Opening(BoxFuture<'static, ServerStream>),
    /// An open connection with TLS. It is closed when `revocation` ends.
    Secure { stream: SecureStream, revocation: Option<BoxFuture<'static, ()>> },
    /// An open connection without TLS.
    Plain(PrefixedStream),
    /// The connection was refused. Reads return the end of the stream.
    Closed,
}

impl ServerStream {
    /// Completes the handshake, and closes the connection if the client's certificate has been revoked.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let ServerStream::Opening(opening) = self {
            *self = ready!(opening.as_mut().poll(context));
        }
        if let ServerStream::Secure { revocation: Some(revocation), .. } = self
            && revocation.as_mut().poll(context).is_ready()
        {
            *self = ServerStream::Closed;
        }
        Poll::Ready(())
    }
}

impl AsyncRead for ServerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context));
        match &mut *self {
            ServerStream::Secure { stream, .. } => Pin::new(stream).poll_read(context, buffer),
            ServerStream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            ServerStream::Opening(_) | ServerStream::Closed => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for ServerStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context));
        match &mut *self {
            ServerStream::Secure { stream, .. } => Pin::new(stream).poll_write(context, data),
            ServerStream::Plain(stream) => Pin::new(stream).poll_write(context, data),
            ServerStream::Opening(_) | ServerStream::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context));
        match &mut *self {
            ServerStream::Secure { stream, .. } => Pin::new(stream).poll_write_vectored(context, data),
            ServerStream::Plain(stream) => Pin::new(stream).poll_write_vectored(context, data),
            ServerStream::Opening(_) | ServerStream::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    /// Always true, although a stream without TLS may lack vectored writes. Such a stream writes only the first buffer.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            ServerStream::Secure { stream, .. } => Pin::new(stream).poll_flush(context),
            ServerStream::Plain(stream) => Pin::new(stream).poll_flush(context),
            // Nothing was written.
            ServerStream::Opening(_) | ServerStream::Closed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            ServerStream::Secure { stream, .. } => Pin::new(stream).poll_shutdown(context),
            ServerStream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            ServerStream::Opening(_) | ServerStream::Closed => {
                *self = ServerStream::Closed;
                Poll::Ready(Ok(()))
            }
        }
    }
}
