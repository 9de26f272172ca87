//! The rules that need days or an old release to be staged. interop/groups/tools/doctor.py stages the others.

use quorate_proto::etcdserverpb::{Member, StatusResponse};
use quorate_runtime::clock::WallTime;
use serde_json::json;

use super::*;
use crate::doctor::facts::{Absence, HashVerdict};
use crate::doctor::finding::{KINDS, Level};
use crate::doctor::metrics::Metrics;

const NOW: u64 = 1_800_000_000;
const DAY: u64 = 86_400;

/// Three healthy members of etcd that have run for ten days. `metrics` replace theirs.
fn cluster(metrics: &str) -> Facts {
    let member = |id: u64| {
        let peers: String = (1..=3).map(|peer| format!("etcd_network_active_peers{{Remote=\"{peer}\"}} 1\n")).collect();
        let page = format!(
            "{metrics}\n{peers}etcd_server_has_leader 1\netcd_server_go_version{{server_go_version=\"go1\"}} 1\n\
             etcd_server_version{{server_version=\"3.6.1\"}} 1\netcd_server_quota_backend_bytes 2e+09\n\
             process_start_time_seconds {}\netcd_debugging_mvcc_keys_total 100\netcd_debugging_mvcc_compact_revision 5",
            NOW - 10 * DAY
        );
        let listed = Member { id, name: format!("m{id}"), ..Member::default() };
        MemberFacts::new(listed, String::new(), Ok(Look { metrics: Metrics::parse(&page), ..Look::default() }))
    };
    Facts {
        now: WallTime::from_unix_nanos(NOW * 1_000_000_000),
        members: (1..=3).map(member).collect(),
        is_listed: true,
        strays: Vec::new(),
        lacks_login: false,
        own_certificates: Vec::new(),
    }
}

fn troubles(facts: &Facts) -> Vec<String> {
    let found = judge(facts).into_iter().filter(|finding| finding.level > Level::Note);
    found.map(|finding| format!("{} {}", finding.kind, finding.members.join(",")).trim().to_owned()).collect()
}

fn last_look(facts: &mut Facts, at: usize) -> &mut Look {
    &mut facts.members[at].looks.as_mut().unwrap()[1]
}

#[test]
fn a_long_history_is_a_trouble_only_if_compactions_have_stopped() {
    let compacted = |days_ago: u64| {
        let last = NOW - days_ago * DAY;
        troubles(&cluster(&format!(
            "etcd_debugging_mvcc_current_revision 90000\netcd_debugging_mvcc_db_compaction_last {last}"
        )))
    };
    assert_eq!(compacted(0), [""; 0]);
    assert_eq!(compacted(2), ["no-compaction"]);
}

#[test]
fn slow_growth_without_compaction_is_a_trouble_a_week_ahead() {
    let grown = |bytes: &str| {
        let metrics = format!(
            "etcd_debugging_mvcc_total_put_size_in_bytes {bytes}\netcd_mvcc_db_total_size_in_use_in_bytes {bytes}"
        );
        troubles(&cluster(&metrics))
    };
    assert_eq!(grown("1e+09"), [""; 0]);
    assert_eq!(grown("1.3e+09"), ["quota-trend m1"]);
}

#[test]
fn a_clock_is_blamed_if_it_has_no_majority() {
    let blamed = |offsets: [f64; 3]| {
        let mut facts = cluster("");
        for (at, offset) in offsets.into_iter().enumerate() {
            last_look(&mut facts, at).clock = Some((offset - 0.5, offset + 0.5));
        }
        troubles(&facts)
    };
    assert_eq!(blamed([0.0, 0.9, -0.9]), [""; 0]);
    assert_eq!(blamed([600.0, 600.0, 600.0]), [""; 0], "only this machine's clock is wrong");
    assert_eq!(blamed([0.0, -5.0, 0.0]), ["clock m2"]);
}

#[test]
fn settings_of_etcd_count_only_as_far_as_its_command_line_tells() {
    let mut facts = cluster("");
    let flags = |more: &[&str]| json!({ "cmdline": ([&["etcd", "--listen-client-urls", "u"], more].concat()) });
    last_look(&mut facts, 0).variables = flags(&["--auto-compaction-retention=1", "-election-timeout", "1000"]);
    last_look(&mut facts, 1).variables = flags(&["--pre-vote", "--auto-compaction-retention", "1h"]);
    last_look(&mut facts, 2).variables = json!({ "cmdline": ["etcd"] });
    assert_eq!(troubles(&facts), [""; 0]);
    last_look(&mut facts, 2).variables = flags(&["--unsafe-no-fsync"]);
    assert_eq!(troubles(&facts), ["settings-differ m3", "no-fsync m3"]);
}

#[test]
fn releases_that_lose_writes_or_cannot_move_are_named() {
    let of = |version: &str| cluster(&format!("etcd_server_version{{server_version=\"{version}\"}} 1"));
    assert_eq!(troubles(&of("3.5.2")), ["bad-release m1,m2,m3"]);
    assert_eq!(troubles(&of("3.5.20")), [""; 0]);
    assert!(judge(&of("3.8.0-alpha.0"))[0].text.contains("cannot move"));
}

#[test]
fn reads_that_time_out_are_critical_if_they_do_everywhere() {
    let mut facts = cluster("");
    facts.members[0].serves_reads = false;
    assert_eq!((judge(&facts)[0].level, troubles(&facts)), (Level::Warning, vec!["slow-reads m1".to_owned()]));
    facts.members.iter_mut().for_each(|member| member.serves_reads = false);
    assert_eq!(judge(&facts)[0].level, Level::Critical);
}

/// Gives a member these metrics before its others.
fn tell(facts: &mut Facts, at: usize, metrics: &str) {
    facts.members[at] = cluster(metrics).members.swap_remove(at);
}

#[test]
fn the_archive_is_judged_by_the_members_that_have_a_leader() {
    let mut facts = cluster("quorate_archive_lag_seconds 200");
    tell(&mut facts, 2, "quorate_archive_lag_seconds 0\netcd_server_has_leader 0");
    assert_eq!(
        (judge(&facts)[0].level, troubles(&facts).join("; ")),
        (Level::Critical, "archive-behind m1,m2; cut-off m3".into())
    );
    tell(&mut facts, 2, "quorate_archive_lag_seconds 1");
    tell(&mut facts, 1, "quorate_archive_lag_seconds 40\nquorate_archive_losses_total 1");
    assert_eq!(
        (judge(&facts)[0].level, troubles(&facts).join("; ")),
        (Level::Warning, "archive-behind m1; archive-gap m2".into())
    );
}

#[test]
fn a_cluster_that_does_not_own_its_archive_is_told_the_command() {
    let refused = "quorate_archive_lag_seconds 200\nquorate_archive_needs_takeover{peer_url=\"http://a:2380\"} 1";
    let mut facts = cluster(refused);
    let finding = judge(&facts).swap_remove(0);
    assert_eq!((finding.level, troubles(&facts)), (Level::Critical, vec!["archive-not-owned m1,m2,m3".into()]));
    assert!(format!("{:?}", finding.next).contains(r#""--peer-url", "http://a:2380""#), "{:?}", finding.next);
    tell(&mut facts, 0, "quorate_archive_lag_seconds 0\nquorate_archive_needs_takeover 0");
    assert_eq!((judge(&facts)[0].level, troubles(&facts)), (Level::Warning, vec!["archive-not-owned m2,m3".into()]));
}

#[test]
fn no_forced_start_is_advised_beside_a_newer_archive() {
    let advice = |last_index: u64| {
        let mut facts = cluster(&format!(
            "etcd_server_has_leader 0\netcd_server_proposals_committed_total 49\nquorate_archive_lag_seconds 0\n\
             quorate_archive_last_index {last_index}"
        ));
        facts.members[1..].iter_mut().for_each(|lost| lost.looks = Err(Absence::Unreachable("refused".into())));
        let text = judge(&facts).swap_remove(0).text;
        [text.contains("archive"), text.contains("--force")]
    };
    assert_eq!([70, 49, 0].map(advice), [[true, false], [false, true], [true, true]]);
}

#[test]
fn a_learner_alone_does_not_show_that_there_is_a_leader() {
    let kinds = |has_peer_port| {
        let mut facts = cluster("");
        tell(&mut facts, 2, "etcd_server_is_learner 1");
        facts.members[2].listed.is_learner = true;
        for voter in &mut facts.members[..2] {
            (voter.looks, voter.has_peer_port) = (Err(Absence::Unreachable("refused".into())), has_peer_port);
        }
        facts.doubt_learners();
        troubles(&facts)
    };
    assert_eq!(kinds(false)[0], "no-quorum m1,m2");
    assert_eq!(kinds(true)[0], "member-unreachable m1");
}

#[test]
fn a_standby_is_no_trouble_unless_it_votes() {
    let mut facts = cluster("");
    tell(&mut facts, 2, "quorate_server_is_standby 1");
    assert_eq!(troubles(&facts), ["standby m3"]);
    facts.members[2].listed.is_learner = true;
    facts.members[2].hash = Some(HashVerdict::Agrees(7));
    let found = judge(&facts);
    assert!(found.iter().any(|it| it.kind == "standby" && it.level == Level::Note && it.next.is_empty()), "{found:?}");
}

#[test]
fn a_learner_with_the_newest_data_is_named() {
    let advice = |learner_index: u64| {
        let mut facts = cluster("etcd_server_has_leader 0\netcd_server_proposals_committed_total 49");
        tell(
            &mut facts,
            2,
            &format!("etcd_server_is_learner 1\netcd_server_proposals_committed_total {learner_index}"),
        );
        facts.members[2].listed.is_learner = true;
        facts.members[1].looks = Err(Absence::Unreachable("refused".into()));
        facts.doubt_learners();
        judge(&facts).swap_remove(0).text
    };
    assert!(advice(54).contains("the learner m3 (index 54)") && !advice(54).contains("--force"), "{}", advice(54));
    assert!(advice(49).contains("on m1 (index 49)") && advice(49).contains("--force"), "{}", advice(49));
}

#[test]
fn a_member_that_has_stepped_aside_is_not_blamed_on_the_network() {
    let mut facts = cluster("");
    tell(&mut facts, 2, "quorate_server_stepped_aside 1\netcd_server_has_leader 0");
    assert_eq!(troubles(&facts), ["disk-full m3"]);
}

#[test]
fn a_member_that_calls_itself_stale_lags() {
    let mut facts = cluster("quorate_server_health_state 0");
    tell(&mut facts, 2, "quorate_server_health_state 2");
    assert_eq!(troubles(&facts), ["lag m3"]);
}

#[test]
fn a_member_that_cannot_take_in_its_snapshot_is_not_blamed_on_the_network() {
    let mut facts = cluster("etcd_server_proposals_applied_total 900");
    let lost = "etcd_network_active_peers{Remote=\"3\"} 0\netcd_server_proposals_applied_total 900";
    let [first, last] = facts.members[0].looks.as_mut().unwrap();
    for look in [first, last] {
        look.metrics = Metrics::parse(&format!(
            "{lost}\netcd_network_active_peers{{Remote=\"2\"}} 1\netcd_server_has_leader 1\n\
             etcd_server_go_version{{server_go_version=\"go1\"}} 1\netcd_server_version{{server_version=\"3.6.1\"}} 1"
        ));
    }
    tell(&mut facts, 2, "etcd_server_proposals_applied_total 5");
    assert_eq!(troubles(&facts), ["broken-link m1,m3", "lag m3"]);
    tell(&mut facts, 2, "etcd_server_proposals_applied_total 5\netcd_network_snapshot_receive_failures{From=\"1\"} 4");
    assert_eq!(troubles(&facts), ["lag m3"]);
    assert!(judge(&facts)[0].text.contains("no space for the snapshot"));
}

#[test]
fn damage_is_critical_without_a_sound_majority() {
    let mut facts = cluster("");
    let errors = vec!["the database waits for a repair: row 7".to_owned()];
    last_look(&mut facts, 2).status =
        Some(StatusResponse { errors, leader: 1, version: "3.6.1".into(), ..StatusResponse::default() });
    assert_eq!((judge(&facts)[0].level, troubles(&facts)[0].as_str()), (Level::Warning, "damaged m3"));
    tell(&mut facts, 1, "quorate_database_damaged 1");
    assert_eq!((judge(&facts)[0].level, troubles(&facts)[0].as_str()), (Level::Critical, "damaged m2"));
}

#[test]
fn a_member_that_heals_itself_is_not_down_and_does_not_count_for_the_quorum() {
    let mut facts = cluster("");
    facts.members[2].looks = Err(Absence::Healing { is_repair: true });
    assert_eq!(troubles(&facts), ["member-mending m3"]);
    tell(&mut facts, 0, "etcd_server_has_leader 0");
    (facts.members[1].looks, facts.members[1].has_peer_port) = (Err(Absence::Healing { is_repair: false }), true);
    let text = judge(&facts).swap_remove(0).text;
    assert!(text.contains("1 can be seen with their data") && !text.contains("Start"), "{text}");
}

#[test]
fn a_recent_repair_and_an_old_scrub_are_told() {
    let at = |what: &str, time: u64| {
        let mut facts = cluster("");
        tell(&mut facts, 0, &format!("quorate_last_{what}_timestamp_seconds {time}"));
        facts
    };
    assert_eq!(troubles(&at("mended", NOW - 60)), ["mended m1"]);
    let mut old = at("scrub", NOW - 2 * DAY);
    assert_eq!(troubles(&old), ["scrub-old m1"]);
    last_look(&mut old, 0).variables = json!({ "cmdline": ["quorate", "--scrub-interval=168h"] });
    for well in [old, at("scrub", NOW - 60), at("scrub", 0), at("mended", NOW - 2 * DAY), at("mended", 0)] {
        assert_eq!(troubles(&well), [""; 0]);
    }
}

#[test]
fn a_nearly_full_prefix_and_rules_that_differ_are_told() {
    let used = |bytes: u64| {
        cluster(&format!(
            "quorate_prefix_bytes{{prefix=\"/a/\"}} {bytes}\nquorate_prefix_limit_bytes{{prefix=\"/a/\"}} 100"
        ))
    };
    assert_eq!(troubles(&used(79)), [""; 0]);
    assert_eq!(troubles(&used(80)), ["prefix-limit"]);
    let mut facts = cluster("quorate_prefix_rules_digest 7");
    assert_eq!(troubles(&facts), [""; 0]);
    tell(&mut facts, 1, "quorate_prefix_rules_digest 7\nquorate_prefix_rules_invalid 1");
    assert_eq!(troubles(&facts), ["prefix-rules m2"]);
    tell(&mut facts, 1, "");
    assert_eq!(troubles(&facts), ["prefix-rules m1,m2,m3"]);
}

#[test]
fn the_manual_has_every_kind() {
    let page = include_str!("../../../../../../docs/troubleshooting.md");
    assert_eq!(KINDS.iter().filter(|kind| !page.contains(&format!("`{kind}`"))).collect::<Vec<_>>(), [&""; 0]);
}

#[test]
fn each_member_gives_its_evidence_to_a_file_of_its_own() {
    let mut facts = cluster("");
    for member in &mut facts.members {
        member.endpoint = format!("http://{}", member.name());
        member.hash = Some(if member.listed.id == 3 { HashVerdict::Differs(7) } else { HashVerdict::Agrees(7) });
    }
    let save = |id| {
        let save = NextCommand::own(&format!("snapshot save evidence-{id}.db")).at(&format!("http://m{id}"));
        save.remark(format!("of m{id}, before you replace a member"))
    };
    assert_eq!(judge(&facts)[0].next, [3, 1, 2].map(save));
}
