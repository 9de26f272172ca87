//! Looks up DNS service records, and all names of an address. The system's own functions find no service records
//! (`getaddrinfo`), and only the first name (`getnameinfo`). The exchange with the servers is written by hand,
//! because hickory-resolver would add 38 crates for these two rare kinds of queries.
//!
//! The rules are those of Go's resolver, which etcd uses. The servers of `/etc/resolv.conf` are asked in turn, over
//! UDP, and over TCP or with EDNS if the response is too long for a packet.
//!
//! The variable `QUORATE_RESOLV_CONF` can name another file
//! in the same format; there a server may have a port, as in `nameserver [127.0.0.1]:5353`.

mod message;
mod settings;

use std::env;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quorate_runtime::net::SrvRecord;
use quorate_runtime::select;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use message::{DnsResponse, read_packet, read_response, write_query, write_reverse_query};
use settings::{DnsSettings, FILE_VARIABLE};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOSTS: &str = "/etc/hosts";

/// The longest packet. Without an extension, servers send at most 512 bytes.
const PACKET_BYTES_MAX: usize = 4096;

/// Returns the service records of `name`, in the order in which a client should try them. `random` returns random
/// numbers.
pub async fn lookup_srv(name: &str, random: impl Fn() -> u64) -> io::Result<Vec<SrvRecord>> {
    let mut records = lookup(&read_settings(name)?, name, &random).await?;
    sort(&mut records, random);
    Ok(records)
}

/// Returns all names of `address`: those in `/etc/hosts`, or else those in DNS. `id` is a random number.
pub async fn lookup_names(address: IpAddr, id: u16) -> io::Result<Vec<String>> {
    // As in Go, a file that cannot be read has no names.
    let listed = names_in_hosts(&String::from_utf8_lossy(&fs::read(HOSTS).unwrap_or_default()), address);
    if !listed.is_empty() {
        return Ok(listed);
    }
    ask_for_names(&read_settings(&address.to_string())?, address, id).await
}

fn names_in_hosts(hosts: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().and_then(|first| first.parse().ok()) == Some(address) {
            names.extend(words.map(str::to_owned));
        }
    }
    names
}

async fn ask_for_names(settings: &DnsSettings, address: IpAddr, id: u16) -> io::Result<Vec<String>> {
    match ask_all(settings, &write_reverse_query(id, address), &address.to_string()).await? {
        DnsResponse::Names(names) => Ok(names),
        _ => unreachable!("a response has the type of its query"),
    }
}

/// Reads the settings for a look-up of `name`.
fn read_settings(name: &str) -> io::Result<DnsSettings> {
    let file = env::var(FILE_VARIABLE).unwrap_or_else(|_| RESOLV_CONF.into());
    let text = match fs::read(&file) {
        Ok(text) => text,
        // As in Go, a file that cannot be read means the defaults. But a file that an operator has named must be there.
        Err(_) if file == RESOLV_CONF => Vec::new(),
        Err(error) => return Err(io::Error::new(error.kind(), format!("lookup {name}: {file}: {error}"))),
    };
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Ok(DnsSettings::of_host(&text, host.trim()))
}

async fn lookup(settings: &DnsSettings, name: &str, random: &impl Fn() -> u64) -> io::Result<Vec<SrvRecord>> {
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, format!("lookup {name}: no such host"));
    for candidate in settings.candidates(name) {
        let Some(query) = write_query(random() as u16, &candidate) else { continue };
        match ask_all(settings, &query, name).await {
            Ok(DnsResponse::Records(records)) => return Ok(records),
            Ok(_) => unreachable!("a response has the type of its query"),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Asks the servers about `name` until one knows it, and returns a response with records. The error is that of
/// the last server that was asked.
async fn ask_all(settings: &DnsSettings, query: &[u8], name: &str) -> io::Result<DnsResponse> {
    let mut failure = None;
    for server in settings.servers.iter().cycle().take(settings.attempts * settings.servers.len()) {
        let named = |kind, why: &str| io::Error::new(kind, format!("lookup {name} on {server}: {why}"));
        failure = Some(match ask(settings, *server, query).await {
            Ok(found @ (DnsResponse::Records(_) | DnsResponse::Names(_))) => return Ok(found),
            Ok(DnsResponse::NoSuchName) => return Err(named(io::ErrorKind::NotFound, "no such host")),
            Ok(DnsResponse::Referral) => named(io::ErrorKind::Other, "lame referral"),
            Ok(DnsResponse::Failed | DnsResponse::Truncated) => named(io::ErrorKind::Other, "server misbehaving"),
            Err(error) => named(error.kind(), &error.to_string()),
        });
    }
    Err(failure.expect("there is a server, and it was asked"))
}

/// Asks one server, in the ways that the length of its response needs.
async fn ask(settings: &DnsSettings, server: SocketAddr, query: &[u8]) -> io::Result<DnsResponse> {
    let too_late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"));
    if !settings.uses_tcp {
        match timeout(settings.patience, ask_over_udp(server, query, query)).await.unwrap_or_else(too_late)? {
            DnsResponse::Truncated => {}
            response => return Ok(response),
        }
    }
    // Some networks block TCP to their servers, and some servers refuse EDNS. So both are tried at once.
    let (with_room, mut failure) = (message::with_room(query), None);
    let over_tcp = async { ask_over_tcp(server, query).await.map_err(|error| failure = Some(error)) };
    let either = async {
        select! {
            Ok(response) = over_tcp => Some(response),
            Ok(response @ (DnsResponse::Records(_) | DnsResponse::Names(_))) = ask_over_udp(server, query, &with_room),
                if !settings.uses_tcp => Some(response),
            else => None,
        }
    };
    match timeout(settings.patience, either).await {
        Ok(response) => response.ok_or_else(|| failure.expect("TCP has failed")),
        Err(elapsed) => too_late(elapsed),
    }
}

/// Sends `sent`, a form of `query`, to `server`, and waits for the response without a limit.
async fn ask_over_udp(server: SocketAddr, query: &[u8], sent: &[u8]) -> io::Result<DnsResponse> {
    let any = if server.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(sent).await?;
    let mut packet = [0; PACKET_BYTES_MAX];
    loop {
        let len_bytes = socket.recv(&mut packet).await?;
        match read_packet(query, &packet[..len_bytes]) {
            // A stray packet, or an attempt to forge a response.
            None => {}
            Some(response) => return Ok(response),
        }
    }
}

/// Sends `query` to `server` over TCP, where the length of each message precedes it.
async fn ask_over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<DnsResponse> {
    let mut stream = TcpStream::connect(server).await?;
    let len_bytes = u16::try_from(query.len()).expect("a name has at most 255 bytes");
    stream.write_all(&[&len_bytes.to_be_bytes(), query].concat()).await?;
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    // Some servers say over TCP too that the response is cut off. As in Go, that is ignored.
    read_response(query, &message).ok_or_else(|| io::Error::other("cannot unmarshal DNS message"))
}

/// Sorts records by priority. Records of equal priority come in random order, and a record with a higher weight is more
/// likely to come first (RFC 2782).
fn sort(records: &mut [SrvRecord], random: impl Fn() -> u64) {
    // Records with the weight 0 come first, so that they are chosen only if the random number is 0.
    records.sort_by_key(|record| (record.priority, record.weight));
    for equal in records.chunk_by_mut(|a, b| a.priority == b.priority) {
        for at in 0..equal.len() {
            let rest = &mut equal[at..];
            let total: u64 = rest.iter().map(|record| u64::from(record.weight)).sum();
            let drawn = random() % (total + 1);
            let mut sum = 0;
            let chosen = rest.iter().position(|record| {
                sum += u64::from(record.weight);
                sum >= drawn
            });
            rest[..=chosen.expect("the sum reaches the total")].rotate_right(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use quorate_runtime::join;
    use tokio::net::TcpListener;

    use super::message::tests::{NAME, found, ptr, response, srv};
    use super::*;

    /// Runs `test` on an event loop, with the settings for these servers.
    fn with_servers<const N: usize>(test: impl AsyncFnOnce([UdpSocket; N], DnsSettings)) {
        let event_loop = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        event_loop.block_on(async {
            let mut sockets = Vec::new();
            for _ in 0..N {
                sockets.push(UdpSocket::bind("127.0.0.1:0").await.unwrap());
            }
            let mut settings = DnsSettings::of_host(b"options attempts:2\n", "");
            settings.servers = sockets.iter().map(|socket| socket.local_addr().unwrap()).collect();
            settings.patience = Duration::from_secs(10);
            test(sockets.try_into().unwrap(), settings).await;
        });
    }

    /// Responds to one query with the messages that `respond` makes of it.
    async fn serve_once(socket: &UdpSocket, respond: impl Fn(&[u8]) -> Vec<Vec<u8>>) {
        let mut packet = [0; 512];
        let (len_bytes, client) = socket.recv_from(&mut packet).await.unwrap();
        for response in respond(&packet[..len_bytes]) {
            socket.send_to(&response, client).await.unwrap();
        }
    }

    fn one_record(query: &[u8]) -> Vec<u8> {
        response(query, 0, &[&srv(0, 5, 2380, b"\x02m1\0")])
    }

    #[test]
    fn a_stray_packet_and_a_server_that_fails_do_not_matter() {
        with_servers(async |[broken, works]: [UdpSocket; 2], settings| {
            let looking = lookup(&settings, NAME, &|| 7);
            let serving = async {
                serve_once(&broken, |query| vec![response(query, 2, &[])]).await;
                serve_once(&works, |query| vec![b"stray".to_vec(), one_record(query)]).await;
            };
            assert_eq!(join!(looking, serving).0.unwrap(), [found("m1", 2380, 0, 5)]);
        });
    }

    #[test]
    fn a_long_response_comes_over_tcp() {
        with_servers(async |[mut udp]: [UdpSocket; 1], mut settings| {
            // A port that is free for UDP may be in use for TCP.
            let tcp = loop {
                match TcpListener::bind(udp.local_addr().unwrap()).await {
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                    bound => break bound.unwrap(),
                }
                udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            };
            settings.servers = vec![udp.local_addr().unwrap()];
            let over_tcp = async {
                let (mut stream, _) = tcp.accept().await.unwrap();
                let mut query = vec![0; usize::from(stream.read_u16().await.unwrap())];
                stream.read_exact(&mut query).await.unwrap();
                let response = one_record(&query);
                stream.write_u16(response.len() as u16).await.unwrap();
                stream.write_all(&response).await.unwrap();
            };
            let truncated = serve_once(&udp, |query| vec![response(query, 1 << 9, &[])]);
            let (found_records, (), ()) = join!(lookup(&settings, NAME, &|| 7), truncated, over_tcp);
            assert_eq!(found_records.unwrap(), [found("m1", 2380, 0, 5)]);
        });
    }

    #[test]
    fn a_server_that_only_refers_is_passed_over() {
        with_servers(async |[refers, works]: [UdpSocket; 2], settings| {
            let serving = async {
                serve_once(&refers, |query| vec![[&query[..2], &[0x81, 0], &query[4..]].concat()]).await;
                serve_once(&works, |query| vec![one_record(query)]).await;
            };
            assert_eq!(join!(lookup(&settings, NAME, &|| 7), serving).0.unwrap(), [found("m1", 2380, 0, 5)]);
        });
    }

    #[test]
    fn a_long_response_comes_in_a_larger_packet_if_tcp_is_silent() {
        with_servers(async |[mut udp]: [UdpSocket; 1], mut settings| {
            let _silent = loop {
                match TcpListener::bind(udp.local_addr().unwrap()).await {
                    Err(_) => udp = UdpSocket::bind("127.0.0.1:0").await.unwrap(),
                    Ok(tcp) => break tcp,
                }
            };
            settings.servers = vec![udp.local_addr().unwrap()];
            let serving = async {
                serve_once(&udp, |query| vec![response(query, 1 << 9, &[])]).await;
                let room = [0, 0, 41, 4, 0xd0, 0, 0, 0, 0, 0, 0];
                serve_once(&udp, |query| vec![one_record(query.strip_suffix(&room).unwrap())]).await;
            };
            assert_eq!(join!(lookup(&settings, NAME, &|| 7), serving).0.unwrap(), [found("m1", 2380, 0, 5)]);
        });
    }

    #[test]
    fn all_names_of_an_address_are_found() {
        let address = "10.0.0.7".parse().unwrap();
        let hosts = "10.0.0.7 a b # c\n10.0.0.70 d\n#10.0.0.7 e\n\n10.0.0.7\tf\n";
        assert_eq!(names_in_hosts(hosts, address), ["a", "b", "f"]);
        with_servers(async |[socket]: [UdpSocket; 1], settings| {
            let records = [ptr(b"\x02m1\x07clients\0"), srv(0, 0, 1, b"\x01x\0"), ptr(b"\x02m1\x05peers\0")];
            let serving = serve_once(&socket, |query| vec![response(query, 0, &records.each_ref().map(Vec::as_slice))]);
            assert_eq!(join!(ask_for_names(&settings, address, 7), serving).0.unwrap(), ["m1.clients", "m1.peers"]);
        });
    }

    #[test]
    fn a_missing_name_has_gos_error() {
        with_servers(async |[socket]: [UdpSocket; 1], settings| {
            let refusing = serve_once(&socket, |query| vec![response(query, 3, &[])]);
            let error = join!(lookup(&settings, NAME, &|| 7), refusing).0.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
            assert_eq!(error.to_string(), format!("lookup {NAME} on {}: no such host", settings.servers[0]));
        });
    }

    #[test]
    fn records_are_sorted_by_priority_and_drawn_by_weight() {
        let record = |target: &str, priority, weight| SrvRecord { target: target.into(), port: 1, priority, weight };
        let state = Cell::new(1_u64);
        let random = || {
            state.set(state.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407));
            state.get() >> 33
        };
        let mut heavy_first = 0;
        for _ in 0..1000 {
            let mut records = [record("last", 2, 9), record("light", 1, 1), record("heavy", 1, 9)];
            sort(&mut records, random);
            assert_eq!(records[2].target, "last");
            heavy_first += u32::from(records[0].target == "heavy");
        }
        assert!((750..950).contains(&heavy_first), "{heavy_first} of 1000");
        let mut equal = [record("a", 0, 0), record("b", 0, 0)];
        sort(&mut equal, random);
        assert_eq!(equal.len(), 2);
    }
}
