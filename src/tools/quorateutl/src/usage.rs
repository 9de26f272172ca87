//! Counts the keys of a snapshot or of a stopped member by prefix, for `quoratectl du`. It changes no file.

use std::path::Path;
use std::time::Duration;

use quorate_runtime::Rt;
use quorate_store::{Store, StoreOptions, usage_of_file};
use quorate_types::usage::{UsageQuery, UsageTally};

use crate::directory::stopped::{ClaimedMember, DatabaseKind, Owner, data_dir_of};
use crate::disks::overlay;
use crate::failure::{Failure, Outcome};
use crate::snapshot;

/// Counts the keys in a snapshot, in a data directory of Quorate or etcd, or in the database of one.
pub async fn count(rt: &Rt, path: &Path, query: UsageQuery) -> Outcome<UsageTally> {
    let in_use = || Failure::new(format!("a member runs on {}", path.display())).advise("Leave out --from to ask it");
    let is_dir = rt.metadata(path).map_err(Failure::io("stat", path))?.is_dir;
    let above = overlay::read_only(rt);
    let data_dir = match is_dir {
        true => (Owner::of(rt, path, None)? == Owner::Quorate).then(|| path.to_path_buf()),
        false => data_dir_of(rt, path),
    };
    let claimed = match data_dir {
        Some(dir) => {
            Some(ClaimedMember::unless_running(&above, &dir, None, Some(Duration::ZERO)).await?.ok_or_else(in_use)?)
        }
        None => None,
    };
    let file = match &claimed {
        Some(claimed) => claimed.config.database_path(),
        None if is_dir => path.join("member/snap/db"),
        None => path.to_path_buf(),
    };
    if DatabaseKind::of(rt, &file)? == DatabaseKind::Redb {
        return Ok(Store::open(&above, &file, StoreOptions::default())?.reader().view().usage(query)?);
    }
    snapshot::refuse_live(rt, &file).map_err(|_| in_use())?;
    snapshot::open(rt, &file)?;
    snapshot::checksum::verify(rt, &file)?;
    Ok(usage_of_file(rt, &file, query)?)
}
