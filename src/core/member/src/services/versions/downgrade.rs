//! Downgrades: an operator lowers the cluster's version by one minor version, so that members of that version can
//! replace the present members, one after the other.
//!
//! The request is an entry of the log. The leader then lowers the cluster's version (`cluster_version`).
//!
//! Source: etcd `server/etcdserver/version/version.go`, `v3_server.go`.

use std::sync::Arc;

use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_proto::membershippb::DowngradeInfoSetRequest;
use quorate_store::StoreReader;
use quorate_types::Error;

use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::config::version::Version;

/// Enables and cancels downgrades.
#[derive(Clone)]
pub struct Downgrades {
    pub reader: StoreReader,
    pub linearizer: Arc<Linearizer>,
    pub proposer: Arc<Proposer>,
}

impl Downgrades {
    /// Checks whether the cluster may be downgraded to the version `to`.
    ///
    /// # Errors
    /// `WrongDowngradeVersionFormat`, `ClusterVersionUnavailable`, `InvalidDowngradeTargetVersion`,
    /// `DowngradeInProcess`; and those of a linearizable read.
    pub async fn check(&self, to: &str) -> Result<(), Error> {
        self.checked_target(to).await.map(drop)
    }

    /// Begins a downgrade of the cluster to the version `to`.
    ///
    /// # Errors
    /// As [`Downgrades::check`], and those of a proposal.
    pub async fn enable(&self, to: &str) -> Result<(), Error> {
        let target = self.checked_target(to).await?;
        self.set(DowngradeInfoSetRequest { enabled: true, ver: target.in_the_log() }).await
    }

    /// Ends a downgrade: the cluster's version rises to the lowest version of all members.
    ///
    /// # Errors
    /// `NoInflightDowngrade`; those of a linearizable read, and of a proposal.
    pub async fn cancel(&self) -> Result<(), Error> {
        self.linearizer.linearize().await?;
        if self.reader.view().downgrade_target().is_none() {
            return Err(Error::NoInflightDowngrade);
        }
        self.set(DowngradeInfoSetRequest { enabled: false, ver: String::new() }).await
    }

    async fn checked_target(&self, to: &str) -> Result<Version, Error> {
        let target = parse(to).ok_or(Error::WrongDowngradeVersionFormat)?;
        self.reader.view().cluster_version().ok_or(Error::ClusterVersionUnavailable)?;
        self.linearizer.linearize().await?;
        let view = self.reader.view();
        let current = view.cluster_version().and_then(Version::parse).ok_or(Error::ClusterVersionUnavailable)?;
        if target.next_minor() != current {
            return Err(Error::InvalidDowngradeTargetVersion);
        }
        if view.downgrade_target().is_some() {
            return Err(Error::DowngradeInProcess);
        }
        Ok(target)
    }

    async fn set(&self, request: DowngradeInfoSetRequest) -> Result<(), Error> {
        let request = InternalRaftRequest { downgrade_info_set: Some(request), ..InternalRaftRequest::default() };
        self.proposer.propose(request).await.map(drop)
    }
}

/// Reads a version such as `3.6.0` or `3.6`, without a `v` before it.
fn parse(text: &str) -> Option<Version> {
    let is_plain = !text.starts_with('v');
    let parsed = Version::parse(text).or_else(|| Version::parse(&format!("{text}.0")));
    parsed.filter(|_| is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_may_be_left_out() {
        for text in ["3.6", "3.6.0", "3.6.9", "3.6.0-rc.1"] {
            assert_eq!(parse(text), Version::parse("3.6.0"), "{text}");
        }
        for text in ["", "3", "v3.6", "v3.6.0", "3.x", "3.6.0.0", "three"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
