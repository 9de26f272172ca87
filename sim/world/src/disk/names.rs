//! One directory on the simulated disk: the names that readers see, the durable names, and the changes between them.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::{self, SimTime};
use crate::disk::pending::{self, CrashPattern, PendingChange, take_durable};
use crate::rng::Rng;

/// The number of a file or directory.
pub type InodeId = u64;

/// A change to a directory.
#[derive(Clone, Debug)]
pub enum NameChange {
    /// Lets the name point at a file or directory.
    Link(String, InodeId),
    /// Removes the name.
    Unlink(String),
    /// Replaces the old name by the new one, in one step.
    Rename {
        /// The old name.
        from: String,
        /// The new name. If it existed before, it now points at this file.
        to: String,
        /// The file or directory.
        node: InodeId,
    },
    /// Lets two names point at each other's file or directory, in one step. Holds the result.
    Exchange([(String, InodeId); 2]),
    /// Removes the name of a file that has got another one in the directory `to`. A rename never loses both names, so only
    /// a sync makes this durable, and that syncs `to` first.
    MoveAway {
        /// The old name.
        name: String,
        /// The directory with the new name.
        to: InodeId,
    },
    /// Makes all earlier changes durable when it ends.
    Sync,
}

/// A directory with its unsynced changes.
#[derive(Clone, Default)]
pub struct CachedDirectory {
    names: BTreeMap<String, InodeId>,
    durable: BTreeMap<String, InodeId>,
    pending: Vec<PendingChange<NameChange>>,
}

impl CachedDirectory {
    /// The names that readers see.
    pub fn names(&self) -> &BTreeMap<String, InodeId> {
        &self.names
    }

    /// Every file or directory that a name may point at after some crash.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = InodeId> {
        let pending = self.pending.iter().flat_map(|item| match &item.change {
            NameChange::Link(_, node) | NameChange::Rename { node, .. } => vec![*node],
            NameChange::Exchange([(_, one), (_, other)]) => vec![*one, *other],
            NameChange::Unlink(_) | NameChange::MoveAway { .. } | NameChange::Sync => Vec::new(),
        });
        self.names.values().chain(self.durable.values()).copied().chain(pending)
    }

    /// The directories into which files have moved from here since the last sync.
    pub(crate) fn moved_to(&self) -> BTreeSet<InodeId> {
        let target = |change: &NameChange| if let NameChange::MoveAway { to, .. } = change { Some(*to) } else { None };
        self.pending.iter().filter_map(|item| target(&item.change)).collect()
    }

    /// Applies a change. It becomes durable with a later sync.
    pub fn change(&mut self, start: SimTime, end: SimTime, change: NameChange) {
        apply(&mut self.names, &change);
        self.pending.push(PendingChange { start, end, change });
        if matches!(self.pending.last(), Some(PendingChange { change: NameChange::Sync, .. })) {
            self.settle(clock::now());
        }
    }

    /// Shortens the calls that are under way, because the disk's slowness has dropped from `from` to `to` percent.
    pub(crate) fn speed_up(&mut self, now: SimTime, from: u64, to: u64) {
        pending::speed_up(&mut self.pending, now, from, to);
    }

    /// Handles the death of the process at `at`, on a machine that goes on.
    pub fn process_died(&mut self, at: SimTime) {
        self.settle(at);
        self.pending.retain(|item| item.start <= at && !matches!(item.change, NameChange::Sync));
        self.names = self.durable.clone();
        for item in &self.pending {
            apply(&mut self.names, &item.change);
        }
    }

    /// Makes all that readers see durable. No process may have calls under way.
    pub fn write_back(&mut self) {
        self.durable = self.names.clone();
        self.pending.clear();
    }

    /// Handles a power failure at `at`. Any subset of the unsynced changes survives. Returns how many were lost.
    pub fn power_failed(&mut self, at: SimTime, rng: &mut Rng) -> u64 {
        self.settle(at);
        let mut lost = 0;
        if !self.pending.is_empty() {
            let pattern = CrashPattern::draw(rng);
            for item in std::mem::take(&mut self.pending) {
                if item.start > at || matches!(item.change, NameChange::Sync | NameChange::MoveAway { .. }) {
                    continue;
                }
                let keep = match pattern {
                    CrashPattern::Keep => true,
                    CrashPattern::Lose => false,
                    CrashPattern::Mix { lose, .. } => !rng.percent(lose),
                };
                if keep {
                    apply(&mut self.durable, &item.change);
                } else {
                    lost += 1;
                }
            }
        }
        self.names = self.durable.clone();
        lost
    }

    fn settle(&mut self, at: SimTime) {
        let durable = &mut self.durable;
        take_durable(
            &mut self.pending,
            at,
            |change| matches!(change, NameChange::Sync),
            |change| apply(durable, &change),
        );
    }
}

fn apply(names: &mut BTreeMap<String, InodeId>, change: &NameChange) {
    match change {
        NameChange::Link(name, node) => {
            names.insert(name.clone(), *node);
        }
        NameChange::Exchange(pairs) => names.extend(pairs.clone()),
        NameChange::Unlink(name) | NameChange::MoveAway { name, .. } => {
            names.remove(name);
        }
        NameChange::Rename { from, to, node } => {
            // The old name may never have reached the medium, or may belong to another file by now.
            if names.get(from) == Some(node) {
                names.remove(from);
            }
            names.insert(to.clone(), *node);
        }
        NameChange::Sync => {}
    }
}
