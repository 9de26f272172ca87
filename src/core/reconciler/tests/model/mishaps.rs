//! Everything that can happen next: a step of the product, a mishap, or the end of one. Also the operator's ways out.

use quorate_member::inner::Finding;
use quorate_reconciler::decide::WayOut;

use crate::process;
use crate::tables::Noted;
use crate::view::{Product, host_at};
use crate::world::{
    Crash, Data, Entry, HOSTS, Host, Log, Mode, OWN_FLAGS, Process, Roles, SECOND, Volume, World, each, first_image,
};

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Decides(usize),
    Raft(usize),
    Boots(usize),
    Mounted(usize),
    Healed,
    Mishap(Mishap),
}

/// A `u8` has a bit for each host that is struck.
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
    /// `continueFrom` names the member. Without a desired state, it restarts with `--force-new-cluster`, and the flag stays.
    ToldToForce(usize, Option<Crash>),
    /// The first host's volume is copied to the second cluster.
    Cloned {
        is_forced: bool,
    },
    /// The third host is gone, and a new cluster gets its address.
    AddressReused,
    FlagRemoved(usize),
    /// Both copies are damaged.
    RecordLost(usize),
    /// `member remove`, `member add`, and a start on an empty volume with `--initial-cluster-state=existing`.
    Replaced(usize),
}

impl Event {
    /// The steps of the product.
    pub fn steps() -> impl Iterator<Item = Self> {
        (0..HOSTS).flat_map(|host| [Self::Decides(host), Self::Raft(host)])
    }

    /// These may also never happen.
    pub fn ends_of_mishaps(world: &World) -> impl Iterator<Item = Self> {
        let boots = each(world.own_hosts()).filter(|host| world.hosts[*host].process == Process::Down).map(Self::Boots);
        let mounts = each(world.own_hosts()).filter(|host| world.late[*host].is_some()).map(Self::Mounted);
        boots.chain(mounts).chain(world.cut.map(|_| Self::Healed))
    }

    pub fn mishaps(world: &World, with_rare: bool) -> impl Iterator<Item = Self> {
        use Mishap::*;
        let are_alike = world.mishaps == 0 && matches!(world.roles, Roles::Voters | Roles::Learners);
        let (hosts, sets): (_, &[u8]) = if are_alike { (4, &[4, 6, 7]) } else { (7, &[1, 2, 4, 3, 5, 6, 7]) };
        let mut mishaps = vec![AllVolumesLate, AllVanish];
        mishaps.extend(sets.iter().flat_map(|set| [PowerOff(*set), VolumesLost(*set), RolledBack(*set)]));
        for host in each(hosts & world.own_hosts()) {
            mishaps.extend([DatabaseDamaged(host), CutOff(host)]);
            mishaps.extend(with_rare.then_some(Replaced(host)));
            // A forced etcd asks nobody, and is no part of the product.
            if !world.hosts[host].is_etcd {
                mishaps.push(ToldToForce(host, None));
                let crashes = [Crash::BeforeTheEntries, Crash::BeforeTheRecord].map(|at| ToldToForce(host, Some(at)));
                mishaps.extend(crashes.into_iter().chain([FlagRemoved(host), RecordLost(host)]).filter(|_| with_rare));
            }
        }
        if world.hosts[SECOND] == Host::new(Volume::default(), Process::Down, 1 << SECOND) {
            mishaps.extend([Cloned { is_forced: false }, Cloned { is_forced: true }, AddressReused]);
        }
        mishaps.into_iter().map(Self::Mishap)
    }

    pub fn happen(self, world: &mut World, product: &Product) -> Result<(), String> {
        match self {
            Self::Decides(host) => process::step(world, host, product)?,
            Self::Raft(host) => world.raft(host),
            Self::Boots(host) => world.hosts[host].process = Process::Starting,
            Self::Mounted(host) => {
                let real = world.late[host].take().expect("it is late");
                change(world, 1 << host, |_| real);
            }
            Self::Healed => world.cut = None,
            Self::Mishap(mishap) => {
                let before = *world;
                world.mishaps += 1;
                strike(world, &before, mishap);
                if *world == (World { mishaps: world.mishaps, ..before }) {
                    *world = before;
                }
            }
        }
        Ok(())
    }
}

/// Changes the volumes of the cluster's `hosts`, whose processes start again.
fn change(world: &mut World, hosts: u8, volume: impl Fn(usize) -> Volume) {
    for host in each(hosts & world.own_hosts()) {
        world.hosts[host].volume = volume(host);
        world.hosts[host].restart();
    }
}

/// Changes nothing if the mishap cannot happen now.
fn strike(world: &mut World, before: &World, mishap: Mishap) {
    let volume = |host: usize| before.hosts[host].volume;
    match mishap {
        Mishap::PowerOff(hosts) => {
            each(hosts & before.own_hosts()).for_each(|host| world.hosts[host].process = Process::Down)
        }
        Mishap::VolumesLost(hosts) => change(world, hosts, |_| Volume::default()),
        Mishap::RolledBack(hosts) => change(world, hosts, |host| {
            let image = first_image(host, before.roles);
            // A member that stays running remembers what the others have promised.
            let remembers = |peer| {
                before.calls(peer, host) == Some(image.id)
                    && before.running(peer).is_some_and(|its| its.log.is_related(&image.log))
            };
            let mut volume = Volume::of(image);
            if each(before.own_hosts() & !hosts).any(remembers) {
                volume.find(Finding::LostLog);
            }
            volume
        }),
        Mishap::AllVolumesLate if before.late == [None; SECOND] => {
            each(before.own_hosts()).for_each(|host| world.late[host] = volume(host).data.map(|_| volume(host)));
            change(world, OWN_FLAGS, |_| Volume::default());
        }
        // Without `--auto-join` the processes end.
        Mishap::AllVanish if world.mode != Mode::Plain => change(world, OWN_FLAGS, |host| Volume {
            data: None,
            record: Noted::default().with(|record| record.has_vanished = before.running(host).is_some()),
        }),
        Mishap::DatabaseDamaged(host) if volume(host).is_whole() => change(world, 1 << host, |_| Volume {
            data: volume(host).data.map(|data| Data { is_damaged: true, ..data }),
            ..volume(host)
        }),
        Mishap::CutOff(host) => world.cut = Some(host),
        Mishap::ToldToForce(host, crash) => {
            world.crash = crash.or(world.crash);
            match world.mode {
                Mode::Desired => world.name_survivor(host),
                _ => (world.hosts[host].has_force_flag, world.hosts[host].process) = (true, Process::Starting),
            }
        }
        Mishap::Cloned { is_forced } if volume(0).is_whole() => {
            world.hosts[SECOND] =
                Host { has_force_flag: is_forced, ..Host::new(volume(0), Process::Starting, 1 << SECOND) };
        }
        Mishap::AddressReused => {
            world.hosts[SECOND - 1..].fill(Host::new(Volume::default(), Process::Starting, 0b1100));
            world.late[SECOND - 1] = None;
        }
        Mishap::FlagRemoved(host) if before.hosts[host].has_force_flag => {
            world.hosts[host].has_force_flag = false;
            world.hosts[host].restart();
        }
        Mishap::RecordLost(host) => change(world, 1 << host, |_| Volume {
            record: Noted::default().with(|record| record.is_lost = true),
            ..volume(host)
        }),
        Mishap::Replaced(host) => {
            let old = &mut world.hosts[host];
            (old.volume, old.process, old.has_force_flag, old.is_added) =
                (Volume::default(), Process::Starting, false, true);
            match each(world.serving()).next() {
                Some(peer) => _ = world.add_member(peer, host, false),
                None => world.hosts = before.hosts,
            }
        }
        Mishap::AllVolumesLate
        | Mishap::AllVanish
        | Mishap::DatabaseDamaged(_)
        | Mishap::Cloned { .. }
        | Mishap::FlagRemoved(_) => {}
    }
}

/// The operator does what the log output of `host` advises.
pub fn obey(mut world: World, host: usize, way: WayOut) -> World {
    (world.mishaps, world.crash) = (world.mishaps + 1, None);
    // A member that has given way also says: move the data of the other side away.
    let record = world.hosts[host].volume.record;
    for url in record.yielded_to.keys() {
        let other = &mut world.hosts[host_at(std::slice::from_ref(url))];
        (other.volume, other.process) = (Volume::default(), Process::Down);
    }
    match way {
        WayOut::ContinueFrom => world.name_survivor(host),
        WayOut::Force => {
            for (number, of) in
                world.hosts.iter_mut().enumerate().filter(|(number, of)| *number == host || of.has_force_flag)
            {
                of.has_force_flag = number == host;
                of.restart();
            }
            // "Start once without it, and then with it".
            world.hosts[host].volume.note(|record| record.has_used_flag = false);
        }
        WayOut::Restore => {
            let log = Log::default().then(world.entry(Entry::Begin, host));
            change(&mut world, 1 << host, |_| Volume::of(Data::first(log, host, 1 << host, OWN_FLAGS)));
        }
    }
    world
}
