//! One connection over HTTP/1.1. It has no task of its own: it makes progress only while its owner waits for it, and it
//! closes when it is dropped.

use std::error::Error;
use std::io;
use std::pin::Pin;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use quorate_runtime::net::BoxStream;
use quorate_runtime::{Rt, pin, select};
use quorate_types::io_error_text;

use crate::HyperStream;

/// A connection to a server, for requests with bodies of the type `B`.
pub struct Connection<B: Body + 'static = Full<Bytes>> {
    sender: SendRequest<B>,
    /// Reads and writes the stream.
    driver: Pin<Box<http1::Connection<HyperStream<BoxStream>, B>>>,
    has_ended: bool,
}

impl<B> Connection<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    /// Begins to speak HTTP/1.1 over a stream.
    pub async fn open(stream: BoxStream) -> Result<Self, hyper::Error> {
        let (sender, driver) = http1::handshake(HyperStream::new(stream)).await?;
        Ok(Self { sender, driver: Box::pin(driver), has_ended: false })
    }

    /// Runs the connection until `work` is done, and returns the result of `work`.
    pub async fn drive<T>(&mut self, work: impl Future<Output = T>) -> T {
        pin!(work);
        loop {
            select! {
                biased;
                done = &mut work => return done,
                // If the connection ends, `work` gets an error from the request or the body that it waits for.
                _ = self.driver.as_mut(), if !self.has_ended => self.has_ended = true,
            }
        }
    }

    /// Sends `request`, and waits for the head of the response. Its body comes while the connection is
    /// [driven](Self::drive).
    pub async fn send(&mut self, request: Request<B>) -> Result<Response<Incoming>, hyper::Error> {
        let response = self.sender.send_request(request);
        self.drive(response).await
    }

    /// Sends `request` as the only one over `stream`, and reads a response of at most `limit_bytes`.
    pub async fn fetch(stream: BoxStream, request: Request<B>, limit_bytes: usize) -> io::Result<Response<Bytes>> {
        let mut connection = Self::open(stream).await.map_err(|error| failure(&error))?;
        let response = connection.send(request).await.map_err(|error| failure(&error))?;
        connection.drive(whole(response, limit_bytes)).await
    }

    /// Waits until the connection can take another request. False if it never will.
    pub async fn ready(&mut self) -> bool {
        if self.has_ended {
            return false;
        }
        let Self { sender, driver, has_ended } = self;
        select! {
            biased;
            // The driver runs first, because it may have seen that the server has closed the connection.
            _ = driver.as_mut() => {
                *has_ended = true;
                false
            }
            ready = sender.ready() => ready.is_ok(),
        }
    }

    /// Completes when the server has closed the connection.
    pub async fn closed(&mut self) {
        if !self.has_ended {
            let _ = self.driver.as_mut().await;
            self.has_ended = true;
        }
    }

    /// Gives a new connection to a task on the calling reactor, until the sender and the last response are dropped.
    pub(super) fn spawn(self, rt: &Rt) -> SendRequest<B> {
        let Self { sender, driver, .. } = self;
        rt.spawn(Box::pin(async move {
            if let Err(error) = driver.await {
                tracing::debug!(%error, "a connection over HTTP/1 failed");
            }
        }));
        sender
    }
}

/// Reads the body of `response` to its end.
pub(super) async fn whole(response: Response<Incoming>, limit_bytes: usize) -> io::Result<Response<Bytes>> {
    let (head, body) = response.into_parts();
    match Limited::new(body, limit_bytes).collect().await {
        Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(io::Error::other(format!("the response has more than {limit_bytes} bytes")))
        }
        Err(error) => Err(failure(&*error)),
    }
}

/// The error of the stream if that has caused `error`, and otherwise `error` itself.
pub(super) fn failure(error: &dyn Error) -> io::Error {
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(source) => io::Error::new(source.kind(), io_error_text(source)),
        None => io::Error::other(error_text(error)),
    }
}

/// Formats an error with its causes, which hyper's own text leaves out.
pub fn error_text(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
