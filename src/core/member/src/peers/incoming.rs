//! Turns a snapshot that this member has received into its new database. `peer_inbox` calls step 1, the raft loop does
//! steps 2 and 3, and the apply loop calls step 4.
//!
//! 1. *Build.* The transport hands over a bbolt file, complete and synced. The file is checked, and a database of our
//!    format is built from it beside the present one, as `incoming-<index>.redb`. If the file is damaged, that is found
//!    here, and nothing has changed.
//! 2. *Ask Raft.* Raft gets the snapshot's message. Raft may ignore the message if the log has meanwhile reached beyond
//!    the snapshot. Then the new database is removed when the next snapshot comes, or at the next start.
//! 3. *Commit.* If Raft accepts the snapshot, a snapshot record with its index is written to the log and synced. From
//!    then on the new database is the state.
//! 4. *Switch.* The new database is renamed over the old one, and opened.
//!
//! A crash at any point leaves the old state or the new one. After a crash between 3 and 4, the next start finishes the
//! switch: before it opens anything, it renames the database `incoming-<index>` whose index is that of the log's newest
//! snapshot record. It removes all other `incoming-` databases, because they belong to snapshots that were never
//! accepted.
//!
//! The file may hold a later entry than its message says; an etcd that was killed sends such files. Everything in the
//! file was committed and applied. So the message is changed to the file's index. Then Raft, the log and the database
//! begin at the same entry, and the leader learns that this member has everything up to there.
//!
//! One snapshot is received at a time. A second sender, such as a new leader, waits with its data until the first
//! snapshot has ended, and is then refused: the first snapshot may have brought everything that this member needs. The
//! sender's Raft then decides anew whether to send a snapshot.

use std::io;
use std::path::{Path, PathBuf};

use quorate_proto::raftpb;
use quorate_raft::transport::{RECEIVED_SUFFIX, ReceivedSnapshot};
use quorate_raft::wal;
use quorate_runtime::disk::{self, File, OpenMode};
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, bug, mark};
use quorate_store::{StoreError, StoreOptions, import_sent, write_lineage};
use quorate_types::LogIndex;
use quorate_types::lineage::Lineage;

use crate::config::MemberConfig;
use crate::data::files::data_dir::DataDirError;
use crate::data::files::start_error::StartError;

const PREFIX: &str = "incoming-";
const SUFFIX: &str = ".redb";

/// The file in which the database of a snapshot at `index` is built.
pub fn database_path(snap_dir: &Path, index: LogIndex) -> PathBuf {
    snap_dir.join(format!("{PREFIX}{:016x}{SUFFIX}", index.0))
}

/// True if a transfer of a snapshot has made the file `name`. An operator's `backup.snap.db` is none.
pub fn is_transfer(name: &str) -> bool {
    let has_index = name.as_bytes().get(..16).is_some_and(|index| index.iter().all(u8::is_ascii_hexdigit));
    // Earlier builds wrote received files to `….snap.db.tmp` first.
    let is_received = has_index && name.trim_end_matches(".tmp").ends_with(RECEIVED_SUFFIX);
    is_received || name.starts_with(PREFIX) || name == "repair.snap.db"
}

/// Says whether a snapshot is being received, and accepts one snapshot at a time.
#[derive(Debug, Default)]
pub struct SnapshotSlot {
    is_under_way: watch::Sender<bool>,
}

impl SnapshotSlot {
    /// Begins to receive a snapshot. Returns false if another one is still under way.
    pub fn begin(&self) -> bool {
        self.is_under_way.send_if_modified(|is_under_way| !std::mem::replace(is_under_way, true))
            || bug!("second-snapshot-removes-the-first")
    }

    /// Notes that the snapshot was installed or given up.
    pub fn end(&self) {
        self.is_under_way.send_replace(false);
    }

    /// Waits until no snapshot is under way. Returns true if it did not have to wait.
    pub async fn ended(&self) -> bool {
        let mut changes = self.is_under_way.subscribe();
        let is_free = !*changes.borrow_and_update() || bug!("second-snapshot-removes-the-first");
        if !is_free {
            changes.wait_for(|is_under_way| !is_under_way).await.expect("its sender is borrowed here");
        }
        is_free
    }
}

/// Why no database was built from a snapshot.
#[derive(Debug)]
pub enum BuildError {
    /// The cluster's state has something that this version does not support, so every snapshot of this cluster will
    /// fail.
    Unsupported(String),
    /// This snapshot failed. Another one may succeed.
    Failed(String),
}

impl From<String> for BuildError {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

/// Step 1: builds a database of `lineage` from the received file, and removes the file. Returns the message for Raft, with the
/// database's index. Blocking.
pub fn build(
    rt: &Rt,
    snap_dir: &Path,
    received: ReceivedSnapshot,
    lineage: Lineage,
    options: &StoreOptions,
) -> Result<raftpb::Message, BuildError> {
    let ReceivedSnapshot { mut message, file, .. } = received;
    let path = database_path(snap_dir, index_of(&message));
    let snapshot = message.snapshot.get_or_insert_default();
    // One snapshot is received at a time, so a leftover database belongs to a snapshot that Raft has ignored.
    remove_left_over(rt, snap_dir)?;
    let unsafe_no_fsync = options.unsafe_no_fsync || bug!("received-snapshot-not-synced");
    let options = StoreOptions { unsafe_no_fsync, ..options.clone() };
    let built = import_sent(rt, &file, &path, snapshot, &options);
    let sent = snapshot.metadata.get_or_insert_default();
    // The file is not needed any more, whether the database was built or not.
    let removed = disk::remove_gently(&**rt, &file);
    let imported = built.map_err(|error| match error {
        StoreError::Unsupported { .. } => BuildError::Unsupported(error.to_string()),
        error => BuildError::Failed(error.to_string()),
    })?;
    removed.map_err(|error| format!("{}: {error}", file.display()))?;
    write_lineage(rt, &path, lineage, &options).map_err(|error| error.to_string())?;
    if imported.index.0 != sent.index() {
        mark!("snapshot_ahead_of_its_message");
        tracing::info!(
            index = imported.index.0,
            message_index = sent.index(),
            "the database of a snapshot is ahead of its message"
        );
        let named = rt.rename(&path, &database_path(snap_dir, imported.index)).and_then(|()| rt.sync_dir(snap_dir));
        named.map_err(|error| format!("{}: {error}", path.display()))?;
    }
    *sent = raftpb::SnapshotMetadata {
        conf_state: Some(imported.conf_state),
        index: Some(imported.index.0),
        term: Some(imported.term.0),
    };
    Ok(message)
}

fn remove_left_over(rt: &Rt, snap_dir: &Path) -> Result<(), String> {
    let failed = |error: io::Error| format!("{}: {error}", snap_dir.display());
    for name in rt
        .list_dir(snap_dir)
        .map_err(failed)?
        .iter()
        .filter(|name| name.starts_with(PREFIX) || *name == crate::SPOOL_FILE)
    {
        disk::remove_gently(&**rt, &snap_dir.join(name)).map_err(failed)?;
    }
    Ok(())
}

/// The index of the snapshot in `message`; 0 if it has none.
pub fn index_of(message: &raftpb::Message) -> LogIndex {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or(LogIndex(0), |metadata| LogIndex(metadata.index()))
}

/// Step 4: durably renames the new database over the old one. Returns the old one's file, which has no name any more.
/// Blocking.
pub fn switch(rt: &Rt, config: &MemberConfig, index: LogIndex) -> io::Result<Option<Box<dyn File>>> {
    let old = match rt.open(&config.database_path(), OpenMode::ReadWrite) {
        Ok(old) => Some(old),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    quorate_store::second_name::release(&**rt, &config.database_path())?;
    rt.rename(&database_path(&config.snap_dir(), index), &config.database_path())?;
    quorate_store::second_name::follow(&**rt, &config.database_path());
    rt.sync_dir(&config.snap_dir())?;
    Ok(old)
}

/// Called at a restart: finishes a switch that a crash has interrupted, and removes the databases of snapshots that
/// were never accepted.
pub fn settle(rt: &Rt, config: &MemberConfig) -> Result<(), StartError> {
    let dir = config.snap_dir();
    let io = |path: &Path| {
        let path = path.to_path_buf();
        move |source| StartError::DataDir(DataDirError::Io { path, source })
    };
    let mut names = rt.list_dir(&dir).map_err(io(&dir))?;
    names.retain(|name| is_transfer(name));
    if names.is_empty() {
        // Return early, so that a normal restart does not read its log twice.
        return Ok(());
    }
    let newest_record = wal::newest_snapshot(rt, &config.wal_path(), LogIndex(u64::MAX))?;
    let accepted = newest_record.map(|record| (record.index, database_path(&dir, record.index)));
    for path in names.iter().map(|name| dir.join(name)) {
        match &accepted {
            Some((index, accepted)) if *accepted == path => {
                // A crash came between step 3 and step 4.
                tracing::info!(snapshot_index = index.0, "Recovering from snapshot backend");
                let _old = switch(rt, config, *index).map_err(io(&path))?;
            }
            _ => rt.remove_file(&path).map_err(io(&path))?,
        }
    }
    Ok(())
}
