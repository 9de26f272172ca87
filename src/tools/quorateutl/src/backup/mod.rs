//! The commands `quorateutl backup` and `quoratectl backup`, which copy a data directory. The table names the module that
//! makes the copy.
//!
//! | directory | `quorateutl backup` | `quoratectl backup` |
//! |---|---|---|
//! | of a stopped member | `same_member` | `new_cluster` |
//! | of a running member | `new_cluster` | `new_cluster` |
//! | of an etcd | refused | `of_etcd` |
//!
//! The copy of a running member never keeps the member's id, because the original continues to vote and to acknowledge
//! entries.

mod new_cluster;
mod of_etcd;
mod same_member;
#[cfg(all(test, feature = "undelete"))]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_command_line::files::BackupRequest;
use quorate_member::MemberConfig;
use quorate_runtime::Rt;

use crate::directory::new_dir::NewDir;
#[cfg(feature = "undelete")]
use crate::directory::ownership;
use crate::directory::stopped::{ClaimedMember, Owner, Patience};
use crate::failure::Outcome;

/// `quorateutl backup`: copies the member in `data_dir` to `to`. `patience` is the time to wait for the member's stop.
pub async fn run(rt: &Rt, data_dir: &Path, wal_dir: Option<PathBuf>, to: &Path, patience: Patience) -> Outcome {
    let new = MemberConfig::single("", to, "", "");
    NewDir::check(rt, &new)?;
    match ClaimedMember::unless_running(rt, data_dir, wal_dir, patience).await? {
        Some(claimed) => same_member::copy(rt, &claimed, &new),
        None => new_cluster::copy_running(rt, data_dir, new, &|text| tracing::info!("{text}")).await,
    }
}

/// `quoratectl backup`: copies a data directory of Quorate or of etcd. The copy is the first member of another cluster.
/// `log` receives a line for each entry that is left out, and one with the new ids.
///
/// # Errors
/// The text says what is wrong, and what the operator can do.
#[cfg(feature = "undelete")]
pub async fn back_up(rt: &Rt, request: BackupRequest, log: &dyn Fn(&str)) -> Result<(), String> {
    let (from, to) = (request.data_dir.clone(), request.new_dir.clone());
    let copied = copy_with_new_ids(&ownership::for_member_in(rt, &from), request, log).await;
    copied.map(|()| ownership::give_copy(&from, &to)).map_err(|failure| failure.text("\n"))
}

/// Makes the copy of [`back_up`], with the files' owner as `rt` gives it.
pub async fn copy_with_new_ids(rt: &Rt, request: BackupRequest, log: &dyn Fn(&str)) -> Outcome {
    let BackupRequest { data_dir, wal_dir, new_dir, new_wal_dir, with_v3 } = request;
    let new = MemberConfig { wal_dir: new_wal_dir, ..MemberConfig::single("", &new_dir, "", "") };
    if Owner::of_member_dir(rt, &data_dir.join("member")) != Some(Owner::Quorate) {
        let wal_dir = wal_dir.unwrap_or_else(|| data_dir.join("member/wal"));
        return of_etcd::run(rt, of_etcd::EtcdBackup { data_dir: &data_dir, wal_dir, new: &new, with_v3, log }).await;
    }
    NewDir::check(rt, &new)?;
    match ClaimedMember::unless_running(rt, &data_dir, wal_dir, Some(Duration::ZERO)).await? {
        Some(claimed) => new_cluster::copy_stopped(rt, &claimed, new, log),
        None => new_cluster::copy_running(rt, &data_dir, new, log).await,
    }
}
