//! The snapshots are in etcd 3.4's form. A whole data directory of an etcd is in the fixtures of `quorate-utl`.

use quorate_proto::etcdserverpb::Request;

use super::*;

const NEVER: &str = "0001-01-01T00:00:00Z";

/// 2026-12-22T17:36:20.5Z
const DATE: i64 = 1_797_960_980_500_000_000;

fn node(path: &str, index: u64, expires: &str, value: &str, children: Option<&[String]>) -> String {
    let names = |child: &String| {
        let path: serde_json::Value = serde_json::from_str(child).unwrap();
        let name = path["Path"].as_str().unwrap().rsplit('/').next().unwrap().to_owned();
        format!("{}:{child}", serde_json::to_string(&name).unwrap())
    };
    let children = children.map_or("null".to_owned(), |children| {
        format!("{{{}}}", children.iter().map(names).collect::<Vec<_>>().join(","))
    });
    let [path, value] = [path, value].map(|text| serde_json::to_string(text).unwrap());
    format!(
        r#"{{"Path":{path},"CreatedIndex":{index},"ModifiedIndex":{index},"ExpireTime":"{expires}","Value":{value},"Children":{children}}}"#
    )
}

fn snapshot(keys: &[String], events: &str) -> String {
    let id = "8e9e05c52164694d";
    let member = [
        node(&format!("/0/members/{id}/attributes"), 2, NEVER, r#"{"name":"m1","clientURLs":["http://c"]}"#, None),
        node(&format!("/0/members/{id}/raftAttributes"), 1, NEVER, r#"{"peerURLs":["http://p"]}"#, None),
    ];
    let members = [node(&format!("/0/members/{id}"), 1, NEVER, "", Some(&member))];
    let cluster = [
        node("/0/members", 1, NEVER, "", Some(&members)),
        node("/0/removed_members", 3, NEVER, "", Some(&[node("/0/removed_members/ab", 3, NEVER, "removed", None)])),
        node("/0/version", 3, NEVER, "2.3.0", None),
    ];
    let root = [node("/0", 0, NEVER, "", Some(&cluster)), node("/1", 0, NEVER, "", Some(keys))];
    let root = node("/", 0, NEVER, "", Some(&root));
    format!(r#"{{"Root":{root},"WatcherHub":{{"EventHistory":{events}}},"CurrentIndex":9,"CurrentVersion":2}}"#)
}

const NO_EVENTS: &str =
    r#"{"Queue":{"Events":[null],"Size":0,"Front":0,"Back":0,"Capacity":1},"StartIndex":0,"LastIndex":0}"#;

fn request(method: &str, path: &str, value: &str) -> Request {
    Request { method: method.to_owned(), path: path.to_owned(), val: value.to_owned(), ..Request::default() }
}

fn apply(replay: &mut V2Replay, request: Request) {
    replay.apply(&Command::V2(Box::new(request))).unwrap();
}

fn found(replay: &V2Replay) -> Vec<(String, String, Option<i64>)> {
    let files = replay.files().unwrap().into_iter();
    files.map(|V2File { key, value, ttl_secs }| (key, value, ttl_secs)).collect()
}

#[test]
fn a_snapshot_has_keys_members_and_events_and_later_entries_change_them() {
    let strange = r#""x":{"Path":,"Children":null}}"#;
    let dir = [
        node("/1/dir/a", 4, NEVER, strange, None),
        node("/1/dir/empty", 5, NEVER, "", Some(&[])),
        node(&format!("/1/dir/{strange}"), 6, "2026-12-22T18:36:30.5+01:00", "", None),
    ];
    let keys = [node("/1/dir", 4, NEVER, "", Some(&dir)), node("/1/z", 7, NEVER, "last", None)];
    // The ring begins at its second place.
    let events = r#"{"Queue":{"Events":[
        {"action":"set","node":{"key":"/1/z","value":"last","modifiedIndex":7,"createdIndex":7},
         "prevNode":{"key":"/1/z","value":"first","modifiedIndex":6,"createdIndex":6}},
        {"action":"set","node":{"key":"/0/version","value":"2.3.0","modifiedIndex":3,"createdIndex":3}},
        {"action":"delete","node":{"key":"/1/old","dir":true,"modifiedIndex":5,"createdIndex":4}}
        ],"Size":3,"Front":1,"Back":1,"Capacity":3},"StartIndex":3,"LastIndex":7}"#;
    let mut replay = V2Replay::from_snapshot(snapshot(&keys, events).as_bytes()).unwrap();
    let [member] = replay.membership().members() else { panic!("{:?}", replay.membership()) };
    assert_eq!((member.id, member.name.as_str()), (MemberId(0x8e9e_05c5_2164_694d), "m1"));
    assert_eq!(
        (&member.peer_urls[..], &member.client_urls[..]),
        (&["http://p".to_owned()][..], &["http://c".to_owned()][..])
    );
    assert!(replay.membership().is_removed(MemberId(0xab)) && !replay.knows_time());
    let events: Vec<u64> = replay.state.history.events().iter().map(|event| event.event.index).collect();
    assert_eq!((events, replay.state.history.start(9)), (vec![5, 7], 3));

    apply(&mut replay, Request { time: DATE, ..request("SYNC", "", "") });
    apply(&mut replay, request("PUT", "/1/z", "changed"));
    apply(&mut replay, Request { expiration: DATE + 500, ..request("PUT", "/1/short", "gone") });
    let strange_key = format!("/dir/{strange}");
    let all = |short: &[(&str, &str, Option<i64>)]| -> Vec<(String, String, Option<i64>)> {
        let kept = [("/z", "changed", None), ("/dir/a", strange, None), (strange_key.as_str(), "", Some(10))];
        let mut all: Vec<_> =
            short.iter().chain(&kept).map(|(key, value, ttl)| ((*key).to_owned(), (*value).to_owned(), *ttl)).collect();
        all.sort_by_key(|(key, _, _)| (path::levels(key), key.clone()));
        all
    };
    assert_eq!(found(&replay), all(&[("/short", "gone", Some(1))]));
    apply(&mut replay, Request { time: DATE + 1000, ..request("SYNC", "", "") });
    assert_eq!(found(&replay), all(&[]));
    let V2Keys { flush, count } = replay.finish(false).unwrap();
    // The two changes and the removal have an index each.
    assert_eq!((flush.record.index, flush.record.time, count), (12, DATE + 1000, 5));
}

#[test]
fn files_expire_with_the_directory_above_them() {
    let dir = [node("/1/d/in", 4, NEVER, "", Some(&[node("/1/d/in/f", 4, "2026-12-22T17:37:20.5Z", "v", None)]))];
    let keys = [node("/1/d", 4, "2026-12-22T17:36:30.5Z", "", Some(&dir))];
    let mut replay = V2Replay::from_snapshot(snapshot(&keys, NO_EVENTS).as_bytes()).unwrap();
    replay.set_time(DATE);
    assert_eq!(found(&replay), [("/d/in/f".to_owned(), "v".to_owned(), Some(10))]);
}

#[test]
fn a_store_without_keys_is_only_written_if_later_entries_need_it() {
    let empty = || V2Replay::from_snapshot(snapshot(&[], NO_EVENTS).as_bytes()).unwrap();
    assert!(!empty().has_keys() && empty().finish(false).is_none());
    assert_eq!(empty().finish(true).unwrap().flush.record.index, 9);
}

#[test]
fn a_tree_may_be_deeper_than_a_recursive_parser_allows() {
    let name = |levels: usize| format!("/1{}", "/d".repeat(levels));
    let deep = |levels: usize| {
        let file = node(&name(levels), 4, NEVER, "deep", None);
        let tree = (1..levels).rev().fold(file, |child, level| {
            let open = node(&name(level), 4, NEVER, "", Some(&[]));
            format!("{}\"d\":{child}}}}}", open.strip_suffix("}}").unwrap())
        });
        let whole = snapshot(&[], NO_EVENTS);
        let (before, after) = whole.split_once(r#""Path":"/1""#).unwrap();
        let (fields, rest) = after.split_once("{}").unwrap();
        V2Replay::from_snapshot(format!(r#"{before}"Path":"/1"{fields}{{"d":{tree}}}{rest}"#).as_bytes())
    };
    assert_eq!(deep(400).unwrap().files().unwrap().len(), 1);
    assert!(deep(600).err().unwrap().contains("more than 500 levels"));
}

#[test]
fn damaged_snapshots_are_refused() {
    let whole = snapshot(&[node("/1/a", 4, NEVER, "v", None)], NO_EVENTS);
    for len in 0..whole.len() {
        let error = V2Replay::from_snapshot(&whole.as_bytes()[..len]).err().expect(&whole[..len]);
        let cut_short =
            ["no tree of keys", "the tree of keys is incomplete", "nothing follows the keys", "EOF while parsing"];
        assert!(cut_short.iter().any(|text| error.contains(text)), "{error}: {}", &whole[..len]);
    }
    let date = whole.replace(NEVER, "yesterday");
    assert!(V2Replay::from_snapshot(date.as_bytes()).err().unwrap().contains("yesterday is not a date"));
}

#[test]
fn huge_numbers_in_a_snapshot_do_not_overflow() {
    let read = |json: String| V2Replay::from_snapshot(json.as_bytes()).map(drop);
    let far = "2026-12-22T17:36:20+999999999999999999:00";
    assert_eq!(read(snapshot(&[node("/1/a", 4, far, "v", None)], NO_EVENTS)), Err(format!("{far} is not a date")));
    let last = u64::MAX;
    let index = snapshot(&[], NO_EVENTS).replace(r#""CurrentIndex":9"#, &format!(r#""CurrentIndex":{last}"#));
    assert_eq!(read(index), Err(format!("the index {last} is too large")));
    let event = format!(r#"{{"action":"unknown","node":{{"modifiedIndex":{last}}}}}"#);
    let events = format!(r#"{{"Queue":{{"Events":[{event}],"Size":1,"Front":{last}}},"StartIndex":1}}"#);
    assert_eq!(read(snapshot(&[], &events)), Ok(()));
}

#[test]
fn dates_are_read_as_go_writes_them() {
    for (text, nanos) in [
        ("1970-01-01T00:00:00Z", 0),
        ("2000-02-29T23:59:59.000000001Z", 951_868_799_000_000_001),
        ("2026-12-22T17:36:20.5Z", DATE),
        ("2026-12-22T12:06:20.5-05:30", DATE),
        ("2026-12-23T01:36:20.5+08:00", DATE),
    ] {
        assert_eq!(date(text), Ok(Some(nanos)), "{text}");
    }
    assert_eq!(date(NEVER), Ok(None));
    for text in ["", "2026", "2026-12-22T17:36:20", "2026-12-22T17:36:20.xZ", "９９９９-12-22T17:36:20Z"] {
        assert_eq!(date(text), Err(format!("{text} is not a date")));
    }
}

#[test]
fn a_learner_that_the_v2_store_has_as_a_voter_stays_a_learner() {
    let id = 0x8e9e_05c5_2164_694d;
    for (learners, is_learner) in [(vec![7], false), (vec![7, id], true)] {
        let mut replay = V2Replay::from_snapshot(snapshot(&[], NO_EVENTS).as_bytes()).unwrap();
        replay.keep_learners(&quorate_proto::raftpb::ConfState { learners, ..Default::default() });
        assert_eq!(replay.membership().members()[0].is_learner, is_learner);
    }
}
