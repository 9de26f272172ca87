//! The analysis as a list of short sentences, each with its time.

use std::collections::{BTreeMap, BTreeSet};

use crate::causes::Cause;
use crate::cluster_logs::ClusterLogs;
use crate::event::{Act, Ending, Kind, Micros, Note, SECOND, Start, Step};
use crate::member::{Exit, Standing};
use crate::words::list;

/// One row of the story.
pub struct Row {
    pub at: Micros,
    pub text: String,
    /// True if an operator, or a job of theirs, has asked for it.
    is_act: bool,
}

/// An act that is older than this when a trouble begins is not named with it.
const ACT_REACH: Micros = 120 * SECOND;

impl ClusterLogs {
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
        for election in &self.elections {
            let text = format!("{} leads in term {}", self.name(election.leader), election.term);
            add_line(election.at, election.proof.event, text);
        }
        let mut starts = BTreeMap::<_, Vec<_>>::new();
        for (at, member) in self.members.iter().enumerate().filter(|(_, member)| member.standing == Standing::Member) {
            let name = &member.name;
            for down in &member.downs {
                let how = match down.exit {
                    Exit::Stopped if self.event(down.proof).fact.kind == Kind::Healing(Step::Again) => {
                        "restarts to repair itself"
                    }
                    Exit::Stopped => "is stopped",
                    Exit::Vanished | Exit::Failed(Ending::Killed | Ending::OutOfMemory) => "is gone",
                    Exit::Failed(Ending::Removed) if member.left.is_none() => "exits as if it had been removed",
                    Exit::Failed(Ending::Removed) => "exits: it was removed",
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
        // The rows above have the ends of processes, and the timeline of harm has what is unexplained.
        for trouble in self.troubles.iter().filter(|trouble| trouble.matters() && !trouble.is_open()) {
            if !trouble.members.iter().any(|&member| self.members[member].down_near(trouble.from, 0, 0).is_some()) {
                add(trouble.from.max(self.begin), format!("first sign of {}", self.title(trouble)));
                if trouble.is_over && trouble.from < trouble.until {
                    add(trouble.until, format!("last sign of {}", self.title(trouble)));
                }
            }
        }
        in_order.sort_by_key(|(event, _)| *event);
        rows.splice(..0, in_order.into_iter().map(|(_, row)| row));
        rows.retain(|row| row.at >= self.begin);
        rows.sort_by_key(|row| row.at);
        rows.dedup_by(|next, earlier| next.text == earlier.text && next.at - earlier.at < SECOND);
        rows
    }
}
