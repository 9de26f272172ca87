//! True histories of users and their calls, each falsified in one way.

use bytes::Bytes;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;

use super::*;
use crate::checkers;
use crate::checkers::doctored::*;
use crate::history::KvRequest;
use crate::history::access::ROOT;
use crate::history::accounts::{
    add_role, add_user, auth_setup, change_password, delete_role, delete_user, grant_permission, grant_role,
    revoke_permission, revoke_role,
};

fn keys(key: &'static str, range_end: &'static str) -> KeyRange {
    KeyRange { key: key.into(), range_end: range_end.into() }
}

fn put(key: &'static str) -> KvRequest {
    KvRequest::Put(pb::PutRequest { key: key.into(), value: "1".into(), ..Default::default() })
}

fn get(key: &'static str, range_end: &'static str) -> KvRequest {
    KvRequest::Range(pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() })
}

fn local_get(key: &'static str) -> KvRequest {
    KvRequest::Range(pb::RangeRequest { key: key.into(), serializable: true, ..Default::default() })
}

/// Authentication is on, and `ann` has the role `b`, which may read and write the key `b` alone.
fn history() -> DoctoredHistory {
    let mut history = DoctoredHistory::default();
    for change in auth_setup() {
        history.change(change);
    }
    history.change(add_role("b")).change(grant_permission("b", PermissionType::Readwrite, keys("b", "")));
    history.change(add_user("ann", "1")).change(grant_role("ann", "b"));
    history
}

fn verdict(history: &DoctoredHistory) -> Result<(), String> {
    check(&Case::of(&history.evidence()))
}

/// Adds to the history, and demands that the checker reports `what`.
fn must_say(what: &str, add: impl FnOnce(&mut DoctoredHistory)) {
    let mut history = history();
    add(&mut history);
    let said = verdict(&history).expect_err(what);
    assert!(said.contains(what), "{said}");
}

#[test]
fn a_true_history_passes_every_checker() {
    let mut history = history();
    history.call_as(ROOT, put("a")).call_as("ann", put("b")).call_as("ann", get("b", ""));
    history.refuse_as("ann", put("a"), Error::PermissionDenied).refuse_as(
        "ann",
        get("b", "\0"),
        Error::PermissionDenied,
    );
    history.change(grant_permission("b", PermissionType::Read, keys("a", "\0"))).call_as("ann", get("b", "\0"));
    history.change(revoke_permission("b", keys("a", "\0"))).refuse_as("ann", get("a", ""), Error::PermissionDenied);
    history.change(delete_role("b")).refuse_as("ann", put("b"), Error::PermissionDenied);
    history.change(delete_user("ann")).refuse_as("ann", put("b"), Error::InvalidAuthToken);
    history.change(AuthRequest::Disable).call_as("ann", put("a"));
    assert_eq!(checkers::judge(&history.evidence()), []);
}

#[test]
fn a_call_beyond_the_rights_of_its_user_is_reported() {
    let what = "was served without a right to";
    must_say(what, |history| {
        history.call_as("ann", put("a"));
    });
    must_say(what, |history| {
        history.call_as("ann", get("b", "\0"));
    });
    must_say(what, |history| {
        history.change(revoke_role("ann", "b")).call_as("ann", put("b"));
    });
    must_say(what, |history| {
        history.change(delete_role("b")).call_as("ann", get("b", ""));
    });
    must_say(what, |history| {
        history.change(revoke_permission("b", keys("b", ""))).call_as("ann", put("b"));
    });
    must_say(what, |history| {
        let inner = pb::TxnRequest { success: vec![put_op("a", "1")], ..Default::default() };
        let op = pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(inner)) };
        history.call_as("ann", KvRequest::Txn(pb::TxnRequest { success: vec![op], ..Default::default() }));
    });
    must_say("was served: ", |history| {
        history.call_as("ann", put("b"));
        history.accesses.last_mut().unwrap().caller = None;
    });
}

#[test]
fn a_call_during_the_change_of_a_right_may_have_either_result() {
    for is_served in [true, false] {
        let mut history = history();
        history.change(revoke_role("ann", "b"));
        let revoked = history.auth.last().unwrap().clone();
        match is_served {
            true => history.call_as("ann", put("b")),
            false => history.refuse_as("ann", put("b"), Error::PermissionDenied),
        };
        match is_served {
            true => assert!(verdict(&history).unwrap_err().contains("was served without a right to")),
            false => assert_eq!(verdict(&history), Ok(())),
        }
        history.accesses.last_mut().unwrap().start = revoked.start;
        assert_eq!(verdict(&history), Ok(()));
    }
    let mut history = history();
    history.change(revoke_role("ann", "b")).call_as("ann", put("b"));
    history.auth.last_mut().unwrap().outcome = Outcome::Unknown;
    assert_eq!(verdict(&history), Ok(()), "it may have failed");
    history.refuse_as("ann", put("b"), Error::PermissionDenied);
    assert_eq!(verdict(&history), Ok(()), "it may have succeeded later");
}

#[test]
fn a_refusal_despite_all_rights_is_reported() {
    let what = "was refused despite its rights";
    must_say(what, |history| {
        history.refuse_as("ann", put("b"), Error::PermissionDenied);
    });
    must_say(what, |history| {
        history.refuse_as(ROOT, put("x"), Error::PermissionDenied);
    });
    let mut never_on = DoctoredHistory::default();
    never_on.change(add_user("ann", "1")).refuse_as("ann", put("b"), Error::UserEmpty);
    assert!(verdict(&never_on).unwrap_err().contains("authentication was never on"));
    never_on.auth.clear();
    assert!(verdict(&never_on).unwrap_err().contains("there are no users"));
}

#[test]
fn a_read_from_an_old_state_is_judged_by_its_revision() {
    let mut history = history();
    history.call_as(ROOT, put("b")).change(revoke_role("ann", "b"));
    let old = history.last_response().revision();
    history.call_as("ann", local_get("b"));
    assert_eq!(verdict(&history), Ok(()), "the member may not know of the change yet");
    history.call_as(ROOT, put("b")).call_as("ann", local_get("b"));
    assert!(verdict(&history).unwrap_err().contains("without a right"), "it knows a later write");
    history.accesses.last_mut().unwrap().verdict = Verdict::Allowed(old);
    assert_eq!(verdict(&history), Ok(()));
}

#[test]
fn a_token_from_before_a_change_of_its_user_is_withdrawn() {
    let withdraws: [fn(&mut DoctoredHistory); 3] = [
        |history| {
            history.change(delete_user("ann")).change(add_user("ann", "2")).change(grant_role("ann", "b"));
        },
        |history| {
            history.change(change_password("ann", "2"));
        },
        |history| {
            history.change(AuthRequest::Disable).change(AuthRequest::Enable);
        },
    ];
    for withdraw in withdraws {
        let mut history = history();
        history.call_as("ann", put("b"));
        let since = history.accesses.last().unwrap().caller.as_ref().unwrap().since;
        withdraw(&mut history);
        history.call_as("ann", put("b"));
        assert_eq!(verdict(&history), Ok(()));
        history.accesses.last_mut().unwrap().caller.as_mut().unwrap().since = since;
        assert!(verdict(&history).unwrap_err().contains("a token that was withdrawn by"));
    }
}

#[test]
fn a_lease_is_revoked_only_by_users_who_may_write_its_keys() {
    let revoke = |user: &str, key: &'static str, is_lost: bool| {
        let mut history = history();
        history.grant(LEASES[0], 60).put_with_lease(key, LEASES[0]).revoke(LEASES[0]);
        let call = history.leases.last().unwrap().clone();
        let caller = Some(Caller { user: user.into(), since: call.start });
        let (needs, verdict) = (call.request.needs(), Verdict::Allowed(0));
        let (start, end) = (call.start, call.end);
        history.accesses.push(Access { client: CLIENT, caller, needs, is_local: false, start, end, verdict });
        let mut evidence = history.evidence();
        // A loss before the call excuses nothing.
        evidence.losses.push(super::DeclaredLoss::unraised(if is_lost { end } else { start }, 1));
        check(&Case::of(&evidence))
    };
    assert_eq!((revoke("ann", "b", false), revoke(ROOT, "a", false)), (Ok(()), Ok(())));
    assert!(revoke("ann", "a", false).unwrap_err().contains("WriteLeased"));
    assert_eq!(revoke("ann", "a", true), Ok(()));
}

#[test]
fn a_member_that_lags_may_revoke_a_lease_without_a_token_only_if_it_has_no_keys() {
    for has_key in [false, true] {
        let mut history = history();
        history.grant(LEASES[0], 60);
        if has_key {
            history.put_with_lease("b", LEASES[0]);
        }
        let call = history.revoke(LEASES[0]).leases.last().unwrap().clone();
        let (needs, verdict, start, end) = (call.request.needs(), Verdict::Allowed(0), call.start, call.end);
        history.accesses.push(Access { client: CLIENT, caller: None, needs, is_local: false, start, end, verdict });
        assert_eq!(check(&Case::of(&history.evidence())).is_err(), has_key);
    }
}

#[test]
fn a_watch_is_told_only_of_keys_that_its_user_may_read() {
    let judge = |range_end: &'static str, told: &[(&'static str, i64)], reason: &str| {
        let mut history = history();
        history.put("b", "1").put("c", "1");
        let watched_from = history.last().end;
        let header = history.header();
        history.put("b", "2").put("c", "2");
        let mut evidence = history.evidence();
        let at = evidence.operations.last().unwrap().end;
        let row = |&(key, revision): &(&'static str, i64)| Event {
            r#type: EventType::Put as i32,
            kv: quorate_proto::mvccpb::KeyValue { key: key.into(), mod_revision: revision, ..Default::default() }
                .encode_to_vec()
                .into(),
            ..Default::default()
        };
        let created = pb::WatchResponse { header, created: true, ..Default::default() };
        let events = pb::WatchResponse { events: told.iter().map(row).collect(), ..Default::default() };
        let canceled = !reason.is_empty();
        let ended = pb::WatchResponse { header, canceled, cancel_reason: reason.to_owned(), ..Default::default() };
        evidence.watchers.insert(1, Caller { user: "ann".into(), since: watched_from });
        evidence.watches.push(WatchHistory {
            client: CLIENT,
            stream: 1,
            request: pb::WatchCreateRequest { key: "b".into(), range_end: range_end.into(), ..Default::default() },
            start: watched_from,
            responses: vec![(watched_from, created), (at, events), (at, ended)],
            cancel_asked: None,
            end: at,
        });
        check(&Case::of(&evidence))
    };
    assert_eq!(judge("", &[("b", 4)], ""), Ok(()));
    assert!(judge("\0", &[("b", 4), ("c", 5)], "").unwrap_err().contains("was told of b\"c\" at revision 5"));
    let denied = format!("rpc error: code = PermissionDenied desc = {}", Error::PermissionDenied.message());
    assert_eq!(judge("\0", &[("b", 4)], &denied), Ok(()));
    assert!(judge("", &[("b", 4)], &denied).unwrap_err().contains("was refused a watch despite its rights"));
}

#[test]
fn the_auth_service_tells_the_truth() {
    let names = |names: &[&str]| AuthResponse::Names(names.iter().map(|&name| name.to_owned()).collect());
    let users = || AuthRequest::UserList;
    let of_ann = || AuthRequest::UserGet(pb::AuthUserGetRequest { name: "ann".to_owned() });
    let log_in = |password: &str| {
        AuthRequest::Authenticate(pb::AuthenticateRequest { name: "ann".to_owned(), password: password.to_owned() })
    };
    let mut true_history = history();
    true_history.auth(users(), names(&["ann", "everyone", "root"])).auth(of_ann(), names(&["b"]));
    true_history.auth(log_in("1"), AuthResponse::Token("t".to_owned()));
    assert_eq!(verdict(&true_history), Ok(()));
    must_say("it should list ann", |history| {
        history.auth(users(), names(&["everyone", "root"]));
    });
    must_say("it should not list b", |history| {
        history.change(revoke_role("ann", "b")).auth(of_ann(), names(&["b"]));
    });
    must_say("a wrong password was taken", |history| {
        history.change(change_password("ann", "2")).auth(log_in("1"), AuthResponse::Token("t".to_owned()));
    });
    must_say("refused without a reason", |history| {
        history.auth(log_in("1"), AuthResponse::Changed);
        let message = Error::AuthFailed.message().to_owned();
        history.auth.last_mut().unwrap().outcome = Outcome::Refused { code: 3, message };
    });
}

#[test]
fn the_auth_revision_counts_each_change_once() {
    let told = |revision| {
        let status = |revision| AuthResponse::Status { is_enabled: true, revision };
        let mut history = history();
        history.auth(AuthRequest::Status, status(9)).change(add_role("c")).change(delete_role("c"));
        history.auth(AuthRequest::Status, status(revision));
        verdict(&history)
    };
    assert_eq!(told(11), Ok(()));
    assert!(told(10).unwrap_err().contains("went from 9 to 10"));
    assert!(told(12).unwrap_err().contains("went from 9 to 12"));
}

#[test]
fn a_write_that_is_applied_with_an_old_auth_revision_is_reported() {
    let judge = |auth_revisions: [u64; 2], username: &str| {
        let mut history = history();
        history.put("b", "1").put("b", "2").put("b", "3");
        let mut evidence = history.evidence();
        for (revision, auth_revision) in (2..).zip(auth_revisions) {
            let header = pb::RequestHeader { username: username.to_owned(), auth_revision, ..Default::default() };
            let request = InternalRaftRequest { header: Some(header), ..Default::default() };
            evidence.committed.insert(revision, request.encode_to_vec());
        }
        check(&Case::of(&evidence))
    };
    assert_eq!(judge([8, 8], "ann"), Ok(()));
    assert!(judge([9, 8], "ann").unwrap_err().contains("after a write with the auth revision 9"));
    assert!(judge([0, 0], "").unwrap_err().contains("without a user"));
}

#[test]
fn a_key_that_no_role_mentions_belongs_to_root_alone() {
    let mut history = history();
    let zero = Bytes::from_static(ZERO);
    let all = pb::RangeRequest { key: zero.clone(), range_end: zero, ..Default::default() };
    history.call_as(ROOT, KvRequest::Range(all.clone())).refuse_as(
        "ann",
        KvRequest::Range(all),
        Error::PermissionDenied,
    );
    assert_eq!(verdict(&history), Ok(()));
}
