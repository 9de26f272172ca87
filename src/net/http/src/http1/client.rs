//! Sends requests to the servers of their URLs, directly or through a proxy. It follows no redirection.

use std::io;

use bytes::Bytes;
use http::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use http::{Request, Response, Uri};
use http_body_util::{Empty, Full};
use hyper::client::conn::http1;
use quorate_runtime::dial::dial;
use quorate_runtime::net::{BoxStream, TlsClient};
use quorate_runtime::{Rt, pin, select};
use quorate_types::io_error_text;

use super::connection::{Connection, failure, whole};
use super::pool::Pool;
use crate::{HyperStream, UpgradedStream};

/// A proxy for HTTP. It gets requests without TLS as they are, and makes a tunnel for the others.
#[derive(Clone, Debug)]
pub struct Proxy {
    /// Its URL.
    pub url: Uri,
    /// The value of the header `Proxy-Authorization`.
    pub login: Option<HeaderValue>,
}

/// A client for `http` and `https` URLs.
pub struct Client {
    rt: Rt,
    tls: Box<dyn TlsClient>,
    proxy: Option<Proxy>,
    pool: Pool,
    response_bytes_max: usize,
}

impl Client {
    /// A client that reads responses of at most `response_bytes_max`.
    pub fn new(rt: &Rt, tls: Box<dyn TlsClient>, proxy: Option<Proxy>, response_bytes_max: usize) -> Self {
        Self { rt: rt.clone(), tls, proxy, pool: Pool::new(rt, None), response_bytes_max }
    }

    /// Sends a request over a connection of its own, so that it arrives at most once, and reads the whole response.
    pub async fn send_once(&self, request: Request<Bytes>) -> io::Result<Response<Bytes>> {
        let (url, request) = self.addressed(request)?;
        Connection::fetch(Box::pin(self.connect(&url)).await?, request, self.response_bytes_max).await
    }

    /// Sends a request that may arrive several times, and reads the whole response. Connections are used again.
    pub async fn send_repeatable(&self, request: Request<Bytes>) -> io::Result<Response<Bytes>> {
        let (url, request) = self.addressed(request)?;
        let server = format!("{}://{}", scheme(&url), host_and_port(&url));
        let response = self.pool.send(&server, request, true, Box::pin(self.connect(&url))).await?;
        whole(response, self.response_bytes_max).await
    }

    /// The URL of `request`, and the request with the target and the headers for the next hop.
    fn addressed(&self, request: Request<Bytes>) -> io::Result<(Uri, Request<Full<Bytes>>)> {
        let (url, mut request) = (request.uri().clone(), request.map(Full::new));
        let host = url.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or_default();
        request.headers_mut().insert(HOST, host.parse().map_err(io::Error::other)?);
        let mut target = url.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        if let Some(proxy) = self.proxy.as_ref().filter(|_| !is_secure(&url)) {
            target = format!("{}://{host}{target}", scheme(&url));
            request.headers_mut().extend(proxy.login.clone().map(|login| (PROXY_AUTHORIZATION, login)));
        }
        *request.uri_mut() = target.parse().map_err(io::Error::other)?;
        Ok((url, request))
    }

    async fn connect(&self, url: &Uri) -> io::Result<BoxStream> {
        let Some(proxy) = &self.proxy else { return self.dial(url).await.map_err(failed_at("", url)) };
        let stream = self.dial(&proxy.url).await.map_err(failed_at("the proxy ", &proxy.url))?;
        if !is_secure(url) {
            return Ok(stream);
        }
        let stream = tunnel(stream, proxy, &host_and_port(url)).await.map_err(failed_at("the proxy ", &proxy.url))?;
        self.tls.secure(stream, host(url)).await.map_err(failed_at("", url))
    }

    async fn dial(&self, url: &Uri) -> io::Result<BoxStream> {
        let (stream, _) = dial(&self.rt, &host(url), port(url)).await?;
        if is_secure(url) { self.tls.secure(stream, host(url)).await } else { Ok(stream) }
    }
}

/// Asks the proxy at the other end of `stream` to pass on all further bytes to `server`.
async fn tunnel(stream: BoxStream, proxy: &Proxy, server: &str) -> io::Result<BoxStream> {
    let mut request =
        Request::connect(server).header(HOST, server).body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    request.headers_mut().extend(proxy.login.clone().map(|login| (PROXY_AUTHORIZATION, login)));
    let opening = http1::Builder::new().title_case_headers(true).handshake(HyperStream::new(stream));
    let (mut sender, driver) = opening.await.map_err(|error| failure(&error))?;
    let asking = async {
        let response = sender.send_request(request).await.map_err(|error| failure(&error))?;
        if !response.status().is_success() {
            return Err(io::Error::other(format!(
                "it responds with {} for {server}: check the proxy's URL and rules",
                response.status()
            )));
        }
        hyper::upgrade::on(response).await.map_err(|error| failure(&error))
    };
    pin!(asking);
    let upgraded = select! {
        biased;
        done = &mut asking => done,
        // The driver ends when it has handed over the stream, or has failed. `asking` then tells which.
        _ = driver.with_upgrades() => asking.await,
    };
    Ok(Box::new(UpgradedStream::new(upgraded?)))
}

fn scheme(url: &Uri) -> &str {
    url.scheme_str().unwrap_or("http")
}

fn is_secure(url: &Uri) -> bool {
    scheme(url) == "https"
}

fn host(url: &Uri) -> String {
    url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

fn port(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(if is_secure(url) { 443 } else { 80 })
}

fn host_and_port(url: &Uri) -> String {
    format!("{}:{}", url.host().unwrap_or_default(), port(url))
}

fn failed_at(role: &str, url: &Uri) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{role}{}: {}", host_and_port(url), io_error_text(&error)))
}

#[cfg(test)]
mod tests {
    use quorate_runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use quorate_runtime::join;
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    #[test]
    fn ports_follow_from_the_scheme() {
        for (url, place) in [
            ("http://h/t", "h:80"),
            ("https://h/t", "h:443"),
            ("http://u:p@h:7/t", "h:7"),
            ("https://[::1]/t", "[::1]:443"),
        ] {
            assert_eq!(host_and_port(&url.parse().unwrap()), place);
        }
    }

    /// The first bytes of a tunnel whose proxy sends `response`.
    fn through_proxy(response: &'static str) -> Result<String, String> {
        TokioRuntime::run(1, async move |_| {
            let (ours, mut theirs) = tokio::io::duplex(1024);
            let proxy =
                Proxy { url: Uri::from_static("http://p"), login: Some(HeaderValue::from_static("Basic eA==")) };
            let serving = async {
                let expected = b"CONNECT h:443 HTTP/1.1\r\nHost: h:443\r\nProxy-Authorization: Basic eA==\r\n\r\n";
                let mut asked = vec![0; expected.len()];
                theirs.read_exact(&mut asked).await.unwrap();
                assert_eq!(asked, expected);
                theirs.write_all(response.as_bytes()).await.unwrap();
            };
            let (stream, ()) = join!(tunnel(Box::new(ours), &proxy, "h:443"), serving);
            let mut first = [0; 5];
            stream.map_err(|error| error.to_string())?.read_exact(&mut first).await.unwrap();
            Ok(String::from_utf8_lossy(&first).into_owned())
        })
    }

    #[test]
    fn any_success_opens_a_tunnel_and_loses_no_byte() {
        for response in [
            "HTTP/1.1 200 OK\r\n\r\nhello",
            "HTTP/1.0 200 Connection established\r\nContent-Length: 0\r\n\r\nhello",
            "HTTP/1.1 201 Created\r\n\r\nhello",
        ] {
            assert_eq!(through_proxy(response).as_deref(), Ok("hello"), "{response}");
        }
        let refused = through_proxy("HTTP/1.1 407 Who\r\nContent-Length: 9\r\n\r\n").unwrap_err();
        assert!(refused.starts_with("it responds with 407 Proxy Authentication Required for h:443"), "{refused}");
        assert!(through_proxy("SSH-2.0\r\n").unwrap_err().contains("invalid HTTP"));
    }
}
