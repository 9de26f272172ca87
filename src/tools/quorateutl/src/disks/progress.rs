//! Progress bars on stderr, only if it is a terminal and the file is large.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quorate_runtime::Rt;
use quorate_runtime::disk::File;

use crate::disks::hooks::{DiskHooks, with_hooks};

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
    with_hooks(rt, ReadProgress { file: file.to_path_buf(), bar: bar.clone() })
}

/// Each read of `file` moves a progress bar.
struct ReadProgress {
    file: PathBuf,
    bar: ProgressBar,
}

struct ProgressFile {
    below: Box<dyn File>,
    bar: ProgressBar,
}

impl DiskHooks for ReadProgress {
    fn opened(&self, path: &Path, below: Box<dyn File>) -> Box<dyn File> {
        if path != self.file || self.bar.is_hidden() {
            return below;
        }
        Box::new(ProgressFile { below, bar: self.bar.clone() })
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
