//! Checks the log after each test: a member must warn of what the test has done to it, and of nothing else.
//!
//! An operator learns to ignore a warning that comes without a reason. A new warning with a reason needs a line here.

use std::collections::BTreeMap;

use super::verdict::{Verdict, demand};

/// The tests with several members. These never start at the same moment, and one may stop while others run.
const CLUSTERS: &str = "limits outage corruption failover healing full_disk";

/// Words from a warning or an error, the tests that always cause it, and further tests that may cause it.
const CAUSED: &[(&str, &str, &str)] = &[
    // Peers.
    ("cannot read the peer's stream", "outage", CLUSTERS),
    ("failed to reach the peer URL", "", CLUSTERS),
    ("failed to get version", "", CLUSTERS),
    ("failed to parse cluster version", "", "healing"),
    ("prober detected unhealthy status", "outage", CLUSTERS),
    ("prober found high round-trip time", "", "outage failover full_disk healing"),
    ("nothing arrives from the peer", "outage", CLUSTERS),
    ("writes wait, and none is applied", "outage", CLUSTERS),
    ("waiting for ", "", CLUSTERS),
    ("no leader since the start", "", CLUSTERS),
    // Two members that start at the same instant may split their votes for seconds.
    ("could not publish this member", "", "outage corruption"),
    ("lost TCP streaming connection", "outage", CLUSTERS),
    ("peer became inactive", "outage", CLUSTERS),
    // The refusal of an initial member that is still starting can arrive after its own first stream.
    ("the peer does not know this member yet", "", CLUSTERS),
    ("messages from the peer are dropped", "", CLUSTERS),
    ("failed to find remote peer in cluster", "", "healing"),
    ("ignored streaming request; ID mismatch", "", "healing"),
    ("the cluster goes on without this member", "outage", CLUSTERS),
    ("its snapshot may lack acknowledged writes", "outage", ""),
    // Power failures.
    ("repaired WAL", "", "failover full_disk"),
    ("the log ended in a write that was never acknowledged", "", "failover full_disk"),
    // Slow members.
    ("leader failed to send out heartbeat on time", "", "failover outage"),
    ("slow fdatasync", "", "failover outage"),
    ("a write of the WAL is slow", "", "failover outage full_disk"),
    ("this member did not run", "", "failover outage"),
    ("disk is much slower than the others", "", "failover"),
    // Changes of members.
    ("rejecting promote learner", "", "healing"),
    ("failed to promote a member", "", "healing"),
    ("rejected stream from remote peer because it was removed", "", "healing"),
    ("permanently removed from the cluster", "", "healing"),
    ("data-dir used by this member must be removed", "", "healing"),
    // Alarms and health.
    ("alarm raised", "", "corruption full_disk"),
    ("alarm disarmed", "", "corruption full_disk"),
    ("/health error", "outage", ""),
    ("Health check error", "outage", ""),
    ("failed to get hashKV", "", "corruption"),
    ("failed hash kv request", "", "corruption"),
    ("failed to check hash KV", "", "corruption"),
    ("found different hash values from remote peer", "", "corruption"),
    ("hashes must match", "", "corruption"),
    ("Detected compaction hash mismatch", "", "corruption"),
    ("raising a CORRUPT alarm", "", "corruption"),
    ("an etcd was started on this data directory", "damage", ""),
    ("the database is damaged or missing", "", "corruption healing"),
    ("this member asks to be replaced", "", "healing"),
    ("removed a member that has lost its log", "", "healing"),
    ("this member's log has gone back", "", "healing"),
    ("was not able to check all peers", "", "corruption"),
    ("differs from a majority", "", "corruption"),
    ("the members have different data", "", "corruption"),
    // Full disks.
    ("the disk is nearly full", "full_disk", ""),
    // After a power failure a member posts its messages for some seconds, and that queue may overflow.
    ("could not change the NOSPACE alarm", "", "full_disk"),
    ("disk is nearly full: leadership", "", "full_disk"),
    ("no room on the disk", "", "full_disk"),
    // Users.
    ("invalid auth token", "", "outage"),
    // Requests.
    ("request stats", "outage", "limits failover crowds full_disk healing"),
    ("apply request took too long", "outage", "limits failover crowds"),
    ("v2 response error", "outage", ""),
    ("dropped the response to a client that reads too slowly", "", "limits crowds"),
    ("too many connections", "", "limits"),
];

/// Fails if `log` lacks a warning that `test` causes, or has another one.
pub fn check(test: &str, log: &[String]) -> Verdict {
    let is_in = |tests: &str| tests.split(' ').any(|name| name == test);
    let warnings = log.iter().filter_map(|line| line.split_once(" WARN ").or(line.split_once(" ERROR ")));
    let warnings: Vec<_> = warnings.map(|(_, text)| text).collect();
    // One line of each kind is enough.
    let mut wrong = BTreeMap::new();
    for text in &warnings {
        let mut causes = CAUSED.iter().filter(|(words, ..)| text.contains(words));
        if !causes.any(|(_, always, sometimes)| is_in(always) || is_in(sometimes)) {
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
