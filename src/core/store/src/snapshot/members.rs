//! Reads the members from a snapshot file, or from the database of an etcd.
//!
//! From 3.6 on, the bucket `members` is what etcd goes by. Up to 3.5 its members are those of its v2 store, and the
//! bucket is only a copy that may be wrong: etcd 3.5.1 to 3.5.19 never update a member there, so a promoted learner
//! stays a learner, and a restore by etcd 3.4 leaves the members of the former cluster in it.

use std::path::Path;

use quorate_runtime::{Rt, bug};
use quorate_types::MemberId;

use super::file::SnapshotFile;
use super::{CLUSTER, CLUSTER_VERSION, DOWNGRADE, MEMBERS, MEMBERS_REMOVED};
use crate::error::StoreError;
use crate::state::membership::{DowngradeInfo, Member, Membership};

/// Returns the members of a stopped etcd after the last entry in its database. `in_v2_store` are those of its v2 store
/// after that entry, if the etcd goes by them.
pub fn membership_of_stopped(
    rt: &Rt,
    bolt_file: &Path,
    in_v2_store: Option<&Membership>,
) -> Result<Membership, StoreError> {
    SnapshotFile::open(&**rt, bolt_file)?.membership(in_v2_store)
}

/// Returns every id that a snapshot file names, of a member or of a removed one.
pub fn member_ids_of_file(rt: &Rt, bolt_file: &Path) -> Result<Vec<MemberId>, StoreError> {
    let file = SnapshotFile::open(&**rt, bolt_file)?;
    let pairs = file.pairs(MEMBERS).chain(file.pairs(MEMBERS_REMOVED));
    pairs.filter_map(|pair| pair.map(|(key, _)| id_of(&key)).transpose()).collect()
}

fn id_of(key: &[u8]) -> Option<MemberId> {
    let id = MemberId(u64::from_str_radix(std::str::from_utf8(key).ok()?, 16).ok()?);
    (id.to_string().as_bytes() == key).then_some(id)
}

impl SnapshotFile<'_> {
    /// The members, the removed ids and the cluster's version. Those of `in_v2_store` replace those of the file.
    pub(super) fn membership(&self, in_v2_store: Option<&Membership>) -> Result<Membership, StoreError> {
        let members = self.members()?;
        if let Some(truth) = in_v2_store.filter(|_| !bug!("members-taken-from-the-bucket")) {
            return Ok(self.with_versions(Membership::restore(members, Vec::new()))?.corrected_by(truth));
        }
        let mut removed = Vec::new();
        for pair in self.pairs(MEMBERS_REMOVED) {
            let (key, _) = pair?;
            let invalid = |what: &str| self.invalid_key(MEMBERS_REMOVED, &key, what);
            let id = id_of(&key).ok_or_else(|| invalid("not an id in hex"))?;
            if members.iter().any(|member| member.id == id) {
                return Err(invalid("still a member"));
            }
            removed.push(id);
        }
        self.with_versions(Membership::restore(members, removed))
    }

    fn members(&self) -> Result<Vec<Member>, StoreError> {
        let mut members = Vec::new();
        for pair in self.pairs(MEMBERS) {
            let (key, value) = pair?;
            let member: Member =
                serde_json::from_slice(&value).map_err(|error| self.invalid_key(MEMBERS, &key, error))?;
            if member.id.to_string().as_bytes() != &key[..] {
                return Err(self.invalid_key(MEMBERS, &key, format!("holds member {}", member.id)));
            }
            members.push(member);
        }
        Ok(members)
    }

    /// Gives `membership` the cluster's version and the downgrade state that the file has.
    pub(super) fn with_versions(&self, mut membership: Membership) -> Result<Membership, StoreError> {
        for pair in self.pairs(CLUSTER) {
            let (key, value) = pair?;
            let invalid = |what: &str| self.invalid_key(CLUSTER, &key, what);
            match std::str::from_utf8(&key) {
                Ok(CLUSTER_VERSION) => {
                    let version = std::str::from_utf8(&value).map_err(|_| invalid("not text"))?;
                    membership.set_cluster_version(version).map_err(|_| invalid("not a version"))?;
                }
                Ok(DOWNGRADE) => {
                    let downgrade: DowngradeInfo =
                        serde_json::from_slice(&value).map_err(|error| invalid(&error.to_string()))?;
                    membership.set_downgrade(downgrade).map_err(|_| invalid("not a version"))?;
                }
                _ => self.left_out(CLUSTER, &key),
            }
        }
        Ok(membership)
    }
}
