//! `check`: examines the files of a stopped member, and changes none of them. `execute` in `lib.rs` runs the command.
//!
//! The command reads everything that the member would ever read. It repairs the files as a starting member would, but
//! in memory only. So only real damage is reported, and not the traces of a crash. Then log and database are compared:
//! they must belong to the same member, and agree about the last entry that both have.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use prost::Message as _;
use quorate_member::offline::{self, DirContent, LoggedRequest, StoppedMember};
use quorate_member::{DataDirError, MemberConfig};
use quorate_proto::raftpb::{ConfChange, Entry, EntryType};
use quorate_raft::wal::{LoggedRecord, visit_records};
use quorate_runtime::Rt;
use quorate_store::{Store, StoreOptions, verify_database};
use quorate_types::{LogIndex, Term};
use serde::Serialize;

use crate::directory::stopped::{Patience, locked, runs_on};
use crate::disks::overlay;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};

/// The advice for damage that has no advice of its own.
const ADVICE: &str = "Restore this member from a snapshot or a backup, or remove it from the cluster and add it again with an \
                      empty data directory";

/// The log is replayed without a limit on the number of learners, because the cluster has already accepted its changes.
const ANY_LEARNERS: usize = usize::MAX;

/// The result of an examination.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct CheckReport {
    /// One text for each fault. It says what is wrong, where, and what to do.
    pub faults: Vec<String>,
    /// Lines that describe the log and the database, as far as they could be read.
    pub summary: Vec<String>,
}

/// Examines a data directory and prints the findings. Fails if there are faults.
pub async fn run(rt: &Rt, data_dir: &Path, wal_dir: Option<PathBuf>, patience: Patience, format: Format) -> Outcome {
    let findings = examine(rt, data_dir, wal_dir, patience).await?;
    match format {
        Format::Json => output::write_out(&output::json_line(&findings))?,
        _ => {
            let lines = findings.summary.iter().chain(&findings.faults);
            output::write_out(&lines.map(|line| format!("{line}\n")).collect::<String>())?;
        }
    }
    match findings.faults.len() {
        0 => Ok(()),
        1 => Err(Failure::new("1 fault was found")),
        count => Err(Failure::new(format!("{count} faults were found"))),
    }
}

/// Examines a data directory.
pub async fn examine(rt: &Rt, data_dir: &Path, wal_dir: Option<PathBuf>, patience: Patience) -> Outcome<CheckReport> {
    let config = MemberConfig { wal_dir, ..MemberConfig::single("", data_dir, "", "") };
    let above = overlay::read_only(rt);
    let mut findings = CheckReport::default();
    if !rt.exists(data_dir).map_err(Failure::io("stat", data_dir))? {
        return Err(Failure::new(format!("stat {}: no such file or directory", data_dir.display())));
    }
    let claimed = locked(rt, patience, || match offline::claim(&above, &config) {
        Err(DataDirError::Locked { .. }) => Ok(None),
        claimed => Ok(Some(claimed)),
    })
    .await?;
    let _lock = match claimed.ok_or_else(|| runs_on(data_dir))? {
        Ok((DirContent::Member, lock)) => lock,
        Ok((DirContent::Nothing, _)) if has_applied(&above, &config) => {
            findings.add(
                DataDirError::Incomplete { present: config.database_path(), missing: config.wal_path() }.to_string(),
            );
            return Ok(findings);
        }
        Ok((DirContent::Nothing, _)) => {
            let what = format!("{} has no member's data", data_dir.display());
            return Err(Failure::new(what).advise("Give the --data-dir with which the member runs"));
        }
        Err(error) => {
            findings.add(error.to_string());
            return Ok(findings);
        }
    };
    if let Err(error) = offline::check_finished(&above, &config) {
        findings.add(error.to_string());
    }
    log(&above, &config, &mut findings);
    let opened = StoppedMember::open(&above, &config);
    let has_served = opened.as_ref().is_ok_and(|member| member.named_lineage().is_some());
    let small_files = offline::faults_of_small_files(&above, &config, has_served);
    findings.faults.extend(small_files.map_err(Failure::io("read", &config.member_dir()))?);
    match opened {
        Ok(member) => agreement(&above, &member, &config, &mut findings),
        Err(error) => findings.add(error.to_string()),
    }
    let database = config.database_path();
    // A new overlay, because the database is opened once more.
    match verify_database(&overlay::read_only(rt), &database) {
        Ok(faults) => faults.iter().for_each(|what| findings.add(format!("{}: {what}. {ADVICE}", database.display()))),
        Err(error) => findings.add(error.to_string()),
    }
    Ok(findings)
}

/// True if there is a database that was in use. An interrupted first start may leave an empty database, which does not
/// count.
fn has_applied(rt: &Rt, config: &MemberConfig) -> bool {
    let database = config.database_path();
    database.exists()
        && Store::open(rt, &database, StoreOptions::default()).map_or(true, |store| store.durable_index().0 > 0)
}

impl CheckReport {
    fn add(&mut self, fault: String) {
        // The member's own code may report a fault that an earlier step has found.
        if !self.faults.contains(&fault) {
            self.faults.push(fault);
        }
    }
}

/// Reads every record of the log, also those that the next start would not need.
fn log(rt: &Rt, config: &MemberConfig, findings: &mut CheckReport) {
    let dir = config.wal_path();
    let (mut first, mut last, mut unreadable) = (None, 0, Vec::new());
    let torn = visit_records(rt, &dir, |record| {
        if let LoggedRecord::Entry(entry) = record {
            first.get_or_insert(entry.index());
            last = entry.index();
            if !is_readable(&entry) {
                unreadable.push(entry.index());
            }
        }
    });
    match torn {
        Ok(torn) => {
            let end = match torn {
                Some(torn) => format!(
                    ", and an unfinished write at its end, which the next start removes ({} bytes)",
                    torn.lost_bytes
                ),
                None => String::new(),
            };
            findings.summary.push(match first {
                Some(first) => format!("log: entries {first} to {last}{end}"),
                None => format!("log: no entries{end}"),
            });
        }
        Err(error) => findings.add(error.to_string()),
    }
    if let Some(index) = unreadable.first() {
        findings.add(format!(
            "{}: entry {index} has content that this version does not know. Start the version that has written it",
            dir.display()
        ));
    }
}

fn is_readable(entry: &Entry) -> bool {
    let Some(data) = entry.data.clone().filter(|data| !data.is_empty()) else { return true };
    match entry.r#type() {
        EntryType::EntryConfChange => ConfChange::decode(data).is_ok(),
        _ => LoggedRequest::decode(data).is_ok(),
    }
}

/// Compares the log with the database.
fn agreement(rt: &Rt, member: &StoppedMember, config: &MemberConfig, findings: &mut CheckReport) {
    let view = member.store.reader().view();
    let (applied, applied_term) = view.applied();
    findings.summary.push(format!("member {} of cluster {}", member.id, member.cluster_id));
    findings.summary.push(format!(
        "database: revision {}, {} keys, the state after entry {applied} of term {applied_term}",
        view.revision(),
        view.key_count()
    ));
    if let Some(count) = view.v2_key_count() {
        findings
            .summary
            .push(format!("database: index {}, {count} keys and directories of the v2 API", view.v2_index()));
    }
    if let Err(error) = member.check_log_end(config) {
        findings.add(error.to_string());
        return;
    }
    let wal = config.wal_path();
    let mut fault = |what: String| findings.add(format!("{}: {what}. {ADVICE}", wal.display()));
    if let Some(term) = term_at(member, applied).filter(|term| *term != applied_term) {
        fault(format!(
            "entry {applied} has term {term}, and the database says {applied_term}: log and database belong to different members"
        ));
    } else if let Some(why) = member.foreign_database(&member.saved_lineage(rt, config).unwrap_or_default()) {
        fault(format!("log and database belong to different members: {why}"));
    }
    if member.hard_state.term() < applied_term.0 {
        fault(format!(
            "the log's term is {}, but the database holds an entry of term {applied_term}",
            member.hard_state.term()
        ));
    }

    let voters: BTreeSet<u64> =
        view.members().iter().filter(|member| !member.is_learner).map(|member| member.id.0).collect();
    if !voters.is_empty() && voters != view.conf_state().voters.iter().copied().collect() {
        findings.add(format!(
            "{}: its members and Raft's configuration differ. {ADVICE}",
            config.database_path().display()
        ));
    }
    // Changes that the database does not contain yet may add this member, or remove it.
    let mut membership = member.store.membership();
    for entry in member.entries.iter().filter(|entry| entry.index() > applied.0) {
        if entry.r#type() == EntryType::EntryConfChange
            && let Ok(change) = ConfChange::decode(entry.data.clone().unwrap_or_default())
        {
            // The error is ignored: the cluster has refused such a change too.
            let _ = membership.apply(&change, ANY_LEARNERS);
        }
    }
    let is_known = membership.members().iter().any(|known| known.id == member.id);
    if membership.is_removed(member.id) {
        findings.add(format!(
            "{}: this member was removed from its cluster. Add it again with an empty data directory",
            config.data_dir.display()
        ));
    } else if !is_known && !membership.members().is_empty() {
        findings.add(format!(
            "{}: the log is of member {}, which the database does not know: log and database belong to different members. {ADVICE}",
            wal.display(),
            member.id
        ));
    }
}

/// The term of an entry in the log. `None` if the log does not have it.
fn term_at(member: &StoppedMember, index: LogIndex) -> Option<Term> {
    if index.0 == member.base.index {
        return Some(Term(member.base.term));
    }
    member.entries.iter().find(|entry| entry.index() == index.0).map(|entry| Term(entry.term()))
}
