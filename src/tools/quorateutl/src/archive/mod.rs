//! The commands for an archive: `archive list`, `archive verify`, `archive take-over` and `snapshot restore --archive`. `past`
//! gives `quoratectl` the history of keys in an archive or a snapshot. They get a state from `replay`.

pub mod list;
#[cfg(feature = "undelete")]
pub mod past;
mod replay;
pub mod restore;
pub mod scratch;
pub mod take_over;
pub mod verify;

use quorate_archive::{Archive, ArchiveError, Catalog, Identities, Location};
use quorate_command_line::terminal::shell_word;
use quorate_runtime::Rt;
use quorate_types::Quoted;

use crate::failure::{ExitStatus, Failure, Outcome};

/// An archive with its listing.
pub struct OpenArchive {
    archive: Archive,
    catalog: Catalog,
    /// The location, as a word for a shell.
    word: String,
}

impl OpenArchive {
    /// Lists the archive at `location`. Fails if there is none. `identity` is the value of `--identity`.
    pub async fn open(rt: &Rt, location: &str, identity: &str) -> Outcome<Self> {
        let archive = Archive::open(rt, &parse_location(location)?).map_err(Failure::new)?;
        let archive = archive.with_identities(Identities::read(rt, identity).map_err(Failure::new)?);
        let catalog = Catalog::read(&archive).await?;
        if catalog.series.is_empty() {
            let shown = Quoted(location.split('?').next().unwrap_or_default());
            return Err(Failure::new(format!(
                "there is no archive at {shown}: give what the members have as --archive"
            )));
        }
        Ok(Self { archive, catalog, word: shell_word(location) })
    }
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        Self::new(error)
    }
}

fn parse_location(text: &str) -> Outcome<Location> {
    Location::parse(text, &|name| std::env::var(name).ok()).map_err(bad_arguments)
}

fn bad_arguments(what: impl std::fmt::Display) -> Failure {
    Failure::with_status(ExitStatus::BadArguments, what)
}

#[cfg(test)]
mod tests {
    use crate::{output_on, testing};

    #[test]
    fn an_archive_of_each_format_is_whole_and_is_restored() {
        let fixture = |name: &str| format!("{}/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
        let (dir, identity) = (tempfile::tempdir().unwrap(), format!("--identity={}", fixture("identity.txt")));
        testing::run(async |rt| {
            for (name, keys) in [
                ("archive-format-1", "--identity="),
                ("archive-format-2", &identity),
                ("archive-with-history", &identity),
                ("archive-format-3", "--identity="),
                ("archive-format-4", "--identity="),
            ] {
                let (archive, new) = (fixture(name), dir.path().join(name).display().to_string());
                let verified = output_on(&rt, &["archive", "verify", &archive, keys]).await.unwrap();
                assert!(verified.contains("The archive is whole"), "{verified}");
                let listed = output_on(&rt, &["archive", "list", &archive]).await.unwrap();
                assert_eq!(
                    [&verified, &listed].map(|text| text.contains("--identity")),
                    [keys == identity; 2],
                    "{name}"
                );
                let restore = ["snapshot", "restore", "--archive", &archive, "--data-dir", &new, keys];
                let restored = output_on(&rt, &restore).await.unwrap();
                assert!(restored.starts_with("Restored revision 4 at"), "{restored}");
            }
            let listed = output_on(&rt, &["archive", "list", &fixture("archive-with-history")]).await.unwrap();
            assert!(listed.contains("lineage 694d28d9b1ffa855"), "{listed}");
            let listed = output_on(&rt, &["archive", "list", &fixture("archive-format-3")]).await.unwrap();
            let owner = "belongs to cluster 1c45a069f3a1d796 with lineage 6a6c1936eebece85 at http://127.0.0.1:2380";
            assert!(listed.contains(owner), "{listed}");
            let refusal = output_on(&rt, &["archive", "verify", &fixture("archive-format-2")]).await.unwrap_err();
            assert!(refusal.contains("is encrypted: give the file"), "{refusal}");
        });
    }
}
