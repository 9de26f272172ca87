//! Records of changes of releases and of the cluster's version.

use crate::clock::SimTime;
use crate::net::MachineId;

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
