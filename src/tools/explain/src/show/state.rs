//! Whether the cluster serves at the end of the logs.

use crate::causes::{Cause, Reason, Trouble};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Kind, Micros, SECOND};
use crate::member::Exit;
use crate::words::{list, span};

/// How the cluster is at the end of the logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Up,
    Down,
    Unknown,
}

impl ClusterLogs {
    /// The state, and the sentences that begin every answer.
    pub(super) fn state(&self) -> (State, String) {
        let (state, why) = self.state_and_reason();
        let word = match state {
            State::Up => "the cluster is up.",
            State::Down => "the cluster is DOWN.",
            State::Unknown => "it is not known whether the cluster is up.",
        };
        // Members that were meant to be one cluster may have formed several.
        let others = if self.has_other_clusters { " Some of the logs are from another cluster." } else { "" };
        (state, format!("At the end of the logs {word} {why}{others}"))
    }

    fn state_and_reason(&self) -> (State, String) {
        let voters = || (0..self.members.len()).filter(|&at| self.members[at].votes_at(self.end));
        let names = |members: &[usize]| list(members.iter().map(|&member| self.name(member)));
        let since = |at| if self.time(at).is_empty() { String::new() } else { format!(" since {}", self.time(at)) };
        let (count, quorum) = self.voters_and_quorum(self.end);
        let ended: Vec<usize> = voters().filter(|&member| self.has_ended(member)).collect();
        let downs = || ended.iter().filter_map(|&member| self.members[member].downs.last());
        let how = if downs().all(|down| down.exit == Exit::Stopped) { "stopped" } else { "down" };
        let are = if ended.len() == 1 { "is" } else { "are" };
        let ends = if ended.is_empty() { String::new() } else { format!("{} {are} {how}. ", names(&ended)) };
        if ended.iter().filter(|&&member| self.members[member].next_cluster.is_some()).count() >= quorum {
            return (State::Unknown, "Under its old ID it has no quorum.".to_owned());
        }
        if count < ended.len() + quorum {
            let is_alone = count == 1
                && self.distinct_members().count() == 1
                && !self.elections.iter().any(|election| election.leader == 0);
            return match is_alone {
                true => (State::Unknown, ends + "If it has no peers, so is the cluster."),
                false => (State::Down, ends + "It has no quorum."),
            };
        }
        if let Some((from, _)) = self.open_outage() {
            let has_log =
                |at: &usize| self.members[*at].log_end().is_some_and(|end| end >= from) && !ended.contains(at);
            let witnesses: Vec<usize> = voters().filter(has_log).collect();
            let has_died = |trouble: &Trouble| trouble.cause == Cause::MemberDown && !trouble.is_over;
            let refusing =
                self.troubles.iter().filter(|trouble| has_died(trouble)).flat_map(|trouble| &trouble.members);
            let is_out = |at: &usize| witnesses.contains(at) || ended.contains(at) || refusing.clone().any(|m| m == at);
            let silent = Vec::from_iter(voters().filter(|at| !is_out(at) && self.members[*at].has_log()));
            let others = match silent.is_empty() {
                true => "The logs of the others are missing.".to_owned(),
                false => format!("Nothing has been logged by {} since.", names(&silent)),
            };
            return match count < voters().filter(is_out).count() + quorum {
                true => (State::Down, format!("{ends}It has had no leader{}.", since(from))),
                false if witnesses.is_empty() => (State::Unknown, ends + &others),
                false => {
                    let why = format!("{ends}For {} it is down: no leader{}.", names(&witnesses), since(from));
                    (State::Unknown, format!("{why} {others}"))
                }
            };
        }
        let has_alarm = |trouble: &&Trouble| !trouble.is_over && trouble.is_alarm;
        if let Some(alarm) = self.troubles.iter().rfind(has_alarm) {
            let refusals = self.lines().filter(|(_, event)| matches!(event.fact.kind, Kind::NoSpace | Kind::Diverged));
            let last = refusals.map(|(_, event)| event.until).max().unwrap_or(alarm.from);
            let why = format!("{ends}An alarm has refused writes{}", since(alarm.from));
            if self.end - last < 60 * SECOND {
                return (State::Down, why + ".");
            }
            let ago = span(self.end - last);
            return (State::Unknown, format!("{why}. It is last logged {ago} before the end: see `alarm list`."));
        }
        let is_missed = |at: &usize| {
            let is_unseen = |trouble: &Trouble| {
                !self.members[*at].has_log() && matches!(trouble.cause, Cause::TlsFailure | Cause::UnresolvedName)
            };
            let misses = |trouble: &Trouble| {
                (trouble.is_absence() || is_unseen(trouble)) && !trouble.is_over && trouble.members == [*at]
            };
            !ended.contains(at) && self.troubles.iter().any(misses)
        };
        let missed: Vec<usize> = voters().filter(is_missed).collect();
        let ends = if missed.is_empty() { ends } else { format!("{ends}{} cannot be reached. ", names(&missed)) };
        // A request that was sent before the last repair times out after it.
        let repairs = self.lines().filter(|(_, event)| matches!(event.fact.kind, Kind::Leader | Kind::Reachable));
        let recent = repairs.map(|(_, event)| event.at + 10 * SECOND).fold(self.end - 10 * SECOND, Micros::max);
        let times_out = voters().filter(|at| !ended.contains(at)).flat_map(|at| self.lines_of(at)).any(|(_, event)| {
            event.fact.kind == Kind::TimedOut && event.until >= recent && !event.text.contains("retrying")
        });
        // A stall whose cause is open or goes on may last beyond its last line.
        let stalls = self.troubles.iter().any(|trouble| {
            let is_open = matches!(trouble.cause, Cause::Overload | Cause::Unknown | Cause::SlowDisk);
            trouble.waited > 0
                && trouble.until >= recent
                && (is_open || trouble.cause == Cause::Defragmentation && !trouble.is_over)
        });
        let is_refusal = |it: &Trouble| it.reason == Some(Reason::Authentication) && it.matters() && !it.is_over;
        let refuses = self.troubles.iter().any(is_refusal);
        let has_majority = count >= ended.len() + missed.len() + quorum;
        let runs = |at: &usize| self.members[*at].has_log() && !ended.contains(at);
        match self.leader_at(self.end).filter(|leader| !ended.contains(leader) && !missed.contains(leader)) {
            _ if times_out => (State::Unknown, ends + "Requests time out."),
            _ if refuses => (State::Unknown, ends + "It has lately refused the credentials of clients."),
            _ if stalls => (State::Unknown, ends + "Requests have lately waited."),
            _ if !has_majority || !voters().any(|at| runs(&at)) => (State::Unknown, ends.trim_end().to_owned()),
            Some(leader) => (State::Up, format!("{ends}{} leads.", self.name(leader))),
            None => (State::Unknown, ends + "No line names its present leader."),
        }
    }

    /// True if the log of `member` ends with the end of its process, and no other member has reached it since.
    fn has_ended(&self, member: usize) -> bool {
        let own = &self.members[member];
        own.downs.last().filter(|down| down.until.is_none()).is_some_and(|down| {
            let mut later = self.members.iter().flat_map(|other| other.between(down.from + 5 * SECOND, Micros::MAX));
            !later.any(|(_, event)| (event.fact.kind, event.fact.peer) == (Kind::Reachable, own.id))
        })
    }

    /// The time without a leader that lasts until the end.
    pub(super) fn open_outage(&self) -> Option<(Micros, Micros)> {
        let is_ended = self.members.iter().any(|member| member.logged(Kind::Leader, self.end, self.end));
        self.outages.last().copied().filter(|(_, until)| *until == self.end && !is_ended)
    }
}
