//! A member's process: it gathers the facts as `look` does, asks the decider, and does what that says.

use quorate_steward::decide::{
    Action, Activity, Answer, Archive, Asked, Cluster, Disk, Facts, Fault, Files, Peer, Phase, Reason, Resident, Seat,
    Survivor, Told, WayOut, way_out,
};

use crate::world::{Data, Entry, HOSTS, Log, Mode, OWN_FLAGS, Process, Volume, World};

pub type Decider = fn(&Facts<'_>) -> Action;

/// The ID that a bootstrap with these `flags` gives to `address`.
fn first_id(flags: u8, address: usize) -> u8 {
    address as u8 + 1 + (flags & !OWN_FLAGS)
}

fn mode_of(world: &World, host: usize) -> Mode {
    if world.mode == Mode::Desired && world.hosts[host].flags != OWN_FLAGS { Mode::AutoJoin } else { world.mode }
}

fn wish_of(world: &World, host: usize) -> Option<(usize, u8)> {
    world.survivor.filter(|_| world.hosts[host].flags == OWN_FLAGS)
}

fn asked(world: &World, host: usize) -> Asked {
    let (mode, data) = (mode_of(world, host), world.hosts[host].volume.data().copied().unwrap_or_default());
    let wish = wish_of(world, host).filter(|(_, token)| data.used & token == 0);
    Asked {
        auto_join: mode != Mode::Plain,
        auto_repair: true,
        may_bootstrap: true,
        has_desired: mode == Mode::Desired,
        forces: world.hosts[host].has_force_flag && !data.has_used_flag,
        survivor: wish.map(|(named, _)| if named == host { Survivor::This } else { Survivor::Other }),
    }
}

/// The data that `host` shows to `asker`.
fn shown(world: &World, asker: usize, host: usize) -> Option<&Volume> {
    let answers = matches!(world.hosts[host].process, Process::Waiting(_) | Process::Running { .. });
    (answers && world.reaches(asker, host)).then_some(&world.hosts[host].volume)
}

fn calls(world: &World, caller: usize, host: usize) -> bool {
    caller != host
        && world.reaches(caller, host)
        && world.running(caller).is_some_and(|its| ![0, its.id].contains(&its.members[host]))
}

fn files(world: &World, host: usize, own: &Data) -> Files {
    let home = own.members.iter().position(|id| *id == own.id);
    let at_own_address = match home.and_then(|home| shown(world, host, home)?.data()) {
        _ if home == Some(host) => Resident::This,
        Some(its) if its.id == own.id => Resident::Original,
        _ => Resident::Unknown,
    };
    let voters = own.voters();
    let cluster =
        Cluster { voters, seat: Seat::Voter, is_listed_elsewhere: voters > 1 && home != Some(host), at_own_address };
    let opens = !matches!(own.fault, Some(Fault::Database { .. }));
    Files {
        fault: own.fault,
        cluster: opens.then_some(cluster),
        has_yielded: own.yielded_to.is_some(),
        ..Files::default()
    }
}

fn peer(world: &World, host: usize, address: usize) -> Peer {
    let (this, own) = (&world.hosts[host], world.hosts[host].volume.data().copied().unwrap_or_default());
    let is_in_flags = address != host && this.flags & 1 << address != 0;
    let seat = if ![0, own.id].contains(&own.members[address]) { Seat::Voter } else { Seat::Outside };
    let yielded_to = own.yielded_to.filter(|(to, _)| *to == address);
    let is_known = is_in_flags || seat == Seat::Voter || yielded_to.is_some() || calls(world, address, host);
    let token = wish_of(world, host).map_or(0, |(_, token)| token);
    let answer = match shown(world, host, address).filter(|_| is_known && address != host) {
        None => Answer::Silent,
        Some(Volume::Empty { has_vanished, .. }) => {
            let would = !has_vanished || mode_of(world, address) == Mode::Desired;
            Answer::Empty { would_bootstrap: would && world.hosts[address].flags == this.flags }
        }
        Some(Volume::Member(its)) => {
            let activity = match world.hosts[address].process {
                Process::Waiting(reason) if reason.would_vote() && its.fault.is_none() => {
                    Activity::Waits { forces: asked(world, address).forces }
                }
                Process::Running { .. } if world.serves_with(address) != 0 => Activity::Serves,
                Process::Running { .. } => Activity::Runs,
                _ => Activity::Stuck,
            };
            let is_parent =
                seat == Seat::Outside && own.log.ancestor(1).is_some_and(|id| its.log.ancestor(0) == Some(id));
            let is_listed = |other: usize| other != host && this.flags & 1 << other != 0 && its.members[other] != 0;
            Answer::Member(Told {
                activity,
                has_that_seat: its.id == own.members[address],
                conflicts: own.log.conflicts(its.log) || (is_parent && activity == Activity::Serves),
                is_related: own.log.is_related(its.log),
                has_this_in_flags: world.hosts[address].flags == this.flags,
                is_smaller: its.voters() < own.voters(),
                contains: its.log.contains(own.log),
                lacks_data: false,
                lists_id: its.id != own.id
                    && its.members[host] == if own.id == 0 { first_id(this.flags, host) } else { own.id },
                lists_address: its.members[host] != 0,
                // The second cluster has other names.
                is_meant: world.hosts[address].flags == this.flags && (is_in_flags || (0..HOSTS).any(is_listed)),
                knows_volume: matches!(this.volume, Volume::Empty { invited: Some(log), .. } if its.log.contains(log)),
                knows_token: its.used & token != 0,
                has_left: its.forced & !own.forced != 0,
                supersedes: its.forced & token != 0 && own.used & token == 0,
            })
        }
    };
    Peer {
        is_in_flags,
        seat,
        is_survivor: wish_of(world, host).is_some_and(|(named, _)| named == address),
        was_in_the_way: yielded_to.is_some_and(|(_, log)| log != own.log),
        was_related: yielded_to.is_some_and(|(_, log)| log.is_related(own.log)),
        answer,
    }
}

fn facts(world: &World, host: usize) -> Facts<'static> {
    let disk = match &world.hosts[host].volume {
        Volume::Empty { has_vanished, .. } => Disk::Empty { has_vanished: *has_vanished },
        Volume::Member(own) => Disk::Member(files(world, host, own)),
    };
    let phase = match world.hosts[host].process {
        Process::Running { is_ready } => Phase::Running { is_ready, has_leader: world.serves_with(host) != 0 },
        process => {
            let has_waited = matches!(process, Process::Waiting(_));
            Phase::Starting {
                has_waited,
                may_be_called: !has_waited || (0..HOSTS).any(|caller| calls(world, caller, host)),
            }
        }
    };
    Facts { asked: asked(world, host), disk, peers: None, archive: Archive::Unknown, phase }
}

pub fn way_out_of(world: &World, host: usize) -> WayOut {
    way_out(&facts(world, host))
}

/// One decision of `host`, carried out. The error is a broken promise.
pub fn step(world: &mut World, host: usize, decider: Decider) -> Result<(), String> {
    if world.hosts[host].process == Process::Down {
        return Ok(());
    }
    let peers: [Peer; HOSTS] = std::array::from_fn(|address| peer(world, host, address));
    let (mut facts, before) = (facts(world, host), world.copies());
    let is_running = matches!(facts.phase, Phase::Running { .. });
    if is_running && !has_cause_to_look(world, host, &facts) {
        return Ok(());
    }
    facts.peers = is_running.then_some(&peers);
    let archive = world.archive.filter(|_| world.hosts[host].flags == OWN_FLAGS);
    let action = loop {
        match decider(&facts) {
            Action::AskPeers => facts.peers = Some(&peers),
            Action::AskArchive if archive.is_none() => facts.archive = Archive::Empty,
            Action::AskArchive if facts.asked.has_desired && host == 0 => facts.archive = Archive::Restorable,
            Action::AskArchive => facts.archive = Archive::Owned,
            action => break action,
        }
    };
    if let Action::Wait(Reason::InTheWay(to)) | Action::Stop(Reason::InTheWay(to)) = action
        && let Some(its) = shown(world, host, to).and_then(Volume::data).copied()
    {
        world.data_mut(host).yielded_to = Some((to, its.log));
    }
    let has_flag = world.hosts[host].has_force_flag;
    if let Volume::Member(own) = &mut world.hosts[host].volume {
        own.has_used_flag &= has_flag;
    }
    match action {
        Action::Serve if is_running => {}
        _ if is_running => world.hosts[host].process = Process::Starting,
        action => act(world, host, action, &facts)?,
    }
    let runs_as_a_stranger =
        |its: &Data| its.members.iter().zip(&world.hosts).any(|(id, at)| *id != 0 && at.flags == OWN_FLAGS);
    let is_shared = |its: &&Data| its.voters() > 1;
    if world.hosts[host].flags != OWN_FLAGS && world.running(host).filter(is_shared).is_some_and(runs_as_a_stranger) {
        return Err("a member of the second cluster runs in the first".to_owned());
    }
    match before & !world.copies() & !world.given_up {
        0 => Ok(()),
        _ => Err("a member has replaced the last copy of a write".to_owned()),
    }
}

/// A running member asks its peers only in these cases.
fn has_cause_to_look(world: &World, host: usize, facts: &Facts<'_>) -> bool {
    let (asked, own) = (facts.asked, world.running(host).expect("it runs"));
    let is_refused = |its: &Data| its.members[host] == own.id && its.log.conflicts(own.log);
    let was_forced = own.has_used_flag || own.forced != 0;
    (0..HOSTS).any(|caller| calls(world, caller, host) && world.running(caller).is_some_and(is_refused))
        || world.serves_with(host) == 0
        || (was_forced || asked.has_desired || asked.forces)
}

fn act(world: &mut World, host: usize, action: Action, facts: &Facts<'_>) -> Result<(), String> {
    let (volume, asked) = (world.hosts[host].volume, facts.asked);
    let (own, flags) = (volume.data().copied().unwrap_or_default(), world.hosts[host].flags);
    let alone = |id| std::array::from_fn(|address| if address == host { id } else { 0 });
    let founder = |log| {
        let id_at = |address: usize| if flags & 1 << address == 0 { 0 } else { first_id(flags, address) };
        Data { log, id: id_at(host), members: std::array::from_fn(id_at), ..Data::default() }
    };
    let next = match (action, volume) {
        (Action::Wait(reason), _) => Err(Process::Waiting(reason)),
        (Action::Stop(_), _) => Err(Process::Starting),
        (Action::Serve, Volume::Member(_)) => Ok(Data { yielded_to: None, ..own }),
        // etcd's check: "has already been bootstrapped".
        (Action::BootstrapAsListed, _)
            if (0..HOSTS).any(|peer| calls(world, peer, host) && has_published(world, peer, flags)) =>
        {
            Err(Process::Starting)
        }
        (Action::Bootstrap, Volume::Empty { invited: Some(log), .. }) if is_invited(facts) => Ok(founder(log)),
        (Action::BootstrapAsListed | Action::Bootstrap, Volume::Empty { has_vanished, .. }) => {
            if flags == OWN_FLAGS && (world.archive.is_some() || has_vanished) && !world.is_served() {
                return Err("an empty cluster is bootstrapped in the place of one with data".to_owned());
            }
            let log =
                if asked.auto_join { Log::default().then(world.entry(Entry::Begin, host)) } else { Log::default() };
            for other in world.hosts.iter_mut().filter(|other| other.flags == flags && asked.auto_join) {
                if let Volume::Empty { invited, .. } = &mut other.volume {
                    *invited = Some(log);
                }
            }
            Ok(founder(log))
        }
        (Action::Restore, _) => {
            let (id, (_, writes)) = (world.entry(Entry::Begin, host), world.archive.expect("it is restorable"));
            let (log, used) = (Log::default().then(id), wish_of(world, host).map_or(0, |(_, token)| token));
            world.archive = Some((log, writes));
            Ok(Data { log, writes, id, members: alone(id), used, ..Data::default() })
        }
        (Action::Force, _) => {
            let token = wish_of(world, host).filter(|_| !asked.forces).map_or(0, |(_, token)| token);
            if token != 0 && !has_quorum_at_hand(world, host, &own) {
                world.given_up |= world.copies() & !own.writes;
            }
            let is_alone = own.members.iter().all(|id| [0, own.id].contains(id));
            let log = if is_alone { own.log } else { own.log.then(world.entry(Entry::Force, host)) };
            let (members, used, forced) = (alone(own.id), own.used | token, own.forced | token);
            Ok(Data { log, members, used, forced, has_used_flag: asked.forces, fault: None, yielded_to: None, ..own })
        }
        (Action::Repair, _) => {
            let gives = |peer: usize| world.serves_with(peer) != 0 && calls(world, peer, host);
            let is_own = |its: &Data| its.members[host] == own.id && its.log.contains(own.log);
            let is_given = (0..HOSTS).any(|peer| gives(peer) && world.running(peer).is_some_and(is_own));
            if is_given { Ok(Data { fault: None, ..own }) } else { Err(Process::Waiting(Reason::NoCluster)) }
        }
        (Action::Join(via), _) => {
            let may_return = own.fault != Some(Fault::Removed) || asked.has_desired;
            let admits = |peer: &usize| world.serves_with(*peer) != 0 && (may_return || calls(world, *peer, host));
            via.into_iter().find(admits).map(|peer| admit(world, peer, host)).ok_or(Process::Waiting(Reason::NoCluster))
        }
        (action, _) => panic!("{action:?} for {facts:?}"),
    };
    match next {
        Ok(data) => {
            (world.hosts[host].volume, world.hosts[host].process) =
                (Volume::Member(data), Process::Running { is_ready: false })
        }
        Err(process) => world.hosts[host].process = process,
    }
    Ok(())
}

fn is_invited(facts: &Facts<'_>) -> bool {
    facts.peers.iter().copied().flatten().any(|peer| matches!(peer.answer, Answer::Member(told) if told.knows_volume))
}

fn has_published(world: &World, host: usize, flags: u8) -> bool {
    world.hosts[host].flags == flags && world.running(host).is_some_and(|its| its.log != Log::default())
}

/// True if enough voters with whole files answer `host`, and have no other reason to wait.
fn has_quorum_at_hand(world: &World, host: usize, own: &Data) -> bool {
    let is_whole = |its: &Data| {
        its.fault.is_none() && its.yielded_to.is_none() && its.forced == own.forced && !its.log.conflicts(own.log)
    };
    let votes = |peer: &usize| {
        shown(world, host, *peer)
            .and_then(Volume::data)
            .is_some_and(|its| its.id == own.members[*peer] && is_whole(its))
    };
    let is_free =
        |peer: &usize| !matches!(world.hosts[*peer].process, Process::Waiting(reason) if !reason.would_vote());
    2 * (0..HOSTS).filter(votes).filter(is_free).count() > own.voters()
}

/// The cluster of `peer` gives `host` a new ID, and its state.
fn admit(world: &mut World, peer: usize, host: usize) -> Data {
    let (quorum, id) = (world.serves_with(peer), world.entry(Entry::Join, host));
    let logs = (0..HOSTS).filter(|other| quorum & 1 << other != 0).filter_map(|other| world.running(other));
    let mut state = *logs.reduce(|one, other| if one.log.contains(other.log) { one } else { other }).expect("a quorum");
    (state.log, state.members[host]) = (state.log.then(id), id);
    world.replicate(quorum, &state);
    Data { id, has_used_flag: false, ..state }
}
