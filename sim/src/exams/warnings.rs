//! Checks the log after each exam: a member must warn of what the exam has done to it, and of nothing else.
//!
//! An operator learns to ignore a warning that comes without a reason. A new warning with a reason needs a line here.

use std::collections::BTreeMap;

use super::verdict::{Verdict, demand};

/// The exams with random calls of the v3 API.
const V3: &str = "keys rights accounts";
/// The exams that may have several members. These never start at the same moment.
const CLUSTERS: &str =
    "keys rights accounts v2_keys members times limits outage corruption growth peers failover mending full_disk";
/// The exams in which a member may stop while others run.
const STOPS: &str = "members limits outage corruption growth peers failover mending full_disk";
/// The exams in which a member may lose power.
const POWER_FAILURES: &str = "keys rights accounts times failover v2_keys full_disk";

/// Words from a warning or an error, the exams that always cause it, and further exams that may cause it.
const CAUSED: &[(&str, &str, &[&str])] = &[
    // Peers.
    ("cannot read the peer's stream", "growth peers outage", &[CLUSTERS]),
    ("failed to reach the peer URL", "", &[CLUSTERS]),
    ("failed to get version", "", &[CLUSTERS]),
    ("failed to parse cluster version", "", &["mending"]),
    ("prober detected unhealthy status", "outage", &[CLUSTERS]),
    ("prober found high round-trip time", "", &["outage full_disk mending"]),
    ("waiting for ", "", &[CLUSTERS]),
    ("no leader since the start", "", &[CLUSTERS]),
    // Two members that start at the same instant may split their votes for seconds.
    ("could not publish this member", "", &["outage corruption"]),
    ("lost TCP streaming connection", "growth peers outage", &[STOPS]),
    ("peer became inactive", "growth peers outage", &[STOPS]),
    // The refusal of a founder that is still starting can arrive after that founder's own first stream.
    ("the peer does not know this member yet", "", &[CLUSTERS]),
    ("messages from the peer are dropped", "", &[STOPS]),
    ("failed to send database snapshot", "", &["growth"]),
    ("failed to find remote peer in cluster", "pages", &["members mending"]),
    ("failed version compatibility check", "pages", &[]),
    ("request cluster ID mismatch", "pages", &[]),
    ("error unmarshalling raft message", "pages peers", &[]),
    ("error processing raft message", "peers", &["members"]),
    ("ignored streaming request; ID mismatch", "peers", &["mending"]),
    ("the cluster goes on without this member", "outage", &[STOPS]),
    // Power failures.
    ("repaired WAL", "", &[POWER_FAILURES]),
    ("the log ended in a write that was never acknowledged", "", &[POWER_FAILURES]),
    // Slow members.
    ("leader failed to send out heartbeat on time", "", &["failover outage"]),
    ("slow fdatasync", "", &["failover outage"]),
    ("disk is much slower than the others", "", &["failover"]),
    // Changes of members and versions.
    ("validation on configuration change failed", "members", &[V3]),
    ("leadership transfer failed", "", &["members"]),
    ("rejecting member ", "", &[V3, "members"]),
    ("rejecting promote learner", "", &["members mending"]),
    ("failed to promote a member", "pages", &[V3, "members mending"]),
    ("rejected stream from remote peer because it was removed", "", &["members mending"]),
    ("permanently removed from the cluster", "", &["members mending"]),
    ("data-dir used by this member must be removed", "", &["members mending"]),
    ("the members do not match --initial-cluster", "", &["members"]),
    ("reject downgrade request", "members", &[V3]),
    // Alarms and health.
    ("alarm raised", "", &[V3, "corruption full_disk"]),
    ("alarm disarmed", "", &[V3, "corruption full_disk"]),
    ("/health error", "outage", &[V3]),
    ("Health check error", "outage", &[V3, "members"]),
    ("some health checks cannot be excluded", "pages", &[]),
    ("failed to get hashKV", "pages", &["corruption"]),
    ("failed hash kv request", "", &["corruption"]),
    ("failed to check hash KV", "", &["corruption"]),
    ("found different hash values from remote peer", "", &["corruption"]),
    ("hashes must match", "", &["corruption"]),
    ("Detected compaction hash mismatch", "", &["corruption"]),
    ("raising a CORRUPT alarm", "", &["corruption"]),
    ("an etcd was started on this data directory", "damage", &[]),
    ("the database is damaged or missing", "", &["corruption mending"]),
    ("this member asks to be replaced", "", &["mending"]),
    ("removed a member that has lost its log", "", &["mending"]),
    ("this member's log has gone back", "", &["mending"]),
    ("was not able to check all peers", "", &["corruption"]),
    ("differs from a majority", "", &["corruption"]),
    ("the members have different data", "", &["corruption"]),
    // Full disks.
    ("the disk is nearly full", "full_disk", &[]),
    // After a power failure a member posts its messages for some seconds, and that queue may overflow.
    ("could not change the NOSPACE alarm", "", &["full_disk"]),
    ("disk is nearly full: leadership", "", &["full_disk"]),
    ("no room on the disk", "", &["full_disk"]),
    // Users.
    ("invalid auth token", "", &[V3, "outage"]),
    ("invalid authentication was requested", "logs", &[V3, "v2_users"]),
    ("cannot delete 'root'", "", &[V3]),
    ("'root' user cannot revoke 'root' role", "", &[V3]),
    ("ignored grant role request to a user", "", &[V3]),
    ("cancelled a watch whose user has lost a right", "", &[V3]),
    ("malformed basic auth encoding", "", &["v2_users"]),
    ("a user does not have root role for resource", "", &["v2_users"]),
    ("invalid access for user on key", "", &["v2_users"]),
    ("rejecting HTTP request to prevent DNS rebinding attacks", "", &["pages"]),
    // Requests.
    ("request stats", "logs outage times", &["limits members failover", "crowds full_disk mending"]),
    ("apply request took too long", "outage", &["limits failover", "crowds"]),
    ("v2 response error", "outage", &[]),
    ("failed to receive lease keepalive request", "protocols", &[]),
    ("failed to receive watch request", "protocols", &[]),
    ("dropped the response to a client that reads too slowly", "", &["limits crowds"]),
    ("too many connections", "", &["limits"]),
];

/// Fails if `log` lacks a warning that the exam `exam` causes, or has another one.
pub fn check(exam: &str, log: &[String]) -> Verdict {
    let is_in = |exams: &str| exams.split(' ').any(|name| name == exam);
    let warnings = log.iter().filter_map(|line| line.split_once(" WARN ").or(line.split_once(" ERROR ")));
    let warnings: Vec<_> = warnings.map(|(_, text)| text).collect();
    // One line of each kind is enough.
    let mut wrong = BTreeMap::new();
    for text in &warnings {
        let mut causes = CAUSED.iter().filter(|(words, ..)| text.contains(words));
        if !causes.any(|(_, always, sometimes)| is_in(always) || sometimes.iter().any(|exams| is_in(exams))) {
            wrong.insert(text.get(..30).unwrap_or(text), format!("\n   a warning has no reason: {text:.200}"));
        }
    }
    for (words, ..) in CAUSED.iter().filter(|(_, always, _)| is_in(always)) {
        if !warnings.iter().any(|text| text.contains(words)) {
            wrong.insert(words, format!("\n   a warning is missing: {words}"));
        }
    }
    demand(wrong.is_empty(), &format!("the log is wrong:{}", String::from_iter(wrong.into_values())))
}
