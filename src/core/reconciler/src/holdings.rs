//! What the files of a stopped member hold, and whether a cluster is proven to hold that too.

use quorate_member::MemberConfig;
use quorate_member::inner::{CHOOSE, LogOutline, lineage_file};
use quorate_raft::wal::WalError;
use quorate_runtime::{Rt, bug};
use quorate_store::applied_of_database;
use quorate_types::lineage::Lineage;

use super::record::Record;
use super::wire::Refusal;

/// The lineage that the readable parts of the files show. Changes nothing. Blocking.
pub fn read(rt: &Rt, config: &MemberConfig) -> Result<Lineage, Refusal> {
    let unreadable = |error: &dyn std::fmt::Display| Refusal::Never(format!("its files cannot be read: {error}"));
    let mixed = |why| Refusal::Never(format!("its own files are of different lineages: {why}. Check the mounts"));
    let saved = lineage_file::read(rt, config).map_err(|error| unreadable(&error))?;
    let (mut is_known, mut held) = (saved.is_some(), saved.map(|(_, lineage)| lineage).unwrap_or_default());
    let (outline, commit, visited) = LogOutline::read(rt, config);
    held.note_first_volumes(&Record::read(rt, config).map_err(|error| unreadable(&error))?.first_volumes);
    match visited {
        Ok(()) => is_known = true,
        Err(error @ WalError::Io { .. }) => return Err(unreadable(&error)),
        Err(WalError::NotFound { .. }) => is_known |= !rt.exists(&config.database_path()).unwrap_or(true),
        Err(_) => {}
    }
    outline.add_to(&mut held, commit).map_err(mixed)?;
    let databases = [config.database_path(), config.snap_dir().join("db")];
    if let Some((index, term)) = databases.iter().find_map(|path| applied_of_database(&**rt, path)) {
        let mut applied = Lineage::default();
        applied.reach(index.0, term.0);
        held.conflict(&applied).map_or(Ok(()), Err).map_err(mixed)?;
        held.adopt(&applied);
        is_known = true;
    }
    if is_known { Ok(held) } else { Err(unreadable(&"none of them tells how far their data reach")) }
}

/// Succeeds if the cluster whose lineage is `theirs` is a proven successor of `held`.
pub fn prove(held: &Lineage, theirs: &Lineage) -> Result<(), Refusal> {
    if theirs.contains(held) || bug!("replaced-without-a-proof") { Ok(()) } else { Err(unproven(held, theirs)) }
}

/// The refusal of a cluster that is no proven successor.
pub fn unproven(held: &Lineage, theirs: &Lineage) -> Refusal {
    let why = held.conflict(theirs).map_or_else(String::new, |why| format!(", and {why}"));
    Refusal::NotNow(format!(
        "it is not proven to contain this member's data: it has {theirs}, this member has {held}{why}. {CHOOSE}"
    ))
}
