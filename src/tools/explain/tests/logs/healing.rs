//! Members that heal themselves.

use super::*;

const NEW: &str = "d4d4d4d4d4d4d4d4";

/// Each message may be followed by more fields, after a `|`.
pub fn logs_with(more: Vec<Line>) -> ClusterLogs {
    let form = |line: &Line| match line.2.split_once('|') {
        Some((message, fields)) => json(&(line.0, line.1, message.to_owned())).replace('}', &format!(",{fields}}}")),
        None => json(line),
    };
    explain(&files(&[bootstrap(), more].concat(), &form))
}

fn boot(second: f64) -> Vec<Line> {
    lines(&[(2, second, "etcd Version: 3.7.1"), (2, second + 0.1, "name = cedar")])
}

fn repair(second: f64) -> Vec<Line> {
    let steps = lines(&[
        (2, second, "found damage in the database"),
        (2, second + 0.5, "closing etcd server"),
        (2, second + 0.6, "starting again, to mend this member"),
        (2, second + 1.0, "the database is damaged or missing; this member repairs it from a majority"),
        (2, second + 4.0, "repaired the database with a peer's state"),
        (2, second + 4.1, "restarting member $c in cluster 77aa77aa77aa77aa"),
        (2, second + 4.2, "raft.node: $c elected leader $a at term 2"),
    ]);
    [steps, boot(second + 0.7)].concat()
}

fn assert_told(logs: &ClusterLogs, cause: Cause, is_over: bool, text: &str) {
    let (trouble, words) = (logs.cause().unwrap(), words(logs));
    assert_eq!((trouble.cause, trouble.is_over), (cause, is_over), "{words}");
    assert!(blamed(logs).contains("cedar") && words.contains(text) && !words.contains("member remove"), "{words}");
}

#[test]
fn repairs_are_named_and_are_no_restart_loop() {
    let logs = logs_with([60.0, 120.0, 180.0, 240.0].map(repair).concat());
    assert_told(&logs, Cause::CorruptData, true, "It repaired itself from a majority in 4");
    assert!(logs.troubles.iter().all(|trouble| trouble.cause == Cause::CorruptData), "{}", words(&logs));
}

#[test]
fn a_repair_without_an_end_is_told_as_far_as_it_got() {
    let until = |second: f64| Vec::from_iter(repair(60.0).into_iter().filter(|line| line.1 <= second));
    assert_told(&logs_with(until(60.0)), Cause::CorruptData, false, "no repair has begun");
    assert_told(&logs_with(until(62.0)), Cause::CorruptData, false, "It is repairing itself");
    let waits = lines(&[(2, 66.0, "waiting for a majority of the cluster, or for all founders")]);
    assert_told(&logs_with([until(62.0), waits].concat()), Cause::CorruptData, false, "It waits for a majority");
    let gives_up = lines(&[(2, 91.0, "this member cannot mend itself")]);
    let words = words(&logs_with([until(62.0), gives_up].concat()));
    assert!(words.contains("It cannot repair itself") && words.contains("member remove c3c3"), "{words}");
}

#[test]
fn a_replacement_is_named_with_the_new_id() {
    let replaced = lines(&[
        (2, 50.0, "received signal; shutting down"),
        (0, 61.0, "removed member $c"),
        (0, 61.1, r#"removed a member that has lost its log, as it has asked|"removed-member-id":"$c""#),
        (2, 61.2, &format!(r#"joining the cluster as a learner with a new id|"local-member-id":"{NEW}""#)),
        (2, 61.3, &format!("starting member {NEW} in cluster 77aa77aa77aa77aa")),
        (2, 62.0, "this learner has the data, and is a voter now"),
    ]);
    let logs = logs_with([boot(60.0), replaced].concat());
    assert_told(&logs, Cause::WipedMember, true, &format!("the new member {NEW}, which votes again"));
}

#[test]
fn waiting_for_the_initial_members_is_no_trouble_once_they_came() {
    let waits = lines(&[(2, 0.15, "waiting for a majority of the cluster, or for all founders")]);
    assert_eq!(blamed(&logs_with(waits)), "");
}
