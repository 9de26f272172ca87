//! The commands that read an archive: `archive list`, `archive verify` and `snapshot restore --archive`. `past` gives
//! `quoratectl` the history of keys in an archive or a snapshot. All of them get a state from `replay`.

pub mod list;
pub mod past;
mod replay;
pub mod restore;
pub mod scratch;
pub mod verify;

use jiff::tz::TimeZone;
use quorate_archive::{Archive, ArchiveError, Catalog, Location, times};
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
    /// Lists the archive at `location`. Fails if there is none.
    pub async fn open(rt: &Rt, location: &str) -> Outcome<Self> {
        let parsed = Location::parse(location, &|name| std::env::var(name).ok());
        let archive = Archive::open(rt, &parsed.map_err(bad_arguments)?).map_err(Failure::new)?;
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
