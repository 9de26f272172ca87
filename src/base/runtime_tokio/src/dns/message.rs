//! DNS messages (RFC 1035): queries for service records and for the names of an address, and their responses.
//!
//! `simple_dns` reads and writes them. A response may come from any host that can send a packet to this machine, so
//! [`read_response`] ignores one that is damaged or belongs to another query.

use std::net::IpAddr;

use quorate_runtime::net::SrvRecord;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, Question, RCODE, TYPE, header_buffer};

/// The longest response that a query with EDNS (RFC 6891) asks for. Without it, servers send at most 512 bytes.
const ROOM_BYTES: u16 = 1232;

/// A DNS server's response to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsResponse {
    /// The records, in the order of the message. There is at least one.
    Records(Vec<SrvRecord>),
    /// The names of an address, in the order of the message. There is at least one.
    Names(Vec<String>),
    /// The name does not exist, or has no records of the wanted type.
    NoSuchName,
    /// The response is too long for a packet. It has to be asked for over TCP.
    Truncated,
    /// The server is not responsible for the name, and asks no other. Another one may.
    Referral,
    /// The server cannot respond. Another one may.
    Failed,
}

/// Makes the query for the service records of `name`. `None` if that is no valid name.
pub fn write_query(id: u16, name: &str) -> Option<Vec<u8>> {
    write(id, name, TYPE::SRV)
}

/// Makes the query for the names of `address` (RFC 1035 3.5, RFC 3596 2.5).
pub fn write_reverse_query(id: u16, address: IpAddr) -> Vec<u8> {
    let (labels, domain): (Vec<String>, _) = match address {
        IpAddr::V4(ip) => (ip.octets().iter().rev().map(u8::to_string).collect(), "in-addr.arpa"),
        IpAddr::V6(ip) => (format!("{:032x}", ip.to_bits()).chars().rev().map(String::from).collect(), "ip6.arpa"),
    };
    write(id, &format!("{}.{domain}", labels.join(".")), TYPE::PTR).expect("an address makes a valid name")
}

fn write(id: u16, name: &str, kind: TYPE) -> Option<Vec<u8>> {
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(Name::new(name).ok()?, kind.into(), CLASS::IN.into(), false));
    query.build_bytes_vec().ok()
}

/// Adds to `query` that its response may have [`ROOM_BYTES`].
pub fn with_room(query: &[u8]) -> Vec<u8> {
    let mut query = Packet::parse(query).expect("it was written here");
    *query.opt_mut() = Some(OPT { opt_codes: Vec::new(), udp_packet_size: ROOM_BYTES, version: 0, flags: 0 });
    query.build_bytes_vec().expect("it was written before")
}

/// Reads a packet as [`read_response`] does. It may be cut off at any byte, if its header says so.
pub fn read_packet(query: &[u8], packet: &[u8]) -> Option<DnsResponse> {
    let is_cut = header_buffer::has_flags(packet, PacketFlag::RESPONSE | PacketFlag::TRUNCATION).ok()?;
    if is_cut && header_buffer::id(packet) == header_buffer::id(query) {
        return Some(DnsResponse::Truncated);
    }
    read_response(query, packet)
}

/// Reads the whole response to `query`. `None` if `message` is damaged, or belongs to another query.
pub fn read_response(query: &[u8], message: &[u8]) -> Option<DnsResponse> {
    let (query, response) = (Packet::parse(query).ok()?, Packet::parse(message).ok()?);
    let ([asked], [repeated]) = (&query.questions[..], &response.questions[..]) else { return None };
    // Servers repeat the question, perhaps with other upper-case letters.
    let is_same_name = repeated.qname.to_string().eq_ignore_ascii_case(&asked.qname.to_string());
    let is_ours =
        is_same_name && (response.id(), repeated.qtype, repeated.qclass) == (query.id(), asked.qtype, asked.qclass);
    if !is_ours || !response.has_flags(PacketFlag::RESPONSE) {
        return None;
    }
    let knows =
        response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER) || response.has_flags(PacketFlag::RECURSION_AVAILABLE);
    match response.rcode() {
        RCODE::NoError if response.answers.is_empty() && !knows => return Some(DnsResponse::Referral),
        RCODE::NoError => {}
        RCODE::NameError => return Some(DnsResponse::NoSuchName),
        _ => return Some(DnsResponse::Failed),
    }
    let (mut records, mut names) = (Vec::new(), Vec::new());
    // A record's name is not checked: an alias (CNAME) may have led to another name.
    for record in response.answers.iter().filter(|record| record.class == CLASS::IN) {
        match (&record.rdata, asked.qtype) {
            (RData::PTR(name), QTYPE::TYPE(TYPE::PTR)) => names.extend(host(name)),
            (RData::SRV(srv), QTYPE::TYPE(TYPE::SRV)) => records.extend(host(&srv.target).map(|target| SrvRecord {
                target,
                port: srv.port,
                priority: srv.priority,
                weight: srv.weight,
            })),
            _ => {}
        }
    }
    Some(match (records.is_empty(), names.is_empty()) {
        (false, _) => DnsResponse::Records(records),
        (_, false) => DnsResponse::Names(names),
        _ => DnsResponse::NoSuchName,
    })
}

/// The text of `name`. `None` if it has characters that no host name has, or if it is the root.
fn host(name: &Name<'_>) -> Option<String> {
    let is_host = name.as_bytes().flatten().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    (is_host && !name.get_labels().is_empty()).then(|| name.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const IS_RESPONSE: u16 = 1 << 15;
    const IS_TRUNCATED: u16 = 1 << 9;
    const OFFERS_RECURSION: u16 = 1 << 7;

    pub const NAME: &str = "_etcd-server._tcp.example.org";

    /// A response to `query`, with these records after the question. `flags` are added to those of a response.
    pub fn response(query: &[u8], flags: u16, records: &[&[u8]]) -> Vec<u8> {
        let mut message = query.to_vec();
        message[2..4].copy_from_slice(&(IS_RESPONSE | OFFERS_RECURSION | flags).to_be_bytes());
        message[6..8].copy_from_slice(&(records.len() as u16).to_be_bytes());
        message[10..12].fill(0);
        records.iter().for_each(|record| message.extend(*record));
        message
    }

    /// A record whose owner is the name of the question.
    fn record(kind: u16, data: &[u8]) -> Vec<u8> {
        let mut record = vec![0xc0, 12];
        record.extend(kind.to_be_bytes());
        record.extend([0, 1, 0, 0, 0, 60]);
        record.extend((data.len() as u16).to_be_bytes());
        record.extend(data);
        record
    }

    /// A service record whose target has these bytes.
    pub fn srv(priority: u16, weight: u16, port: u16, target: &[u8]) -> Vec<u8> {
        let numbers = [priority, weight, port].into_iter().flat_map(u16::to_be_bytes);
        record(TYPE::SRV.into(), &numbers.chain(target.iter().copied()).collect::<Vec<u8>>())
    }

    /// A record with a name of an address.
    pub fn ptr(name: &[u8]) -> Vec<u8> {
        record(TYPE::PTR.into(), name)
    }

    pub fn found(target: &str, port: u16, priority: u16, weight: u16) -> SrvRecord {
        SrvRecord { target: target.into(), port, priority, weight }
    }

    #[test]
    fn a_query_has_the_bytes_of_rfc_1035() {
        let query = write_query(0x1234, "_a._tcp.b.").unwrap();
        assert_eq!(query, b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x02_a\x04_tcp\x01b\x00\x00\x21\x00\x01");
        assert_eq!(write_query(0x1234, "_a._tcp.b"), Some(query));
        for name in ["a".repeat(64), "abcdefg.".repeat(32)] {
            assert_eq!(write_query(1, &name), None, "{name}");
        }
        assert!(write_query(1, &"abcdefg.".repeat(31)).is_some());
    }

    #[test]
    fn a_reverse_query_has_the_address_backward() {
        let query = |address: &str| write_reverse_query(1, address.parse().unwrap());
        assert_eq!(Some(query("10.1.2.3")), write(1, "3.2.1.10.in-addr.arpa", TYPE::PTR));
        assert_eq!(Some(query("fd00::1a")), write(1, &format!("a.1.{}d.f.ip6.arpa", "0.".repeat(28)), TYPE::PTR));
    }

    #[test]
    fn records_are_read_with_and_without_compression() {
        let query = write_query(7, NAME).unwrap();
        // The labels `example` and `org` of the question begin at byte 30.
        let records = [srv(0, 5, 2380, b"\x02m1\xc0\x1e"), record(5, b"\x01x\0"), srv(1, 0, 80, b"\x02M2\x03net\0")];
        let message = response(&query, 0, &[&records[0], &records[1], &records[2]]);
        let expected = vec![found("m1.example.org", 2380, 0, 5), found("M2.net", 80, 1, 0)];
        assert_eq!(read_response(&query, &message), Some(DnsResponse::Records(expected)));
    }

    #[test]
    fn a_response_without_records_says_why() {
        let query = write_query(7, NAME).unwrap();
        for (flags, outcome) in [
            (0, DnsResponse::NoSuchName),
            (3, DnsResponse::NoSuchName),
            (2, DnsResponse::Failed),
            (5, DnsResponse::Failed),
            (IS_TRUNCATED, DnsResponse::Truncated),
        ] {
            assert_eq!(read_packet(&query, &response(&query, flags, &[])), Some(outcome), "{flags:x}");
        }
        let cut = response(&query, IS_TRUNCATED, &[&srv(0, 0, 1, b"\x02m1\0")]);
        assert_eq!(read_packet(&query, &cut[..cut.len() - 3]), Some(DnsResponse::Truncated));
        assert_eq!(read_response(&query, &cut), Some(DnsResponse::Records(vec![found("m1", 1, 0, 0)])));
        assert_eq!(
            read_response(&query, &response(&query, 0, &[&srv(0, 0, 1, b"\x03a/b\0")])),
            Some(DnsResponse::NoSuchName)
        );
        // The root as a target means that the service does not exist.
        assert_eq!(read_response(&query, &response(&query, 0, &[&srv(0, 0, 0, b"\0")])), Some(DnsResponse::NoSuchName));
    }

    #[test]
    fn a_response_to_another_question_is_ignored() {
        let query = write_query(7, NAME).unwrap();
        let others = [write_query(8, NAME).unwrap(), write_query(7, "_etcd-server._tcp.example.net").unwrap()];
        for other in &others {
            assert_eq!(read_response(&query, &response(other, 3, &[])), None);
        }
        assert_eq!(read_response(&query, &query), None, "a query is no response");
        let upper = write_query(7, &NAME.to_uppercase()).unwrap();
        assert_eq!(read_response(&query, &response(&upper, 3, &[])), Some(DnsResponse::NoSuchName));
    }

    #[test]
    fn a_name_that_points_to_itself_is_refused() {
        let query = write_query(7, NAME).unwrap();
        let target_at = (query.len() + 12 + 6) as u8;
        let circle = response(&query, 0, &[&srv(0, 0, 1, &[0xc0, target_at])]);
        assert_eq!(read_response(&query, &circle), None);
        let ahead = response(&query, 0, &[&srv(0, 0, 1, &[0xc0, target_at + 2, 1, b'a', 0])]);
        assert_eq!(read_response(&query, &ahead), None);
    }
}
