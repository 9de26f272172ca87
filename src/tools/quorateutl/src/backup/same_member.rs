//! Copies the files of a stopped member, for `quorateutl backup`.
//!
//! The copy is the same member, with its id and its vote. So it must replace the member that it was made from, and
//! never run beside it. For a cluster of several members, a snapshot is the better backup.

use quorate_member::MemberConfig;
use quorate_member::offline::{self, Identity, NewLog, StoppedMember};
use quorate_proto::raftpb::ConfState;
use quorate_raft::wal::WalOptions;
use quorate_runtime::Rt;
use quorate_types::HumanBytes;

use crate::directory::files;
use crate::directory::new_dir::NewDir;
use crate::directory::stopped::ClaimedMember;
use crate::disks::progress;
use crate::failure::{Failure, Outcome};

/// The suffixes of the files that are copied. Other files are temporary.
const COPIED: [&str; 6] = [".redb", ".wal", ".history", ".mending", ".recovery", "keeps-revisions"];

/// Copies the member.
pub fn copy(rt: &Rt, claimed: &ClaimedMember, new_config: &MemberConfig) -> Outcome {
    let (from, to) = (&claimed.config, &new_config.data_dir);
    let data_dir = &from.data_dir;
    offline::check_finished(rt, from)?;
    let mut copies = Vec::new();
    let dirs = |config: &MemberConfig| [config.snap_dir(), config.wal_path(), config.member_dir()];
    for (dir, new_dir) in dirs(from).into_iter().zip(dirs(new_config)) {
        for name in rt.list_dir(&dir).map_err(Failure::io("open", &dir))? {
            if COPIED.iter().any(|end| name.ends_with(end)) {
                let file = dir.join(&name);
                let len_bytes = rt.metadata(&file).map_err(Failure::io("stat", &file))?.len_bytes;
                copies.push((file, new_dir.join(&name), len_bytes));
            }
        }
    }
    let total_bytes = copies.iter().map(|(_, _, len_bytes)| len_bytes).sum();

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
    for (file, copy, _) in &copies {
        files::copy(rt, file, copy, |bytes| bar.inc(bytes))?;
    }
    offline::forget_archive(rt, new_config).map_err(Failure::io("write", &new_config.member_dir()))?;
    drop_applied_entries(rt, new_config)?;
    files::write(rt, &offline::copy_marker(new_config), b"")?;
    for dir in dirs(new_config) {
        files::sync_dir(rt, &dir)?;
    }
    new.finish()?;
    tracing::info!(from = %data_dir.display(), to = %to.display(), size = %HumanBytes(total_bytes), "copied the member");
    Ok(())
}

/// Writes the WAL of the copy anew, without the entries that its database has. Those hold the tokens of earlier logins.
fn drop_applied_entries(rt: &Rt, config: &MemberConfig) -> Outcome {
    let member = StoppedMember::open(rt, config)?;
    member.check_log_end(config)?;
    let ((applied, applied_term), last) = (member.store.applied(), member.last_index());
    let identity = Identity { member: member.id, cluster: member.cluster_id, applied, applied_term, last };
    let StoppedMember { store, wal, entries, hard_state, .. } = member;
    let conf_state = ConfState::clone(&store.conf_state());
    drop((store, wal));
    files::remove(rt, &config.wal_path())?;
    let entries = &entries[entries.partition_point(|entry| entry.index() <= applied.0)..];
    let options =
        WalOptions { segment_bytes: offline::fit(rt, config.clone()).wal_segment_bytes, ..WalOptions::default() };
    Ok(NewLog { identity, hard_state, conf_state, entries }.write(rt, &config.wal_path(), options)?)
}
