//! The etcd release that this program claims to be, and versions as members compare them.

use std::fmt;

use serde::Deserialize;

/// The etcd release that this member claims to be.
pub const SERVER_VERSION: &str = "3.7.1";

/// The cluster version that belongs to [`SERVER_VERSION`].
pub const CLUSTER_VERSION: &str = "3.7.0";

/// The JSON body of a member's response to `GET /version`.
#[derive(Debug, Deserialize)]
pub struct VersionResponse {
    /// The server's release.
    #[serde(rename = "etcdserver")]
    pub release: String,
    /// The cluster's version. Empty while there is none.
    #[serde(rename = "etcdcluster", default)]
    pub cluster: String,
}

/// A release without its patch number. Members of one version understand each other's log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub major: u64,
    pub minor: u64,
}

impl fmt::Display for Version {
    /// Writes `major.minor`, as etcd's log lines and metrics show a version.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl Version {
    /// Reads a release such as `3.7.1` or `v3.8.0-rc.0`. The patch number must be there, and is ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let core = text.split(['-', '+']).next()?;
        let mut numbers = core.split('.').map(|part| part.parse::<u64>().ok().filter(|_| !part.starts_with('+')));
        let (major, minor, _patch) = (numbers.next()??, numbers.next()??, numbers.next()??);
        numbers.next().is_none().then_some(Self { major, minor })
    }

    /// The version of a release that this program knows to be well-formed, such as
    /// [`MemberConfig::server_version`](crate::MemberConfig::server_version).
    pub(crate) fn of_release(release: &str) -> Self {
        Self::parse(release).expect("a release has a version")
    }

    /// The version after this one.
    pub fn next_minor(self) -> Self {
        Self { major: self.major, minor: self.minor + 1 }
    }

    /// The version as log entries hold it, with the patch number 0.
    pub(crate) fn in_the_log(self) -> String {
        format!("{}.{}.0", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_strictly() {
        let version = Version::parse;
        assert_eq!(version("3.7.1"), Some(Version { major: 3, minor: 7 }));
        assert_eq!(version("v3.8.0-rc.0+git").unwrap().to_string(), "3.8");
        assert_eq!(version("3.10.0").unwrap().in_the_log(), "3.10.0");
        assert!(version("3.10.0") > version("3.9.9"));
        for wrong in ["", "3", "3.7", "3.7.1.2", "3.x.1", "3.7.+1", "not_decided"] {
            assert_eq!(version(wrong), None, "{wrong}");
        }
    }
}
