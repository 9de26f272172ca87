//! The facts that a member cannot see again after a restart. `record_file` keeps them, and replaces them as a whole.

use std::collections::BTreeMap;
use std::io;

use quorate_member::DesiredState;
use quorate_member::MemberConfig;
use quorate_member::inner::Finding;
use quorate_member::inner::record_file::{self, Stored};
use quorate_runtime::Rt;
use serde::{Deserialize, Serialize};

/// A member that was repaired this often within [`COUNTED_SECS`] is not repaired again: its disk is failing.
const REPAIRS_MAX: usize = 3;
const COUNTED_SECS: u64 = 24 * 3600;

/// An operator creates this file in `member` to allow more repairs.
const ALLOW_REPAIRS: &str = "allow-repairs";

/// The facts. A member that has never noted one has the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// A random number that stands for this volume while it has made no promise. It goes before Raft runs.
    pub volume: Option<u64>,
    /// The peer URLs at which that number was drawn.
    pub volume_at: Vec<String>,
    /// A member's data disappeared from this place while the member ran.
    pub has_vanished: bool,
    /// The numbers of the volumes with which this cluster was bootstrapped.
    #[serde(rename = "founders")]
    pub first_volumes: Vec<u64>,
    /// What a running member or a peer has found out about the files, with its description.
    #[serde(rename = "due")]
    pub finding: Option<(Finding, String)>,
    /// The peer URLs of the other members at that time.
    pub peers: Vec<String>,
    /// The peer URLs to which this member has given way, each with the lineage that was served there.
    pub yielded_to: BTreeMap<String, String>,
    /// The `--auto-join-instance` with which this member has served last.
    pub instance: String,
    /// When this member was last repaired, in seconds since 1970, oldest first.
    #[serde(rename = "mended_at")]
    pub repaired_at: Vec<u64>,
    pub continued: Continued,
    /// The token of `continueFrom` for which a forced start has begun.
    pub forces: Option<String>,
    /// The member has served with `--force-new-cluster`, and has not been started without that flag since.
    pub has_used_flag: bool,
    /// Both copies of an earlier record were lost, and no start has dealt with that yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
}

/// What a cluster has done about `continueFrom`. A member that joins gets it with its ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Continued {
    pub tokens: Vec<String>,
    /// Those of them that have forced a new cluster.
    pub forced: Vec<String>,
}

impl Continued {
    pub(crate) fn has_used(&self, token: &String) -> bool {
        self.tokens.contains(token)
    }

    /// True if this cluster was forced without the member that has `own`.
    pub fn has_left(&self, own: &Self) -> bool {
        self.forced.iter().any(|token| !own.forced.contains(token))
    }

    /// True if the instruction that stands now has forced this cluster, and has found no quorum at the member with `own`. Then
    /// the operator has given up that member's data.
    pub(crate) fn supersedes(&self, own: &Self, state: Option<&DesiredState>) -> bool {
        state
            .and_then(|state| state.continue_from.as_ref())
            .is_some_and(|wish| self.forced.contains(&wish.token) && !own.has_used(&wish.token))
    }
}

/// Makes the next start repair the database, for a process that cannot stop in order. False if the settings forbid that.
/// Blocking.
///
/// # Errors
/// The note cannot be written.
pub fn ask_for_repair(rt: &Rt, config: &MemberConfig, reason: String) -> io::Result<bool> {
    // A forced start would open the database again.
    let is_allowed =
        config.allows(Finding::Damage) && (!config.force_new_cluster || Record::read(rt, config)?.has_used_flag);
    if is_allowed {
        Record::change(rt, config, |record| _ = record.finding.get_or_insert((Finding::Damage, reason)))?;
    }
    Ok(is_allowed)
}

impl Record {
    /// Reads the record. Blocking.
    pub fn read(rt: &Rt, config: &MemberConfig) -> io::Result<Self> {
        let lost = || Self { is_lost: true, ..Self::default() };
        Ok(match record_file::read(rt, config)? {
            Stored::Nothing => Self::default(),
            Stored::Damaged => lost(),
            Stored::Whole(json) => serde_json::from_str(&json).unwrap_or_else(|_| lost()),
        })
    }

    /// Changes the record durably, and returns it. Also replaces a copy that is damaged or missing. Blocking.
    pub fn change(rt: &Rt, config: &MemberConfig, change: impl FnOnce(&mut Self)) -> io::Result<Self> {
        let before = Self::read(rt, config)?;
        let mut record = before.clone();
        change(&mut record);
        if record == before && record_file::read(rt, config)? == Stored::Nothing {
            return Ok(record);
        }
        match record_file::write(rt, config, &serde_json::to_string(&record).expect("texts and numbers")) {
            // A full disk must not keep a member from starting. But a killed process may have left its rename unsynced.
            Err(error)
                if record == before
                    && matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                rt.sync_dir(&config.member_dir())?;
            }
            written => written?,
        }
        Ok(record)
    }

    /// Forgets the earlier repairs if the operator has asked for that. Blocking.
    pub fn allow_repairs(rt: &Rt, config: &MemberConfig) -> io::Result<()> {
        let marker = config.member_dir().join(ALLOW_REPAIRS);
        if rt.exists(&marker)? {
            Self::change(rt, config, |record| record.repaired_at.clear())?;
            rt.remove_file(&marker)?;
        }
        Ok(())
    }

    /// Makes a lost record the most careful one: an instruction that stands now may be an old one, and an empty volume may have
    /// had data. `members` is the size of the membership, if the files have opened. True if an instruction is used up by that.
    pub fn make_up(
        &mut self,
        config: &MemberConfig,
        desired: Option<&DesiredState>,
        members: Option<usize>,
        is_empty: bool,
    ) -> bool {
        // A member without peers leaves nobody behind.
        let has_used_flag = config.force_new_cluster && members.is_none_or(|members| members > 1);
        let wish = desired.and_then(|state| state.continue_from.as_ref()).filter(|wish| wish.member == config.name);
        (self.is_lost, self.has_used_flag, self.has_vanished) = (false, has_used_flag, is_empty);
        self.continued.tokens.extend(wish.map(|wish| wish.token.clone()));
        has_used_flag || wish.is_some()
    }

    /// Notes that the member runs Raft from now on. `has_flag` is `--force-new-cluster`.
    pub fn begin_to_run(&mut self, has_flag: bool, has_forced: bool) {
        (self.volume, self.volume_at, self.has_vanished, self.finding) = (None, Vec::new(), false, None);
        self.yielded_to.clear();
        self.has_used_flag = has_flag && (self.has_used_flag || has_forced);
        if let Some(token) = self.forces.take().filter(|_| has_forced) {
            self.continued.tokens.push(token.clone());
            self.continued.forced.push(token);
        }
    }

    /// Notes that the work is done.
    pub fn finish(&mut self, now_secs: u64) {
        (self.finding, self.peers) = (None, Vec::new());
        self.repaired_at.push(now_secs);
        self.repaired_at.drain(..self.repaired_at.len().saturating_sub(REPAIRS_MAX));
    }

    /// Refuses another repair if there were too many of late.
    pub(crate) fn check_count(&self, config: &MemberConfig, now_secs: u64) -> Result<(), String> {
        if self.repaired_at.iter().filter(|at| now_secs.abs_diff(**at) < COUNTED_SECS).count() < REPAIRS_MAX {
            return Ok(());
        }
        Err(format!(
            "it was repaired or replaced {REPAIRS_MAX} times within a day, so its disk may be failing; to allow more, \
             create the file {}",
            config.member_dir().join(ALLOW_REPAIRS).display()
        ))
    }
}
