//! Stalls are measured first, and each verdict needs evidence of its own.

use super::verdicts::{alone, assert_says, logs_with};
use super::*;

pub fn waited(member: usize, second: f64, took: f64) -> Line {
    (member, second, format!("apply entries took too long [{took}s for 1 entries]"))
}

pub fn late(second: f64, by: f64) -> Line {
    (0, second, format!("failed to send out heartbeat on time (exceeded the 100ms timeout for {by}s)"))
}

/// ash transfers the leadership to birch.
pub fn transfer(second: f64) -> Vec<Line> {
    let asked = lines(&[(1, second - 0.01, "$b [term 2] received MsgTimeoutNow from $a and starts an election")]);
    [asked, election(second, 3, 1, 2)].concat()
}

/// All members log something at this time.
pub fn alive(second: f64) -> Vec<Line> {
    (0..3).map(|member| (member, second, "compacted raft log at 9".to_owned())).collect()
}

#[test]
fn one_long_wait_is_an_incident_with_an_open_cause() {
    let logs = logs_with([vec![waited(1, 75.0, 15.0)], alive(70.0)].concat());
    assert_says(&logs, &["Cause unknown", "up to 15 s"], &["Not the cause", "frozen"]);
    let json: serde_json::Value = serde_json::from_str(&logs.json()).unwrap();
    assert_eq!((&json["stalls"][0]["member"], &json["stalls"][0]["seconds"]), (&"birch".into(), &15.0.into()));
}

#[test]
fn all_members_stood_still_unless_each_waited_for_its_disk() {
    let sync = |member| (member, 75.0, "sync duration of 15s, expected less than 1s".to_owned());
    let woken = [vec![late(75.0, 14.8)], alive(76.0)].concat();
    let logs = logs_with([woken.clone(), vec![sync(0)]].concat());
    assert_eq!(blamed(&logs), "frozen-member ash birch cedar");
    assert_says(&logs, &["frozen for about 15 s"], &["Not the cause", "slow disk"]);
    assert_eq!(blamed(&logs_with([woken, (0..3).map(sync).collect()].concat())), "slow-disk ash");
}

#[test]
fn maintenance_is_blamed_only_for_a_stall_that_begins_with_it() {
    let (begins, ends) =
        ("starting to defragment the storage backend...", "finished defragmenting the storage backend");
    let defragmented = lines(&[(1, 60.0, begins), (1, 72.0, ends)]);
    let logs = logs_with([defragmented.clone(), vec![waited(1, 72.0, 11.9)]].concat());
    assert_says(&logs, &["Likely cause: a defragmentation", "of birch took 12 s", "waited for up to 12 s"], &["Also"]);
    assert_eq!(blamed(&logs_with([defragmented, vec![waited(1, 72.0, 20.0)]].concat())), "overload birch");
    let unfinished = logs_with([lines(&[(1, 60.0, begins)]), vec![waited(1, 66.0, 5.0)]].concat());
    assert_says(&unfinished, &["took at least 6.0 s", "not known whether the cluster is up"], &[]);

    let compacted = lines(&[(1, 72.0, "finished scheduled compaction at 900 (took 9s)")]);
    assert_eq!(blamed(&logs_with([compacted.clone(), vec![waited(1, 72.0, 8.0)]].concat())), "compaction birch");
    assert_eq!(blamed(&logs_with(compacted)), "");
}

#[test]
fn a_leadership_transfer_excuses_the_request_that_it_drops_and_no_other() {
    assert_eq!(blamed(&logs_with([transfer(60.0), vec![waited(2, 66.9, 7.0)]].concat())), "");
    let asked = |at: u8| {
        (1, 60.0 + f64::from(at), format!("$b [term {}] received MsgTimeoutNow from $a and starts an election", 2 + at))
    };
    let fight =
        (0..4).flat_map(|at| [vec![asked(at)], election(60.01 + f64::from(at), 3 + u64::from(at), 1, 2)].concat());
    assert_eq!(blamed(&logs_with(fight.chain([waited(2, 66.9, 7.0)]).collect())), "overload cedar");
    let slow = (0..120).map(|at| waited(1, 60.5 + f64::from(at) / 20.0, 0.4)).collect();
    let logs = logs_with([transfer(60.0), slow].concat());
    let said =
        ["birch logged 120 slow-request warnings", "Just before: 12:01:00 the leadership is transferred to birch"];
    assert_says(&logs, &said, &["Not the cause"]);
}

#[test]
fn a_member_that_is_down_does_not_hide_a_later_stall() {
    let stop = lines(&[(2, 20.0, "walpb: crc mismatch")]);
    let logs = logs_with([stop, vec![waited(1, 200.0, 9.0), (0, 195.0, "purged a file".to_owned())]].concat());
    assert_says(&logs, &["Also, 12:03:11: birch logged 1 slow-request warning (up to 9.0 s)"], &[]);
}

#[test]
fn a_rare_slow_sync_of_a_starved_leader_is_no_slow_disk() {
    let mut starved = Vec::from_iter((0..6).map(|at| late(60.0 + 2.0 * f64::from(at), 1.3)));
    starved.extend([62.0, 68.0].map(|at| (0, at, "sync duration of 1.5s, expected less than 1s".to_owned())));
    assert_eq!(blamed(&logs_with(starved)), "overload ash");
}

#[test]
fn campaigns_in_vain_blame_the_network_only_if_a_connection_times_out() {
    let with = |more: Vec<Line>| logs_with([alone(2, 60.0), alive(75.0), alive(62.0), alive(66.0), more].concat());
    assert_says(&with(Vec::new()), &["Cause unknown", "had no effect, for an unknown reason"], &["firewall"]);
    let silent = lines(&[(2, 64.0, "failed to read $a on stream Message (i/o timeout)")]);
    assert_eq!(blamed(&with(silent.clone())), "partition cedar");
    let updated = lines(&[(0, 55.0, "updated member $c [http://192.0.2.9:1] in cluster 77aa77aa77aa77aa")]);
    assert_says(&with([silent.clone(), updated].concat()), &["Likely cause: a membership change"], &["firewall"]);
    let of_another = lines(&[(0, 55.0, "updated member $a [http://192.0.2.9:1] in cluster 77aa77aa77aa77aa")]);
    assert_eq!(blamed(&with([silent.clone(), of_another].concat())), "partition cedar");

    let refused = |at| (0, 59.0 + f64::from(at) / 10.0, "rejected connection (tls: bad certificate)".to_owned());
    assert_eq!(blamed(&with([silent, (0..130).map(refused).collect()].concat())), "partition cedar");

    let logs =
        with(lines(&[(0, 0.1, "heartbeat = 500ms"), (0, 0.1, "election = 5000ms"), (2, 0.15, "election = 600ms")]));
    assert_eq!(blamed(&logs), "unequal-settings cedar");
    assert_says(&logs, &["--election-timeout is 600 on cedar, 5000 on ash"], &["firewall"]);
}

#[test]
fn the_member_that_differs_from_a_majority_is_the_damaged_one() {
    let differs = |id: &str| (0, 60.0, format!("found different hash values from remote peer {id}"));
    assert_eq!(blamed(&logs_with(vec![differs(IDS[2])])), "corrupt-data cedar");
    assert_eq!(blamed(&logs_with(vec![differs(IDS[1]), differs(IDS[2])])), "corrupt-data ash");
    let stop = (1, 30.0, "received terminated signal, shutting down...".to_owned());
    assert_says(&logs_with(vec![stop, differs(IDS[2])]), &["No line shows whose are right"], &["member remove"]);
}
