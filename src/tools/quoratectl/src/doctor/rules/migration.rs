//! Whether members have equal data, whether a learner may be promoted, and how an etcd can move to Quorate.

use crate::doctor::facts::{Facts, HashVerdict, MemberFacts};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Note, Warning};
use crate::doctor::look::Look;
use crate::layout::{NextCommand, listed};

/// Runs after all other rules, because its advice depends on their findings.
pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    found.extend(voters_differ(facts));
    let obstacles = [
        "member-down",
        "member-hangs",
        "member-waits",
        "member-mending",
        "member-not-started",
        "foreign-member",
        "cut-off",
        "disk-full",
    ];
    let is_obstacle = |finding: &&Finding| finding.level == Critical || obstacles.contains(&finding.kind);
    let obstacle = |found: &[Finding]| found.iter().find(is_obstacle).map(|finding| finding.kind);
    let before = obstacle(found);
    let learners = facts.responding().filter(|(member, _)| member.listed.is_learner);
    found.extend(learners.map(|(member, _)| learner(facts, member, before)));
    let voting = facts.responding().filter(|(member, look)| look.is_standby() && !member.listed.is_learner);
    found.extend(voting.map(|(member, _)| {
        let text = format!(
            "{} runs with --standby, but it is a voter. Remove the flag, or remove the member and add it with --learner.",
            member.name()
        );
        Finding::new(Warning, "standby", vec![member.name()], text)
    }));
    let way = way_to_quorate(facts, obstacle(found));
    found.extend(way);
}

fn voters_differ(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    let differing = facts.voters().filter_map(|member| match member.hash {
        Some(HashVerdict::Differs(revision)) => Some((member.name(), revision)),
        _ => None,
    });
    let (names, revisions): (Vec<String>, Vec<i64>) = differing.unzip();
    if let Some(revision) = revisions.first() {
        let text = match facts.voters().any(|member| matches!(member.hash, Some(HashVerdict::Agrees(_)))) {
            true => format!(
                "At revision {revision}, the data of {} differ from those of most voters. Replace it. With --auto-repair=diverged a \
                 Quorate does that by itself, once the corruption check has raised its alarm.",
                listed(&names)
            ),
            false => format!(
                "At revision {revision}, the data of {} differ, and no majority says who is right.",
                listed(&names)
            ),
        };
        let evidence = |member: &MemberFacts| {
            let save = NextCommand::own(&format!("snapshot save evidence-{:x}.db", member.listed.id));
            save.at(&member.endpoint).remark(format!("of {}, before you replace a member", member.name()))
        };
        // Only the first commands are shown, so the members that differ come first.
        let mut compared: Vec<_> = facts.voters().filter(|member| member.look().is_some()).collect();
        compared.sort_by_key(|member| !names.contains(&member.name()));
        let finding = Finding::new(Critical, "data-differs", names, text);
        found.push(compared.into_iter().map(evidence).fold(finding, Finding::then));
    }
    for member in facts.voters() {
        if let Some(HashVerdict::Unknown(why)) = &member.hash {
            let text = format!("The data of {} were not compared: {why}.", member.name());
            found.push(Finding::new(Warning, "not-examined", vec![member.name()], text));
        }
    }
    found
}

fn learner(facts: &Facts, member: &MemberFacts, obstacle: Option<&str>) -> Finding {
    let (name, id) = (member.name(), member.listed.id);
    let finding = |level, kind, text| Finding::new(level, kind, vec![member.name()], text);
    let revision = match &member.hash {
        Some(HashVerdict::Agrees(revision)) => revision,
        Some(HashVerdict::Differs(revision)) => {
            let text = format!(
                "At revision {revision}, the data of the learner {name} differ from those of a voter. Do not promote it."
            );
            let all = NextCommand::own("doctor --hashes").remark("whether the voters agree");
            let remove = NextCommand::own(&format!("member remove {id:x}")).remark("if they do");
            return finding(Critical, "data-differs", text).then(all).then(remove);
        }
        Some(HashVerdict::Unknown(why)) => {
            return finding(Warning, "learner", format!("The data of the learner {name} were not compared: {why}."));
        }
        None => return finding(Note, "learner", format!("{name} is a learner. Its data were not compared.")),
    };
    let is_behind = !member.has_leader() || facts.is_behind(member);
    if member.look().is_some_and(Look::is_standby) {
        let (level, state) = if is_behind { (Warning, "but it is behind") } else { (Note, "and keeps up") };
        let text =
            format!("The standby {name} has the same data as the voters (hash at revision {revision}), {state}.");
        return finding(level, "standby", text);
    }
    let agrees = format!("The learner {name} has the same data as the voters (hash at revision {revision})");
    if is_behind {
        finding(Note, "learner", format!("{agrees}, but it is behind. Do not promote it yet."))
    } else if let Some(kind) = obstacle {
        finding(Note, "learner", format!("{agrees}. Do not promote it before {kind} is resolved."))
    } else {
        let voters = facts.voters().count() + 1;
        let even =
            if voters.is_multiple_of(2) { " That is an even number, so add or remove another one then." } else { "" };
        let text = format!("{agrees}, and keeps up. It is safe to promote it, which makes {voters} voters.{even}");
        finding(Note, "learner", text).then(NextCommand::own(&format!("member promote {id:x}")))
    }
}

/// The ways are those of docs/migration.md.
fn way_to_quorate(facts: &Facts, obstacle: Option<&str>) -> Option<Finding> {
    let etcds: Vec<_> = facts.responding().filter(|(_, look)| look.is_quorate() == Some(false)).collect();
    let [major, minor, _] = etcds.iter().map(|(_, look)| look.release()).min()?;
    let names: Vec<String> = etcds.iter().map(|(member, _)| member.name()).collect();
    let note = |text: String| Finding::new(Note, "move", names.clone(), text);
    if etcds.iter().any(|(_, look)| look.release() >= [3, 8, 0]) {
        return Some(note("This etcd is newer than 3.7, so it cannot move to this version of Quorate.".into()));
    }
    if let Some(kind) = obstacle {
        return Some(note(format!("This etcd can move to Quorate once {kind} is resolved.")));
    }
    let has_v2 = etcds.iter().any(|(_, look)| look.flag("enable-v2") == Some("true"));
    let stop_all = "stop all members, and run quorate-take-over on each. The cluster does not serve meanwhile.";
    let mut text = if (major, minor) < (3, 5) {
        format!("This etcd {major}.{minor} can move to Quorate, but cannot have it as a member: {stop_all}")
    } else if has_v2 {
        format!("This etcd can move to Quorate. If it has keys of the v2 API, {stop_all}")
    } else {
        let serves = match facts.voters().count() >= 3 {
            true => "The cluster serves meanwhile.",
            false => "With fewer than three voters, the cluster stops for each.",
        };
        let trial = match etcds.len() == facts.responding().count() {
            true => "To try it first, add a Quorate as a learner: doctor then compares its data.",
            false => "While one member is etcd, you can go back.",
        };
        format!("{} can move to Quorate one at a time, with quorate-take-over. {serves} {trial}", listed(&names))
    };
    let has_users = etcds.iter().any(|(_, look)| look.metrics.value("etcd_debugging_auth_revision") > Some(1.0));
    if has_users && (major, minor) >= (3, 5) {
        text += " The cluster has users, so first upgrade etcd to the last patch of its release.";
    }
    let check = NextCommand::other("quorate-take-over --dry-run").remark("on each machine of etcd");
    Some(note(text).then(super::snapshot(facts, "before-the-move.db")).then(check))
}
