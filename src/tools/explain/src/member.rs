//! A member, with all that its own log says about it.

use crate::event::{Delay, Ending, Event, Id, Kind, Micros, Note, SECOND};

/// A member of the cluster, with or without a log.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// Its id, or 0 if the logs do not show it.
    pub id: Id,
    /// Its name, or else its host, its file or its id.
    pub name: String,
    /// Whether it belongs to the cluster.
    pub standing: Standing,
    /// How far the times in its log were ahead of the others', before they were corrected.
    pub(crate) clock_offset: Micros,
    /// When it was added, if that happened during the logs.
    pub joined: Option<Micros>,
    /// Until when it was a learner.
    pub learner_until: Option<Micros>,
    /// When it was removed. The smallest number stands for a time before the logs.
    pub left: Option<Micros>,
    /// The times in which its process did not run, in order.
    pub downs: Vec<Down>,
    /// Its log, in the order of time.
    pub(crate) events: Vec<Event>,
    /// The times from the first line of each process until it takes part, in order.
    pub(crate) startups: Vec<(Micros, Micros)>,
    /// The times in which a process ended unseen: from its last line until it is known to be gone.
    pub(crate) blind: Vec<(Micros, Micros)>,
    /// The flags that it has logged, in the order of time.
    pub(crate) settings: Vec<Setting>,
    /// True if its log has the steps of Raft. One that was filtered for warnings does not show what the member heard.
    pub(crate) shows_raft: bool,
    /// True if it logs its delays, as Quorate does from 0.5.0 on.
    pub(crate) measures: bool,
    /// The other cluster with which the file of its log goes on.
    pub(crate) next_cluster: Option<Id>,
    pub(crate) lacks_zone: bool,
    pub(crate) is_coarse: bool,
}

/// The value of a flag from one start on. Times are in milliseconds, and a switch is 0 or 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    pub at: Micros,
    pub flag: &'static str,
    pub value: u64,
    /// The index of its line.
    pub event: usize,
}

/// How a log relates to the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// It is a member's.
    #[default]
    Member,
    /// It is from another cluster that has talked to this one.
    Foreign,
    /// It is that of a second process with a member's id.
    Clone,
    /// It has the lines of a shared file that do not show which member wrote them.
    Mixed,
}

/// A time in which a member's process did not run.
#[derive(Clone, Copy, Debug)]
pub struct Down {
    /// When it ended.
    pub from: Micros,
    /// When the next one began.
    pub until: Option<Micros>,
    /// How it ended.
    pub exit: Exit,
    /// The line that shows the end.
    pub proof: Proof,
    /// The first line of the next process.
    pub back: Option<Proof>,
}

/// How a process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It was asked to.
    Stopped,
    /// It has logged an error, or the system has.
    Failed(Ending),
    /// Without a word.
    Vanished,
}

/// A line in the log of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Proof {
    /// The index of the member.
    pub member: usize,
    pub(crate) event: usize,
}

impl Member {
    /// True if its own log is there.
    pub fn has_log(&self) -> bool {
        !self.events.is_empty()
    }

    /// The program and the version with which it was last started.
    pub fn program(&self) -> Option<&str> {
        self.program_at(Micros::MAX)
    }

    pub(crate) fn program_at(&self, at: Micros) -> Option<&str> {
        let mut notes = self.between(Micros::MIN, at).rev().flat_map(|(_, event)| &event.fact.notes);
        notes.find_map(|note| if let Note::Program(program) = note { Some(program.as_str()) } else { None })
    }

    /// True if it counts for the majority at this time.
    pub(crate) fn votes_at(&self, at: Micros) -> bool {
        let is_past = |time: Option<Micros>| time.is_none_or(|time| time <= at);
        let has_left = self.left.is_some_and(|left| left <= at);
        self.standing == Standing::Member && is_past(self.joined) && is_past(self.learner_until) && !has_left
    }

    /// True if its log does not show its id, and never treats `id` as that of a peer.
    pub(crate) fn may_have_id(&self, id: Id) -> bool {
        let is_listing = |kind| matches!(kind, Kind::About | Kind::Added | Kind::Promoted | Kind::Removed);
        (self.id, self.standing) == (0, Standing::Member)
            && self.events.iter().all(|event| event.fact.peer != id || is_listing(event.fact.kind))
    }

    /// True if only its id is known, and one of the logs without an id among `members` may be its own.
    pub(crate) fn may_be_among(&self, members: &[Member]) -> bool {
        !self.has_log() && self.id != 0 && self.left.is_none() && members.iter().any(|other| other.may_have_id(self.id))
    }

    pub(crate) fn notes(&self) -> impl Iterator<Item = &Note> {
        self.events.iter().flat_map(|event| &event.fact.notes)
    }

    /// Sets `settings`, `shows_raft` and `measures`.
    pub(crate) fn survey(&mut self) {
        for (event, line) in self.events.iter().enumerate() {
            self.shows_raft |= matches!(line.fact.kind, Kind::Became(_)) || line.fact.kind.is_from_peer();
            self.measures |= matches!(line.fact.kind, Kind::Delay(delay) if delay != Delay::RoundTrip);
            self.settings.extend(line.fact.notes.iter().filter_map(|note| match *note {
                Note::Setting(flag, value) => Some(Setting { at: line.at, flag, value, event }),
                _ => None,
            }));
        }
        // Earlier releases do not log this flag.
        self.measures |= self.setting("fast-failover", Micros::MAX).is_some();
    }

    /// The value of `flag` at this time.
    pub(crate) fn setting(&self, flag: &str, at: Micros) -> Option<Setting> {
        self.settings[..self.settings.partition_point(|set| set.at <= at)].iter().rfind(|set| set.flag == flag).copied()
    }

    pub(crate) fn clusters(&self) -> impl Iterator<Item = Id> {
        self.notes().filter_map(|note| if let Note::Cluster(id @ 1..) = note { Some(*id) } else { None })
    }

    /// The events that begin in this time, with their indexes.
    pub(crate) fn between(&self, from: Micros, until: Micros) -> impl DoubleEndedIterator<Item = (usize, &Event)> {
        let first = self.events.partition_point(|event| event.at < from);
        let end = self.events.partition_point(|event| event.at <= until);
        (first..end).map(|index| (index, &self.events[index]))
    }

    /// True if it has logged a line of this kind in this time.
    pub(crate) fn logged(&self, kind: Kind, from: Micros, until: Micros) -> bool {
        self.between(from, until).any(|(_, event)| event.fact.kind == kind)
    }

    /// True if it has logged a message from `peer` in this time.
    pub(crate) fn heard(&self, peer: &Member, from: Micros, until: Micros) -> bool {
        self.between(from, until).any(|(_, event)| event.fact.kind.is_from_peer() && event.fact.peer == peer.id)
    }

    /// The time in which it was down that covers `at`, if each is taken to be longer by `before` and `after`.
    pub(crate) fn down_near(&self, at: Micros, before: Micros, after: Micros) -> Option<&Down> {
        let last = self.downs[..self.downs.partition_point(|down| down.from - before <= at)].last()?;
        last.until.is_none_or(|until| at <= until + after).then_some(last)
    }

    /// True if its log has begun by this time, and its process runs and has had a moment to connect.
    pub(crate) fn runs_at(&self, at: Micros) -> bool {
        let startup = self.startups[..self.startups.partition_point(|(from, _)| *from <= at)].last();
        let is_starting = startup.is_some_and(|(_, until)| at <= until + 2 * SECOND);
        self.events.first().is_some_and(|first| first.at <= at)
            && !is_starting
            && self.down_near(at, SECOND, 2 * SECOND).is_none()
    }

    /// The time of its last line.
    pub(crate) fn log_end(&self) -> Option<Micros> {
        self.events.iter().rev().take(64).map(|event| event.until).max()
    }
}
