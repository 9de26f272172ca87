//! Reads the data directory of a stopped etcd, and writes the files of Quorate.
//!
//! etcd's database is rarely up to date with the log, and after a `kill -9` it is behind by up to some thousand
//! entries. The database records the index of its last entry. The later entries go into the new log, and the member
//! applies them when it starts.
//!
//! An etcd that has received a snapshot writes it beside its database, then a snapshot record into the log, and then
//! renames the file. After a crash in between, the received file is the database.
//!
//! The keys of the v2 API are not in the database, and up to etcd 3.5 the members in it may be wrong. Both are rebuilt
//! from the last Raft snapshot and the log, up to the database's last entry (`v2_keys`). An etcd 2 has no database, so
//! they are rebuilt up to the last committed entry.

use std::path::{Path, PathBuf};

use quorate_bolt::Reader;
use quorate_member::SERVER_VERSION;
use quorate_member::offline::{self, FORCING_NEW_CLUSTER, NewLog};
use quorate_proto::raftpb;
use quorate_raft::transport::unwrap_entries;
use quorate_raft::wal::{LoggedRecord, Recovered, SnapshotPosition, Wal, WalError, WalOptions, visit_records};
use quorate_runtime::Rt;
use quorate_runtime::disk::{FileLock, OpenMode};
use quorate_store::v2::{V2File, V2Keys, V2Replay};
use quorate_store::{
    Command, EtcdV2Store, Member, Membership, StoppedPosition, Store, StoreOptions, create_stopped, import_converted,
    membership_of_stopped, position_of_stopped,
};
use quorate_types::{ClusterId, LogIndex, MemberId, Revision, Term};

use super::copied_log::CopiedLog;
use super::peers::{Incompatible, OLDEST_ETCD};
use super::v2_keys::SnapshotKeys;
use super::{ConvertOptions, DatabaseHashes, Identity, NewFiles, Source, compare, copied_log, to_v3, v2_keys};
use crate::directory::files;
use crate::directory::stopped::{Patience, locked, runs_on};
use crate::disks::{overlay, progress};
use crate::etcd_files::old_log;
use crate::failure::{Failure, Outcome};
use crate::migrate::Release;
use crate::{hashkv, snapshot};

/// A stopped member of etcd.
pub struct EtcdMember {
    /// `None` for an etcd 2, and for a backup without keys of the v3 API.
    database: Option<PathBuf>,
    /// The size of the database, and of the snapshot with the keys of the v2 API.
    database_bytes: u64,
    identity: Identity,
    hard_state: raftpb::HardState,
    /// The entries after the last one in the database.
    entries: Vec<raftpb::Entry>,
    /// The keys of the v2 API after the last entry in the database.
    v2: Option<V2Keys>,
    /// The members after the last entry in the database, as etcd's v2 store has them. `None` if those of the database
    /// count.
    in_v2_store: Option<Membership>,
    /// The members after the last committed entry.
    newest_membership: Membership,
    /// The files of the v2 API that become keys of the v3 API.
    to_v3: Option<ToV3>,
    /// etcd holds this lock on its database as long as it runs.
    _lock: Option<Box<dyn FileLock>>,
    /// The open log. Its locks keep an etcd 2 from starting. `None` for a copy that `etcdctl backup` made.
    _wal: Option<Wal>,
}

/// The keys that `--to-v3` converts, and whether the conversion takes the member out of its cluster.
struct ToV3 {
    files: Vec<V2File>,
    /// True if the cluster has other members, which will not have the new keys.
    leaves_others: bool,
}

impl EtcdMember {
    /// Locks and reads the directory. Changes nothing.
    pub async fn open(rt: &Rt, options: &ConvertOptions) -> Outcome<Self> {
        let ConvertOptions { ref data_dir, ref wal_dir, patience, to_v3: is_to_v3, .. } = *options;
        let snap = data_dir.join("member/snap");
        let wal = wal_dir.clone().unwrap_or_else(|| data_dir.join("member/wal"));
        let live = snap.join("db");
        let has_lock = rt.exists(&live).map_err(Failure::io("stat", &live))?;
        let lock = match has_lock {
            true => Some(lock_database(rt, &live, patience).await?.ok_or_else(|| runs_on(data_dir))?),
            false => None,
        };
        let BucketPresence { has_keys: has_database, has_members } = match has_lock {
            true => BucketPresence::of(rt, &live)?,
            false => BucketPresence::default(),
        };
        if !quorate_raft::wal::exists(rt, &wal)? {
            return Err(Failure::new(format!("{} has no log", wal.display())).advise(
                if wal_dir.is_some() && quorate_raft::wal::exists(rt, &data_dir.join("member/wal"))? {
                    "The log is in member/wal: leave --wal-dir out, or move the files there. Nothing was changed"
                } else {
                    "If the member has a --wal-dir, give it. If its log is lost, `quorate --convert` or `quorateutl \
                     snapshot restore --skip-hash-check` makes a new cluster from member/snap/db. Nothing was changed"
                },
            ));
        }
        // The torn end of the log is cut off in memory only.
        let above = overlay::read_only(rt);
        old_log::pad(&above, &wal)?;

        let (newest, commit) = newest_snapshot(&above, &wal)?;
        let found = match has_database {
            true => Some(find_database(rt, &live, newest)?),
            false => None,
        };
        // The last entry that the database contains. Without a database, the last committed entry.
        let until = found.as_ref().map_or(commit, |(_, position)| position.index);
        let may_have_v2 = found.as_ref().is_none_or(|(_, position)| position.may_have_v2);
        let SnapshotKeys { position, keys, bytes: v2_bytes } = v2_keys::in_snapshot(&above, &snap, &wal, until)?;
        // The snapshots of etcd 3.7 have no v2 store. Without a snapshot, the log has all entries about members.
        let replay_has_members = v2_bytes > 0 || may_have_v2 && position == SnapshotPosition::START;
        let (base, mut replay) = if may_have_v2 || v2_bytes > 0 { (position, Some(keys)) } else { (newest, None) };
        // etcdctl leaves entries about members out of a copy, and gives the later entries lower indexes.
        let consistent = if has_members { until } else { base.index };
        let opened =
            locked(rt, patience, || match Wal::open(above.clone(), &wal, base, consistent, WalOptions::default()) {
                Err(WalError::Locked { .. }) => Ok(None),
                Err(WalError::StartsLater { .. }) if replay.is_some() => Err(no_snapshot(&snap, &wal)),
                Err(error @ WalError::Damaged { .. }) => match copied_log::read(&above, &wal, base)? {
                    Some(copy) => Ok(Some((None, copy))),
                    None => Err(error.into()),
                },
                opened => {
                    let (wal, Recovered { metadata, hard_state, entries, .. }) = opened?;
                    Ok(Some((Some(wal), CopiedLog { metadata, hard_state, entries })))
                }
            });
        let (log_in_use, log) = opened.await?.ok_or_else(|| runs_on(data_dir))?;
        let CopiedLog { metadata, hard_state, mut entries } = log;
        let last = LogIndex(entries.last().map_or(base.index.0, raftpb::Entry::index));
        let applied = if has_database { until } else { until.min(last) };
        let last = last.max(applied);
        let term_in_log = match applied == base.index {
            true => Some(base.term),
            false => entries.iter().find(|entry| entry.index() == applied.0).map(|entry| Term(entry.term())),
        };
        let last_term = entries.last().map_or(base.term, |entry| Term(entry.term()));
        let term_in_database = found.as_ref().and_then(|(_, position)| position.term);
        let applied_term = term_in_log.or(term_in_database).unwrap_or(last_term);
        let after = entries.partition_point(|entry| entry.index() <= applied.0);
        if let Some(replay) = &mut replay {
            v2_keys::apply(replay, entries[..after].iter())?;
            if !replay.knows_time() {
                let now = || rt.wall_now().unix_nanos().cast_signed();
                replay.set_time(v2_keys::date_at(&above, &wal, applied)?.unwrap_or_else(now));
            }
        }
        entries.drain(..after);
        // Wrapped entries come from Quorate. They count on its v2 store, not on the index that etcd's would have.
        let is_written_later = entries.iter().any(v2_keys::is_write);
        unwrap_entries(&mut entries);
        // The copy that etcdctl makes has new ids, and no members.
        let goes_by_v2_store = replay_has_members && (has_members || !has_database);
        let in_v2_store = replay.as_ref().filter(|_| goes_by_v2_store).map(|replay| replay.membership().clone());
        let membership = match &found {
            Some((database, _)) => membership_of_stopped(rt, database, in_v2_store.as_ref())?,
            None => in_v2_store.clone().unwrap_or_default(),
        };
        let newest_membership = v2_keys::members_after(membership, &entries, hard_state.commit())?;
        check_versions(rt, found.as_ref().map(|(database, _)| database.as_path()), &newest_membership)?;
        let (member, cluster) = (MemberId(metadata.node_id()), ClusterId(metadata.cluster_id()));
        let to_v3 = match is_to_v3 {
            true => Some(ToV3::take(data_dir, replay.as_mut(), member, hard_state.commit(), &mut entries)?),
            false => None,
        };
        let v2 = replay.filter(|_| may_have_v2 && !is_to_v3).and_then(|replay| replay.finish(is_written_later));
        let database = found.map(|(path, _)| path);
        let database_bytes = match &database {
            Some(path) => rt.metadata(path).map_err(Failure::io("stat", path))?.len_bytes,
            None => 0,
        };
        Ok(Self {
            database,
            database_bytes: database_bytes + v2_bytes,
            identity: Identity { member, cluster, applied, applied_term, last },
            hard_state,
            entries,
            v2,
            in_v2_store,
            newest_membership,
            to_v3,
            _lock: lock,
            _wal: log_in_use,
        })
    }

    /// The database, the term of its last entry, and the entries after that one. `None` unless there are both.
    pub fn unapplied(&self) -> Option<(&Path, Term, &[raftpb::Entry])> {
        let database = self.database.as_deref().filter(|_| !self.entries.is_empty())?;
        Some((database, self.identity.applied_term, &self.entries))
    }
}

/// Refuses the data of a later release than this program stands for. The member could not start on it.
fn check_versions(rt: &Rt, database: Option<&Path>, membership: &Membership) -> Outcome {
    let mut versions = vec![membership.cluster_version().map(str::to_owned)];
    if let Some(reader) = database.map(|path| snapshot::open(rt, path)).transpose()? {
        versions
            .extend([snapshot::storage_version(&reader)?, snapshot::text_in(&reader, b"cluster", b"clusterVersion")?]);
    }
    let newest = versions.iter().flatten().filter_map(|version| Release::of(version)).max();
    match newest.zip(Release::of(SERVER_VERSION)) {
        Some((found, own)) if found > own => {
            Err(Failure::new(format!("the data is of etcd {found}, and this program knows versions up to {own}"))
                .advise(format!(
                    "Downgrade the cluster to etcd {own} first, or use a newer Quorate. Nothing was changed"
                )))
        }
        _ => Ok(()),
    }
}

/// True if etcd's tools have restored the directory, and no etcd has elected a leader on it: its log has only the entries
/// of the first term, and a snapshot record after them.
pub fn is_just_restored(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let wal = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_path_buf);
    let (mut term, mut last, mut snapshot) = (0, 0, 0);
    let read = visit_records(rt, &wal, |record| match record {
        LoggedRecord::HardState(state) => term = term.max(state.term()),
        LoggedRecord::Entry(entry) => (term, last) = (term.max(entry.term()), entry.index()),
        LoggedRecord::Snapshot(record) => snapshot = record.index(),
        LoggedRecord::Metadata(_) => {}
    });
    read.is_ok() && term == 1 && last > 0 && snapshot == last
}

impl ToV3 {
    /// Applies all entries that stay in the log, and empties those that hold a request of the v2 API. Entries that may
    /// not be committed are dropped, unless this member is the only one of its cluster.
    fn take(
        data_dir: &Path,
        replay: Option<&mut V2Replay>,
        own: MemberId,
        commit: u64,
        entries: &mut Vec<raftpb::Entry>,
    ) -> Outcome<Self> {
        let none = || {
            Failure::new(format!("{} has no keys of the v2 API", data_dir.display()))
                .advise("Convert it without --to-v3. Nothing was changed")
        };
        let replay = replay.ok_or_else(none)?;
        let committed = entries.partition_point(|entry| entry.index() <= commit);
        v2_keys::apply(replay, entries[..committed].iter())?;
        let leaves_others = replay.membership().members().iter().any(|member| member.id != own);
        match leaves_others {
            true => entries.truncate(committed),
            false => v2_keys::apply(replay, entries[committed..].iter())?,
        }
        for entry in entries.iter_mut() {
            if let Command::V2(_) = v2_keys::command(entry)? {
                entry.data = None;
            }
        }
        let files = replay.files().map_err(|error| Failure::new(error.to_string()))?;
        if files.is_empty() {
            return Err(none());
        }
        Ok(Self { files, leaves_others })
    }
}

async fn lock_database(rt: &Rt, database: &Path, patience: Patience) -> Outcome<Option<Box<dyn FileLock>>> {
    locked(rt, patience, || match rt.lock_exclusive(database) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(Failure::io("lock", database)(error)),
    })
    .await
}

/// Which buckets etcd's database has. In a copy that `etcdctl backup` made, some are missing.
#[derive(Default)]
struct BucketPresence {
    /// False in a copy that has only keys of the v2 API.
    has_keys: bool,
    /// False in every copy.
    has_members: bool,
}

impl BucketPresence {
    fn of(rt: &Rt, database: &Path) -> Outcome<Self> {
        let file = rt.open(database, OpenMode::ReadOnly).map_err(Failure::io("open", database))?;
        let reader = Reader::open(file, database)?;
        let has = |name: &[u8]| reader.bucket(name).is_some();
        Ok(Self { has_keys: has(b"key"), has_members: has(b"members") })
    }
}

/// Returns the database with which etcd would start, and the last entry that it contains.
fn find_database(rt: &Rt, live: &Path, newest: SnapshotPosition) -> Outcome<(PathBuf, StoppedPosition)> {
    let position = position_of_stopped(rt, live)?;
    if position.index >= newest.index {
        return Ok((live.to_path_buf(), position));
    }
    let received = live.with_file_name(format!("{:016x}.snap.db", newest.index.0));
    if !rt.exists(&received).map_err(Failure::io("stat", &received))? {
        return Err(Failure::new(format!(
            "{} ends with entry {}, but the log begins after entry {}, and there is no {}",
            live.display(),
            position.index,
            newest.index,
            received.display()
        ))
        .advise("A part of this member's data is missing: replace the member, or restore a snapshot"));
    }
    let position = position_of_stopped(rt, &received)?;
    Ok((received, position))
}

/// The error for a log that does not begin with the first entry, if no snapshot covers the missing entries.
fn no_snapshot(snap: &Path, wal: &Path) -> Failure {
    Failure::new(format!(
        "{} has no intact snapshot (*.snap) from which the log in {} continues, so keys of the v2 API would be lost",
        snap.display(),
        wal.display()
    ))
    .advise("Restore the missing file from a backup, or replace this member. Nothing was changed")
}

/// The newest snapshot record that etcd would use, and the commit index. A record after the commit index belongs to a
/// snapshot that was not received completely.
fn newest_snapshot(rt: &Rt, wal: &Path) -> Outcome<(SnapshotPosition, LogIndex)> {
    let (mut snapshots, mut commit) = (Vec::new(), 0);
    visit_records(rt, wal, |record| match record {
        LoggedRecord::Snapshot(snapshot) => snapshots.push(SnapshotPosition::of(&snapshot)),
        LoggedRecord::HardState(state) => commit = state.commit(),
        LoggedRecord::Metadata(_) | LoggedRecord::Entry(_) => {}
    })?;
    let newest = snapshots.into_iter().filter(|snapshot| snapshot.index.0 <= commit).max();
    Ok((newest.unwrap_or(SnapshotPosition::START), LogIndex(commit)))
}

impl Source for EtcdMember {
    fn identity(&self) -> Identity {
        self.identity
    }

    fn members(&self) -> &[Member] {
        self.newest_membership.members()
    }

    fn incompatible(&self) -> Option<Incompatible> {
        let leaves_others = self.to_v3.as_ref().is_some_and(|to_v3| to_v3.leaves_others);
        if leaves_others || self.members().iter().all(|member| member.id != self.identity.member) {
            return None;
        }
        // A new cluster has version 3.0 until all its members have responded.
        let version = self.newest_membership.cluster_version().and_then(Release::of).filter(|of| *of != Release(3, 0));
        match version {
            Some(version) if version < OLDEST_ETCD => Some(Incompatible::Etcd(format!(
                "a cluster of version {version} cannot have members of both etcd and Quorate. That is possible from \
                 {OLDEST_ETCD} on"
            ))),
            _ if self.v2_keys() > 0 => Some(Incompatible::Etcd(
                "this cluster has keys of the v2 API, which cannot be used while it has members of both etcd and Quorate"
                    .to_owned(),
            )),
            None => Some(Incompatible::OldEtcd),
            Some(_) => None,
        }
    }

    fn database_bytes(&self) -> u64 {
        self.database_bytes
    }

    fn v2_keys(&self) -> u64 {
        self.v2.as_ref().map_or(0, |keys| keys.count)
    }

    fn v3_keys(&self) -> u64 {
        self.to_v3.as_ref().map_or(0, |to_v3| to_v3.files.len() as u64)
    }

    fn successor(&self) -> String {
        match &self.to_v3 {
            Some(ToV3 { leaves_others: true, .. }) => "`quorate --force-new-cluster`".to_owned(),
            _ => "quorate".to_owned(),
        }
    }

    fn write(&self, rt: &Rt, new: &NewFiles, log: WalOptions) -> Outcome<DatabaseHashes> {
        let (path, options) = (new.snap.join(offline::DATABASE), StoreOptions::default());
        let Identity { applied, applied_term, .. } = self.identity;
        let imported = match &self.database {
            Some(database) => {
                let bar = progress::bar("converting", self.database_bytes);
                let reading = progress::reading(rt, database, &bar);
                let v2 = EtcdV2Store { membership: self.in_v2_store.as_ref(), keys: self.v2.as_ref() };
                import_converted(&reading, database, &path, applied_term, v2, &options)?
            }
            None => {
                let last = (applied, applied_term);
                create_stopped(
                    rt,
                    &path,
                    last,
                    &self.in_v2_store.clone().unwrap_or_default(),
                    self.v2.as_ref(),
                    &options,
                )?
            }
        };
        let (mut hard_state, mut entries) = (self.hard_state, self.entries.clone());
        if let Some(ToV3 { files, leaves_others }) = &self.to_v3 {
            let term = Term(hard_state.term().max(applied_term.0) + 1);
            entries.extend(to_v3::entries(rt, &path, &self.entries, files, term)?);
            let commit = entries.last().map(raftpb::Entry::index);
            hard_state = raftpb::HardState { term: Some(term.0), vote: Some(self.identity.member.0), commit };
            if *leaves_others {
                files::write(rt, &new.member.join(FORCING_NEW_CLUSTER), b"")?;
            }
        }
        let (identity, conf_state) = (self.identity, imported.conf_state);
        NewLog { identity, hard_state, conf_state, entries: &entries }.write(rt, &new.wal, log)?;
        offline::link_as_etcd_db(rt, &new.snap).map_err(Failure::io("link in", &new.snap))?;
        let store = Store::open(&overlay::read_only(rt), &path, options)?;
        let view = store.reader().view();
        let before = match &self.database {
            Some(database) => {
                compare(rt, database, self.in_v2_store.as_ref(), &view)?;
                Some(hashkv::of_file(rt, database, 0)?)
            }
            None => None,
        };
        let found = view.v2_key_count().unwrap_or(0);
        // Without keys of its own, an etcd may have kept those that a member of Quorate has sent to it.
        if self.v2_keys() > 0 && found != self.v2_keys() {
            return Err(Failure::new(format!(
                "the new database has {found} keys of the v2 API instead of {}",
                self.v2_keys()
            ))
            .advise("Nothing was changed"));
        }
        Ok(DatabaseHashes { before, after: view.hash_kv(Revision(0))? })
    }
}
