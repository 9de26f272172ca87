//! Copies the files of a stopped member, for `quorateutl backup`.
//!
//! The copy is the same member, with its id and its vote. So it must replace the member that it was made from, and
//! never run beside it. For a cluster of several members, a snapshot is the better backup.

use std::fs;

use quorate_member::MemberConfig;
use quorate_runtime::Rt;
use quorate_types::HumanBytes;

use crate::failure::{Failure, Outcome};
use crate::new_dir::NewDir;
use crate::ownership::give_to_owner_of;
use crate::stopped::ClaimedMember;
use crate::{overlay, progress};

/// The suffixes of the files that are copied. Other files are temporary.
const COPIED: [&str; 2] = [".redb", ".wal"];

/// Copies the member, and then opens the copy once to see that a member could start on it.
pub fn copy(rt: &Rt, claimed: &ClaimedMember, new_config: &MemberConfig) -> Outcome {
    let (from, to) = (&claimed.config, &new_config.data_dir);
    let data_dir = &from.data_dir;
    let mut files = Vec::new();
    for (dir, new_dir) in [(from.snap_dir(), new_config.snap_dir()), (from.wal_path(), new_config.wal_path())] {
        for name in rt.list_dir(&dir).map_err(Failure::io("open", &dir))? {
            if COPIED.iter().any(|end| name.ends_with(end)) {
                let file = dir.join(&name);
                let len_bytes = rt.metadata(&file).map_err(Failure::io("stat", &file))?.len_bytes;
                files.push((file, new_dir.join(&name), len_bytes));
            }
        }
    }
    let total_bytes = files.iter().map(|(_, _, len_bytes)| len_bytes).sum();

    let new = NewDir::begin(rt, new_config)?;
    let free_bytes = rt.free_space_bytes(to).map_err(Failure::io("statfs", to))?;
    if free_bytes < total_bytes {
        return Err(Failure::new(format!(
            "not enough room: {} are free on the volume of {}, and the copy needs {}",
            HumanBytes(free_bytes),
            to.display(),
            HumanBytes(total_bytes)
        ))
        .advise("Give a directory on another volume"));
    }
    let wal = new_config.wal_path();
    rt.create_dir_all(&wal).map_err(Failure::io("mkdir", &wal))?;
    let bar = progress::bar("copying", total_bytes);
    for (file, copy, len_bytes) in &files {
        fs::copy(file, copy).map_err(Failure::io("copy", file))?;
        fs::File::open(copy).and_then(|copy| copy.sync_all()).map_err(Failure::io("sync", copy))?;
        bar.inc(*len_bytes);
    }
    for dir in [new_config.snap_dir(), wal] {
        rt.sync_dir(&dir).map_err(Failure::io("sync", &dir))?;
    }
    let member = quorate_member::offline::StoppedMember::open(&overlay::read_only(rt), new_config)?;
    member.check_log_end(new_config)?;
    drop(member);
    give_to_owner_of(data_dir, to)?;
    new.finish()?;
    tracing::info!(from = %data_dir.display(), to = %to.display(), size = %HumanBytes(total_bytes), "copied the member");
    Ok(())
}
