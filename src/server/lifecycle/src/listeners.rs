//! Binds the URLs on which a member or a proxy listens.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_runtime::net::{Address, ListenOptions, Listener};
use quorate_tls::{TlsListener, TlsServer};
use quorate_types::{Url, io_error_text};

/// A bound listener that does not serve yet. If URLs with and without TLS name its address, it accepts both kinds of
/// connections.
pub struct BoundListener {
    /// The listener, with TLS if it has any.
    pub listener: Box<dyn Listener>,
    /// True if it accepts connections with TLS.
    pub has_tls: bool,
    /// True if it accepts connections without TLS.
    pub has_plain: bool,
}

/// Binds the addresses of `urls`. `tls` serves the URLs that ask for TLS. An address has one listener, even if several
/// URLs name it.
pub async fn bind(
    rt: &Rt,
    urls: &[Url],
    options: ListenOptions,
    tls: Option<&Arc<TlsServer>>,
) -> Result<Vec<BoundListener>, String> {
    let mut listeners = Vec::new();
    for (number, url) in urls.iter().enumerate() {
        let is_same = |other: &&Url| other.socket_path() == url.socket_path();
        if urls[..number].iter().any(|earlier| is_same(&earlier)) {
            continue;
        }
        let (has_tls, has_plain) = urls[number..].iter().filter(is_same).fold((false, false), |has, url| {
            let is_secure = url.scheme().is_secure();
            (has.0 || is_secure, has.1 || !is_secure)
        });
        let address = address(url)?;
        let network = match &address {
            Address::Tcp(_) => "tcp",
            Address::Unix(_) => "unix",
        };
        let listener = rt.listen(address.clone(), options).await;
        let mut listener =
            listener.map_err(|error| format!("listen {network} {address}: bind: {}", io_error_text(&error)))?;
        if let Some(tls) = tls.filter(|_| has_tls) {
            let secured = TlsListener::new(listener, Arc::clone(tls));
            listener = Box::new(if has_plain { secured.with_plain_connections() } else { secured });
        }
        listeners.push(BoundListener { listener, has_tls, has_plain });
    }
    Ok(listeners)
}

/// The socket address of a URL.
fn address(url: &Url) -> Result<Address, String> {
    if url.scheme().is_unix() {
        return Ok(Address::Unix(url.socket_path().into()));
    }
    let (host, port) = url.host_port()?;
    let ip = match host {
        "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
        host => host.parse().map_err(|_| format!("expected IP in URL for binding ({url})"))?,
    };
    let port = match port {
        "" => 0,
        port => port.parse().map_err(|_| format!("listen tcp: address {port}: invalid port"))?,
    };
    Ok(Address::Tcp(SocketAddr::new(ip, port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_become_addresses() {
        let at = |url: &str| address(&Url::parse(url).unwrap()).map(|address| address.to_string());
        assert_eq!(at("http://localhost:2379"), Ok("127.0.0.1:2379".into()));
        assert_eq!(at("http://[::1]:0"), Ok("[::1]:0".into()));
        assert_eq!(at("http://127.0.0.1:"), Ok("127.0.0.1:0".into()));
        assert_eq!(at("unix:///run/q.sock"), Ok("/run/q.sock".into()));
        assert_eq!(at("unix://q.sock"), Ok("q.sock".into()));
        assert_eq!(at("http://127.0.0.1:99999"), Err("listen tcp: address 99999: invalid port".into()));
    }
}
