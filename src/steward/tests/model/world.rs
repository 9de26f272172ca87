//! The state of the model, and what Raft does with it.

use quorate_steward::decide::{Fault, Reason};

/// Three hosts of the cluster, and one of the second cluster. A host's number is its address.
pub const HOSTS: usize = 4;
pub const SECOND: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    Plain,
    AutoJoin,
    /// With `restore` from the cluster's own archive.
    Desired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Write = 1,
    Begin,
    Force,
    Join,
}

/// The committed entries, a byte for each, the first one lowest.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Log(u128);

impl Log {
    fn entries(self) -> impl DoubleEndedIterator<Item = u8> {
        self.0.to_le_bytes().into_iter().take(self.len() as usize)
    }

    fn len(self) -> u32 {
        16 - self.0.leading_zeros() / 8
    }

    pub fn then(self, entry: u8) -> Self {
        Self(self.0 | u128::from(entry) << (8 * self.len()))
    }

    pub fn contains(self, other: Self) -> bool {
        self.0 & ((1 << (8 * other.len())) - 1) == other.0
    }

    pub fn conflicts(self, other: Self) -> bool {
        !self.contains(other) && !other.contains(self)
    }

    pub fn is_related(self, other: Self) -> bool {
        self.0 as u8 == other.0 as u8 || self.0 == 0 || other.0 == 0
    }

    /// The history's ID for 0, and its parent's for 1.
    pub fn ancestor(self, steps: usize) -> Option<u8> {
        self.entries().rev().filter(|entry| entry >> 5 == Entry::Force as u8).chain(self.entries().take(1)).nth(steps)
    }
}

/// The files of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Data {
    pub log: Log,
    /// A bit for each acknowledged write.
    pub writes: u32,
    pub id: u8,
    /// The ID of the voter at each address, or 0.
    pub members: [u8; HOSTS],
    pub fault: Option<Fault>,
    /// A bit for each token of `continueFrom` that was used, and for those that have forced this cluster.
    pub used: u8,
    pub forced: u8,
    pub has_used_flag: bool,
    /// The address to which the member has given way, and the log there.
    pub yielded_to: Option<(usize, Log)>,
}

impl Data {
    pub fn voters(&self) -> usize {
        self.members.iter().filter(|id| **id != 0).count()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Volume {
    /// `invited` is the log of a cluster that was bootstrapped with this volume.
    Empty {
        has_vanished: bool,
        invited: Option<Log>,
    },
    Member(Data),
}

impl Volume {
    pub const EMPTY: Self = Self::Empty { has_vanished: false, invited: None };

    pub fn data(&self) -> Option<&Data> {
        if let Self::Member(data) = self { Some(data) } else { None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Process {
    /// The machine is off, perhaps for ever.
    Down,
    /// It answers nobody. A process that has ended is in this state, because its supervisor starts it again.
    Starting,
    Waiting(Reason),
    Running {
        is_ready: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    pub volume: Volume,
    /// The real volume, while it is not mounted.
    pub late: Option<Data>,
    pub process: Process,
    pub has_force_flag: bool,
    /// A bit for each address in `--initial-cluster`.
    pub flags: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub mode: Mode,
    pub hosts: [Host; HOSTS],
    /// The log of the archive's owner, and the writes in the archive.
    pub archive: Option<(Log, u32)>,
    /// The host that is cut off.
    pub cut: Option<usize>,
    /// The host that `continueFrom` names, and its token.
    pub survivor: Option<(usize, u8)>,
    /// The writes that an operator has given up.
    pub given_up: u32,
    pub mishaps: u8,
}

pub const OWN_FLAGS: u8 = 0b111;

impl World {
    pub fn new(mode: Mode, has_archive: bool) -> Self {
        let host = |number| Host {
            volume: if number == SECOND { Volume::EMPTY } else { Volume::Member(Self::first_image(number)) },
            late: None,
            process: if number == SECOND { Process::Down } else { Process::Running { is_ready: true } },
            has_force_flag: false,
            flags: if number == SECOND { 1 << SECOND } else { OWN_FLAGS },
        };
        let (hosts, archive) = (std::array::from_fn(host), has_archive.then_some((Self::first_image(0).log, 0)));
        let mut world = Self { mode, hosts, archive, cut: None, survivor: None, given_up: 0, mishaps: 0 };
        world.raft(0);
        world
    }

    /// The files of `host` before the first write.
    pub fn first_image(host: usize) -> Data {
        let log = Log::default().then((Entry::Begin as u8) << 5);
        Data { log, id: host as u8 + 1, members: [1, 2, 3, 0], ..Data::default() }
    }

    /// An entry that `host` writes now. No other one is equal to it.
    pub fn entry(&self, kind: Entry, host: usize) -> u8 {
        (kind as u8) << 5 | self.mishaps << 2 | host as u8
    }

    pub fn own_hosts(&self) -> impl Iterator<Item = usize> {
        (0..HOSTS).filter(|host| self.hosts[*host].flags == OWN_FLAGS)
    }

    pub fn reaches(&self, one: usize, other: usize) -> bool {
        one == other || self.cut.is_none_or(|cut| cut != one && cut != other)
    }

    pub fn running(&self, host: usize) -> Option<&Data> {
        self.hosts[host].volume.data().filter(|_| matches!(self.hosts[host].process, Process::Running { .. }))
    }

    pub fn data_mut(&mut self, host: usize) -> &mut Data {
        let Volume::Member(data) = &mut self.hosts[host].volume else { panic!("host {host} is empty") };
        data
    }

    /// A bit for each host that follows `leader`; 0 if they are no quorum, or one of them has more.
    fn quorum_of(&self, leader: usize) -> u8 {
        let Some(own) = self.running(leader).filter(|own| own.members.contains(&own.id)) else { return 0 };
        let mut followers = 0_u8;
        for host in (0..HOSTS).filter(|host| self.reaches(leader, *host)) {
            match self.running(host).filter(|its| host == leader || (its.id == own.members[host] && its.id != own.id)) {
                Some(its) if own.log.contains(its.log) => followers |= 1 << host,
                Some(its) if its.log.contains(own.log) && its.members.contains(&own.id) => return 0,
                _ => {}
            }
        }
        if 2 * followers.count_ones() as usize > own.voters() { followers } else { 0 }
    }

    /// The hosts with which `host` serves; 0 if it does not.
    pub fn serves_with(&self, host: usize) -> u8 {
        match self.hosts[host].process {
            Process::Running { is_ready: true } => {
                (0..HOSTS).map(|leader| self.quorum_of(leader)).find(|hosts| hosts & 1 << host != 0).unwrap_or(0)
            }
            _ => 0,
        }
    }

    pub fn is_served(&self) -> bool {
        self.own_hosts().any(|host| self.serves_with(host) != 0)
    }

    /// `host` leads if it can, and commits one write after each mishap. Otherwise it may hear of its removal.
    pub fn raft(&mut self, host: usize) {
        let (quorum, Some(&(mut own))) = (self.quorum_of(host), self.running(host)) else { return };
        if quorum == 0 {
            return self.hear_of_removal(host, &own);
        }
        // Which of several equal members leads makes no difference.
        let first = quorum.trailing_zeros() as usize;
        if !own.log.entries().any(|entry| entry >> 2 == self.entry(Entry::Write, 0) >> 2) {
            own.log = own.log.then(self.entry(Entry::Write, first));
            own.writes |= 1 << (4 * usize::from(self.mishaps) + first);
        }
        if let Some((_, token)) = self.survivor.filter(|_| self.hosts[host].flags == OWN_FLAGS) {
            own.used |= token;
        }
        self.replicate(quorum, &own);
        if self.hosts[host].flags == OWN_FLAGS && self.archive.is_some_and(|(owner, _)| own.log.contains(owner)) {
            self.archive = Some((own.log, own.writes));
        }
    }

    pub fn replicate(&mut self, hosts: u8, from: &Data) {
        for host in (0..HOSTS).filter(|host| hosts & 1 << host != 0) {
            let has_used_flag = self.hosts[host].has_force_flag;
            self.hosts[host].process = Process::Running { is_ready: true };
            let data = self.data_mut(host);
            let (log, writes, members, used) = (from.log, from.writes, from.members, from.used | data.used);
            *data = Data { log, writes, members, used, has_used_flag, ..*data };
        }
    }

    fn hear_of_removal(&mut self, host: usize, own: &Data) {
        let tells = |peer: usize| {
            let has_removed = |its: &Data| {
                its.log.is_related(own.log) && !own.log.contains(its.log) && !its.members.contains(&own.id)
            };
            own.members[peer] != 0 && self.reaches(host, peer) && self.running(peer).is_some_and(has_removed)
        };
        if self.serves_with(host) == 0 && (0..HOSTS).any(tells) {
            (self.data_mut(host).fault, self.hosts[host].process) = (Some(Fault::Removed), Process::Starting);
        }
    }

    /// The writes of which a copy exists.
    pub fn copies(&self) -> u32 {
        let volumes = self.hosts.iter().flat_map(|host| [host.volume.data(), host.late.as_ref()]).flatten();
        volumes.fold(self.archive.map_or(0, |(_, writes)| writes), |all, data| all | data.writes)
    }

    pub fn has_one_history(&self) -> Result<(), String> {
        let serves = |host: &usize| self.serves_with(*host) != 0;
        for one in self.own_hosts().filter(serves) {
            let is_apart = |other: &usize| self.reaches(one, *other) && self.serves_with(one) & 1 << other == 0;
            if self.own_hosts().filter(serves).any(|other| is_apart(&other)) {
                return Err(format!("two histories serve, and reach each other: {self:?}"));
            }
        }
        Ok(())
    }

    /// Sets `continueFrom`, with a new token.
    pub fn name_survivor(&mut self, host: usize) {
        self.mishaps += 1;
        self.survivor = Some((host, 1 << self.mishaps));
    }

    /// Starts `host` with a new `--force-new-cluster`, and the others without.
    pub fn force_only(&mut self, host: usize) {
        self.mishaps += 1;
        for (number, of) in self.hosts.iter_mut().enumerate().filter(|(_, of)| of.process != Process::Down) {
            if number == host || of.has_force_flag {
                (of.has_force_flag, of.process) = (number == host, Process::Starting);
            }
        }
        self.data_mut(host).has_used_flag = false;
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kinds = ["", "write", "begin", "force", "join"];
        self.entries()
            .try_for_each(|entry| write!(f, "{}-{}-{} ", kinds[usize::from(entry >> 5)], entry >> 2 & 7, entry & 3))
    }
}
