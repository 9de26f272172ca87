//! `--force-new-cluster`: makes a cluster of one member from its data, when all other members are lost for ever. A
//! restart (`bootstrap`) calls it before Raft starts. Other restarts and `quorateutl check` look for its marker file.
//!
//! 1. *Find the last committed entry.* An entry counts as committed if the hard state's commit index covers it, or if
//!    the database holds it. The commit index alone is not enough, because it is not always synced. While this member
//!    is the only voter, every entry in its log counts as committed, because no other member had to agree.
//! 2. *Drop the entries after it.* The other members may never have had them.
//! 3. *Note that the revision must rise* (`raise`). Later revisions may have been given out, even by an only voter: its
//!    files may be a copy.
//! 4. *Remove the other members, in the log.* One entry for each other member, voter or learner, is appended and counts
//!    as committed at once. So the next start, without the flag, finds a cluster of one, to which members can be added.
//!
//! Before the others are removed, this member must be a voter. A learner is promoted. A member that the log does not
//! know is added, with the peer URL `http://localhost:2380`; `etcdctl backup` makes such a log, because it gives its
//! copy new ids. In all other cases the member keeps its peer URLs, whatever the flags say; `etcdctl member update`
//! changes them. A member that was removed is refused, because a removed id never returns.
//!
//! The new entries have a term of their own, so that no log of the old cluster can have other entries at the same
//! position.
//!
//! A marker file is in the directory while the entries are written. A crash may leave only some of them in the log.
//! Without the marker, the next start without the flag would go on with those, and could send them to members that are
//! not lost after all.
//!
//! Source: etcd `server/etcdserver/bootstrap.go`, `server/storage/util.go` (`CreateConfigChangeEnts`), and etcd's issue
//! 20009.

use std::path::PathBuf;

use prost::Message as _;
use quorate_proto::raftpb;
use quorate_raft::wal::Batch;
use quorate_runtime::disk::OpenMode;
use quorate_runtime::{Rt, bug, invariant_in_tests};
use quorate_store::{Member as StoredMember, Membership, Store};
use quorate_types::{ClusterId, MemberId};

use super::RecoveredLog;
use super::stopped::conf_change;
use crate::config::MemberConfig;
use crate::data::files::data_dir::DataDirError;
use crate::data::files::start_error::StartError;
use crate::data::raise::note;

/// The peer URL of a member whose own log does not have it (etcd `server/storage/util.go`).
pub const UNKNOWN_PEER_URL: &str = "http://localhost:2380";

/// The marker file in the directory `member` that exists while a start with `--force-new-cluster` is not finished. A
/// tool also creates it if it changes a single member's log, so that this member never meets the others again.
pub const FORCING_NEW_CLUSTER: &str = "forcing-new-cluster";

fn marker(config: &MemberConfig) -> PathBuf {
    config.member_dir().join(FORCING_NEW_CLUSTER)
}

/// Refuses a directory in which a start with `--force-new-cluster` was interrupted.
pub fn check_finished(rt: &Rt, config: &MemberConfig) -> Result<(), StartError> {
    let path = marker(config);
    // A process that was killed may have removed the marker without syncing the directory. The marker must not return
    // after a power failure.
    let is_there = rt.exists(&path).and_then(|is_there| rt.sync_dir(&config.member_dir()).map(|()| is_there));
    match is_there {
        Ok(false) => Ok(()),
        Ok(true) => Err(StartError::Mismatch {
            path,
            what: "a start with --force-new-cluster was interrupted, or `quorateutl convert --to-v3` has changed the log of \
                   this member only: start it once with that flag"
                .to_owned(),
        }),
        Err(source) => Err(StartError::DataDir(DataDirError::Io { path, source })),
    }
}

/// Makes `own` the only member, by entries that it appends to `log`. Returns the members that it has removed.
///
/// The commit index of `log` must cover everything that the database holds. `wal_commit_index` is the one that was on
/// the disk.
pub fn force(
    rt: &Rt,
    config: &MemberConfig,
    (own, cluster_id): (MemberId, ClusterId),
    store: &Store,
    wal_commit_index: u64,
    log: &mut RecoveredLog,
) -> Result<Vec<MemberId>, StartError> {
    let known_commit =
        if bug!("forced-by-the-commit-index-alone") { wal_commit_index } else { log.hard_state.commit() };
    let mut membership = store.membership();
    let mut commit = store.durable_index().0.min(known_commit);
    for entry in log.entries.iter().skip_while(|entry| entry.index() <= store.durable_index().0) {
        if (entry.index() > known_commit || bug!("forced-start-drops-committed-entries"))
            && !is_only_voter(&membership, own)
        {
            break;
        }
        if let Some(change) = conf_change(entry) {
            // A change that is refused here will also be refused when it is applied.
            let _ = membership.apply(&change, config.max_learners);
        }
        commit = entry.index();
    }
    if membership.is_removed(own) {
        return Err(StartError::mismatch(
            &config.data_dir,
            "this member was removed from its cluster, and ids do not come back: it cannot become a cluster of its own",
        ));
    }
    let kept = log.entries.partition_point(|entry| entry.index() <= commit);
    if let Some(first) = log.entries.get(kept) {
        tracing::info!(
            entry_index = first.index(),
            commit_index_from_wal = known_commit,
            number_of_discarded_entries = log.entries.len() - kept,
            "discarding uncommitted WAL entries"
        );
        log.entries.truncate(kept);
    }
    invariant_in_tests!(commit >= known_commit, "a forced start keeps every committed entry");
    invariant_in_tests!(
        log.entries.last().is_none_or(|last| last.index() == commit),
        "a forced start keeps only committed entries"
    );
    let changes = changes(&membership, own);
    let dropped = membership.members().iter().map(|member| member.id).filter(|id| *id != own).collect();
    log.hard_state.commit = Some(commit);
    note::force(rt, config).map_err(|source| DataDirError::Io { path: note::path(config), source })?;
    if !changes.is_empty() && !bug!("forced-in-memory-only") {
        set_marker(rt, config)?;
        append(own, log, &changes)?;
    }
    invariant_in_tests!(!changes.is_empty() || is_only_voter(&membership, own), "a forced member is the only voter");
    remove_marker(rt, config)?;
    tracing::info!(
        cluster_id = %cluster_id,
        local_member_id = %own,
        wal_commit_index,
        commit_index = log.hard_state.commit(),
        "forcing restart member"
    );
    config.audit_own(rt, "ForceNewCluster", format_args!("ID:{own} index:{commit}"));
    Ok(dropped)
}

fn is_only_voter(membership: &Membership, own: MemberId) -> bool {
    let mut voters = membership.members().iter().filter(|member| !member.is_learner);
    voters.next().is_some_and(|voter| voter.id == own) && voters.next().is_none()
}

/// The changes that leave `own` alone. First `own` becomes a voter, if it is none, because there must always be one.
/// Then all others are removed, in ascending order of their ids.
fn changes(membership: &Membership, own: MemberId) -> Vec<raftpb::ConfChange> {
    let change = |kind, id: MemberId, context: Option<String>| raftpb::ConfChange {
        id: None,
        r#type: Some(kind as i32),
        node_id: Some(id.0),
        context: context.map(bytes::Bytes::from),
    };
    let add = raftpb::ConfChangeType::ConfChangeAddNode;
    let own_context = match membership.members().iter().find(|member| member.id == own) {
        None => {
            let member = StoredMember {
                id: own,
                peer_urls: vec![UNKNOWN_PEER_URL.to_owned()],
                is_learner: false,
                name: String::new(),
                client_urls: Vec::new(),
            };
            Some(serde_json::to_string(&member).expect("text and numbers can be encoded"))
        }
        Some(member) if member.is_learner => Some(format!(r#"{{"id":{},"peerURLs":null,"isPromote":true}}"#, own.0)),
        Some(_) => None,
    };
    let own_change = own_context.map(|context| change(add, own, Some(context)));
    let stays = |member: &StoredMember| member.is_learner && bug!("forced-without-the-learners");
    let others = membership.members().iter().filter(|member| member.id != own && !stays(member));
    let removals = others.map(|member| change(raftpb::ConfChangeType::ConfChangeRemoveNode, member.id, None));
    own_change.into_iter().chain(removals).collect()
}

/// Writes `changes` after the log's last entry, as committed entries.
fn append(own: MemberId, log: &mut RecoveredLog, changes: &[raftpb::ConfChange]) -> Result<(), StartError> {
    let commit = log.hard_state.commit();
    let term = log.hard_state.term() + 1;
    let entries: Vec<raftpb::Entry> = changes
        .iter()
        .zip(commit + 1..)
        .map(|(change, index)| raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange as i32),
            term: Some(term),
            index: Some(index),
            data: Some(change.encode_to_vec().into()),
        })
        .collect();
    let hard_state =
        raftpb::HardState { term: Some(term), vote: Some(own.0), commit: Some(commit + entries.len() as u64) };
    log.wal.append(&Batch { hard_state: Some(hard_state), entries: entries.clone(), sync: true })?;
    log.entries.extend(entries);
    log.hard_state = hard_state;
    Ok(())
}

fn set_marker(rt: &Rt, config: &MemberConfig) -> Result<(), StartError> {
    let path = marker(config);
    let set = || -> std::io::Result<()> {
        rt.open(&path, OpenMode::OpenOrCreate)?.sync_all()?;
        rt.sync_dir(&config.member_dir())
    };
    set().map_err(|source| StartError::DataDir(DataDirError::Io { path: path.clone(), source }))
}

fn remove_marker(rt: &Rt, config: &MemberConfig) -> Result<(), StartError> {
    let path = marker(config);
    let remove = || -> std::io::Result<()> {
        if rt.exists(&path)? {
            rt.remove_file(&path)?;
            rt.sync_dir(&config.member_dir())?;
        }
        Ok(())
    };
    remove().map_err(|source| StartError::DataDir(DataDirError::Io { path: path.clone(), source }))
}
