//! The releases that a simulated member can claim to be, and records of changes of releases and of the cluster's
//! version. The fault `versions` chooses releases, `Cluster` and the log collector (`run::log`) make the records, and
//! the checker `versions` judges them.

use crate::world::clock::SimTime;
use crate::world::net::MachineId;

/// All releases that a member can claim to be, oldest first: the product's own and its two neighbours.
pub const ALL: &[&str] = &["3.6.12", quorate_member::SERVER_VERSION, "3.8.0"];

/// A release, or a version that a cluster speaks, without the patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Minor(u64, u64);

impl Minor {
    /// Reads the first two numbers of a version such as `3.7.1`, `3.7.0` or `3.7`. `None` if it does not begin with two
    /// numbers.
    pub fn of(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|part| part.parse().ok());
        Some(Self(numbers.next()??, numbers.next()??))
    }

    /// The release in `ALL` that has this minor version, if there is one.
    pub(crate) fn release(self) -> Option<&'static str> {
        ALL.iter().copied().find(|release| Self::of(release) == Some(self))
    }

    /// The previous minor version.
    pub fn before(self) -> Self {
        Self(self.0, self.1.saturating_sub(1))
    }

    /// The next minor version.
    pub fn after(self) -> Self {
        Self(self.0, self.1 + 1)
    }
}

impl std::fmt::Display for Minor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// Records that from a certain time on the member of a machine ran a certain release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Installed {
    /// When the member's process was started, or when the machine lost its member.
    pub at: SimTime,
    /// The machine.
    pub machine: MachineId,
    /// The release; `None`: there is no member any more.
    pub release: Option<&'static str>,
}

/// A leader's decision to change the cluster's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// When the leader decided.
    pub at: SimTime,
    /// The version before; `None` if there was none.
    pub from: Option<Minor>,
    /// The new version.
    pub to: Minor,
}
