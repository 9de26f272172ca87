//! Fuzz target `v2`: requests of the v2 API, and the keys in a snapshot of an old etcd.

use quorate_api::fuzzing::{v2_account, v2_keys, v2_member};
use quorate_store::v2::V2Replay;

use super::{Parser, request, texts};
use crate::cost::Allowance;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "a request for keys",
        run: |input| request(input).into_iter().for_each(|(parts, body)| v2_keys(&parts, body)),
        examples: || {
            texts(&[
                "PUT /v2/keys/a%20b/c?prevExist=true&ttl=5\ncontent-type:application/x-www-form-urlencoded\n\n\
                 value=1+%32&prevValue=x&prevIndex=7&dir=false&refresh=0&noValueOnSuccess=t",
                "POST /v2/keys/\ncontent-type:Application/X-WWW-Form-Urlencoded; a=1; b=\"2\\\"\";\n\nvalue=&ttl=",
                "GET /v2/keys/_a?wait=true&waitIndex=3&recursive=1&sorted=T&quorum=F&stream=True",
                "DELETE /x/../v2//keys/./%2e%2e/a?b",
            ])
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "a member",
        run: v2_member,
        examples: || texts(&[r#"{"peerURLs":["http://a:1",null],"x":[{"":-0.5e+3},true,false,"\u00e4\n"]} "#]),
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "a user or a role",
        run: v2_account,
        examples: || {
            texts(&[
                r#"{"user":"a<\u2028","Password":"p\t","roles":["r",null],"grant":["g"],"revoke":[],"x":{"y":[1]}}"#,
                r#"{"role":"r","permissions":{"kv":{"read":["/*"],"write":null}},"grant":{"kv":{}},"revoke":{}}"#,
            ])
        },
        allowance: Allowance::PARSER,
    },
    Parser {
        name: "etcd's snapshot",
        run: |json| drop(V2Replay::from_snapshot(json).map(|replay| replay.files())),
        examples: || vec![snapshot().into()],
        allowance: Allowance::PARSER,
    },
];

fn snapshot() -> String {
    let node = |path: &str, expires: &str, value: &str, children: &str| {
        format!(
            r#"{{"Path":"{path}","CreatedIndex":1,"ModifiedIndex":2,"ExpireTime":"{expires}","Value":"{value}","Children":{children}}}"#
        )
    };
    let never = "0001-01-01T00:00:00Z";
    let dir = |path: &str, children: &[String]| {
        let children: Vec<String> = children.iter().map(|child| format!(r#""x":{child}"#)).collect();
        node(path, never, "", &format!("{{{}}}", children.join(",")))
    };
    let member = node("/0/members/a/raftAttributes", never, r#"{\"peerURLs\":[\"http://p\"]}"#, "null");
    let key = node("/1/a", "2026-12-22T18:36:30.5+01:00", "v", "null");
    let root = dir("/", &[member, node("/0/version", never, "2.3.0", "null"), dir("/1", &[key])]);
    let event = r#"{"action":"set","node":{"key":"/1/a","value":"v","ttl":3,"modifiedIndex":2,"createdIndex":1}}"#;
    let events = format!(r#"{{"Queue":{{"Events":[{event},null],"Size":1,"Front":0}},"StartIndex":2,"LastIndex":2}}"#);
    format!(r#"{{"Root":{root},"WatcherHub":{{"EventHistory":{events}}},"CurrentIndex":2}}"#)
}

#[test]
fn the_example_of_a_snapshot_is_valid() {
    assert_eq!(V2Replay::from_snapshot(snapshot().as_bytes()).unwrap().files().unwrap().len(), 1);
}
