//! Each interval of harm gets the cause that Quorate's members have measured, or none.

use super::healing::logs_with;
use super::stalls::alive;
use super::verdicts::assert_says;
use super::*;

fn delay(member: usize, second: f64, message: &str, took: f64) -> Line {
    (member, second, format!(r#"{message}|"took":"{took}s","ongoing":"false""#))
}

/// No member has applied a write in the time before `second`.
fn stall(second: f64, took: f64) -> Vec<Line> {
    (0..3).map(|member| delay(member, second, "writes wait, and none is applied", took)).collect()
}

fn silence(member: usize, peer: usize, second: f64, took: f64) -> Line {
    let (member, second, message) = delay(member, second, "nothing arrives from the peer", took);
    (member, second, format!(r#"{message},"remote-peer-id":"{}""#, IDS[peer]))
}

/// The leader ash does not run for three seconds.
fn pause(until: f64) -> Vec<Line> {
    let missed = [1, 2].map(|member| silence(member, 0, until, 3.0));
    [vec![delay(0, until, "this member did not run", 3.0)], missed.to_vec(), stall(until, 3.0)].concat()
}

/// The kind of the cause of each interval.
fn causes(logs: &ClusterLogs) -> Vec<String> {
    let json: serde_json::Value = serde_json::from_str(&logs.json()).unwrap();
    let kind = |harm: &serde_json::Value| harm["cause"]["kind"].as_str().unwrap_or("unexplained").to_owned();
    json["harm"].as_array().unwrap().iter().map(kind).collect()
}

#[test]
fn a_measured_delay_is_the_cause_of_the_stall_in_its_time() {
    let write = vec![delay(0, 68.0, "a write of the WAL is slow", 8.0)];
    let unheard = Vec::from([1, 2].map(|member| silence(0, member, 68.0, 8.0)));
    let deaf = Vec::from([1, 2].map(|member| silence(member, 0, 68.0, 8.0)));
    for (lines, cause) in [
        (pause(63.0), "frozen-member"),
        ([write, stall(68.0, 8.0)].concat(), "slow-disk"),
        ([unheard.clone(), deaf, stall(68.0, 8.0)].concat(), "partition"),
        ([unheard, stall(68.0, 8.0)].concat(), "one-way-link"),
    ] {
        let logs = logs_with([lines, alive(90.0)].concat());
        assert_eq!((blamed(&logs), causes(&logs)), (format!("{cause} ash"), vec![cause.to_owned()]));
    }
}

#[test]
fn a_later_pause_is_not_blamed_for_a_black_hole() {
    let lost = |member: usize, step: u8| {
        let fields = r#""stream-reader-type":"stream MsgApp v2","error":"nothing came for 5s""#;
        let message =
            format!(r#"lost TCP streaming connection with remote peer|{fields},"remote-peer-id":"{}""#, IDS[0]);
        (member, 60.0 + 5.1 * f64::from(step), message)
    };
    let streams = (1..=5).flat_map(|step| [lost(1, step), lost(2, step)]).collect();
    let logs = logs_with([streams, stall(86.0, 26.0), pause(113.0), alive(130.0)].concat());
    assert_eq!(blamed(&logs), "partition ash");
    assert_eq!(causes(&logs), ["partition", "frozen-member"]);
    assert_says(&logs, &["stall for 26 s: connections that open and then stall", "Check the MTU"], &[]);
}

#[test]
fn a_stall_without_evidence_is_unexplained() {
    let logs = logs_with([stall(80.0, 20.0), alive(130.0)].concat());
    assert_says(&logs, &["stall for 20 s: unexplained", "Cause unknown"], &["Likely cause"]);
    let logs = logs_with([stall(80.0, 20.0), pause(113.0), alive(130.0)].concat());
    assert_eq!(causes(&logs), ["unexplained", "frozen-member"]);
    assert_says(&logs, &["Cause unknown"], &["Likely cause"]);
}

/// The logs of a pause of ash, whose clock is off by `before` until second 50, and by `after` from then on. It notices that
/// just after another line. Its log is rotated at second 100.
fn stepped_logs(before: f64, after: f64) -> Vec<String> {
    let step = (0, 50.05, format!(r#"the clock of this machine was stepped|"by":"{}s""#, after - before));
    let mut all = [bootstrap(), alive(45.0), alive(50.0), vec![step], pause(113.5), alive(130.0)].concat();
    all.sort_by(|one, other| one.1.total_cmp(&other.1));
    let mut files = vec![String::new(); 4];
    for (member, second, text) in all {
        let off = if member != 0 {
            0.0
        } else if second < 50.0 {
            before
        } else {
            after
        };
        let (message, fields) = text.split_once('|').unwrap_or((&text, r#""a":"b""#));
        let more = format!(r#","local-member-id":"{}",{fields}}}"#, IDS[member]);
        let file = if member == 0 && second > 100.0 { 3 } else { member };
        files[file] += &(json(&(member, second + off, message.to_owned())).replace('}', &more) + "\n");
    }
    files
}

#[test]
fn a_step_of_a_clock_is_undone_whether_it_makes_the_clock_right_or_wrong() {
    for off in [7200.0, 20.0, 3.0, -3.0, -40.0] {
        for (before, after) in [(off, 0.0), (0.0, off)] {
            let logs = explain(&stepped_logs(before, after));
            assert_eq!(blamed(&logs), "frozen-member ash", "from {before} to {after}\n{}", logs.text(true));
            assert_says(&logs, &["The clock of ash was set", "a frozen member (12:01:50 to 12:01:53)"], &[]);
        }
    }
}

#[test]
fn a_short_partition_is_not_asymmetric_because_one_side_reconnects_later() {
    let unheard = Vec::from([1, 2].map(|member| silence(0, member, 65.4, 5.4)));
    let deaf = Vec::from([1, 2].map(|member| silence(member, 0, 63.5, 3.5)));
    assert_eq!(blamed(&logs_with([unheard, deaf, stall(65.4, 5.4), alive(90.0)].concat())), "partition ash");
}
