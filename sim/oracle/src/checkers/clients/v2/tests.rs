//! True histories of v2 keys, each falsified in one way.

use quorate_sim_world::release::Installed;
use quorate_store::v2::{Action, Error};

use super::*;

/// A true history of one client, which tests falsify. Each call takes a millisecond.
#[derive(Default)]
struct V2History {
    model: V2Model,
    evidence: Evidence,
    now_ms: u64,
}

fn at_ms(ms: u64) -> SimTime {
    SimTime::from_nanos(ms * 1_000_000)
}

fn node(key: &str, node: Option<&ModelNode>, index: u64) -> Node {
    let Some(node) = node else {
        return Node { key: key.to_owned(), modified_index: index, ..Node::default() };
    };
    Node {
        key: key.to_owned(),
        value: node.value.clone(),
        is_dir: node.value.is_none(),
        expiration: node.expires_at,
        modified_index: node.modified,
        created_index: node.created,
        ..Node::default()
    }
}

fn event(change: &Change) -> Event {
    let prev_node = change.before.as_ref().map(|before| node(&change.key, Some(before), 0));
    // The event of a directory has the new index, and the directory keeps its old one.
    let node = Node { modified_index: change.index, ..node(&change.key, change.node.as_ref(), change.index) };
    Event { action: change.action, node, prev_node, index: change.index, is_refresh: change.is_refresh }
}

impl V2History {
    fn call(&mut self, request: V2Request, told: V2Told) -> &mut V2Call {
        let (start, end) = (at_ms(self.now_ms), at_ms(self.now_ms + 1));
        self.now_ms += 2;
        let outcome = crate::history::Outcome::Served(V2Response { process: (1, 1), told });
        self.evidence.v2.push(V2Call { client: 7, start, end, request, outcome });
        self.evidence.v2.last_mut().expect("it was just added")
    }

    fn apply(&mut self, request: &Request) -> Result<Vec<Change>, ErrorCode> {
        let applied = quorate_runtime::witness::V2Applied { index: self.model.index, request: request.encode_to_vec() };
        self.evidence.v2_applied.insert(self.evidence.v2_applied.len() as u64, applied);
        self.model.apply(request)
    }

    fn write(&mut self, request: Request, ttl_secs: Option<u64>) -> &mut V2Call {
        let expiration = ttl_secs.map_or(0, |secs| 1 + secs as i64);
        let told = match self.apply(&Request { expiration, ..request.clone() }) {
            Ok(changes) => V2Told::Event(Box::new(event(&changes[0]))),
            Err(code) => V2Told::Refused(Error { code, cause: String::new(), index: self.model.index }),
        };
        self.call(V2Request::Do { request, ttl_secs }, told)
    }

    fn set(&mut self, path: &str, val: &str) -> &mut V2Call {
        let (method, path, val) = ("PUT".to_owned(), path.to_owned(), val.to_owned());
        self.write(Request { method, path, val, ..Request::default() }, None)
    }

    fn get(&mut self, path: &str) -> &mut V2Call {
        let found = self.model.nodes.get(path).cloned().expect("the key exists");
        let node = node(path, Some(&found), 0);
        let event = Event { action: Action::Get, node, prev_node: None, index: self.model.index, is_refresh: false };
        self.call(V2Request::Get { path: path.to_owned(), is_recursive: false }, V2Told::Event(Box::new(event)))
    }

    fn watch(&mut self, path: &str, since: u64, indexes: &[u64]) -> &mut V2Call {
        let changes = replay(&self.evidence).expect("the history is true so far");
        let events = indexes.iter().map(|index| (at_ms(self.now_ms), event(&changes[index]))).collect();
        let request = V2Request::Watch { path: path.to_owned(), is_recursive: true, is_stream: true, since };
        let told = V2Told::Watched { index: self.model.index, events, has_ended: false };
        let call = self.call(request, told);
        call.end = call.end.plus_nanos(10_000_000_000);
        call
    }

    fn judged(&self) -> Result<(), String> {
        check(&Case::of(&self.evidence))
    }
}

fn history() -> V2History {
    let mut history = V2History::default();
    history.set("/1/a/b", "1");
    history.set("/1/a/b", "2");
    history.set("/1/a/b/c", "3");
    history.get("/1/a/b");
    let delete = Request { method: "DELETE".into(), path: "/1/a".into(), recursive: true, ..Request::default() };
    history.write(delete, None);
    history.set("/1/a/b", "4");
    history
}

fn event_of(call: &mut V2Call) -> &mut Event {
    match &mut call.outcome {
        crate::history::Outcome::Served(V2Response { told: V2Told::Event(event), .. }) => event,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_found(history: &V2History, what: &str) {
    let said = history.judged().expect_err("the history was falsified");
    assert!(said.contains(what), "{said}");
}

#[test]
fn a_true_history_passes() {
    let mut history = history();
    history.watch("/1/a/b", 1, &[1, 2, 3, 4]);
    assert_eq!(history.judged(), Ok(()));
}

#[test]
fn responses_that_differ_from_the_model_are_reported() {
    let mut wrong_value = history();
    event_of(&mut wrong_value.evidence.v2[3]).node.value = Some("1".to_owned());
    assert_found(&wrong_value, "told Node");
    let mut wrong_event = history();
    event_of(&mut wrong_event.evidence.v2[1]).prev_node = None;
    assert_found(&wrong_event, "differs from the change");
    let mut not_refused = history();
    not_refused.evidence.v2[2].outcome = not_refused.evidence.v2[1].outcome.clone();
    assert_found(&not_refused, "another request has made this change");
}

#[test]
fn old_responses_are_reported() {
    let mut stale = history();
    let quorum_read = Request { method: "QGET".into(), path: "/1/a/b".into(), ..Request::default() };
    let old = event_of(&mut stale.evidence.v2[3]).clone();
    stale.call(V2Request::Do { request: quorum_read, ttl_secs: None }, V2Told::Event(Box::new(old.clone())));
    assert_found(&stale, "an old response");
    let mut back = history();
    back.call(V2Request::Get { path: "/1/a/b".into(), is_recursive: false }, V2Told::Event(Box::new(old.clone())));
    assert_found(&back, "a member goes back");
    if let crate::history::Outcome::Served(response) = &mut back.evidence.v2.last_mut().unwrap().outcome {
        response.process = (2, 1);
    }
    assert_eq!(back.judged(), Ok(()), "another member may be behind");
}

#[test]
fn watches_that_miss_events_or_get_those_of_others_are_reported() {
    let mut missing = history();
    missing.watch("/1/a/b", 1, &[1, 3]);
    assert_found(&missing, "event 2 is missing before event 3");
    let mut twice = history();
    twice.watch("/1/a/b", 1, &[1, 2, 2]);
    assert_found(&twice, "comes after event 2");
    let mut other = history();
    other.watch("/1/other", 1, &[1]);
    assert_found(&other, "is not for this watch");
}

#[test]
fn keys_that_expire_early_or_late_are_reported() {
    let expiring = || {
        let mut history = V2History::default();
        let key = Request { method: "PUT".into(), path: "/1/s".into(), ..Request::default() };
        history.write(key, Some(10));
        history
    };
    let expire = |history: &mut V2History, after_ms: u64| {
        history.now_ms += after_ms;
        history.apply(&Request { method: "SYNC".into(), time: 20, ..Request::default() }).expect("a valid request");
        history.set("/1/t", "");
    };
    let mut early = expiring();
    expire(&mut early, 5_000);
    assert_found(&early, "has expired after 5.");
    early.evidence.installed.push(Installed { at: at_ms(1), machine: 1, release: None });
    assert_eq!(early.judged(), Ok(()), "a member that has just started knows the time less well");
    let mut in_time = expiring();
    expire(&mut in_time, 10_500);
    assert_eq!(in_time.judged(), Ok(()));
    let mut late = expiring();
    late.now_ms += 20_000;
    let quorum_read = Request { method: "QGET".into(), path: "/1/s".into(), ..Request::default() };
    let mut still = event_of(&mut late.evidence.v2[0]).clone();
    (still.action, still.prev_node) = (Action::Get, None);
    late.call(V2Request::Do { request: quorum_read, ttl_secs: None }, V2Told::Event(Box::new(still)));
    assert_found(&late, "still exists after");
    late.evidence.cuts.push(SimTime::default()..SimTime::NEVER);
    assert_found(&late, "still exists after");
}

#[test]
fn a_crash_excuses_only_the_late_keys_of_its_time() {
    let judged = |crash_ms, gap_ms| {
        let mut history = V2History::default();
        history.now_ms += 20_000;
        history.evidence.crashes.push(at_ms(crash_ms));
        history.write(Request { method: "PUT".into(), path: "/1/s".into(), ..Request::default() }, Some(1));
        for _ in 0..10 {
            history.now_ms += gap_ms;
            history.set("/1/t", "");
        }
        history.set("/1/s", "");
        history.judged()
    };
    assert!(judged(21_000, 500).unwrap_err().contains("/1/s still exists after"));
    assert_eq!(judged(24_000, 500), Ok(()));
    assert_eq!(judged(1, 2000), Ok(()), "there may have been no leader");
}

#[test]
fn a_directory_lives_by_its_newest_time_to_live() {
    let mut history = V2History::default();
    let put = |path: &str, dir, prev_exist| Request {
        method: "PUT".into(),
        path: path.into(),
        dir,
        prev_exist,
        ..Request::default()
    };
    // This makes the directory at the same index.
    history.write(put("/1/d/s", false, None), Some(1));
    history.write(put("/1/d", true, Some(true)), Some(60));
    history.now_ms += 10_000;
    history.write(put("/1/d", true, Some(true)), Some(60));
    assert_eq!(history.judged(), Ok(()));
    history.now_ms += 70_000;
    history.write(put("/1/d", true, Some(true)), Some(60));
    assert_found(&history, "/1/d still exists after");
}
