//! The system's settings for DNS: `/etc/resolv.conf`, or a file in the same format.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

/// The environment variable that names a file to read instead of `/etc/resolv.conf`.
pub const FILE_VARIABLE: &str = "QUORATE_RESOLV_CONF";

const DNS_PORT: u16 = 53;
/// Like the C library, use no more servers than this.
const SERVERS_MAX: usize = 3;

/// Which DNS servers to ask, and for which names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// The servers, in the order in which they are asked.
    pub servers: Vec<SocketAddr>,
    /// Domains that are appended to short names.
    search: Vec<String>,
    /// A name with fewer dots than this is short: it is tried with the search domains first.
    dots: usize,
    /// The longest wait for a response.
    pub patience: Duration,
    /// How often each server is asked.
    pub attempts: usize,
    /// True if servers are asked only over TCP.
    pub uses_tcp: bool,
}

impl DnsSettings {
    /// Parses the file. As in the C library, unknown and invalid lines are ignored. Without search domains, that of the
    /// name `host` counts.
    pub fn of_host(file: &[u8], host: &str) -> Self {
        let (text, ..) = encoding_rs::UTF_8.decode(file);
        let (config, _invalid) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        // `resolv_conf` would drop a server with a port, or with a zone such as `eth0.7`.
        let named = text.lines().filter_map(|line| line.trim_start().strip_prefix("nameserver"));
        let mut servers: Vec<_> =
            named.filter_map(|rest| server(rest.split_whitespace().next()?)).take(SERVERS_MAX).collect();
        if servers.is_empty() {
            let here = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
            servers = here.map(|ip| SocketAddr::new(ip, DNS_PORT)).into();
        }
        let mut search: Vec<_> = config.get_last_search_or_domain().filter(|domain| *domain != ".").cloned().collect();
        if search.is_empty() {
            search.extend(host.split_once('.').map(|(_, domain)| domain.to_owned()));
        }
        Self {
            servers,
            search,
            dots: config.ndots.min(15) as usize,
            patience: Duration::from_secs(config.timeout.clamp(1, 30).into()),
            attempts: config.attempts.clamp(1, 5) as usize,
            uses_tcp: config.use_vc,
        }
    }

    /// The full names for which `name` may stand, in the order in which they are tried.
    pub fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let full = || format!("{name}.");
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let is_short = name.matches('.').count() < self.dots;
        names.insert(if is_short { names.len() } else { 0 }, full());
        names
    }
}

/// Reads a server: an address, or `[address]:port`.
fn server(text: &str) -> Option<SocketAddr> {
    match text.strip_prefix('[').and_then(|rest| rest.split_once("]:")) {
        Some((ip, port)) => address(ip, port.parse().ok()?),
        None => address(text, DNS_PORT),
    }
}

/// Reads an IP address, which may have a zone: `fe80::53%eth0`.
fn address(text: &str, port: u16) -> Option<SocketAddr> {
    match text.split_once('%') {
        // The C library finds the number of the interface. It looks up no name, because this is an address.
        Some((ip, _zone)) => ip.parse::<Ipv6Addr>().ok().and_then(|_| (text, port).to_socket_addrs().ok()?.next()),
        None => Some(SocketAddr::new(text.parse().ok()?, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_names_servers_domains_and_options() {
        let settings = DnsSettings::of_host(
            b"# nameserver 9.9.9.9\nnameserver 10.0.0.1\nnameserver nonsense\n; x\nnameserver ::1\nnameserver [127.0.0.1]:5353\n\
             nameserver 10.0.0.4\ndomain old\nsearch a.example b.example\noptions ndots:2 timeout:1 attempts:9 rotate\n", "",
        );
        let servers: Vec<SocketAddr> =
            ["10.0.0.1:53", "[::1]:53", "127.0.0.1:5353"].iter().map(|text| text.parse().unwrap()).collect();
        assert_eq!((settings.servers.clone(), settings.patience), (servers, Duration::from_secs(1)));
        assert_eq!((settings.attempts, settings.dots), (5, 2));
        assert_eq!(settings.candidates("x.y"), ["x.y.a.example", "x.y.b.example", "x.y."]);
        assert_eq!(settings.candidates("x.y.z"), ["x.y.z.", "x.y.z.a.example", "x.y.z.b.example"]);
        assert_eq!(settings.candidates("x."), ["x."]);
    }

    #[test]
    fn without_servers_this_machine_is_asked() {
        let servers: Vec<SocketAddr> = vec!["127.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()];
        assert_eq!(DnsSettings::of_host(b"", "").servers, servers);
    }

    #[test]
    fn zones_other_encodings_and_the_own_domain_count_as_in_go() {
        let settings =
            DnsSettings::of_host(b"# f\xfcr alle\nnameserver fe80::53%lo\nsearch .\noptions use-vc\n", "m1.example");
        assert_eq!((&settings.servers[..], settings.uses_tcp), (&["[fe80::53%1]:53".parse().unwrap()][..], true));
        assert_eq!(settings.candidates("x"), ["x.example", "x."]);
    }
}
