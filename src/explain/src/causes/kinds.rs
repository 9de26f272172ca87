//! The kinds of causes, with their names and what to do about them.

/// A kind of trouble. Of two that did equal harm, the earlier one in this list is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    Unknown,
    BlockedStart,
    UnequalSettings,
    Defragmentation,
    Compaction,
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
    pub fn is_symptom(self) -> bool {
        use Cause::*;
        matches!(self, LostMajority | MemberCrashed | MemberDown | MemberUnreachable | Overload | Unknown)
    }

    /// What an operator can do, whichever member it struck. No step of it destroys a key's present value.
    pub fn advice(self) -> &'static str {
        self.words().2
    }

    /// True if it tells why a member took no part.
    pub(super) fn keeps_away(self) -> bool {
        use Cause::*;
        matches!(
            self,
            BadConfiguration
                | TlsFailure
                | UnresolvedName
                | FileLimit
                | Panic
                | RestartLoop
                | MemberCrashed
                | BlockedStart
                | FrozenMember
        )
    }

    /// False for troubles that leave the leader in place, whatever happens at the same time.
    pub(super) fn causes_elections(self) -> bool {
        !matches!(self, Self::ClockDrift | Self::QuotaFull | Self::TwoLeaders | Self::Compaction)
    }

    #[rustfmt::skip]
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::TwoLeaders => ("two-leaders", "two leaders in one term",
                "Stop all writes, keep copies of all data directories, and compare `endpoint hashkv` of the members."),
            Self::LostWrites => ("lost-writes", "a loss of synced data",
                "Look for deleted WAL files, a restored or rolled-back volume, --unsafe-no-fsync, or a write cache that ignores flushes."),
            Self::DiskFull => ("disk-full", "a full disk",
                "Make room on the volume of the data directory, and start the member if it has ended. Then look at `alarm list`."),
            Self::WipedMember => ("wiped-member", "a member without its data",
                "Check that --data-dir is the old directory, and that its volume is mounted and outlives a restart."),
            Self::CorruptData => ("corrupt-data", "damaged data",
                "Keep a copy of the damaged directory, and leave the other members' as they are. Without other members, you need a backup."),
            Self::QuotaFull => ("quota-full", "a full quota",
                "Run `compact`, `defrag` on each member, and `alarm disarm`. Compacting drops the history that `undelete` needs: save a snapshot first. Set --auto-compaction-retention, or raise --quota-backend-bytes. `quoratectl du` shows which prefix fills it."),
            Self::DiskError => ("disk-error", "a failing disk", "Read the kernel's log of that machine, and replace the disk."),
            Self::ForeignCluster => ("foreign-cluster", "a member of another cluster",
                "Compare the cluster ids in `endpoint status -w json` of all members, and their --initial-cluster and --initial-cluster-token. Stop the stranger, or correct its peer URLs."),
            Self::RemovedMember => ("removed-member", "a removed member",
                "Keep it stopped: it can come back only as a new member, by `member add`."),
            Self::BadConfiguration => ("bad-configuration", "a start that was refused",
                "Correct what the line names. Compare the member's flags with `member list`."),
            Self::BlockedStart => ("blocked-start", "a start that waits for its data",
                "Look for a second process on its data directory (`fuser -v member/snap/*`), and stop that. If there is none, the database is \
                 large or the disk slow: give the start more time before a probe or systemd ends it."),
            Self::TlsFailure => ("tls-failure", "failed TLS handshakes",
                "Check the dates, the names and the issuer of the certificates on both sides, and that both sides use https."),
            Self::UnresolvedName => ("unresolved-name", "a name that does not resolve", "Look the name up where the member runs, and correct the DNS or the URL."),
            Self::FileLimit => ("file-limit", "too many open files",
                "Raise the limit of its process (LimitNOFILE=65536; /proc/PID/limits shows it), and look for a client that leaks connections (`ss -tn`)."),
            Self::Panic => ("panic", "a panic",
                "Read its text: etcd also panics to refuse a setting or a version. Other panics come from a bug or from damaged data. \
                 Search the program's issues for the text, and try the newest patch release. If only this member has it, and at each start, suspect its files."),
            Self::RestartLoop => ("restart-loop", "a member that is told to stop after each start",
                "Read the log of the supervisor that sends the signal (`journalctl -u kubelet`, `kubectl describe pod`). Look for a failed probe, a start \
                 timeout, or a kubelet and a container runtime with different cgroup drivers (SystemdCgroup)."),
            Self::LargeReads => ("large-reads", "large reads",
                "Find the client that reads this prefix, and let it use pages (limit) or a watch. In Kubernetes, the audit log shows who lists it."),
            Self::LostMajority => ("lost-majority", "a lost majority",
                "Look whether the other members run and can be reached on the peer port, and add their logs. Bring them back with their data."),
            Self::ForcedNewCluster => ("forced-new-cluster", "a forced new cluster",
                "Take --force-new-cluster out of its flags. Keep the old members stopped: they can come back only as new members, by `member add`."),
            Self::FrozenMember => ("frozen-member", "a frozen member",
                "Look on that machine for a paused or migrated VM, swapping, or a CPU limit. A longer --election-timeout rides out short stalls."),
            Self::Partition => ("partition", "a cut network", "Check the network and the firewalls between these machines, on the peer port."),
            Self::OneWayLink => ("one-way-link", "a link that works in one direction only",
                "Check firewall rules, routes and the MTU in that direction, on the peer port. With --pre-vote such a member disturbs less."),
            Self::SlowDisk => ("slow-disk", "a slow disk",
                "Give the member a faster disk, or one of its own, and watch etcd_disk_wal_fsync_duration_seconds. A longer --election-timeout only hides it."),
            Self::OutOfMemory => ("out-of-memory", "too little memory", "Give the member more memory, and look for large range requests and a large database."),
            Self::MemberCrashed => ("member-crashed", "a member that died",
                "Read the logs of the kernel and of its supervisor (systemd, kubelet) at that time: a kill, a failed probe, or a loss of power."),
            Self::MemberDown => ("member-down", "a member that does not run", "Start it, or remove it from the cluster. Its own log says why it ended."),
            Self::MemberUnreachable => ("member-unreachable", "a member that cannot be reached",
                "Check that its machine runs, and that its peer URL can be resolved and reached from the other members."),
            Self::ClockDrift => ("clock-drift", "clocks that differ",
                "Synchronise the clocks (NTP). Raft does not use them, but certificates, tokens and the times in logs do."),
            Self::SlowNetwork => ("slow-network", "a slow network",
                "Measure the round trip between the members. Set --heartbeat-interval to about that, and --election-timeout to ten times as much."),
            Self::Overload => ("overload", "a member that is too slow",
                "Look at its processor, at etcd_disk_wal_fsync_duration_seconds and etcd_disk_backend_commit_duration_seconds, and for large requests."),
            Self::UnequalSettings => ("unequal-settings", "timers that differ between the members",
                "Give all members the same --heartbeat-interval and --election-timeout, and restart them one at a time."),
            Self::Defragmentation => ("defragmentation", "a defragmentation",
                "An etcd member serves no request while it is defragmented. Defragment one member at a time and the leader last, and take that member out of the clients' endpoints meanwhile."),
            Self::Compaction => ("compaction", "a long compaction",
                "Compact more often, so that each compaction has less to delete (--auto-compaction-retention), and look at etcd_disk_backend_commit_duration_seconds."),
            Self::Unknown => ("unknown", "not in these logs",
                "Add the logs of all members, from a minute before, and look at the load of their machines and of the network at that time."),
        }
    }
}
