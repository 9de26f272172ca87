//! The kinds of servers that the driver can measure. Each is a column of its table.

use anyhow::anyhow;
use serde::Serialize;

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerKind {
    /// The server of this project.
    Quorate,
    /// The second quorate, as `--before` names it.
    Before,
    /// The reference server that answers at once.
    Echo,
    /// The reference server that answers a write once it is on disk.
    Floor,
    /// etcd, as `--etcd` names it.
    Etcd,
}

impl ServerKind {
    /// Finds a kind by its name on the command line.
    pub fn named(name: &str) -> anyhow::Result<Self> {
        [Self::Quorate, Self::Echo, Self::Floor, Self::Etcd]
            .into_iter()
            .find(|kind| kind.name() == name)
            .ok_or_else(|| anyhow!("no server is called {name}"))
    }

    /// The name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Before => "before",
            Self::Echo => "echo",
            Self::Floor => "floor",
            Self::Etcd => "etcd",
        }
    }

    /// The heading of the server's column.
    pub fn title(self) -> &'static str {
        if self == Self::Quorate { "Quorate" } else { self.name() }
    }

    /// True for both programs of this project.
    pub fn is_quorate(self) -> bool {
        matches!(self, Self::Quorate | Self::Before)
    }

    /// True if the server stores keys; the reference servers do not.
    pub fn stores(self) -> bool {
        self.is_quorate() || self == Self::Etcd
    }
}
