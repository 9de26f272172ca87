//! Fuzz target `texts`: URLs, durations, numbers, versions, certificate files, and the forms and the file of discovery.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_client::Endpoint;
use quorate_raft::transport::{EtcdVersion, PeerUrl};
use quorate_types::{GoDuration, Url, number};

use super::{Parser, texts};
use crate::certificates::{constrained_authority, is_trusted_by};
use crate::cost::Allowance;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "URLs",
        run: |text| urls(&String::from_utf8_lossy(text)),
        examples: || {
            texts(&[
                "HTTPS://u:p@[fe80::1%25e]:2379?a#b",
                "a=http://%c3%a4:1,b=unixs://s:2/p",
                "unix:///s",
                "unix:s",
                ":1",
            ])
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "durations, numbers and versions",
        run: |text| numbers(&String::from_utf8_lossy(text)),
        examples: || {
            texts(&["-1h2m3.5s", "2562047h47m16.854775807s", "1.5µs3ns", "-0x7f_ff", "0o17", "True", "v3.8.0-rc.0+a"])
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "PEM",
        run: |file| _ = is_trusted_by(file),
        examples: || {
            let other = "text\r\n-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nYQ==\n-----END EC PRIVATE KEY-----\n";
            vec![[other.as_bytes(), &pem(&constrained_authority())].concat()]
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        // Nobody checks the signature of a trusted certificate, so changes reach the rules for its extensions.
        name: "a trusted certificate",
        run: |der| _ = is_trusted_by(&pem(der)),
        examples: || vec![constrained_authority()],
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "a member's page, as quoratectl doctor reads it",
        run: quorate_ctl::fuzzing::page_of_a_member,
        examples: || {
            texts(&[
                "today\netcd_server_has_leader 1\netcd_server_version{server_version=\"3.5.1\"} 1\n\
                 etcd_server_go_version{server_go_version=\"go\"} 1\netcd_server_quota_backend_bytes 2e+09\n",
                "Sat, 26 Dec 2026 07:47:03 GMT\n{\"cmdline\":[\"--unsafe-no-fsync\"]}",
                "today\n[{\"id\":1,\"name\":\"m\\u001b\",\"peerURLs\":[\"u\"]}]",
            ])
        },
        allowance: Allowance::TREE,
    },
    Parser {
        name: "a form of discovery",
        run: |text| quorate_discovery::fuzzing::form(&String::from_utf8_lossy(text)),
        examples: || texts(&["size=3&value=m%3Dhttp+%c3%a4&x"]),
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "the file of the discovery server",
        run: quorate_discovery::fuzzing::journal,
        examples: || texts(&["{\"start\":{\"index\":1,\"at_secs\":2}}\n{\"time\":{\"at_secs\":3}}\n0000abcd {}"]),
        // Each empty line gets a checksum.
        allowance: Allowance::TREE,
    },
];

fn urls(text: &str) {
    if let Ok(url) = Url::parse(text) {
        let _ = (url.host_port(), url.socket_path());
        assert_eq!(Url::parse(url.as_str()), Ok(url), "members parse the text of a URL again");
    }
    let _ = (Url::parse_list(text), Url::parse_cluster(text));
    let _ = (PeerUrl::parse(text).map(|url| url.secure_host()), Endpoint::parse(text).map(|endpoint| endpoint.host()));
    quorate_ctl::fuzzing::v2_endpoint(text);
}

fn numbers(text: &str) {
    if let Ok(duration) = GoDuration::parse(text) {
        assert_eq!(GoDuration::parse(&duration.to_string()), Ok(duration));
    }
    if let Ok(value) = number::parse_int(text) {
        assert_eq!(number::parse_int(&value.to_string()).ok(), Some(value));
    }
    let _ = (number::parse_uint(text, 32), number::parse_bool(text), EtcdVersion::parse(text));
}

fn pem(der: &[u8]) -> Vec<u8> {
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der)).into()
}

#[test]
fn the_example_of_an_authority_is_trusted() {
    assert!(is_trusted_by(&pem(&constrained_authority())));
}

#[test]
fn a_long_path_that_is_all_escapes_is_in_proportion() {
    let url = [&b"https:/"[..], &[0xff; 128 << 10]].concat();
    Allowance::PARSER.check("URLs", &url, crate::cost::Measured::Memory, PARSERS[0].run);
}
