//! Tests that responses are printed in all forms with the bytes that etcdctl 3.7 prints for them.

use bytes::Bytes;
use prost::Message;
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    AuthRoleGetResponse, AuthUserListResponse, LeaseTimeToLiveResponse, Member, MemberListResponse, PutResponse,
    RangeResponse, ResponseOp, TxnResponse, WatchResponse,
};
use quorate_proto::mvccpb::{Event, KeyValue};

use super::*;

const HEADER: Option<ResponseHeader> =
    Some(ResponseHeader { cluster_id: 255, member_id: 16, revision: 3, raft_term: 2 });

fn pair(value: &'static str) -> Bytes {
    let pair =
        KeyValue { key: "a".into(), create_revision: 2, mod_revision: 3, version: 2, value: value.into(), lease: 0 };
    pair.encode_to_vec().into()
}

/// The text in the forms simple, fields and JSON.
fn forms(response: &dyn Printable, hex: bool) -> [String; 3] {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let fields = response.fields(hex).map_or_else(|| "refused".into(), |fields| text(fields.into_bytes()));
    [text(response.simple(hex)), fields, response.json(hex)]
}

#[test]
fn keys_are_printed_as_text_or_as_hex() {
    let response = RangeResponse { header: HEADER, kvs: vec![pair("1\n")], more: false, count: 1 };
    let found = RangeOutput { response, values_only: false };
    let [simple, fields, json] = forms(&found, false);
    assert_eq!(simple, "a\n1\n\n");
    assert_eq!(
        fields,
        "\"ClusterID\" : 255\n\"MemberID\" : 16\n\"Revision\" : 3\n\"RaftTerm\" : 2\n\"Key\" : \"a\"\n\
         \"CreateRevision\" : 2\n\"ModRevision\" : 3\n\"Version\" : 2\n\"Value\" : \"1\\n\"\n\"Lease\" : 0\n\
         \"More\" : false\n\"Count\" : 1\n"
    );
    assert_eq!(
        json,
        r#"{"header":{"cluster_id":255,"member_id":16,"revision":3,"raft_term":2},"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2,"value":"MQo="}],"count":1}"#
    );
    let [simple, fields, _] = forms(&found, true);
    assert_eq!(simple, "\\x61\n\\x31\\x0a\n");
    assert!(fields.starts_with("\"ClusterID\" : ff\n\"MemberID\" : 10\n"));
    assert!(fields.contains("\"Lease\" : 0000000000000000\n"));
}

#[test]
fn a_transaction_prints_its_outcome_and_each_response() {
    let put = PutResponse { header: None, prev_kv: pair("old") };
    let responses = vec![ResponseOp { response: Some(Response::ResponsePut(put)) }];
    let [simple, _, json] = forms(&TxnResponse { header: HEADER, succeeded: true, responses }, false);
    assert_eq!(simple, "SUCCESS\n\nOK\na\nold\n");
    assert!(json.contains(r#""succeeded":true,"responses":[{"Response":{"response_put":{"prev_kv":{"key":"YQ=="#));
}

#[test]
fn a_watch_event_is_printed_with_the_previous_pair() {
    let deleted = Event { r#type: 1, kv: pair(""), prev_kv: pair("old") };
    let response = WatchResponse { header: HEADER, events: vec![deleted], ..WatchResponse::default() };
    let [simple, fields, json] = forms(&response, false);
    assert_eq!(simple, "DELETE\na\nold\na\n\n");
    assert!(fields.contains("\"Type\" : DELETE\n\"PrevKey\" : \"a\"\n"));
    assert!(json.contains(r#""Events":[{"type":1,"kv":{"key":"YQ=="#));
    assert!(json.ends_with(r#"],"CompactRevision":0,"Canceled":false,"Created":false,"CancelReason":""}"#));
}

#[test]
fn members_are_printed_with_their_ids_in_hex() {
    let urls = |port| vec![format!("http://10.0.0.1:{port}")];
    let member =
        Member { id: 16, name: "m1".into(), peer_ur_ls: urls(2380), client_ur_ls: urls(2379), is_learner: false };
    let members = MemberListResponse { header: HEADER, members: vec![member] };
    let [simple, _, json] = forms(&members, true);
    assert_eq!(simple, "10, started, m1, http://10.0.0.1:2380, http://10.0.0.1:2379, false\n");
    assert_eq!(
        json,
        r#"{"header":{"cluster_id":"ff","member_id":"10","revision":3,"raft_term":2},"members":[{"ID":"10","name":"m1","peerURLs":["http://10.0.0.1:2380"],"clientURLs":["http://10.0.0.1:2379"]}]}"#
    );
}

#[test]
fn a_lease_prints_its_remaining_time_or_that_it_has_expired() {
    let keys = vec!["a".into(), "b".into()];
    let response = LeaseTimeToLiveResponse { header: HEADER, id: 0x1234, ttl: 9, granted_ttl: 10, keys };
    let [simple, _, json] = forms(&TimeToLiveOutput { response, with_keys: true }, false);
    assert_eq!(simple, "lease 0000000000001234 granted with TTL(10s), remaining(9s), attached keys([a b])\n");
    assert!(json.ends_with(r#""raft_term":2,"id":4660,"ttl":9,"granted-ttl":10,"keys":["YQ==","Yg=="]}"#));
    let response = LeaseTimeToLiveResponse { id: 0x1234, ttl: -1, ..LeaseTimeToLiveResponse::default() };
    let [simple, ..] = forms(&TimeToLiveOutput { response, with_keys: true }, false);
    assert_eq!(simple, "lease 0000000000001234 already expired\n");
}

#[test]
fn a_role_lists_the_ranges_that_it_may_read_and_write() {
    let permission = |perm_type, key: &'static str, range_end: &'static str| Permission {
        perm_type,
        key: key.into(),
        range_end: range_end.into(),
    };
    let perm = vec![permission(0, "k", ""), permission(2, "a/", "a0"), permission(1, "z", "\0")];
    let role = RoleOutput { name: "r1".into(), response: AuthRoleGetResponse { header: HEADER, perm } };
    let [simple, ..] = forms(&role, false);
    assert_eq!(
        simple,
        "Role r1\nKV Read:\n\tk\n\t[a/, a0) (prefix a/)\nKV Write:\n\t[a/, a0) (prefix a/)\n\t[z, <open ended>\n"
    );
}

#[test]
fn a_form_that_etcdctl_refuses_is_refused() {
    let users = AuthUserListResponse { header: None, users: vec!["ann".into()] };
    assert_eq!(forms(&users, false), ["ann\n", "refused", r#"{"users":["ann"]}"#]);
    let refused = Printer { form: OutputForm::Table, hex: false }.print(&users).unwrap_err();
    assert_eq!(refused, Failure::Text(Exit::BadFeature, "table not supported as output format".into()));
}
