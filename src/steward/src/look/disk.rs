//! Finds out what the volume of a starting member holds. All functions block on the disk.

use quorate_member::inner::{self, Examined, Finding, FoundingPlan, data_dir, history_file, record_file};
use quorate_member::{AutoRepair, DataDirError, DesiredState, MemberConfig, StartError};
use quorate_raft::wal::WalError;
use quorate_runtime::Rt;
use quorate_store::{Member as StoredMember, ReadError, applied_of_database};
use quorate_types::history::History;
use quorate_types::{ClusterId, MemberId, Revision};

use crate::decide::{Fault, Files, Survivor};
use crate::record::Record;
use crate::repair::WholeLog;
use crate::wire::Refusal;
use crate::{holdings, restore};

/// What tells one volume from another, beside its number: whether it has a log, and its saved history.
pub type Mark = (bool, Option<((MemberId, ClusterId), History)>);

/// What a volume holds.
#[derive(Default)]
pub struct Volume {
    pub record: Record,
    pub mark: Mark,
    /// `None` if it holds no member. [`Files::cluster`] is left to the caller.
    pub files: Option<Files>,
    pub id: u64,
    pub history: History,
    /// `None` if the database was not opened.
    pub members: Option<Vec<StoredMember>>,
    pub removed: Vec<MemberId>,
    /// The term and the last index of the log, if it was opened.
    pub log_end: Option<(u64, u64)>,
    /// The open files, if the member can start with them as they are.
    pub opened: Option<Box<Examined>>,
    /// For a repair.
    pub whole_log: Option<WholeLog>,
    /// The description of the fault, and the error that has shown it in this process.
    pub trouble: Option<(String, Option<StartError>)>,
    /// Why nothing is known of the data in damaged files.
    pub unreadable: Option<Refusal>,
}

pub fn mark(rt: &Rt, config: &MemberConfig) -> Result<Mark, DataDirError> {
    let saved =
        history_file::read(rt, config).map_err(|source| DataDirError::Io { path: config.member_dir(), source })?;
    Ok((data_dir::has_member(rt, config)?, saved))
}

/// True if the operator tells this member to go on alone.
pub fn is_told_to_force(config: &MemberConfig, desired: Option<&DesiredState>, record: &Record) -> bool {
    let asked = super::asked(config, desired, record);
    asked.forces || asked.survivor == Some(Survivor::This)
}

/// Reads the volume. It changes only what each start does, such as the torn end of the log. `failed` is the error of a start
/// with these files.
pub fn read(
    rt: &Rt,
    config: &MemberConfig,
    desired: Option<&DesiredState>,
    failed: Option<StartError>,
) -> Result<Volume, StartError> {
    let io = |source| DataDirError::Io { path: config.member_dir(), source };
    Record::allow_repairs(rt, config).map_err(io)?;
    if let Some(fault) = record_file::fault(rt, config).map_err(io)? {
        tracing::info!(fault, "found a fault in member/quorate.mending");
    }
    let (mark, record) = (mark(rt, config)?, Record::read(rt, config).map_err(io)?);
    let (has_log, forces) = (mark.0, is_told_to_force(config, desired, &record));
    let id = mark.1.as_ref().map(|((id, _), _)| *id).filter(|_| has_log);
    let id = id.or_else(|| FoundingPlan::of(config).ok().map(|plan| plan.own)).unwrap_or_default().0;
    let mut found = record.finding.clone().map(|(finding, reason)| (finding, reason, None));
    // redb may abort the process over damage, so a member does not look again unless its operator insists.
    let opens = match &found {
        Some((Finding::Damage, ..)) => config.force_new_cluster && !record.has_used_flag,
        Some(_) => forces,
        None => true,
    };
    let mut volume = Volume { id, mark, record, ..Volume::default() };
    let opening = || volume.open(rt, config, forces).err();
    if let Some(error) = failed.or((has_log && opens).then(opening).flatten()) {
        match finding_of(config, &error) {
            Some(finding) => found = found.or(Some((finding, error.to_string(), Some(error)))),
            None if found.is_none() => return Err(error),
            None => {}
        }
    }
    if volume.opened.take_if(|_| forces).is_some_and(|examined| examined.removed.contains(&examined.stopped.id)) {
        found = found.or(Some((Finding::Removal, "it was removed".to_owned(), None)));
    }
    if !has_log && found.is_none() && config.auto_join && has_used_database(rt, config, &volume.record).map_err(io)? {
        found = Some((Finding::LostLog, format!("the log in {} is missing", config.wal_path().display()), None));
    }
    if let Some((finding, reason, error)) = found {
        volume.opened = None;
        let fault = volume.look_closer(rt, config, finding)?;
        volume.files.get_or_insert_default().fault = Some(fault);
        // Only the first sentence: the advice after it is for a member that does not mend itself.
        volume.trouble = Some((reason.split(". ").next().unwrap_or_default().to_owned(), error));
    }
    Ok(volume)
}

impl Volume {
    fn open(&mut self, rt: &Rt, config: &MemberConfig, forces: bool) -> Result<(), StartError> {
        // A forced start accepts files that no other start would.
        let config = MemberConfig { force_new_cluster: forces, ..config.clone() };
        let examined = inner::examine(rt, &config, &self.record.founders)?;
        let stopped = &examined.stopped;
        self.files = Some(Files {
            is_half_forced: (forces && self.record.forces.is_some()) || inner::check_finished(rt, &config).is_err(),
            lacks_history: examined.history.id() == 0 && stopped.store.revision() > Revision(1),
            ..Files::default()
        });
        (self.id, self.log_end) = (stopped.id.0, Some((stopped.hard_state.term(), stopped.last_index().0)));
        (self.history, self.members) = (examined.history.clone(), Some(examined.members.clone()));
        self.removed.clone_from(&examined.removed);
        // The member has served, so the file with the spare copy was there.
        let has_no_trace = self.mark.1.is_none() && self.record == Record::default();
        self.record.is_lost |= forces && has_no_trace && stopped.named_history().is_some();
        self.opened = Some(Box::new(examined));
        Ok(())
    }

    /// The fault of files about which `finding` was found. Also reads how far their data reach.
    fn look_closer(&mut self, rt: &Rt, config: &MemberConfig, finding: Finding) -> Result<Fault, StartError> {
        if self.members.is_none() && config.allows(finding) {
            match holdings::read(rt, config) {
                Ok(held) => self.history = held,
                Err(why) => self.unreadable = Some(why),
            }
        }
        Ok(match finding {
            Finding::Damage if config.allows(finding) => match WholeLog::examine(rt, config) {
                Ok(log) => Fault::Database { has_company: self.whole_log.insert(log).has_company },
                Err(error) if is_damage(&error) => Fault::Log,
                Err(error) => return Err(error.into()),
            },
            Finding::Damage => Fault::Database { has_company: true },
            Finding::LostLog => Fault::Log,
            Finding::Removal => Fault::Removed,
        })
    }
}

/// A bootstrap or a restore that is interrupted leaves a database, and the number of its volume. The number alone proves
/// nothing: a member that has waited with old files has one too.
fn has_used_database(rt: &Rt, config: &MemberConfig, record: &Record) -> std::io::Result<bool> {
    let is_restoring = config.desired.is_some() && restore::is_interrupted(rt, config)?;
    for path in [config.database_path(), config.snap_dir().join("db")] {
        let is_unused = || applied_of_database(&**rt, &path).is_some_and(|(index, _)| index.0 == 0);
        if rt.exists(&path)? && !(record.volume.is_some() && (is_restoring || is_unused())) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_damage(error: &WalError) -> bool {
    !matches!(error, WalError::Io { .. } | WalError::Unsynced { .. } | WalError::Locked { .. })
}

/// What a start that has failed with `error` has found, if the settings allow a cure.
pub fn finding_of(config: &MemberConfig, error: &StartError) -> Option<Finding> {
    let finding = match error {
        StartError::Store(error) | StartError::Unhashed(ReadError::Damaged(error)) if error.is_damage() => {
            Finding::Damage
        }
        StartError::DataDir(DataDirError::Incomplete { present, .. }) if *present == config.wal_path() => {
            Finding::Damage
        }
        // The database is older than the log that was kept for it.
        StartError::Wal(WalError::StartsLater { .. } | WalError::MarkNotFound { .. } | WalError::IndexGap { .. }) => {
            Finding::Damage
        }
        StartError::Inconsistent(_) if config.auto_repair == AutoRepair::Diverged => Finding::Damage,
        StartError::Wal(error) if is_damage(error) => Finding::LostLog,
        StartError::DataDir(DataDirError::Incomplete { .. }) | StartError::AlreadyBootstrapped { .. } => {
            Finding::LostLog
        }
        StartError::Removed { .. } => Finding::Removal,
        _ => return None,
    };
    config.allows(finding).then_some(finding)
}
