//! Seeded bugs: deliberately wrong code paths in the product, which are normally switched off. They test the simulator,
//! which must find each bug with the checker that its entry names.
//!
//! The product guards each such path with `bug!("name")` (see `quorate_runtime::bug`), and [`ALL`] has an entry for
//! each name. `quorate-sim` hunts a bug with [`hunt`] or [`hunt_in`]: it runs one seed after another until the named
//! checker reports a violation. Violations that other checkers report do not count.
//!
//! All entries are in one table, although it is long, because readers look bugs up by name.

mod hunt;

pub use hunt::{Hunt, hunt, hunt_in};

use crate::run::{EXPECT, NO_PANIC};

/// A seeded bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bug {
    /// The name, as in `bug!`.
    pub name: &'static str,
    /// Where the bug comes from: a number in the catalogue of documented failures (`F-…`), or another source that warns
    /// of it.
    pub source: &'static str,
    /// The wrong decision, in words.
    pub what: &'static str,
    /// The checker that must report the bug. [`EXPECT`] stands for a line of the scenario that names the bug, and
    /// [`NO_PANIC`] for an assertion of the product. If a scenario names the bug, it is hunted in that scenario.
    pub checker: &'static str,
    /// True if members are added and removed during the hunt.
    pub membership: bool,
}

/// Every seeded bug that a simulation can show. `interop/flaws.py` has those that need real connections.
pub const ALL: &[Bug] = &[
    Bug {
        name: "ack-before-fsync",
        source: "Raft thesis 3.8",
        what: "the log is written but not synced before clients are answered",
        checker: "durable_acks",
        membership: false,
    },
    Bug {
        name: "failed-fsync-ignored",
        source: "F-50",
        what: "a sync that failed counts as done",
        checker: "member_health",
        membership: false,
    },
    Bug {
        name: "names-in-the-log-not-synced",
        source: "F-36",
        what: "a new segment's name is taken as durable without a sync of its directory",
        checker: "member_health",
        membership: false,
    },
    Bug {
        name: "names-at-founding-not-synced",
        source: "found here: seed 1",
        what: "the names of a new member's directories are not made durable",
        checker: "durable_acks",
        membership: false,
    },
    Bug {
        name: "received-snapshot-not-synced",
        source: "F-36",
        what: "the database built from a received snapshot is taken over without having been synced",
        checker: "member_health",
        membership: true,
    },
    Bug {
        name: "entries-of-a-snapshot-applied-twice",
        source: "etcd `RecoverSnapshotBackend`",
        what: "a received database that is ahead of its message gets the index of the message",
        checker: "equal_hashes",
        membership: true,
    },
    Bug {
        name: "row-of-a-bumped-revision-dropped",
        source: "etcdutl `--bump-revision`",
        what: "the row of a revision that a restore has made up is not taken over from a snapshot",
        checker: "equal_hashes",
        membership: true,
    },
    Bug {
        name: "commit-of-a-snapshot-before-its-mark",
        source: "found here: seed 292",
        what: "the commit index of a snapshot is written to the log before its snapshot record",
        checker: "member_health",
        membership: true,
    },
    Bug {
        name: "replaced-entries-written-too",
        source: "found here: seed 98",
        what: "entries that a new leader replaced while they waited for the disk are written together with their successors",
        checker: NO_PANIC,
        membership: false,
    },
    Bug {
        name: "vote-not-written",
        source: "Raft thesis 3.4",
        what: "the vote is not written, so that a restarted member votes twice in a term",
        checker: "raft_safety",
        membership: false,
    },
    Bug {
        name: "own-disk-counted-before-its-sync",
        source: "F-32",
        what: "the leader counts its own entry towards the quorum when it is queued, not when it is durable",
        checker: "durable_acks",
        membership: false,
    },
    Bug {
        name: "follower-answers-before-its-disk",
        source: "Raft thesis 3.8",
        what: "a follower confirms entries, and gives its vote, before they are durable",
        checker: "raft_safety",
        membership: false,
    },
    Bug {
        name: "log-marked-past-the-database",
        source: "F-36",
        what: "the log is released up to the applied index instead of the database's durable index",
        checker: "member_health",
        membership: true,
    },
    Bug {
        name: "applied-index-behind-the-rows",
        source: "F-31",
        what: "the applied index that is stored with the rows is one too low, so that a restart applies an entry again",
        checker: "equal_hashes",
        membership: false,
    },
    Bug {
        name: "read-contexts-begin-anew",
        source: "F-20",
        what: "questions for a read index are numbered from one in each run, so that a late answer to the last run fits one of this",
        checker: "raft_safety",
        membership: false,
    },
    Bug {
        name: "any-refusal-is-a-removal",
        source: "F-13",
        what: "a peer that refuses a message is taken to say that this member was removed",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "read-without-quorum",
        source: "Raft thesis 6.4, F-54",
        what: "a member that believes that it leads confirms reads without asking a quorum",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "read-before-applied",
        source: "Raft thesis 6.4",
        what: "a confirmed read does not wait until the member has applied up to its index",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "read-before-own-term",
        source: "F-21",
        what: "a leader confirms reads before it has committed an entry of its own term",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "read-context-used-again",
        source: "F-20",
        what: "every question for a read index has the same name, so that a late answer to an old one confirms a new one",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "late-reader-joins-the-round",
        source: "Raft thesis 6.4",
        what: "readers that came while a question was under way take its answer, too",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "forwarded-twice",
        source: "F-23",
        what: "a write that a follower passes on is proposed twice",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "compaction-drops-what-is-visible",
        source: "F-44",
        what: "compaction drops the row that a read at its revision still sees",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "unwatched-compaction-skipped",
        source: "F-45",
        what: "a compaction is skipped by members where no client waits for its answer",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "old-read-sees-the-next-revision",
        source: "folklore",
        what: "a read at a revision sees what the next one wrote",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "limited-range-counts-what-it-returns",
        source: "folklore",
        what: "the count of a limited range is that of the keys returned",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "removed-member-forgotten",
        source: "F-13",
        what: "the ids of removed members are not kept",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "no-snapshot-to-give-after-a-start",
        source: "found here: seed 1 --membership",
        what: "a member that has just started sends no snapshot before its next flush",
        checker: "liveness",
        membership: true,
    },
    Bug {
        name: "change-told-before-commit-is-durable",
        source: "found here: seed 294",
        what: "a leader tells that a change of members is committed before its own disk knows it",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "leaves-before-the-commit-is-kept",
        source: "found here: seed 1864",
        what: "a leader leaves the cluster before another member has durably recorded that its removal is committed",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "alarm-for-the-disk-forgotten",
        source: "found here: seed 5",
        what: "a member forgets that it asked for the NOSPACE alarm before that has taken effect",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "alarm-of-a-removed-member-stays",
        source: "found here: seed 344",
        what: "the NOSPACE alarm of a member that was removed is never cleared",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "defragmented-before-room-is-back",
        source: "found here: seed 1033",
        what: "a database is defragmented again before the previous defragmentation has freed its old file",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "defragmented-file-not-synced",
        source: "folklore",
        what: "the defragmented database takes the other's place before it is on the disk",
        checker: "member_health",
        membership: false,
    },
    Bug {
        name: "defragmentation-forgets-leases",
        source: "folklore",
        what: "the defragmented database has no leases",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "forced-in-memory-only",
        source: "F-01",
        what: "--force-new-cluster removes the others in memory, and the log knows nothing of it",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "forced-by-the-commit-index-alone",
        source: "F-02",
        what: "--force-new-cluster cuts the log at the commit index on disk, although the database holds more",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "forced-without-the-learners",
        source: "F-03",
        what: "--force-new-cluster removes voters only",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "removal-believed",
        source: "F-04",
        what: "a member that has a leader believes a peer which says that it was removed",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "backup-keeps-the-cluster-id",
        source: "F-05",
        what: "the cluster that starts from a backup has the id of the old cluster",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "founder-counts-itself-only",
        source: "F-10",
        what: "a founder counts the members that it has seen: itself",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "empty-directory-taken-back",
        source: "F-14",
        what: "a member whose directory is empty comes back under its old id",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "quorum-before-the-addition",
        source: "F-15",
        what: "whether a voter may be added is judged by the quorum before it",
        checker: EXPECT,
        membership: true,
    },
    Bug {
        name: "pre-vote-despite-a-leader",
        source: "F-18",
        what: "a member grants a pre-vote although it hears a leader",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "term-raised-without-asking",
        source: "F-19",
        what: "a candidate raises its term before it has asked whether it could win",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "another-time-counts-as-ill",
        source: "F-25",
        what: "a peer with another time of day counts as not connected",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "applied-index-ahead-of-the-rows",
        source: "F-31",
        what: "the applied index that is stored with the rows is one too high, so that a restart leaves an entry out",
        checker: "durable_acks",
        membership: false,
    },
    Bug {
        name: "revision-of-the-surviving-rows",
        source: "F-34",
        what: "after a start the revision is that of the newest row",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "any-damage-is-a-torn-tail",
        source: "F-35",
        what: "a damaged record is taken for the end of the log",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "watcher-goes-back-after-a-snapshot",
        source: "F-40",
        what: "the position of a synced watcher is not recorded, so after a snapshot it starts again at its first revision",
        checker: "watch",
        membership: true,
    },
    Bug {
        name: "lease-revoked-by-a-stale-leader",
        source: "F-27",
        what: "a deposed leader goes on counting leases, and asks no quorum before it revokes",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "leases-counted-by-the-wall-clock",
        source: "F-26",
        what: "the leader counts leases by the time of day",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "checkpoint-outlives-a-renewal",
        source: "F-28",
        what: "a renewal leaves the lease's checkpoint in the log",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "any-checkpoint-is-the-one-taken-back",
        source: "found here: seed 9433",
        what: "a renewal misses a checkpoint that was written right after the previous one was cleared",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "dead-lease-renewed",
        source: "F-29",
        what: "a lease that has ended, and whose revocation is on its way, is renewed with success",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "lock-given-at-once",
        source: "folklore",
        what: "a lock is given to a waiting client before its turn",
        checker: "locks",
        membership: false,
    },
    Bug {
        name: "lock-given-to-who-lost-its-lease",
        source: "folklore",
        what: "a lock is given to the next client, even if its lease has ended while it waited",
        checker: "locks",
        membership: false,
    },
    Bug {
        name: "campaign-won-at-once",
        source: "folklore",
        what: "a candidate wins a campaign before its turn",
        checker: "elections",
        membership: false,
    },
    Bug {
        name: "leader-told-from-an-old-state",
        source: "folklore",
        what: "a member names an election's leader from its own state, which may be stale",
        checker: "elections",
        membership: false,
    },
    Bug {
        name: "observer-begins-one-late",
        source: "folklore",
        what: "an observer that has read the leader's value misses the next revision",
        checker: "elections",
        membership: false,
    },
    Bug {
        name: "alarms-forgotten-at-restart",
        source: "folklore",
        what: "a member that starts again knows nothing of the alarms in its database",
        checker: "alarms",
        membership: false,
    },
    Bug {
        name: "no-space-stops-nobody",
        source: "folklore",
        what: "writes are applied although the NOSPACE alarm stands",
        checker: "alarms",
        membership: false,
    },
    Bug {
        name: "defragmentation-frees-nothing",
        source: "folklore",
        what: "the defragmented database counts towards the quota like the one before",
        checker: "liveness",
        membership: false,
    },
    Bug {
        name: "one-revision-less-is-kept",
        source: "folklore",
        what: "automatic compaction keeps one revision less than it should",
        checker: "auto_compaction",
        membership: false,
    },
    Bug {
        name: "newest-note-is-compacted",
        source: "folklore",
        what: "automatic compaction goes up to the current revision, not to that of a period ago",
        checker: "auto_compaction",
        membership: false,
    },
    Bug {
        name: "new-leader-counts-what-may-be-left",
        source: "F-28",
        what: "a new leader gives leases half of their time, because some of it must be over",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "progress-ahead-of-the-events",
        source: "F-42",
        what: "progress is told to watchers that have not caught up",
        checker: "watch",
        membership: false,
    },
    Bug {
        name: "catching-up-skips-a-revision",
        source: "F-43",
        what: "a watcher that has caught up misses the next revision",
        checker: "watch",
        membership: false,
    },
    Bug {
        name: "previous-value-is-the-new-one",
        source: "folklore",
        what: "the previous value of an event is read at the event's own revision",
        checker: "watch",
        membership: false,
    },
    Bug {
        name: "vote-not-synced",
        source: "Raft thesis 3.8",
        what: "a vote without entries is written and not synced, so that a power failure takes it back",
        checker: "raft_safety",
        membership: false,
    },
    Bug {
        name: "reading-transaction-asks-nobody",
        source: "Raft thesis 6.4",
        what: "a transaction that only reads is answered from what the member holds, however far behind it is",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "request-ids-without-the-member",
        source: "folklore",
        what: "members that were started in the same moment give their requests the same ids, so a client gets the outcome of another request",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "lease-renewed-without-quorum",
        source: "F-27",
        what: "a deposed leader renews leases that its successor lets expire",
        checker: "leases",
        membership: false,
    },
    Bug {
        name: "turn-after-one-deletion",
        source: "folklore",
        what: "a client takes a lock when its predecessor in the queue leaves, although others are still ahead",
        checker: "locks",
        membership: false,
    },
    Bug {
        name: "streams-end-for-a-loss-before-them",
        source: "found beside etcd",
        what: "a stream that wants a leader is ended because there had been none for too long before it began",
        checker: "liveness",
        membership: false,
    },
    Bug {
        name: "lead-moved-when-asked",
        source: "folklore",
        what: "MoveLeader is answered before the new leader leads",
        checker: "operators",
        membership: false,
    },
    Bug {
        name: "last-leader-told-while-there-is-none",
        source: "folklore",
        what: "a member that knows no leader of its term tells of the last one that it knew",
        checker: "operators",
        membership: false,
    },
    Bug {
        name: "members-listed-from-an-old-state",
        source: "folklore",
        what: "a linearizable list of the members is what the member holds, however far behind it is",
        checker: "members",
        membership: true,
    },
    Bug {
        name: "update-keeps-the-first-url",
        source: "folklore",
        what: "only the first peer URL of a member is kept",
        checker: "members",
        membership: true,
    },
    Bug {
        name: "silent-members-have-no-version",
        source: "folklore",
        what: "the cluster's version is the lowest of those members that answer",
        checker: "versions",
        membership: false,
    },
    Bug {
        name: "first-url-tried-for-ever",
        source: "folklore",
        what: "a member with two peer URLs is only called at the first one",
        checker: "liveness",
        membership: true,
    },
    Bug {
        name: "downgrade-over-any-version",
        source: "folklore",
        what: "a cluster may go down by more than one version at once",
        checker: "operators",
        membership: false,
    },
    Bug {
        name: "event-lost-between-fragments",
        source: "folklore",
        what: "where a large answer to a watcher is cut, an event is left out",
        checker: "watch",
        membership: false,
    },
    Bug {
        name: "long-delete-ends-with-its-first-slice",
        source: "folklore",
        what: "a delete of more keys than one slice of work takes leaves the rest",
        checker: "linearizable",
        membership: false,
    },
    Bug {
        name: "imported-leases-end-with-the-first-batch",
        source: "folklore",
        what: "of the leases in a snapshot only those arrive that one transaction takes",
        checker: "equal_states",
        membership: true,
    },
    Bug {
        name: "compaction-hash-of-its-last-slice",
        source: "folklore",
        what: "a compaction's hash, by which members find out that they differ, is that of the last slice of rows",
        checker: "equal_states",
        membership: false,
    },
    Bug {
        name: "snapshot-without-the-removed-members",
        source: "folklore",
        what: "a member that gets a snapshot does not learn which members were removed",
        checker: "equal_states",
        membership: true,
    },
    Bug {
        name: "checkpoint-not-written",
        source: "folklore",
        what: "the checkpoint of a lease is lost at a restart",
        checker: "equal_states",
        membership: false,
    },
    Bug {
        name: "moved-key-stays-on-its-old-lease",
        source: "folklore",
        what: "a key that is put with another lease still goes when the old one ends",
        checker: "equal_states",
        membership: false,
    },
    Bug {
        name: "answered-call-is-reset",
        source: "clients made with tonic",
        what: "a call that was answered before its request had ended is reset, and enough of them end their connection",
        checker: "connections",
        membership: false,
    },
    Bug {
        name: "given-up-calls-end-their-connection",
        source: "clients that watch and have no patience",
        what: "some calls that were given up before the server has seen them end their connection",
        checker: "connections",
        membership: false,
    },
    Bug {
        name: "busy-connection-is-read-to-its-end",
        source: "1,000 clients on 100 connections",
        what: "the server reads a busy connection without a pause, and all other connections wait",
        checker: "turns",
        membership: false,
    },
    Bug {
        name: "rights-not-rebuilt-after-a-start",
        source: "F-47",
        what: "what members derive from users and roles stays empty after a start or a snapshot, until the next change of users",
        checker: "rights",
        membership: true,
    },
    Bug {
        name: "auth-revision-counted-twice",
        source: "F-46",
        what: "a member that starts again counts the last change of users once more",
        checker: "equal_states",
        membership: false,
    },
    Bug {
        name: "old-auth-revision-accepted",
        source: "F-46",
        what: "a write is applied although users or roles have changed since it was proposed",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "rights-checked-only-on-arrival",
        source: "F-46",
        what: "the rights to a write are checked where it arrives, and not when it is applied",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "open-range-checked-as-one-key",
        source: "F-48",
        what: "the right to one key is enough for a range from that key to the end of all keys",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "nested-transactions-unchecked",
        source: "F-48",
        what: "operations inside nested transactions need no right",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "previous-value-without-the-right-to-read",
        source: "F-48",
        what: "a write returns the previous value without the right to read it",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "lease-revoked-without-rights-on-its-keys",
        source: "F-48",
        what: "a lease is revoked, and its keys are deleted, without the right to write them",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "watch-outlives-its-right",
        source: "F-48",
        what: "a watch goes on after its user has lost the right to its keys",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "compares-unchecked",
        source: "folklore",
        what: "a transaction compares keys without the right to read them",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "rights-of-a-deleted-role-stay",
        source: "folklore",
        what: "users keep the rights of a role that was deleted",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "token-outlives-its-user",
        source: "folklore",
        what: "the token of a deleted user works for the next user with the same name",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "token-outlives-a-snapshot",
        source: "found here: seed 1441",
        what: "a token that ended in an entry is still accepted by a member that got a snapshot instead of the entry",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "watch-rights-from-before-the-login",
        source: "found here: seed 756",
        what: "a watch is checked by the rights from before the member has applied the login of its user",
        checker: EXPECT,
        membership: false,
    },
    Bug {
        name: "token-outlives-its-password",
        source: "folklore",
        what: "a token works after the password of its user was changed",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "keys-attached-to-any-lease",
        source: "GHSA-x35m-3gp4-4fh5",
        what: "a key is attached to a lease without the right to write the keys that the lease has",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "names-of-lease-keys-unchecked",
        source: "GHSA-3p4g-rcw5-8298",
        what: "the keys of a lease are shown to users who may not read them",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "administration-by-any-user",
        source: "GHSA-q8m4-xhhv-38mg",
        what: "every user may do what only administrators may: compact, defragment, hash, change members",
        checker: "rights",
        membership: false,
    },
    Bug {
        name: "passwords-in-proposals",
        source: "GHSA-528j-9r78-wffx",
        what: "the password of a new user is written to the log of all members",
        checker: "secrets",
        membership: false,
    },
    Bug {
        name: "tokens-easily-guessed",
        source: "etcd's warning about simple tokens",
        what: "only one letter of a simple token is random",
        checker: "secrets",
        membership: false,
    },
    Bug {
        name: "v2-quorum-read-without-quorum",
        source: "F-54",
        what: "a quorum read of a v2 key is answered from the member's own state",
        checker: "v2",
        membership: false,
    },
    Bug {
        name: "v2-time-by-the-wall-clock",
        source: "F-55",
        what: "the time by which v2 keys expire is that of the wall clock",
        checker: "v2",
        membership: false,
    },
    Bug {
        name: "v2-slow-watcher-misses-events",
        source: "F-56",
        what: "a v2 watcher that reads too slowly misses events, and its stream goes on",
        checker: "v2",
        membership: false,
    },
    Bug {
        name: "v2-swap-without-comparison",
        source: "folklore",
        what: "a compare-and-swap does not compare",
        checker: "v2",
        membership: false,
    },
    Bug {
        name: "v2-directory-deleted-without-content",
        source: "folklore",
        what: "the keys in a v2 directory outlive it",
        checker: "v2",
        membership: false,
    },
    Bug {
        name: "v2-history-not-written",
        source: "F-56",
        what: "the last events of v2 keys are lost with the process",
        checker: "equal_states",
        membership: false,
    },
    Bug {
        name: "snapshot-without-v2-keys",
        source: "folklore",
        what: "a snapshot for another member has no v2 keys",
        checker: "equal_states",
        membership: true,
    },
];

/// The bug with this name.
pub fn named(name: &str) -> Option<&'static Bug> {
    ALL.iter().find(|bug| bug.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers;
    use crate::sources::names_after;

    #[test]
    fn the_product_has_each_bug_of_the_table_and_others_only_for_interop() {
        let mut seeded = names_after("bug!(\"");
        for bug in ALL {
            assert!(seeded.remove(bug.name), "the product has no bug {}", bug.name);
        }
        seeded.retain(|name| !include_str!("../../interop/flaws.py").contains(name));
        assert_eq!(seeded, [].into(), "no test searches for these bugs");
    }

    #[test]
    fn names_are_unique_and_every_named_checker_exists() {
        let checkers: Vec<_> = checkers::all().iter().map(|checker| checker.name()).collect();
        for bug in ALL {
            assert_eq!(ALL.iter().filter(|other| other.name == bug.name).count(), 1, "{} is there twice", bug.name);
            assert!(
                checkers.contains(&bug.checker) || [EXPECT, NO_PANIC].contains(&bug.checker),
                "{}: there is no checker {}",
                bug.name,
                bug.checker
            );
        }
    }
}
