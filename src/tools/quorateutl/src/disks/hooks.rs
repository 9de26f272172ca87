//! A runtime that tells a tool what is done to its disk, for [`progress`](crate::disks::progress) and
//! [`ownership`](crate::directory::ownership).

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_runtime::Rt;
use quorate_runtime::disk::File;

use crate::disks::with_disk::WithDisk;

/// Reacts to calls of a disk. An error makes the call fail.
pub trait DiskHooks: Send + Sync + 'static {
    /// Returns the file that the caller gets for `path`.
    fn opened(&self, _path: &Path, file: Box<dyn File>) -> Box<dyn File> {
        file
    }

    /// Called after a file, a link or a directory was created.
    fn created(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Called before a name is changed or removed.
    fn changes_name(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns `rt` with these hooks.
pub fn with_hooks(rt: &Rt, hooks: impl DiskHooks) -> Rt {
    Arc::new(WithDisk { inner: rt.clone(), disk: rt.clone(), hooks: Some(Box::new(hooks)) })
}
