//! A member's process: it gets its view of the world, asks the product, and does what that says.

use quorate_member::inner::Finding;
use quorate_reconciler::decide::{Action, Archive, Reason, WayOut};
use quorate_reconciler::record::{Continued, Record};

use crate::view::{Decision, Local, Product, View};
use crate::world::{Crash, Data, Entry, HOSTS, Log, Mode, OWN_FLAGS, Process, Volume, World, each, set_of};

fn local(world: &World, address: usize, side: u8) -> Local {
    let host = world.hosts[address];
    let mode = if world.mode == Mode::Desired && host.flags != OWN_FLAGS { Mode::AutoJoin } else { world.mode };
    let leader = world.running(address).and_then(|own| match host.process {
        _ if side != 0 => each(side & !own.learners).next().and_then(|leader| world.running(leader)).map(|its| its.id),
        // A learner believes in its last leader for ever.
        Process::Running { is_ready: true, .. } if own.is_learner() => {
            each(own.voters()).next().map(|at| own.members[at])
        }
        _ => None,
    });
    Local { address, host, mode, wish: world.wish_of(address), leader, is_current: side != 0 }
}

fn responds(world: &World, caller: usize, host: usize) -> bool {
    matches!(world.hosts[host].process, Process::Waiting(_) | Process::Running { .. }) && world.reaches(caller, host)
}

fn view(world: &World, host: usize) -> View {
    let (sides, this) = (world.sides(), &world.hosts[host]);
    let is_called_by_id = |caller| this.volume.data.is_some_and(|own| world.calls(caller, host) == Some(own.id));
    let is_refused = |caller: usize| {
        let conflicts = |(own, its): (&Data, &Data)| own.log.conflicts(&its.log) && !world.hosts[caller].is_etcd;
        is_called_by_id(caller) && world.running(host).zip(world.running(caller)).is_some_and(conflicts)
    };
    let callers = match this.process {
        Process::Running { .. } => set_of(is_refused),
        Process::Waiting(_) => set_of(|caller| world.calls(caller, host).is_some()),
        Process::Starting | Process::Down => 0,
    };
    View {
        local: local(world, host, sides[host]),
        reached: std::array::from_fn(|at| {
            (at != host && responds(world, host, at)).then(|| local(world, at, sides[at]))
        }),
        callers,
        is_called_by_id: each(callers).any(is_called_by_id),
        archive: match world.archive {
            Some(_) if this.flags == OWN_FLAGS && world.mode == Mode::Desired && host == 0 => Archive::Restorable,
            Some(_) if this.flags == OWN_FLAGS => Archive::Owned,
            _ => Archive::Empty,
        },
    }
}

pub fn way_out_of(world: &World, host: usize, product: &Product) -> WayOut {
    product.decide(&view(world, host)).way_out
}

/// One decision of `host`, carried out. The error is a broken promise.
pub fn step(world: &mut World, host: usize, product: &Product) -> Result<(), String> {
    let (this, before) = (world.hosts[host], world.copies());
    match this.process {
        Process::Down => return Ok(()),
        _ if this.is_etcd => step_of_etcd(world, host)?,
        process => {
            if process == Process::Starting {
                prepare(world, host, product);
            }
            let decision = product.decide(&view(world, host));
            if let Some((url, lineage)) =
                decision.yields_to.clone().filter(|(url, _)| !this.volume.record.yielded_to.contains_key(url))
            {
                world.hosts[host].volume.note(|record| _ = record.yielded_to.insert(url, lineage));
            }
            match process {
                Process::Running { .. } if decision.action == Action::Serve => {}
                Process::Running { .. } => world.hosts[host].restart(),
                _ => act(world, host, &decision)?,
            }
        }
    }
    let is_in_the_first = |its: &Data| {
        let listed = set_of(|at| its.members[at] != 0);
        its.has_membership() && listed.count_ones() > 1 && listed & world.own_hosts() != 0
    };
    if this.flags != OWN_FLAGS && world.running(host).is_some_and(is_in_the_first) {
        return Err("a member of the second cluster runs in the first".to_owned());
    }
    match before & !world.copies() & !world.given_up {
        0 => Ok(()),
        _ => Err("a member has replaced the last copy of a write".to_owned()),
    }
}

/// etcd goes by its flags, and stops when any peer says that it was removed.
fn step_of_etcd(world: &mut World, host: usize) -> Result<(), String> {
    let this = world.hosts[host];
    let action = match this.volume.data {
        Some(_) if world.running(host).is_some() => {
            if world.is_told_of_removal(host) {
                world.remove(host);
            }
            return Ok(());
        }
        Some(_) if this.volume.is_whole() => Action::Serve,
        Some(_) => return Ok(()),
        None if this.is_added => Action::JoinAsAdded,
        None => Action::BootstrapAsListed,
    };
    act(world, host, &Decision { action, way_out: WayOut::Restore, yields_to: None, first_volumes: Vec::new() })
}

/// What a start does to the record before its first decision.
fn prepare(world: &mut World, host: usize, product: &Product) {
    if world.hosts[host].volume.record.is_lost {
        let this = product.load(&local(world, host, 0));
        let (members, is_empty) = (this.volume.members.as_ref().map(Vec::len), this.volume.files.is_none());
        world.hosts[host]
            .volume
            .note(|record| _ = record.make_up(this.own().config, this.own().desired, members, is_empty));
    }
    let Volume { data, record } = world.hosts[host].volume;
    if record.has_used_flag && product.load(&local(world, host, 0)).own().renews_flag() {
        world.hosts[host].volume.note(|record| record.has_used_flag = false);
    }
    if data.is_none() && record.volume.is_none() && world.mode != Mode::Plain {
        // The lowest number that no bootstrap has used, so that equal states stay equal.
        let volumes = || world.hosts.iter().map(|host| &host.volume).chain(world.late.iter().flatten());
        let number =
            (host as u64 + 1..).step_by(HOSTS).find(|it| volumes().all(|of| !of.record.first_volumes.contains(it)));
        world.hosts[host].volume.note(|record| record.volume = number);
    }
}

fn act(world: &mut World, host: usize, decision: &Decision) -> Result<(), String> {
    let (this, token) = (world.hosts[host], world.wish_of(host).map(|(_, token)| token.to_string()));
    let (mut volume, own, flags) = (this.volume, this.volume.data.unwrap_or_default(), this.flags);
    let peers = set_of(|peer| world.calls(peer, host).is_some() && world.hosts[peer].flags == flags);
    let its = |peer: usize| *world.running(peer).expect("it runs");
    let begin = |record: &mut Record| {
        record.first_volumes.clone_from(&decision.first_volumes);
        record.continued = Continued { tokens: Vec::from_iter(token.clone()), forced: Vec::new() };
    };
    let next = match &decision.action {
        Action::Wait(reason) => Err(Process::Waiting(*reason)),
        Action::Stop(_) => Err(Process::Starting),
        Action::Serve if own.is_half_forced => Err(Process::Starting),
        Action::Serve => Ok(own),
        Action::JoinAsAdded => {
            let listing = each(peers).map(its).find(|its| its.unstarted & 1 << host != 0);
            listing
                .map(|its| Data { id: its.members[host], log: Log::default(), writes: 0, ..its })
                .ok_or(Process::Starting)
        }
        // etcd's check: "has already been bootstrapped".
        Action::BootstrapAsListed if each(peers).any(|peer| its(peer).log != Log::default()) => Err(Process::Starting),
        Action::BootstrapAsListed | Action::Bootstrap => {
            let has_invited = |peer: &usize| {
                volume.record.volume.is_some_and(|it| world.hosts[*peer].volume.record.first_volumes.contains(&it))
            };
            // Otherwise empty volumes look like a first start, which is a known limit.
            let is_noticeable = world.archive.is_some() || (volume.record.has_vanished && world.mode != Mode::Plain);
            let first = match (0..HOSTS).filter(has_invited).find_map(|peer| world.running(peer)) {
                Some(its) => its.log.entries().first().copied(),
                None if flags == OWN_FLAGS && is_noticeable && world.serving() == 0 => {
                    return Err("an empty cluster is bootstrapped in the place of one with data".to_owned());
                }
                None => (decision.action == Action::Bootstrap).then(|| world.entry(Entry::Begin, host)),
            };
            volume.note(begin);
            Ok(Data::first(first.into_iter().fold(Log::default(), Log::then), host, flags, flags))
        }
        Action::Restore => {
            let (id, (_, writes)) = (world.entry(Entry::Begin, host), world.archive.expect("it is restorable"));
            world.archive = Some((Log::default().then(id), writes));
            volume.note(begin);
            Ok(alone(host, Data { log: Log::default().then(id), writes, id, flags, ..Data::default() }))
        }
        Action::Force => {
            let token = token.clone().filter(|_| !this.has_force_flag || volume.record.has_used_flag);
            if token.is_some() && !has_quorum_at_hand(world, host) {
                world.given_up |= world.copies() & !own.writes;
            }
            volume.note(|record| record.forces = token);
            let is_alone = own.members.iter().all(|id| [0, own.id].contains(id));
            let log = if is_alone { own.log } else { own.log.then(world.entry(Entry::Force, host)) };
            let forced = alone(host, Data { log, flags, is_half_forced: false, ..own });
            match world.crash.take() {
                None => Ok(forced),
                Some(crash) => {
                    volume.data = Some(if crash == Crash::BeforeTheRecord {
                        forced
                    } else {
                        Data { is_half_forced: true, ..own }
                    });
                    Err(Process::Down)
                }
            }
        }
        Action::Repair => {
            let sides = world.sides();
            let gives = |peer: usize| {
                sides[peer] != 0 && world.calls(peer, host) == Some(own.id) && its(peer).log.contains(&own.log)
            };
            (0..HOSTS)
                .any(gives)
                .then_some(Data { is_damaged: false, ..own })
                .ok_or(Process::Waiting(Reason::NoCluster))
        }
        Action::Join(via) => {
            let is_removed = matches!(volume.record.finding, Some((Finding::Removal, _)));
            let (may_return, sides) = (!is_removed || local(world, host, 0).mode == Mode::Desired, world.sides());
            let accepts = |peer: &usize| sides[*peer] != 0 && (may_return || world.calls(*peer, host).is_some());
            via.iter().copied().find(accepts).ok_or(Process::Waiting(Reason::NoCluster)).map(|peer| {
                let accepted = world.add_member(peer, host, true);
                let continued = world.hosts[peer].volume.record.continued.clone();
                volume.note(|record| (record.first_volumes, record.continued) = (Vec::new(), continued));
                accepted
            })
        }
        action @ (Action::AskPeers | Action::AskArchive) => panic!("{action:?} twice"),
    };
    let has_forced = decision.action == Action::Force;
    if let Ok(data) = next {
        volume.data = Some(data);
        volume.note(|record| record.begin_to_run(this.has_force_flag, has_forced));
    }
    let process = next.err().unwrap_or(Process::Running { is_ready: false, has_forced });
    (world.hosts[host].volume, world.hosts[host].process) = (volume, process);
    Ok(())
}

fn alone(host: usize, data: Data) -> Data {
    Data { members: std::array::from_fn(|at| if at == host { data.id } else { 0 }), learners: 0, unstarted: 0, ..data }
}

/// True if enough voters with whole files respond to `host`, and have no other reason to wait.
fn has_quorum_at_hand(world: &World, host: usize) -> bool {
    let Volume { data: Some(own), record } = world.hosts[host].volume else { return false };
    let votes = |peer: &usize| {
        let (volume, process) = (world.hosts[*peer].volume, world.hosts[*peer].process);
        let is_own = volume.data.is_some_and(|its| its.id == own.members[*peer] && !its.log.conflicts(&own.log));
        let is_free =
            volume.record.yielded_to.is_empty() && !matches!(process, Process::Waiting(why) if !why.would_vote());
        responds(world, host, *peer)
            && volume.is_whole()
            && is_own
            && is_free
            && volume.record.continued.forced == record.continued.forced
    };
    2 * each(own.voters()).filter(votes).count() > each(own.voters()).count()
}
