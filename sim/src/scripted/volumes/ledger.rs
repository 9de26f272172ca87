//! The simulator's own record of who holds which acknowledged write. It asks the product nothing about lineages.
//!
//! Each write creates a key of its own, and its response lists all keys in the order of their creation.

use std::collections::{BTreeMap, BTreeSet};

use crate::scripted::verdict::{Verdict, demand};

/// Writes, by their numbers.
pub type Writes = BTreeSet<u64>;

const PREFIX: &str = "write#";
const DIGITS: usize = 6;

/// The key of a write.
pub fn key(write: u64) -> String {
    format!("{PREFIX}{write:0DIGITS$}")
}

/// The writes whose keys are in `bytes`.
pub fn writes_in(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let number = |at: usize| str::from_utf8(bytes.get(at + PREFIX.len()..)?.get(..DIGITS)?).ok()?.parse().ok();
    memchr::memmem::find_iter(bytes, PREFIX).filter_map(number)
}

#[derive(Default)]
pub struct Ledger {
    /// For each write that a response has shown, the one before it.
    previous: BTreeMap<u64, Option<u64>>,
    /// For each host, the writes that a member has served from its present volume.
    pub held: [Writes; 4],
    /// The writes that were sent to the cluster nearby.
    pub foreign: Writes,
    archived: Writes,
}

impl Ledger {
    /// Judges the response of the member on `host`.
    pub fn on_response(&mut self, host: usize, is_foreign: bool, writes: &[u64]) -> Verdict {
        for (write, before) in writes.iter().zip([None].into_iter().chain(writes.iter().copied().map(Some))) {
            let known = *self.previous.entry(*write).or_insert(before);
            if known != before {
                return Err(format!(
                    "two lineages serve as one cluster: write {write} follows {known:?}, and on m{} {before:?}",
                    host + 1
                ));
            }
            demand(is_foreign || !self.foreign.contains(write), "a write to the cluster nearby has reached this one")?;
        }
        let earlier = std::mem::replace(&mut self.held[host], Writes::from_iter(writes.iter().copied()));
        let lost = Vec::from_iter(earlier.difference(&self.held[host]));
        demand(lost.is_empty(), &format!("m{} has given up the writes {lost:?} for a state that lacks them", host + 1))
    }

    /// Demands that each write that a volume has held is still in the live files of some volume.
    pub(crate) fn check_volumes(&mut self, found: [Writes; 4]) -> Verdict {
        let lost = Writes::from_iter(
            self.held.iter().flatten().copied().filter(|write| found.iter().all(|of| !of.contains(write))),
        );
        // A volume that was emptied for a successor vouches for nothing.
        self.held.iter_mut().zip(&found).for_each(|(held, found)| held.retain(|write| found.contains(write)));
        demand(lost.is_empty(), &format!("the last copy of the writes {lost:?} was removed"))
    }

    /// Demands that the archive still has each write that it ever had, and none of the cluster nearby. No client deletes a key.
    pub(crate) fn check_archive(&mut self, objects: &BTreeMap<String, bytes::Bytes>) -> Verdict {
        let within = |folder| {
            objects.iter().filter(move |(path, _)| path.contains(folder)).flat_map(|(_, object)| writes_in(object))
        };
        self.archived.extend(within("/changes/"));
        demand(self.archived.is_disjoint(&self.foreign), "the cluster nearby has written to the archive")?;
        let lost = &self.archived - &Writes::from_iter(within("/"));
        demand(lost.is_empty(), &format!("the archive's last copy of the writes {lost:?} was pruned"))
    }
}
