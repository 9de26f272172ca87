//! Everything that the logs tell, and the steps that work it out.

use crate::causes::{self, Harm, Incident, Stall, Trouble, Verdict};
use crate::event::{Calendar, Event, Failure, Id, Kind, Micros, Note, SECOND};
use crate::leaders::{self, Election};
use crate::member::{Down, Exit, Member, Proof, Standing};
use crate::read::heap::Heap;
use crate::read::{Error, LogFile, Reader};
use crate::window::Window;
use crate::{clocks, clones, identity, lives, order};

/// What happened to one cluster. Members are named by their index in [`ClusterLogs::members`].
#[derive(Clone, Debug)]
pub struct ClusterLogs {
    /// The files that were read.
    pub files: Vec<LogFile>,
    /// The id of the cluster, if a line has it.
    pub cluster: Option<Id>,
    /// The members, in the order of their names.
    pub members: Vec<Member>,
    /// The time of the first line.
    pub begin: Micros,
    /// The time of the last line.
    pub end: Micros,
    /// The election timeout in the logs, or else the default.
    pub election_timeout: Micros,
    /// The elections that were won, in order.
    pub elections: Vec<Election>,
    /// The times without a leader, in order.
    pub outages: Vec<(Micros, Micros)>,
    /// The measured harm, in the order of its beginning.
    pub harms: Vec<Harm>,
    /// All that went wrong, in the order of its beginning.
    pub troubles: Vec<Trouble>,
    /// The incidents, the newest first.
    pub incidents: Vec<Incident>,
    /// Which of the troubles are to blame.
    pub verdict: Verdict,
    /// The times in which requests waited, in the order of their beginning.
    pub(crate) stalls: Vec<Stall>,
    pub(crate) calendar: Calendar,
    pub(crate) has_other_clusters: bool,
    /// A sentence about the settings in which the members differ.
    pub(crate) differences: Option<String>,
    /// Sentences about the clocks and the files.
    pub(crate) remarks: Vec<String>,
    /// What the logs cannot show.
    pub(crate) doubts: Vec<String>,
    /// The number of voters that the cluster must have beyond those in `members`.
    unseen: isize,
}

impl Reader<'_> {
    /// Works out what happened to the cluster with this id, or to the one with the most logs.
    ///
    /// # Errors
    /// The logs have no line of a member, or none of that cluster or of that time.
    pub fn explain(self, cluster: Option<Id>) -> Result<ClusterLogs, Error> {
        let (heap, files) = self.finish()?;
        ClusterLogs::of(heap, files, cluster)
    }
}

impl ClusterLogs {
    fn of(mut heap: Heap, files: Vec<LogFile>, wanted: Option<Id>) -> Result<Self, Error> {
        let (mut remarks, mut doubts) = (Vec::new(), Vec::new());
        let calendar = order::complete_dates(&mut heap.streams);
        let mut members = identity::members(heap.streams, &files);
        let (cluster, has_other_clusters) = identity::keep_one_cluster(&mut members, wanted, &mut doubts)?;
        let set_back: Vec<_> =
            members.iter_mut().map(|member| order::put_in_order(member, &files, &mut remarks)).collect();
        if calendar != Calendar::NoTimes {
            clocks::align(&mut members, &set_back, &mut remarks, &mut doubts);
        }
        if heap.has_holes {
            doubts.push("All that happened in the middle: there were too many elections and starts to keep. Give --since and --until with dates.".to_owned());
        }
        let since = cut_to(heap.window, calendar, &mut members)?;
        clones::split_off(&mut members);
        members.iter_mut().for_each(Member::survey);
        lives::find_changes(&mut members);
        lives::find_downs(&mut members);
        let events =
            || members.iter().filter(|member| member.standing != Standing::Foreign).flat_map(|member| &member.events);
        let mut logs = Self {
            begin: events().map(|event| event.at).min().unwrap_or(0),
            end: events().map(|event| event.until).max().unwrap_or(0),
            unseen: unseen(&members),
            files,
            cluster,
            has_other_clusters,
            members,
            calendar,
            differences: None,
            remarks,
            doubts,
            election_timeout: SECOND,
            elections: Vec::new(),
            outages: Vec::new(),
            stalls: Vec::new(),
            harms: Vec::new(),
            troubles: Vec::new(),
            incidents: Vec::new(),
            verdict: Verdict::default(),
        };
        if let Some(millis) = logs.setting("election-timeout") {
            logs.election_timeout = millis.clamp(1, 50_000) as Micros * 1000;
        }
        logs.elections = leaders::elections(&logs);
        causes::find(&mut logs, since);
        Ok(logs)
    }

    /// The value of a flag at the last start that logged it. Times are in milliseconds, and a switch is 0 or 1.
    pub fn setting(&self, flag: &str) -> Option<u64> {
        let set = self.members.iter().filter_map(|member| member.setting(flag, Micros::MAX));
        set.max_by_key(|set| (set.at, set.value)).map(|set| set.value)
    }

    /// The election timeout of one member at this time.
    pub(crate) fn timeout_of(&self, member: usize, at: Micros) -> Micros {
        let own = self.members[member].setting("election-timeout", at);
        own.map_or(self.election_timeout, |set| set.value.clamp(1, 50_000) as Micros * 1000)
    }

    /// The longest of the election timeouts with which the members were last started.
    pub(crate) fn longest_timeout(&self) -> Micros {
        (0..self.members.len()).map(|at| self.timeout_of(at, Micros::MAX)).fold(self.election_timeout, Micros::max)
    }

    /// The number of voters at this time, and how many of them are a majority.
    pub fn voters_and_quorum(&self, at: Micros) -> (usize, usize) {
        let known = self.members.iter().filter(|member| member.votes_at(at)).count();
        let voters = known.saturating_add_signed(self.unseen).max(1);
        (voters, voters / 2 + 1)
    }

    /// The time without a leader, in all.
    pub fn leaderless(&self) -> Micros {
        self.outages.iter().map(|(from, until)| until - from).sum()
    }

    /// If nobody saw the members end before the outage that is first seen at `from`: when it began at the earliest.
    pub fn earliest(&self, from: Micros) -> Option<Micros> {
        let near = self.members.iter().filter_map(|member| {
            let next = member.blind.get(member.blind.partition_point(|(_, gone)| *gone < from - 30 * SECOND))?;
            // An election since then has ended the outage that this end began.
            let elected = self.elections.get(self.elections.partition_point(|election| election.at <= next.1));
            (next.0 < from && elected.is_none_or(|election| election.at >= from)).then_some(next.0)
        });
        let (voters, quorum) = self.voters_and_quorum(from);
        let logs = self.members.iter().filter(|member| member.has_log()).count();
        near.clone().max().filter(|last| near.count() >= logs.min(voters - quorum + 1) && from - last > SECOND)
    }

    /// True if a process ended, and no peer saw its connections close: its machine was gone too.
    pub fn was_silent(&self, down: &Down) -> bool {
        let is_silence = |kind| matches!(kind, Kind::Delay(_) | Kind::LostLeader | Kind::Unreachable(Failure::Silent));
        down.exit == Exit::Vanished && is_silence(self.event(down.proof).fact.kind)
    }

    /// The elections after `from`, and up to `until`.
    pub fn elections_between(&self, from: Micros, until: Micros) -> &[Election] {
        let after = |at: Micros| self.elections.partition_point(|election| election.at <= at);
        &self.elections[after(from.min(until))..after(until)]
    }

    /// The member that led at this time, as far as the logs show it.
    pub fn leader_at(&self, at: Micros) -> Option<usize> {
        match self.elections.partition_point(|election| election.at <= at) {
            0 => self.elections.first()?.previous,
            after => Some(self.elections[after - 1].leader),
        }
    }

    /// The members without those ids that may belong to one of the logs.
    pub(crate) fn distinct_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.may_be_among(&self.members))
    }

    pub(crate) fn event(&self, proof: Proof) -> &Event {
        &self.members[proof.member].events[proof.event]
    }

    pub(crate) fn index_of(&self, id: Id) -> Option<usize> {
        self.members.iter().position(|member| member.id == id && id != 0)
    }

    pub(crate) fn name(&self, member: usize) -> &str {
        &self.members[member].name
    }

    /// The events of one member.
    pub(crate) fn lines_of(&self, member: usize) -> impl DoubleEndedIterator<Item = (Proof, &Event)> {
        self.members[member].events.iter().enumerate().map(move |(event, line)| (Proof { member, event }, line))
    }

    /// The events of one member that begin in this time.
    pub(crate) fn lines_between(
        &self,
        member: usize,
        from: Micros,
        until: Micros,
    ) -> impl DoubleEndedIterator<Item = (Proof, &Event)> {
        self.members[member].between(from, until).map(move |(event, line)| (Proof { member, event }, line))
    }

    /// The campaigns of one member. There are none in logs without times, where they cannot be matched with other lines.
    pub(crate) fn campaigns(&self, member: usize) -> impl Iterator<Item = (Proof, &Event)> {
        self.lines_of(member).filter(|(_, it)| it.fact.kind == Kind::Campaign && self.calendar != Calendar::NoTimes)
    }

    /// The events of all members, one member after the other.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (Proof, &Event)> {
        (0..self.members.len()).flat_map(|member| self.lines_of(member))
    }
}

/// Drops the events after `window`, and returns its beginning.
fn cut_to(window: Window, calendar: Calendar, members: &mut [Member]) -> Result<Micros, Error> {
    if window.since.is_none() && window.until.is_none() {
        return Ok(Micros::MIN);
    }
    if calendar == Calendar::NoTimes {
        return Err(Error::NoLog(
            "these lines have no times, so --since and --until cannot choose among them".to_owned(),
        ));
    }
    let end = members.iter().filter_map(Member::log_end).max().unwrap_or(0);
    let (since, until) = window.times(calendar, end);
    if until < since {
        return Err(Error::NoLog("--until lies before --since".to_owned()));
    }
    for member in members.iter_mut() {
        member.events.retain(|event| event.at <= until);
        member.events.iter_mut().for_each(|event| event.until = event.until.min(until));
    }
    if members.iter().filter_map(Member::log_end).all(|end| end < since) {
        return Err(Error::NoLog("no line lies in the time of --since and --until, which are read as UTC".to_owned()));
    }
    Ok(since)
}

/// How many voters are missing in `members`. It is negative if a log without an id may be that of a known member.
fn unseen(members: &[Member]) -> isize {
    let unsure = members.iter().filter(|member| member.may_be_among(members)).count() as isize;
    let members: Vec<_> = members.iter().filter(|member| member.standing == Standing::Member).collect();
    let count = |which: fn(&Member) -> bool| members.iter().filter(|member| which(member)).count() as isize;
    let (nameless, unlogged) = (count(|member| member.id == 0), count(|member| !member.has_log()));
    let twice = (nameless - 1).clamp(0, unlogged).max(unsure.min(nameless));
    let events = || members.iter().flat_map(|member| &member.events);
    let is_listed =
        events().any(|event| event.fact.notes.iter().any(|note| matches!(note, Note::Peer(_) | Note::Url(..))));
    // A member alone wins its first campaign.
    let has_peers = members.len() > 1
        || events().any(|event| matches!(event.fact.kind, Kind::LostLeader | Kind::NoLeader))
        || events().filter(|event| event.fact.kind == Kind::Campaign).count()
            > events().filter(|event| event.fact.kind == Kind::Leader).count() + 1;
    let least = if has_peers && !is_listed { 3 } else { 1 };
    (least - members.len() as isize).max(-twice)
}
