//! The notes of members that have restored their cluster because all its volumes were empty. They tell the heir of a lost cluster
//! from a drill, and an instruction that was carried out from a new one.

use quorate_types::ClusterId;

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::format::{self, Version};

const FOLDER: &str = "settings";

/// One note. Its name says all.
#[derive(Clone, Copy, Debug)]
pub struct Heir {
    /// The restored cluster.
    pub cluster: ClusterId,
    /// Stands for the source and the point of the restore.
    pub instruction: u32,
    /// The end of the restore, in milliseconds since 1970.
    pub time_ms: u64,
}

impl Heir {
    /// Its place in the archive.
    pub fn path(&self) -> String {
        format!("{FOLDER}/heir-{}-{:x}-{}", self.cluster, self.instruction, self.time_ms)
    }

    fn parse(name: &str) -> Option<Self> {
        let ["heir", cluster, instruction, time_ms] = Vec::from_iter(name.split('-'))[..] else { return None };
        let (cluster, instruction) =
            (u64::from_str_radix(cluster, 16).ok()?, u32::from_str_radix(instruction, 16).ok()?);
        Some(Self { cluster: ClusterId(cluster), instruction, time_ms: time_ms.parse().ok()? })
    }

    /// The notes in `archive`.
    pub async fn all(archive: &Archive) -> Result<Vec<Self>, ArchiveError> {
        Ok(archive.names(FOLDER, String::new(), |_| false).await?.iter().filter_map(|name| Self::parse(name)).collect())
    }

    /// Writes the note.
    pub async fn write(&self, archive: &Archive) -> Result<(), ArchiveError> {
        archive.put(&self.path(), format::seal_versioned(&self.path(), Version::Two, &[])).await
    }
}
