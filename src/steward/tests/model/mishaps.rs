//! Everything that can happen next: a step of the product, a mishap, or the end of one.

use quorate_steward::decide::Fault;

use crate::process::{self, Decider};
use crate::world::{Data, HOSTS, Mode, OWN_FLAGS, Process, SECOND, Volume, World};

/// A `u8` has a bit for each host that is struck.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    Decides(usize),
    Raft(usize),
    Boots(usize),
    Mounted(usize),
    Healed,
    Mishap(Mishap),
}

#[derive(Clone, Copy, Debug)]
pub enum Mishap {
    PowerOff(u8),
    VolumesLost(u8),
    RolledBack(u8),
    AllVolumesLate,
    /// The data directories are moved away under the running members.
    AllVanish,
    DatabaseDamaged(usize),
    CutOff(usize),
    /// The member restarts with `--force-new-cluster`, and the flag stays.
    Flagged(usize),
    Named(usize),
    /// The first host's volume is copied to the second cluster.
    Cloned {
        is_forced: bool,
    },
    /// The third host is gone, and a new cluster gets its address.
    AddressReused,
}

impl Event {
    /// The steps of the product.
    pub fn steps() -> impl Iterator<Item = Self> {
        (0..HOSTS).flat_map(|host| [Self::Decides(host), Self::Raft(host)])
    }

    /// These may also never happen.
    pub fn ends_of_mishaps(world: &World) -> impl Iterator<Item = Self> {
        let boots = world.own_hosts().filter(|host| world.hosts[*host].process == Process::Down).map(Self::Boots);
        let mounts = world.own_hosts().filter(|host| world.hosts[*host].late.is_some()).map(Self::Mounted);
        boots.chain(mounts).chain(world.cut.map(|_| Self::Healed))
    }

    pub fn mishaps(world: &World) -> impl Iterator<Item = Self> {
        use Mishap::*;
        // At first the hosts are alike.
        let (hosts, sets): (_, &[u8]) =
            if world.mishaps == 0 { (2..3, &[4, 6, 7]) } else { (0..3, &[1, 2, 4, 3, 5, 6, 7]) };
        let mut mishaps =
            Vec::from_iter(sets.iter().flat_map(|set| [PowerOff(*set), VolumesLost(*set), RolledBack(*set)]));
        for host in hosts.filter(|host| world.hosts[*host].flags == OWN_FLAGS) {
            mishaps.extend([
                DatabaseDamaged(host),
                CutOff(host),
                if world.mode == Mode::Desired { Named(host) } else { Flagged(host) },
            ]);
        }
        mishaps.extend([AllVolumesLate, AllVanish]);
        if world.hosts[SECOND].process == Process::Down {
            mishaps.extend([Cloned { is_forced: false }, Cloned { is_forced: true }, AddressReused]);
        }
        mishaps.into_iter().map(Self::Mishap)
    }

    pub fn after(self, world: &World, decider: Decider) -> Result<World, String> {
        let mut next = *world;
        match self {
            Self::Decides(host) => process::step(&mut next, host, decider)?,
            Self::Raft(host) => next.raft(host),
            Self::Boots(host) => next.hosts[host].process = Process::Starting,
            Self::Mounted(host) => {
                let real = next.hosts[host].late.take().expect("it is late");
                change(&mut next, 1 << host, |_| Volume::Member(real));
            }
            Self::Healed => next.cut = None,
            Self::Mishap(mishap) if strike(&mut next, mishap) => next.mishaps = world.mishaps + 1,
            Self::Mishap(_) => next = *world,
        }
        Ok(next)
    }
}

/// Changes the volumes of the cluster's `hosts`, whose processes start again.
fn change(world: &mut World, hosts: u8, volume: impl Fn(usize) -> Volume) {
    for (number, host) in
        world.hosts.iter_mut().enumerate().filter(|(number, host)| hosts & 1 << number != 0 && host.flags == OWN_FLAGS)
    {
        host.volume = volume(number);
        if host.process != Process::Down {
            host.process = Process::Starting;
        }
    }
}

/// False if the mishap cannot happen now.
fn strike(world: &mut World, mishap: Mishap) -> bool {
    let before = *world;
    let data = |host: usize| before.hosts[host].volume.data().copied();
    match mishap {
        Mishap::PowerOff(hosts) => {
            before
                .own_hosts()
                .filter(|host| hosts & 1 << host != 0)
                .for_each(|host| world.hosts[host].process = Process::Down);
        }
        Mishap::VolumesLost(hosts) => change(world, hosts, |_| Volume::EMPTY),
        Mishap::RolledBack(hosts) => change(world, hosts, |host| {
            // A member that stays running remembers what the others have promised.
            let is_noticed = before.own_hosts().any(|peer| {
                hosts & 1 << peer == 0
                    && before.reaches(host, peer)
                    && before.running(peer).is_some_and(|its| {
                        its.members[host] == host as u8 + 1 && its.log.is_related(World::first_image(0).log)
                    })
            });
            Volume::Member(Data { fault: is_noticed.then_some(Fault::Log), ..World::first_image(host) })
        }),
        Mishap::AllVolumesLate if before.hosts.iter().any(|host| host.late.is_some()) => return false,
        Mishap::AllVolumesLate => {
            before.own_hosts().for_each(|host| world.hosts[host].late = data(host));
            change(world, OWN_FLAGS, |_| Volume::EMPTY);
        }
        // Without `--auto-join` the processes end.
        Mishap::AllVanish if world.mode == Mode::Plain => return false,
        Mishap::AllVanish => change(world, OWN_FLAGS, |host| Volume::Empty {
            has_vanished: before.running(host).is_some(),
            invited: None,
        }),
        Mishap::DatabaseDamaged(host) => {
            let Some(own) = data(host).filter(|own| own.fault.is_none()) else { return false };
            let fault = Some(Fault::Database { has_company: own.voters() > 2 });
            let damaged = Volume::Member(Data { fault, ..own });
            change(world, 1 << host, |_| damaged);
        }
        Mishap::CutOff(host) => world.cut = Some(host),
        Mishap::Flagged(host) => {
            (world.hosts[host].has_force_flag, world.hosts[host].process) = (true, Process::Starting)
        }
        Mishap::Named(host) => world.name_survivor(host),
        Mishap::Cloned { is_forced } => {
            let Some(original) = data(0).filter(|original| original.fault.is_none()) else { return false };
            let clone = &mut world.hosts[SECOND];
            (clone.volume, clone.process, clone.has_force_flag) =
                (Volume::Member(original), Process::Starting, is_forced);
        }
        Mishap::AddressReused => {
            for host in &mut world.hosts[SECOND - 1..] {
                (host.volume, host.late, host.process) = (Volume::EMPTY, None, Process::Starting);
                (host.flags, host.has_force_flag) = (0b1100, false);
            }
        }
    }
    *world != before
}
