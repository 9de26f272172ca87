//! Keeps plain text out of an encrypted archive. A member with recipients marks the archive, and a member without them then
//! writes nothing, so that another one stands in.

use std::sync::atomic::Ordering;

use super::Archiver;
use crate::error::ArchiveError;
use crate::format::Version;
use crate::names::{ENCRYPTED, SeriesName};

/// Fails if this member would write plain text into an archive that is known to be encrypted.
pub(super) fn check(of: &Archiver) -> Result<(), ArchiveError> {
    if of.recipients.is_some() || !of.is_encrypted.load(Ordering::Relaxed) {
        return Ok(());
    }
    let why = "the archive is encrypted, and this member lacks --archive-recipients, so it writes nothing: give it that flag, \
               or give all members another --archive";
    Err(ArchiveError::Refused(why.to_owned()))
}

/// Marks the archive, if this member encrypts.
pub(super) async fn mark(of: &Archiver) -> Result<(), ArchiveError> {
    if of.recipients.is_some() && !of.is_encrypted.load(Ordering::Relaxed) {
        if !of.archive.has(ENCRYPTED).await? {
            of.put(ENCRYPTED.to_owned(), Version::Two, Vec::new()).await?;
        }
        of.is_encrypted.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Looks for the mark, if this member does not encrypt. Release 0.3.0 sets none, so the newest snapshot in `all` counts too.
pub(super) async fn look(of: &Archiver, all: &[SeriesName]) -> Result<(), ArchiveError> {
    if of.recipients.is_none() && (of.archive.has(ENCRYPTED).await? || has_keys(of, all).await?) {
        of.is_encrypted.store(true, Ordering::Relaxed);
    }
    check(of)
}

async fn has_keys(of: &Archiver, all: &[SeriesName]) -> Result<bool, ArchiveError> {
    for name in all.iter().rev() {
        for snapshot in of.archive.snapshots(name.id).await?.into_iter().rev() {
            match of.archive.manifest_and_recipients(name.id, snapshot).await {
                Err(error) if error.is_damage() => {}
                read => return Ok(!read?.1.is_empty()),
            }
        }
    }
    Ok(false)
}
