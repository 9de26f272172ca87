//! Fuzz target `settings`: the configuration file, flags and variables of the server, and the input of `quoratectl`.

use std::time::Duration;

use bytes::Bytes;
use quorate_jwt::{TokenKind, token_kind};
use quorate_settings::flags::{Settings, environment, file, go_rules, table};
use quorate_types::secrets;

use super::{Parser, texts};
use crate::cost::Allowance;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "the configuration file",
        run: |content| drop(file::read(content)),
        examples: || {
            let mut examples = texts(&[
                "name: 007 # a comment\nSnapshot-Count: 1e4\nheartbeat-interval: 0x1_0\nenable-pprof: yes\n\
                 log-outputs: [stderr, ~]\nlisten-client-urls: 'http://[::1]:1'\nfeature-gates: \"LeaseCheckpoint=true\"\n",
                "a: &a {cert-file: !!str c}\nclient-transport-security:\n  <<: *a\n  auto-tls: !!bool n\n\
                 cipher-suites:\n  - >-\n    text\n  - &b .inf\nb: &c [*b, *b]\nc: [*c, *c]\n---\nd: 1\n",
            ]);
            examples.push(b"\xff\xfea\0:\0 \0b\0".to_vec());
            examples
        },
        // Aliases may make 100,000 values, and the library that reads YAML is not optimised.
        allowance: Allowance {
            fixed_bytes: 96 << 20,
            fixed_time: Duration::from_secs(1),
            time_per_byte: Duration::from_micros(100),
            ..Allowance::TREE
        },
    },
    Parser {
        name: "flags and variables",
        run: flags_and_variables,
        examples: || {
            texts(&[
                "--name\0m\0-enable-pprof=T\0--snapshot-count=0b1_0\0--grpc-keepalive-timeout=1.5s\0--\0rest",
                "--feature-gates=LeaseCheckpoint=true,AllAlpha=false\0--cors=http://a:1,*\0--log-outputs=a,b\0-h",
                "ETCD_LISTEN_PEER_URLS=http://u:p@a:1,unix://b:2\0ETCD_DISCOVERY_PASSWORD=p\0ETCD_VERSION=1",
            ])
        },
        allowance: Allowance::TREE,
    },
    Parser {
        name: "--auth-token",
        run: |flag| drop(token_kind(&String::from_utf8_lossy(flag), TokenKind::None, &|name| Ok(name.into()))),
        examples: || {
            texts(&["jwt,sign-method=HS256,priv-key=secret,ttl=5m", "jwt,sign-method=ES256,pub-key=x", "simple"])
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "a command line of quoratectl",
        run: |line| {
            quorate_ctl::fuzzing::command_line(line.split(|byte| *byte == 0).map(Bytes::copy_from_slice).collect())
        },
        examples: || {
            texts(&[
                "--endpoints=\"a,b\",c\0-wjson\0get\0--limit\x000x2\0--prefix=true\0--\0-k",
                "lease\0--dial-timeout\x001s\0keep-alive\0--once\0-h",
                "-C\0http://a\0--no-sync\0-timeout=2s\0ls\0-r",
            ])
        },
        allowance: Allowance::TREE,
    },
    Parser {
        name: "keys that are pressed in quoratectl top",
        run: quorate_ctl::fuzzing::terminal_keys,
        examples: || texts(&["s\t\x1b[A\x1bOB\x1b[1;5C\r\x1b\x03"]),
        allowance: Allowance::TREE,
    },
    Parser {
        name: "a line of quoratectl txn",
        run: quorate_ctl::fuzzing::txn_line,
        examples: || {
            texts(&[r#"mod("k\x00\101\u00e4") > "0""#, r#"put 'a b' "c\"" --lease 1f"#, "get a --prefix --sort-by=KEY"])
        },
        allowance: Allowance::TREE,
    },
];

/// Reads words that are separated by zero bytes as a command line, and as variables.
fn flags_and_variables(input: &[u8]) {
    let words: Vec<String> = String::from_utf8_lossy(input).split('\0').map(str::to_owned).collect();
    assert_eq!(secrets::shown_words(&words).len(), words.len());
    for word in go_rules::normalise(&words, |name| table::find(name).map(|flag| flag.kind)).words {
        let (name, value) = word.strip_prefix("--").and_then(|word| word.split_once('=')).expect("the normal form");
        let _ = table::find(name).expect("a known flag").kind.parse(value);
    }
    let variables = words.iter().filter_map(|word| word.split_once('='));
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let _ = environment::apply(&mut Settings::defaults(), &variables);
}
