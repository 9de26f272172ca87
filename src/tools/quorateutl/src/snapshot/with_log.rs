//! Restores a database together with the WAL beside it. The database of a killed member lacks the last writes, although
//! they were acknowledged.
//!
//! All entries count, because the commit index in the WAL may lag too. One that was not committed has a client that got no
//! response.

use std::path::Path;

use quorate_member::MemberConfig;
use quorate_member::offline::StoppedMember;
use quorate_proto::raftpb::Entry;
use quorate_raft::wal;
use quorate_runtime::Rt;
use quorate_store::{Store, StoreOptions, import_stopped, second_name};

use super::checksum::{self, Checksum};
use super::restore::open_verified;
use crate::archive::scratch::Scratch;
use crate::convert::{ConvertOptions, EtcdMember, apply_entry};
use crate::directory::stopped::{DatabaseKind, Owner, data_dir_of};
use crate::disks::overlay;
use crate::failure::{Failure, Outcome};

/// Writes the state after the last entry of the WAL to `snapshot`. False if `database` is not in a data directory with a
/// WAL, or lacks no entry.
pub async fn export(rt: &Rt, database: &Path, kind: DatabaseKind, snapshot: &Path) -> Outcome<bool> {
    let Ok(database) = rt.real_path(database) else { return Ok(false) };
    let data_dir = match kind {
        DatabaseKind::Redb => data_dir_of(rt, &database),
        DatabaseKind::Bolt => {
            database.ancestors().nth(3).filter(|_| database.ends_with("member/snap/db")).map(Path::to_owned)
        }
    };
    let Some(data_dir) = data_dir.filter(|dir| wal::exists(rt, &dir.join("member/wal")).unwrap_or(true)) else {
        return Ok(false);
    };
    let unusable = |failure: Failure| {
        Failure::new(format!("cannot read the WAL beside {}: {}", database.display(), failure.what))
            .advise("To restore without the writes that only the WAL has, copy the file to another directory, and restore the copy")
    };
    let above = overlay::read_only(rt);
    if kind == DatabaseKind::Redb {
        let config = MemberConfig::single("", &data_dir, "", "");
        // `db` may be another database that somebody has put there.
        if database.ends_with("db")
            && second_name::is_foreign(&**rt, &config.database_path()).map_err(Failure::io("read", &database))?
        {
            return Ok(false);
        }
        let mut member = StoppedMember::open(&above, &config).map_err(|error| unusable(error.into()))?;
        member.entries.retain(|entry| entry.index() > member.store.durable_index().0);
        if member.entries.is_empty() {
            return Ok(false);
        }
        let saved = member.saved_lineage(rt, &config).map_err(Failure::io("read in", &config.member_dir()))?;
        if let Some(why) = member.foreign_database(&saved) {
            return Err(unusable(Failure::new(format!("it belongs to another database: {why}"))));
        }
        drop(open_verified(rt, &database)?);
        return write(rt, member.store, &member.entries, snapshot);
    }
    // A snapshot that was copied over the database has nothing to do with the WAL.
    if checksum::verify(rt, &database)? != Checksum::Missing || Owner::of(rt, &data_dir, None)? != Owner::Etcd {
        return Ok(false);
    }
    let member = EtcdMember::open(&above, &ConvertOptions::new(&data_dir, Owner::Quorate)).await.map_err(unusable)?;
    let Some((database, term, entries)) = member.unapplied() else { return Ok(false) };
    let scratch = Scratch::new(rt, snapshot.parent().expect("it is in the new directory"))?;
    let (copy, options) = (scratch.path.join("state.redb"), StoreOptions::default());
    import_stopped(&scratch.rt, database, &copy, term, None, &options)?;
    write(rt, Store::open(&scratch.rt, &copy, options)?, entries, snapshot)
}

fn write(rt: &Rt, mut store: Store, entries: &[Entry], snapshot: &Path) -> Outcome<bool> {
    entries.iter().try_for_each(|entry| apply_entry(&mut store, entry).map(drop))?;
    store.publish();
    tracing::info!(entries = entries.len(), "applied the entries of the WAL that the database lacks");
    super::write(rt, store.reader().view().snapshot_source(), snapshot, "reading").map(|()| true)
}
