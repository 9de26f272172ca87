//! Each interval of harm gets the cause that Quorate's members have measured, or none.

use super::mending::night_with;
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
fn causes(night: &Night) -> Vec<String> {
    let json: serde_json::Value = serde_json::from_str(&night.json()).unwrap();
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
        let night = night_with([lines, alive(90.0)].concat());
        assert_eq!((blamed(&night), causes(&night)), (format!("{cause} ash"), vec![cause.to_owned()]));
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
    let night = night_with([streams, stall(86.0, 26.0), pause(113.0), alive(130.0)].concat());
    assert_eq!(blamed(&night), "partition ash");
    assert_eq!(causes(&night), ["partition", "frozen-member"]);
    assert_says(&night, &["stall for 26 s: connections that open and then stall", "Check the MTU"], &[]);
}

#[test]
fn a_stall_without_evidence_is_unexplained() {
    let night = night_with([stall(80.0, 20.0), alive(130.0)].concat());
    assert_says(&night, &["stall for 20 s: unexplained", "Cause unknown"], &["Likely cause"]);
    let night = night_with([stall(80.0, 20.0), pause(113.0), alive(130.0)].concat());
    assert_eq!(causes(&night), ["unexplained", "frozen-member"]);
    assert_says(&night, &["Cause unknown"], &["Likely cause"]);
}

#[test]
fn a_measured_step_of_a_clock_is_undone() {
    for (by, word) in [(7200.0, "forward"), (3.0, "forward"), (-40.0, "back")] {
        let step = (0, 50.0, format!(r#"the clock of this machine was stepped|"by":"{by}s""#));
        let later = [vec![step], pause(113.0), alive(130.0)].concat().into_iter();
        let moved = later.map(|(member, second, text)| (member, second + if member == 0 { by } else { 0.0 }, text));
        let night = night_with(moved.collect());
        assert_eq!(
            (blamed(&night), causes(&night)),
            ("frozen-member ash".to_owned(), vec!["frozen-member".to_owned()])
        );
        assert_says(&night, &[&format!("The clock of ash was set {word}")], &[]);
    }
}

#[test]
fn a_short_partition_is_not_asymmetric_because_one_side_reconnects_later() {
    let unheard = Vec::from([1, 2].map(|member| silence(0, member, 65.4, 5.4)));
    let deaf = Vec::from([1, 2].map(|member| silence(member, 0, 63.5, 3.5)));
    assert_eq!(blamed(&night_with([unheard, deaf, stall(65.4, 5.4), alive(90.0)].concat())), "partition ash");
}
