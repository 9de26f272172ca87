//! Compares a snapshot file, or the database of an etcd, with a store. A conversion does so before it replaces anything.

use std::path::Path;

use quorate_runtime::Rt;

use super::LEASE;
use super::file::SnapshotFile;
use crate::error::StoreError;
use crate::state::membership::Membership;
use crate::view::View;

/// Returns the first part of the state in which the file and `view` differ, in words. `in_v2_store` are the members of
/// the v2 store that belongs to the file, if its etcd goes by them. Keys and the cluster's version are not compared.
pub fn difference(
    rt: &Rt,
    bolt_file: &Path,
    in_v2_store: Option<&Membership>,
    view: &View,
) -> Result<Option<&'static str>, StoreError> {
    let file = SnapshotFile::open(&**rt, bolt_file)?;
    let membership = file.membership(in_v2_store)?;
    let leases = file.pairs(LEASE).map(|pair| pair.and_then(|(key, value)| file.lease(&key, &value)));
    let mut leases = leases.collect::<Result<Vec<_>, _>>()?;
    leases.sort_unstable_by_key(|(id, _)| *id);
    let votes_as_listed = membership.members().iter().all(|member| {
        let conf_state = view.conf_state();
        if member.is_learner { &conf_state.learners } else { &conf_state.voters }.contains(&member.id.0)
    });
    let parts = [
        ("members", membership.members() == view.members() && membership.removed() == view.removed()),
        ("voters", votes_as_listed),
        ("leases", leases == view.leases()),
        ("users and roles", file.auth()? == **view.auth()),
        ("alarms", file.alarms()?.all() == view.alarms()),
    ];
    Ok(parts.into_iter().find(|(_, is_equal)| !is_equal).map(|(part, _)| part))
}
