//! Prints an examination, for people or as JSON. The first line is enough for a monitoring system.

use quorate_types::HumanBytes;
use serde_json::{Value, json};

use super::facts::{Absence, Facts, HashVerdict, MemberFacts};
use super::finding::{Finding, Level};
use super::look::Look;
use super::rules::space;
use crate::cli::Invocation;
use crate::layout::{self, NextCommand, paragraph, span};

/// More commands than these would hide the first one.
const NEXT_MAX: usize = 3;

/// The facts with their findings, of which the worst is the first.
pub struct DoctorReport<'a> {
    /// The user's command line.
    pub invocation: &'a Invocation,
    /// What was seen.
    pub facts: &'a Facts,
    /// What the rules have made of it.
    pub findings: &'a [Finding],
}

impl DoctorReport<'_> {
    /// The exit status and its name, as Nagios and its successors have them.
    pub fn status(&self) -> (u8, &'static str) {
        match self.findings.first().map(|finding| finding.level) {
            Some(Level::Critical) => (2, "critical"),
            Some(Level::Warning) => (1, "warning"),
            Some(Level::Note) | None => (0, "ok"),
        }
    }

    fn summary(&self) -> String {
        let facts = self.facts;
        let (responding, all) = (facts.responding().count(), facts.members.len());
        let leader = match facts.leader() {
            Some(leader) => format!("{} leads", leader.name()),
            None if facts.members.iter().any(MemberFacts::has_leader) => "the leader is not among them".into(),
            None => "none leads".into(),
        };
        let what = if facts.is_listed { "members" } else { "endpoints" };
        match responding {
            0 => "no member responds.".into(),
            1 if all == 1 && facts.is_listed => format!("the only member responds, and {leader}."),
            1 => format!("1 of {all} {what} responds, and {leader}."),
            _ => format!("{responding} of {all} {what} respond, and {leader}."),
        }
    }

    /// The commands of the troubles. Those of notes come only if there is no trouble.
    fn next(&self) -> Vec<NextCommand> {
        let is_well = self.status().0 == 0;
        let mut commands = Vec::new();
        for command in self.findings.iter().filter(|it| is_well || it.level > Level::Note).flat_map(|it| &it.next) {
            if commands.len() < NEXT_MAX && !commands.contains(command) {
                commands.push(command.clone());
            }
        }
        if commands.is_empty() {
            let (command, remark) =
                if is_well { ("du", "what fills the database") } else { ("doctor", "after the change") };
            commands.push(NextCommand::own(command).remark(remark));
        }
        commands
    }

    /// The text for a terminal.
    pub fn text(&self) -> String {
        let worst = self.findings.first().filter(|it| it.level > Level::Note).map(|it| format!(" ({})", it.kind));
        let first = format!("{}{}: {}", self.status().1.to_uppercase(), worst.unwrap_or_default(), self.summary());
        let mut text = paragraph("", &first);
        if self.facts.is_listed || self.facts.responding().next().is_some() {
            let headings = ["MEMBER", "STATE", "PROGRAM", "TERM", "INDEX", "SIZE", "SYNC"].map(str::to_owned).to_vec();
            let rows: Vec<_> = [headings].into_iter().chain(self.facts.members.iter().map(row)).collect();
            text += &format!("\n{}", layout::table("<<<>>>>", 0, &rows));
        }
        let facts: Vec<String> = [self.space(), self.hashes()].into_iter().flatten().collect();
        if !facts.is_empty() {
            text += &format!("\n{}", paragraph("", &facts.join(" ")));
        }
        for Finding { level, kind, text: said, .. } in self.findings {
            text += &format!("\n{}: {kind}\n{}", format!("{level:?}").to_lowercase(), paragraph("  ", said));
        }
        text + &layout::next(self.invocation, &self.next())
    }

    /// A sentence about the fullest database.
    fn space(&self) -> Option<String> {
        let (member, look) = self.facts.responding().max_by_key(|(_, look)| space::percent(look))?;
        let trend = match space::growth(self.facts, member) {
            Some(growth) => format!(
                " At {} a second, it lasts {} without a compaction.",
                HumanBytes(growth.bytes_a_second as u64),
                span(growth.secs_left)
            ),
            None => String::new(),
        };
        Some(format!("{} % of the quota of {} is used.{trend}", space::percent(look)?, HumanBytes(look.quota_bytes()?)))
    }

    /// A sentence if the hashes of several voters were compared, and agree.
    fn hashes(&self) -> Option<String> {
        let verdicts: Vec<_> = self.facts.voters().filter_map(|member| member.hash.as_ref()).collect();
        let [first @ HashVerdict::Agrees(revision), _, ..] = verdicts[..] else { return None };
        let text = format!("{} voters have the same data at revision {revision}.", verdicts.len());
        verdicts.iter().all(|verdict| *verdict == first).then_some(text)
    }

    /// The form for scripts.
    pub fn json(&self) -> Value {
        let finding = |it: &Finding| {
            let next = layout::next_lines(self.invocation, &it.next);
            json!({ "level": it.level, "kind": it.kind, "members": it.members, "text": it.text, "next": next })
        };
        let (notes, troubles): (Vec<_>, Vec<_>) = self.findings.iter().partition(|it| it.level == Level::Note);
        json!({
            "status": self.status().1,
            "summary": self.summary(),
            "leader": self.facts.leader().map(MemberFacts::name),
            "members": self.facts.members.iter().map(|member| self.member_json(member)).collect::<Value>(),
            "findings": troubles.into_iter().map(finding).collect::<Value>(),
            "notes": notes.into_iter().map(finding).collect::<Value>(),
            "next": layout::next_lines(self.invocation, &self.next()),
        })
    }

    fn member_json(&self, member: &MemberFacts) -> Value {
        let look = member.look();
        let hash = member.hash.as_ref().map(|verdict| match verdict {
            HashVerdict::Agrees(_) => "agrees",
            HashVerdict::Differs(_) => "differs",
            HashVerdict::Unknown(_) => "unknown",
        });
        json!({
            "name": member.name(),
            "id": format!("{:x}", member.listed.id),
            "state": state(member),
            "is_learner": member.listed.is_learner,
            "program": look.map(Look::program),
            "term": look.and_then(Look::term),
            "committed_index": look.map(Look::committed),
            "applied_index": look.map(Look::applied),
            "revision": look.map(Look::revision),
            "size_bytes": look.map(Look::size_bytes),
            "used_bytes": look.map(Look::used_bytes),
            "quota_bytes": look.and_then(Look::quota_bytes),
            "seconds_until_quota": space::growth(self.facts, member).map(|growth| growth.secs_left.round()),
            "sync_seconds": member.sync_secs(),
            "hash": hash,
        })
    }
}

fn state(member: &MemberFacts) -> &'static str {
    match &member.looks {
        Ok([_, look]) if look.leads() => "leader",
        Ok([_, look]) if look.has_stepped_aside() => "disk full",
        Ok([_, look]) if !look.has_leader() => "no leader",
        Ok(_) if member.listed.is_learner => "learner",
        Ok(_) => "follower",
        Err(Absence::Foreign) => "foreign",
        Err(Absence::Healing { is_repair: true }) => "repairing",
        Err(Absence::Healing { is_repair: false }) => "joining",
        Err(Absence::NotStarted | Absence::Silent) if member.has_peer_port => "waits",
        Err(Absence::NotStarted) => "not started",
        Err(Absence::Silent) => "hangs",
        Err(Absence::Unreachable(_)) => "no response",
    }
}

fn row(member: &MemberFacts) -> Vec<String> {
    let look = member.look();
    let figures = [
        look.map(|look| look.program().chars().take(16).collect()),
        look.and_then(Look::term).map(|term| term.to_string()),
        look.map(|look| look.committed().to_string()),
        look.map(|look| HumanBytes(look.size_bytes()).to_string()),
        member.sync_secs().map(|secs| format!("{:.*} ms", usize::from(secs < 0.01), secs * 1000.0)),
    ];
    [member.name(), state(member).to_owned()]
        .into_iter()
        .chain(figures.map(|cell| cell.unwrap_or("-".into())))
        .collect()
}
