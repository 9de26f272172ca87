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
    /// etcd, as `--etcd` names it.
    Etcd,
}

impl ServerKind {
    /// Finds a kind by its name on the command line.
    pub fn named(name: &str) -> anyhow::Result<Self> {
        [Self::Quorate, Self::Etcd]
            .into_iter()
            .find(|kind| kind.name() == name)
            .ok_or_else(|| anyhow!("no server is called {name}"))
    }

    /// The name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Before => "before",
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
}
