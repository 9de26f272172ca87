//! The server program `quorate`. It runs one member of a cluster, with etcd's command line.
//!
//! The steps from the command line to a serving member:
//!
//! 1. [`flags`] reads the settings: from the command line by Go's rules and from `ETCD_*` variables, or else from a
//!    configuration file.
//! 2. [`log`] starts the log.
//! 3. [`config`] makes etcd's checks, and refuses settings that need a missing feature.
//! 4. [`launch`] inspects the data directory. Without `--convert`, a directory that belongs to etcd is refused and
//!    left untouched, unless no etcd has run on it yet.
//! 5. [`run`] runs the server of `quorate-lifecycle` until a signal or a failure.
//!
//! `quorate gateway` and `quorate grpc-proxy` run a proxy instead ([`proxies`]).
//!
//! The exit status is etcd's: 2 for a wrong flag, 1 for a wrong configuration or a failed member. After a signal and a
//! clean stop, the process dies of that signal.

/// As the standard macros, which would panic if nobody reads any more, as in `2>&1 | head`.
macro_rules! eprintln {
    ($($text:tt)*) => { drop(std::io::Write::write_all(&mut std::io::stderr(), (format!($($text)*) + "\n").as_bytes())) };
}
macro_rules! print {
    ($($text:tt)*) => { drop(std::io::Write::write_all(&mut std::io::stdout(), format!($($text)*).as_bytes())) };
}

mod abort;
#[cfg(feature = "jemalloc")]
mod allocator;
mod discovery_server;
mod lifecycle;
mod log;
mod memory;
#[cfg(feature = "profile")]
mod profile;
#[cfg(feature = "tools")]
mod proxies;
mod run;
mod signals;
mod tools;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;

use flags::environment::{self, VariableError};
use flags::{CommandLineError, ServerAction, Settings, protections};
use lifecycle::ExitReason;
use log::audit::RunningAuditLog;
use log::{LogConfig, RunningLog, fatal};
use quorate_http_server::{Process, Profiler};
use quorate_runtime_tokio::TokioRuntime;
#[cfg(feature = "tools")]
use quorate_settings::server_metrics;
use quorate_settings::{config, descriptors, flags, launch, process, version};

fn main() -> ExitCode {
    if let Some(status) = tools::run(std::env::args_os().collect()) {
        return status;
    }
    // Tests start a server with a seeded bug, to check that they detect it. Only builds for tests contain seeded bugs.
    if let Ok(bug) = std::env::var("QUORATE_SEEDED_BUG")
        && !bug.is_empty()
        && quorate_runtime::bug::switch_on(&bug)
    {
        eprintln!("this server has the seeded bug {bug}");
    }
    // Builds for tests record reports for the simulator. Nothing reads them in this process, so they are discarded.
    quorate_runtime::witness::ignore_all();
    // `daemon` has closed the log, so all its lines are written.
    match daemon() {
        ExitReason::Status(status) => std::process::exit(status),
        ExitReason::Signal(signal) => signal.die(),
        ExitReason::Again => lifecycle::run_again(),
    }
}

fn daemon() -> ExitReason {
    let mut words = match words() {
        Ok(words) => words,
        Err(sentence) => return wrong_usage(&sentence),
    };
    if words.get(1).is_some_and(|word| word == "discovery") {
        let _log = start_log(LogConfig::default());
        version::warn_if_no_release();
        return discovery_server::run(&words[2..]);
    }
    #[cfg(not(feature = "tools"))]
    if let Some(proxy @ ("gateway" | "grpc-proxy")) = words.get(1).map(String::as_str) {
        return wrong_usage(&quorate_types::missing_feature(proxy, "tools"));
    }
    #[cfg(feature = "tools")]
    if let Some(ending) = proxies::run(&words) {
        return ending;
    }
    let mut action = flags::read(words.get(1..).unwrap_or_default());
    if let Ok(ServerAction::Run(settings)) = &action
        && settings.is_given("desired-state-file")
    {
        words.extend(config::desired::flags(settings));
        action = flags::read(&words[1..]);
    }
    let shown_words = quorate_types::secrets::shown_words(&words);
    match action {
        Ok(ServerAction::Help) => {
            eprintln!("{}", flags::USAGE);
            print!("{}\n", flags::help());
            ExitReason::Status(0)
        }
        Ok(ServerAction::Version) => {
            print!("{}", version::lines());
            ExitReason::Status(0)
        }
        Err(CommandLineError::Usage(sentence)) => wrong_usage(&sentence),
        Err(CommandLineError::Leftover(sentence)) => {
            let _log = start_log(LogConfig::default());
            // The flags after the leftover were not read, so any of them may be unknown and hold a secret.
            let names =
                shown_words.iter().filter(|word| word.starts_with('-')).filter_map(|word| word.split('=').next());
            refuse(&Vec::from_iter(names.map(str::to_owned)), &sentence)
        }
        Ok(ServerAction::Run(settings)) => member(&shown_words, settings),
    }
}

/// Returns the command line, or an error if an argument is not valid UTF-8. No setting needs other bytes.
fn words() -> Result<Vec<String>, String> {
    std::env::args_os()
        .map(|word| {
            word.into_string().map_err(|word| format!("argument is not valid UTF-8: {}", word.to_string_lossy()))
        })
        .collect()
}

fn wrong_usage(sentence: &str) -> ExitReason {
    eprintln!("{}\n{}", quorate_types::secrets::without_url_passwords(sentence), flags::USAGE);
    ExitReason::Status(2)
}

/// Starts a log. If that fails, the error goes to standard error and the program goes on without one.
fn start_log(config: LogConfig) -> Option<RunningLog> {
    RunningLog::start(config).map_err(|error| eprintln!("cannot start the log: {error}")).ok()
}

fn refuse(words: &[String], error: &str) -> ExitReason {
    tracing::info!(args = ?words, "Running: ");
    tracing::warn!(error, "failed to verify flags");
    if error == config::ADVERTISE_REQUIRED {
        tracing::warn!(error, "advertise client URLs are not set");
    }
    ExitReason::Status(1)
}

/// The path of the configuration file, if one is given by flag or variable. It replaces all other flags and variables.
fn config_file(settings: &Settings, variables: &BTreeMap<String, String>) -> Option<String> {
    let given = Some(settings.text("config-file").to_owned()).filter(|path| !path.is_empty());
    given.or_else(|| variables.get("ETCD_CONFIG_FILE").filter(|path| !path.is_empty()).cloned())
}

/// Runs a member. `words` is the command line with passwords hidden, for logs and pages.
fn member(words: &[String], mut settings: Settings) -> ExitReason {
    // Variables that are not valid UTF-8 cannot be settings.
    let variables: BTreeMap<String, String> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let file = config_file(&settings, &variables);
    let mut ignored = Vec::new();
    let (notices, outcome, config_file) = match file.as_deref().map(flags::file::load) {
        None => {
            let (notices, outcome) = environment::apply(&mut settings, &variables);
            settings.adopt_old_names();
            let checked = || protections::check_variables(&settings, &variables).map_err(VariableError::Invalid);
            (notices, outcome.and_then(|()| checked()), None)
        }
        Some(Ok(config_file)) => {
            let outcome = protections::check_file(&config_file, &settings, &variables).map(|names| ignored = names);
            let path = file.as_deref().unwrap_or_default();
            settings.clone_from(&config_file.settings);
            settings.adopt_old_names();
            (Vec::new(), outcome.map_err(|why| VariableError::Invalid(format!("{path}: {why}"))), Some(config_file))
        }
        Some(Err(why)) => (Vec::new(), Err(VariableError::Invalid(why)), None),
    };

    let log_config = LogConfig::from_settings(&settings);
    let shown = log_config.as_ref().cloned().unwrap_or_default();
    let (log, log_error) = match RunningLog::start(shown) {
        Ok(log) => (Some(log), log_config.err()),
        Err(error) => (start_log(LogConfig::default()), Some(error)),
    };
    notices.iter().for_each(environment::VariableNotice::log);
    if let (Some(path), Some(config_file)) = (&file, &config_file) {
        config_file.log(path);
        if !ignored.is_empty() {
            let names = ignored.join(", ");
            tracing::warn!(path, names, "these settings have no effect beside a configuration file; move them into it");
        }
    }
    let ending = match (outcome, log_error) {
        (Err(VariableError::Shadowed { name }), _) => {
            fatal!(environment_variable = name, "{}", environment::SHADOWED);
            ExitReason::Status(1)
        }
        (Err(VariableError::Invalid(error)), _) | (Ok(()), Some(error)) => refuse(words, &error),
        (Ok(()), None) => match configure(&settings) {
            Ok((mut config, _audit_log)) => {
                tracing::info!(args = ?words, "Running: ");
                version::warn_if_no_release();
                config.server.api.process = process(words, &settings, log.as_ref(), config.has_profiles);
                config.server.api.registries.extend(log.as_ref().map(RunningLog::registry));
                start(config)
            }
            Err(error) => refuse(words, &error),
        },
    };
    // Writes all waiting lines.
    drop(log);
    ending
}

/// Builds the configuration, and starts the audit log if there is one.
fn configure(settings: &Settings) -> Result<(config::Config, Option<RunningAuditLog>), String> {
    let mut config = config::build(settings, config::route_address)?;
    let audit_log = RunningAuditLog::start(settings, &mut config.server)?;
    Ok((config, audit_log))
}

/// Collects the API's access to this process: its variables, command line, log level and profiler.
fn process(words: &[String], settings: &Settings, log: Option<&RunningLog>, has_profiles: bool) -> Process {
    let (command_line, settings) = (process::without_prefixes(words), process::shown_settings(settings));
    Process {
        variables: Some(Arc::new(move || process::variables(&command_line, &settings))),
        set_log_level: log.map(RunningLog::level_setter),
        profiler: has_profiles.then(profiler).flatten(),
        command_line: words.to_vec(),
    }
}

#[cfg(feature = "profile")]
fn profiler() -> Option<Arc<dyn Profiler>> {
    Some(profile::start())
}

#[cfg(not(feature = "profile"))]
fn profiler() -> Option<Arc<dyn Profiler>> {
    tracing::warn!("cannot serve profiles: this program was built without the feature `profile`");
    None
}

fn start(config: config::Config) -> ExitReason {
    if let Err(limit) = descriptors::raise_limit() {
        let recommended_limit = descriptors::NEEDED;
        fatal!(limit, recommended_limit, "file descriptor limit of etcd process is too low; please set higher");
        return ExitReason::Status(1);
    }
    let found = match launch::prepare_data_dir(&config) {
        Ok(found) => found,
        Err((heading, error)) => {
            fatal!(error, data_dir = %config.data_dir().display(), "{heading}");
            return ExitReason::Status(1);
        }
    };
    let options = launch::runtime_options(&config);
    let ending = match config.proxy.is_wanted(found) {
        #[cfg(feature = "tools")]
        true => TokioRuntime::try_run(options, |rt| proxies::v2::run(rt, config)),
        #[cfg(not(feature = "tools"))]
        true => {
            fatal!(
                error = quorate_types::missing_feature("a proxy's data directory", "tools"),
                "cannot start the proxy"
            );
            return ExitReason::Status(1);
        }
        false => TokioRuntime::try_run(options, |rt| run::run(rt, config, found)),
    };
    match ending {
        Ok(ending) => ending,
        Err(error) => {
            fatal!(%error, "cannot start the runtime");
            ExitReason::Status(1)
        }
    }
}
