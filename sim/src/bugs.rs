//! Seeded bugs: deliberately wrong code paths in the product, which are normally switched off. They test the simulator,
//! which must find each bug with the checker that its entry names.
//!
//! The product guards each such path with `bug!("name")` (see `quorate_runtime::bug`), and [`ALL`] has an entry for
//! each name. `quorate-sim` hunts a bug with [`hunt`] or [`hunt_in`]: it runs one seed after another until the named
//! checker reports a violation. Violations that other checkers report do not count.
//!
//! All entries are in one table, although it is long, because readers look bugs up by name.

mod hunt;

pub use hunt::{Hunt, hunt, hunt_at_random, hunt_in};

use crate::checkers::{AUDIT, EXAM, EXPECT, NO_PANIC};
use crate::exams::failover::{APPLIED_ONCE, ELECTIONS, OUTAGE};
use crate::exams::volumes::LAST_COPY;
use crate::service;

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

/// Makes the table. A row has the name, the checker, the source and the wrong decision.
macro_rules! bugs {
    (@) => { false };
    (@ membership) => { true };
    ($($name:literal, $checker:expr, $source:literal $(, with $need:ident)?: $what:literal;)+) => {
        &[$(Bug { name: $name, source: $source, what: $what, checker: $checker, membership: bugs!(@ $($need)?) }),+]
    };
}

/// Every seeded bug that a simulation can show. `interop/groups/security/flaws.py` has those that need real connections.
pub const ALL: &[Bug] = bugs! {
    "reactor-reads-the-file", service::BYSTANDER, "found here: on real processes":
        "a list, a comparison or a previous value is read from the file on the reactor, which holds up all other calls";
    "watch-reads-on-its-reactor", service::BYSTANDER, "found here: on real processes":
        "a watch from an old revision reads the file on its reactor";
    "full-minority-raises-the-alarm", service::BYSTANDER, "found here: on real processes":
        "a follower or a learner with a full volume raises NOSPACE, although the others have room";
    "learner-stays-aside-when-promoted", EXPECT, "found here: on real processes":
        "a learner with a full volume stays aside although it was promoted, and the others have no leader without it";
    "compaction-reckons-with-no-bytes", service::SPACE, "found here: on real processes":
        "a compaction writes living neighbours anew without looking whether there is room";
    "erased-value-stays-in-the-log", service::ERASED, "found here: on real processes":
        "a deleted secret is compacted and defragmented, and the log's files still have it";
    "hand-over-forgets-lease-times", service::LEASE_TIMES, "found here: on real processes":
        "each hand-over gives all leases their whole time again";
    "hand-overs-without-a-pause", service::HAND_OVERS, "found here: on real processes":
        "leaders hand over as often as their disks take turns at being slow";
    "late-answer-to-a-read-dropped", service::BYSTANDER, "found here: on real processes":
        "the answer to a read index is dropped if the question was repeated meanwhile";
    "apply-queue-without-a-limit", service::MEMORY, "found here: on real processes":
        "a member whose database hangs takes entries without a limit";
    "leader-stays-without-applying", service::BYSTANDER, "found here: on real processes":
        "a leader whose database hangs stays, and tells no lease's time";
    "leader-keeps-a-hanging-database", EXPECT, "found here: by a soak":
        "a leader whose database hangs stays while it can apply in memory, and sends no snapshot";
    "hand-over-to-an-equally-slow-peer", service::HAND_OVERS, "found here: on real processes":
        "a leader that applies late hands over, although all members do";
    "streams-stay-at-a-stale-member", service::STREAMS, "found here: on real processes":
        "a member that has stepped aside or is far behind keeps its watches open and silent";
    "streams-wait-for-a-hanging-read", service::STREAMS, "found here: by a service run":
        "watches stay open and silent while a read for them hangs, because their member still applies in memory";
    "lease-known-by-its-id", service::LEASE_TIMES, "found here: on real processes":
        "after a hand-over a lease gets the remaining time of an earlier lease with its id";
    "expiry-strikes-the-next-lease", service::LEASE_TIMES, "found here: by reading":
        "the revocation of a lease that has ended enters the log behind a new grant of its id";
    "renewals-passed-on-one-by-one", service::BYSTANDER, "found here: on real processes":
        "a follower needs a request to its leader for each renewal";
    "renewals-end-at-a-lagging-follower", service::LEASE_TIMES, "found here: in review":
        "a follower that applies late ends its keep-alive streams, although it could pass them on";
    "writes-enter-the-log-at-any-lag", service::OVERLOAD, "found here: by reading":
        "an overloaded member fills its log with writes whose callers give up";
    "ack-before-fsync", "durable_acks", "Raft thesis 3.8":
        "the log is written but not synced before clients are answered";
    "failed-fsync-ignored", EXPECT, "F-50":
        "a sync that failed counts as done";
    "names-in-the-log-not-synced", "member_health", "F-36":
        "a new segment's name is taken as durable without a sync of its directory";
    "names-at-founding-not-synced", "durable_acks", "found here: seed 1":
        "the names of a new member's directories are not made durable";
    "received-snapshot-not-synced", "member_health", "F-36", with membership:
        "the database built from a received snapshot is taken over without having been synced";
    "entries-of-a-snapshot-applied-twice", "equal_hashes", "etcd `RecoverSnapshotBackend`", with membership:
        "a received database that is ahead of its message gets the index of the message";
    "row-of-a-bumped-revision-dropped", "equal_hashes", "etcdutl `--bump-revision`", with membership:
        "the row of a revision that a restore has made up is not taken over from a snapshot";
    "commit-of-a-snapshot-before-its-mark", "member_health", "found here: seed 292", with membership:
        "the commit index of a snapshot is written to the log before its snapshot record";
    "replaced-entries-written-too", NO_PANIC, "found here: seed 98":
        "entries that a new leader replaced while they waited for the disk are written together with their successors";
    "vote-not-written", "raft_safety", "Raft thesis 3.4":
        "the vote is not written, so that a restarted member votes twice in a term";
    "own-disk-counted-before-its-sync", "durable_acks", "F-32":
        "the leader counts its own entry towards the quorum when it is queued, not when it is durable";
    "follower-answers-before-its-disk", "raft_safety", "Raft thesis 3.8":
        "a follower confirms entries, and gives its vote, before they are durable";
    "log-marked-past-the-database", "member_health", "F-36", with membership:
        "the log is released up to the applied index instead of the database's durable index";
    "applied-index-behind-the-rows", "durable_acks", "F-31":
        "the applied index that is stored with the rows is one too low, so that a restart applies an entry again";
    "read-contexts-begin-anew", "raft_safety", "F-20":
        "questions for a read index are numbered from one in each run, so that a late answer to the last run fits one of this";
    "any-refusal-is-a-removal", EXPECT, "F-13":
        "a peer that refuses a message is taken to say that this member was removed";
    "read-without-quorum", "linearizable", "Raft thesis 6.4, F-54":
        "a member that believes that it leads confirms reads without asking a quorum";
    "read-before-applied", "linearizable", "Raft thesis 6.4":
        "a confirmed read does not wait until the member has applied up to its index";
    "read-before-own-term", "linearizable", "F-21":
        "a leader confirms reads before it has committed an entry of its own term";
    "read-context-used-again", "linearizable", "F-20":
        "every question for a read index has the same name, so that a late answer to an old one confirms a new one";
    "late-reader-joins-the-round", "linearizable", "Raft thesis 6.4":
        "readers that came while a question was under way take its answer, too";
    "forwarded-twice", "linearizable", "F-23":
        "a write that a follower passes on is proposed twice";
    "compaction-drops-what-is-visible", "linearizable", "F-44":
        "compaction drops the row that a read at its revision still sees";
    "unwatched-compaction-skipped", "linearizable", "F-45":
        "a compaction is skipped by members where no client waits for its answer";
    "old-read-sees-the-next-revision", "linearizable", "folklore":
        "a read at a revision sees what the next one wrote";
    "limited-range-counts-what-it-returns", "linearizable", "folklore":
        "the count of a limited range is that of the keys returned";
    "removed-member-forgotten", EXPECT, "F-13", with membership:
        "the ids of removed members are not kept";
    "no-snapshot-to-give-after-a-start", "liveness", "found here: seed 1 --membership", with membership:
        "a member that has just started sends no snapshot before its next flush";
    "no-snapshot-to-give-after-a-snapshot", EXPECT, "found here: seed 17997001760":
        "a member that has just installed a snapshot sends none before its next flush";
    "change-told-before-commit-is-durable", EXPECT, "found here: seed 294", with membership:
        "a leader tells that a change of members is committed before its own disk knows it";
    "leaves-before-the-commit-is-kept", EXPECT, "found here: seed 1864", with membership:
        "a leader leaves the cluster before another member has durably recorded that its removal is committed";
    "copied-without-its-record", EXPECT, "found here: seed 17998002785":
        "the copy of a member forgets its founders, its repairs and the tokens that it has used";
    "disk-alarm-not-carried-over", EXPECT, "found here: seed 1283":
        "a member that is converted or copied forgets that its NOSPACE alarm is for its disk";
    "alarm-for-the-disk-forgotten", EXPECT, "found here: seed 5", with membership:
        "a member forgets that it asked for the NOSPACE alarm before that has taken effect";
    "alarm-of-a-removed-member-stays", EXPECT, "found here: seed 344", with membership:
        "the NOSPACE alarm of a member that was removed is never cleared";
    "alarm-of-a-dead-member-stays", EXPECT, "found here: seed 17991002139":
        "the NOSPACE alarm for the disk of a member that is down stands until that member is back";
    "disk-alarm-told-once", EXPECT, "found here: seed 17997000818":
        "a member that was cut off raises the alarm for its disk, and does not tell the others when it reaches them again";
    "quota-alarms-keep-the-note", EXPECT, "found here: seed 18002000651":
        "after an alarm for its disk, a member clears its alarms for the quota for as long as they keep coming";
    "old-note-clears-a-quota-alarm", EXPECT, "found here: a review":
        "a member that remembers an alarm for a disk clears a later one for the quota";
    "defragmented-before-room-is-back", EXPECT, "found here: seed 1033":
        "a database is defragmented again before the previous defragmentation has freed its old file";
    "defragmented-file-not-synced", "member_health", "folklore":
        "the defragmented database takes the other's place before it is on the disk";
    "imported-base-misses-a-follower", "member_health", "folklore":
        "the receiver of a packed snapshot counts too few rows that need a dictionary";
    "base-deleted-before-its-last-row", "member_health", "folklore":
        "a compaction deletes the dictionary of a compressed row that stays";
    "repacking-drops-a-neighbour", "member_health", "folklore":
        "a compaction that writes the neighbours of its rows anew forgets the last one";
    "carrying-over-drops-a-row", "member_health", "folklore":
        "the last row of a slice is not carried over to format 4";
    "reused-page-given-back", "member_health", "folklore":
        "a page that was free, and has been used again, becomes a hole in the file";
    "defragmentation-forgets-leases", "leases", "folklore":
        "the defragmented database has no leases";
    "forced-start-drops-committed-entries", "raft_safety", "folklore":
        "a forced start keeps only what the database has, and discards the committed entries after it";
    "forced-in-memory-only", EXPECT, "F-01", with membership:
        "--force-new-cluster removes the others in memory, and the log knows nothing of it";
    "forced-by-the-commit-index-alone", EXPECT, "F-02", with membership:
        "--force-new-cluster cuts the log at the commit index on disk, although the database holds more";
    "forced-without-the-learners", EXPECT, "F-03", with membership:
        "--force-new-cluster removes voters only";
    "removal-believed", EXPECT, "F-04", with membership:
        "a member that has a leader believes a peer which says that it was removed";
    "backup-keeps-the-cluster-id", EXPECT, "F-05", with membership:
        "the cluster that starts from a backup has the id of the old cluster";
    "founder-counts-itself-only", EXPECT, "F-10":
        "a founder counts the members that it has seen: itself";
    "advertised-urls-unchecked", EXPECT, "F-12":
        "a founder starts although its advertised peer URL is not the one in the list of members";
    "empty-directory-taken-back", EXPECT, "F-14":
        "a member whose directory is empty comes back under its old id";
    "quorum-before-the-addition", EXPECT, "F-15", with membership:
        "whether a voter may be added is judged by the quorum before it";
    "pre-vote-despite-a-leader", EXPECT, "F-18":
        "a member grants a pre-vote although it hears a leader";
    "term-raised-without-asking", EXPECT, "F-19":
        "a candidate raises its term before it has asked whether it could win";
    "another-time-counts-as-ill", EXPECT, "F-25":
        "a peer with another time of day counts as not connected";
    "applied-index-ahead-of-the-rows", "durable_acks", "F-31":
        "the applied index that is stored with the rows is one too high, so that a restart leaves an entry out";
    "revision-of-the-surviving-rows", EXPECT, "F-34":
        "after a start the revision is that of the newest row";
    "any-damage-is-a-torn-tail", EXPECT, "F-35":
        "a damaged record is taken for the end of the log";
    "member-behind-is-not-compared", EXPECT, "F-06":
        "a member that has not reached the revision of a corruption check is left out";
    "compaction-hash-taken-for-corruption", "member_health", "found here: seed 17982059":
        "the hash that a peer's compaction of an empty key space has left is compared with the hash of a request";
    "late-compaction-taken-for-corruption", EXPECT, "found here: in review":
        "a member that has not applied the compaction of an empty key space yet is accused by the check at compactions";
    "hashes-asked-one-by-one", EXPECT, "found here: seed 17997001110":
        "the initial corruption check waits for each silent peer in turn";
    "leaderless-voters-count-as-full", EXPECT, "found here: seed 18031000999":
        "a member with a full disk keeps its alarm while voters are cut off from the leader, although they could elect another";
    "unreached-voters-count-as-full", EXPECT, "found here: seed 17987001233":
        "a member with a full disk that reaches the leader but too few other voters raises the alarm, and a healthy quorum refuses writes";
    "restore-keeps-the-old-revision", EXPECT, "F-07":
        "a restore does not raise the revision";
    "history-before-a-bump-stays", EXPECT, "F-07":
        "a restore raises the revision, and does not mark the older ones as compacted";
    "restored-log-looks-complete", EXPECT, "F-08":
        "the log of a restored member has no snapshot record, so new members get only that log";
    "database-without-a-log-is-replaced", EXPECT, "F-09":
        "a member whose log is missing discards its database, and founds a new cluster";
    "cluster-id-checked-on-streams-only", EXPECT, "F-11":
        "a single message of another cluster reaches Raft";
    "update-replaces-the-record", EXPECT, "F-16":
        "a learner whose peer URLs are changed is listed as a voter";
    "learner-promoted-unseen", EXPECT, "F-17":
        "a learner is promoted whatever the leader knows of its progress";
    "stream-outlives-the-leader", EXPECT, "F-22":
        "a stream that requires a leader stays open on a member that has none";
    "second-snapshot-removes-the-first", "member_health", "F-24":
        "a snapshot that arrives removes the files of one that is not installed yet";
    "defragmentation-flushes-without-the-index", "equal_states", "F-33":
        "during a defragmentation, rows are written without the applied index";
    "defragmentation-ignores-the-snapshot", "member_health", "F-37":
        "a copy of the old database takes the place of the one from a snapshot";
    "compaction-waits-beyond-a-snapshot", EXPECT, "found here":
        "a physical compaction is never answered if a snapshot brings its result";
    "index-stored-only-with-rows", "member_health", "F-38":
        "the applied index counts as durable, but is written only together with rows";
    "missing-hash-counts-as-equal", EXPECT, "F-39":
        "a member whose hash could not be fetched counts as equal";
    "leader-is-always-right", EXPECT, "F-39":
        "the members that differ from the leader are called corrupt, even if they are the majority";
    "future-watch-begins-after-a-snapshot", "watch", "F-41":
        "after a snapshot, a watch on a future revision begins at the next one";
    "slow-watcher-skips-what-was-compacted", "watch", "F-43":
        "a watcher whose next revision is compacted goes on at the current one";
    "compaction-drops-its-own-deletion", EXPECT, "F-44":
        "a compaction at the revision of a deletion removes that deletion";
    "unwatched-reads-skipped", "equal_states", "F-45":
        "the reads of a transaction are skipped by members where no client waits for its answer";
    "disarmed-without-room", EXPECT, "etcd op-guide/maintenance.md":
        "`reclaim` disarms the alarm although a member is still full";
    "entry-refused-by-own-size", "equal_states", "F-49":
        "a member refuses an entry because of its own size, not because of the alarm";
    "defragmentation-blocks-requests", EXPECT, "F-50":
        "no entry is applied during a defragmentation";
    "revocations-share-the-limit", EXPECT, "F-51":
        "a busy member refuses the revocation of an expired lease like any other proposal";
    "promotion-reaches-only-raft", EXPECT, "F-52":
        "a promotion changes Raft's configuration, and not the list of members";
    "rule-follows-the-program", "equal_states", "F-53":
        "members of a newer release refuse the leader's revocations for lack of a user";
    "watcher-goes-back-after-a-snapshot", "watch", "F-40", with membership:
        "the position of a synced watcher is not recorded, so after a snapshot it starts again at its first revision";
    "lease-revoked-by-a-stale-leader", "leases", "F-27":
        "a deposed leader goes on counting leases, and asks no quorum before it revokes";
    "leases-counted-by-the-wall-clock", "leases", "F-26":
        "the leader counts leases by the time of day";
    "checkpoint-outlives-a-renewal", "leases", "F-28":
        "a renewal leaves the lease's checkpoint in the log";
    "any-checkpoint-is-the-one-taken-back", "leases", "found here: seed 9433":
        "a renewal misses a checkpoint that was written right after the previous one was cleared";
    "dead-lease-renewed", "leases", "F-29":
        "a lease that has ended, and whose revocation is on its way, is renewed with success";
    "lock-given-at-once", "locks", "folklore":
        "a lock is given to a waiting client before its turn";
    "lock-given-to-who-lost-its-lease", "locks", "F-30":
        "a lock is given to the next client, even if its lease has ended while it waited";
    "campaign-won-at-once", "elections", "folklore":
        "a candidate wins a campaign before its turn";
    "leader-told-from-an-old-state", "elections", "folklore":
        "a member names an election's leader from its own state, which may be stale";
    "observer-begins-one-late", "elections", "folklore":
        "an observer that has read the leader's value misses the next revision";
    "alarms-forgotten-at-restart", "alarms", "folklore":
        "a member that starts again knows nothing of the alarms in its database";
    "leader-stays-without-a-majority", EXPECT, "Raft thesis 6.2":
        "a leader that hears from no majority does not step down";
    "leader-keeps-a-slow-disk", ELECTIONS, "etcd issue 15247":
        "a leader whose disk is much slower than the others' keeps the leadership";
    "dead-leader-waited-for", OUTAGE, "etcd":
        "followers wait for a leader whose port refuses them";
    "gaps-forgotten", ELECTIONS, "folklore":
        "a leader that often pauses is doubted as early as a steady one";
    "doubter-skips-the-pre-vote", ELECTIONS, "F-18":
        "one follower that doubts the leader can depose it";
    "calls-refused-in-a-fast-failover", APPLIED_ONCE, "found here: on real processes":
        "a call that requires a leader is refused in the moment between a dead leader and its successor";
    "forwarded-for-any-term", APPLIED_ONCE, "F-23":
        "a write is repeated although the old leader can still pass it on";
    "write-in-a-snapshot-counts-as-lost", EXPECT, "F-23":
        "a write is repeated because a snapshot has skipped its entry";
    "joiner-waits-for-itself", EXPECT, "etcd":
        "a second voter waits for an answer that needs its own vote";
    "leader-stays-without-committing", EXPECT, "found here: seed 18091001258":
        "a leader that two voters cannot reach stays, because a follower that takes no entries answers its heartbeats";
    "voter-counted-without-a-raft-link", EXPECT, "found here: on real processes":
        "a leader hands over in vain, because a member of another cluster answers at the peer URL of a voter";
    "leader-keeps-a-hanging-disk", EXPECT, "etcd issue 15247":
        "a leader whose disk hangs keeps the leadership";
    "quota-refuses-without-an-alarm", EXPECT, "etcd `quotaAlarmer`":
        "a write beyond the quota is refused, but no alarm tells the operator";
    "no-space-stops-nobody", "alarms", "folklore":
        "writes are applied although the NOSPACE alarm stands";
    "defragmentation-frees-nothing", EXAM, "folklore":
        "the defragmented database counts towards the quota like the one before";
    "one-revision-less-is-kept", "auto_compaction", "folklore":
        "automatic compaction keeps one revision less than it should";
    "newest-note-is-compacted", "auto_compaction", "folklore":
        "automatic compaction goes up to the current revision, not to that of a period ago";
    "new-leader-counts-what-may-be-left", "leases", "F-28":
        "a new leader gives leases half of their time, because some of it must be over";
    "progress-ahead-of-the-events", "watch", "F-42":
        "progress is told to watchers that have not caught up";
    "catching-up-skips-a-revision", "watch", "F-43":
        "a watcher that has caught up misses the next revision";
    "previous-value-is-the-new-one", "watch", "folklore":
        "the previous value of an event is read at the event's own revision";
    "vote-not-synced", "raft_safety", "Raft thesis 3.8":
        "a vote without entries is written and not synced, so that a power failure takes it back";
    "reading-transaction-asks-nobody", "linearizable", "Raft thesis 6.4":
        "a transaction that only reads is answered from what the member holds, however far behind it is";
    "request-ids-without-the-member", "linearizable", "folklore":
        "members that were started in the same moment give their requests the same ids, so a client gets the outcome of another request";
    "lease-renewed-without-quorum", "leases", "F-27":
        "a deposed leader renews leases that its successor lets expire";
    "turn-after-one-deletion", "locks", "folklore":
        "a client takes a lock when its predecessor in the queue leaves, although others are still ahead";
    "streams-end-for-a-loss-before-them", "liveness", "found beside etcd":
        "a stream that wants a leader is ended because there had been none for too long before it began";
    "lead-moved-when-asked", "operators", "folklore":
        "MoveLeader is answered before the new leader leads";
    "last-leader-told-while-there-is-none", "operators", "folklore":
        "a member that knows no leader of its term tells of the last one that it knew";
    "term-told-before-it-is-durable", "operators", "found here: seed 17993002615":
        "a member tells clients of a term that a power failure can take back";
    "members-listed-from-an-old-state", "members", "folklore", with membership:
        "a linearizable list of the members is what the member holds, however far behind it is";
    "update-keeps-the-first-url", "members", "folklore", with membership:
        "only the first peer URL of a member is kept";
    "silent-members-have-no-version", "versions", "folklore":
        "the cluster's version is the lowest of those members that answer";
    "first-version-refused-for-ever", EXPECT, "found here: seed 18020002309", with membership:
        "a new member refuses the cluster's first version, which cannot rise without that member";
    "version-decided-on-an-old-state", "versions", "found here: seed 17991000390":
        "a former leader that has waited for a silent member sets the first version, over the one that was set meanwhile";
    "first-url-tried-for-ever", "liveness", "folklore", with membership:
        "a member with two peer URLs is only called at the first one";
    "downgrade-over-any-version", "operators", "folklore":
        "a cluster may go down by more than one version at once";
    "event-lost-between-fragments", "watch", "folklore":
        "where a large answer to a watcher is cut, an event is left out";
    "long-delete-ends-with-its-first-slice", "linearizable", "folklore":
        "a delete of more keys than one slice of work takes leaves the rest";
    "imported-leases-end-with-the-first-batch", "equal_states", "folklore", with membership:
        "of the leases in a snapshot only those arrive that one transaction takes";
    "compaction-hash-of-its-last-slice", "equal_states", "folklore":
        "a compaction's hash, by which members find out that they differ, is that of the last slice of rows";
    "snapshot-without-the-removed-members", "equal_states", "folklore", with membership:
        "a member that gets a snapshot does not learn which members were removed";
    "checkpoint-not-written", "equal_states", "folklore":
        "the checkpoint of a lease is lost at a restart";
    "moved-key-stays-on-its-old-lease", "equal_states", "folklore":
        "a key that is put with another lease still goes when the old one ends";
    "answered-call-is-reset", "connections", "clients made with tonic":
        "a call that was answered before its request had ended is reset, and enough of them end their connection";
    "given-up-calls-end-their-connection", "connections", "clients that watch and have no patience":
        "some calls that were given up before the server has seen them end their connection";
    "busy-connection-is-read-to-its-end", "turns", "1,000 clients on 100 connections":
        "the server reads a busy connection without a pause, and all other connections wait";
    "rights-not-rebuilt-after-a-start", "rights", "F-47", with membership:
        "what members derive from users and roles stays empty after a start or a snapshot, until the next change of users";
    "auth-revision-counted-twice", "equal_states", "F-46":
        "a member that starts again counts the last change of users once more";
    "old-auth-revision-accepted", "rights", "F-46":
        "a write is applied although users or roles have changed since it was proposed";
    "rights-checked-only-on-arrival", "rights", "F-46":
        "the rights to a write are checked where it arrives, and not when it is applied";
    "open-range-checked-as-one-key", "rights", "F-48":
        "the right to one key is enough for a range from that key to the end of all keys";
    "nested-transactions-unchecked", "rights", "F-48":
        "operations inside nested transactions need no right";
    "previous-value-without-the-right-to-read", "rights", "F-48":
        "a write returns the previous value without the right to read it";
    "lease-revoked-without-rights-on-its-keys", "rights", "F-48":
        "a lease is revoked, and its keys are deleted, without the right to write them";
    "watch-outlives-its-right", "rights", "F-48":
        "a watch goes on after its user has lost the right to its keys";
    "compares-unchecked", "rights", "folklore":
        "a transaction compares keys without the right to read them";
    "rights-of-a-deleted-role-stay", "rights", "folklore":
        "users keep the rights of a role that was deleted";
    "token-outlives-its-user", "rights", "folklore":
        "the token of a deleted user works for the next user with the same name";
    "token-outlives-a-snapshot", EXPECT, "found here: seed 1441":
        "a token that ended in an entry is still accepted by a member that got a snapshot instead of the entry";
    "watch-rights-from-before-the-login", EXPECT, "found here: seed 756":
        "a watch is checked by the rights from before the member has applied the login of its user";
    "token-outlives-its-password", "rights", "folklore":
        "a token works after the password of its user was changed";
    "keys-attached-to-any-lease", "rights", "GHSA-x35m-3gp4-4fh5":
        "a key is attached to a lease without the right to write the keys that the lease has";
    "names-of-lease-keys-unchecked", "rights", "GHSA-3p4g-rcw5-8298":
        "the keys of a lease are shown to users who may not read them";
    "administration-by-any-user", "rights", "GHSA-q8m4-xhhv-38mg":
        "every user may do what only administrators may: compact, defragment, hash, change members";
    "passwords-in-proposals", "secrets", "GHSA-528j-9r78-wffx":
        "the password of a new user is written to the log of all members";
    "tokens-easily-guessed", "secrets", "etcd's warning about simple tokens":
        "only one letter of a simple token is random";
    "v2-quorum-read-without-quorum", "v2", "F-54":
        "a quorum read of a v2 key is answered from the member's own state";
    "v2-clock-ignores-a-new-leader", "v2", "found here: seed 45":
        "a member keeps its time of v2 keys although a new leader tells an earlier one";
    "v2-clock-misses-a-standstill", "v2", "found here: seed 45":
        "a member that catches up does not notice that the time of v2 keys has stood still";
    "v2-time-waits-for-a-batch", "v2", "found here: seed 48 of a scenario":
        "the time that a new leader tells waits for a batch, and a later write of a v2 key overtakes it";
    "v2-write-timed-by-an-old-entry", "v2", "found here: seed 35 of a scenario":
        "a member computes when a v2 key expires before it has caught up, or the new leader has told the time";
    "certificates-read-for-each-handshake", EXPECT, "found here: seed 457 with membership changes":
        "each handshake queues its own read of the certificate files, and waits for it without a limit";
    "handshakes-wait-for-a-hanging-disk", EXPECT, "found here: seed 17989000351":
        "a handshake waits for the certificate files without a limit, so a member whose disk hangs reaches no peer anew";
    "void-token-changes-users", EXAM, "found here: seed 17989000456":
        "a lagging member proposes a change of users for a token that the others have made void";
    "snapshot-overtakes-a-membership-change", "equal_states", "found here: seed 1760 with membership changes":
        "Raft takes a snapshot's configuration while an older membership change still waits to be applied";
    "pages-of-an-old-read-stay", AUDIT, "found here: seed 743 with membership changes":
        "pages that a long read has kept are not given back unless a compaction frees others";
    "v2-time-by-the-wall-clock", "v2", "F-55":
        "the time by which v2 keys expire is that of the wall clock";
    "connections-take-all-descriptors", EXAM, "found with real clients":
        "idle connections leave no descriptor for the log";
    "slow-reader-keeps-its-memory", EXAM, "found with real clients":
        "a client that stops reading keeps the memory that others wait for";
    "answer-reserves-its-whole-size", EXAM, "found here: on real processes":
        "a list takes memory for all its rows, so other lists wait for its slow client";
    "answer-outlives-its-rows", EXAM, "found here: in review":
        "an answer that is being sent goes on with a state in which its rows are compacted";
    "memory-given-in-order", EXAM, "found here: in review":
        "a large put waits for memory behind all puts of a flood";
    "heartbeats-count-as-commits", EXAM, "found here: in review":
        "a follower that gets only heartbeats takes itself for current, and its watches stay silent";
    "calls-held-at-a-cut-off-member", EXAM, "found here: in review":
        "a member that restarts in a partition keeps its clients waiting for ever";
    "large-answers-all-at-once", EXAM, "found here: on real processes":
        "all lists are read at the same time, so each is too slow for its client";
    "slow-reader-keeps-its-turn", EXAM, "found here: in review":
        "clients that do not read keep the turns for which other lists wait";
    "work-begun-too-late", EXAM, "found here: on real processes":
        "a list gets its turn just before its client gives up";
    "one-caller-fills-the-queue", EXAM, "found here: in review":
        "the many lists of one client all go before the one list of another";
    "hub-reads-all-previous-values", EXAM, "found here: on real processes":
        "all watchers of a hub wait for the previous values that one of them wants";
    "memory-reserved-for-announced-bytes", EXAM, "found with real clients":
        "a request takes memory for bytes that never come";
    "bodies-without-a-deadline", EXAM, "found with real clients":
        "a request that stops halfway is waited for without end";
    "watch-answer-above-the-receive-limit", EXAM, "found with real clients":
        "a watcher that is behind gets a larger message than clients take";
    "stopped-waiter-told-unknown", EXAM, "found with real clients":
        "a waiter whose member stops gets a code after which clients give up";
    "top-forgets-replaced-rows", EXAM, "Space-Saving keeps no counts of what it replaces":
        "the counts of a row that makes room for another one are lost";
    "v2-slow-watcher-misses-events", "v2", "F-56":
        "a v2 watcher that reads too slowly misses events, and its stream goes on";
    "v2-date-read-after-a-wait", "v2", "found here: by seed 18051001663":
        "a write's time to live follows a wall clock that is set while the write waits";
    "v2-swap-without-comparison", "v2", "folklore":
        "a compare-and-swap does not compare";
    "v2-directory-deleted-without-content", "v2", "folklore":
        "the keys in a v2 directory outlive it";
    "v2-history-not-written", "equal_states", "F-56":
        "the last events of v2 keys are lost with the process";
    "snapshot-without-v2-keys", "equal_states", "folklore", with membership:
        "a snapshot for another member has no v2 keys";
    "members-taken-from-the-bucket", "carried_over", "etcd issue 19557":
        "a conversion takes the members from etcd's database, not from its v2 store";
    "converted-files-not-synced", "member_health", "F-36":
        "a conversion replaces the member before the names of the new files are durable";
    "peer-of-etcd-3.4-accepted", "member_health", "found with etcd 3.4":
        "an etcd 3.4 gets entries that it does not know";
    "entries-read-more-strictly-than-etcd", "member_health", "found with etcd 3.7":
        "an entry that etcd applies and prost refuses stops the member";
    "v2-entries-sent-to-etcd", "member_health", "found with etcd 3.7":
        "an etcd without the v2 API gets entries about v2 keys";
    "v2-write-refused-without-quorum", "v2", "F-54":
        "a member refuses a write of a v2 key by its own state, which may be old";
    "archive-piece-taken-as-written", "archive_claims", "folklore":
        "a piece whose upload has failed counts as archived";
    "archive-snapshot-named-too-early", "archive", "folklore":
        "a snapshot is named after the archive's last entry, although it has later ones";
    "archive-keeps-pieces-of-the-newest-snapshot-only", "archive", "folklore":
        "the retention removes the pieces that older snapshots need";
    "archive-replays-only-changes-of-keys", "archive", "folklore":
        "a restore leaves out the compactions, because they make no revision";
    "archive-joined-by-index-alone", "archive", "folklore":
        "a forced cluster continues the series of the old one, because ids and indexes match";
    "archive-listing-ends-at-an-empty-page", "archive_claims", "folklore":
        "a listing ends at a page without names, although it has a token";
    "archive-parts-never-checked", "archive_claims", "folklore":
        "a writer takes a snapshot for complete because its manifest is listed";
    "archive-pieces-never-checked", "archive_claims", "folklore":
        "a writer does not notice that the store has lost a piece that it once had";
    "archive-gaps-unnamed", "archive_claims", "folklore":
        "the tools do not name the states between two stretches of an archive";
    "archive-awaits-overtaken-entries", "archive", "found here: seed 18093000437":
        "after a snapshot of its leader, a member of an idle cluster waits for its earlier entries to be archived";
    "archive-awaits-a-client", EXPECT, "found here: on real processes":
        "after a snapshot of its leader, a member cannot continue the archive's series until a client writes";
    "archive-name-drawn-anew", "archive", "folklore":
        "after a failed call a member begins a series under another name, and leaves the first one empty";
    "removed-files-unnoticed", EXPECT, "folklore":
        "a member goes on after its data directory was removed";
    "admitted-voters-wait-for-their-quorum", EXPECT, "found here: by seed 18060001122":
        "two members are admitted as voters at once, and the quorum then needs one that has not got its answer";
    "repair-waits-for-a-promotion", EXPECT, "found here: by seed 18033001044":
        "a damaged member counts a third voter only if its own log has the commit, and so never asks for a repair";
    "failed-snapshot-not-reported", EXPECT, "folklore":
        "Raft is not told that the transfer of a snapshot has failed, and waits for its end";
    "scrub-rests-longer-than-a-hang", EXPECT, "found here: seed 18093000263":
        "after a hang of the disk, the scrub pauses four times as long as the hang";
    "scrub-awaits-a-client", EXPECT, "found here: a seed of found-263":
        "damage hides the allocator of the database, and the scrub of an idle member waits for a flush";
    "stream-without-a-user-lacks-a-right", EXAM, "found here: seed 17990834340521":
        "a stream that began while authentication was off ends with \"permission denied\", whatever its caller may do";
    "unseen-alarm-stays", EXPECT, "found here: seed 17990834340649":
        "a member without room for a snapshot never applies its own NOSPACE alarm, and so never takes it back";
    "wanted-alarm-is-cleared", EXPECT, "found here: on real processes":
        "the others clear the NOSPACE alarm of a member that finds no majority without it, and it raises the alarm again";
    "damage-waits-for-a-client", "member_health", "found here: on real processes":
        "a member reads damage in the background, and goes on as if it were sound";
    "empty-member-keeps-its-id", "raft_safety", "F-14":
        "a member whose volume is empty is admitted under its old id";
    "second-cluster-founded", "raft_safety", "etcd issue 2780":
        "a member with an empty volume founds a cluster if the others do not answer";
    "replaced-without-a-proof", LAST_COPY, "Quorate 0.3.0":
        "a member gives up its files for any majority that has its cluster's flags";
    "one-term-taken-for-one-history", LAST_COPY, "found here: by a volumes run":
        "a member follows a rolled-back majority, because its leader has the term of the member's last entry";
    "peers-known-by-their-ids-alone", LAST_COPY, "Quorate 0.3.0":
        "members of two histories accept each other, because their cluster ids are equal";
    "clone-taken-for-its-original", LAST_COPY, "Quorate 0.3.0":
        "a copy of a volume starts at other URLs, and talks to the cluster of its original";
    "restores-told-by-their-revision", LAST_COPY, "found here: in review":
        "members that were restored from different snapshots of one revision form a cluster";
    "ready-before-authentication", LAST_COPY, "Quorate 0.3.0":
        "a new cluster serves before its users exist";
    "outdated-desired-state-followed", LAST_COPY, "folklore":
        "a member whose list is outdated removes one that has just joined";
    "stops-although-the-quorum-needs-it", LAST_COPY, "folklore":
        "surplus members stop before they are removed";
    "continued-at-each-lost-quorum", LAST_COPY, "folklore":
        "a token of continueFrom is never used up";
    "old-majority-returns-beside-its-successor", LAST_COPY, "Quorate 0.3.0":
        "members that were given up return, and form a second cluster";
    "bootstrap-beside-an-archive", LAST_COPY, "Quorate 0.3.0":
        "empty volumes bootstrap a cluster although the archive has data";
    "archive-pruned-without-a-proof", LAST_COPY, "Quorate 0.3.0":
        "the retention removes the series of another history with the same cluster id";
    "prefix-window-freed-before-the-count", "prefix_limits", "folklore":
        "a member forgets the writes to a limited prefix that it has admitted and not counted yet";
    "healed-from-a-damaged-peer", EXAM, "folklore":
        "a member gives its state for a repair although no majority has the same";
};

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
        seeded.retain(|name| !include_str!("../../interop/groups/security/flaws.py").contains(name));
        assert_eq!(seeded, [].into(), "no test searches for these bugs");
    }

    #[test]
    fn names_are_unique_and_every_named_checker_exists() {
        let checkers: Vec<_> = checkers::all().iter().map(|checker| checker.name()).collect();
        for bug in ALL {
            assert_eq!(ALL.iter().filter(|other| other.name == bug.name).count(), 1, "{} is there twice", bug.name);
            assert!(
                checkers.contains(&bug.checker)
                    || service::CHECKS.contains(&bug.checker)
                    || bug.checker == LAST_COPY
                    || [AUDIT, EXAM, EXPECT, NO_PANIC, OUTAGE, ELECTIONS, APPLIED_ONCE].contains(&bug.checker),
                "{}: there is no checker {}",
                bug.name,
                bug.checker
            );
        }
    }
}
