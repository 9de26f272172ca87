//! Checks `look` and `decide` in every state that three members, an archive and a second cluster can reach with a few mishaps.
//!
//! `world` has the state and Raft's part, and `mishaps` what goes wrong. `process` shows a member only what it could see, `view`
//! turns that into real settings, records, lineages and responses, and the product's own functions do the rest.
//!
//! - **In every state:** no member has replaced the last copy of a write, bootstrapped an empty cluster in the place of one with
//!   data, or joined another cluster. If two sides serve and reach each other, then one look of each serving member ends that.
//!   No member can do better, because a partition may have healed just now.
//! - **Once the members have nothing left to do:** the cluster serves, or the advice in the log output brings it back.
//!
//! A member looks and acts in one step, and knows its whole lineage. Races, converted directories and the comparison of promises
//! are left to the simulator's volumes runs.
//!
//! The search is a plain depth-first one. `stateright` would turn on serde's feature `rc` in every build of the workspace.

mod mishaps;
mod process;
mod tables;
mod view;
mod world;

use mishaps::{Event, obey};
use quorate_reconciler::decide::{
    Action, Activity, Disk, Facts, Fault, Peer, PeerResponse, Phase, Reason, Survivor, Told, WayOut, decide,
};
use quorate_runtime::bug;
use tables::{Table, key};
use view::{Decider, Product};
use world::{Host, Mode, OWN_FLAGS, Process, Roles, Volume, World, each};

/// No recovery takes as many rounds, in each of which every host and Raft make a step.
const ROUNDS_MAX: usize = 20;

/// The mode, whether there is an archive, and the roles.
type Setting = (Mode, bool, Roles);

const VOTERS: &[Setting] = &[
    (Mode::Plain, true, Roles::Voters),
    (Mode::AutoJoin, false, Roles::Voters),
    (Mode::AutoJoin, true, Roles::Voters),
    (Mode::Desired, true, Roles::Voters),
];

/// etcd would bootstrap beside any archive.
const LEARNERS_AND_ETCD: &[Setting] = &[
    (Mode::AutoJoin, false, Roles::Learners),
    (Mode::Desired, true, Roles::Learners),
    (Mode::Plain, true, Roles::Standby),
    (Mode::Desired, true, Roles::Standby),
    (Mode::Plain, false, Roles::Etcd(0b100)),
    (Mode::Plain, false, Roles::Etcd(0b110)),
];

#[derive(Clone, Copy, Debug)]
struct Scope {
    mishaps_max: u8,
    /// Mishaps begin and end at any moment, and not only when the members have nothing left to do.
    interrupts: bool,
    /// Also a crash in a forced start, a removed flag, a lost record, and a member that is replaced by hand.
    with_rare: bool,
}

const DEEP: Scope = Scope { mishaps_max: 3, interrupts: false, with_rare: false };
const WIDE: Scope = Scope { mishaps_max: 2, interrupts: true, with_rare: true };

struct Search {
    product: Product,
    scope: Scope,
    /// True for the states on `path`.
    seen: Table<bool>,
    played: Table<()>,
    path: Vec<Event>,
}

impl Search {
    /// The number of states, or the first broken promise with the way to it.
    fn run(decider: Decider, settings: &[Setting], scope: Scope) -> Result<usize, String> {
        let (seen, played, path) = Default::default();
        let mut search = Self { product: Product::new(decider), scope, seen, played, path };
        for &(mode, has_archive, roles) in settings {
            let visited = search.visit(&World::new(mode, has_archive, roles));
            visited.map_err(|why| {
                format!("{why}\n{mode:?}, {roles:?}, archive: {has_archive}, after {:?}", search.path)
            })?;
        }
        Ok(search.seen.len())
    }

    fn visit(&mut self, world: &World) -> Result<(), String> {
        let key = key(world);
        match self.seen.get(&key) {
            Some(true) => return Err(format!("the members never come to rest: {world:?}")),
            Some(false) => return Ok(()),
            None => self.seen.insert(key, true),
        };
        let is_settled = !self.follow(world, Event::steps())?;
        self.has_one_lineage(world, is_settled)?;
        if is_settled && world.serving() == 0 {
            self.has_a_way_out(world)?;
        }
        if is_settled || self.scope.interrupts {
            self.follow(world, Event::ends_of_mishaps(world))?;
            if world.mishaps < self.scope.mishaps_max {
                self.follow(world, Event::mishaps(world, self.scope.with_rare))?;
            }
        }
        self.seen.insert(key, false);
        Ok(())
    }

    /// Visits the states after `events`. False if none of them changes anything.
    fn follow(&mut self, world: &World, events: impl IntoIterator<Item = Event>) -> Result<bool, String> {
        let (mut has_changed, mut next) = (false, *world);
        for event in events {
            self.path.push(event);
            event.happen(&mut next, &self.product)?;
            if next != *world {
                has_changed = true;
                self.visit(&next)?;
                next = *world;
            }
            self.path.pop();
        }
        Ok(has_changed)
    }

    fn has_one_lineage(&self, world: &World, is_settled: bool) -> Result<(), String> {
        if !world.is_split(is_settled) {
            return Ok(());
        }
        let mut after = *world;
        each(world.serving()).try_for_each(|host| process::step(&mut after, host, &self.product))?;
        if after.is_split(is_settled) {
            Err(format!("two lineages serve, and reach each other: {world:?}"))
        } else {
            Ok(())
        }
    }

    /// Each member's advice must help if the others are lost for good, as it says. If they are not, one member's advice must.
    fn has_a_way_out(&mut self, world: &World) -> Result<(), String> {
        let advises = |host: &usize| world.hosts[*host].process != Process::Down && !world.hosts[*host].is_etcd;
        let advice =
            each(world.own_hosts()).filter(advises).map(|host| (host, process::way_out_of(world, host, &self.product)));
        let advice = Vec::from_iter(advice);
        for &(host, way) in &advice {
            let mut left = World { late: Default::default(), given_up: 0, ..*world };
            for other in each(world.own_hosts() & !(1 << host)) {
                left.hosts[other] = Host::new(Volume::default(), Process::Down, OWN_FLAGS);
            }
            if self.played.insert(key(&left), ()).is_none() && self.play(left, host, way)?.0.serving() == 0 {
                return Err(format!("the advice does not help the last member: {way:?} in {left:?}"));
            }
        }
        // A restore is the last resort, and begins with the end of all other members.
        let mut is_restore_advised = true;
        for &(host, way) in advice.iter().filter(|(_, way)| *way != WayOut::Restore) {
            match self.play(*world, host, way)? {
                (_, WayOut::Restore) => {}
                (after, _) if after.serving() != 0 => return Ok(()),
                _ => is_restore_advised = false,
            }
        }
        match is_restore_advised || world.has_misled_etcd() {
            true => Ok(()),
            false => Err(format!("the advice does not help the cluster: {world:?}")),
        }
    }

    /// Obeys `host`, and does so again if its advice changes, as it may when the files are opened. Also returns the last advice.
    fn play(&self, world: World, host: usize, way: WayOut) -> Result<(World, WayOut), String> {
        let after = self.settle(obey(world, host, way))?;
        let next = process::way_out_of(&after, host, &self.product);
        let has_given_way = |world: &World| !world.hosts[host].volume.record.yielded_to.is_empty();
        match after.serving() == 0 && (next != way || (has_given_way(&after) && !has_given_way(&world))) {
            true => Ok((self.settle(obey(after, host, next))?, next)),
            false => Ok((after, way)),
        }
    }

    fn settle(&self, mut world: World) -> Result<World, String> {
        for _ in 0..ROUNDS_MAX {
            let before = world;
            for event in Event::steps() {
                event.happen(&mut world, &self.product)?;
            }
            self.has_one_lineage(&world, world == before)?;
            if world == before {
                return Ok(world);
            }
        }
        Err(format!("the members never come to rest after the advice: {world:?}"))
    }
}

fn check(settings: &[Setting], scope: Scope) {
    let states = Search::run(decide, settings, scope).unwrap_or_else(|why| panic!("{why}"));
    // Past the test harness, which keeps the output of a test that passes.
    let line = format!("the model check has visited {states} states in {scope:?}\n");
    std::io::Write::write_all(&mut std::io::stdout(), line.as_bytes()).unwrap();
}

#[test]
fn every_state_keeps_the_last_copy_has_one_lineage_and_has_a_way_out() {
    check(VOTERS, DEEP);
}

#[test]
fn so_does_every_state_after_mishaps_in_the_middle_of_a_recovery() {
    check(VOTERS, Scope { with_rare: false, ..WIDE });
}

#[test]
fn so_does_every_state_with_learners_etcd_or_rare_mishaps() {
    check(&[VOTERS, LEARNERS_AND_ETCD].concat(), Scope { interrupts: false, ..WIDE });
}

#[test]
#[ignore = "takes minutes"]
fn so_does_every_state_with_learners_etcd_or_rare_mishaps_in_depth() {
    for setting in VOTERS.iter().chain(LEARNERS_AND_ETCD) {
        check(&[*setting], WIDE);
        check(&[*setting], Scope { with_rare: true, ..DEEP });
    }
}

/// Expects the promise `broken` to break, and tries few mishaps first.
fn assert_fails(decider: Decider, mode: Mode, broken: &str) {
    let settings = Vec::from_iter(VOTERS.iter().copied().filter(|setting| setting.0 == mode));
    let why = (1..=3).find_map(|mishaps_max| Search::run(decider, &settings, Scope { mishaps_max, ..DEEP }).err());
    assert!(why.as_ref().is_some_and(|why| why.contains(broken)), "expected {broken:?}: {why:?}");
}

/// The seeded bug makes `look` say that any peer contains this member's data.
#[test]
fn a_wrong_fact_in_look_fails() {
    if bug::ARE_BUILT_IN {
        bug::switch_to(Some("replaced-without-a-proof"));
        assert_fails(decide, Mode::AutoJoin, "the second cluster");
        bug::switch_to(None);
    }
}

#[test]
fn other_wrong_facts_about_peers_fail() {
    fn wrongly(facts: &Facts<'_>, change: fn(&mut Told)) -> Action {
        let Some(mut peers) = facts.peers.map(<[_]>::to_vec) else { return decide(facts) };
        for peer in &mut peers {
            if let PeerResponse::Member(told) = &mut peer.response {
                change(told);
            }
        }
        decide(&Facts { peers: Some(&peers), ..*facts })
    }
    assert_fails(|facts| wrongly(facts, |told| told.conflicts = false), Mode::Plain, "the advice does not help");
    assert_fails(|facts| wrongly(facts, |told| told.is_meant = true), Mode::AutoJoin, "the second cluster");
}

/// Each decision in which release 0.4.0 differed, put back alone.
#[test]
fn the_decisions_of_release_0_4_fail() {
    let old: [(Decider, Mode, &str); 6] = [
        (forces_whatever_responds, Mode::Plain, "two lineages serve"),
        (continues_beside_a_waiting_quorum, Mode::Desired, "the last copy"),
        (serves_from_a_clone_of_a_silent_member, Mode::Plain, "the second cluster"),
        (joins_any_caller, Mode::AutoJoin, "the second cluster"),
        (bootstraps_after_it_has_served, Mode::AutoJoin, "an empty cluster"),
        (keeps_its_verdict_to_rejoin, Mode::Desired, "the advice does not help"),
    ];
    for (decider, mode, broken) in old {
        assert_fails(decider, mode, broken);
    }
}

fn forces_whatever_responds(facts: &Facts<'_>) -> Action {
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
        if matches!(peer.response, PeerResponse::Member(told) if matches!(told.activity, Activity::Waits { .. })) {
            peer.response = PeerResponse::Silent;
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

fn is_empty(peer: &Peer) -> bool {
    !peer.is_in_flags || matches!(peer.response, PeerResponse::Empty { .. })
}

/// A member that had noted its replacement ignored `continueFrom`.
fn keeps_its_verdict_to_rejoin(facts: &Facts<'_>) -> Action {
    let mut facts = *facts;
    if matches!(facts.disk, Disk::Member(files) if files.fault == Some(Fault::Log)) {
        facts.asked.survivor = facts.asked.survivor.filter(|named| *named != Survivor::This);
    }
    decide(&facts)
}
