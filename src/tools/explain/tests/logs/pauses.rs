//! Silence counts as a pause only where a running member would have logged.

use super::verdicts::{alone, assert_says, logs_with};
use super::*;

/// ash steps down and campaigns in vain. At second 75, birch and cedar log `woken`.
fn deserted_leader(woken: &str) -> Vec<Line> {
    let fall = lines(&[(0, 60.0, "$a stepped down to follower since quorum is not active")]);
    let wake = [1, 2].map(|member| (member, 75.0, woken.replace("$own", IDS[member]).replace("$a", IDS[0])));
    [fall, alone(0, 61.5), wake.to_vec()].concat()
}

const ASKED: &str = "$own [logterm: 2, index: 9, vote: 0] ignored MsgPreVote from $a [logterm: 2, index: 9] at term 2";

#[test]
fn followers_that_miss_no_leader_were_frozen() {
    let logs = logs_with(deserted_leader(ASKED));
    assert_eq!(blamed(&logs), "frozen-member birch cedar");
    assert_says(&logs, &["birch and cedar were frozen"], &["partition", "firewall"]);
}

#[test]
fn followers_with_a_long_election_timeout_were_not_frozen() {
    let patient = (0..3).map(|member| (member, 0.1, "election = 10000ms".to_owned())).collect();
    assert_says(&logs_with([patient, deserted_leader(ASKED)].concat()), &[], &["were frozen", "was frozen"]);
    let unlogged = logs_with(deserted_leader("$own is starting a new election at term 2"));
    assert_says(&unlogged, &[], &["were frozen", "was frozen"]);
}

#[test]
fn followers_that_show_no_sign_of_waking_leave_the_cause_unknown() {
    let logs = logs_with(deserted_leader("purged an old file"));
    assert_says(&logs, &["Cause unknown"], &["were frozen", "was frozen", "firewall"]);
}
