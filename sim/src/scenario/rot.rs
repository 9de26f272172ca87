//! Flips a bit in the log of a stopped member, to simulate bit rot. It leaves the end of the log alone, where damage
//! would look like a torn write.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_runtime::disk::{Disk, OpenMode};
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;
use quorate_sim_world::rng::Rng;

use crate::cluster::MemberMachine;

/// This many bytes at the end are left alone. They may be the last record, and a crash could have torn that.
const END_BYTES: usize = 1024;

/// The records at the beginning of every segment lie within this many bytes.
const HEAD_BYTES: usize = 128;

/// Flips a bit in the log of `machine`. No process may run on the machine. Returns a sentence for the story.
pub(crate) fn flip_a_bit(machine: &Arc<MemberMachine>, rng: &mut Rng) -> io::Result<String> {
    let chosen = choose_a_bit(&machine.disk.begin_process(), &machine.wal_path(), rng);
    machine.disk.end_process(Death::Exit, clock::now());
    let (path, offset, bit) = chosen?;
    machine.disk.rot(&path, offset, bit)?;
    Ok(format!("bit {bit} of byte {offset} of {} on {} flips", path.display(), machine.name))
}

/// Chooses a file, a byte and a bit of the log in the directory `wal`. The file is the newest segment that is long
/// enough: other records must follow the damaged record.
pub fn choose_a_bit(disk: &dyn Disk, wal: &Path, rng: &mut Rng) -> io::Result<(PathBuf, u64, u8)> {
    let mut segments: Vec<_> = disk.list_dir(wal)?.into_iter().filter(|name| name.ends_with(".wal")).collect();
    segments.sort();
    let mut found: Option<(PathBuf, Vec<usize>)> = None;
    while let Some(name) = segments.pop()
        && found.is_none()
    {
        let path = wal.join(name);
        let len_bytes = disk.metadata(&path)?.len_bytes as usize;
        let mut bytes = vec![0; len_bytes];
        disk.open(&path, OpenMode::ReadOnly)?.read_exact_at(&mut bytes, 0)?;
        let end = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        // Zeros pad a record to eight bytes. No reader looks at them.
        let candidates: Vec<_> =
            (HEAD_BYTES..end.saturating_sub(END_BYTES)).filter(|&offset| bytes[offset] != 0).collect();
        found = (!candidates.is_empty()).then_some((path, candidates));
    }
    let (path, candidates) = found.ok_or_else(|| io::Error::other("the log is too short"))?;
    Ok((path, *rng.pick(&candidates) as u64, rng.below(8) as u8))
}
