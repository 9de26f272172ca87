//! Copies a member of Quorate, running or stopped, as the only member of a new cluster.
//!
//! A snapshot of the member goes into the new directory first. `quorate_member::backup` makes the new member from it.

use std::path::Path;

use quorate_member::backup::{Backup, SnapshotRequest};
use quorate_member::{MemberConfig, offline};
use quorate_runtime::Rt;
use quorate_runtime::disk::remove_gently;
use quorate_store::Command;
use quorate_types::{LogIndex, Term};

use super::of_etcd::leave_out;
use crate::directory::files;
use crate::directory::new_dir::NewDir;
use crate::directory::stopped::ClaimedMember;
use crate::disks::progress;
use crate::failure::{Failure, Outcome};
use crate::snapshot;

/// The file name of the temporary snapshot. It lies beside the new database until the database is complete.
const SNAPSHOT: &str = "backup.db";

/// Copies the member that runs on `data_dir`.
pub async fn copy_running(rt: &Rt, data_dir: &Path, new: MemberConfig, log: &dyn Fn(&str)) -> Outcome {
    let new = offline::fit(rt, new);
    let new_dir = NewDir::begin(rt, &new)?;
    let database = MemberConfig::single("", data_dir, "", "").database_path();
    // The snapshot is about as large as the database.
    let bar = progress::bar("saving", rt.metadata(&database).map_err(Failure::io("stat", &database))?.len_bytes);
    let request = SnapshotRequest::create(rt, data_dir).await.map_err(Failure::new)?;
    let snapshot = new.snap_dir().join(SNAPSHOT);
    let cluster_id = request.save(&snapshot, |bytes| bar.set_position(bytes)).await.map_err(Failure::new)?;
    drop(bar);
    write_member(rt, &Backup { cluster_id, snapshot: &snapshot, entries: &[] }, &new, log)?;
    new_dir.finish()
}

/// Copies a stopped member. If it was killed, its log has entries that its database lacks; they are copied, too.
pub fn copy_stopped(rt: &Rt, claimed: &ClaimedMember, new: MemberConfig, log: &dyn Fn(&str)) -> Outcome {
    let mut member = claimed.look(rt)?;
    member.check_log_end(&claimed.config)?;
    let new = offline::fit(rt, new);
    let new_dir = NewDir::begin(rt, &new)?;
    let snapshot = new.snap_dir().join(SNAPSHOT);
    if member.store.durable_index() == LogIndex(0) {
        // A database without any entry has no valid snapshot, so apply entry 1 as an empty entry. That is safe: entry 1
        // always has term 1 and adds a member of the old cluster, and the copy leaves such entries out.
        member.store.start(LogIndex(1), Term(1), Command::Empty)?;
        member.store.publish();
    }
    snapshot::write(rt, member.store.reader().view().snapshot_source(), &snapshot, "saving")?;
    member.entries.retain(|entry| entry.index() > member.store.durable_index().0);
    leave_out(&mut member.entries, true, log);
    let backup = Backup { cluster_id: member.cluster_id, snapshot: &snapshot, entries: &member.entries };
    write_member(rt, &backup, &new, log)?;
    new_dir.finish()
}

/// Writes the new member's files, and removes the snapshot.
fn write_member(rt: &Rt, backup: &Backup<'_>, new: &MemberConfig, log: &dyn Fn(&str)) -> Outcome {
    let snapshot = backup.snapshot;
    let bar = progress::bar("copying", rt.metadata(snapshot).map_err(Failure::io("stat", snapshot))?.len_bytes);
    let copy = backup.write_member(&progress::reading(rt, snapshot, &bar), new)?;
    drop(bar);
    remove_gently(&**rt, snapshot).map_err(Failure::io("remove", snapshot))?;
    files::sync_dir(rt, &new.snap_dir())?;
    log(&format!(
        "copied cluster {} up to entry {}. The copy is member {} of the new cluster {}: change its peer URL with `member \
         update` before you add members",
        backup.cluster_id, copy.last, copy.member, copy.cluster
    ));
    Ok(())
}
