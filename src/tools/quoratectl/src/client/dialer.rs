//! Connects to one of the user's endpoints, with TLS if needed. Each attempt has a time limit.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use quorate_client::{Connection, Endpoint, Pings, Secure};
use quorate_proto::grpc::health::HealthCheckRequest;
use quorate_proto::grpc::health::health_client::HealthClient;
use quorate_runtime::clock::timeout;
use quorate_runtime::net::{Address, BoxStream, TlsClient};
use quorate_runtime::{BoxFuture, Rt};
use quorate_tls::{TlsDialer, TlsSettings, Validity};
use quorate_types::io_error_text;
use quorate_types::secrets::shown_value;

use super::page::{self, Page, PageRequest};
use crate::failure::{Exit, Failure};
use crate::options::{ClientLimits, TlsOptions};

/// Servers end connections that ping more often than this.
const PING_AFTER_MIN: Duration = Duration::from_secs(10);

/// The longest wait for a server's response that may explain why it has closed a connection.
const EXPLANATION_LIMIT: Duration = Duration::from_secs(1);

const AT_PEER_PORT: &str = "this port is for other members (--listen-peer-urls); clients use another one, usually 2379";

/// The end of the reason if a server accepts a connection and does not respond.
pub const NO_RESPONSE: &str = "no response";

/// The result of asking for a page.
pub struct PageVisit {
    /// The response, or why there is none.
    pub page: Result<Page, String>,
    /// The server's certificate, even if the handshake has failed.
    pub certificate: Option<Validity>,
    /// True if there was a connection, and the time ran out.
    pub is_silent: bool,
}

impl PageVisit {
    /// A visit that has failed before it began.
    pub fn failed(why: String) -> Self {
        Self { page: Err(why), certificate: None, is_silent: false }
    }
}

/// Makes connections to the endpoints of a user.
pub struct Dialer {
    rt: Rt,
    endpoints: Vec<Endpoint>,
    security: TlsOptions,
    /// `None` if no endpoint uses TLS.
    tls: Option<TlsDialer>,
    limit: Duration,
    pings: Pings,
    verbose: bool,
}

impl Dialer {
    /// Parses the endpoints, and reads the certificate files if TLS is used. Does not connect yet.
    pub fn new(rt: &Rt, endpoints: &[String], security: &TlsOptions, limits: &ClientLimits) -> Result<Self, Failure> {
        let wanted = security.is_wanted();
        let parse = |text: &String| {
            let mut endpoint = Endpoint::parse(text)?;
            endpoint.text = shown_value("", text);
            if endpoint.secure == Secure::IfSet {
                endpoint.secure = if wanted { Secure::Always } else { Secure::Never };
            }
            Ok(endpoint)
        };
        // As with etcdctl, one usable endpoint is enough. Scripts often end their list with a comma.
        let parsed: Vec<Result<Endpoint, String>> = endpoints.iter().map(parse).collect();
        if let (Some(Err(text)), true) = (parsed.first(), parsed.iter().all(Result::is_err)) {
            return Err(Failure::Text(Exit::BadArguments, text.clone()));
        }
        for (text, parsed) in endpoints.iter().zip(&parsed) {
            if let (Err(why), false) = (parsed, text.is_empty()) {
                eprintln!("{why}; using the other endpoints");
            }
        }
        let endpoints: Vec<Endpoint> = parsed.into_iter().flatten().collect();
        let tls = match wanted || endpoints.iter().any(|endpoint| endpoint.secure == Secure::Always) {
            true => Some(load(rt, security).map_err(Failure::arguments)?.for_http2()),
            false => None,
        };
        let pings = Pings {
            after: limits.keepalive.max(PING_AFTER_MIN),
            patience: limits.keepalive_response,
            while_idle: false,
        };
        Ok(Self {
            rt: rt.clone(),
            endpoints,
            security: security.clone(),
            tls,
            limit: limits.dial,
            pings,
            verbose: limits.verbose,
        })
    }

    /// The usable endpoints. Positions refer to this list. For each endpoint it is decided whether it uses TLS.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// Connects to an endpoint, and returns its position. Several endpoints are tried at the same time, and the first
    /// to respond wins. The endpoints at the positions `avoided` are tried only if there is no other.
    ///
    /// # Errors
    /// All endpoints that were tried have failed. The text is the reason for the last one.
    pub async fn connect(&self, avoided: &[usize]) -> Result<(usize, Connection), String> {
        if let [endpoint] = &self.endpoints[..] {
            return Ok((0, self.connect_to(endpoint).await?));
        }
        let has_other = (0..self.endpoints.len()).any(|at| !avoided.contains(&at));
        let others = self.endpoints.iter().enumerate().filter(|(at, _)| !has_other || !avoided.contains(at));
        let attempts = others.map(|(at, endpoint)| -> BoxFuture<'_, _> {
            Box::pin(async move {
                let connection = self.connect_to(endpoint).await?;
                self.await_response(endpoint, &connection).await?;
                Ok((at, connection))
            })
        });
        select_ok(attempts).await.map(|(connected, _)| connected)
    }

    /// Connects to one endpoint, and does not wait for its response.
    pub async fn connect_to(&self, endpoint: &Endpoint) -> Result<Connection, String> {
        let named = |text: String| format!("{}: {text}", endpoint.text);
        let connecting = async {
            let (stream, address) = self.stream(endpoint, self.tls.as_ref()).await.map_err(|error| {
                // Only the port for peers refuses HTTP/2 in the handshake.
                let text = io_error_text(&error);
                if text.ends_with("no application protocol") { format!("{text}: {AT_PEER_PORT}") } else { text }
            })?;
            let connection = Connection::with_pings(&self.rt, stream, address, self.pings).await;
            connection.map(|connection| connection.named(endpoint)).map_err(|error| error.to_string())
        };
        let connected = match timeout(&*self.rt, self.limit, connecting).await {
            Ok(connected) => connected.map_err(named),
            Err(_) => Err(named("no connection in time".into())),
        };
        if self.verbose {
            match &connected {
                Ok(_) => eprintln!("{}: connected", endpoint.text),
                Err(reason) => eprintln!("{reason}"),
            }
        }
        connected
    }

    /// Opens a stream to an endpoint, with TLS if the endpoint requires it.
    async fn stream(&self, endpoint: &Endpoint, tls: Option<&TlsDialer>) -> io::Result<(BoxStream, Address)> {
        let tls = tls
            .filter(|_| endpoint.secure == Secure::Always)
            .map(|tls| (tls as &dyn TlsClient, self.server_name(endpoint)));
        endpoint.open(&self.rt, tls).await
    }

    /// The name for which the certificate of `endpoint` must be valid.
    fn server_name(&self, endpoint: &Endpoint) -> String {
        match self.security.server_name.as_str() {
            "" => endpoint.host(),
            name => name.to_owned(),
        }
    }

    /// Waits until a server responds to a small request. The kernel accepts connections even for a server that hangs.
    async fn await_response(&self, endpoint: &Endpoint, connection: &Connection) -> Result<(), String> {
        let mut client = HealthClient::with_origin(connection.clone(), connection.origin());
        let asked = timeout(&*self.rt, self.limit, client.check(HealthCheckRequest::default())).await;
        // An error status also counts as a response, unless the connection has failed.
        match asked {
            Ok(_) if !connection.is_closed() => Ok(()),
            Ok(_) => Err(format!("{}: {}", endpoint.text, self.why_closed(endpoint).await.unwrap_or(NO_RESPONSE))),
            Err(_) => Err(format!("{}: {NO_RESPONSE}", endpoint.text)),
        }
    }

    /// Why a server has closed a connection, if the user has chosen the wrong port or scheme. It asks for a page that
    /// only the port for peers has.
    pub async fn why_closed(&self, endpoint: &Endpoint) -> Option<&'static str> {
        match timeout(&*self.rt, EXPLANATION_LIMIT, self.page(endpoint, "/raft/probing")).await.ok()? {
            Ok(page) if page.contains("\"OK\"") => Some(AT_PEER_PORT),
            Err(response) if response.contains(" 400 ") && endpoint.secure == Secure::Never => {
                Some("the server seems to expect TLS: use https://, and --cacert")
            }
            _ => None,
        }
    }

    /// Reads a page of an endpoint over HTTP.
    pub async fn page(&self, endpoint: &Endpoint, path: &str) -> Result<String, String> {
        self.visit(endpoint, PageRequest::of(path), None).await.page?.into_content()
    }

    /// Asks an endpoint for a page, and waits for at most `limit`.
    pub async fn visit(&self, endpoint: &Endpoint, request: PageRequest<'_>, limit: Option<Duration>) -> PageVisit {
        let (mut is_connected, mut certificate) = (false, None);
        let reading = Box::pin(async {
            let (mut stream, _) = self.stream(endpoint, None).await.map_err(|error| io_error_text(&error))?;
            is_connected = true;
            if endpoint.secure == Secure::Always {
                // `self.tls` negotiates HTTP/2. The page is read by HTTP/1, so it needs a TLS dialer of its own.
                let (secured, shown) =
                    load(&self.rt, &self.security)?.examine(stream, self.server_name(endpoint)).await;
                certificate = shown;
                stream = secured?;
            }
            page::read(stream, &endpoint.host(), request).await.map_err(|error| io_error_text(&error))
        });
        let read = match limit {
            Some(limit) => timeout(&*self.rt, limit, reading).await,
            None => Ok(reading.await),
        };
        let is_silent = read.is_err() && is_connected;
        let why = if is_connected { NO_RESPONSE } else { "no connection in time" };
        PageVisit { page: read.unwrap_or_else(|_| Err(why.into())), certificate, is_silent }
    }
}

/// Reads the certificate files.
pub fn load(rt: &Rt, security: &TlsOptions) -> Result<TlsDialer, String> {
    let settings = TlsSettings {
        cert_file: security.cert.clone(),
        key_file: security.key.clone(),
        trusted_ca_file: security.cacert.clone(),
        trusts_every_server: security.skip_verify,
        ..TlsSettings::default()
    };
    TlsDialer::load(rt, &rt.worker("certificates"), &Arc::new(settings))
}
