//! HTTP/1.1 requests to one server, over connections that are used again. Redirections are not followed, so a signed
//! request reaches only the server that the operator has named, directly or through the tunnel of a proxy.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::SendRequest;
use hyper_util::client::proxy::matcher::Intercept;
use quorate_http::http1;
use quorate_runtime::Rt;
use quorate_runtime::dial::dial;
use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use quorate_runtime::net::{BoxStream, TlsClient as _};
use quorate_tls::{TlsDialer, TlsSettings};
use quorate_types::io_error_text;

use super::OBJECT_BYTES_MAX;

type Sender = SendRequest<Full<Bytes>>;

/// The longest answer of a proxy to `CONNECT`.
const PROXY_ANSWER_BYTES_MAX: usize = 16 << 10;

pub(super) struct HttpClient {
    rt: Rt,
    tls: TlsDialer,
    proxy: Option<Intercept>,
    idle: Mutex<Vec<Sender>>,
}

impl HttpClient {
    /// A client that trusts the certificates in `ca_file`, or the system's if that is empty.
    pub fn new(rt: &Rt, ca_file: &str, proxy: Option<Intercept>) -> Result<Self, String> {
        let settings = Arc::new(TlsSettings { trusted_ca_file: ca_file.to_owned(), ..TlsSettings::default() });
        Ok(Self {
            rt: rt.clone(),
            tls: TlsDialer::load(rt, &rt.worker("archive-tls"), &settings)?,
            proxy,
            idle: Mutex::default(),
        })
    }

    /// Sends a request that may be repeated, and reads the whole answer.
    pub async fn send(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> io::Result<(StatusCode, Bytes)> {
        let url: Uri = url.parse().map_err(io::Error::other)?;
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        // The server may have closed an idle connection.
        if let Some(sender) = idle
            && let Ok(answer) = self.exchange(sender, &method, &url, headers, body.clone()).await
        {
            return Ok(answer);
        }
        let sender = Box::pin(self.connect(&url)).await?;
        self.exchange(sender, &method, &url, headers, body).await
    }

    async fn exchange(
        &self,
        mut sender: Sender,
        method: &Method,
        url: &Uri,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> io::Result<(StatusCode, Bytes)> {
        let request = headers
            .iter()
            .fold(Request::builder(), |request, (name, value)| request.header(*name, *value))
            .method(method)
            .uri(url.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
            .header(CONTENT_LENGTH, body.len())
            .body(Full::new(body))
            .map_err(io::Error::other)?;
        sender.ready().await.map_err(io::Error::other)?;
        let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, OBJECT_BYTES_MAX).collect().await.map_err(io::Error::other)?.to_bytes();
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(sender);
        Ok((head.status, body))
    }

    async fn connect(&self, url: &Uri) -> io::Result<Sender> {
        let stream = match &self.proxy {
            None => self.dial(url).await.map_err(failed_at("", url))?,
            Some(proxy) => self.tunnel(proxy, url).await.map_err(failed_at("the proxy ", proxy.uri()))?,
        };
        let stream = self.secure(stream, url).await.map_err(failed_at("", url))?;
        http1::connect(&self.rt, stream).await.map_err(io::Error::other)
    }

    async fn dial(&self, url: &Uri) -> io::Result<BoxStream> {
        Ok(dial(&self.rt, &host(url), port(url)).await?.0)
    }

    async fn secure(&self, stream: BoxStream, url: &Uri) -> io::Result<BoxStream> {
        if url.scheme_str() == Some("https") { self.tls.secure(stream, host(url)).await } else { Ok(stream) }
    }

    /// A stream to the server of `url` through `proxy`.
    async fn tunnel(&self, proxy: &Intercept, url: &Uri) -> io::Result<BoxStream> {
        let mut stream = self.secure(self.dial(proxy.uri()).await?, proxy.uri()).await?;
        let login = proxy.basic_auth().and_then(|login| login.to_str().ok());
        let login = login.map(|login| format!("Proxy-Authorization: {login}\r\n")).unwrap_or_default();
        let server = authority(url);
        stream.write_all(format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{login}\r\n").as_bytes()).await?;
        stream.flush().await?;
        // Byte by byte, because what follows the answer is the server's.
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") && answer.len() < PROXY_ANSWER_BYTES_MAX {
            answer.push(stream.read_u8().await?);
        }
        match answer.split(|byte| *byte == b' ').nth(1).and_then(|status| StatusCode::from_bytes(status).ok()) {
            Some(status) if status.is_success() => Ok(stream),
            Some(status) => Err(io::Error::other(format!("it answers {status} for {server}: check HTTPS_PROXY"))),
            None => Err(io::Error::other("it does not speak HTTP: check HTTPS_PROXY")),
        }
    }
}

fn host(url: &Uri) -> String {
    url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

fn port(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 })
}

fn authority(url: &Uri) -> String {
    format!("{}:{}", url.host().unwrap_or_default(), port(url))
}

fn failed_at(role: &str, url: &Uri) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{role}{}: {}", authority(url), io_error_text(&error)))
}
