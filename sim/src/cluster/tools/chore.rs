//! The chores that an operator can do, and their words in a scenario.

use std::fmt;

use quorate_sim_world::disk::Layout;

/// A task that an operator does with `quorateutl` while the member is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chore {
    /// Converts the directory for etcd, changes the files as such an etcd would leave them, and converts them back.
    Convert(Vintage, Layout),
    /// Copies the member with `quorateutl backup`, and replaces the original by the copy.
    ReplaceByCopy,
    /// Saves a snapshot of the member, and restores it into another directory.
    RehearseRestore,
    /// Copies the member into another directory as a new cluster, as `quoratectl backup` does.
    RehearseBackup,
}

/// The etcd that owns a directory between two conversions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vintage {
    /// 3.6 or later: the members in its database are right.
    Present,
    /// An early 3.5: its database has promoted members as learners.
    Etcd35,
    /// 3.4 after a restore: its database has a member of the former cluster.
    Etcd34,
}

impl Vintage {
    /// Each value with its words. The last has none.
    pub const WORDS: [(Self, &str); 3] = [(Self::Etcd35, " 3.5"), (Self::Etcd34, " 3.4"), (Self::Present, "")];
}

impl Chore {
    /// The line of a scenario that gives this chore to `machine`.
    pub fn of(self, machine: impl fmt::Display) -> impl fmt::Display {
        fmt::from_fn(move |f| match self {
            Self::Convert(vintage, layout) => {
                let (vintage, layout) = (words(&Vintage::WORDS, vintage), words(&Layout::WORDS, layout));
                write!(f, "convert {machine} to etcd{vintage}, then back{layout}")
            }
            Self::ReplaceByCopy => write!(f, "replace {machine} by a copy"),
            Self::RehearseRestore => write!(f, "rehearse a restore of {machine}"),
            Self::RehearseBackup => write!(f, "rehearse a backup of {machine}"),
        })
    }
}

fn words<T: PartialEq + Copy>(table: &[(T, &'static str)], value: T) -> &'static str {
    table.iter().find(|(known, _)| *known == value).expect("the table has each value").1
}
