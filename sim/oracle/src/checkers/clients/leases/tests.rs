//! True histories of leases, each falsified in one way.

use std::time::Duration;

use quorate_sim_world::clock::ClockGain;

use super::*;
use crate::checkers::doctored::*;
use crate::checkers::{self, Violation};
use crate::history::KvRequest;

const ONE: i64 = LEASES[0];
const OTHER: i64 = LEASES[1];

/// The first lease is granted for 10 s, gets two keys, is renewed after 6 s, and ends after 17 s. The second one is
/// revoked.
fn history() -> DoctoredHistory {
    let mut history = DoctoredHistory::default();
    history.grant(ONE, 10).grant(OTHER, 3).put_with_lease("a", ONE).put_with_lease("b", ONE).put("c", "1");
    history.put_with_lease("d", OTHER).time_to_live(ONE, 9, 10, &["a", "b"]).list_leases(&[ONE, OTHER]);
    history.revoke(OTHER).keep_alive(OTHER, 0).time_to_live(OTHER, -1, 0, &[]);
    history.wait_ms(6000).keep_alive(ONE, 10).wait_ms(10_500).end_lease(ONE).read_all().keep_alive(ONE, 0);
    history
}

/// The position of the call that renews the first lease.
const RENEWED: usize = 7;

fn verdict(evidence: &Evidence) -> Result<(), String> {
    check(&Case::of(evidence))
}

fn must_say(what: &str, falsify: impl FnOnce(&mut DoctoredHistory)) {
    let mut history = history();
    falsify(&mut history);
    let said = verdict(&history.evidence()).expect_err(what);
    assert!(said.contains(what), "{said}");
}

fn refuse(call: &mut LeaseCall, error: Error) {
    call.outcome = Outcome::Refused { code: error.code() as i32, message: error.message().to_owned() };
}

fn ms(number: u64) -> SimTime {
    SimTime::from_nanos(number * 1_000_000)
}

#[test]
fn a_true_history_passes_every_checker() {
    assert_eq!(checkers::judge(&history().evidence()), []);
    assert!(
        matches!(history().leases[RENEWED].response(), Some(LeaseResponse::KeepAlive(response)) if response.ttl == 10)
    );
}

#[test]
fn a_lease_that_ends_early_is_reported_unless_a_clock_excuses_it() {
    let early = |waited_ms: u64, gain: ClockGain| {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).put_with_lease("a", ONE).wait_ms(6000).keep_alive(ONE, 10);
        history.wait_ms(waited_ms).end_lease(ONE).read_all();
        verdict(&Evidence { clock_gains: vec![gain], ..history.evidence() })
    };
    let right = ClockGain::default();
    assert_eq!(early(10_000, right), Ok(()));
    assert!(early(9_000, right).unwrap_err().contains("ended early"));
    assert!(early(100, right).unwrap_err().contains("ended early"), "before the first TTL is over, too");
    let fast = ClockGain { to: SimTime::NEVER, rate_ppm: 200_000, ..right };
    assert_eq!(early(9_000, fast), Ok(()));
    assert!(early(8_000, fast).unwrap_err().contains("ended early"));
    let leap = |at_ms, secs| ClockGain { from: ms(at_ms), to: ms(at_ms), rate_ppm: 0, leap: Duration::from_secs(secs) };
    assert_eq!(early(5_000, leap(7_000, 5)), Ok(()));
    assert!(early(5_000, leap(7_000, 1)).unwrap_err().contains("ended early"), "a leap excuses only its length");
    assert!(early(5_000, leap(1_000, 60)).unwrap_err().contains("ended early"), "it came before the renewal");
}

#[test]
fn a_revoke_without_a_response_may_have_ended_the_lease() {
    let mut history = DoctoredHistory::default();
    history.grant(ONE, 10).put_with_lease("a", ONE).revoke(ONE).read_all();
    assert_eq!(verdict(&history.evidence()), Ok(()));
    history.leases[1].outcome = Outcome::Unknown;
    assert_eq!(verdict(&history.evidence()), Ok(()));
    let late = history.leases.remove(1);
    assert!(verdict(&history.evidence()).unwrap_err().contains("ended early"));
    history.leases.push(LeaseCall { start: ms(50_000), end: ms(50_001), ..late });
    assert!(verdict(&history.evidence()).unwrap_err().contains("ended early"), "it came later");
}

#[test]
fn keys_of_a_lease_that_are_deleted_one_by_one_are_reported() {
    let mut history = DoctoredHistory::default();
    history.grant(ONE, 1).put_with_lease("a", ONE).put_with_lease("b", ONE).wait_ms(2000);
    history.happens([("a".into(), None)].into()).happens([("b".into(), None)].into()).read_all();
    let found = checkers::judge(&history.evidence());
    let [Violation { checker: "linearizable", what }] = &found[..] else { panic!("{found:?}") };
    assert!(what.contains("no requested write made revision 4"), "{what}");
    // The end of the lease deletes one key too many.
    let mut history = DoctoredHistory::default();
    history.grant(ONE, 1).put_with_lease("a", ONE).put("b", "1").wait_ms(2000);
    history.happens([("a".into(), None), ("b".into(), None)].into()).read_all();
    assert!(checkers::judge(&history.evidence()).iter().any(|violation| violation.checker == "linearizable"));
}

#[test]
fn a_lease_ends_once() {
    let mut history = DoctoredHistory::default();
    history.grant(ONE, 1).put_with_lease("a", ONE).wait_ms(2000).end_lease(ONE).put_with_lease("a", ONE);
    let attached = verdict(&history.evidence()).unwrap_err();
    assert!(attached.contains("after its end"), "{attached}");
    history.end_lease(ONE).read_all();
    let found = checkers::judge(&history.evidence());
    assert!(found[0].what.contains("no requested write made revision 5"), "{found:?}");
    // If the id was granted again, this is possible.
    history.leases.push(LeaseCall { start: ms(2000), end: ms(2001), ..history.leases[0].clone() });
    assert_eq!(checkers::judge(&history.evidence()), []);
}

#[test]
fn use_of_an_ended_lease_is_reported() {
    must_say("lives on after its end, at revision", |history| {
        history.keep_alive(ONE, 10);
    });
    must_say("lives on after its end, by client", |history| {
        let renewal =
            LeaseCall { start: history.leases[6].start, end: history.leases[6].end, ..history.leases[7].clone() };
        let mut renewal = renewal;
        renewal.request = LeaseRequest::KeepAlive(pb::LeaseKeepAliveRequest { id: OTHER });
        if let Outcome::Served(LeaseResponse::KeepAlive(response)) = &mut renewal.outcome {
            (response.id, response.ttl) = (OTHER, 3);
        }
        history.leases.push(renewal);
    });
    must_say("lives on after its end, by client", |history| {
        history.revoke(OTHER);
    });
    must_say("this lease was never granted", |history| {
        history.keep_alive(5, 10);
    });
    must_say("attached to lease 113 after its end", |history| {
        history.put_with_lease("z", OTHER);
    });
    must_say("attached to lease 112 before its grant", |history| {
        let late = history.leases.remove(0);
        history.leases.push(LeaseCall { start: ms(60_000), end: ms(60_001), ..late });
        history.leases.retain(|call| call.lease() != Some(ONE) || matches!(call.request, LeaseRequest::Grant(_)));
        history.leases.retain(|call| !matches!(call.request, LeaseRequest::Leases(_)));
    });
}

#[test]
fn an_existing_lease_that_is_not_found_is_reported() {
    must_say("not found though it must be there", |history| {
        refuse(&mut history.leases[RENEWED], Error::LeaseNotFound);
    });
    must_say("not found though it must be there", |history| {
        let at = &mut history.leases[RENEWED];
        if let Outcome::Served(LeaseResponse::KeepAlive(response)) = &mut at.outcome {
            response.ttl = 0;
        }
    });
    // Without the renewal the lease could have ended that early.
    let mut history = history();
    history.leases.remove(RENEWED);
    assert_eq!(verdict(&history.evidence()), Ok(()));
    let refused_put = |waited_ms: u64| {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).wait_ms(waited_ms).put_with_lease("a", ONE);
        history.last().outcome = Outcome::Refused { code: 5, message: Error::LeaseNotFound.message().to_owned() };
        history.evidence()
    };
    assert!(verdict(&refused_put(5000)).unwrap_err().contains("not found though it must be there"));
    assert_eq!(checkers::judge(&refused_put(10_000)), []);
}

#[test]
fn wrong_responses_are_reported() {
    fn doctor(call: &mut LeaseCall, change: impl FnOnce(&mut LeaseResponse)) {
        let Outcome::Served(response) = &mut call.outcome else { panic!("it was served") };
        change(response);
    }
    must_say("another lease than was asked for", |history| {
        doctor(&mut history.leases[0], |response| {
            *response = LeaseResponse::Grant(pb::LeaseGrantResponse {
                header: story_header(),
                id: ONE,
                ttl: 9,
                ..Default::default()
            })
        });
    });
    must_say("a header is not filled", |history| {
        doctor(&mut history.leases[0], |response| {
            *response = LeaseResponse::Grant(pb::LeaseGrantResponse { id: ONE, ttl: 10, ..Default::default() })
        });
    });
    must_say("was never attached", |history| {
        history.time_to_live(ONE, 5, 10, &["a", "c"]);
    });
    must_say("another TTL than was granted", |history| {
        history.time_to_live(ONE, 5, 11, &["a"]);
    });
    let mut extended = history();
    extended.time_to_live(ONE, 10 + 1, 10, &[]);
    assert_eq!(verdict(&extended.evidence()), Ok(()));
    must_say("a TTL that cannot be", |history| {
        history.time_to_live(ONE, 10 + 1 + 1, 10, &[]);
    });
    must_say("a TTL that cannot be", |history| {
        history.time_to_live(ONE, -12, 10, &[]);
    });
    must_say("lease 5 was never granted", |history| {
        history.list_leases(&[ONE, 5]);
    });
    must_say("renewed for another time", |history| {
        doctor(&mut history.leases[RENEWED], |response| {
            if let LeaseResponse::KeepAlive(response) = response {
                response.ttl = 9;
            }
        });
    });
    must_say("it still has the keys", |history| {
        doctor(&mut history.leases[4], |response| {
            if let LeaseResponse::Revoke(response) = response {
                response.header.as_mut().unwrap().revision -= 1;
            }
        });
    });
    must_say("a lease exists that no other call has asked for", |history| {
        history.grant(5, 10);
        refuse(history.leases.last_mut().unwrap(), Error::LeaseExist);
    });
    must_say("granted twice", |history| {
        history.grant(OTHER, 10);
        history.leases.retain(|call| !matches!(call.request, LeaseRequest::Revoke(_)));
        let again = history.leases.last_mut().unwrap();
        (again.start, again.end) = (ms(1000), ms(1001));
    });
}

fn story_header() -> Option<pb::ResponseHeader> {
    DoctoredHistory::default().header()
}

#[test]
fn a_grant_without_a_response_explains_one_unknown_lease() {
    let listed = |ids: &[i64]| {
        let mut history = history();
        history.grant(0, 5);
        history.leases.last_mut().unwrap().outcome = Outcome::Unknown;
        history.list_leases(ids);
        verdict(&history.evidence())
    };
    assert_eq!(listed(&[ONE, 5]), Ok(()));
    assert!(listed(&[ONE, 5, 6]).unwrap_err().contains("lease 6 was never granted"));
}

#[test]
fn a_lease_that_outlives_its_ttl_on_a_healed_cluster_is_reported() {
    let judged = |seen_ms: u64| {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).put_with_lease("a", ONE).keep_alive(ONE, 10);
        history.wait_ms(seen_ms).read_all();
        Evidence { healed_at: ms(1000), recovery_limit_ns: 5_000_000_000, ..history.evidence() }
    };
    // A leader within 6 s, then 10 s to live, then 5 s to end the lease.
    assert_eq!(verdict(&judged(20_000)), Ok(()));
    assert!(verdict(&judged(21_500)).unwrap_err().contains("should have ended by 21.000000s"));
    let slow_until = |to, seen_ms| {
        let clock_losses = vec![ClockGain { to, rate_ppm: 200_000, ..ClockGain::default() }];
        verdict(&Evidence { clock_losses, ..judged(seen_ms) })
    };
    assert_eq!(slow_until(SimTime::NEVER, 23_000), Ok(()));
    assert!(slow_until(SimTime::NEVER, 24_000).unwrap_err().contains("should have ended"));
    assert!(slow_until(ms(1000), 23_000).unwrap_err().contains("should have ended"));
    // If the lease has no keys, TimeToLive shows that it still exists. A read of an old state does not.
    let mut history = DoctoredHistory::default();
    history.grant(ONE, 10).wait_ms(22_000).time_to_live(ONE, 1, 10, &[]);
    let told = Evidence { healed_at: ms(1000), recovery_limit_ns: 5_000_000_000, ..history.evidence() };
    assert!(verdict(&told).unwrap_err().contains("should have ended"));
    let mut old = judged(30_000);
    if let KvRequest::Range(range) = &mut old.operations.last_mut().unwrap().request {
        range.serializable = true;
    }
    assert_eq!(verdict(&old), Ok(()));
    // A keep-alive without a response may have renewed the lease.
    let mut lost = judged(21_500);
    let renewal = LeaseCall { start: ms(9000), end: ms(10_000), outcome: Outcome::Unknown, ..lost.leases[1].clone() };
    lost.leases.push(renewal);
    assert_eq!(verdict(&lost), Ok(()));
}
