//! Checks the host and the origin of plain HTTP requests, so that a web page cannot use a visitor's browser to reach
//! this server.
//!
//! A member refuses web pages on every port, by the rules of [`web_pages`]. On the client port, it also
//! applies etcd's list of hosts, which holds for all clients, and adds the headers for origins (`server/embed/serve.go`,
//! `accessController`). The proxy for plain HTTP (`quorate_proxy`) does the same.

use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderMap,
    HeaderValue, ORIGIN,
};
use http::request::Parts;
use http::{Request, Response, StatusCode, Uri};
use quorate_http::web_pages::{self, ALL, LogPace};
use quorate_runtime::Rt;
use quorate_runtime::clock::MonoTime;

use crate::pages::response;

const METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
const HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");

/// The origins and hosts that the operator allows (`--cors`, `--host-whitelist`). A list that contains `*` allows
/// everything.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The origins whose web pages may use this server.
    pub origins: Vec<String>,
    /// The host names that requests may use for this server. An empty list allows all.
    pub hosts: Vec<String>,
    /// The pace of the log lines about refused pages and hosts.
    pub pace: LogPace,
}

impl Access {
    /// A refusal if the request comes from a web page that is not allowed. `is_secure` is true if it came over TLS.
    pub fn refuse_page<B: From<Bytes>>(
        &self,
        rt: &Rt,
        request: &Request<impl Sized>,
        is_secure: bool,
    ) -> Option<Response<B>> {
        let (uri, headers) = (request.uri(), request.headers());
        let is_listed = || !allows(&self.hosts, ALL) && allows(&self.hosts, &host_name(uri, headers));
        let refusal = web_pages::refusal(request.method(), uri, headers, &self.origins, is_secure || is_listed())?;
        refusal.log(&self.pace, rt.mono_now());
        let text = format!("{}. To allow it, start the server with --cors '{}'", refusal.why, refusal.allowed_by);
        Some(response::error(StatusCode::FORBIDDEN, &text))
    }

    /// A refusal if the request names a host that is not on the list.
    pub fn refuse_host<B: From<Bytes>>(&self, now: MonoTime, uri: &Uri, headers: &HeaderMap) -> Option<Response<B>> {
        if allows(&self.hosts, ALL) {
            return None;
        }
        let host = host_name(uri, headers);
        if allows(&self.hosts, &host) {
            return None;
        }
        if let Some(unlogged) = self.pace.allow(now) {
            tracing::warn!(host, unlogged, "rejecting HTTP request to prevent DNS rebinding attacks");
        }
        let text = format!(
            "This request names the host {host:?}, which is not on the server's list (CVE-2018-5702). Either use TLS, or start \
             the server with --host-whitelist and this name."
        );
        Some(response::error(StatusCode::MISDIRECTED_REQUEST, &text))
    }

    /// Adds the headers that allow a browser to show the response to a page from origin `asked`, if that is on the
    /// list.
    pub fn tell_origin(&self, asked: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let origin = if self.origins.iter().any(|known| known == ALL) {
            HeaderValue::from_static(ALL)
        } else {
            let is_listed =
                |origin: &&HeaderValue| origin.to_str().is_ok_and(|origin| web_pages::is_listed(&self.origins, origin));
            let Some(origin) = asked.filter(is_listed) else { return };
            origin.clone()
        };
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HEADERS);
    }
}

/// The origin of the page that sent the request.
pub fn origin(parts: &Parts) -> Option<HeaderValue> {
    parts.headers.get(ORIGIN).cloned()
}

fn allows(list: &[String], name: &str) -> bool {
    list.is_empty() || list.iter().any(|known| known == ALL || known == name)
}

/// The host that a request names, without its port.
fn host_name(uri: &Uri, headers: &HeaderMap) -> String {
    let named = uri.authority().map(|authority| authority.as_str().to_owned());
    let named = named.or_else(|| Some(String::from_utf8_lossy(headers.get(HOST)?.as_bytes()).into_owned()));
    let named = named.unwrap_or_default();
    // A host without a port stays as it is, with its brackets, as in Go.
    match named.rsplit_once(':') {
        Some((host, _)) if host.starts_with('[') && host.ends_with(']') => host[1..host.len() - 1].to_owned(),
        Some((host, _)) if !host.contains([':', '[', ']']) => host.to_owned(),
        _ => named,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonoTime = MonoTime::from_nanos(0);

    fn naming(host: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))])
    }

    #[test]
    fn host_names_are_split_by_gos_rules() {
        for (named, host) in
            [("a:1", "a"), ("a", "a"), ("[::1]:1", "::1"), ("[::1]", "[::1]"), ("::1", "::1"), ("", ""), ("a:", "a")]
        {
            assert_eq!(host_name(&Uri::default(), &naming(named)), host, "{named}");
        }
        assert_eq!(host_name(&Uri::from_static("http://b:2/x"), &naming("a:1")), "b");
    }

    #[test]
    fn a_request_for_another_host_is_refused() {
        let access = Access { hosts: vec!["good".into()], ..Access::default() };
        assert!(access.refuse_host::<Bytes>(NOW, &Uri::default(), &naming("good:2379")).is_none());
        let refused = access.refuse_host::<Bytes>(NOW, &Uri::default(), &naming("evil:2379")).unwrap();
        assert_eq!(refused.status(), StatusCode::MISDIRECTED_REQUEST);
        assert!(Access::default().refuse_host::<Bytes>(NOW, &Uri::default(), &naming("evil")).is_none());
        let all = Access { hosts: vec!["*".into()], ..Access::default() };
        assert!(all.refuse_host::<Bytes>(NOW, &Uri::default(), &naming("evil")).is_none());
    }

    #[test]
    fn only_listed_origins_may_read_responses() {
        let allowed = |origins: &[&str], asked: Option<&'static str>| {
            let origins = origins.iter().map(|origin| (*origin).to_owned()).collect();
            let mut headers = HeaderMap::new();
            let asked = asked.map(HeaderValue::from_static);
            Access { origins, ..Access::default() }.tell_origin(asked.as_ref(), &mut headers);
            headers.get(ACCESS_CONTROL_ALLOW_ORIGIN).map(|origin| origin.to_str().unwrap().to_owned())
        };
        assert_eq!(allowed(&["*"], None).as_deref(), Some("*"));
        assert_eq!(allowed(&[], Some("http://a")), None);
        assert_eq!(allowed(&["http://a", "http://b"], Some("http://b")).as_deref(), Some("http://b"));
        assert_eq!(allowed(&["http://a"], Some("http://c")), None);
        assert_eq!(allowed(&["http://a"], None), None);
    }
}
