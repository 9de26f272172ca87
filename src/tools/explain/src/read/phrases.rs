//! The phrases of etcd 2.0 to 3.7 and of Quorate that tell something, and what each tells.
//!
//! A phrase is searched anywhere in the message, because an unknown program may have put words in front. The leftmost
//! one counts, so keys and values that a message quotes are never taken for phrases.

use std::sync::LazyLock;

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};

use super::fields::{Fields, unescaped};
use super::found::{Found, PEER_FIELDS, about, ended, id, initial, just, number, past, word};
use super::line::{Line, Writer};
use super::stamp::duration;
use crate::event::{Act, Delay, Ending, Fact, Kind, Note, Role, SECOND, Start, Step};
use crate::words::{harmless, shape};

type Meaning = fn(&Found<'_>) -> Option<Fact>;

/// Phrases that only a member writes, in groups with one meaning.
#[rustfmt::skip]
const SURE: &[(&[&str], Meaning)] = &[
    // Raft.
    (&[" became follower at term "], |m| m.became(Role::Follower)),
    (&[" became pre-candidate at term "], |m| m.became(Role::PreCandidate)),
    (&[" became candidate at term "], |m| m.became(Role::Candidate)),
    (&[" became leader at term "], |m| m.became(Role::Leader)),
    (&[" is starting a new election"], |m| m.raft(Kind::Campaign)),
    (&[" elected leader "], |m| m.raft_with_peer(Kind::Leader)),
    (&[" changed leader from "], |m| Some(m.raft_with_peer(Kind::Leader)?.peer(m.id_past(" to ")).value(id(m.after).map(u64::cast_signed)))),
    (&["won an election"], |m| Some(Fact::new(Kind::Won).value(Some(m.duration("without-service", "")?)))),
    (&[" lost leader "], |m| m.raft_with_peer(Kind::LostLeader)),
    (&[" no leader at term "], |m| m.raft(Kind::NoLeader)),
    (&[" stepped down to follower since quorum is not active"], |m| m.raft(Kind::QuorumLost)),
    (&["] cast MsgVote for ", "] voted for "], |m| m.ballot(Kind::Voted)),
    (&["] cast MsgPreVote for ", "] rejected MsgVote from ", "] rejected MsgPreVote from ", "] rejected vote from ",
       "] ignored MsgVote from ", "] ignored MsgPreVote from ", "] ignored vote from "], |m| m.ballot(Kind::Asked)),
    (&[" received MsgVoteResp from ", " received vote from "], |m| m.raft_with_peer(Kind::VoteCounted)),
    (&[" received MsgPreVoteResp from ", " received MsgPreVoteResp rejection from ", " received MsgVoteResp rejection from ",
       " received vote rejection from ", "] received a Msg", "] ignored a Msg"], |m| m.raft_with_peer(Kind::Heard)),
    (&["] sent MsgVote request to ", "] sent MsgPreVote request to ", "] sent vote request to "], |m| m.raft_with_peer(Kind::Alive)),
    (&["] received MsgTimeoutNow from ", "] starts to transfer leadership to ", " starts leadership transfer from "],
        |m| Some(m.raft(Kind::Transfer)?.term(None))),
    (&["leadership transfer starting", "leadership is handed over before"], |_| just(Kind::Transfer)),
    (&["newRaft "], |m| {
        let peers = past(m.after, "[peers: [")?.split(']').next()?.split(',').filter_map(id).map(Note::Peer);
        // The value tells this line, which has what was on the disk, from other changes of the role.
        Some(Fact::new(Kind::Became(Role::Follower)).value(Some(1)).own(id(m.after)).term(past(m.after, " term: ").and_then(number)).notes(peers))
    }),
    (&[" switched to configuration voters=("], |m| {
        // Before 3.7 these ids are decimal.
        let voters = m.after.split(')').next()?;
        let read = if voters.contains(char::is_alphabetic) { id } else { number };
        Some(m.raft(Kind::About)?.term(None).notes(voters.split(' ').filter_map(read).map(Note::Peer)))
    }),
    // Starts and stops.
    (&["starting an etcd server"], |m| m.settings()),
    (&["etcd Version: "], |m| Some(Fact::new(Kind::Boot).notes([Note::Program(format!("etcd {}", word(m.after)?))]))),
    (&["starting local member", "starting member ", "start member "], |m| m.started(Start::Empty)),
    (&["restarting local member", "restarting member ", "restart member "], |m| m.started(Start::Again)),
    (&["forcing restart member", "forcing restart of member "], |m| m.started(Start::Forced)),
    (&["published local member to cluster through raft", "published {Name:"], |m| {
        let name = m.fields.get("local-member-attributes").and_then(|all| past(all, "Name:")).or(m.fields.get("name"));
        about([word(name.unwrap_or(m.after)).map(Note::Name), m.cluster()].into_iter().flatten())
    }),
    (&["db file is flocked by another process", "another etcd process is ", "the data directory is locked by another process"], |_| just(Kind::Locked)),
    (&["waiting for it to exit before starting"], |_| just(Kind::Alive)),
    (&["closing etcd server", "skipped leadership transfer"], |_| just(Kind::Stopping)),
    // Members.
    (&["added member", "added local member "], |m| m.member(if m.after.ends_with("from store") { Kind::About } else { Kind::Added })),
    (&["recovered/added member from store", "added remote peer"], |m| m.member(Kind::About)),
    (&["promote member"], |m| m.with_peer(Kind::Promoted)),
    (&["removed member"], |m| m.with_peer(Kind::Removed)),
    (&["rejected Raft message from removed member", "reject message from removed member ", "rejected the stream from peer ",
       "rejected stream from remote peer because it was removed"], |m| m.with_peer(Kind::RemovedCalls)),
    (&["rejecting promote", "rejecting member", "Reject promote member", "attributes update of removed member", "attributes of removed member",
       "already removed member"], |_| just(Kind::Alive)),
    // Peers.
    (&[" became active"], |m| m.with_peer(Kind::Reachable).filter(|fact| fact.peer != 0)),
    (&["established TCP streaming connection with remote peer", "established a TCP streaming connection with peer "], |m| {
        let reads = m.fields.get("stream-reader-type").is_some() || m.after.contains("reader");
        m.with_peer(if reads { Kind::Reachable } else { Kind::Alive })
    }),
    (&["lost TCP streaming connection with remote peer", "lost the TCP streaming connection with peer "],
        |m| m.failed(Kind::Unreachable, m.fields.get("stream-reader-type").is_some())),
    (&[" became inactive"], |m| m.failed(Kind::Unreachable, false).filter(|fact| fact.peer != 0)),
    // Without an error, the first probe after the start has not returned yet.
    (&["prober detected unhealthy status"], |m| match m.fields.get("rtt").is_some() && m.fields.any(&["error", "reason"]).is_none() {
        true => just(Kind::Alive),
        false => m.failed(Kind::ProbeFailed, false),
    }),
    (&["health check for peer ", "failed to reach the peer URL", "failed to reach the peerURL(",
       "the connection to peer "], |m| m.failed(Kind::ProbeFailed, false)),
    (&["the clock difference against peer ", "prober found high clock drift"], |m| {
        // The prober takes half of a slow response for a difference of the clocks.
        let drift = m.duration("clock-drift", m.after)?;
        let round_trip = m.duration("rtt", m.fields.get("round-trip").unwrap_or_default()).unwrap_or(0);
        Some(m.with_peer(if round_trip > drift / 16 && drift < 30 * SECOND { Kind::Warning } else { Kind::ClockAhead })?.value(Some(drift)))
    }),
    (&["cluster ID mismatch", "the peer is in another cluster"], |m| {
        let peer = m.fields.any(&["remote-peer-id", "remote-peer-server-name", "peer"]).or(past(m.after, "["));
        // The value is 1 if the line names no other cluster, and 2 if it does.
        let ids = m.fields.get("remote-peer-cluster-id").zip(m.fields.get("local-member-cluster-id"));
        let value = ids.map(|(remote, own)| if remote.is_empty() || remote == own { 1 } else { 2 });
        Some(Fact::new(Kind::Mismatch).peer(peer.and_then(id)).value(value).notes(m.cluster()))
    }),
    (&["dropped internal Raft message", "dropped internal raft message", "dropped Raft message", "sending buffer is full"], |m| {
        m.with_peer(if m.fields.get("remote-peer-active") == Some("false") { Kind::Alive } else { Kind::Warning })
    }),
    (&["prober found high round-trip time"], |m| m.delay(Delay::RoundTrip, "rtt")),
    (&["rejected connection"], |m| {
        let error = m.fields.get("error").unwrap_or(m.after);
        let is_tls = ["x509", "certificate", "tls: ", "open "].iter().any(|words| error.contains(words));
        Some(Fact::new(if is_tls { Kind::TlsRefused } else { Kind::Warning }).topic(&shape(error)))
    }),
    // The line before has told the same of this peer.
    (&["failed to get version", "cannot get the version of member "], |_| just(Kind::Warning)),
    (&["cannot read the peer's stream"], |m| match m.fields.get("reason") {
        Some(reason) if reason.ends_with("another lineage") => m.with_peer(Kind::Mismatch),
        _ => just(Kind::Warning),
    }),
    (&["failed resolving host ", "failed to resolve URL Host"], |_| just(Kind::Unresolved)),
    (&["file descriptor limit is used", "of file descriptors are used"], |_| just(Kind::FileLimit)),
    (&["applying snapshot"], |_| just(Kind::SnapshotReceived)),
    // What a Quorate measures.
    (&["this member did not run"], |m| m.delay(Delay::Pause, "took")),
    (&["a write of the WAL is slow"], |m| m.delay(Delay::Wal, "took")),
    (&["writes wait, and none is applied"], |m| m.delay(Delay::Writes, "took")),
    (&["nothing arrives from the peer"], |m| m.delay(Delay::Silence, "took")),
    (&["the clock of this machine was stepped"], |m| {
        let by = m.fields.get("by")?;
        Some(Fact::new(Kind::ClockStepped).value(by.strip_prefix('-').map_or(duration(by), |back| duration(back).map(|it| -it))))
    }),
    // Slowness.
    (&["slow fdatasync", "sync duration of ", "disk is much slower than the others"], |m| m.lasting(Kind::SlowSync, "took")),
    (&["a write of the log hangs"], |m| {
        Some(Fact::new(Kind::SlowSync).value(m.fields.get("stalled-ms").and_then(number).map(|ms| ms.min(1 << 32) as i64 * 1000)))
    }),
    (&["failed to send out heartbeat on time"], |m| {
        Some(Fact::new(Kind::LateHeartbeat).value(m.duration("exceeded-duration", past(m.after, " for ").unwrap_or_default())))
    }),
    (&["apply request took too long", "apply entries took too long"], |m| m.slow_request(m.duration("took", m.after))),
    (&["request stats"], |m| {
        // A call for a lock or for maintenance is long by its nature.
        let method = m.fields.get("response type").unwrap_or_default();
        let may_last = ["Lock/", "Election/", "Maintenance/", "/Compact"].iter().any(|part| method.contains(part));
        // etcd has the size of a read in its line "took too long" as well, and it must count once.
        let is_repeated = m.fields.get("caller").is_some_and(|caller| caller.starts_with("v3rpc/"));
        let once = |fact: Fact| Fact { size: if is_repeated { 0 } else { fact.size }, ..fact };
        // At the level `debug` every request has this line.
        match m.duration("time spent", "").filter(|took| !may_last && *took >= SECOND / 10) {
            Some(took) => m.slow_request(Some(took)).map(once),
            None => just(Kind::Alive),
        }
    }),
    (&["request \""], |m| {
        let took = m.after.rsplit_once("took too long (")?.1;
        m.slow_request(m.duration("took", took))
    }),
    (&["timed out waiting for read index response", "waiting for ReadIndex response took too long", "publish error: ",
       "failed to publish local member", "etcdserver: request timed out"], |m| Some(Fact::new(Kind::TimedOut).value(m.duration("timeout", "")))),
    (&["trace[", "server is likely overloaded", "avoid queries with large range"], |_| just(Kind::Alive)),
    // An operator's acts.
    (&["starting to defragment the storage backend", "starting defragment", "defragmenting"], |_| just(Kind::Act(Act::Defragmenting))),
    (&["finished defragment", "failed to defragment"], |m| match m.fields.get("error").unwrap_or(m.after).contains("space left on") {
        true => just(Kind::DiskFull),
        false => m.lasting(Kind::Act(Act::Defragmented), "took"),
    }),
    (&["finished scheduled compaction"], |m| m.lasting(Kind::Act(Act::Compacted), "took").filter(|fact| fact.value >= SECOND).or(just(Kind::Alive))),
    (&["sending database snapshot to client"], |_| just(Kind::Act(Act::Backup))),
    (&["updated member"], |m| m.with_peer(Kind::Act(Act::PeerUrl))),
    (&["enabled authentication", "Authentication enabled"], |_| just(Kind::Act(Act::AuthEnabled))),
    (&["disabled authentication", "Authentication disabled"], |_| just(Kind::Act(Act::AuthDisabled))),
    (&["changed a password of a user", "deleted a user", "deleted a role", "auth: deleted role ", "revoked a role from a user",
       "revoked a permission", "auth: revoked "], |_| just(Kind::Act(Act::AuthChanged))),
    // Alarms.
    (&["message exceeded backend quota"], |_| just(Kind::OverQuota)),
    (&["alarm raised", "alarm NOSPACE raised", "alarm CORRUPT raised", "/health false due to an alarm", "/health error due to "], |m| {
        let alarm = m.fields.get("alarm").unwrap_or(m.after);
        let accused = m.fields.get("from").and_then(id);
        if alarm.contains("CORRUPT") { Some(Fact::new(Kind::Diverged).peer(accused)) } else { just(Kind::NoSpace) }
    }),
    (&["alarm disarmed", "this member takes part in its cluster again"], |_| just(Kind::Disarmed)),
    (&["database space exceeded"], |_| just(Kind::NoSpace)),
    (&["failed to apply request", "retrying of unary invoker failed"], |m| {
        let error = m.fields.get("error").or(m.after.rsplit_once("err is ").map(|parts| parts.1))?;
        let is_full = error.contains("etcdserver: no space") || error.contains("database space exceeded");
        if is_full { just(Kind::NoSpace) } else { just(Kind::AuthRefused).filter(|_| is_auth_error(error)) }
    }),
    (&["the disk is nearly full", "no room on the disk"], |_| just(Kind::DiskFull)),
    (&["found different hash values", "found hash mismatch", "mismatched hashes", "Detected compaction hash mismatch", "alarm CORRUPT raised by peer ",
       "same compact revision then hashes must match", "failed compaction hash check", "raising a CORRUPT alarm", "etcdserver: corrupt cluster"],
        |m| m.with_peer(Kind::Diverged)),
    (&[", expected hash "], |m| Some(Fact::new(Kind::Diverged).peer(past(m.before, " from member ").and_then(id)))),
    // Self-healing.
    (&["found damage in the database"], |_| just(Kind::Healing(Step::Damaged))),
    (&["starting again, to "], |_| just(Kind::Healing(Step::Again))),
    (&["this member repairs it from a majority"], |_| just(Kind::Healing(Step::Repairing))),
    (&["repaired the database with a peer's state"], |_| just(Kind::Healing(Step::Repaired))),
    (&["the log was damaged; its segments were removed"], |_| just(Kind::Healing(Step::LogShed))),
    (&["this member asks to be replaced"], |m| {
        let has_gone_back = m.fields.get("reason").is_some_and(|reason| reason.contains("has gone back"));
        Some(Fact::new(Kind::Healing(Step::Replacing)).value(Some(has_gone_back.into())))
    }),
    (&["removed a member that has lost its log"], |m| Some(Fact::new(Kind::Healing(Step::Evicted)).peer(m.fields.get("removed-member-id").and_then(id)))),
    (&["joining the cluster as a learner with a new id"], |_| just(Kind::Healing(Step::Joined))),
    (&["this learner has the data, and is a voter now"], |_| just(Kind::Healing(Step::Voter))),
    (&["waiting for a majority of the cluster, or for all "], |_| just(Kind::Healing(Step::Waiting))),
    (&["this member cannot mend itself", "self-healing cannot repair or replace this member"], |_| just(Kind::Healing(Step::GaveUp))),
    // Ends.
    (&["has already been bootstrapped"], |m| Some(ended(Ending::Bootstrapped)?.own(m.before.trim_end().rsplit(' ').next().and_then(id)))),
    (&["is out of range [lastIndex(", "is out of range [last_index "], |m| Some(ended(Ending::LogTooShort)?.value(number(m.after).map(u64::cast_signed)))),
    (&["crc mismatch", "cannot be repaired", "failed to recover v3 backend from snapshot", "recovering backend from snapshot error",
       "failed to find database snapshot file", "database file (", "freepages: failed to get all reachable pages", "invalid freelist page",
       "state.commit ", "wal: file not found", "wal: snapshot not found", "wal: max entry size limit exceeded", "is damaged at offset", ": damaged: ",
       "part of this member's data was removed", "found data inconsistency with peers", "checkInitialHashKV failed"], |m| {
        let was_refused = ["not permitted", "permission denied"].iter().any(|error| m.fields.get("error").unwrap_or(m.after).contains(error));
        ended(if was_refused { Ending::Other } else { Ending::Damaged })
    }),
    (&["has been permanently removed from the cluster", "data-dir used by this member must be removed"], |_| ended(Ending::Removed)),
    (&["member count is unequal", "error validating peerURLs", "couldn't find local name", "error verifying flags", "failed to verify flags",
       "--initial-cluster must include", "--initial-cluster has ", "cluster cannot be downgraded",
       "invalid downgrade;", "incompatible with current running cluster", "has previously registered with discovery", "error setting up initial cluster",
       "conflicting environment variable", "cannot access data directory", "flag provided but not defined",
       "\" for flag -", "invalid boolean value \"", "flag needs an argument: -", "not a member of the etcd cluster"], |_| ended(Ending::Configuration)),
    (&["cannot fetch cluster info from peer urls"], |_| ended(Ending::Other)),
    // The system about a member.
    (&[".service: Main process exited, code=", ".service: main process exited, code="], |m| {
        ended(Ending::Killed).filter(|_| is_about_member(m.before) && !m.after.contains("TERM") && !m.after.contains("status=0"))
    }),
    (&["Killed process ", "Kill process ", "reaped process ", ",task="], |m| ended(Ending::OutOfMemory).filter(|_| is_about_member(m.after))),
    (&[".service: Failed with result 'oom-kill'", ".service: A process of this unit has been killed by the OOM killer", " invoked oom-killer"],
        |m| ended(Ending::OutOfMemory).filter(|_| is_about_member(m.before))),
];

/// Phrases that other programs write too. They count only in a line that has the form of a member's.
#[rustfmt::skip]
const COMMON: &[(&[&str], Meaning)] = &[
    (&["Running: "], |m| just(Kind::Boot).filter(|_| m.fields.get("args").is_some())),
    (&["received signal; shutting down", "received signal while starting", " signal, shutting down"], |_| just(Kind::Stopping)),
    (&["name = "], |m| about([Note::Name(word(m.after)?)]).filter(|_| m.before.is_empty() || m.before.ends_with(": "))),
    (&["data dir = "], |m| about([Note::Directory(word(m.after)?)])),
    (&["force new cluster"], |_| about([Note::Setting("force-new-cluster", 1)])),
    (&["heartbeat = "], |m| m.setting("heartbeat-interval")),
    (&["election = "], |m| m.setting("election-timeout")),
    (&["snapshot count = "], |m| m.setting("snapshot-count")),
    (&["initial cluster = "], |m| about(initial(m.after))),
    (&["failed to read "], |m| m.failed(Kind::Unreachable, true).filter(|fact| fact.peer != 0 && m.after.contains(" on "))),
    (&["failed to dial ", "failed to write ", "failed to heartbeat "],
        |m| m.failed(Kind::Unreachable, false).filter(|fact| fact.peer != 0 && m.after.contains(" on "))),
    (&["no such host", "server misbehaving", "failure in name resolution", "dial tcp: lookup "], |_| just(Kind::Unresolved)),
    (&["x509: ", "tls: bad certificate", "HTTP response to HTTPS client"], |_| just(Kind::TlsRefused)),
    (&DUMPS, |_| ended(Ending::Killed)),
    (&AUTH_ERRORS, |_| just(Kind::AuthRefused)),
    (&["too many open files"], |_| just(Kind::FileLimit)),
    (&["no space left on device", "No space left on device", "disk quota exceeded"], |_| just(Kind::DiskFull)),
    (&["input/output error", "Input/output error", "read-only file system"], |_| ended(Ending::DiskError)),
    (&["out of memory", "cannot allocate memory"], |_| ended(Ending::OutOfMemory)),
    (&["address already in use", "cannot assign requested address", "permission denied", "no such file or directory"],
        |_| ended(Ending::Configuration)),
    (&["invalid database", "invalid page type", "Page expected to be", "already freed", "unexpected fault address", "bucket not found", "proto: ", "walpb: ",
       "wal error: unexpected EOF"],
        |_| ended(Ending::Damaged)),
];

/// The first lines of the stack dumps with which signals end a Go program.
pub const DUMPS: [&str; 2] = ["SIGQUIT: quit", "SIGABRT: abort"];

/// The errors with which a member refuses credentials.
const AUTH_ERRORS: [&str; 9] = [
    "invalid auth token",
    "invalid password",
    "invalid user ID or password",
    "user name is empty",
    "auth: permission denied",
    "etcdserver: permission denied",
    "revision in header is old",
    "failed to parse a JWT token",
    "failed to parse jwt token",
];

fn is_auth_error(error: &str) -> bool {
    AUTH_ERRORS.iter().any(|known| error.contains(known))
}

/// Words that make a line without a level a warning.
const COMPLAINTS: [&str; 10] =
    ["error", "Error", "failed", "Failed", "cannot ", "could not ", "unable to ", "refused", "timeout", "timed out"];

/// Warnings that healthy members write at each start or stop.
const HARMLESS: [&str; 14] = [
    "not cryptographically signed",
    "environment variable",
    "recommended",
    "eprecated",
    "found invalid file",
    "check file permission",
    "ignoring ",
    "context canceled",
    "closed TCP streaming",
    "closed an existing TCP",
    "Server closed",
    "server closed",
    "closed network connection",
    "grpc server due to error",
];

/// The fields that are shown after a message.
const SHOWN_FIELDS: [&str; 22] = [
    "took",
    "without-service",
    "time spent",
    "rtt",
    "stalled-ms",
    "exceeded-duration",
    "clock-drift",
    "election-timeout",
    "alarm",
    "follower-peer-id",
    "peer-ids",
    "remote-peer-id",
    "peer-id",
    "remote-member-id",
    "peer",
    "added-peer-id",
    "removed-remote-peer-id",
    "signal",
    "remote-addr",
    "error",
    "response",
    "response size",
];

/// All phrases, and for each its meaning and whether it is sure.
static SEARCH: LazyLock<(AhoCorasick, Vec<(Meaning, bool)>)> = LazyLock::new(|| {
    let groups = SURE.iter().map(|group| (group, true)).chain(COMMON.iter().map(|group| (group, false)));
    let (phrases, meanings): (Vec<&str>, _) = groups
        .flat_map(|((phrases, meaning), is_sure)| phrases.iter().map(move |phrase| (*phrase, (*meaning, is_sure))))
        .unzip();
    let mut builder = AhoCorasick::builder();
    builder.kind(Some(AhoCorasickKind::DFA)).match_kind(MatchKind::LeftmostLongest);
    (builder.build(phrases).expect("the phrases are few"), meanings)
});

fn is_about_member(text: &str) -> bool {
    let mut words = text.split([' ', '(', ')', ',', '@', ':']);
    words.any(|word| ["etcd", "etcd2", "etcd3", "etcd-member", "quorate", "k3s", "k3s-server"].contains(&word))
}

/// The text of all phrases and fields. It has no word of any user's.
pub fn vocabulary() -> impl Iterator<Item = &'static str> {
    SURE.iter().chain(COMMON).flat_map(|(phrases, _)| phrases.iter().copied()).chain(SHOWN_FIELDS)
}

/// What `line` says. `is_members` is true if its form shows that a member wrote it.
pub fn fact_of(line: &Line<'_>, is_members: bool) -> Option<Fact> {
    if line.writer == Writer::Other {
        return None;
    }
    if ["...", "…", "....", ".....", "......", "[...]", "(...)", "<snip>", "[snip]", "--"].contains(&line.message) {
        return just(Kind::Hole);
    }
    let search = |text| search(text, &line.fields, is_members, line.is_fatal);
    let in_error = || line.fields.any(&["error", "reason"]).and_then(search);
    let is_end = |fact: &Fact| matches!(fact.kind, Kind::Ended(_) | Kind::DiskFull);
    let fact = if line.is_fatal {
        let fact = in_error().filter(is_end).or_else(|| search(line.message).filter(is_end));
        match fact {
            Some(Fact { kind: Kind::DiskFull, .. }) => ended(Ending::DiskFull),
            None if is_members => ended(Ending::Other),
            fact => fact,
        }
    } else {
        let states_cause = |fact: &Fact| {
            matches!(fact.kind, Kind::Unresolved | Kind::TlsRefused | Kind::AuthRefused | Kind::FileLimit)
        };
        search(line.message).or_else(|| in_error().filter(|fact| is_end(fact) || states_cause(fact)))
    };
    let mut fact = Fact { is_fatal: line.is_fatal, ..fact.or_else(|| is_members.then(|| unknown(line)))? };
    if fact.own == 0 {
        fact.own = line.fields.get("local-member-id").and_then(id).unwrap_or(0);
    }
    // Warnings about different peers must not form one series.
    if let Some(peer) = line.fields.any(&PEER_FIELDS).filter(|_| fact.kind == Kind::Warning) {
        let words = format!("{} {peer}", fact.topic);
        fact = fact.topic(&words);
    }
    Some(fact)
}

/// A member's line that has no known phrase.
fn unknown(line: &Line<'_>) -> Fact {
    let has = |text: &str, words: &[&str]| words.iter().any(|word| text.contains(word));
    let warns = line.warns.unwrap_or_else(|| has(line.message, &COMPLAINTS) && !line.message.starts_with(['/', '\t']));
    let error = if warns { line.fields.get("error").unwrap_or_default() } else { "" };
    if !warns || has(line.message, &HARMLESS) || has(error, &HARMLESS) {
        return Fact::new(Kind::Alive);
    }
    Fact::new(Kind::Warning).topic(&(shape(line.message) + &shape(error)))
}

/// The end that `text` tells, given that it is the last line of a process that failed.
pub fn ending_in(text: &str) -> Option<Ending> {
    match search(text, &Fields::default(), true, true)?.kind {
        Kind::Ended(ending) => Some(ending),
        _ => None,
    }
}

/// True if `message` is the first line of a panic.
pub fn is_panic(message: &str) -> bool {
    message.starts_with("panic: ") || message.starts_with("fatal error: ")
}

/// The function, if `message` is a frame of etcd or of its database in the stack of a panic.
pub fn frame(message: &str) -> Option<&str> {
    let is_ours = ["go.etcd.io/", "github.com/coreos/", "github.com/etcd-io/"].iter().any(|at| message.starts_with(at));
    let only_reports = || ["capnslog", "/zap", "Panic", "Assert"].iter().any(|word| message.contains(word));
    (is_ours && !only_reports()).then(|| message.rsplit_once('(')).flatten().map(|(function, _)| function)
}

fn search(text: &str, fields: &Fields<'_>, is_members: bool, is_fatal: bool) -> Option<Fact> {
    let (phrases, meanings) = &*SEARCH;
    for place in phrases.find_iter(text) {
        let (meaning, is_sure) = meanings[place.pattern().as_usize()];
        let fact = meaning(&Found { before: &text[..place.start()], after: &text[place.end()..], fields });
        if is_sure {
            return fact;
        }
        // An error of the system ends a member only if the line says so. journald does not show the level.
        // etcd 2.0 has no levels, and writes the error that ends it after its own name.
        let ends = is_fatal || ["listen ", "cannot ", "etcd: "].iter().any(|first| text.starts_with(first));
        if let Some(fact) = fact.filter(|fact| is_members && (ends || !matches!(fact.kind, Kind::Ended(_)))) {
            return Some(fact);
        }
    }
    None
}

/// The message of `line` with its important fields.
pub fn text_of(line: &Line<'_>) -> Box<str> {
    const LETTERS_MAX: usize = 300;
    let short = |text: &str| harmless(&unescaped(&text[..text.floor_char_boundary(2 * LETTERS_MAX)]), LETTERS_MAX);
    let mut text = short(line.message.trim_end());
    for (name, value) in
        SHOWN_FIELDS.iter().filter_map(|name| Some((name, line.fields.get(name).filter(|value| !value.is_empty())?)))
    {
        text.extend([" ", name, "=", &short(value)]);
    }
    text.truncate(text.floor_char_boundary(2 * LETTERS_MAX));
    text.into()
}
