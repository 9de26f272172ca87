//! Finds out what the volume of a starting member holds. [`Reading`] is pure, and the functions with an `Rt` block on the disk.

use quorate_member::inner::data_dir::{DbFile, Listing};
use quorate_member::inner::{self, BootstrapPlan, Examined, Finding, lineage_file, record_file};
use quorate_member::{AutoRepair, DataDirError, DesiredState, MemberConfig, StartError};
use quorate_raft::wal::WalError;
use quorate_runtime::Rt;
use quorate_store::{Member as StoredMember, ReadError, applied_of_database};
use quorate_types::lineage::Lineage;
use quorate_types::{ClusterId, MemberId, Revision};

use super::Own;
use crate::decide::{self, Asked, Content, Fault, Files};
use crate::record::Record;
use crate::repair::WholeLog;
use crate::wire::Refusal;
use crate::{holdings, restore, words};

/// What tells one volume from another, beside its number: whether it has a log, and its saved lineage.
pub type Mark = (bool, Option<((MemberId, ClusterId), Lineage)>);

/// What was read from a volume. A field is false or `None` if its file was not read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    /// There is a log.
    pub has_log: bool,
    /// There is a database, under either of its names.
    pub has_database: bool,
    /// An interrupted bootstrap or restore has left that database.
    pub is_left_over: bool,
    /// The finding in the record.
    pub noted: Option<Finding>,
    /// What the attempt to open the files, or to start with them, has found, if the settings allow a cure.
    pub failed: Option<Finding>,
    /// What the files show if they have opened; without [`Files::fault`].
    pub opened: Option<Files>,
    /// The membership in them has removed this member.
    pub is_removed: bool,
    /// The log beside a damaged database is damaged too.
    pub is_log_damaged: bool,
    /// That log is whole, and the other voters in it are too few for a majority.
    pub lacks_company: bool,
}

impl Reading {
    /// True if the files are to be opened. redb may abort the process over damage, so a member does not look again unless its
    /// operator insists.
    pub fn opens(&self, asked: Asked) -> bool {
        self.has_log
            && self
                .noted
                .is_none_or(|noted| if noted == Finding::Damage { asked.forces } else { asked.is_told_to_force() })
    }

    fn finding(&self, asked: Asked) -> Option<Finding> {
        let has_lost_log = !self.has_log && asked.auto_join && self.has_database && !self.is_left_over;
        let removal = (self.is_removed && asked.is_told_to_force()).then_some(Finding::Removal);
        self.noted.or(self.failed).or(removal).or(has_lost_log.then_some(Finding::LostLog))
    }

    /// `None` if the volume holds no member.
    pub fn files(&self, asked: Asked) -> Option<Files> {
        let fault = match self.finding(asked) {
            None => return self.opened,
            Some(Finding::Damage) if !self.is_log_damaged => Fault::Database { has_company: !self.lacks_company },
            Some(Finding::Damage | Finding::LostLog) => Fault::Log,
            Some(Finding::Removal) => Fault::Removed,
        };
        Some(Files { fault: Some(fault), ..self.opened.unwrap_or_default() })
    }
}

/// What a volume holds.
#[derive(Default)]
pub struct Volume {
    pub record: Record,
    pub mark: Mark,
    /// `None` if it holds no member. [`Files::cluster`] is left to the caller.
    pub files: Option<Files>,
    pub id: u64,
    pub lineage: Lineage,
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

/// Tells what the data directory holds, for a process that has not bound its ports yet. Changes nothing. Blocking.
///
/// # Errors
/// No member can start on the directory. The text says why, and what to do.
pub fn inspect(rt: &Rt, config: &MemberConfig) -> Result<Content, String> {
    let (found, result) = Listing::read(rt, &config.member_dir(), config.wal_dir.as_deref());
    words::warn_of_strays(config, &found);
    match (content(config, &found), result) {
        // The start of a member reports the files that it cannot read, and a proxy needs none of them.
        (content, _) if found.has_database || found.has("proxy") => content,
        (_, Err(error)) => Err(format!("failed to list data directory: {error}")),
        (content, Ok(())) => content.inspect(|_| words::warn_of_second_name(config, &found)),
    }
}

fn content(config: &MemberConfig, found: &Listing) -> Result<Content, String> {
    let asked = super::asked(config, None, &Record::default());
    decide::directory(found, asked, config.initial_cluster.len()).map_err(|why| words::unusable(config, &why))
}

pub fn mark(rt: &Rt, config: &MemberConfig) -> Result<Mark, DataDirError> {
    mark_and_listing(rt, config).map(|(mark, _)| mark)
}

fn mark_and_listing(rt: &Rt, config: &MemberConfig) -> Result<(Mark, Listing), DataDirError> {
    let saved =
        lineage_file::read(rt, config).map_err(|source| DataDirError::Io { path: config.member_dir(), source })?;
    Listing::of(rt, config).map(|found| ((found.segment.is_some(), saved), found))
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
    let ((mark, found), record) = (mark_and_listing(rt, config)?, Record::read(rt, config).map_err(io)?);
    // The volume may have been mounted after the process has begun.
    content(config, &found).map_err(StartError::Unusable)?;
    let (has_log, asked, noted) = (mark.0, super::asked(config, desired, &record), record.finding.clone());
    let id = mark.1.as_ref().map(|((id, _), _)| *id).filter(|_| has_log);
    let id = id.or_else(|| BootstrapPlan::of(config).ok().map(|plan| plan.own)).unwrap_or_default().0;
    let mut volume = Volume { id, mark, record, ..Volume::default() };
    let has_database = found.has_database || found.db != DbFile::Missing;
    let mut reading = Reading { has_log, has_database, noted: noted.as_ref().map(|it| it.0), ..Reading::default() };
    let opened = reading.opens(asked).then(|| volume.open(rt, config, asked.is_told_to_force())).transpose();
    reading.opened = opened.as_ref().ok().copied().flatten();
    reading.is_removed = volume.removed.contains(&MemberId(volume.id));
    // An error that the record has foreseen adds nothing.
    let error = failed.or(opened.err()).filter(|_| noted.is_none());
    reading.failed = error.as_ref().and_then(|error| finding_of(config, error));
    let error = match error {
        Some(error) if reading.failed.is_none() => return Err(error),
        error => error,
    };
    // The number alone proves nothing: a member that has waited with old files has one too.
    if reading.noted.or(reading.failed).is_none() && !has_log && asked.auto_join && volume.record.volume.is_some() {
        reading.is_left_over = is_left_over(rt, config).map_err(io)?;
    }
    let finding = reading.finding(asked);
    volume.opened.take_if(|_| finding.is_some() || asked.is_told_to_force());
    if let Some(finding) = finding {
        volume.look_closer(rt, config, finding, &mut reading)?;
        let reason = match (noted, &error) {
            (Some((_, reason)), _) => reason,
            (None, Some(error)) => error.to_string(),
            (None, None) if finding == Finding::Removal => "it was removed".to_owned(),
            (None, None) => format!("the log in {} is missing", config.wal_path().display()),
        };
        // Only the first sentence: the advice after it is for a member that does not heal itself.
        volume.trouble = Some((reason.split(". ").next().unwrap_or_default().to_owned(), error));
    }
    volume.files = reading.files(asked);
    assert!(volume.files.is_some() || !has_log, "a log must never count as an empty volume");
    Ok(volume)
}

impl Volume {
    /// What a member with this volume knows of itself.
    pub fn own<'a>(&'a self, config: &'a MemberConfig, desired: Option<&'a DesiredState>) -> Own<'a> {
        let Self { record, id, lineage, members, removed, .. } = self;
        Own { config, desired, record, id: *id, lineage, members: members.as_deref().unwrap_or_default(), removed }
    }

    fn open(&mut self, rt: &Rt, config: &MemberConfig, forces: bool) -> Result<Files, StartError> {
        // A forced start accepts files that no other start would.
        let config = MemberConfig { force_new_cluster: forces, ..config.clone() };
        let examined = inner::examine(rt, &config, &self.record.first_volumes)?;
        let stopped = &examined.stopped;
        let files = Files {
            is_half_forced: (forces && self.record.forces.is_some()) || inner::check_finished(rt, &config).is_err(),
            lacks_lineage: examined.lineage.id() == 0 && stopped.store.revision() > Revision(1),
            ..Files::default()
        };
        (self.id, self.log_end) = (stopped.id.0, Some((stopped.hard_state.term(), stopped.last_index().0)));
        (self.lineage, self.members) = (examined.lineage.clone(), Some(examined.members.clone()));
        self.removed.clone_from(&examined.removed);
        // The member has served, so the file with the spare copy was there.
        let has_no_trace = self.mark.1.is_none() && self.record == Record::default();
        self.record.is_lost |= forces && has_no_trace && stopped.named_lineage().is_some();
        self.opened = Some(Box::new(examined));
        Ok(files)
    }

    /// Reads how far the data reach in files about which `finding` was found, and whether their log is whole.
    fn look_closer(
        &mut self,
        rt: &Rt,
        config: &MemberConfig,
        finding: Finding,
        reading: &mut Reading,
    ) -> Result<(), WalError> {
        if self.members.is_none() && config.allows(finding) {
            match holdings::read(rt, config) {
                Ok(held) => self.lineage = held,
                Err(why) => self.unreadable = Some(why),
            }
        }
        if finding == Finding::Damage && config.allows(finding) {
            match WholeLog::examine(rt, config) {
                Ok(log) => reading.lacks_company = !self.whole_log.insert(log).has_company,
                Err(error) if is_damage(&error) => reading.is_log_damaged = true,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// True if a restore was interrupted, or no entry was ever applied to the database.
fn is_left_over(rt: &Rt, config: &MemberConfig) -> std::io::Result<bool> {
    let is_restoring = config.desired.is_some() && restore::is_interrupted(rt, config)?;
    for path in [config.database_path(), config.snap_dir().join("db")] {
        if !is_restoring && rt.exists(&path)? && applied_of_database(&**rt, &path).is_none_or(|(index, _)| index.0 != 0)
        {
            return Ok(false);
        }
    }
    Ok(true)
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
        StartError::Wal(
            WalError::StartsLater { .. } | WalError::SnapshotNotFound { .. } | WalError::IndexGap { .. },
        ) => Finding::Damage,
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
