//! Certificates that end, and doors that are open.

use std::collections::BTreeMap;

use quorate_tls::Validity;

use crate::doctor::facts::{Door, Facts, MemberFacts};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Warning};
use crate::layout::{NextCommand, listed, span};

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    // Members whose certificates end on the same day share a finding.
    let mut ending: BTreeMap<(String, i64), (Validity, Vec<String>)> = BTreeMap::new();
    for member in &facts.members {
        for (flag, validity) in certificates(member).into_iter().filter(|(_, validity)| validity.ends_soon(facts.now)) {
            let day = validity.secs_left(facts.now).div_euclid(86_400);
            ending.entry((flag, day)).or_insert((validity, Vec::new())).1.push(member.name());
        }
    }
    for ((flag, _), (validity, names)) in ending {
        let advice = match flag.ends_with("ca-file") {
            true => "Add a new authority to the file, then issue new certificates. No restart is needed.",
            false => "Replace the file and its key. No restart is needed.",
        };
        found.push(certificate(facts, &format!("--{flag} of {}", listed(&names)), &validity, advice, names));
    }
    for (flag, validity) in facts.own_certificates.iter().filter(|(_, validity)| validity.ends_soon(facts.now)) {
        found.push(certificate(facts, &format!("your own --{flag}"), validity, "Get a new one.", Vec::new()));
    }
    for door in [Door::Keys, Door::Peers, Door::V2Keys, Door::PlainText, Door::Profiles] {
        let open = facts.members.iter().filter(|member| member.doors.contains(&door));
        let names: Vec<String> = open.map(MemberFacts::name).collect();
        if !names.is_empty() {
            found.push(open_door(door, names));
        }
    }
}

/// A member's certificates by their flags: those that its ports have shown, and those in the metrics of a Quorate.
fn certificates(member: &MemberFacts) -> BTreeMap<String, Validity> {
    let mut all = BTreeMap::new();
    if let Some(look) = member.look() {
        let series = |end: &str| look.metrics.series(&format!("quorate_tls_certificate_not_{end}_seconds"));
        for (begin, end) in series("before").iter().zip(series("after")) {
            let validity =
                Validity { common_name: String::new(), not_before: begin.value as i64, not_after: end.value as i64 };
            all.insert(end.label("flag").unwrap_or_default().to_owned(), validity);
        }
    }
    for (flag, validity) in &member.certificates {
        // The metric covers the whole chain.
        all.entry((*flag).to_owned()).or_insert_with(|| validity.clone());
    }
    all
}

fn certificate(facts: &Facts, whose: &str, validity: &Validity, advice: &str, names: Vec<String>) -> Finding {
    let (left, end) =
        (validity.secs_left(facts.now) as f64, jiff::Timestamp::from_second(validity.not_after).unwrap_or_default());
    let (level, when) = match left < 0.0 {
        true => (Critical, format!("has ended {} ago", span(-left))),
        false => (Warning, format!("ends in {}", span(left))),
    };
    let text = format!("The certificate in {whose} {when} ({end}). Connections fail from then on. {advice}");
    Finding::new(level, "certificate", names, text)
}

fn open_door(door: Door, names: Vec<String>) -> Finding {
    let who = listed(&names);
    let (kind, text) = match door {
        Door::Keys => (
            "open-keys",
            format!(
                "Everyone who reaches {who} can read and change all keys, without a login or a certificate. Switch \
                 authentication on, or set --client-cert-auth."
            ),
        ),
        Door::Peers => (
            "open-peer-port",
            format!(
                "Everyone who reaches the peer port of {who} can act as a member. Use https with --peer-client-cert-auth."
            ),
        ),
        Door::V2Keys => (
            "open-v2",
            format!(
                "Authentication is on, but the v2 API of {who} needs no login. Start without --v2-allow-anonymous."
            ),
        ),
        Door::PlainText => {
            ("plain-text", format!("Passwords, tokens and values travel to {who} without encryption. Use https."))
        }
        Door::Profiles => (
            "open-profiles",
            format!(
                "Everyone who reaches {who} can take profiles. Start without --enable-pprof and --log-level=debug."
            ),
        ),
    };
    let ignore = NextCommand::own(&format!("doctor --ignore={kind}")).remark("if a firewall guards it");
    Finding::new(Warning, kind, names, text).then(ignore)
}
