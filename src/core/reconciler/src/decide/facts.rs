//! What a member can see when it decides about its data. `look` gathers these facts; none of them is a verdict.

/// Everything that [`decide`](super::decide) reads.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// What the operator asks.
    pub asked: Asked,
    /// What the disk holds.
    pub disk: Disk,
    /// The processes at the addresses that this member knows, one for each; `None` if they were not asked.
    pub peers: Option<&'a [Peer]>,
    /// What the archive holds.
    pub archive: Archive,
    /// What this process is doing.
    pub phase: Phase,
}

/// The flags and the desired state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Asked {
    /// `--auto-join`.
    pub auto_join: bool,
    /// `--auto-repair` is not `off`.
    pub auto_repair: bool,
    /// `--initial-cluster-state=new`.
    pub may_bootstrap: bool,
    /// There is a desired state.
    pub has_desired: bool,
    /// `--force-new-cluster` is set, and was not set when this member last served.
    pub forces: bool,
    /// Whom `continueFrom` names, if this member has not seen its token used.
    pub survivor: Option<Survivor>,
}

/// The member that `continueFrom` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivor {
    /// This member.
    This,
    /// The one with [`Peer::is_survivor`].
    Other,
}

/// The member's volume.
#[derive(Clone, Copy, Debug)]
pub enum Disk {
    /// It holds no member.
    Empty {
        /// The data disappeared while a member ran on it.
        has_vanished: bool,
    },
    /// It holds a member, or parts of one.
    Member(Files),
}

/// A member's files.
#[derive(Clone, Copy, Debug, Default)]
pub struct Files {
    /// What is wrong with them.
    pub fault: Option<Fault>,
    /// The membership in them; `None` if they were not opened.
    pub cluster: Option<Cluster>,
    /// A forced start was interrupted.
    pub is_half_forced: bool,
    /// They have data and no lineage ID, like a directory that was converted.
    pub lacks_lineage: bool,
    /// Some peer has [`Peer::was_in_the_way`].
    pub has_yielded: bool,
}

/// What keeps files from being used as they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// The database is damaged or missing, and the WAL is whole.
    Database {
        /// The other voters could be a majority.
        has_company: bool,
    },
    /// The WAL is damaged or missing, or a peer has shown that it lacks a promise.
    Log,
    /// The member was removed.
    Removed,
}

/// The cluster as a member's own files know it.
#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    /// The number of voters.
    pub voters: usize,
    /// This member's seat.
    pub seat: Seat,
    /// The cluster has other members, and lists this one at a URL that this process does not advertise.
    pub is_listed_elsewhere: bool,
    /// Who is at the URL at which the cluster lists this member.
    pub at_own_address: Resident,
}

/// A place in this member's own membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Seat {
    /// None.
    #[default]
    Outside,
    /// A learner.
    Learner,
    /// A voter.
    Voter,
}

/// The process that peers reach when they call this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resident {
    /// It was not asked, or nobody has responded as this member.
    #[default]
    Unknown,
    /// This process.
    This,
    /// Another process with this member's ID: this one runs on a clone.
    Original,
}

/// Another address, and what responds there.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peer {
    /// `--initial-cluster` has the address.
    pub is_in_flags: bool,
    /// The seat of the member at this address.
    pub seat: Seat,
    /// `continueFrom` names the member at this address.
    pub is_survivor: bool,
    /// When this member last gave way to it, it had a lineage that is not the present one of these files.
    pub was_in_the_way: bool,
    /// That lineage and this member's began with one bootstrap or restore.
    pub was_related: bool,
    /// Its response.
    pub response: PeerResponse,
}

/// What a peer says that it is.
#[derive(Clone, Copy, Debug, Default)]
pub enum PeerResponse {
    /// Nothing.
    #[default]
    Silent,
    /// An etcd, which has no lineage.
    Etcd,
    /// A process without data.
    Empty {
        /// It would bootstrap the same cluster as this member.
        would_bootstrap: bool,
    },
    /// A process with data.
    Member(Told),
}

/// What a process with data tells, as it bears on this member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Told {
    /// What it is doing.
    pub activity: Activity,
    /// It has the ID that this member's files list at its address.
    pub has_that_seat: bool,
    /// The two lineages are certainly not one.
    pub conflicts: bool,
    /// The two lineages may have begun with one bootstrap or restore.
    pub is_related: bool,
    /// Its `--initial-cluster` has this member's name and address.
    pub has_this_in_flags: bool,
    /// Its cluster has fewer voters than this member's.
    pub is_smaller: bool,
    /// Its lineage is proven to contain this member's.
    pub contains: bool,
    /// This member [lacks a lineage](Files::lacks_lineage), and the peer lacks its data or has other data.
    pub lacks_data: bool,
    /// Its cluster has this member's ID, and calls it here. Without data, that is the ID which the flags give.
    pub lists_id: bool,
    /// Its cluster has a member at this process's address, with any ID.
    pub lists_address: bool,
    /// Its cluster has a member with a name and an address from this member's `--initial-cluster`.
    pub is_meant: bool,
    /// It has bootstrapped its cluster together with this very volume.
    pub knows_volume: bool,
    /// It has seen the token of this member's `continueFrom` used.
    pub knows_token: bool,
    /// Some `continueFrom` has forced its cluster without this member.
    pub has_left: bool,
    /// That was the `continueFrom` which stands now, so the operator has given up this member's data.
    pub supersedes: bool,
}

/// What a process with data is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// It waits, and would not vote.
    #[default]
    Stuck,
    /// It waits, and would vote if a quorum were there.
    Waits {
        /// Otherwise it would force a new cluster.
        forces: bool,
    },
    /// It runs Raft, and knows no leader.
    Runs,
    /// It is ready and believes in a leader, which a learner does for ever.
    Follows,
    /// It is ready, and has just heard from a quorum or from its leader.
    Serves,
}

/// What a bootstrap would find in the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Archive {
    /// It was not asked.
    #[default]
    Unknown,
    /// There is no archive, or nobody has written to it.
    Empty,
    /// The desired state has this member restore a backup.
    Restorable,
    /// It belongs to a cluster, or another member restores it.
    Owned,
}

/// Where the process stands.
#[derive(Clone, Copy, Debug)]
pub enum Phase {
    /// It has not run Raft.
    Starting {
        /// It has waited as long as peers that start with it need to respond.
        has_waited: bool,
        /// A member of some cluster has called lately, or the process has not listened for long enough to tell.
        may_be_called: bool,
    },
    /// It runs Raft.
    Running {
        /// It serves clients.
        is_ready: bool,
        /// It has had a leader lately.
        has_leader: bool,
    },
}
