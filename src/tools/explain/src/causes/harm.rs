//! Measures the harm, before any cause is looked for: the times without a leader, and those in which requests waited.

use std::collections::BTreeSet;

use super::trouble::{Harm, LAG, Reach, STALL, Stall};
use super::{measured, stalls};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Delay, Kind, Micros, SECOND, joined, shared};

/// A shorter gap does not end a stall.
const GAP: Micros = SECOND / 4;

/// The stalls of all members, in the order of their beginning.
pub fn stalls(logs: &ClusterLogs) -> Vec<Stall> {
    let mut all = Vec::new();
    for (member, own) in logs.members.iter().enumerate() {
        let waits = [Delay::Writes, Delay::Pause].into_iter().flat_map(|kind| measured::spans(logs, member, kind));
        let mut stalls = Vec::from_iter(waits.map(|it| Stall { from: it.from, until: it.until, proof: it.proof }));
        for (proof, event) in logs.lines_of(member).filter(|(_, event)| event.fact.is_long_wait()) {
            let from = event.at - event.fact.value;
            // A change of leader drops the requests that are under way. They time out while later ones are served.
            let next = logs.elections_between(from - SECOND / 2, event.at).last();
            let drops = next.filter(|_| event.fact.value < LAG && event.fact.kind != Kind::LateHeartbeat);
            let is_restarting = own.events[0].at <= from && !own.runs_at(from);
            // A member that measures has logged how long it applied nothing.
            if !is_restarting && (!own.measures || event.fact.value < LAG / 2) {
                stalls.push(Stall { from, until: drops.map_or(event.at, |it| it.at), proof });
            }
        }
        stalls.retain(|stall| stall.from < stall.until);
        stalls.sort_by_key(|stall| stall.from);
        stalls.dedup_by(|next, earlier| {
            let is_same = next.from <= earlier.until + GAP;
            if is_same {
                let is_longer = logs.event(next.proof).fact.value > logs.event(earlier.proof).fact.value;
                earlier.proof = if is_longer { next.proof } else { earlier.proof };
                earlier.until = earlier.until.max(next.until);
            }
            is_same
        });
        all.extend(stalls.into_iter().filter(|stall| stall.until - stall.from >= SECOND / 2));
    }
    all.sort_by_key(|stall| stall.from);
    all
}

/// The harm of the whole cluster, and then that of single members at other times. No interval has a cause yet.
pub fn measure(logs: &ClusterLogs) -> Vec<Harm> {
    let mut times = logs.outages.clone();
    let (mut open, writes) = (Vec::<Stall>::new(), measured::of_all(logs, Delay::Wal));
    for stall in &logs.stalls {
        let leaders = [(stall.from, logs.leader_at(stall.from))].into_iter();
        let later = logs.elections_between(stall.from, stall.until).iter().map(|it| (it.at, Some(it.leader)));
        let terms = Vec::from_iter(leaders.chain(later).chain([(stall.until, None)]));
        // A Quorate leader commits without its own disk, as long as those of the others keep up.
        let slow = writes.iter().filter(|it| it.from < stall.until && stall.from < it.until);
        let is_own = BTreeSet::from_iter(slow.map(|it| it.proof.member)) == BTreeSet::from([stall.proof.member])
            && logs.event(stall.proof).fact.kind != Kind::Delay(Delay::Pause);
        let led = terms.windows(2).filter(|pair| pair[0].1 == Some(stall.proof.member) && !is_own);
        times.extend(led.map(|pair| (pair[0].0, pair[1].0)));
        open.retain(|other| other.until > stall.from);
        open.push(*stall);
        open.sort_by_key(|other| -other.until);
        times.extend(open.get(logs.voters_and_quorum(stall.from).1 - 1).map(|last| (stall.from, last.until)));
    }
    let mut harms = Vec::from_iter(joined(times, GAP).into_iter().map(|times| Harm::new(Reach::Cluster, None, times)));
    harms.iter_mut().for_each(|harm| harm.count(logs));
    // A leadership transfer takes a moment too.
    harms.retain(|harm| harm.elections > 0 || harm.length() >= SECOND / 2 || harm.until == logs.end);
    let own = Vec::from_iter(logs.stalls.iter().filter_map(|stall| {
        let near = harms[harms.partition_point(|harm| harm.until < stall.from)..].iter();
        let near = near.take_while(|harm| harm.from < stall.until);
        let shared: Micros = near.map(|harm| shared((harm.from, harm.until), (stall.from, stall.until))).sum();
        let mut harm = Harm::new(Reach::Member, Some(stall.proof.member), (stall.from, stall.until));
        harm.wait = Some(stall.proof);
        (2 * shared < harm.length()).then_some(harm)
    }));
    [harms, own].concat()
}

impl Harm {
    pub(super) fn new(reach: Reach, member: Option<usize>, (from, until): (Micros, Micros)) -> Self {
        Self { reach, member, from, until, elections: 0, leaderless: 0, wait: None, trouble: 0 }
    }

    /// Sets what the cluster has suffered in this time.
    pub(super) fn count(&mut self, logs: &ClusterLogs) {
        let times = (self.from, self.until);
        let elections = logs.elections_between(self.from, self.until).iter();
        self.elections = elections.filter(|election| !election.is_planned).count();
        let outages = logs.outages[logs.outages.partition_point(|(_, until)| *until < self.from)..].iter();
        self.leaderless = outages.take_while(|(from, _)| *from < self.until).map(|it| shared(*it, times)).sum();
        let waits = stalls::during(logs, times).map(|stall| stall.proof);
        self.wait = waits.max_by_key(|proof| logs.event(*proof).fact.value);
    }

    /// True for a stall that also happens in a healthy cluster on a busy machine.
    pub(super) fn is_slight(&self) -> bool {
        self.length() < STALL && self.elections == 0
    }

    /// Its duration.
    pub fn length(&self) -> Micros {
        self.until - self.from
    }
}
