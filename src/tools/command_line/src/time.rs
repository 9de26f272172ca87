//! Reads the times in flags, in the time zone of this machine.

use jiff::tz::TimeZone;
use quorate_archive::times;
use quorate_runtime::{Rt, disk};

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
