//! The night as a list of short sentences, each with its time.

use std::collections::{BTreeMap, BTreeSet};

use crate::causes::{Cause, Reason};
use crate::event::{Act, Ending, Kind, Micros, Note, SECOND, Start, Step};
use crate::member::{Exit, Standing};
use crate::night::Night;
use crate::words::{list, span};

/// One row of the story.
pub struct Row {
    pub at: Micros,
    pub text: String,
    /// True if an operator, or a job of theirs, has asked for it.
    is_act: bool,
}

/// An act that is older than this when a trouble begins is not named with it.
const ACT_REACH: Micros = 120 * SECOND;

impl Night {
    /// The last acts of operators before the likely cause began.
    pub(super) fn acts_before(&self) -> Vec<Row> {
        let Some(cause) = self.cause() else { return Vec::new() };
        let mut acts = self.story();
        // A busy member always logs some slow requests, so their first one says less than their worst.
        let worst =
            cause.proofs.iter().map(|proof| self.event(*proof).at).max().filter(|_| cause.cause == Cause::Overload);
        acts.retain(|row| {
            row.is_act && (cause.from - ACT_REACH..=worst.unwrap_or(cause.from + 2 * SECOND)).contains(&row.at)
        });
        acts.split_off(acts.len().saturating_sub(3))
    }

    /// The acts of operators, apart from stops.
    fn acts(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        let mut add = |at: Micros, text: String| rows.push(Row { at, text, is_act: true });
        for election in self.elections.iter().filter(|election| election.is_planned) {
            let is_asked = self.members.iter().any(|own| own.logged(Kind::Transfer, election.at - SECOND, election.at));
            if is_asked && election.previous.is_some_and(|previous| self.members[previous].runs_at(election.at)) {
                add(election.at - 1, format!("the leadership is transferred to {}", self.name(election.leader)));
            }
        }
        for member in self.members.iter().filter(|member| member.standing == Standing::Member) {
            let name = &member.name;
            let role = if member.learner_until.is_some() { " as a learner" } else { "" };
            let changes = [
                (member.joined, format!("{name} is added{role}")),
                (member.learner_until, format!("{name} becomes a voter")),
                (member.left, format!("{name} is removed")),
            ];
            for (at, text) in changes {
                at.filter(|at| *at <= self.end).into_iter().for_each(|at| add(at, text.clone()));
            }
            let mut before = BTreeMap::new();
            for event in &member.events {
                let changed = Vec::from_iter(event.fact.notes.iter().filter_map(|note| {
                    let (key, now) = match note {
                        Note::Program(program) => ("", program.clone()),
                        Note::Setting(flag, value) => (*flag, format!("--{flag}={value}")),
                        _ => return None,
                    };
                    before.insert(key, now.clone()).is_some_and(|old| old != now).then_some(now)
                }));
                if !changed.is_empty() {
                    add(event.at, format!("{name} is changed to {}", list(changed)));
                }
                match event.fact.kind {
                    Kind::Act(Act::Defragmenting) => add(event.at, format!("{name} is defragmented")),
                    Kind::Act(Act::Compacted) => add(event.at - event.fact.value, format!("{name} compacts")),
                    Kind::Act(Act::Backup) => add(event.at, format!("a snapshot is saved from {name}")),
                    // A member that starts applies old entries again.
                    _ if !member.runs_at(event.at) => {}
                    Kind::Act(Act::AuthEnabled) => add(event.at, "authentication is enabled".to_owned()),
                    Kind::Act(Act::AuthDisabled) => add(event.at, "authentication is disabled".to_owned()),
                    Kind::Act(Act::AuthChanged) => add(event.at, "a password or a permission is changed".to_owned()),
                    Kind::Act(Act::PeerUrl) if let Some(peer) = self.index_of(event.fact.peer) => {
                        add(event.at, format!("the peer URL of {} is updated", self.name(peer)));
                    }
                    _ => {}
                }
            }
        }
        rows
    }

    /// All rows, in the order of time.
    pub(super) fn story(&self) -> Vec<Row> {
        let mut rows = self.acts();
        // A log may have only whole seconds. Its elections, ends and starts then keep the order of their lines.
        let mut in_order = Vec::new();
        let mut add_line = |at: Micros, event: usize, text: String| {
            in_order.push((event, Row { at, is_act: text.ends_with(" is stopped"), text }));
        };
        let mut add = |at: Micros, text: String| rows.push(Row { at, text, is_act: false });
        let mut previous = Micros::MIN;
        for election in &self.elections {
            let outage = self.outages[..self.outages.partition_point(|(from, _)| *from < election.at)].last();
            // Outages that touch are joined, although a leader was elected between them.
            let outage = outage.map(|&(from, until)| (from.max(previous), until));
            previous = election.at;
            let outage = outage.filter(|(from, until)| *until >= election.at && election.at - from >= SECOND / 10);
            let after = outage.map_or(String::new(), |(from, _)| {
                let least = if from <= self.begin || self.earliest(from).is_some() { "at least " } else { "" };
                format!(", after {least}{} without a leader", span(election.at - from))
            });
            add_line(
                election.at,
                election.proof.event,
                format!("{} leads in term {}{after}", self.name(election.leader), election.term),
            );
        }
        let mut starts = BTreeMap::<_, Vec<_>>::new();
        for (at, member) in self.members.iter().enumerate().filter(|(_, member)| member.standing == Standing::Member) {
            let name = &member.name;
            for down in &member.downs {
                let how = match down.exit {
                    Exit::Stopped if self.event(down.proof).fact.kind == Kind::Mending(Step::Again) => {
                        "restarts to repair itself"
                    }
                    Exit::Stopped => "is stopped",
                    Exit::Vanished if member.blind.binary_search_by_key(&down.from, |(_, gone)| *gone).is_ok() => {
                        "has exited by now"
                    }
                    Exit::Vanished => "is gone",
                    Exit::Failed(Ending::Removed) if member.left.is_none() => "exits as if it had been removed",
                    Exit::Failed(Ending::Removed) => "exits: it was removed",
                    Exit::Failed(Ending::Killed) if self.event(down.proof).text.contains("code=exited") => {
                        "exits with an error"
                    }
                    Exit::Failed(Ending::OutOfMemory) if self.event(down.proof).text.contains("cannot allocate") => {
                        "exits with an error"
                    }
                    Exit::Failed(Ending::Killed | Ending::OutOfMemory) => "is killed",
                    Exit::Failed(_) => "exits with an error",
                };
                // A start that fails may log nothing but its error.
                let failed = self.event(down.proof).at;
                if matches!(down.exit, Exit::Failed(_)) && failed - down.from > SECOND {
                    add_line(down.from, 0, format!("{name} is stopped"));
                }
                let event = if down.proof.member == at { down.proof.event } else { 0 };
                add_line(if down.exit == Exit::Vanished { down.from } else { failed }, event, format!("{name} {how}"));
            }
            for (proof, event) in self.lines_of(at) {
                match event.fact.kind {
                    Kind::Started(start) => starts.entry(start).or_default().push((event.at, name, proof.event)),
                    Kind::SnapshotReceived => add(event.at, format!("{name} catches up by a snapshot")),
                    Kind::SnapshotSent
                        if let Some(peer) =
                            self.index_of(event.fact.peer).filter(|&peer| !self.members[peer].has_log()) =>
                    {
                        add(event.at, format!("{name} sends a snapshot to {}", self.name(peer)));
                    }
                    Kind::QuorumLost => add(event.at, format!("{name} steps down: it has lost its quorum")),
                    _ => {}
                }
            }
        }
        for (start, mut all) in starts {
            all.sort();
            for together in all.chunk_by(|one, next| next.0 - one.0 < SECOND && one.1 != next.1) {
                let verb = if together.len() == 1 { "starts" } else { "start" };
                let how = match start {
                    Start::Empty => " with no data",
                    Start::Again => "",
                    Start::Forced => " with --force-new-cluster",
                };
                add_line(
                    together[0].0,
                    together[0].2,
                    format!("{} {verb}{how}", list(together.iter().map(|(_, name, _)| name).collect::<BTreeSet<_>>())),
                );
            }
        }
        let told = self.troubles.iter().filter(|trouble| trouble.matters() || trouble.is_absence());
        for trouble in told.clone() {
            let names = list(trouble.members.iter().map(|&member| self.name(member)));
            let (begin, end) = match trouble.cause {
                _ if trouble.reason == Some(Reason::Authentication) => {
                    ("credentials are refused".to_owned(), String::new())
                }
                Cause::FrozenMember if trouble.members.len() > 1 => {
                    (format!("{names} are frozen"), format!("{names} run again"))
                }
                Cause::FrozenMember => (format!("{names} is frozen"), format!("{names} runs again")),
                Cause::MemberDown | Cause::MemberUnreachable
                    if !self.members[trouble.members[0]].has_log() || trouble.matters() =>
                {
                    (format!("{names} cannot be reached"), format!("{names} is back"))
                }
                Cause::Partition => {
                    (format!("the network is partitioned at {names}"), "the links work again".to_owned())
                }
                Cause::OneWayLink => {
                    let links =
                        trouble.links.iter().map(|&(from, to)| format!("{} -> {}", self.name(from), self.name(to)));
                    (format!("messages are lost: {}", list(links)), "the links work again".to_owned())
                }
                Cause::SlowDisk => (format!("the disk of {names} is slow"), format!("the last slow fsync of {names}")),
                Cause::DiskFull if !trouble.is_alarm => (format!("the disk of {names} is full"), String::new()),
                Cause::QuotaFull | Cause::DiskFull => {
                    ("no space: writes are refused".to_owned(), "the alarm is disarmed".to_owned())
                }
                Cause::LostMajority => ("the quorum is lost".to_owned(), String::new()),
                Cause::Defragmentation => (String::new(), format!("the defragmentation of {names} ends")),
                Cause::Overload => (format!("requests are slow on {names}"), String::new()),
                Cause::ForeignCluster
                | Cause::ClockDrift
                | Cause::TlsFailure
                | Cause::UnresolvedName
                | Cause::FileLimit
                | Cause::BlockedStart
                | Cause::LargeReads
                | Cause::SlowNetwork
                | Cause::UnequalSettings
                | Cause::TwoLeaders
                | Cause::LostWrites => {
                    if told.clone().any(|other| other.cause == trouble.cause && other.from < trouble.from) {
                        continue;
                    }
                    (format!("first sign of {}", trouble.cause.title()), String::new())
                }
                _ => continue,
            };
            if trouble.cause == Cause::DiskFull
                && self.members[trouble.members[0]].down_near(trouble.from, 0, 0).is_some()
            {
                continue;
            }
            add(trouble.from.max(self.begin), begin);
            if trouble.is_over && !end.is_empty() {
                add(trouble.until, end);
            }
        }
        in_order.sort_by_key(|(event, _)| *event);
        rows.splice(..0, in_order.into_iter().map(|(_, row)| row));
        rows.retain(|row| row.at >= self.begin && !row.text.is_empty());
        rows.sort_by_key(|row| row.at);
        rows.dedup_by(|next, earlier| next.text == earlier.text && next.at - earlier.at < SECOND);
        rows
    }
}
