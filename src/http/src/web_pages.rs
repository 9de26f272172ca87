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

use hyper::header::{ACCEPT_LANGUAGE, AsHeaderName, HOST, ORIGIN, SEC_WEBSOCKET_KEY};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Uri};

/// In a list of origins, allows every page.
pub const ALL: &str = "*";

const FETCH_SITE: &str = "sec-fetch-site";
const FETCH_MODE: &str = "sec-fetch-mode";

/// Says why a request is refused, if it is. `allowed` has the origins of the pages that may use this server, and
/// `is_secure` is true if the request came over TLS.
pub fn refusal(uri: &Uri, headers: &HeaderMap, allowed: &[String], is_secure: bool) -> Option<&'static str> {
    const FOREIGN: &str = "this server does not answer web pages of other origins";
    const REBOUND: &str = "this server answers a browser only at an IP address or at localhost";
    let origin = headers.get(ORIGIN).filter(|origin| !origin.is_empty());
    if origin.is_none() && !is_browser(headers) || allowed.iter().any(|known| known == ALL) {
        return None;
    }
    let host = uri.authority().map_or_else(|| text(headers, HOST), Authority::as_str);
    if origin.is_some() {
        let origin = text(headers, ORIGIN);
        if is_listed(allowed, origin) {
            return None;
        }
        let is_own = origin.split_once("://").is_some_and(|(_, named)| named.eq_ignore_ascii_case(host));
        // WebSocket libraries send an origin too: the server's own, or a URL with a path, which no browser sends.
        if headers.contains_key(SEC_WEBSOCKET_KEY) && !is_browser(headers) && (is_own || origin.ends_with('/')) {
            return None;
        }
        if !is_own {
            return Some(FOREIGN);
        }
    } else if matches!(text(headers, FETCH_SITE), "cross-site" | "same-site")
        // The visitor follows a link. Frames and images have other destinations.
        && text(headers, "sec-fetch-dest") != "document"
    {
        return Some(FOREIGN);
    }
    let is_allowed_host = ["http", "https"].iter().any(|scheme| is_listed(allowed, &format!("{scheme}://{host}")));
    (!is_secure && !needs_no_dns(host) && !is_allowed_host).then_some(REBOUND)
}

/// True if `allowed` has `origin`. Browsers leave out the default port of a scheme, and flags need a port.
pub fn is_listed(allowed: &[String], origin: &str) -> bool {
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    allowed.iter().any(|known| known == origin || known.strip_suffix(default_port) == Some(origin))
}

/// Removes the headers by which [`refusal`] knows a browser. A proxy that has allowed a request does this, so that the
/// server behind it does not judge again.
pub fn vouch_for(headers: &mut HeaderMap) {
    for name in [ORIGIN.as_str(), ACCEPT_LANGUAGE.as_str(), FETCH_SITE] {
        headers.remove(name);
    }
}

/// A page can remove none of these headers. Browsers send both `Sec-Fetch-*` headers or neither; Node.js sends a
/// language and only the mode.
fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(FETCH_SITE) || headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key(FETCH_MODE)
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

    /// `request` has the host, and then `name=value` for each further header.
    fn is_refused(request: &str, allowed: &[&str], is_secure: bool) -> bool {
        let pairs = request.split(' ').map(|pair| pair.split_once('=').unwrap_or(("host", pair)));
        let headers = pairs.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()));
        let allowed = Vec::from_iter(allowed.iter().map(|origin| (*origin).to_owned()));
        refusal(&Uri::from_static("/v2/keys"), &headers.collect(), &allowed, is_secure).is_some()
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
            "page:2379 accept-language=*",
            "page:2379 origin=http://page:2379 sec-websocket-key=a accept-language=en",
        ] {
            assert!(is_refused(request, &[], false) && is_refused(request, &["http://other:80"], false), "{request}");
            assert!(!is_refused(request, &[ALL], false), "{request}");
        }
        assert!(is_refused("member:2379 origin=https://page", &[], true));
        assert!(!is_refused("member:2379 origin=https://page", &["https://page:443"], false));
        assert!(!is_refused("member:2379 accept-language=en", &["http://member:2379"], false));
    }

    #[test]
    fn other_clients_and_a_visitor_of_the_server_itself_are_served() {
        for request in [
            "member:2379",
            "member:2379 user-agent=Mozilla/5.0",
            "member:2379 accept-language=* sec-fetch-mode=cors",
            "member:2379 origin=http://member:2379 sec-websocket-key=a",
            "member:2379 origin=http://localhost/ sec-websocket-key=a",
            "10.0.0.1:2379 accept-language=en",
            "[::1]:2379 accept-language=en",
            "localhost:2379 sec-fetch-site=cross-site sec-fetch-mode=navigate sec-fetch-dest=document",
        ] {
            assert!(!is_refused(request, &[], false), "{request}");
        }
        assert!(!is_refused("member:2379 sec-fetch-site=none", &[], true));
    }
}
