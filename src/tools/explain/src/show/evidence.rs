//! What the logs say, whether it is understood or not: the commonest warnings, and the last lines of each process.

use std::collections::BTreeMap;

use crate::cluster_logs::ClusterLogs;
use crate::event::{Event, Kind, Micros, SECOND};
use crate::member::{Down, Exit, Proof};
use crate::words::{list, shape};

/// So many lines are shown of each end of a process.
const LAST_LINES: usize = 3;

/// Warnings about the same peer that differ only in numbers and in what they quote.
pub struct Common {
    pub count: u64,
    pub members: Vec<usize>,
    /// The last of them.
    pub example: Proof,
}

/// The end of a process, and the ends of the same member that were like it.
pub struct End {
    pub member: usize,
    pub at: Micros,
    pub times: usize,
    pub lines: Vec<Proof>,
}

impl ClusterLogs {
    /// The warnings and errors, the commonest first.
    pub(super) fn commonest(&self) -> Vec<Common> {
        let mut all = BTreeMap::<_, Common>::new();
        let ids = Vec::from_iter(self.members.iter().filter(|member| member.id != 0).map(|it| format!("{:x}", it.id)));
        for (proof, event) in
            self.lines().filter(|(_, event)| event.fact.kind.is_warning() && event.until >= self.begin)
        {
            let new = || Common { count: 0, members: Vec::new(), example: proof };
            // A warning that is not understood has its peer only in its text.
            let named = ids.iter().position(|id| event.fact.kind == Kind::Warning && event.text.contains(id));
            let common = all.entry((event.fact.kind, shape(&event.text), event.fact.peer, named)).or_insert_with(new);
            common.count += u64::from(event.count);
            common.members.extend((!common.members.contains(&proof.member)).then_some(proof.member));
            common.example = if event.at >= self.event(common.example).at { proof } else { common.example };
        }
        // The error of an end is among its last lines.
        let is_shown =
            |common: &Common| common.count == 1 && matches!(self.event(common.example).fact.kind, Kind::Ended(_));
        let mut all = Vec::from_iter(all.into_values().filter(|common| !is_shown(common)));
        all.sort_by_key(|common| u64::MAX - common.count);
        all
    }

    pub(super) fn common_line(&self, common: &Common) -> String {
        let names = list(common.members.iter().map(|&member| self.name(member)));
        format!("{}x {names}: {}", common.count, self.event(common.example).text)
    }

    /// The ends of processes: first those that were not asked for, and of these the newest.
    pub(super) fn ends(&self) -> Vec<End> {
        let mut all = BTreeMap::<_, (bool, End)>::new();
        for (member, own) in self.members.iter().enumerate() {
            for down in own.downs.iter().rev().filter(|down| down.until.is_none_or(|until| until >= self.begin)) {
                let text = if down.exit == Exit::Vanished { "" } else { &self.event(down.proof).text };
                let end = || End { member, at: down.from, times: 0, lines: self.last_lines(member, down) };
                all.entry((member, shape(text))).or_insert_with(|| (down.exit == Exit::Stopped, end())).1.times += 1;
            }
        }
        let mut all = Vec::from_iter(all.into_values().filter(|(_, end)| !end.lines.is_empty()));
        all.sort_by_key(|(is_asked_for, end)| (*is_asked_for, -end.at));
        all.into_iter().map(|(_, end)| end).collect()
    }

    fn last_lines(&self, member: usize, down: &Down) -> Vec<Proof> {
        let events = &self.members[member].events;
        let end = match (down.exit, down.back) {
            // The next process writes a few lines before the one that shows its start.
            (Exit::Vanished, Some(back)) => {
                let is_old = |at: &usize| {
                    !events[*at].fact.kind.is_plain() || events[back.event].at - events[*at].at > 2 * SECOND
                };
                (0..back.event).rfind(is_old).map_or(0, |last| last + 1)
            }
            (Exit::Vanished, None) => events.len(),
            _ => down.proof.event + 1,
        };
        let own = (end.saturating_sub(64)..end).rev().take_while(|&at| events[at].fact.kind != Kind::Hole);
        let mut lines: Vec<usize> = own.filter(|&at| !events[at].text.is_empty()).collect();
        let is_proof = |at: usize| at + 1 == end && down.exit != Exit::Vanished;
        lines.sort_by_key(|&at| (is_proof(at), time_shown(&events[at]), events[at].line));
        lines[lines.len().saturating_sub(LAST_LINES)..].iter().map(|&event| Proof { member, event }).collect()
    }

    pub(super) fn end_heading(&self, end: &End) -> String {
        let times = if end.times > 1 { format!(" (the last of {} such exits)", end.times) } else { String::new() };
        format!("The last lines of {} before it exited{times}:", self.name(end.member))
    }

    /// A line with its place and its time.
    pub(super) fn quoted(&self, proof: Proof) -> String {
        let event = self.event(proof);
        format!("{} {} {}", self.place(proof), self.time(time_shown(event)), event.text)
    }
}

/// Of lines without a meaning the last is kept, and of any other series the first.
fn time_shown(event: &Event) -> Micros {
    if event.fact.kind == Kind::Alive { event.until } else { event.at }
}
