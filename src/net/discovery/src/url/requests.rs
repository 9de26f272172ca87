//! HTTP requests to a discovery service, directly or through a proxy. Each request has a connection of its own.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, StatusCode, Uri};
use quorate_http::http1::{Client, Proxy};
use quorate_runtime::Rt;
use quorate_runtime::clock::timeout;
use quorate_tls::{TlsDialer, TlsSettings};
use quorate_types::io_error_text;
use quorate_types::secrets::without_url_passwords;

/// The longest response that is read.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 10;

/// A response of the service.
pub struct HttpResponse {
    pub status: StatusCode,
    /// etcd's index, if the response has it.
    pub index: Option<u64>,
    pub body: Bytes,
}

/// Sends HTTP requests to a discovery service.
pub struct HttpClient {
    rt: Rt,
    client: Client,
}

impl HttpClient {
    /// A client that uses the HTTP proxy `proxy`, unless that is empty. The scheme of the proxy may be missing.
    pub fn new(rt: &Rt, proxy: &str) -> Result<Self, String> {
        let tls = TlsDialer::load(rt, &rt.worker("discovery-tls"), &Arc::new(TlsSettings::default()))?;
        let proxy = match proxy {
            "" => None,
            given => Some(parse_proxy(given).map_err(|why| invalid_proxy(given, &why))?),
        };
        Ok(Self { rt: rt.clone(), client: Client::new(rt, Box::new(tls), proxy, RESPONSE_BYTES_MAX) })
    }

    /// Sends a request with an optional form, and reads the whole response. Follows redirections. `limit` is the time
    /// limit for all these steps together.
    ///
    /// # Errors
    /// There is no complete response. The service may have executed the request.
    pub async fn send(&self, method: Method, url: Uri, form: &str, limit: Duration) -> Result<HttpResponse, String> {
        let sending = async {
            let mut url = url;
            for _ in 0..=REDIRECTS_MAX {
                let response = self.client.send_once(request(&method, &url, form)?).await;
                let (head, body) = response.map_err(|error| io_error_text(&error))?.into_parts();
                let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
                if !head.status.is_redirection() {
                    let index = header("x-etcd-index").and_then(|index| index.parse().ok());
                    return Ok(HttpResponse { status: head.status, index, body });
                }
                let to = header("location").ok_or("location header not set")?;
                url = absolute(&url, to.parse().map_err(|_| format!("location header not valid URL: {to}"))?)?;
            }
            Err(format!("too many redirections ({REDIRECTS_MAX})"))
        };
        timeout(&*self.rt, limit, Box::pin(sending)).await.unwrap_or_else(|_| Err("no answer in time".into()))
    }
}

/// The address of a proxy without its user and password, which must not reach a log.
pub fn without_login(proxy: &str) -> &str {
    proxy.rsplit_once('@').map_or(proxy, |(_login, host)| host)
}

fn invalid_proxy(proxy: &str, why: &str) -> String {
    format!("invalid proxy address \"{}\": {why}", without_login(proxy))
}

fn parse_proxy(text: &str) -> Result<Proxy, String> {
    let text =
        if text.starts_with("http") && text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let url = parse_url(&text)?;
    Ok(Proxy { login: login(&url), url })
}

/// Refuses a password with a slash, whose parts would be sent and logged as a port and a path.
pub fn parse_url(text: &str) -> Result<Uri, String> {
    let url: Uri = text.parse().map_err(|error: http::uri::InvalidUri| error.to_string())?;
    if login(&url).is_none() && without_url_passwords(text) != text {
        return Err("the password has a character that needs a percent escape".to_owned());
    }
    Ok(url)
}

fn request(method: &Method, url: &Uri, form: &str) -> Result<Request<Bytes>, String> {
    let mut request = Request::builder().method(method).uri(url);
    if let Some(login) = login(url) {
        request = request.header(AUTHORIZATION, login);
    }
    if !form.is_empty() {
        request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    }
    request.body(Bytes::from(form.to_owned())).map_err(|error| error.to_string())
}

/// The target of a redirection from `url`.
fn absolute(url: &Uri, to: Uri) -> Result<Uri, String> {
    if to.authority().is_some() {
        return Ok(to);
    }
    let mut parts = to.into_parts();
    (parts.scheme, parts.authority) = (url.scheme().cloned(), url.authority().cloned());
    Uri::from_parts(parts).map_err(|error| format!("location header not valid URL: {error}"))
}

/// The header for the user and the password in a URL.
fn login(url: &Uri) -> Option<HeaderValue> {
    let (user, _host) = url.authority()?.as_str().rsplit_once('@')?;
    let login = format!("Basic {}", STANDARD.encode(user));
    Some(HeaderValue::try_from(login).expect("base64 is valid in a header"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_may_lack_a_scheme_and_have_a_login() {
        let proxy = |text| parse_proxy(text).map(|proxy| (proxy.url.to_string(), proxy.login));
        assert_eq!(proxy("10.0.0.1:3128"), Ok(("http://10.0.0.1:3128/".into(), None)));
        assert_eq!(proxy("https://p"), Ok(("https://p/".into(), None)));
        let (endpoint, login) = proxy("http://ann:secret@p:1").unwrap();
        assert_eq!(
            (endpoint.as_str(), login.unwrap().to_str().unwrap()),
            ("http://ann:secret@p:1/", "Basic YW5uOnNlY3JldA==")
        );
        assert_eq!(proxy("http://a b").unwrap_err(), "invalid uri character");
        assert!(proxy("http://ann:a/b@p:1").unwrap_err().contains("percent escape"));
    }

    #[test]
    fn the_error_for_an_invalid_proxy_has_no_password() {
        assert_eq!(invalid_proxy("http://ann:secret@a b", "why"), r#"invalid proxy address "a b": why"#);
    }

    #[test]
    fn a_redirection_may_be_relative() {
        let from: Uri = "https://h:1/a?b".parse().unwrap();
        let to = |to: &str| absolute(&from, to.parse().unwrap()).unwrap().to_string();
        assert_eq!((to("/c?d").as_str(), to("http://i/e").as_str()), ("https://h:1/c?d", "http://i/e"));
    }
}
