//! What a member notes in its database about that very file. Notes are not replicated, and no snapshot has them. So they
//! move with a copy of the file, and end when it is replaced.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_types::lineage::Lineage;
use redb::WriteTransaction;
use serde::{Deserialize, Serialize};

use crate::database::backend::open_database;
use crate::database::{format, tables};
use crate::error::{FileName, StoreError, guarded};
use crate::options::StoreOptions;

/// The notes of one database.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Notes {
    /// The lineage of the log from which the state comes. `None` in a file of release 0.4.0, and in one that a tool has made.
    pub lineage: Option<Lineage>,
    /// The last comparison in which this state has differed from a majority.
    pub comparison: Option<Comparison>,
}

impl Notes {
    pub(crate) fn put(&self, transaction: &WriteTransaction, file: &FileName) -> Result<(), StoreError> {
        if let Some(lineage) = &self.lineage {
            tables::put_meta(transaction, file, format::LINEAGE, lineage.encode().as_bytes())?;
        }
        let Some(comparison) = &self.comparison else { return Ok(()) };
        tables::put_meta(transaction, file, format::COMPARISON, &serde_json::to_vec(comparison).expect("numbers"))
    }
}

/// Notes `lineage` in the database at `path`, which must not be open. Blocks on the disk.
pub fn write_lineage(rt: &Rt, path: &Path, lineage: Lineage, options: &StoreOptions) -> Result<(), StoreError> {
    let file: FileName = path.into();
    guarded(path, "noting the lineage", || {
        let database = open_database(&**rt, path, OpenMode::ReadWrite, &options.backend())?;
        let transaction = tables::begin(&database, &file)?;
        Notes { lineage: Some(lineage), comparison: None }.put(&transaction, &file)?;
        tables::commit(transaction, &file)
    })
}

/// The hashes of one member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHashes {
    /// The revision, the compacted revision, and the hash of the v3 keys.
    pub keys: (i64, i64, u32),
    /// See [`View::hash_beside_kv`](crate::View::hash_beside_kv). etcd does not tell it.
    pub rest: Option<u32>,
}

/// The hashes that members have had after one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The index of that entry.
    pub index: u64,
    /// By the id of the member.
    pub hashes: BTreeMap<u64, StateHashes>,
}

impl Comparison {
    /// Says in what `member` differs from a majority of `voters`, if it does. That majority must agree with itself.
    pub fn outvotes(&self, member: u64, voters: &[u64]) -> Option<String> {
        let own = self.hashes.get(&member)?;
        let votes = || voters.iter().filter_map(|id| self.hashes.get(id));
        let is_majority = |count: usize| count > voters.len() / 2;
        let part = votes().find_map(|one| {
            if one.keys != own.keys && is_majority(votes().filter(|other| other.keys == one.keys).count()) {
                return Some("v3 keys");
            }
            let differs = one.rest? != own.rest?;
            (differs && is_majority(votes().filter(|other| other.rest == one.rest).count()))
                .then_some("v2 keys, leases, users, alarms or members")
        })?;
        Some(format!("at index {}, the member {member:x} differs from a majority in its {part}", self.index))
    }

    /// True if no two members are known to differ.
    pub fn is_unanimous(&self) -> bool {
        let agree =
            |a: &StateHashes, b: &StateHashes| a.keys == b.keys && a.rest.zip(b.rest).is_none_or(|(a, b)| a == b);
        self.hashes.values().all(|one| self.hashes.values().all(|other| agree(one, other)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The members that are outvoted. Each word is a member: its keys, and then its rest if it tells that.
    fn outvoted(members: &str, voters: u64) -> Vec<u64> {
        let hashes = |word: &str| {
            let mut parts = word.chars().map(u32::from);
            StateHashes { keys: (1, -1, parts.next().unwrap()), rest: parts.next() }
        };
        let comparison = Comparison { index: 9, hashes: (1..).zip(members.split(' ').map(hashes)).collect() };
        let voters = Vec::from_iter(1..=voters);
        comparison.hashes.keys().copied().filter(|id| comparison.outvotes(*id, &voters).is_some()).collect()
    }

    #[test]
    fn only_a_majority_of_all_voters_that_agrees_with_itself_outvotes_a_member() {
        for (members, voters, expected) in [
            ("ax ax bx", 3, &[3][..]),
            ("ay ax ax", 3, &[1]),
            ("a a bx", 3, &[3]),
            ("ax bx", 1, &[2]),
            ("ax ax ax bx ay", 5, &[4, 5]),
            ("ax bx cx", 3, &[]),
            ("ax bx", 2, &[]),
            ("ax ax bx", 5, &[]),
            ("ax bx bx", 2, &[]),
            ("ax ax a", 3, &[]),
            ("a a ax", 3, &[]),
            ("a ay ax", 3, &[]),
        ] {
            assert_eq!(outvoted(members, voters), expected, "{members} with {voters} voters");
        }
    }
}
