//! Makes sure that the member can open each file that a tool creates. The tools often run as root, or in another
//! container of the pod, and the member as a user of its own.
//!
//! A new file gets the member's owner at once, so an interrupted command leaves no other. On a volume that belongs to
//! root and that passes its group on to new files (`fsGroup` in Kubernetes), the member is known only by that group.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{self, Path};

use quorate_runtime::Rt;

use crate::disks::hooks::{DiskHooks, with_hooks};

const GROUP_WRITES: u32 = 0o020;
const PASSES_GROUP_ON: u32 = 0o2000;
const STICKY: u32 = 0o1000;

/// The user and the group of a member.
#[derive(Clone, Copy)]
pub struct MemberOwner {
    user: u32,
    group: u32,
    /// True if the member's directory is meant to be written by its group.
    is_shared: bool,
    /// True if the user is known from the member's own files. Whoever made them, it has shared them on purpose.
    has_files: bool,
}

impl MemberOwner {
    /// The owner of the member in `data_dir`. Without a member, that of the last one, or of the nearest directory.
    pub fn of(data_dir: &Path) -> Option<Self> {
        let data_dir = path::absolute(data_dir).ok()?;
        let traces = [data_dir.join("member"), data_dir.join("quorate.lock")];
        let mut places = traces.iter().map(|path| path.as_path()).chain(data_dir.ancestors());
        let found = places.find_map(|path| fs::metadata(path).ok())?;
        let has_files = traces.iter().any(|path| path.exists());
        // That a group may write to a folder above does not mean that it may read the data.
        let sharing = if has_files { GROUP_WRITES } else { GROUP_WRITES | PASSES_GROUP_ON };
        let is_shared = found.mode() & (sharing | STICKY) == sharing;
        Some(Self { user: found.uid(), group: found.gid(), is_shared, has_files })
    }

    /// Gives `path` to the member, as far as this process may. A process that may not give files away is usually the
    /// member's user itself.
    pub fn give(self, path: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        let is_given = (found.uid(), found.gid()) == (self.user, self.group)
            || lchown(path, Some(self.user), Some(self.group)).is_ok();
        if self.is_shared && (self.has_files || self.user == 0 || !is_given) && !found.is_symlink() {
            // Both fail on a file system without owners, where everybody can open everything.
            let _ = lchown(path, None, Some(self.group));
            let _ = fs::set_permissions(path, Permissions::from_mode(found.mode() | (found.mode() & 0o700) >> 3));
        }
        Ok(())
    }
}

impl DiskHooks for MemberOwner {
    fn created(&self, path: &Path) -> io::Result<()> {
        match self.give(path) {
            // A running member takes the request for a backup away at once.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            given => given,
        }
    }
}

/// Returns a runtime whose new files belong to the member in `data_dir`. `rt` must have the real disk.
pub fn for_member_in(rt: &Rt, data_dir: &Path) -> Rt {
    MemberOwner::of(data_dir).map_or_else(|| rt.clone(), |owner| with_hooks(rt, owner))
}

/// Gives the directory of a finished copy to the member in `data_dir`. It may have existed before the copy.
pub fn give_copy(data_dir: &Path, copy: &Path) {
    // The copy is complete, and its directory was there a moment ago.
    let _ = MemberOwner::of(data_dir).map(|owner| owner.give(copy));
}
