//! Keys of the v2 API: the responses of etcd, restarts, snapshots, expirations and watches.

use std::io::{BufRead as _, BufReader};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use flate2::read::GzDecoder;
use quorate_proto::etcdserverpb::Request;
use quorate_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use quorate_proto::raftpb::{ConfChange, ConfChangeType, ConfState};
use quorate_types::Term;
use serde_json::{Map, Value, json};

use super::snapshots::{bench_of, exported};
use super::{TestBench, entry};
use crate::v2::{self, ErrorCode, Event, Node, READERS_PATH, V2Outcome, V2ReadError, V2Watcher};
use crate::{ApplyProgress, Command, Response, StoreOptions};

const SECOND: i64 = 1_000_000_000;

/// A time of the cluster, at which no key expires.
const START: i64 = 1_000_000_100 * SECOND;

fn bench() -> TestBench {
    TestBench::new(StoreOptions { cache_bytes: 0, ..StoreOptions::default() })
}

fn request(method: &str, path: &str, value: &str) -> Request {
    let (method, path, val) = (method.to_owned(), format!("/1{path}"), value.to_owned());
    Request { method, path, val, time: START, ..Request::default() }
}

fn apply(bench: &mut TestBench, request: Request) -> Result<Option<Event>, v2::Error> {
    match bench.apply(Command::V2(Box::new(request))).result.expect("no alarm and enough space") {
        Response::V2(V2Outcome::Event(event)) => Ok(Some(*event)),
        Response::V2(V2Outcome::Done) => Ok(None),
        Response::V2(V2Outcome::Refused(error)) => Err(error),
        other => panic!("{other:?}"),
    }
}

fn set(bench: &mut TestBench, path: &str, value: &str) -> Event {
    apply(bench, request("PUT", path, value)).expect("a valid request").expect("a write has an event")
}

fn set_for(bench: &mut TestBench, path: &str, secs: i64) -> Event {
    let request = Request { expiration: START + secs * SECOND, ..request("PUT", path, "v") };
    apply(bench, request).expect("a valid request").expect("a write has an event")
}

fn sync(bench: &mut TestBench, secs: i64) {
    let request = Request { method: "SYNC".to_owned(), time: START + secs * SECOND, ..Request::default() };
    assert_eq!(apply(bench, request), Ok(None));
}

fn get(bench: &TestBench, path: &str) -> Result<Event, v2::Error> {
    match bench.store.reader().view().v2_get(&format!("/1{path}"), true, START) {
        Ok(event) => Ok(event),
        Err(V2ReadError::Refused(error)) => Err(error),
        Err(V2ReadError::Store(error)) => panic!("{error}"),
    }
}

fn next(watcher: &mut V2Watcher) -> Poll<Option<Event>> {
    pin!(watcher.next()).poll(&mut Context::from_waker(Waker::noop()))
}

fn keys(watcher: &mut V2Watcher) -> Vec<(u64, String)> {
    let events = std::iter::from_fn(|| match next(watcher) {
        Poll::Ready(event) => event,
        Poll::Pending => None,
    });
    events.map(|event| (event.node.modified_index, event.node.key)).collect()
}

/// A node in the JSON of etcd. Times depend on the clock, so only their presence counts.
fn json_of(node: &Node) -> Value {
    let mut fields = Map::new();
    if let Some(key) = node.key.strip_prefix("/1").filter(|key| !key.is_empty()) {
        fields.insert("key".into(), key.into());
    }
    if let Some(value) = &node.value {
        fields.insert("value".into(), value.as_str().into());
    }
    if node.is_dir {
        fields.insert("dir".into(), true.into());
    }
    if node.expiration.is_some() {
        fields.insert("expiration".into(), "some".into());
        fields.insert("ttl".into(), "some".into());
        assert!(node.ttl_secs > 0, "{node:?}");
    }
    if let Some(nodes) = node.nodes.as_ref().filter(|nodes| !nodes.is_empty()) {
        fields.insert("nodes".into(), nodes.iter().map(json_of).collect());
    }
    for (name, index) in [("modifiedIndex", node.modified_index), ("createdIndex", node.created_index)] {
        if index > 0 {
            fields.insert(name.into(), index.into());
        }
    }
    fields.into()
}

fn without_times(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                if name == "expiration" || name == "ttl" {
                    *value = "some".into();
                }
                without_times(value);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(without_times),
        _ => {}
    }
}

fn body(response: Result<Event, v2::Error>) -> Value {
    match response {
        Ok(event) => {
            let mut body = json!({"action": event.action.name(), "node": json_of(&event.node)});
            if let Some(before) = &event.prev_node {
                body["prevNode"] = json_of(before);
            }
            body
        }
        Err(v2::Error { code, cause, index }) => {
            let cause = cause.strip_prefix("/1").unwrap_or(&cause);
            let mut body = json!({"errorCode": code.number(), "message": code.message(), "index": index});
            // etcd leaves out an empty cause.
            if !cause.is_empty() {
                body["cause"] = cause.into();
            }
            body
        }
    }
}

/// Bootstraps a cluster of one, as the recorded etcd was one.
fn bootstrap(bench: &mut TestBench) {
    let context = br#"{"id":7,"peerURLs":["http://a:2380"]}"#;
    let change = ConfChange {
        id: Some(1),
        r#type: Some(ConfChangeType::ConfChangeAddNode as i32),
        node_id: Some(7),
        context: Some(context.to_vec().into()),
    };
    let conf_state = ConfState { voters: vec![7], ..ConfState::default() };
    assert!(bench.apply(Command::ConfChange { change, conf_state }).result.is_ok());
    let member_attributes = Some(Attributes { name: "t".into(), client_urls: vec!["http://a:2379".into()] });
    let attributes = ClusterMemberAttrSetRequest { member_id: 7, member_attributes };
    assert!(bench.apply(entry(|request| request.cluster_member_attr_set = Some(attributes))).result.is_ok());
    let version = ClusterVersionSetRequest { ver: "3.7.0".into() };
    assert!(bench.apply(entry(|request| request.cluster_version_set = Some(version))).result.is_ok());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "fixtures are real files")]
fn requests_get_the_responses_that_etcd_gives() {
    let mut bench = bench();
    bootstrap(&mut bench);
    let file = std::fs::read("fixtures/v2/answers.jsonl.gz").unwrap();
    let (mut requests, mut differences) = (0, Vec::new());
    for line in BufReader::new(GzDecoder::new(&file[..])).lines() {
        let mut line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let asked = line["request"].take();
        let mut expected = line["body"].take();
        without_times(&mut expected);
        let text = |name: &str| asked[name].as_str().unwrap_or_default();
        let flag = |name: &str| asked[name].as_bool();
        let (method, path) = (text("method"), text("path"));
        let is_recursive = flag("recursive").unwrap_or(false);
        let response = match method {
            "GET" => {
                let mut response = get(&bench, path);
                if let Ok(Event { node: Node { nodes: Some(nodes), .. }, .. }) = &mut response
                    && !is_recursive
                {
                    nodes.iter_mut().for_each(|node| node.nodes = None);
                }
                response
            }
            "WATCH" => {
                let since = asked["since"].as_u64().unwrap();
                let reader = bench.store.reader();
                reader.v2_watch(&format!("/1{path}"), is_recursive, false, since).and_then(|mut watcher| {
                    match next(&mut watcher) {
                        Poll::Ready(event) => Ok(event.expect("a watch does not end before its event")),
                        Poll::Pending => {
                            Err(v2::Error { code: ErrorCode::ClientInternal, cause: String::new(), index: 0 })
                        }
                    }
                })
            }
            _ => apply(
                &mut bench,
                Request {
                    dir: flag("dir").unwrap_or(false),
                    recursive: is_recursive,
                    prev_value: text("prevValue").to_owned(),
                    prev_index: asked["prevIndex"].as_u64().unwrap_or(0),
                    prev_exist: flag("prevExist"),
                    refresh: flag("refresh"),
                    expiration: asked["ttl"].as_i64().map_or(0, |secs| START + secs * SECOND),
                    ..request(method, path, text("value"))
                },
            )
            .map(|event| event.expect("a write has an event")),
        };
        let response = match response {
            Err(v2::Error { code: ErrorCode::ClientInternal, .. }) => Value::Null,
            response => body(response),
        };
        requests += 1;
        if response != expected {
            differences.push(format!("{asked}\n  etcd: {expected}\n  here: {response}"));
        }
        if requests % 100 == 0 {
            bench.run_jobs().expect("a healthy disk");
        }
        if requests % 400 == 0 {
            bench = bench.reopen().expect("an undamaged file");
        }
    }
    assert_eq!(requests, 1500);
    // etcd also tells a watcher of /ab that the directory /a was deleted.
    differences.retain(|what| !(what.contains("\"WATCH\"") && what.contains("etcd: {\"action\":\"delete\"")));
    assert!(
        differences.is_empty(),
        "{} differences, the first are:\n{}",
        differences.len(),
        differences[..differences.len().min(5)].join("\n")
    );
}

/// A store with files, directories, a hidden key, keys that expire, a refreshed key, and the readers.
pub(super) fn with_v2_keys() -> TestBench {
    let mut bench = bench();
    bootstrap(&mut bench);
    set(&mut bench, "/a/b/c", "1");
    set(&mut bench, "/a/b/c", "2");
    set(&mut bench, "/a/_hidden", "3");
    set_for(&mut bench, "/session/one", 60);
    set_for(&mut bench, "/session/two", 30);
    let renewal = Request {
        refresh: Some(true),
        prev_exist: Some(true),
        expiration: START + 90 * SECOND,
        ..request("PUT", "/session/one", "")
    };
    apply(&mut bench, renewal).expect("a valid request");
    apply(&mut bench, request("POST", "/queue", "job")).expect("a valid request");
    let readers = Request { path: READERS_PATH.to_owned(), ..request("PUT", "", "7") };
    apply(&mut bench, readers).expect("a valid request");
    bench
}

#[test]
fn a_restart_and_a_snapshot_keep_everything() {
    let mut bench = with_v2_keys();
    let expected = bench.store.replicated();
    assert_eq!(bench.store.reader().view().replicated(), expected);
    bench.run_jobs().expect("a healthy disk");
    assert_eq!(bench.store.replicated(), expected, "after a flush");
    let file = exported(&bench.store.reader().view());
    let mut bench = bench.reopen().expect("an undamaged file");
    assert_eq!(bench.store.replicated(), expected, "after a restart");
    set(&mut bench, "/a/b/c", "4");
    bench.store.defragment();
    bench.run_jobs().expect("a healthy disk");
    assert!(bench.store.defragmented().expect("it has ended").is_ok());
    let expected_later = bench.store.replicated();
    let bench = bench.reopen().expect("an undamaged file");
    assert_eq!(bench.store.replicated(), expected_later, "after a defragmentation");

    let mut copy = bench_of(file, StoreOptions::default(), bench.now);
    assert_eq!(copy.store.replicated(), expected, "in a snapshot");
    sync(&mut copy, 31);
    assert_eq!(get(&copy, "/session/two").unwrap_err().code, ErrorCode::KeyNotFound);
    assert!(get(&copy, "/session/one").is_ok());
}

#[test]
fn the_rule_that_clients_log_in_survives_a_restart() {
    let mut bench = with_v2_keys();
    assert!(!bench.store.reader().v2_needs_login());
    for (value, is_needed) in [("true", true), ("false", false), ("true", true)] {
        let rule = Request { path: "/2/enabled".to_owned(), ..request("PUT", "", value) };
        apply(&mut bench, rule).expect("a valid request");
        assert_eq!(bench.store.reader().v2_needs_login(), is_needed);
        bench.run_jobs().expect("a healthy disk");
        bench = bench.reopen().expect("an undamaged file");
        assert_eq!(bench.store.reader().v2_needs_login(), is_needed, "after a restart");
    }
    let users = Request { path: "/2".to_owned(), recursive: true, ..request("DELETE", "", "") };
    apply(&mut bench, users).expect("a valid request");
    assert!(!bench.store.reader().v2_needs_login());
}

#[test]
fn keys_expire_in_the_order_of_their_times_and_a_directory_takes_its_content_along() {
    let mut bench = bench();
    let mut watcher = bench.store.reader().v2_watch("/1", true, true, 0).unwrap();
    set_for(&mut bench, "/late", 20);
    set_for(&mut bench, "/early", 10);
    let dir = Request { dir: true, expiration: START + 15 * SECOND, ..request("PUT", "/dir", "") };
    apply(&mut bench, dir).unwrap();
    for number in 0..20 {
        set_for(&mut bench, &format!("/dir/{number}"), 18);
    }
    keys(&mut watcher);
    sync(&mut bench, 9);
    assert_eq!(keys(&mut watcher), []);
    sync(&mut bench, 20);
    let expired = keys(&mut watcher);
    assert_eq!(expired, [(24, "/1/early".into()), (25, "/1/dir".into()), (26, "/1/late".into())]);
    assert_eq!(get(&bench, "").unwrap().node.nodes, Some(Vec::new()));
    assert!(!bench.store.reader().v2_time().is_running);
}

#[test]
fn a_member_whose_time_is_behind_lets_no_key_expire_early() {
    let mut bench = bench();
    set_for(&mut bench, "/a", 1000);
    sync(&mut bench, 100);
    // This member has computed the expiration a hundred seconds too early.
    assert_eq!(set_for(&mut bench, "/b", 30).node.ttl_secs, 30);
    sync(&mut bench, 129);
    assert!(get(&bench, "/b").is_ok());
    sync(&mut bench, 130);
    assert_eq!(get(&bench, "/b").unwrap_err().code, ErrorCode::KeyNotFound);
}

#[test]
fn the_history_has_a_thousand_indexes_and_survives_a_restart() {
    let mut bench = bench();
    let first = set(&mut bench, "/a", "0").index;
    for number in 0..1000 {
        set(&mut bench, "/b", &number.to_string());
    }
    let check = |bench: &TestBench| {
        let watch = |since| bench.store.reader().v2_watch("/1", true, false, since);
        let error = watch(first).unwrap_err();
        assert_eq!((error.code, error.index), (ErrorCode::EventIndexCleared, first + 1000));
        assert_eq!(error.cause, format!("the requested history has been cleared [{}/{first}]", first + 1));
        assert_eq!(keys(&mut watch(first + 1).unwrap()), [(first + 1, "/1/b".to_owned())]);
        assert_eq!(keys(&mut watch(first + 1001).unwrap()), []);
    };
    check(&bench);
    bench.run_jobs().expect("a healthy disk");
    check(&bench.reopen().expect("an undamaged file"));
}

#[test]
fn a_watcher_that_does_not_read_gets_a_hundred_events_and_ends() {
    let mut bench = bench();
    let reader = bench.store.reader();
    let mut slow = reader.v2_watch("/1/a", false, true, 0).unwrap();
    let mut quick = reader.v2_watch("/1/a", false, true, 0).unwrap();
    let mut read = 0;
    for number in 0..150 {
        set(&mut bench, "/a", &number.to_string());
        read += keys(&mut quick).len();
    }
    assert_eq!((read, keys(&mut slow).len()), (150, 100));
    assert_eq!(next(&mut slow), Poll::Ready(None));
    assert_eq!(next(&mut quick), Poll::Pending);
    assert_eq!(reader.v2_statistics().watchers, 1);
    drop(quick);
    assert_eq!(reader.v2_statistics().watchers, 0);
    // A stream that begins in the past gets everything since then.
    let mut late = reader.v2_watch("/1/a", false, true, 101).unwrap();
    assert_eq!(keys(&mut late).len(), 50);
    set(&mut bench, "/a", "again");
    assert_eq!(keys(&mut late), [(151, "/1/a".to_owned())]);
}

#[test]
fn watchers_below_a_removed_directory_get_its_event_and_hidden_keys_are_left_out() {
    let mut bench = bench();
    set(&mut bench, "/a/b/c", "1");
    let watch = |bench: &TestBench, path: &str| bench.store.reader().v2_watch(path, true, true, 0).unwrap();
    let (mut root, mut below, mut missing) =
        (watch(&bench, "/1"), watch(&bench, "/1/a/b"), watch(&bench, "/1/a/other"));
    set(&mut bench, "/a/_hidden", "2");
    assert_eq!(keys(&mut root), []);
    apply(&mut bench, Request { recursive: true, ..request("DELETE", "/a", "") }).unwrap();
    let deleted = [(3, "/1/a".to_owned())];
    assert_eq!((keys(&mut root), keys(&mut below), keys(&mut missing)), (deleted.to_vec(), deleted.to_vec(), vec![]));
}

#[test]
fn a_refused_request_changes_nothing_but_the_applied_index() {
    let mut bench = with_v2_keys();
    let before = bench.store.replicated();
    let long = format!("/{}", "n/".repeat(v2::LEVELS_MAX));
    let refused = [
        (ErrorCode::NotDir, request("PUT", "/a/b/c/d", "5")),
        (ErrorCode::NotFile, request("PUT", "/a", "5")),
        (ErrorCode::RootReadOnly, request("PUT", "", "5")),
        (ErrorCode::InvalidField, request("PUT", &long, "5")),
        (ErrorCode::InvalidField, request("PUT", &"x".repeat(40_000), "5")),
        (ErrorCode::NotFile, request("DELETE", "/a", "")),
        (ErrorCode::DirNotEmpty, Request { dir: true, ..request("DELETE", "/a", "") }),
        (
            ErrorCode::TestFailed,
            Request { prev_index: 1, expiration: START, since: 5, ..request("PUT", "/a/b/c", "5") },
        ),
        (ErrorCode::KeyNotFound, Request { prev_exist: Some(true), ..request("PUT", "/new/key", "5") }),
    ];
    for (code, request) in refused {
        assert_eq!(apply(&mut bench, request.clone()).unwrap_err().code, code, "{request:?}");
        assert_eq!(bench.store.replicated(), before, "{request:?}");
    }
}

#[test]
fn long_deletes_show_the_old_state_until_they_are_complete() {
    let mut bench = bench();
    for number in 0..30 {
        set(&mut bench, &format!("/a/{}/{number}", number % 5), "v");
    }
    bench.run_jobs().expect("a healthy disk");
    let reader = bench.store.reader();
    let index = bench.store.applied().0.next();
    let delete = Request { recursive: true, ..request("DELETE", "/a", "") };
    let mut progress = bench.store.start(index, quorate_types::Term(1), Command::V2(Box::new(delete))).unwrap();
    let mut slices = 0;
    while progress == crate::ApplyProgress::More {
        let view = reader.view();
        assert_eq!((view.v2_index(), view.v2_get("/1/a", true, START).unwrap().node.nodes.unwrap().len()), (30, 5));
        progress = bench.store.resume().unwrap();
        slices += 1;
    }
    bench.store.publish();
    assert!(slices > 5);
    assert_eq!(get(&bench, "/a").unwrap_err().cause, "/1/a");
    assert_eq!(bench.store.reader().view().v2_key_count(), Some(0));
}

/// The test's disk has no cache, so each page of the file is a miss.
#[test]
fn an_entry_leaves_its_reads_of_the_file_to_a_worker() {
    let sync = Request { method: "SYNC".to_owned(), time: START + 9 * SECOND, ..Request::default() };
    let delete = Request { recursive: true, ..request("DELETE", "/dir", "") };
    for (request, keys_left) in [(sync, 300), (delete, 1), (request("PUT", "/dir/new", "v"), 302)] {
        let mut bench = bench();
        for number in 0..300 {
            set(&mut bench, &format!("/dir/{number}"), &"v".repeat(2000));
        }
        set_for(&mut bench, "/a", 5);
        let mut bench = bench_of(exported(&bench.store.reader().view()), bench.options.clone(), bench.now);
        let index = bench.store.applied().0.next();
        let mut progress = bench.store.start(index, Term(1), Command::V2(Box::new(request))).unwrap();
        let mut reads = 0;
        while progress == ApplyProgress::More {
            if let Some(read) = bench.store.take_entry_read() {
                reads += 1;
                bench.store.finish_entry_read(read.run()).unwrap();
            }
            progress = bench.store.resume().unwrap();
        }
        bench.store.publish();
        let in_dir = get(&bench, "/dir").map_or(0, |event| event.node.nodes.unwrap().len());
        assert_eq!((reads > 0, in_dir + usize::from(get(&bench, "/a").is_ok())), (true, keys_left));
    }
}

#[test]
fn a_raise_skips_indexes_for_good() {
    let mut bench = bench();
    set(&mut bench, "/a", "1");
    bench.run_jobs().unwrap();
    let raise = quorate_proto::etcdserverpb::RaiseRevisionRequest { to: 5000, by: 1 };
    bench.apply(entry(|request| request.raise_revision = Some(raise)));
    bench.run_jobs().unwrap();
    assert_eq!(set(&mut bench.reopen().unwrap(), "/a", "2").index, 5001);
}
