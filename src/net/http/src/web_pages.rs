//! Refuses the requests that a web page sends through its visitor's browser, unless the operator allows that page.
//!
//! A browser reaches addresses that the page's author cannot, such as `localhost`. A page has two ways to use that:
//!
//! - It names this server. The browser then says that the request comes from another origin.
//! - Its own host name is made to resolve to this server (DNS rebinding). The browser then sees one origin, and the
//!   request names that host. This fails over TLS, and with an IP address or `localhost`.
//!
//! Only requests of browsers are judged, so other clients can use any host name.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::header::{
    ACCEPT_ENCODING, ACCEPT_LANGUAGE, AsHeaderName, HOST, ORIGIN, RANGE, REFERER, SEC_WEBSOCKET_KEY, USER_AGENT,
};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Method, Uri};
use quorate_runtime::clock::MonoTime;

/// In a list of origins, allows every page.
pub const ALL: &str = "*";

const FETCH_SITE: &str = "sec-fetch-site";
const FETCH_MODE: &str = "sec-fetch-mode";

const FOREIGN: &str = "this server does not respond to web pages of other origins";
const REBOUND: &str = "without TLS, this server serves a browser only at an IP address or at localhost, and a request \
    with the header Accept-Language or Origin looks like a browser's";

/// The shortest time between two log lines about refusals.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// No host name is longer, with its scheme and its port.
const ORIGIN_BYTES_MAX: usize = 300;

/// Why a request is refused.
#[derive(Debug)]
pub struct Refusal {
    /// The reason, for the client.
    pub why: &'static str,
    /// The value of `--cors` that allows this request.
    pub allowed_by: String,
}

impl Refusal {
    fn new(why: &'static str, page: &str) -> Self {
        Self { why, allowed_by: origin_of(page).unwrap_or_else(|| ALL.to_owned()) }
    }

    /// Logs this refusal, if `pace` allows it.
    pub fn log(&self, pace: &LogPace, now: MonoTime) {
        if let Some(unlogged) = pace.allow(now) {
            let (reason, origin) = (self.why, &self.allowed_by);
            tracing::warn!(reason, origin, unlogged, "refused a request that may come from a web page");
        }
    }
}

/// Keeps clients from flooding the log with one kind of line. Clones share the pace.
#[derive(Clone, Debug, Default)]
pub struct LogPace(Arc<Mutex<(Option<MonoTime>, u64)>>);

impl LogPace {
    /// If a line may be logged `now`, returns how many were left out before it.
    pub fn allow(&self, now: MonoTime) -> Option<u64> {
        let (next_at, unlogged) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if next_at.is_some_and(|at| now < at) {
            *unlogged += 1;
            return None;
        }
        *next_at = Some(now + LOG_INTERVAL);
        Some(std::mem::take(unlogged))
    }
}

/// Says why a request is refused, if it is. `allowed` has the origins of the pages that may use this server, and
/// `trusts_host` is true if TLS or the operator vouches for the host that the request names.
pub fn refusal(
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
    allowed: &[String],
    trusts_host: bool,
) -> Option<Refusal> {
    let has_origin = headers.get(ORIGIN).is_some_and(|origin| !origin.is_empty());
    if !has_origin && !is_browser(method, headers) || allowed.iter().any(|known| known == ALL) {
        return None;
    }
    let host = uri.authority().map_or_else(|| text(headers, HOST), Authority::as_str);
    // A page can leave out the address in `Referer`, but cannot give one of another origin.
    let page = text(headers, if has_origin { ORIGIN } else { REFERER });
    if is_listed(allowed, page) {
        return None;
    }
    if has_origin {
        let is_own = page.split_once("://").is_some_and(|(_, named)| named.eq_ignore_ascii_case(host));
        // WebSocket libraries send an origin too: the server's own, or a URL with a path, which no browser sends.
        if headers.contains_key(SEC_WEBSOCKET_KEY) && !is_browser(method, headers) && (is_own || page.ends_with('/')) {
            return None;
        }
        if !is_own {
            return Some(Refusal::new(FOREIGN, page));
        }
    } else if matches!(text(headers, FETCH_SITE), "cross-site" | "same-site")
        // The visitor follows a link. Frames and images have other destinations.
        && text(headers, "sec-fetch-dest") != "document"
    {
        return Some(Refusal::new(FOREIGN, page));
    }
    let own = ["http", "https"].map(|scheme| format!("{scheme}://{host}"));
    let is_safe = trusts_host || needs_no_dns(host) || own.iter().any(|origin| is_listed(allowed, origin));
    (!is_safe).then(|| Refusal::new(REBOUND, &own[0]))
}

/// The origin of the page at `url`, as flags have it. Browsers leave out the default port of a scheme, and flags need a port.
fn origin_of(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let default_port = [("http", 80), ("https", 443)].into_iter().find(|(known, _)| *known == scheme)?.1;
    let named = rest.split('/').next().filter(|named| named.len() <= ORIGIN_BYTES_MAX && !named.contains('@'))?;
    let named: Authority = named.parse().ok()?;
    Some(format!("{scheme}://{}:{}", named.host(), named.port_u16().unwrap_or(default_port)))
}

/// True if `allowed` has the origin of the page at `url`.
pub fn is_listed(allowed: &[String], url: &str) -> bool {
    let origin = origin_of(url);
    allowed.iter().any(|known| known == url || origin.as_ref().is_some_and(|origin| known.eq_ignore_ascii_case(origin)))
}

/// Removes the headers by which [`refusal`] knows a browser. A proxy that has allowed a request does this, so that the
/// server behind it does not judge again.
pub fn vouch_for(headers: &mut HeaderMap) {
    for name in [ORIGIN.as_str(), ACCEPT_LANGUAGE.as_str(), FETCH_SITE] {
        headers.remove(name);
    }
}

/// A page can remove none of these headers. Browsers send both `Sec-Fetch-*` headers or neither, and offer Brotli only
/// where they send them. Node.js sends a language and only the mode, and Deno a language and Brotli.
fn is_browser(method: &Method, headers: &HeaderMap) -> bool {
    let encodings = text(headers, ACCEPT_ENCODING);
    let is_library = headers.contains_key(FETCH_MODE) || encodings.contains("br");
    // Some browsers let a page change the agent. None lets it change the encodings, unless it asks for a range, or leave
    // out `Origin` with a method that writes.
    let has_fixed_headers =
        matches!(*method, Method::GET | Method::HEAD) && (encodings.contains("deflate") || headers.contains_key(RANGE));
    let may_be_browser = has_fixed_headers || text(headers, USER_AGENT).starts_with("Mozilla/");
    headers.contains_key(FETCH_SITE) || headers.contains_key(ACCEPT_LANGUAGE) && may_be_browser && !is_library
}

fn needs_no_dns(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|named| {
        named.host().eq_ignore_ascii_case("localhost")
            || named.host().trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

fn text(headers: &HeaderMap, name: impl AsHeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderName;

    use super::*;

    /// `request` has the host, and then `name=value` for each further header. The header `method` stands for the method.
    fn refused(request: &str, allowed: &[&str], is_secure: bool) -> Option<Refusal> {
        let pairs = request.split(' ').map(|pair| pair.split_once('=').unwrap_or(("host", pair)));
        let headers = pairs.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()));
        let (headers, allowed) = (headers.collect(), Vec::from_iter(allowed.iter().map(|origin| (*origin).to_owned())));
        let method = text(&headers, "method").parse().unwrap_or(Method::GET);
        refusal(&method, &Uri::from_static("/v2/keys"), &headers, &allowed, is_secure)
    }

    fn is_refused(request: &str, allowed: &[&str], is_secure: bool) -> bool {
        refused(request, allowed, is_secure).is_some()
    }

    #[test]
    fn a_flood_gives_one_line_in_each_interval_and_is_counted() {
        let (pace, at) = (LogPace::default(), |secs| MonoTime::from_nanos(0) + Duration::from_secs(secs));
        assert_eq!([0, 0, 9, 10, 11].map(|secs| pace.allow(at(secs))), [Some(0), None, None, Some(2), None]);
    }

    #[test]
    fn pages_are_refused_unless_they_are_allowed() {
        for request in [
            "localhost:2379 origin=https://page",
            "127.0.0.1:2379 origin=null",
            "localhost:2379 origin=http://localhost:8080",
            "localhost:2379 origin=https://page sec-websocket-key=a",
            "localhost:2379 sec-fetch-site=cross-site sec-fetch-mode=no-cors sec-fetch-dest=image",
            "page:2379 origin=http://page:2379",
            "page:2379 method=POST origin=http://page:2379",
            "page:2379 method=POST origin=null",
            "page accept-language=en user-agent=Mozilla/5.0",
            "page:2379 accept-language=* accept-encoding=gzip,deflate user-agent=curl referer=http://page:2379/",
            "page:2379 accept-language=* accept-encoding=identity range=bytes=0-",
            "page:2379 origin=http://page:2379 sec-websocket-key=a accept-language=en accept-encoding=gzip,deflate",
            "localhost:2379 sec-fetch-site=cross-site referer=http://other@page/http://other",
        ] {
            assert!(is_refused(request, &[], false) && is_refused(request, &["http://other:80"], false), "{request}");
            let advised = refused(request, &[], false).unwrap().allowed_by;
            assert!(advised == ALL || quorate_types::Url::parse(&advised).is_ok(), "{advised}");
            assert!(!is_refused(request, &[ALL], false) && !is_refused(request, &[&advised], false), "{request}");
        }
        assert!(is_refused("member:2379 origin=https://page", &[], true));
        assert!(!is_refused("member:2379 origin=https://page", &["https://page:443"], false));
        // A reverse proxy passes on the request of a page, with the name of the member.
        let passed_on = "member:2379 sec-fetch-site=same-origin referer=https://page/keys";
        assert!(is_refused(passed_on, &[], false) && !is_refused(passed_on, &["https://Page:443"], false));
    }

    #[test]
    fn other_clients_and_a_visitor_of_the_server_itself_are_served() {
        for request in [
            "member:2379",
            "member:2379 user-agent=Mozilla/5.0",
            "member:2379 accept-language=en user-agent=curl",
            "member:2379 accept-language=en accept-encoding=gzip",
            "member:2379 method=POST accept-language=en accept-encoding=gzip,deflate",
            "member:2379 accept-language=* accept-encoding=gzip,br",
            "member:2379 accept-language=* sec-fetch-mode=cors",
            "member:2379 origin=http://member:2379 sec-websocket-key=a",
            "member:2379 origin=http://localhost/ sec-websocket-key=a",
            "10.0.0.1:2379 accept-language=en user-agent=Mozilla/5.0",
            "[::1]:2379 accept-language=en user-agent=Mozilla/5.0",
            "localhost:2379 sec-fetch-site=cross-site sec-fetch-mode=navigate sec-fetch-dest=document",
        ] {
            assert!(!is_refused(request, &[], false), "{request}");
        }
        assert!(!is_refused("member:2379 sec-fetch-site=none", &[], true));
    }
}
