//! Progress bars on stderr, only if it is a terminal and the file is large. `snapshot`, `convert` and `backup` show
//! them while they read or write a database.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quorate_runtime::Rt;
use quorate_runtime::disk::{Disk, File, FileLock, Metadata, OpenMode};

use crate::with_disk::WithDisk;

/// Smaller files get no bar, because they are read too quickly for it to be seen.
const SHOWN_FROM_BYTES: u64 = 64 << 20;

/// A bar for work that reads `total_bytes`. It disappears when it is dropped.
pub fn bar(what: &str, total_bytes: u64) -> ProgressBar {
    let is_shown = total_bytes >= SHOWN_FROM_BYTES && io::stderr().is_terminal();
    let target = if is_shown { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
    let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes} of {total_bytes}, {eta} left");
    ProgressBar::with_draw_target(Some(total_bytes), target)
        .with_style(style.expect("the template is valid"))
        .with_message(what.to_owned())
}

/// Returns a runtime in which reading `file` moves the bar.
pub fn reading(rt: &Rt, file: &Path, bar: &ProgressBar) -> Rt {
    Arc::new(WithDisk {
        inner: rt.clone(),
        disk: ProgressDisk { below: rt.clone(), file: file.to_path_buf(), bar: bar.clone() },
    })
}

/// Wraps the real disk. Each read of `file` moves a progress bar.
struct ProgressDisk {
    below: Rt,
    file: PathBuf,
    bar: ProgressBar,
}

struct ProgressFile {
    below: Box<dyn File>,
    bar: ProgressBar,
}

impl Disk for ProgressDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let below = self.below.open(path, mode)?;
        if path != self.file || self.bar.is_hidden() {
            return Ok(below);
        }
        Ok(Box::new(ProgressFile { below, bar: self.bar.clone() }))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.below.metadata(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        self.below.list_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.below.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.below.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.below.remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.below.sync_dir(path)
    }

    fn free_space_bytes(&self, path: &Path) -> io::Result<u64> {
        self.below.free_space_bytes(path)
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.below.lock_exclusive(path)
    }
}

impl File for ProgressFile {
    fn len_bytes(&self) -> io::Result<u64> {
        self.below.len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.below.set_len(len_bytes)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.bar.inc(buffer.len() as u64);
        self.below.read_exact_at(buffer, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.below.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.below.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.below.sync_all()
    }
}
