//! Copies the database or the log of a stopped member, and puts the copy in its place: an operator who brings back files
//! of different ages.

use std::io;
use std::path::{Path, PathBuf};

use quorate_runtime::disk::{Disk, OpenMode, parent_dir, read_file, remove_all};
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;

use crate::cluster::MemberMachine;
use crate::timeline::MemberFiles;

/// Copies the files. An earlier copy is replaced.
pub fn copy(machine: &MemberMachine, files: MemberFiles) -> Result<(), String> {
    on_disk(machine, files, |disk, own, copy| {
        remove_all(disk, copy)?;
        copy_all(disk, own, copy)
    })
}

/// Lets the files and their copy change places. Either may be missing.
pub fn swap(machine: &MemberMachine, files: MemberFiles) -> Result<(), String> {
    on_disk(machine, files, |disk, own, copy| {
        let between = copy.with_extension("between");
        for (from, to) in [(own, &*between), (copy, own), (&between, copy)] {
            if disk.exists(from)? {
                disk.rename(from, to)?;
            }
        }
        Ok(())
    })
}

/// Calls `work` with the paths of the files and of their copy, and makes the names durable.
fn on_disk(
    machine: &MemberMachine,
    files: MemberFiles,
    work: impl FnOnce(&dyn Disk, &Path, &Path) -> io::Result<()>,
) -> Result<(), String> {
    if machine.is_running() {
        return Err(format!("{} runs: stop it first", machine.name));
    }
    let own = match files {
        MemberFiles::Database => machine.database_path(),
        MemberFiles::Log => machine.wal_path(),
    };
    let copy = PathBuf::from(format!("/var/lib/{files}.copy"));
    let disk = machine.disk.begin_process();
    let done = work(&disk, &own, &copy)
        .and_then(|()| [&own, &copy].into_iter().try_for_each(|path| disk.sync_dir(&parent_dir(path))));
    machine.disk.end_process(Death::Exit, clock::now());
    done.map_err(|error| format!("{}: {error}", own.display()))
}

fn copy_all(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    if disk.metadata(from)?.is_dir {
        disk.create_dir_all(to)?;
        disk.list_dir(from)?.iter().try_for_each(|name| copy_all(disk, &from.join(name), &to.join(name)))?;
        return disk.sync_dir(to);
    }
    let file = disk.open(to, OpenMode::CreateNew)?;
    file.write_all_at(&read_file(disk, from)?, 0)?;
    file.sync_all()
}
