//! A small gRPC client, directly on h2.
//!
//! The load generator shares the machine with the server that it measures, so its own CPU time distorts the result. The
//! generated clients start a task and box several futures for each call. Here a call is one HTTP/2 stream in the
//! caller's task.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, TE, USER_AGENT};
use http::{HeaderMap, Method, Request, Uri, Version};
use prost::Message as _;
use quorate_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use quorate_runtime::net::TlsClient;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// The prefix of a gRPC message: one byte for compression, four for its length.
const MESSAGE_PREFIX_BYTES: usize = 5;

/// Flow control window. It is large, so that window updates do not slow down the measurement.
const WINDOW_BYTES: u32 = 16 << 20;

/// Capacity of the buffer in which a client encodes its requests. Each client keeps one, so that its memory is used
/// again.
const BUFFER_BYTES: usize = 16 << 10;

/// Why a call failed.
#[derive(Debug)]
pub enum CallError {
    /// The server responded with an error.
    Refused {
        /// The gRPC status code.
        code: i32,
        /// The error's text.
        message: String,
    },
    /// The connection broke, or the response is not valid gRPC.
    Broken(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Refused { code, message } => write!(f, "code {code}: {message}"),
            CallError::Broken(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for CallError {}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> Self {
        CallError::Broken(format!("the connection broke: {error}"))
    }
}

/// Name and password of a user.
#[derive(Clone)]
pub struct Login {
    /// The user's name.
    pub name: String,
    /// The user's password.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The methods that the load generator calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rpc {
    /// etcdserverpb.KV/Range
    Range,
    /// etcdserverpb.KV/Put
    Put,
    /// etcdserverpb.KV/Txn
    Txn,
    /// etcdserverpb.Maintenance/Status
    Status,
    /// etcdserverpb.Auth/Authenticate
    Authenticate,
    /// etcdserverpb.Auth/UserAdd
    UserAdd,
    /// etcdserverpb.Auth/UserGrantRole
    UserGrantRole,
    /// etcdserverpb.Auth/AuthEnable
    AuthEnable,
    /// etcdserverpb.KV/Compact
    Compact,
    /// etcdserverpb.Lease/LeaseGrant
    LeaseGrant,
    /// etcdserverpb.Watch/Watch
    Watch,
    /// etcdserverpb.Cluster/MemberAdd
    MemberAdd,
    /// etcdserverpb.Cluster/MemberRemove
    MemberRemove,
    /// etcdserverpb.KV/DeleteRange
    DeleteRange,
    /// etcdserverpb.Maintenance/HashKV
    HashKv,
    /// etcdserverpb.Maintenance/Snapshot
    Snapshot,
    /// etcdserverpb.KV/RangeStream
    RangeStream,
    /// etcdserverpb.Maintenance/Defragment
    Defragment,
    /// etcdserverpb.Auth/RoleAdd
    RoleAdd,
    /// etcdserverpb.Auth/RoleGrantPermission
    RoleGrantPermission,
    /// etcdserverpb.Lease/LeaseKeepAlive
    LeaseKeepAlive,
    /// v3lockpb.Lock/Lock
    Lock,
    /// v3lockpb.Lock/Unlock
    Unlock,
}

/// The path of each method, in the order of [`Rpc`].
const PATHS: [&str; 23] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/UserAdd",
    "/etcdserverpb.Auth/UserGrantRole",
    "/etcdserverpb.Auth/AuthEnable",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Cluster/MemberAdd",
    "/etcdserverpb.Cluster/MemberRemove",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Auth/RoleAdd",
    "/etcdserverpb.Auth/RoleGrantPermission",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3lockpb.Lock/Lock",
    "/v3lockpb.Lock/Unlock",
];

/// The parts that are equal in all requests to one server.
#[derive(Clone)]
struct RequestTemplate {
    uris: Arc<[Uri; PATHS.len()]>,
    headers: HeaderMap,
}

impl RequestTemplate {
    fn new(scheme: &str, address: SocketAddr) -> Self {
        let uri = |path: &str| {
            let uri = Uri::builder().scheme(scheme).authority(address.to_string()).path_and_query(path).build();
            uri.expect("a scheme, an address and a path are a URI")
        };
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.insert(USER_AGENT, HeaderValue::from_static(concat!("quorate-bench/", env!("CARGO_PKG_VERSION"))));
        Self { uris: Arc::new(PATHS.map(uri)), headers }
    }

    fn request(&self, method: Rpc) -> Request<()> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = self.uris[method as usize].clone();
        *request.headers_mut() = self.headers.clone();
        request
    }
}

/// The server of a connection.
#[derive(Clone)]
pub struct DialTarget {
    /// Its address.
    pub address: SocketAddr,
    /// The TLS client, and the host for which the server's certificate must be valid. `None` for plain TCP.
    pub tls: Option<(Arc<dyn TlsClient>, String)>,
}

/// A client's handle of a connection. Clones share the connection, but each has a buffer of its own.
pub struct Channel {
    endpoint: DialTarget,
    sender: SendRequest<Bytes>,
    template: RequestTemplate,
    buffer: BytesMut,
}

impl Clone for Channel {
    fn clone(&self) -> Self {
        Self {
            endpoint: self.endpoint.clone(),
            sender: self.sender.clone(),
            template: self.template.clone(),
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
        }
    }
}

impl Channel {
    /// Connects to `endpoint`. A task on the calling reactor drives the connection.
    pub async fn connect(endpoint: DialTarget) -> anyhow::Result<Channel> {
        let address = endpoint.address;
        let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        match endpoint.tls.clone() {
            None => Self::over(stream, "http", endpoint).await,
            Some((tls, host)) => {
                let secured = tls.secure(Box::new(stream), host).await;
                let stream = secured.with_context(|| format!("no TLS connection to {address}"))?;
                Self::over(stream, "https", endpoint).await
            }
        }
    }

    /// The address of the server.
    pub fn address(&self) -> SocketAddr {
        self.endpoint.address
    }

    /// Opens another connection to the same server, in the name of the same user.
    pub async fn connect_again(&self) -> anyhow::Result<Channel> {
        let mut channel = Self::connect(self.endpoint.clone()).await?;
        channel.template = self.template.clone();
        Ok(channel)
    }

    async fn over<S>(stream: S, scheme: &str, endpoint: DialTarget) -> anyhow::Result<Channel>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .enable_push(false)
            .handshake(stream)
            .await
            .with_context(|| format!("no HTTP/2 connection to {}", endpoint.address))?;
        tokio::spawn(async move {
            // Every call on the connection gets the same error, so it is ignored here.
            let _ = connection.await;
        });
        Ok(Channel {
            sender,
            template: RequestTemplate::new(scheme, endpoint.address),
            endpoint,
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
        })
    }

    /// Logs in. This channel and its later clones then make their calls in the name of the user.
    pub async fn log_in(&mut self, login: &Login) -> anyhow::Result<()> {
        let request = AuthenticateRequest { name: login.name.clone(), password: login.password.clone() };
        let response = self.call(Rpc::Authenticate, &request).await;
        let response = response.with_context(|| format!("cannot log in as {:?}", login.name))?;
        let mut token = HeaderValue::try_from(AuthenticateResponse::decode(response)?.token)?;
        token.set_sensitive(true);
        self.template.headers.insert(HeaderName::from_static("token"), token);
        Ok(())
    }

    /// Makes a unary call, and returns the encoded message of the response.
    pub async fn call(&mut self, method: Rpc, message: &impl prost::Message) -> Result<Bytes, CallError> {
        let message = self.frame(message);
        std::future::poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut body) = self.sender.send_request(self.template.request(method), false)?;
        body.send_data(message, true)?;
        let response = response.await?;
        let (head, mut body) = response.into_parts();
        if head.status != http::StatusCode::OK {
            return Err(CallError::Broken(format!("not a gRPC server: HTTP status {}", head.status)));
        }
        // A response that has only an error arrives as a single block of headers (gRPC's "Trailers-Only").
        if body.is_end_stream() {
            check_status(&head.headers)?;
        }
        let mut response = Bytes::new();
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
            response = if response.is_empty() {
                data
            } else {
                // Takes the memory over, so that a large response is not copied for each frame.
                let mut longer = BytesMut::from(response);
                longer.extend_from_slice(&data);
                longer.freeze()
            };
        }
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        check_status(&trailers)?;
        if response.len() < MESSAGE_PREFIX_BYTES {
            return Err(CallError::Broken("a response without a message".to_owned()));
        }
        response.advance(MESSAGE_PREFIX_BYTES);
        Ok(response)
    }

    /// Begins a call whose responses are a stream, and sends `message` as its first request.
    pub async fn open(&mut self, method: Rpc, message: &impl prost::Message) -> Result<Responses, CallError> {
        let message = self.frame(message);
        std::future::poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut requests) = self.sender.send_request(self.template.request(method), false)?;
        requests.send_data(message, false)?;
        let (head, body) = response.await?.into_parts();
        if body.is_end_stream() {
            check_status(&head.headers)?;
        }
        Ok(Responses { requests, body, received: Bytes::new() })
    }

    /// Sends another request in the call of `responses`.
    pub fn send_more(&mut self, responses: &mut Responses, message: &impl prost::Message) -> Result<(), CallError> {
        Ok(responses.requests.send_data(self.frame(message), false)?)
    }

    /// Makes a call and drops its responses, until they end or `enough_bytes` have come. Returns their bytes.
    pub async fn drain(
        &mut self,
        method: Rpc,
        message: &impl prost::Message,
        enough_bytes: u64,
    ) -> Result<u64, CallError> {
        let message = self.frame(message);
        std::future::poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut requests) = self.sender.send_request(self.template.request(method), false)?;
        requests.send_data(message, method != Rpc::Watch)?;
        let ((head, mut body), mut bytes) = (response.await?.into_parts(), 0);
        while let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            bytes += data.len() as u64;
            if bytes >= enough_bytes {
                return Ok(bytes);
            }
        }
        check_status(&body.trailers().await?.unwrap_or(head.headers)).map(|()| bytes)
    }

    fn frame(&mut self, message: &impl prost::Message) -> Bytes {
        let len = message.encoded_len();
        self.buffer.reserve(MESSAGE_PREFIX_BYTES + len);
        self.buffer.put_u8(0);
        self.buffer.put_u32(u32::try_from(len).expect("requests are far smaller than 4 GiB"));
        message.encode(&mut self.buffer).expect("the buffer has room for the message");
        self.buffer.split().freeze()
    }
}

/// The responses of a streaming call. Dropping it ends the call.
pub struct Responses {
    requests: h2::SendStream<Bytes>,
    body: h2::RecvStream,
    /// What has arrived of the next messages.
    received: Bytes,
}

impl Responses {
    /// Waits for the next response, and returns its encoded message.
    pub async fn next(&mut self) -> Result<Bytes, CallError> {
        loop {
            if let Some(mut length) = self.received.get(1..MESSAGE_PREFIX_BYTES) {
                let end = MESSAGE_PREFIX_BYTES + length.get_u32() as usize;
                if self.received.len() >= end {
                    return Ok(self.received.split_to(end).slice(MESSAGE_PREFIX_BYTES..));
                }
            }
            let Some(data) = self.body.data().await.transpose()? else {
                let status = check_status(&self.body.trailers().await?.unwrap_or_default());
                let reason = status.map_or_else(|error| error.to_string(), |()| "no error".to_owned());
                return Err(CallError::Broken(format!("the server has ended a stream: {reason}")));
            };
            self.body.flow_control().release_capacity(data.len())?;
            self.received = if self.received.is_empty() { data } else { [&self.received[..], &data].concat().into() };
        }
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    static STATUS: HeaderName = HeaderName::from_static("grpc-status");
    static MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
    let status = headers.get(&STATUS).map(HeaderValue::as_bytes);
    match status {
        Some(b"0") => Ok(()),
        Some(code) => Err(CallError::Refused {
            code: str::from_utf8(code).ok().and_then(|code| code.parse().ok()).unwrap_or(2),
            message: headers
                .get(&MESSAGE)
                .map(|text| String::from_utf8_lossy(text.as_bytes()).into_owned())
                .unwrap_or_default(),
        }),
        None => Err(CallError::Broken("a response without a gRPC status".to_owned())),
    }
}
