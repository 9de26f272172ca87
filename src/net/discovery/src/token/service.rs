//! Requests to the cluster that serves discovery: a connection to one of its servers, which is replaced when it fails.
//!
//! Discovery by token (`token`) reads, writes and watches its keys through it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use quorate_client::{Connection, Endpoint, Pings, Secure, WatchStream};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::clock::timeout;
use quorate_runtime::net::TlsClient;
use quorate_runtime::{BoxFuture, Rt};
use quorate_tls::TlsDialer;
use quorate_types::{Error, io_error_text};
use tonic::{Code, Response, Status};

use super::{Login, TokenSettings};

/// The pause before another server is tried.
const PAUSE: Duration = Duration::from_millis(500);

/// Servers end connections that ping more often than this.
const PING_AFTER_MIN: Duration = Duration::from_secs(10);

/// Why a request has failed.
#[derive(Debug)]
pub enum ServiceError {
    /// The servers do not accept the user or the password.
    LoginRefused(String),
    /// Any other failure. Another attempt may succeed.
    Failed(String),
}

impl fmt::Display for ServiceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ServiceError::LoginRefused(text) | ServiceError::Failed(text)) = self;
        f.write_str(text)
    }
}

/// A client of the cluster that serves discovery.
pub struct ServiceClient {
    rt: Rt,
    endpoints: Vec<Endpoint>,
    tls: Option<TlsDialer>,
    settings: TokenSettings,
    connection: Option<Connection>,
    /// The endpoint to try next.
    next: usize,
    /// Why the last attempt has failed.
    failure: String,
}

impl ServiceClient {
    /// Reads the certificate files. No connection is made yet.
    pub fn new(rt: &Rt, settings: &TokenSettings) -> Result<Self, String> {
        let parse = |text: &String| {
            let mut endpoint = Endpoint::parse(text)?;
            if endpoint.secure == Secure::IfSet {
                endpoint.secure = if settings.is_secure { Secure::Always } else { Secure::Never };
            }
            Ok(endpoint)
        };
        let endpoints = settings.endpoints.iter().map(parse).collect::<Result<Vec<_>, String>>()?;
        let tls = match endpoints.iter().any(|endpoint| endpoint.secure == Secure::Always) {
            true => {
                let worker = rt.worker("discovery-tls");
                Some(TlsDialer::load(rt, &worker, &Arc::new(settings.tls.clone()))?.for_http2())
            }
            false => None,
        };
        let settings = settings.clone();
        Ok(Self { rt: rt.clone(), endpoints, tls, settings, connection: None, next: 0, failure: String::new() })
    }

    /// Reads a key, or all keys that begin with it, with the revision at which they were read.
    pub async fn get(&mut self, key: &str, is_prefix: bool) -> Result<(Vec<KeyValue>, i64), ServiceError> {
        let range_end = if is_prefix { prefix_end(key) } else { Vec::new() };
        let request = RangeRequest { key: key.to_owned().into(), range_end: range_end.into(), ..Default::default() };
        let response = self.call(move |mut kv| {
            let request = request.clone();
            Box::pin(async move { kv.range(request).await })
        });
        let response = response.await?;
        let pairs = response.kvs.into_iter().map(KeyValue::decode).collect::<Result<Vec<_>, _>>();
        let pairs = pairs.map_err(|error| ServiceError::Failed(format!("the response is not a key-value: {error}")))?;
        Ok((pairs, response.header.map_or(0, |header| header.revision)))
    }

    /// Writes a key. The write may be executed twice, because it is repeated if a server is unavailable.
    pub async fn put(&mut self, key: &str, value: &str) -> Result<(), ServiceError> {
        let request = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
        self.call(move |mut kv| {
            let request = request.clone();
            Box::pin(async move { kv.put(request).await })
        })
        .await
        .map(drop)
    }

    /// Waits until a key that begins with `prefix` has changed at `revision` or later. The wait has no time limit.
    ///
    /// # Errors
    /// The watch ended before it reported a change. A key may have changed nevertheless.
    pub async fn wait_for_change(&mut self, prefix: &str, revision: i64) -> Result<(), String> {
        let connection = self.connection.clone().ok_or("there is no connection")?;
        let watch = WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: prefix_end(prefix).into(),
            start_revision: revision,
            ..Default::default()
        };
        let watching = async {
            let mut responses = WatchStream::with_watch(&connection, true, watch).await?;
            while let Some(response) = responses.next().await? {
                if response.canceled {
                    return Err(Status::aborted(response.cancel_reason));
                }
                if !response.events.is_empty() {
                    return Ok(());
                }
            }
            Err(Status::unavailable("the server has ended the watch"))
        };
        let ended = watching.await;
        if ended.is_err() {
            self.connection = None;
        }
        ended.map_err(|status| status.message().to_owned())
    }

    /// Makes a call. If a server is unavailable, tries the next one, until the request timeout has passed.
    async fn call<T>(
        &mut self,
        call: impl Fn(KvClient<Connection>) -> BoxFuture<'static, Result<Response<T>, Status>>,
    ) -> Result<T, ServiceError> {
        let (rt, limit) = (self.rt.clone(), self.settings.request_timeout);
        self.failure.clear();
        let calling = async {
            loop {
                let connection = match self.connected().await? {
                    Some(connection) => connection,
                    None => {
                        self.rt.sleep(PAUSE).await;
                        continue;
                    }
                };
                let origin = connection.origin();
                match call(KvClient::with_origin(connection, origin)).await {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(status) => {
                        // The next attempt also logs in anew.
                        self.connection = None;
                        if status.code() != Code::Unavailable {
                            return Err(ServiceError::Failed(status.message().to_owned()));
                        }
                        self.next += 1;
                        status.message().clone_into(&mut self.failure);
                        self.rt.sleep(PAUSE).await;
                    }
                }
            }
        };
        match timeout(&*rt, limit, Box::pin(calling)).await {
            Ok(done) => done,
            Err(_) if self.failure.is_empty() => Err(ServiceError::Failed("context deadline exceeded".into())),
            Err(_) => Err(ServiceError::Failed(format!("context deadline exceeded: {}", self.failure))),
        }
    }

    /// The current connection, or a new one to the first server that accepts it. `None` if no server does.
    async fn connected(&mut self) -> Result<Option<Connection>, ServiceError> {
        if let Some(connection) = self.connection.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(Some(connection.clone()));
        }
        for _ in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[self.next % self.endpoints.len()];
            let connecting = timeout(&*self.rt, self.settings.dial_timeout, self.connect(endpoint));
            match connecting.await {
                Ok(Ok(connection)) => {
                    self.connection = Some(connection.clone());
                    return Ok(Some(connection));
                }
                Ok(Err(ServiceError::Failed(error))) => self.failure = format!("{}: {error}", endpoint.text),
                Ok(Err(refused)) => return Err(refused),
                Err(_) => self.failure = format!("{}: no connection in time", endpoint.text),
            }
            self.next += 1;
        }
        Ok(None)
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, ServiceError> {
        let tls = self.tls.as_ref().filter(|_| endpoint.secure == Secure::Always);
        let tls = tls.map(|tls| (tls as &dyn TlsClient, endpoint.host()));
        let opened = endpoint.open(&self.rt, tls).await;
        let (stream, address) = opened.map_err(|error| ServiceError::Failed(io_error_text(&error)))?;
        let pings = Pings {
            after: self.settings.keepalive_time.max(PING_AFTER_MIN),
            patience: self.settings.keepalive_timeout,
            while_idle: false,
        };
        let connection = Connection::with_pings(&self.rt, stream, address, pings).await;
        let connection = connection.map_err(|error| ServiceError::Failed(error.to_string()))?.named(endpoint);
        let Some(Login { name, password }) = &self.settings.login else { return Ok(connection) };
        match connection.log_in(name, password).await {
            Ok(connection) => Ok(connection),
            Err(status) if status.message() == Error::AuthNotEnabled.message() => Ok(connection),
            Err(status) if status.code() == Code::InvalidArgument => {
                Err(ServiceError::LoginRefused(status.message().to_owned()))
            }
            Err(status) => Err(ServiceError::Failed(status.message().to_owned())),
        }
    }
}

/// The end of the range of all keys that begin with `prefix`. The prefix must end with a letter.
fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}
