//! The state of the model, and what Raft does with it.

use quorate_member::inner::Finding;
use quorate_reconciler::decide::Reason;
use quorate_reconciler::record::Record;
use quorate_types::lineage::Lineage;

use crate::tables::Noted;

/// Three hosts of the cluster, and one of the second cluster. A host's number is its address.
pub const HOSTS: usize = 4;
pub const SECOND: usize = 3;
pub const OWN_FLAGS: u8 = 0b111;

/// The hosts that have a bit in `hosts`.
pub fn each(hosts: u8) -> impl Iterator<Item = usize> {
    (0..HOSTS).filter(move |host| hosts & 1 << host != 0)
}

pub fn set_of(is_in: impl Fn(usize) -> bool) -> u8 {
    (0..HOSTS).fold(0, |hosts, host| hosts | u8::from(is_in(host)) << host)
}

/// The ID that a bootstrap with these `flags` gives to `address`.
pub fn first_id(flags: u8, address: usize) -> u8 {
    address as u8 + 1 + (flags & !OWN_FLAGS)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    Plain,
    AutoJoin,
    /// With `restore` from the cluster's own archive.
    Desired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Roles {
    /// A member that joins is a voter at once.
    Voters,
    /// A member that joins is a learner until it has the data.
    Learners,
    /// The third host is a learner that is never promoted.
    Standby,
    /// These hosts run etcd.
    Etcd(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Write = 1,
    Begin,
    Force,
    Join,
    /// New members tell their names, and learners are promoted.
    Arrive,
}

/// The committed entries, a byte for each.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Log {
    bytes: [u8; 24],
    len: u8,
}

impl Log {
    pub fn entries(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }

    pub fn then(mut self, entry: u8) -> Self {
        self.bytes[usize::from(self.len)] = entry;
        Self { len: self.len + 1, ..self }
    }

    pub fn contains(&self, other: &Self) -> bool {
        self.entries().starts_with(other.entries())
    }

    pub fn conflicts(&self, other: &Self) -> bool {
        !self.contains(other) && !other.contains(self)
    }

    pub fn is_related(&self, other: &Self) -> bool {
        self.bytes[0] == other.bytes[0] || self.len == 0 || other.len == 0
    }

    /// What a member knows that has applied this log. Each entry is a request in a term of its own.
    pub fn lineage(&self) -> Lineage {
        let mut lineage = Lineage::begin(1, 1, 0).with_content(0);
        for (index, entry) in (2..).zip(self.entries()) {
            if entry >> 5 == Entry::Force as u8 {
                lineage.branch(index - 1);
            }
            lineage.note(index, index, (*entry).into());
        }
        lineage
    }
}

/// The log and the database of a member. A `u8` in the plural has a bit for each address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Data {
    pub log: Log,
    /// A bit for each acknowledged write.
    pub writes: u32,
    pub id: u8,
    /// The ID of the member at each address, or 0.
    pub members: [u8; HOSTS],
    pub learners: u8,
    /// The members that `member add` has made, and that have not run.
    pub unstarted: u8,
    /// The `--initial-cluster` from which the members have their names.
    pub flags: u8,
    pub is_damaged: bool,
    /// The marker of a forced start is there.
    pub is_half_forced: bool,
}

impl Data {
    /// The files with which `host` begins a cluster of the addresses `listed`.
    pub fn first(log: Log, host: usize, listed: u8, flags: u8) -> Self {
        let members = std::array::from_fn(|at| if listed & 1 << at == 0 { 0 } else { first_id(flags, at) });
        Self { log, id: members[host], members, flags, ..Self::default() }
    }

    pub fn voters(&self) -> u8 {
        set_of(|at| self.members[at] != 0) & !self.learners
    }

    pub fn is_learner(&self) -> bool {
        each(self.learners).any(|at| self.members[at] == self.id)
    }

    /// A member that has joined by its flags gets the membership only with the log.
    pub fn has_membership(&self) -> bool {
        each(self.unstarted).all(|at| self.members[at] != self.id)
    }

    pub fn removed(&self) -> impl Iterator<Item = u8> {
        let joined = self.log.entries().iter().copied().filter(|entry| entry >> 5 == Entry::Join as u8);
        each(self.flags).map(|at| first_id(self.flags, at)).chain(joined).filter(|id| !self.members.contains(id))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Volume {
    pub data: Option<Data>,
    pub record: Noted,
}

impl Volume {
    pub fn of(data: Data) -> Self {
        Self { data: Some(data), record: Noted::default() }
    }

    pub fn note(&mut self, change: impl FnOnce(&mut Record)) {
        self.record = self.record.with(change);
    }

    /// The finding stays even if the settings allow no cure: each start would find it again.
    pub fn find(&mut self, finding: Finding) {
        self.note(|record| record.finding = Some((finding, String::new())));
    }

    pub fn is_whole(&self) -> bool {
        self.data.is_some_and(|data| !data.is_damaged) && self.record.finding.is_none()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Process {
    /// The machine is off, perhaps for ever.
    Down,
    /// It does not respond. A process that has ended is in this state, because its supervisor starts it again.
    Starting,
    Waiting(Reason),
    Running {
        is_ready: bool,
        has_forced: bool,
    },
}

/// Where the power fails in a forced start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Crash {
    BeforeTheEntries,
    BeforeTheRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    pub volume: Volume,
    pub process: Process,
    /// A bit for each address in `--initial-cluster`.
    pub flags: u8,
    pub has_force_flag: bool,
    /// `--initial-cluster-state=existing`.
    pub is_added: bool,
    pub is_etcd: bool,
}

impl Host {
    pub fn new(volume: Volume, process: Process, flags: u8) -> Self {
        Self { volume, process, flags, has_force_flag: false, is_added: false, is_etcd: false }
    }

    pub fn restart(&mut self) {
        if self.process != Process::Down {
            self.process = Process::Starting;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub mode: Mode,
    pub roles: Roles,
    pub hosts: [Host; HOSTS],
    /// The real volumes, while they are not mounted.
    pub late: [Option<Volume>; SECOND],
    /// The log of the archive's owner, and the writes in the archive.
    pub archive: Option<(Log, u32)>,
    /// The host that is cut off.
    pub cut: Option<usize>,
    /// The host that `continueFrom` names, and its token.
    pub survivor: Option<(usize, u8)>,
    /// What happens in the next forced start.
    pub crash: Option<Crash>,
    /// The writes that an operator has given up.
    pub given_up: u32,
    pub mishaps: u8,
}

impl World {
    pub fn new(mode: Mode, has_archive: bool, roles: Roles) -> Self {
        let host = |number: usize| match number {
            SECOND => Host::new(Volume::default(), Process::Down, 1 << SECOND),
            _ => Host {
                is_etcd: matches!(roles, Roles::Etcd(hosts) if hosts & 1 << number != 0),
                ..Host::new(
                    Volume::of(first_image(number, roles)),
                    Process::Running { is_ready: true, has_forced: false },
                    OWN_FLAGS,
                )
            },
        };
        let (hosts, archive) = (std::array::from_fn(host), has_archive.then_some((first_image(0, roles).log, 0)));
        let (late, cut, survivor, crash) = Default::default();
        let mut world = Self { mode, roles, hosts, late, archive, cut, survivor, crash, given_up: 0, mishaps: 0 };
        world.raft(0);
        world
    }

    /// An entry that `host` writes now. No other one is equal to it.
    pub fn entry(&self, kind: Entry, host: usize) -> u8 {
        (kind as u8) << 5 | self.mishaps << 2 | host as u8
    }

    pub fn own_hosts(&self) -> u8 {
        set_of(|host| self.hosts[host].flags == OWN_FLAGS)
    }

    pub fn wish_of(&self, host: usize) -> Option<(usize, u8)> {
        self.survivor.filter(|_| self.hosts[host].flags == OWN_FLAGS)
    }

    pub fn reaches(&self, one: usize, other: usize) -> bool {
        one == other || self.cut.is_none_or(|cut| cut != one && cut != other)
    }

    pub fn running(&self, host: usize) -> Option<&Data> {
        self.hosts[host].volume.data.as_ref().filter(|_| matches!(self.hosts[host].process, Process::Running { .. }))
    }

    /// The ID by which `caller` calls `host`.
    pub fn calls(&self, caller: usize, host: usize) -> Option<u8> {
        let its = self.running(caller).filter(|_| caller != host && self.reaches(caller, host))?;
        Some(its.members[host]).filter(|id| ![0, its.id].contains(id))
    }

    /// A bit for each host that follows `leader`; 0 if they are no quorum, or a voter among them has more.
    fn quorum_of(&self, leader: usize) -> u8 {
        let Some(own) = self.running(leader).filter(|own| own.members.contains(&own.id) && !own.is_learner()) else {
            return 0;
        };
        let (mut followers, voters) = (0_u8, own.voters());
        for host in (0..HOSTS).filter(|host| self.reaches(leader, *host)) {
            match self.running(host).filter(|its| host == leader || (its.id == own.members[host] && its.id != own.id)) {
                Some(its) if host == leader || own.log.contains(&its.log) => followers |= 1 << host,
                Some(its) if voters & 1 << host != 0 && its.log.contains(&own.log) && its.members.contains(&own.id) => {
                    return 0;
                }
                _ => {}
            }
        }
        if 2 * (followers & !own.learners).count_ones() > voters.count_ones() { followers } else { 0 }
    }

    /// For each host, the hosts with which it serves; 0 if it does not.
    pub fn sides(&self) -> [u8; HOSTS] {
        let ready = set_of(|host| matches!(self.hosts[host].process, Process::Running { is_ready: true, .. }));
        let (mut sides, mut left) = ([0; HOSTS], ready);
        for leader in 0..HOSTS {
            let quorum = if left == 0 { 0 } else { self.quorum_of(leader) };
            each(quorum & left).for_each(|host| sides[host] = quorum);
            left &= !quorum;
        }
        sides
    }

    /// The hosts of the first cluster that serve.
    pub fn serving(&self) -> u8 {
        let sides = self.sides();
        set_of(|host| sides[host] != 0) & self.own_hosts()
    }

    /// True if two members of the first cluster serve apart, and reach each other. Until Raft `has_settled`, a host may fit two
    /// leaders, but it will follow only one of them.
    pub fn is_split(&self, has_settled: bool) -> bool {
        let sides = self.sides();
        // An etcd whose followers have all just started has no quorum yet. A member of Quorate is judged even then.
        let is_early = |host: usize| {
            self.hosts[host].is_etcd && !has_settled && each(sides[host]).all(|it| it == host || sides[it] == 0)
        };
        let serving = set_of(|host| sides[host] != 0 && !is_early(host)) & self.own_hosts();
        let are_apart = |one: usize, other: usize| has_settled || sides[one] & sides[other] == 0;
        each(serving)
            .any(|one| each(serving & !sides[one]).any(|other| are_apart(one, other) && self.reaches(one, other)))
    }

    /// `host` leads if it can, and commits one write after each mishap. Otherwise it may hear of its removal.
    pub fn raft(&mut self, host: usize) {
        let Some(&(mut own)) = self.running(host) else { return };
        let quorum = self.quorum_of(host);
        if quorum == 0 {
            if self.is_told_of_removal(host) && self.sides()[host] == 0 {
                self.remove(host);
            }
            return;
        }
        // Which of several equal members leads makes no difference.
        let first = quorum.trailing_zeros() as usize;
        let standbys = if self.roles == Roles::Standby { 0b100 } else { 0 };
        if quorum & (own.unstarted | own.learners & !standbys) != 0 {
            own.log = own.log.then(self.entry(Entry::Arrive, first));
            (own.unstarted, own.learners) = (own.unstarted & !quorum, own.learners & (standbys | !quorum));
        }
        if !own.log.entries().iter().any(|entry| entry >> 2 == self.entry(Entry::Write, 0) >> 2) {
            own.log = own.log.then(self.entry(Entry::Write, first));
            own.writes |= 1 << (4 * usize::from(self.mishaps) + first);
        }
        self.replicate(host, quorum, &own);
        if self.hosts[host].flags == OWN_FLAGS && self.archive.is_some_and(|(owner, _)| own.log.contains(&owner)) {
            self.archive = Some((own.log, own.writes));
        }
    }

    /// The `hosts` get the state of their `leader`. Having a quorum uses up their instructions to force a new cluster.
    pub fn replicate(&mut self, leader: usize, hosts: u8, state: &Data) {
        let (known, wish) =
            (self.hosts[leader].volume.record, self.wish_of(leader).map(|(_, token)| token.to_string()));
        let tokens = known.continued.tokens.iter().chain(&wish);
        for host in each(hosts) {
            let Host { volume, process, has_force_flag, .. } = &mut self.hosts[host];
            let Process::Running { is_ready, .. } = process else { panic!("a follower runs") };
            (*is_ready, volume.data) = (true, volume.data.map(|data| Data { id: data.id, ..*state }));
            let record = volume.record;
            if record.has_used_flag != *has_force_flag || tokens.clone().any(|it| !record.continued.tokens.contains(it))
            {
                volume.note(|record| {
                    record.has_used_flag = *has_force_flag;
                    record.continued.tokens.extend(tokens.clone().cloned());
                });
            }
        }
    }

    /// The cluster with which `peer` serves puts a new ID in the place of the member at `host`. Returns its state.
    pub fn add_member(&mut self, peer: usize, host: usize, has_started: bool) -> Data {
        let (quorum, id) = (self.sides()[peer], self.entry(Entry::Join, host));
        let states = each(quorum).filter_map(|other| self.running(other));
        let mut state = *states.max_by_key(|state| state.log.len).expect("a quorum");
        let is_learner = self.roles == Roles::Learners || (self.roles == Roles::Standby && host == 2);
        (state.log, state.members[host]) = (state.log.then(id), id);
        state.learners = state.learners & !(1 << host) | u8::from(is_learner) << host;
        state.unstarted = state.unstarted & !(1 << host) | u8::from(!has_started) << host;
        self.replicate(peer, quorum, &state);
        Data { id, ..state }
    }

    /// True if a peer that `host` calls has removed it. If `host` shows no lineage, its ID is enough.
    pub fn is_told_of_removal(&self, host: usize) -> bool {
        let own = self.running(host).expect("it runs");
        let has_removed = |its: &Data| match self.hosts[host].is_etcd || own.log.len == 0 {
            true => its.removed().any(|id| id == own.id),
            false => !its.members.contains(&own.id) && its.log.is_related(&own.log) && !own.log.contains(&its.log),
        };
        (0..HOSTS).any(|peer| {
            own.members[peer] != 0 && self.reaches(host, peer) && self.running(peer).is_some_and(has_removed)
        })
    }

    /// True if an etcd and a member of another lineage take each other for peers. Neither can notice that, which is a known limit.
    pub fn has_misled_etcd(&self) -> bool {
        each(set_of(|host| self.hosts[host].is_etcd)).any(|etcd| {
            let is_misled = |own: &Data, host| {
                self.calls(etcd, host) == Some(own.id)
                    && self.running(etcd).is_some_and(|its| its.log.conflicts(&own.log))
            };
            (0..HOSTS).any(|host| self.hosts[host].volume.data.is_some_and(|own| is_misled(&own, host)))
        })
    }

    pub fn remove(&mut self, host: usize) {
        self.hosts[host].volume.find(Finding::Removal);
        self.hosts[host].restart();
    }

    /// The writes of which a copy exists.
    pub fn copies(&self) -> u32 {
        let volumes = self.hosts.iter().map(|host| &host.volume).chain(self.late.iter().flatten());
        let archived = self.archive.map_or(0, |(_, writes)| writes);
        volumes.filter_map(|volume| volume.data.as_ref()).fold(archived, |all, data| all | data.writes)
    }

    /// Sets `continueFrom`, with a new token.
    pub fn name_survivor(&mut self, host: usize) {
        self.survivor = Some((host, self.mishaps));
    }
}

/// The files of `host` before the first write.
pub fn first_image(host: usize, roles: Roles) -> Data {
    let first = Data::first(Log::default().then((Entry::Begin as u8) << 5), host, OWN_FLAGS, OWN_FLAGS);
    Data { learners: if roles == Roles::Standby { 0b100 } else { 0 }, ..first }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kinds = ["", "write", "begin", "force", "join", "arrive"];
        let mut entries = self.entries().iter();
        entries.try_for_each(|entry| write!(f, "{}-{}-{} ", kinds[usize::from(entry >> 5)], entry >> 2 & 7, entry & 3))
    }
}
