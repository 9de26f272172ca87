//! Who is down, whether there is a quorum, and who cannot reach whom.

use quorate_types::secrets::shown_value;

use super::{archive, log_of};
use crate::doctor::facts::{Absence, Facts, MemberFacts};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Warning};
use crate::doctor::look::Look;
use crate::layout::{NextCommand, listed};

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    if !facts.is_listed && facts.responding().next().is_none() {
        return found.extend(facts.members.iter().map(nothing_responds));
    }
    let has_leader = facts.members.iter().any(MemberFacts::has_leader);
    if !has_leader {
        found.push(no_quorum(facts));
    }
    for member in &facts.members {
        match &member.looks {
            Err(absence) => found.push(absent(facts, member, absence)),
            Ok([_, look]) if look.has_stepped_aside() => found.push(stepped_aside(facts, member)),
            Ok(_) if member.has_leader() && facts.loses_snapshots(member) => found.push(lost_snapshots(facts, member)),
            Ok(_) if has_leader && !member.has_leader() => {
                let name = member.name();
                let text = format!(
                    "{name} runs, but has no leader, although others have one. So its clients wait. Check the network \
                     and the certificates between the peer URLs."
                );
                found.push(Finding::new(Warning, "cut-off", vec![name], text).then(log_of(facts, member)));
            }
            Ok(_) => found.extend(broken_links(facts, member, has_leader)),
        }
    }
    for (url, absence) in &facts.strays {
        let text = format!("The endpoint {url} leads to no member of this cluster: {}.", why(absence));
        found.push(Finding::new(Warning, "endpoint", Vec::new(), text).then(NextCommand::own("member list")));
    }
    found.extend(not_examined(facts, has_leader));
}

fn stepped_aside(facts: &Facts, member: &MemberFacts) -> Finding {
    let name = member.name();
    let text = format!(
        "The volume of {name} is nearly full, so it has stopped serving and takes no writes. Free space there, or \
         enlarge the volume: it returns by itself. A compaction does not reach it. If its own data fill the volume, \
         replace it by a member with a larger one.{}",
        reserve(facts)
    );
    let next = NextCommand::other("df -h").remark(format!("on {name}"));
    Finding::new(Warning, "disk-full", vec![name], text).then(next)
}

fn lost_snapshots(facts: &Facts, member: &MemberFacts) -> Finding {
    let name = member.name();
    let text = format!(
        "{name} needs a snapshot to catch up, and cannot take it in. Usually its volume has no space for the snapshot and \
         a second database. Its log has the reason."
    );
    let space = NextCommand::other("df -h").remark(format!("on {name}"));
    Finding::new(Warning, "lag", vec![name], text).then(space).then(log_of(facts, member))
}

fn why(absence: &Absence) -> &str {
    match absence {
        Absence::NotStarted => "it has not started",
        Absence::Unreachable(reason) => reason,
        Absence::Silent => "it accepts connections, but does not respond",
        Absence::Foreign => "a member of another cluster responds there",
        Absence::Healing { is_repair: true } => "it is repairing its database",
        Absence::Healing { is_repair: false } => "it has no usable log, and asks to join",
    }
}

fn nothing_responds(endpoint: &MemberFacts) -> Finding {
    let absence = endpoint.looks.as_ref().expect_err("no member responds");
    let advice = match absence {
        Absence::Silent => {
            "It hangs, or it is an etcd that has started without a quorum. Such an etcd responds at its peer URL: give \
             that as the endpoint."
        }
        Absence::Healing { .. } => {
            "It needs a majority of the others for that, or all initial members. Give their URLs too."
        }
        _ => "Check that the member runs, and --endpoints, --cacert, --cert and --key.",
    };
    let text = format!("{}: {}. {advice}", endpoint.name(), why(absence));
    let next = NextCommand::other("systemctl status quorate etcd").remark("on the member's machine");
    Finding::new(Critical, "endpoint", Vec::new(), text).then(next)
}

fn no_quorum(facts: &Facts) -> Finding {
    let voters = facts.voters().count();
    let needed = voters / 2 + 1;
    let runs = |member: &&MemberFacts| {
        member.looks.is_ok()
            || (member.has_peer_port && !matches!(member.looks, Err(Absence::Foreign | Absence::Healing { .. })))
    };
    let running = facts.voters().filter(runs).count();
    let missing: Vec<String> = facts.voters().filter(|member| !runs(member)).map(MemberFacts::name).collect();
    let is_healing = |member: &&MemberFacts| matches!(member.looks, Err(Absence::Healing { .. }));
    let healing: Vec<String> = facts.voters().filter(is_healing).map(MemberFacts::name).collect();
    let full = facts.voters().filter(|member| member.look().is_some_and(Look::has_stepped_aside)).count();
    let mut text = match running < needed {
        _ if !facts.is_listed => "No member that responds has a leader, so they cannot serve.".to_owned(),
        true if !healing.is_empty() => format!(
            "There is no leader: {needed} of {voters} voters are needed, and {running} can be seen with their data. Only \
             a majority can repair or replace {}.",
            listed(&healing)
        ),
        true => format!(
            "There is no leader: {needed} of {voters} voters are needed, and {running} can be seen. Start {}.",
            missing.join(" or ")
        ),
        false if running - full < needed => format!(
            "There is no leader: {needed} of {voters} voters are needed, and of the {running} that run, {full} stopped \
             serving because of a full volume."
        ),
        false if facts.responding().next().is_none() => {
            format!("No member serves at its client URL, although {running} of {voters} voters run.")
        }
        false => format!(
            "There is no leader, although {running} of {voters} voters run. They cannot reach each other, or an \
             election is under way."
        ),
    };
    // A learner is named only if no voter has as much.
    let rank = |(member, look): &(&MemberFacts, &Look)| (look.committed(), !member.listed.is_learner);
    if let Some(best @ (newest, is_voter)) = facts.responding().map(|one| rank(&one)).max() {
        let names: Vec<String> = facts.responding().filter(|one| rank(one) == best).map(|(it, _)| it.name()).collect();
        let role = if is_voter { "" } else { "the learner " };
        text += &format!(" Of those that respond, the newest data are on {role}{} (index {newest}).", listed(&names));
        if running < needed {
            let (of_archive, is_archive_newer) = archive::beyond(facts, newest);
            text += &of_archive;
            text += match is_voter {
                _ if is_archive_newer => {
                    " If the others are lost for good, restore it with `quorateutl snapshot restore --archive` (Helm: delete all \
                     claims, and set restore.enabled)."
                }
                true => {
                    " If the others are lost for good, go on from there with --force-new-cluster (Helm: continueFrom)."
                }
                false => {
                    " If the others are lost for good, run `snapshot save --rescue FILE` there, and restore that snapshot."
                }
            };
        }
    }
    let first = facts.voters().find(|member| !runs(member)).or(facts.members.first()).expect("there is an endpoint");
    Finding::new(Critical, "no-quorum", missing, text).then(log_of(facts, first))
}

fn absent(facts: &Facts, member: &MemberFacts, absence: &Absence) -> Finding {
    let (name, url, id) = (member.name(), shown_value("", &member.endpoint), member.listed.id);
    let is_connected = facts.responding().any(|(_, look)| look.reaches(id) == Some(true));
    let (kind, text) = match absence {
        Absence::Foreign => (
            "foreign-member",
            format!(
                "Another member responds at {url} in place of {name}: it has started with the data or the settings of \
                 another cluster. Stop it, and replace {name}."
            ),
        ),
        Absence::Healing { .. } => (
            "member-mending",
            format!(
                "{name} does not serve or vote: {}. It returns by itself if a majority of the others runs, so do not \
                 remove it.{}",
                why(absence),
                reserve(facts)
            ),
        ),
        Absence::Silent | Absence::NotStarted if member.has_peer_port => (
            "member-waits",
            format!(
                "{name} runs, but has not served since its start. It waits for a quorum, or for the leader's data."
            ),
        ),
        Absence::Silent => (
            "member-hangs",
            format!(
                "{name} accepts connections at {url} but does not respond. Its process is stopped or hangs. Restart it."
            ),
        ),
        Absence::NotStarted => {
            let counts = if member.listed.is_learner { "" } else { " It counts for the quorum already." };
            let text = format!(
                "{name} was added with the peer URL {}, and has never started.{counts} Start it, or remove it.",
                member.listed.peer_ur_ls.join(",")
            );
            let remove = NextCommand::own(&format!("member remove {id:x}")).remark("if it was a mistake");
            return Finding::new(Warning, "member-not-started", vec![name], text).then(remove);
        }
        Absence::Unreachable(reason) if is_connected || member.has_peer_port => (
            "member-unreachable",
            format!(
                "{name} runs, but this machine cannot use {url}: {reason}. Check its --advertise-client-urls, the \
                 firewall and the certificates."
            ),
        ),
        Absence::Unreachable(reason) => ("member-down", format!("{name} is down ({url}: {reason}).{}", reserve(facts))),
    };
    Finding::new(Warning, kind, vec![name], text).then(log_of(facts, member))
}

/// A sentence if the next failure costs the quorum.
fn reserve(facts: &Facts) -> &'static str {
    let serving = facts.voters().filter(|member| member.has_leader()).count();
    let is_last = facts.is_listed && serving == facts.voters().count() / 2 + 1 && serving < facts.voters().count();
    if is_last { " One more failure stops the cluster." } else { "" }
}

/// Links that were down at both looks, although both ends run. Members that are cut off have their own finding.
fn broken_links(facts: &Facts, member: &MemberFacts, has_leader: bool) -> Option<Finding> {
    let is_apart = |from: &MemberFacts, to: &MemberFacts| {
        from.looks.iter().flatten().filter(|look| look.reaches(to.listed.id) == Some(false)).count() == 2
    };
    let others = facts.responding().filter(|(_, look)| look.has_leader() == has_leader && !look.has_stepped_aside());
    // A leader counts a peer as lost after each snapshot that fails.
    let others = others.map(|(other, _)| other).filter(|other| !facts.loses_snapshots(other));
    // Each pair is reported once, at the member with the lower id.
    let others = others
        .filter(|other| other.listed.id > member.listed.id && (is_apart(member, other) || is_apart(other, member)));
    let mut names: Vec<String> = others.map(MemberFacts::name).collect();
    if names.is_empty() {
        return None;
    }
    let text = format!(
        "{} has no connection with {}. Check the network and the certificates between their peer URLs.",
        member.name(),
        listed(&names)
    );
    names.push(member.name());
    names.sort();
    Some(Finding::new(Warning, "broken-link", names, text).then(log_of(facts, member)))
}

fn not_examined(facts: &Facts, has_leader: bool) -> Option<Finding> {
    let without_pages: Vec<String> =
        facts.responding().filter(|(_, look)| look.is_quorate().is_none()).map(|(member, _)| member.name()).collect();
    let finding = |members, text: &str| Finding::new(Warning, "not-examined", members, text.to_owned());
    if facts.lacks_login && has_leader {
        let text = "Members tell their status and the list of members only after a login, so not all was examined.";
        Some(finding(Vec::new(), text).then(NextCommand::own("--user=root doctor")))
    } else if !facts.is_listed {
        let cause = if facts.lacks_login {
            "needs a login, and a login needs a quorum"
        } else {
            "is not told by these endpoints"
        };
        let text = format!("The list of members {cause}. Give the URLs of all members in --endpoints.");
        Some(finding(Vec::new(), &text))
    } else if !without_pages.is_empty() {
        let text = format!(
            "There are no metrics at the client URL of {}, so disks, clocks, settings and links were not examined there.",
            listed(&without_pages)
        );
        Some(finding(without_pages, &text))
    } else {
        None
    }
}
