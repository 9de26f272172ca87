//! Gives new files to the owner of the data directory. The tools usually run as root, and the member as another user,
//! who could not open root's files. So each command that writes a member's files calls it.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use crate::failure::{Failure, Outcome};

/// Gives `path`, and everything in it, to the owner of `model`.
pub fn give_to_owner_of(model: &Path, path: &Path) -> Outcome {
    let owner = fs::metadata(model).map_err(Failure::io("stat", model))?;
    give(path, owner.uid(), owner.gid()).map_err(Failure::io("chown", path))
}

fn give(path: &Path, user: u32, group: u32) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if (found.uid(), found.gid()) != (user, group) {
        lchown(path, Some(user), Some(group))?;
    }
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            give(&entry?.path(), user, group)?;
        }
    }
    Ok(())
}
