//! The commands that read an archive: `archive list`, `archive verify` and `snapshot restore --archive`. `past` gives
//! `quoratectl` the history of keys in an archive or a snapshot. All of them get a state from `replay`.

pub mod list;
pub mod past;
mod replay;
pub mod restore;
pub mod scratch;
pub mod verify;

use jiff::tz::TimeZone;
use quorate_archive::{Archive, ArchiveError, Catalog, Identities, Location, times};
use quorate_runtime::{Rt, disk};
use quorate_types::Quoted;

use crate::failure::{ExitStatus, Failure, Outcome};
use crate::terminal::shell_word;

/// An archive with its listing.
pub struct OpenArchive {
    archive: Archive,
    catalog: Catalog,
    /// The location, as a word for a shell.
    word: String,
}

impl OpenArchive {
    /// Lists the archive at `location`, without private keys.
    pub async fn open(rt: &Rt, location: &str) -> Outcome<Self> {
        Self::open_with(rt, location, "").await
    }

    /// Lists the archive at `location`. Fails if there is none. `identity` is the value of `--identity`.
    pub async fn open_with(rt: &Rt, location: &str, identity: &str) -> Outcome<Self> {
        let parsed = Location::parse(location, &|name| std::env::var(name).ok());
        let archive = Archive::open(rt, &parsed.map_err(bad_arguments)?).map_err(Failure::new)?;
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

fn bad_arguments(what: impl std::fmt::Display) -> Failure {
    Failure::with_status(ExitStatus::BadArguments, what)
}

/// Reads a time in the past as an operator writes it, and returns it in milliseconds since 1970.
///
/// # Errors
/// The text says what is wrong.
pub fn parse_time(rt: &Rt, text: &str) -> Result<u64, String> {
    // jiff is built without its search for zones by name.
    let named = || {
        let name = std::env::var("TZ").ok()?;
        let name = name.trim_start_matches(':');
        TimeZone::tzif(name, &disk::read_file(&**rt, format!("/usr/share/zoneinfo/{name}").as_ref()).ok()?).ok()
    };
    // As in the C library, a machine without any setting has UTC.
    let unset = || {
        (std::env::var_os("TZ").is_none() && !rt.exists("/etc/localtime".as_ref()).unwrap_or(true))
            .then_some(TimeZone::UTC)
    };
    times::parse(text, rt.wall_now().unix_millis(), TimeZone::try_system().ok().or_else(named).or_else(unset).as_ref())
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
            assert!(listed.contains("history 694d28d9b1ffa855"), "{listed}");
            let refusal = output_on(&rt, &["archive", "verify", &fixture("archive-format-2")]).await.unwrap_err();
            assert!(refusal.contains("is encrypted: give the file"), "{refusal}");
        });
    }
}
