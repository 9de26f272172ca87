//! Requests to one server. Redirections are not followed, so a signed request reaches only the server that the operator
//! has named, directly or through the tunnel of a proxy.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{Method, Request, StatusCode};
use hyper_util::client::proxy::matcher::Intercept;
use quorate_http::http1::{Client, Proxy};
use quorate_runtime::Rt;
use quorate_tls::{TlsDialer, TlsSettings};

use super::OBJECT_BYTES_MAX;

pub(super) struct HttpClient(Client);

impl HttpClient {
    /// A client that trusts the certificates in `ca_file`, or the system's if that is empty.
    pub fn new(rt: &Rt, ca_file: &str, proxy: Option<Intercept>) -> Result<Self, String> {
        let settings = Arc::new(TlsSettings { trusted_ca_file: ca_file.to_owned(), ..TlsSettings::default() });
        let tls = TlsDialer::load(rt, &rt.worker("archive-tls"), &settings)?;
        let proxy = proxy.map(|proxy| Proxy { url: proxy.uri().clone(), login: proxy.basic_auth().cloned() });
        Ok(Self(Client::new(rt, Box::new(tls), proxy, OBJECT_BYTES_MAX)))
    }

    /// Sends a request that may be repeated, and reads the whole response.
    pub async fn send(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> io::Result<(StatusCode, Bytes)> {
        let request = headers
            .iter()
            .fold(Request::builder(), |request, (name, value)| request.header(*name, *value))
            .method(method)
            .uri(url)
            .header(CONTENT_LENGTH, body.len())
            .body(body)
            .map_err(io::Error::other)?;
        let response = self.0.send_repeatable(request).await?;
        Ok((response.status(), response.into_body()))
    }
}
