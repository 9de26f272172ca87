//! The checker `locks`: at each revision a lock has at most one owner.
//!
//! A client that asks for a lock puts a key of its own, attached to its lease. The oldest key owns the lock until an
//! Unlock or the end of the lease deletes it. So the response to a Lock contains a revision at which the caller's key
//! exists, under its lease, and no older key of the lock does. The response to an Unlock contains a revision at which
//! the key is gone. Real time must agree with both.
//!
//! It follows that two clients never own a lock at the same revision, and that the second becomes the owner only after
//! the first has lost its key. The replay finds the call or the lease that deleted that key, and the checker `leases`
//! decides if a lease could end at that time. A write that depends on the owner's create revision is a transaction like
//! any other.

use crate::checkers::Case;
use crate::checkers::case::Truth;
use crate::history::lock::{LockCall, LockCallResponse, LockRequest};
use crate::history::queue;

/// Checks that a lock has one owner at a time.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.locks.is_empty() {
        return Ok(());
    }
    let Ok(truth) = case.truth() else { return Ok(()) };
    for call in &evidence.locks {
        check_call(call, truth).map_err(|what| format!("{what}: {}", call.describe()))?;
    }
    Ok(())
}

fn check_call(call: &LockCall, truth: &Truth) -> Result<(), String> {
    let Some(response) = call.response() else { return Ok(()) };
    let revision = response.revision();
    truth.check_told(revision, call.start, call.end)?;
    let key = call.key();
    let mine = truth.replay.model.at(&key, revision);
    match (&call.request, response) {
        (LockRequest::Lock(asked), LockCallResponse::Lock(response)) => {
            if response.key != key {
                return Err(format!("it owns another key than {key:?}"));
            }
            let Some(mine) = mine.filter(|row| row.lease == asked.lease) else {
                return Err(format!("its key is not there at revision {revision}"));
            };
            let rivals = truth.replay.model.rows_with_prefix(&queue::prefix(&asked.name), revision);
            match rivals.iter().find(|rival| rival.create_revision < mine.create_revision) {
                Some(owner) => Err(format!("at revision {revision} another client owns the lock, {owner:?}")),
                None => Ok(()),
            }
        }
        (LockRequest::Unlock(_), LockCallResponse::Unlock(_)) => match mine {
            Some(row) => Err(format!("unlocked, and the key is there at revision {revision}, {row:?}")),
            None => Ok(()),
        },
        _ => Err("a response to another call".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::checkers;
    use crate::checkers::doctored::*;
    use crate::history::Outcome;
    use quorate_sim_world::clock::SimTime;

    const ONE: i64 = LEASES[0];
    const OTHER: i64 = LEASES[1];

    /// One client owns the lock and releases it. Another one gets it until its lease ends. Then the first gets it
    /// again.
    fn history() -> DoctoredHistory {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).grant(OTHER, 10);
        history.lock("door", ONE).put("k", "1").unlock("door", ONE).lock("door", OTHER).wait_ms(11_000).read_all();
        history.end_lease(OTHER).lock("door", ONE).read_all();
        history
    }

    fn verdict(history: &DoctoredHistory) -> Result<(), String> {
        super::check(&Case::of(&history.evidence()))
    }

    fn must_say(what: &str, falsify: impl FnOnce(&mut Vec<LockCall>)) {
        let mut history = history();
        falsify(&mut history.locks);
        let said = verdict(&history).expect_err(what);
        assert!(said.contains(what), "{said}");
    }

    fn change_response(call: &mut LockCall, change: impl FnOnce(&mut quorate_proto::v3lockpb::LockResponse)) {
        let Outcome::Served(LockCallResponse::Lock(response)) = &mut call.outcome else { panic!("not a lock") };
        change(response);
    }

    #[test]
    fn a_true_history_passes_every_checker() {
        assert_eq!(checkers::judge(&history().evidence()), []);
    }

    #[test]
    fn two_owners_are_reported() {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).grant(OTHER, 10).lock("door", ONE).lock("doors", OTHER);
        assert_eq!(verdict(&history), Ok(()), "another lock");
        history.lock("door", OTHER);
        assert!(verdict(&history).unwrap_err().contains("another client owns the lock"));
        // The second client waits, and gets its response after the first has released the lock.
        history.unlock("door", ONE);
        let header = history.header();
        change_response(&mut history.locks[2], |response| response.header = header);
        history.locks[2].end = history.locks[3].end;
        assert_eq!(verdict(&history), Ok(()));
    }

    #[test]
    fn an_owner_whose_key_is_gone_is_reported() {
        must_say("its key is not there", |locks| {
            change_response(&mut locks[2], |response| response.header.as_mut().unwrap().revision += 1);
            locks[2].end = SimTime::NEVER;
        });
        must_say("it owns another key", |locks| {
            change_response(&mut locks[0], |response| response.key = Bytes::from("door/1"))
        });
    }

    #[test]
    fn stale_and_early_responses_are_reported() {
        must_say("told of revision 99", |locks| {
            change_response(&mut locks[0], |response| response.header.as_mut().unwrap().revision = 99);
        });
        must_say("told of the future", |locks| {
            change_response(&mut locks[0], |response| response.header.as_mut().unwrap().revision = 3);
            locks[0].end = locks[0].start;
        });
        // An owner that asks again is served at once, but not with an old revision.
        must_say("a stale response: revision 3 existed before", |locks| {
            let (start, end) = (SimTime::from_nanos(8_000_000), SimTime::from_nanos(9_000_000));
            locks.push(LockCall { start, end, ..locks[0].clone() });
        });
    }

    #[test]
    fn an_unlock_that_leaves_the_key_is_reported() {
        must_say("unlocked, and the key is there", |locks| {
            let Outcome::Served(LockCallResponse::Unlock(response)) = &mut locks[1].outcome else {
                panic!("not an unlock")
            };
            response.header.as_mut().unwrap().revision -= 1;
        });
    }

    #[test]
    fn a_write_of_the_service_needs_a_call() {
        let mut history = history();
        history.locks.remove(0);
        let found = checkers::judge(&history.evidence());
        assert!(found[0].what.contains("no requested write made revision 2"), "{found:?}");
    }
}
