//! Reads scenario files from the disk, for the commands `scenario` and `bugs` of `quorate-sim`.
#![expect(clippy::disallowed_methods, reason = "outside the simulated world")]

use std::path::Path;

use quorate_sim::cluster::settings;
use quorate_sim::cluster::settings::Setting;
use quorate_sim::scenario::budget::Harm;
use quorate_sim::scenario::catalogue::{self, Coverage};
use quorate_sim::scenario::{Scenario, parse};

use crate::configuration;

/// The key of the header that names a member's configuration.
const CONFIG: &str = "config:";

/// Reads the given files, and all scenario files in the given directories, in the order of their names. The error is a
/// complete message for the user.
pub fn read_all<'a>(paths: impl Iterator<Item = &'a str>) -> Result<Vec<Scenario>, String> {
    let mut files = Vec::new();
    for path in paths.map(Path::new) {
        if path.is_dir() {
            files
                .extend(catalogue::files_in(path).map_err(|error| format!("cannot list {}: {error}", path.display()))?);
        } else {
            files.push(path.to_path_buf());
        }
    }
    if files.is_empty() {
        return Err("there is no *.scenario here".to_owned());
    }
    files.iter().map(|file| read(file)).collect()
}

/// The failures of the first catalogue that one of these directories has.
pub fn catalogue_in<'a>(paths: impl Iterator<Item = &'a String>) -> Result<Option<Coverage>, String> {
    let Some(file) = paths.map(|path| Path::new(path).join(catalogue::FILE_NAME)).find(|file| file.is_file()) else {
        return Ok(None);
    };
    let text = std::fs::read_to_string(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    Ok(Some(Coverage::of(&text)))
}

fn read(file: &Path) -> Result<Scenario, String> {
    let path = file.display().to_string();
    let source = std::fs::read_to_string(file).map_err(|error| format!("cannot read {path}: {error}"))?;
    // `parse` reads no files, so it gets that line as a comment.
    let config = source.lines().take_while(|line| !line.trim().is_empty()).find(|line| line.starts_with(CONFIG));
    let rest = config.map_or_else(|| source.clone(), |line| source.replacen(line, "#", 1));
    let mut scenario = parse(&path, &rest).map_err(|error| error.render(&path, &source))?;
    if let Some(line) = config {
        let config = file.with_file_name("").join(line[CONFIG.len()..].trim());
        configure(&mut scenario, &config).map_err(|why| format!("{path}: {}: {why}", config.display()))?;
    }
    // A budget that is kept with settings that no member takes proves nothing.
    if scenario.budget.is_some() || config.is_some() {
        check_timers(&scenario.settings).map_err(|why| format!("{path}: {why}"))?;
    }
    // That workload lists all leases, and its checker does not know the one with which the budget is measured.
    let has_lease = scenario.budget.iter().flatten().any(|limit| matches!(limit, Harm::LeasesLost(..)));
    if has_lease && scenario.load.clients.contains(&Some("leases")) {
        return Err(format!("{path}: a budget of leases does not work with the workload `leases`: remove one of them"));
    }
    Ok(scenario)
}

/// Adds the settings of a member's real configuration.
fn configure(scenario: &mut Scenario, config: &Path) -> Result<(), String> {
    // A scenario scales the quota down to its own small data.
    let is_scaled = |name| name == "quota-backend-bytes" && scenario.settings.iter().any(|own| own.name == name);
    if let Some(own) = scenario.settings.iter().find(|own| configuration::decides(own.name) && !is_scaled(own.name)) {
        return Err(format!("remove the line `option: {own}`, which would hide a change of this file"));
    }
    let file = std::fs::read(config).map_err(|error| error.to_string())?;
    let mut settings = configuration::settings(file)?;
    settings.retain(|setting| !is_scaled(setting.name));
    let taken = Vec::from_iter(settings.iter().map(ToString::to_string)).join(", ");
    let taken = if taken.is_empty() { "only defaults" } else { &taken };
    eprintln!("{}: from {}: {taken}. Its other settings are not simulated", scenario.path, config.display());
    scenario.settings.extend(settings);
    Ok(())
}

/// Fails if a real member would refuse the timers of `settings`. A simulated one starts with any.
pub fn check_timers<'a>(settings: impl IntoIterator<Item = &'a Setting>) -> Result<(), String> {
    let mut config = settings::defaults();
    settings.into_iter().for_each(|setting| setting.apply(&mut config));
    let (heartbeat, election) = (config.heartbeat_ms, config.election_ms);
    if heartbeat > 0 && (heartbeat.saturating_mul(5)..=50_000).contains(&election) {
        return Ok(());
    }
    Err(format!(
        "a member does not start with election-timeout {election} and heartbeat-interval {heartbeat}. \
         The interval must be at least 1, and the timeout at least five intervals and at most 50000"
    ))
}
