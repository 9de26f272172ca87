//! The audit log of simulated members. It keeps every line, so the checker `audit_log` can demand each one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_member::audit::{AuditLine, AuditLog, AuditOutput};
use quorate_runtime::mark;
use quorate_sim_oracle::checkers::AuditEvidence;

thread_local! {
    /// Each run has a thread of its own.
    static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug)]
struct Kept;

impl AuditOutput for Kept {
    fn write(&self, line: &[u8], _: &AuditLine<'_>) {
        // A call may end while its thread does.
        _ = LINES.try_with(|lines| lines.borrow_mut().push(String::from_utf8_lossy(line).into_owned()));
    }
}

/// An audit log that also records the reads under `prefix`.
pub(crate) fn of(prefix: &str) -> AuditLog {
    AuditLog { output: Arc::new(Kept), read_prefixes: [prefix.to_owned()].into() }
}

/// The lines of all members of this run. `logged` tells how often they have logged each message.
pub(crate) fn evidence(audit: &AuditLog, logged: &BTreeMap<String, u64>) -> AuditEvidence {
    let repairs = logged.get("INFO repaired the database with a peer's state").copied().unwrap_or(0);
    let transfers = vec![("PeerSnapshot", mark::count("snapshot_installed")), ("PeerRepair", repairs)];
    AuditEvidence { lines: LINES.take(), read_prefix: audit.read_prefixes.concat(), transfers }
}
