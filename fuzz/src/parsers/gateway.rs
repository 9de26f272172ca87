//! Fuzz target `gateway`: requests in JSON, alone and as the stream of a body or a WebSocket.

use quorate_api::fuzzing::{json_request, json_stream};

use super::{Parser, split, texts};
use crate::cost::Allowance;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "a request",
        run: |input| {
            let (path, text) = split(input, b' ');
            json_request(&format!("/v3/{}", String::from_utf8_lossy(path)), text);
        },
        examples: || {
            let deep = r#"{"success":[{"request_txn":"#.repeat(60) + "{}" + &"}]}".repeat(60);
            texts(&[
                r#"kv/range {"key":"Zg==\n","rangeEnd":"-_-_","limit":"7","sort_order":"DESCEND","x":[{"":0},{"":0}]}"#,
                r#"kv/txn {"compare":[{"key":"YQ","target":3,"value":"Yg=="},{}],"failure":null,
                    "success":[{"requestPut":{"key":"YQ==","lease":1e3,"prev_kv":true}},{"request_txn":{}}]}"#,
                &format!("kv/txn {deep}"),
                r#"cluster/member/add {"peerURLs":["http://a:1","b"],"isLearner":false}"#,
                r#"auth/role/grant {"name":"r","perm":{"permType":"WRITE","key":"YQ=="}}"#,
                r#"election/proclaim {"leader":{"name":"YQ==","rev":-1.0},"value":""}"#,
            ])
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "a stream",
        run: json_stream,
        examples: || {
            texts(&[r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]},"x":"}\"\\"}
                {"cancel_request":{"watch_id":"1"}} {"progress_request":{}}{}"#])
        },
        // Each `{}` is a whole request, and the text is read twice.
        allowance: Allowance { time_per_byte: Allowance::TREE.time_per_byte, ..Allowance::PARSER },
    },
];
