//! `migrate`: checks the target version and the data directory, and changes nothing. `execute` in `lib.rs` runs the
//! command.
//!
//! etcdutl's `migrate` rewrites the database for another version. Quorate's database has a format of its own, which
//! does not depend on the version of etcd that the cluster speaks, and which all later releases read. So nothing needs
//! to be rewritten.

use std::fmt;
use std::path::{Path, PathBuf};

use quorate_member::CLUSTER_VERSION;
use quorate_runtime::Rt;
use quorate_types::Quoted;

use crate::directory::stopped::{ClaimedMember, Patience};
use crate::disks::overlay;
use crate::failure::{ExitStatus, Failure, Outcome};

/// A version `X.Y`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u32, pub u32);

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl Release {
    /// The oldest version for which etcdutl migrates.
    const OLDEST: Self = Self(3, 5);

    /// Reads the value of `--target-version`, with etcdutl's errors.
    pub fn parse(text: &str) -> Outcome<Self> {
        let bad = |what: String| Failure::with_status(ExitStatus::BadArguments, what);
        if text.matches('.').count() != 1 {
            return Err(bad(format!("wrong target version format, expected \"X.Y\", got {}", Quoted(text))));
        }
        if let Some(part) = text.split('.').find(|part| part.parse::<u32>().is_err()) {
            let why = format!("strconv.ParseInt: parsing {}: invalid syntax", Quoted(part));
            return Err(bad(format!("failed to parse target version: {why}")));
        }
        let release = Self::of(text).expect("it has two numbers");
        if release < Self::OLDEST {
            return Err(bad(format!("target version {} not supported. Minimal \"3.5\"", Quoted(text))));
        }
        Ok(release)
    }

    /// The first two numbers of a version.
    pub fn of(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Self(numbers.next()??, numbers.next()??))
    }
}

/// Checks that the directory needs no change for `target`.
pub async fn run(rt: &Rt, data_dir: &Path, wal_dir: Option<PathBuf>, target: Release, patience: Patience) -> Outcome {
    let claimed = ClaimedMember::take(&overlay::read_only(rt), data_dir, wal_dir, patience).await?;
    claimed.look(rt)?;
    if Release::of(CLUSTER_VERSION).is_some_and(|newest| target > newest) {
        return Err(Failure::new(format!("version \"{}.{}.0\" is not supported", target.0, target.1))
            .advise(format!("This program knows versions up to {CLUSTER_VERSION}: use a newer release")));
    }
    tracing::info!(storage_version = format!("{}.{}", target.0, target.1), "storage version up-to-date");
    Ok(())
}
