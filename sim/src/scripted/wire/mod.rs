//! The client of the tests. It reads only when it is told to, so that it can stop in the middle of a response.

mod call;
mod http;
mod metrics;

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use h2::client::SendRequest;
use prost::Message;
use quorate_http_server::Method;
use quorate_runtime::Rt;
use quorate_runtime::net::{Address, BoxStream};

pub use self::call::{Call, Door};
pub use self::http::{Ask, Http, Page};
pub use self::metrics::Metrics;
use super::verdict::{Refusal, Verdict, patiently, same};
use crate::preset;
use crate::workloads::calling::json;
pub use crate::workloads::calling::json::{described, message};
use quorate_sim_world::World;
use quorate_sim_world::net::{CLIENT_PORT, client_machine};

/// The encoded response to a call, or its status.
pub type CallResult = Result<Bytes, Refusal>;

/// A client of one member. Clones share the connection for gRPC.
#[derive(Clone)]
pub struct Tester {
    world: Arc<World>,
    rt: Rt,
    address: SocketAddr,
    connection: Rc<RefCell<Option<SendRequest<Bytes>>>>,
    /// How many bytes of a gRPC response may come before the client reads them.
    window_bytes: u32,
    /// The way that calls take.
    pub door: Door,
    /// The token that calls carry.
    pub token: Option<String>,
    /// Further metadata of calls. A WebSocket cannot carry it.
    pub metadata: Vec<(&'static str, String)>,
}

impl Tester {
    /// Tells the checkers that the newest connection has an open request of HTTP/1, which a server can only hang up on.
    pub fn allow_hang_up(&self) {
        self.world.net.allow_hang_up(client_machine(preset::CLIENT));
    }

    /// A client on the machine of `rt`, of the member at `ip`.
    pub fn new(world: &Arc<World>, rt: &Rt, ip: IpAddr) -> Self {
        Self {
            world: Arc::clone(world),
            rt: Rt::clone(rt),
            address: SocketAddr::new(ip, CLIENT_PORT),
            connection: Rc::default(),
            window_bytes: 1 << 20,
            door: Door::Grpc,
            token: None,
            metadata: Vec::new(),
        }
    }

    /// A client of another port of the same member, with a connection of its own.
    pub fn at_port(&self, port: u16) -> Self {
        Self { address: SocketAddr::new(self.address.ip(), port), connection: Rc::default(), ..self.clone() }
    }

    /// A client with a connection of its own, on which only `window_bytes` of a response come before it reads them.
    pub fn with_window(&self, window_bytes: u32) -> Self {
        Self { window_bytes, connection: Rc::default(), ..self.clone() }
    }

    /// A client whose calls take `door`.
    pub fn through(&self, door: Door) -> Self {
        Self { door, ..self.clone() }
    }

    /// A client whose calls have one more header.
    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut tester = self.clone();
        tester.metadata.push((name, value.to_owned()));
        tester
    }

    /// Opens a connection, and sends nothing.
    pub async fn dial(&self) -> Verdict<BoxStream> {
        let stream = patiently(self.rt.connect(Address::Tcp(self.address))).await?;
        stream.map_err(|error| format!("cannot connect to {}: {error}", self.address))
    }

    /// The connection for gRPC.
    async fn http2(&self) -> Verdict<SendRequest<Bytes>> {
        let known = self.connection.borrow().clone();
        if let Some(sender) = known {
            return Ok(sender);
        }
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(self.window_bytes).initial_connection_window_size(1 << 30);
        let (sender, connection) = builder.handshake(self.dial().await?).await.map_err(|error| error.to_string())?;
        // If the connection fails, so do its calls.
        self.rt.spawn(Box::pin(async move { drop(connection.await) }));
        self.connection.replace(Some(sender.clone()));
        Ok(sender)
    }

    /// Sends a request of plain HTTP on a new connection, and reads nothing yet.
    pub async fn send(&self, ask: &Ask) -> Verdict<Http> {
        self.world.tell(format!("{}: {ask}", self.address));
        let mut http = Http::new(self.dial().await?);
        http.write(&ask.to_bytes()).await?;
        Ok(http)
    }

    /// The response to a request of plain HTTP.
    pub async fn page(&self, ask: &Ask) -> Verdict<Page> {
        self.send(ask).await?.page().await
    }

    /// The response to a GET of `target`.
    pub async fn get(&self, target: &str) -> Verdict<Page> {
        self.page(&Ask::new(&format!("GET {target}"))).await
    }

    /// The member's metrics.
    pub async fn metrics(&self) -> Verdict<Metrics> {
        let page = self.get("/metrics").await?;
        page.has("content-type", "text/plain; version=0.0.4; charset=utf-8")?;
        Metrics::read(&page.text())
    }

    /// Begins a call with its first request. `request` is in JSON, as the gateway takes it.
    pub async fn begin(&self, method: Method, request: &serde_json::Value) -> Verdict<Call> {
        self.begin_with(method, message(method, request)).await
    }

    /// Begins a call with its first request, which is encoded.
    pub async fn begin_with(&self, method: Method, request: Bytes) -> Verdict<Call> {
        let (address, door, token) = (self.address, self.door, self.token.as_deref().unwrap_or("none"));
        let shown = json::request_for_story(method, &request);
        self.world.tell(format!("{address}: {} {shown} by {door:?}, token {token:.24}", method.name()));
        let mut call = Call::open(self, method).await?;
        call.send(request).await?;
        Ok(call)
    }

    /// Makes a call that has one response.
    pub async fn response(&self, method: Method, request: Bytes) -> CallResult {
        self.begin_with(method, request).await?.only().await
    }

    /// Makes a call that has one response, and decodes it.
    pub async fn call<A: Message + Default>(&self, method: Method, request: &serde_json::Value) -> Result<A, Refusal> {
        decoded(self.response(method, message(method, request)).await?)
    }

    /// Makes a call that must succeed.
    pub async fn ask(&self, method: Method, request: &serde_json::Value) -> Verdict {
        Ok(self.response(method, message(method, request)).await.map(drop)?)
    }

    /// Makes a call that must fail with `refusal`.
    pub async fn refuses(&self, method: Method, request: &serde_json::Value, refusal: impl Into<Refusal>) -> Verdict {
        let got = self.response(method, message(method, request)).await;
        let got = got.map(|response| json::response_for_report(method, response));
        same(&format!("the response to {}", method.name()), got, Err(refusal.into()))
    }
}

/// Encodes a message.
pub fn encoded(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Decodes a response.
pub fn decoded<A: Message + Default>(response: Bytes) -> Result<A, Refusal> {
    Ok(A::decode(response).map_err(|error| format!("a response does not decode: {error}"))?)
}

/// Bytes as JSON has them.
pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    ::base64::Engine::encode(&::base64::engine::general_purpose::STANDARD, bytes)
}
