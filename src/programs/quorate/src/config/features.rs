//! Refuses the flags of Cargo features that this build lacks.

use quorate_types::missing_feature;

use crate::flags::Settings;

/// Fails with the first such flag and its feature. `s3://` is refused where a location is parsed.
pub fn check(settings: &Settings) -> Result<(), String> {
    let needs = |flag: &str, is_used: bool, feature: &str, is_built: bool| {
        if is_used && !is_built { Err(missing_feature(flag, feature)) } else { Ok(()) }
    };
    let has_recipients = !settings.text("archive-recipients").is_empty();
    needs("--archive-recipients", has_recipients, "encryption", cfg!(feature = "encryption"))?;
    let has_traces = settings.bool("enable-distributed-tracing");
    needs("--enable-distributed-tracing", has_traces, "traces", cfg!(feature = "traces"))?;
    needs("--enable-pprof", settings.bool("enable-pprof"), "profile", cfg!(feature = "profile"))?;
    let falls_back = settings.text("discovery-fallback") == "proxy";
    needs("--discovery-fallback=proxy", falls_back, "tools", cfg!(feature = "tools"))?;
    needs("--proxy", settings.text("proxy") != "off", "tools", cfg!(feature = "tools"))
}
