//! The kinds of causes, with their names and what to do about them.

/// A kind of trouble. Of two that did equal harm, the earlier one in this list is named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "`Cause::words` says what each is")]
pub enum Cause {
    TwoLeaders,
    LostWrites,
    DiskFull,
    WipedMember,
    CorruptData,
    QuotaFull,
    DiskError,
    ForeignCluster,
    RemovedMember,
    BadConfiguration,
    TlsFailure,
    UnresolvedName,
    FileLimit,
    Panic,
    RestartLoop,
    LostMajority,
    ForcedNewCluster,
    FrozenMember,
    Partition,
    OneWayLink,
    SlowDisk,
    OutOfMemory,
    LargeReads,
    MemberCrashed,
    MemberDown,
    MemberUnreachable,
    ClockDrift,
    SlowNetwork,
    Overload,
    #[default]
    Unknown,
    BlockedStart,
    UnequalSettings,
    Defragmentation,
    Compaction,
}

/// The reason behind a symptom, or a special case of a [`Cause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Authentication,
    MembershipChange,
    Restore,
    RefusedMemory,
    OtherDirectory,
    UnreadableWal,
    RefusedConnections,
    OtherCluster,
    SnapshotTransfer,
    NetworkStall,
    StuckStreams,
    Clone,
}

impl Reason {
    #[rustfmt::skip]
    pub(super) fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Authentication => ("auth-failure", "failed authentication or authorization",
                "Give the clients a valid user and password or certificate, and check their permissions with `user get` and `role get`. After a change of users or roles, clients must log in again. With JWT, all members need the same key."),
            // Programs know the next ones under the names of their causes.
            Self::Restore => (Cause::ForcedNewCluster.name(), "a restore from a snapshot",
                "Writes after the snapshot are gone. All members must be restored from the same file: compare `endpoint hashkv --cluster`. Restart the programs that watch keys, unless the restore has raised the revision."),
            Self::RefusedMemory => (Cause::OutOfMemory.name(), "a refused request for memory",
                "Check its limits of address space and of locked memory (`ulimit -v` and `-l`; LimitAS, LimitMEMLOCK), vm.overcommit_memory and the free memory."),
            Self::OtherDirectory => (Cause::WipedMember.name(), "a start with another data directory",
                "Stop it, and start it with the directory that it had before, or move its files to the new one. With --config-file, etcd ignores all flags and variables."),
            Self::UnreadableWal => (Cause::CorruptData.name(), "a WAL that fails its checks",
                "Keep a copy of its data directory. List member/wal: the numbers of the segments must have no gap, and no file may come from elsewhere. \
                 If they are in order, one is probably damaged. Do not change the files of healthy members. Without such members, restore a backup."),
            Self::RefusedConnections => (Cause::Partition.name(), "refused connections between running members",
                "Compare the --listen-peer-urls of each member with its peer URL in `member list`. If they fit, look for a firewall that rejects the peer port, or a proxy that is down."),
            Self::OtherCluster => (Cause::ForeignCluster.name(), "a restart as another cluster",
                "Keep all data directories. Compare the cluster IDs and `member list` at each member. A restore needs --name, --initial-cluster and \
                 --initial-advertise-peer-urls, or each member forms a cluster of its own. Explain the new cluster with --cluster."),
            Self::SnapshotTransfer => ("snapshot-transfer", "a slow snapshot transfer",
                "Keep the member out of the clients' endpoints until it is healthy. Compact and defragment to make the snapshot smaller, and check the bandwidth between the members."),
            Self::NetworkStall => ("network-stall", "a short stall of the network",
                "Look at the packet loss, the retransmissions and the traffic between these machines at that time. A longer --election-timeout tolerates short stalls."),
            Self::StuckStreams => (Cause::Partition.name(), "connections that open and then stall",
                "Check the MTU between these machines (`ping -M do -s 1472`), and that ICMP passes. If large packets arrive, compare the traffic with the bandwidth, and look for a proxy that buffers."),
            Self::Clone => ("cloned-member", "a second process with a member's ID",
                "Keep the second process stopped, and delete its copy of the data. Do not change the member itself."),
            Self::MembershipChange => ("membership-change", "a membership change",
                "Start the missing members, or make their peer URLs reachable: without a quorum the change cannot be undone. Next time, change the membership only while all members are healthy, and add a member with `member add --learner`."),
        }
    }
}

impl Cause {
    /// Its name for programs, such as `slow-disk`.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// A few words for a heading.
    pub fn title(self) -> &'static str {
        self.words().1
    }

    /// True if it is only what the logs show, and its own reason is not in them.
    pub(crate) fn is_symptom(self) -> bool {
        use Cause::*;
        matches!(self, LostMajority | MemberCrashed | MemberDown | MemberUnreachable | Overload | Unknown)
    }

    /// What an operator can do, whichever member it struck. No step of it destroys a key's present value.
    pub fn advice(self) -> &'static str {
        self.words().2
    }

    /// True if it is an error that keeps a member from running.
    pub(super) fn keeps_away(self) -> bool {
        self <= Self::RestartLoop || matches!(self, Self::ForcedNewCluster | Self::OutOfMemory | Self::BlockedStart)
    }

    /// True if its members go on, but slowly.
    pub(super) fn is_slowness(self) -> bool {
        matches!(self, Self::SlowDisk | Self::SlowNetwork | Self::LargeReads | Self::Defragmentation | Self::Compaction)
    }

    #[rustfmt::skip]
    pub(super) fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::TwoLeaders => ("two-leaders", "two leaders in one term",
                "Stop all writes, keep copies of all data directories, and compare `endpoint hashkv` of the members."),
            Self::LostWrites => ("lost-writes", "a loss of synced data",
                "Look for deleted WAL files, a restored or rolled-back volume, --unsafe-no-fsync, or a write cache that ignores flushes."),
            Self::DiskFull => ("disk-full", "a full disk",
                "Free space or inodes (`df -h`, `df -i`, `quota`) on the volume of the data directory, and start the member if it has exited. Then check `alarm list`."),
            Self::WipedMember => ("wiped-member", "a missing WAL or data directory",
                "Check that --data-dir and --wal-dir are the old directories, and that their volumes are mounted and persist across restarts."),
            Self::CorruptData => ("corrupt-data", "data corruption",
                "Keep a copy of the corrupt data directory, and do not change those of the other members. Without other members, restore a backup."),
            Self::QuotaFull => ("quota-full", "an exceeded space quota",
                "Check that all members have the intended --quota-backend-bytes. Then run `compact`, `defrag` on each member, and `alarm disarm`. Compacting drops the history that `undelete` needs: save a snapshot first. Set --auto-compaction-retention, or raise --quota-backend-bytes. `quoratectl du` shows which prefix fills the database."),
            Self::DiskError => ("disk-error", "a disk failure", "Read the kernel's log of that machine, and replace the disk."),
            Self::ForeignCluster => ("foreign-cluster", "a cluster ID mismatch",
                "Compare the cluster IDs in `endpoint status -w json` of all members, and their --initial-cluster and --initial-cluster-token. Stop the member of the other cluster, or correct its peer URLs."),
            Self::RemovedMember => ("removed-member", "a removed member",
                "Keep it stopped: it can come back only as a new member, by `member add`."),
            Self::BadConfiguration => ("bad-configuration", "a configuration error",
                "Correct what the line names. Compare the member's flags with `member list`."),
            Self::BlockedStart => ("blocked-start", "a locked or slow data directory",
                "Look for a second process on its data directory (`fuser -v member/snap/* member/wal/*`). If that is another member, give \
                 each its own --data-dir and --wal-dir; otherwise stop it. If there is none, the database is large or the disk slow: raise the timeout of the startup probe or of the systemd unit."),
            Self::TlsFailure => ("tls-failure", "failed TLS handshakes",
                "Begin with the error in that line. Check the expiry dates, the names (SANs) and the CA of the certificates on both sides, and that both sides use https."),
            Self::UnresolvedName => ("unresolved-name", "a DNS failure", "Look the name up where the member runs, and correct the DNS or the URL."),
            Self::FileLimit => ("file-limit", "too many open files",
                "Raise the limit of its process (LimitNOFILE=65536; /proc/PID/limits shows it), and look for a client that leaks connections (`ss -tn`)."),
            Self::Panic => ("panic", "a panic",
                "Read its text: etcd also panics at an error of the system, and to refuse a setting or a version. Other panics come from a bug or from corrupt data. \
                 Search the program's issues for the text, and try the newest patch release. If only this member panics, and at each start, suspect its files."),
            Self::RestartLoop => ("restart-loop", "a restart loop",
                "Read the log of the supervisor that sends the signal (`journalctl -u kubelet`, `kubectl describe pod`). Look for a failed probe, a start \
                 timeout, or a kubelet and a container runtime with different cgroup drivers (SystemdCgroup)."),
            Self::LargeReads => ("large-reads", "expensive range requests",
                "Find the client that reads this prefix, and make it paginate (limit) or use a watch. In Kubernetes, the audit log shows who lists the prefix."),
            Self::LostMajority => ("lost-majority", "a loss of quorum",
                "Check that the other members run and can be reached on the peer port, and add their logs. Bring them back with their data."),
            Self::ForcedNewCluster => ("forced-new-cluster", "a forced new cluster",
                "Take --force-new-cluster out of its flags. Keep the old members stopped: they can come back only as new members, by `member add`."),
            Self::FrozenMember => ("frozen-member", "a frozen member",
                "Look on that machine for a paused or migrated VM, swapping, or CPU throttling. A longer --election-timeout tolerates short pauses."),
            Self::Partition => ("partition", "a network partition", "Check the network and the firewalls between these machines, on the peer port."),
            Self::OneWayLink => ("one-way-link", "an asymmetric network partition",
                "Check firewall rules, routes and the MTU in that direction, on the peer port. With --pre-vote such a member causes fewer elections."),
            Self::SlowDisk => ("slow-disk", "a slow disk",
                "Give the member a faster or a dedicated disk, and watch etcd_disk_wal_fsync_duration_seconds. A longer --election-timeout only hides the latency."),
            Self::OutOfMemory => ("out-of-memory", "a lack of memory (OOM)", "Give the member more memory, and look for large range requests and a large database."),
            Self::MemberCrashed => ("member-crashed", "a crashed member",
                "Read the logs of the kernel and of its supervisor (systemd, kubelet) at that time. Look for an OOM kill, a failed probe, or a power loss."),
            Self::MemberDown => ("member-down", "a member that is down", "Start it, or remove it from the cluster. Its own log says why it exited."),
            Self::MemberUnreachable => ("member-unreachable", "an unreachable member",
                "Check that its machine and its process run, and that the other members can resolve and reach its peer URL."),
            Self::ClockDrift => ("clock-drift", "clock skew",
                "Synchronise the clocks (NTP). Raft does not use them, but certificates, tokens and the times in logs do."),
            Self::SlowNetwork => ("slow-network", "high network latency",
                "Measure the round-trip time between the members. Set --heartbeat-interval to about that, and --election-timeout to ten times as much."),
            Self::Overload => ("overload", "slow requests or late heartbeats",
                "Collect for all members, from that time: CPU usage and throttling, etcd_disk_wal_fsync_duration_seconds, etcd_disk_backend_commit_duration_seconds, \
                 etcd_network_peer_round_trip_time_seconds and the request rate."),
            Self::UnequalSettings => ("unequal-settings", "election timeouts that differ between the members",
                "Give all members the same --heartbeat-interval and --election-timeout, and restart them one at a time."),
            Self::Defragmentation => ("defragmentation", "a defragmentation",
                "An etcd member serves no request while it is defragmented. Defragment one member at a time and the leader last, and take that member out of the clients' endpoints meanwhile."),
            Self::Compaction => ("compaction", "a long compaction",
                "Compact more often, so that each compaction has less to delete (--auto-compaction-retention), and look at etcd_disk_backend_commit_duration_seconds."),
            Self::Unknown => ("unknown", "an unexplained fault",
                "Add the logs of all members, from some minutes before. Collect the CPU usage, the disk latency and the packet loss of their machines at that time."),
        }
    }
}
