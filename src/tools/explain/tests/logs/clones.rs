//! The errors of a second process with a member's id are not that member's.

use super::stalls::alive;
use super::verdicts::assert_says;
use super::*;

/// A fourth file has a start from old data of cedar, which ends in a panic.
fn with_stale_start(more: Vec<Line>) -> ClusterLogs {
    let start = lines(&[
        (2, 60.0, "etcd Version: 3.4.1"),
        (2, 60.1, "name = cedar"),
        (2, 60.2, "restarting member $c in cluster 77aa77aa77aa77aa at commit index 640"),
        (2, 60.3, "$c became follower at term 2"),
        (2, 60.5, "tocommit(700) is out of range [lastIndex(640)]"),
    ]);
    let stale = log(&start, &text) + "panic: tocommit(700) is out of range [lastIndex(640)]\n";
    explain(&[files(&[bootstrap(), more].concat(), &text), vec![stale]].concat())
}

#[test]
fn a_stale_clone_that_panics_does_not_get_the_member_wiped() {
    // A healthy member may log nothing for hours.
    let idle = alive(90.0)[..2].to_vec();
    for more in [alive(90.0), idle] {
        let logs = with_stale_start(more);
        let json: serde_json::Value = serde_json::from_str(&logs.json()).unwrap();
        assert_eq!(json["cause"]["kind"], "cloned-member", "{}", logs.text(true));
        let unsaid = ["member remove", "empty data directory", "VIOLATED", "cedar is down"];
        assert_says(&logs, &["the cluster is up", "Do not change the member itself"], &unsaid);
    }
}

#[test]
fn a_start_after_the_member_was_stopped_is_no_clone() {
    let stop = lines(&[(2, 50.0, "received terminated signal, shutting down...")]);
    assert_eq!(blamed(&with_stale_start([stop, alive(90.0)[..2].to_vec()].concat())), "lost-writes cedar");
}
