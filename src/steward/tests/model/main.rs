//! Checks `decide` in every state that three members, an archive and a second cluster can reach with up to three mishaps.
//!
//! `world` has the state and Raft's part, `process` a member's steps, and `mishaps` what goes wrong. A member looks and acts
//! in one step, and no member is a learner: races and learners are left to the simulator's volumes runs.
//!
//! The search is a plain depth-first one. `stateright` would turn on serde's feature `rc` in every build of the workspace.

mod mishaps;
mod process;
mod world;

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use mishaps::Event;
use process::Decider;
use quorate_steward::decide::{Action, Activity, Answer, Disk, Facts, Fault, Phase, Reason, Survivor, WayOut, decide};
use world::{Mode, Process, World};

/// No recovery takes as many rounds, in each of which every host and Raft make a step.
const ROUNDS_MAX: usize = 20;

const SETTINGS: [(Mode, bool); 4] =
    [(Mode::Plain, true), (Mode::AutoJoin, false), (Mode::AutoJoin, true), (Mode::Desired, true)];

struct Search {
    decider: Decider,
    mishaps_max: u8,
    /// Mishaps begin and end at any moment, and not only when the members have nothing left to do.
    interrupts: bool,
    seen: BTreeSet<u64>,
    path: Vec<Event>,
}

impl Search {
    /// The number of states, or the first broken promise with the way to it.
    fn run(decider: Decider, mishaps_max: u8, interrupts: bool) -> Result<usize, String> {
        let mut search = Self { decider, mishaps_max, interrupts, seen: BTreeSet::new(), path: Vec::new() };
        for (mode, has_archive) in SETTINGS {
            let visited = search.visit(&World::new(mode, has_archive));
            visited.map_err(|why| format!("{why}\n{mode:?}, archive: {has_archive}, after {:?}", search.path))?;
        }
        Ok(search.seen.len())
    }

    fn visit(&mut self, world: &World) -> Result<(), String> {
        let mut hasher = DefaultHasher::new();
        world.hash(&mut hasher);
        if !self.seen.insert(hasher.finish()) {
            return Ok(());
        }
        let is_settled = !self.follow(world, Event::steps())?;
        if is_settled {
            self.judge(world)?;
        }
        if is_settled || self.interrupts {
            self.follow(world, Event::ends_of_mishaps(world))?;
            if world.mishaps < self.mishaps_max {
                self.follow(world, Event::mishaps(world))?;
            }
        }
        Ok(())
    }

    /// Visits the states after `events`. False if none of them changes anything.
    fn follow(&mut self, world: &World, events: impl IntoIterator<Item = Event>) -> Result<bool, String> {
        let mut has_changed = false;
        for event in events {
            self.path.push(event);
            let next = event.after(world, self.decider)?;
            if next != *world {
                has_changed = true;
                self.visit(&next)?;
            }
            self.path.pop();
        }
        Ok(has_changed)
    }

    /// What must hold once the members have nothing left to do.
    fn judge(&self, world: &World) -> Result<(), String> {
        world.has_one_history()?;
        let alive = Vec::from_iter(world.own_hosts().filter(|host| world.hosts[*host].process != Process::Down));
        if alive.is_empty() || world.is_served() {
            return Ok(());
        }
        for &host in &alive {
            let mut obeyed = *world;
            match process::way_out_of(world, host) {
                // That is the advice only where nothing is left to go on from.
                WayOut::Restore if alive.iter().all(|host| process::way_out_of(world, *host) == WayOut::Restore) => {
                    return Ok(());
                }
                WayOut::Restore => continue,
                WayOut::ContinueFrom => obeyed.name_survivor(host),
                WayOut::Force => obeyed.force_only(host),
            }
            let settled = self.settle(obeyed)?;
            settled.has_one_history()?;
            if settled.is_served() {
                return Ok(());
            }
        }
        Err(format!("the cluster does not serve, and no command in its log helps: {world:?}"))
    }

    fn settle(&self, mut world: World) -> Result<World, String> {
        for _ in 0..ROUNDS_MAX {
            let before = world;
            for event in Event::steps() {
                world = event.after(&world, self.decider)?;
            }
            if world == before {
                return Ok(world);
            }
        }
        Err("the members never come to rest".to_owned())
    }
}

fn check(mishaps_max: u8, interrupts: bool) {
    let states = Search::run(decide, mishaps_max, interrupts).unwrap_or_else(|why| panic!("{why}"));
    // Past the test harness, which keeps the output of a test that passes.
    let line = format!("the model check of `decide` has visited {states} states with up to {mishaps_max} mishaps\n");
    std::io::Write::write_all(&mut std::io::stdout(), line.as_bytes()).unwrap();
}

#[test]
fn every_state_keeps_the_last_copy_has_one_history_and_has_a_way_out() {
    check(3, false);
}

#[test]
fn so_does_every_state_after_mishaps_in_the_middle_of_a_recovery() {
    check(2, true);
}

/// Each decision in which release 0.4.0 differed, put back alone.
#[test]
fn the_decisions_of_release_0_4_fail() {
    let old: [(Decider, &str); 6] = [
        (forces_whatever_answers, "two histories serve"),
        (continues_beside_a_waiting_quorum, "the last copy"),
        (serves_from_a_clone_of_a_silent_member, "the second cluster"),
        (joins_any_caller, "the second cluster"),
        (bootstraps_after_it_has_served, "an empty cluster"),
        (keeps_its_verdict_to_rejoin, "no command in its log helps"),
    ];
    for (decider, broken) in old {
        let why = Search::run(decider, 3, false).expect_err(broken);
        assert!(why.contains(broken), "expected {broken:?}: {why}");
    }
}

fn forces_whatever_answers(facts: &Facts<'_>) -> Action {
    match (facts.phase, facts.disk) {
        (Phase::Starting { .. }, Disk::Member(_)) if facts.asked.forces => Action::Force,
        (Phase::Running { .. }, _) if !facts.asked.has_desired => Action::Serve,
        _ => decide(facts),
    }
}

/// The other members waited for the survivor without saying that they had data.
fn continues_beside_a_waiting_quorum(facts: &Facts<'_>) -> Action {
    let Some(mut peers) = facts.peers.map(<[_]>::to_vec) else { return decide(facts) };
    for peer in peers.iter_mut().filter(|_| facts.asked.survivor.is_some()) {
        if matches!(peer.answer, Answer::Member(told) if matches!(told.activity, Activity::Waits { .. })) {
            peer.answer = Answer::Silent;
        }
    }
    decide(&Facts { peers: Some(&peers), ..*facts })
}

fn serves_from_a_clone_of_a_silent_member(facts: &Facts<'_>) -> Action {
    match decide(facts) {
        Action::Wait(Reason::Clone) if !facts.asked.auto_join && !facts.asked.forces => Action::Serve,
        action => action,
    }
}

fn joins_any_caller(facts: &Facts<'_>) -> Action {
    match decide(facts) {
        Action::Wait(Reason::Stranger(caller)) => Action::Join(vec![caller]),
        action => action,
    }
}

fn bootstraps_after_it_has_served(facts: &Facts<'_>) -> Action {
    match decide(facts) {
        Action::Wait(Reason::Vanished) if facts.peers.iter().copied().flatten().all(is_empty) => Action::Bootstrap,
        action => action,
    }
}

fn is_empty(peer: &quorate_steward::decide::Peer) -> bool {
    !peer.is_in_flags || matches!(peer.answer, Answer::Empty { .. })
}

/// A member that had noted its replacement ignored `continueFrom`.
fn keeps_its_verdict_to_rejoin(facts: &Facts<'_>) -> Action {
    let mut facts = *facts;
    if matches!(facts.disk, Disk::Member(files) if files.fault == Some(Fault::Log)) {
        facts.asked.survivor = facts.asked.survivor.filter(|named| *named != Survivor::This);
    }
    decide(&facts)
}
