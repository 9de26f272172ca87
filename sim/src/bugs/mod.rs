//! Seeded bugs: deliberately wrong code paths in the product, which are normally switched off. They test the simulator,
//! which must find each bug with the checker that its entry names.
//!
//! The product guards each such path with `bug!("name")` (see `quorate_runtime::bug`), and [`ALL`] has an entry for
//! each name. `quorate-sim` searches for a bug with [`search`] or [`search_in`]: it runs one seed after another until
//! the named checker reports a violation. Violations that other checkers report do not count.
//!
//! The table has the bugs of etcd's documented failures, those that the manual or a test names, and one for most other
//! checkers. A fix needs no entry here, but a test that has failed before it.

mod search;

pub use search::{BugSearch, search, search_at_random, search_in};

use quorate_sim_oracle::checkers::{AUDIT, EXPECT, NO_PANIC};

use crate::scripted::failover::{APPLIED_ONCE, ELECTIONS, OUTAGE};
use crate::scripted::volumes::LAST_COPY;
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
    /// [`NO_PANIC`] for an assertion of the product. If a scenario names the bug, it is searched for there.
    pub checker: &'static str,
    /// True if members are added and removed during the search.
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
    "compaction-reckons-with-no-bytes", service::SPACE, "found here: on real processes":
        "a compaction writes living neighbours anew without looking whether there is room";
    "erased-value-stays-in-the-log", service::ERASED, "found here: on real processes":
        "a deleted secret is compacted and defragmented, and the log's files still have it";
    "hand-over-forgets-lease-times", service::LEASE_TIMES, "found here: on real processes":
        "each hand-over gives all leases their whole time again";
    "hand-overs-without-a-pause", service::TRANSFERS, "found here: on real processes":
        "leaders hand over as often as their disks take turns at being slow";
    "apply-queue-without-a-limit", service::MEMORY, "found here: on real processes":
        "a member whose database hangs takes entries without a limit";
    "streams-stay-at-a-stale-member", service::STREAMS, "found here: on real processes":
        "a member that has stopped serving or is far behind keeps its watches open and silent";
    "writes-enter-the-log-at-any-lag", service::OVERLOAD, "found here: by reading":
        "an overloaded member fills its log with writes whose callers give up";
    "ack-before-fsync", "durable_acks", "Raft thesis 3.8":
        "the log is written but not synced before clients are served";
    "failed-fsync-ignored", EXPECT, "F-50":
        "a sync that failed counts as done";
    "names-in-the-log-not-synced", "member_health", "F-36":
        "a new segment's name is taken as durable without a sync of its directory";
    "received-snapshot-not-synced", "member_health", "F-36", with membership:
        "the database built from a received snapshot is taken over without having been synced";
    "entries-of-a-snapshot-applied-twice", "equal_states", "etcd `RecoverSnapshotBackend`", with membership:
        "a received database that is ahead of its message gets the index of the message";
    "replaced-entries-written-too", NO_PANIC, "found here: seed 98":
        "entries that a new leader replaced while they waited for the disk are written together with their successors";
    "vote-not-written", "raft_safety", "Raft thesis 3.4":
        "the vote is not written, so that a restarted member votes twice in a term";
    "own-disk-counted-before-its-sync", "durable_acks", "F-32":
        "the leader counts its own entry towards the quorum when it is queued, not when it is durable";
    "log-marked-past-the-database", "member_health", "F-36", with membership:
        "the log is released up to the applied index instead of the database's durable index";
    "applied-index-behind-the-rows", "durable_acks", "F-31":
        "the applied index that is stored with the rows is one too low, so that a restart applies an entry again";
    "read-contexts-begin-anew", "raft_safety", "F-20":
        "questions for a read index are numbered from one in each run, so that a late response to the last run fits one of this";
    "any-refusal-is-a-removal", EXPECT, "F-13":
        "a peer that refuses a message is taken to say that this member was removed";
    "read-without-quorum", "linearizable", "Raft thesis 6.4, F-54":
        "a member that believes that it leads confirms reads without asking a quorum";
    "read-before-own-term", "linearizable", "F-21":
        "a leader confirms reads before it has committed an entry of its own term";
    "read-context-used-again", "linearizable", "F-20":
        "every question for a read index has the same name, so that a late response to an old one confirms a new one";
    "forwarded-twice", "linearizable", "F-23":
        "a write that a follower passes on is proposed twice";
    "compaction-drops-what-is-visible", "linearizable", "F-44":
        "compaction drops the row that a read at its revision still sees";
    "unwatched-compaction-skipped", "linearizable", "F-45":
        "a compaction is skipped by members where no client waits for its response";
    "removed-member-forgotten", EXPECT, "F-13", with membership:
        "the ids of removed members are not kept";
    "no-snapshot-to-give-after-a-start", "liveness", "found here: seed 1 --membership", with membership:
        "a member that has just started sends no snapshot before its next flush";
    "forced-start-drops-committed-entries", "raft_safety", "folklore":
        "a forced start keeps only what the database has, and discards the committed entries after it";
    "forced-in-memory-only", EXPECT, "F-01", with membership:
        "--force-new-cluster removes the others in memory, and the log knows nothing of it";
    "forced-by-the-commit-index-alone", "member_health", "F-02", with membership:
        "--force-new-cluster cuts the log at the commit index on disk, although the database holds more";
    "forced-without-the-learners", EXPECT, "F-03", with membership:
        "--force-new-cluster removes voters only";
    "removal-believed", EXPECT, "F-04", with membership:
        "a member that has a leader believes a peer which says that it was removed";
    "backup-keeps-the-cluster-id", EXPECT, "F-05", with membership:
        "the cluster that starts from a backup has the id of the old cluster";
    "founder-counts-itself-only", EXPECT, "F-10":
        "an initial member counts the members that it has seen: itself";
    "advertised-urls-unchecked", EXPECT, "F-12":
        "an initial member starts although its advertised peer URL is not the one in the list of members";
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
    "restore-keeps-the-old-revision", EXPECT, "F-07":
        "a restore does not raise the revision";
    "history-before-a-bump-stays", EXPECT, "F-07":
        "a restore raises the revision, and does not mark the older ones as compacted";
    "restored-log-looks-complete", EXPECT, "F-08":
        "the log of a restored member has no snapshot record, so new members get only that log";
    "database-without-a-log-is-replaced", EXPECT, "F-09":
        "a member whose log is missing discards its database, and bootstraps a new cluster";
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
        "the reads of a transaction are skipped by members where no client waits for its response";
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
    "dead-lease-renewed", "leases", "F-29":
        "a lease that has ended, and whose revocation is on its way, is renewed with success";
    "lock-given-to-who-lost-its-lease", "locks", "F-30":
        "a lock is given to the next client, even if its lease has ended while it waited";
    "campaign-won-at-once", "elections", "folklore":
        "a candidate wins a campaign before its turn";
    "dead-leader-waited-for", OUTAGE, "etcd":
        "followers wait for a leader whose port refuses them";
    "doubter-skips-the-pre-vote", ELECTIONS, "F-18":
        "one follower that doubts the leader can depose it";
    "forwarded-for-any-term", APPLIED_ONCE, "F-23":
        "a write is repeated although the old leader can still pass it on";
    "write-in-a-snapshot-counts-as-lost", EXPECT, "F-23":
        "a write is repeated because a snapshot has skipped its entry";
    "no-space-stops-nobody", "alarms", "folklore":
        "writes are applied although the NOSPACE alarm stands";
    "newest-note-is-compacted", "auto_compaction", "folklore":
        "automatic compaction goes up to the current revision, not to that of a period ago";
    "new-leader-counts-what-may-be-left", "leases", "F-28":
        "a new leader gives leases half of their time, because some of it must be over";
    "progress-ahead-of-the-events", "watch", "F-42":
        "progress is told to watchers that have not caught up";
    "catching-up-skips-a-revision", "watch", "F-43":
        "a watcher that has caught up misses the next revision";
    "lease-renewed-without-quorum", "leases", "F-27":
        "a deposed leader renews leases that its successor lets expire";
    "lead-moved-when-asked", "operators", "folklore":
        "MoveLeader is served before the new leader leads";
    "members-listed-from-an-old-state", "members", "folklore", with membership:
        "a linearizable list of the members is what the member holds, however far behind it is";
    "silent-members-have-no-version", "versions", "folklore":
        "the cluster's version is the lowest of those members that respond";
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
        "a quorum read of a v2 key is served from the member's own state";
    "pages-of-an-old-read-stay", AUDIT, "found here: seed 743 with membership changes":
        "pages that a long read has kept are not given back unless a compaction frees others";
    "v2-time-by-the-wall-clock", "v2", "F-55":
        "the time by which v2 keys expire is that of the wall clock";
    "v2-slow-watcher-misses-events", "v2", "F-56":
        "a v2 watcher that reads too slowly misses events, and its stream goes on";
    "v2-history-not-written", "equal_states", "F-56":
        "the last events of v2 keys are lost with the process";
    "members-taken-from-the-bucket", "carried_over", "etcd issue 19557":
        "a conversion takes the members from etcd's database, not from its v2 store";
    "converted-files-not-synced", "member_health", "F-36":
        "a conversion replaces the member before the names of the new files are durable";
    "v2-write-refused-without-quorum", "v2", "F-54":
        "a member refuses a write of a v2 key by its own state, which may be old";
    "archive-piece-taken-as-written", "archive_claims", "folklore":
        "a piece whose upload has failed counts as archived";
    "archive-replays-only-changes-of-keys", "archive", "folklore":
        "a restore leaves out the compactions, because they make no revision";
    "empty-member-keeps-its-id", "raft_safety", "F-14":
        "a member whose volume is empty is admitted under its old id";
    "replaced-without-a-proof", LAST_COPY, "Quorate 0.3.0":
        "a member gives up its files for any majority that has its cluster's flags";
    "prefix-window-freed-before-the-count", "prefix_limits", "folklore":
        "a member forgets the writes to a limited prefix that it has admitted and not counted yet";
};

/// The bug with this name.
pub fn named(name: &str) -> Option<&'static Bug> {
    ALL.iter().find(|bug| bug.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::names_after;
    use quorate_sim_oracle::checkers;

    #[test]
    fn the_product_has_each_bug_of_the_table_and_others_only_for_interop() {
        let mut seeded = names_after("bug!(\"");
        for bug in ALL {
            assert!(seeded.remove(bug.name), "the product has no bug {}", bug.name);
        }
        seeded.retain(|name| !include_str!("../../../interop/groups/security/flaws.py").contains(name));
        assert_eq!(seeded, [].into(), "no test searches for these bugs");
    }

    #[test]
    fn names_are_unique_and_every_named_checker_exists() {
        let checkers: Vec<_> = checkers::ALL.iter().map(|(name, _)| *name).collect();
        for bug in ALL {
            assert_eq!(ALL.iter().filter(|other| other.name == bug.name).count(), 1, "{} is there twice", bug.name);
            assert!(
                checkers.contains(&bug.checker)
                    || service::CHECKS.contains(&bug.checker)
                    || bug.checker == LAST_COPY
                    || [AUDIT, EXPECT, NO_PANIC, OUTAGE, ELECTIONS, APPLIED_ONCE].contains(&bug.checker),
                "{}: there is no checker {}",
                bug.name,
                bug.checker
            );
        }
    }
}
