//! Fuzz target `entries`: the content of log entries in all its forms, and of the messages that carry them.

use bytes::Bytes;
use prost::Message as _;
use quorate_member::offline::LoggedRequest;
use quorate_proto::etcdserverpb::{AuthRoleAddRequest, InternalRaftRequest, Request, RequestHeader};
use quorate_proto::{lenient, raftpb};
use quorate_raft::transport::{PeerProgram, unwrap_entries};
use quorate_raft::wire;
use quorate_store::v2::V2Replay;
use quorate_store::{Command, Membership};

use super::{Parser, grpc};
use crate::cost::Allowance;

pub const PARSERS: &[Parser] = &[
    Parser { name: "a request", run: request, examples: requests, allowance: Allowance::TREE },
    Parser {
        name: "a change of members",
        run: |data| {
            let Ok(change) = raftpb::ConfChange::decode(data) else { return };
            let mut membership = Membership::default();
            if membership.apply(&change, 1).is_err() {
                assert_eq!(membership, Membership::default(), "a refused change changes nothing");
            }
        },
        examples: || vec![change().encode_to_vec()],
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "a message of Raft",
        run: |data| {
            let Ok(message) = raftpb::Message::decode(data) else { return };
            let _ = wire::message_to_raft(message, |id| id == 2).map(wire::message_from_raft);
        },
        examples: || {
            let data = Some(change().encode_to_vec().into());
            let entries = vec![raftpb::Entry { r#type: Some(1), term: Some(1), index: Some(2), data }];
            let (from, to, term) = (Some(1), Some(2), Some(1));
            vec![raftpb::Message { r#type: Some(3), from, to, term, entries, ..Default::default() }.encode_to_vec()]
        },
        allowance: Allowance::TREE,
    },
];

fn request(data: &[u8]) {
    let data = Bytes::copy_from_slice(data);
    match LoggedRequest::decode(data.clone()) {
        Ok(LoggedRequest::V2(request)) => {
            let _ = V2Replay::default().apply(&Command::V2(request));
            let mut entries = [raftpb::Entry { data: Some(data.clone()), ..Default::default() }];
            let mut unwrapped = entries.clone();
            unwrap_entries(&mut unwrapped);
            PeerProgram::STRICTEST.adapt(&mut entries);
            unwrap_entries(&mut entries);
            assert_eq!(entries, unwrapped, "an entry changes on its way through an etcd");
        }
        Ok(LoggedRequest::V3(request)) => {
            // Each etcd encodes a request anew before it proposes it, and both decoders must agree on that.
            let again = lenient::request(request.encode_to_vec().into());
            assert!(again == Some(*request), "the lenient decoder reads something else");
        }
        Err(_) => {}
    }
    assert!(lenient::bytes_of(&lenient::text(&data)) == data || data.contains(&0xf4), "only stand-ins are ambiguous");
}

fn requests() -> Vec<Vec<u8>> {
    let header = Some(RequestHeader { id: 7, username: "ann".into(), auth_revision: 2 });
    let txn =
        |levels| InternalRaftRequest { header: header.clone(), txn: Some(grpc::txn(levels)), ..Default::default() };
    let role =
        InternalRaftRequest { auth_role_add: Some(AuthRoleAddRequest { name: "r".into() }), ..Default::default() };
    let old = |method: &str, path: &str, value: &str| {
        let (method, path, val) = (method.into(), path.into(), value.into());
        Request { id: 7, method, path, val, expiration: 9, ..Default::default() }.encode_to_vec()
    };
    vec![
        txn(2).encode_to_vec(),
        txn(52).encode_to_vec(),
        role.encode_to_vec(),
        // A put with a number in place of its value, and with a group.
        b"\x22\x0a\x0a\x01k\x10\x01\x0b\x0a\x01x\x0c".to_vec(),
        old("PUT", "/1/a/b", "v"),
        old("POST", "/1/queue", ""),
        old("DELETE", "/1/a", ""),
        old("SYNC", "", ""),
        old("PUT", "/0/version", "3.5.0"),
        old("PUT", "/0/members/a/attributes", r#"{"name":"m","clientURLs":["http://m:1"]}"#),
    ]
}

fn change() -> raftpb::ConfChange {
    let context = r#"{"id":2,"peerURLs":["http://m:2"],"name":"m","isLearner":true,"isPromote":false}"#;
    raftpb::ConfChange { r#type: Some(3), node_id: Some(2), context: Some(context.into()), ..Default::default() }
}
