//! The directories that are pinned. If a volume is mounted over one, its paths lead to somebody else's files. So no file
//! there is opened for writing, replaced or removed until the pin is dropped.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::{fs, io};

use quorate_runtime::disk::PinnedDir;

/// As long as a directory is open, no other one gets its inode number.
struct Pin {
    open: Arc<fs::File>,
    path: PathBuf,
}

impl PinnedDir for Pin {
    fn is_replaced(&self) -> bool {
        match (self.open.metadata(), fs::metadata(&self.path)) {
            (Ok(pinned), Ok(found)) => (pinned.dev(), pinned.ino()) != (found.dev(), found.ino()),
            _ => false,
        }
    }
}

#[derive(Default)]
pub(crate) struct Pins(Mutex<Vec<(PathBuf, Weak<fs::File>)>>);

impl Pins {
    pub fn add(&self, path: &Path) -> io::Result<Box<dyn PinnedDir>> {
        let pin = Pin { open: Arc::new(fs::File::open(path)?), path: path.to_path_buf() };
        let mut pins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pins.retain(|(_, open)| open.strong_count() > 0);
        pins.push((pin.path.clone(), Arc::downgrade(&pin.open)));
        Ok(Box::new(pin))
    }

    /// Fails if the directory of `file` is pinned, and was replaced.
    pub fn check(&self, file: &Path) -> io::Result<()> {
        let pin = self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().find_map(|(path, open)| {
            Some(Pin { open: open.upgrade().filter(|_| file.parent() == Some(path))?, path: path.clone() })
        });
        match pin.is_some_and(|pin| pin.is_replaced()) {
            true => Err(io::Error::other("its directory was replaced while it was in use")),
            false => Ok(()),
        }
    }
}
