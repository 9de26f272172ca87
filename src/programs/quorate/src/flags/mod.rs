//! Reads the settings from the command line, from variables, or from a configuration file.
//!
//! 1. [`go_rules`] parses the command line by Go's rules, and rewrites each flag as `--name=value` for clap.
//! 2. A clap command, built from the [`table`] of flags, parses each value ([`value`]) and knows the help texts.
//! 3. [`environment`] adds the values of `ETCD_*` variables. A configuration [`file`](mod@file) replaces both the flags
//!    and the variables. [`protections`] makes sure that no ignored setting has asked for a protection.
//! 4. The result is [`Settings`]: a value for every flag of the table, and its origin.
//!
//! A wrong flag ends the program with Go's error text, the usage, and exit status 2, as in etcd.

pub mod environment;
pub mod file;
pub mod go_rules;
mod old_names;
pub mod protections;
pub mod table;
pub mod value;
pub mod yaml;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt::Write as _;

use clap::builder::ValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Command};
use quorate_types::{GoDuration, Quoted, Url};

use go_rules::EarlyEnd;
use table::{Flag, GROUPS, HIDDEN_HEADING};
use value::{FEATURE_GATES, FeatureGate, FlagType, FlagValue};

/// What a command line asks the program to do.
#[derive(Debug)]
pub enum ServerAction {
    /// Run a member with these settings.
    Run(Settings),
    /// Print the usage on stderr and the flags on stdout.
    Help,
    /// Print the version.
    Version,
}

/// Why a command line is refused.
#[derive(Debug, PartialEq, Eq)]
pub enum CommandLineError {
    /// A wrong flag. The text and the usage go to stderr, and the exit status is 2.
    Usage(String),
    /// An argument that is not a flag. The text is logged, and the exit status is 1.
    Leftover(String),
}

/// The origin of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The default of the table.
    Default,
    /// The command line.
    CommandLine,
    /// A variable.
    Environment,
    /// The configuration file.
    File,
}

/// A value for every flag of the table, with its origin.
#[derive(Clone, Debug)]
pub struct Settings {
    values: BTreeMap<&'static str, (FlagValue, Origin)>,
}

/// Reads a command line, without the program's name.
pub fn read(arguments: &[String]) -> Result<ServerAction, CommandLineError> {
    let normal = go_rules::normalise(arguments, |name| table::find(name).map(|flag| flag.kind));
    let matches = command().try_get_matches_from(&normal.words).map_err(|error| {
        // Here clap can only fail on a value. The source of its error is our value parser's text, which is Go's
        // complete message.
        CommandLineError::Usage(error.source().map_or_else(|| error.to_string(), ToString::to_string))
    })?;
    match normal.stopped {
        Some(EarlyEnd::Help) => return Ok(ServerAction::Help),
        Some(EarlyEnd::Wrong(sentence)) => return Err(CommandLineError::Usage(sentence)),
        None => {}
    }
    if let Some(word) = normal.rest.first() {
        return Err(CommandLineError::Leftover(format!("{} is not a valid flag", Quoted(word))));
    }

    let mut settings = Settings::defaults();
    for flag in table::all() {
        if matches.value_source(flag.name) != Some(ValueSource::CommandLine) {
            continue;
        }
        // The last value counts, unless it is empty and so changes nothing.
        let mut given = matches.get_many::<FlagValue>(flag.name).into_iter().flatten();
        let last = given.rfind(|value| **value != FlagValue::Nothing).cloned().unwrap_or(FlagValue::Nothing);
        settings.set(flag, last, Origin::CommandLine);
    }
    if settings.bool("version") { Ok(ServerAction::Version) } else { Ok(ServerAction::Run(settings)) }
}

/// The clap command with all flags of the table.
pub fn command() -> Command {
    let mut command = Command::new("quorate")
        .no_binary_name(true)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .infer_long_args(false);
    for group in GROUPS {
        for flag in group.flags {
            command = command.arg(
                Arg::new(flag.name)
                    .long(flag.name)
                    .action(ArgAction::Append)
                    .num_args(1)
                    .require_equals(true)
                    .default_value(flag.default)
                    .help(flag.description())
                    .help_heading(group.heading)
                    .hide(group.heading == HIDDEN_HEADING)
                    .value_parser(parser(flag)),
            );
        }
    }
    command
}

fn parser(flag: &'static Flag) -> ValueParser {
    ValueParser::from(move |text: &str| {
        flag.kind.parse(text).map_err(|why| match flag.kind {
            FlagType::Bool => format!("invalid boolean value {} for -{}: {why}", Quoted(text), flag.name),
            _ => format!("invalid value {} for flag -{}: {why}", Quoted(text), flag.name),
        })
    })
}

/// The text on stderr after a wrong flag, and before the list of flags.
pub const USAGE: &str = "\
Usage:

  quorate [flags]
    Start a member.

  quorate discovery [flags]
    Run a discovery service, through which members find each other to bootstrap a cluster.

  quorate gateway start [flags]
    Run a TCP proxy that forwards client connections to the members.

  quorate grpc-proxy start [flags]
    Run a gRPC proxy that forwards requests to the members, and coalesces watches.

  quorate --version
    Show the version.

  quorate -h | --help
    Show this text and all flags.

Each flag can also be set by an environment variable: --some-flag by ETCD_SOME_FLAG. With --config-file, all settings
come from that file. Other flags and environment variables are ignored, but must not ask for a protection that it lacks.
";

/// The list of all flags by group, for `--help`.
pub fn help() -> String {
    let command = command();
    let mut text = String::new();
    for group in GROUPS.iter().filter(|group| group.heading != HIDDEN_HEADING) {
        let _ = writeln!(text, "\n{}:", group.heading);
        for arg in command.get_arguments().filter(|arg| arg.get_help_heading() == Some(group.heading)) {
            let default = arg.get_default_values().first().map(|value| value.to_string_lossy()).unwrap_or_default();
            let _ = writeln!(text, "  --{} '{default}'", arg.get_id());
            let _ = writeln!(text, "    {}", arg.get_help().map(ToString::to_string).unwrap_or_default());
        }
    }
    text
}

impl Settings {
    /// Settings with the table's defaults.
    pub fn defaults() -> Settings {
        let values = table::all().map(|flag| (flag.name, (default_value(flag), Origin::Default))).collect();
        Settings { values }
    }

    /// Sets `flag`. [`FlagValue::Nothing`] keeps the old value, but the flag counts as given.
    pub fn set(&mut self, flag: &Flag, value: FlagValue, origin: Origin) {
        let (old, old_origin) = self.values.get_mut(flag.name).expect("every flag of the table has a value");
        if value != FlagValue::Nothing {
            *old = value;
        }
        *old_origin = origin;
    }

    /// True if the flag was given, in whatever way.
    pub fn is_given(&self, name: &str) -> bool {
        self.origin(name) != Origin::Default
    }

    /// The origin of the flag's value.
    pub fn origin(&self, name: &str) -> Origin {
        self.get(name).1
    }

    /// True if the value differs from the table's default.
    pub fn differs(&self, flag: &Flag) -> bool {
        self.get(flag.name).0 != default_value(flag)
    }

    /// The value of a text flag.
    pub fn text(&self, name: &str) -> &str {
        match &self.get(name).0 {
            FlagValue::Text(text) => text,
            other => wrong_kind(name, other),
        }
    }

    /// The value of a boolean flag.
    pub fn bool(&self, name: &str) -> bool {
        match &self.get(name).0 {
            FlagValue::Bool(on) => *on,
            other => wrong_kind(name, other),
        }
    }

    /// The value of an unsigned flag.
    pub fn uint(&self, name: &str) -> u64 {
        match &self.get(name).0 {
            FlagValue::Uint(number) => *number,
            other => wrong_kind(name, other),
        }
    }

    /// The value of a signed flag.
    pub fn int(&self, name: &str) -> i64 {
        match &self.get(name).0 {
            FlagValue::Int(number) => *number,
            other => wrong_kind(name, other),
        }
    }

    /// The value of a duration flag.
    pub fn duration(&self, name: &str) -> GoDuration {
        match &self.get(name).0 {
            FlagValue::Duration(duration) => *duration,
            other => wrong_kind(name, other),
        }
    }

    /// The value of a flag that lists URLs.
    pub fn urls(&self, name: &str) -> &[Url] {
        match &self.get(name).0 {
            FlagValue::Urls(urls) => urls,
            other => wrong_kind(name, other),
        }
    }

    /// The value of a flag that lists words.
    pub fn words(&self, name: &str) -> &[String] {
        match &self.get(name).0 {
            FlagValue::Words(words) => words,
            other => wrong_kind(name, other),
        }
    }

    /// Whether the feature gate `name` is on.
    ///
    /// # Panics
    /// If there is no such gate.
    pub fn gate(&self, name: &str) -> bool {
        let mut all = self.all_gates();
        all.find(|(gate, _)| gate.name == name).unwrap_or_else(|| panic!("there is no feature gate {name}")).1
    }

    /// The feature gates that differ from their defaults.
    fn gates(&self) -> &[(&'static str, bool)] {
        match &self.get("feature-gates").0 {
            FlagValue::Gates(gates) => gates,
            other => wrong_kind("feature-gates", other),
        }
    }

    /// Every feature gate, and whether it is on.
    pub(crate) fn all_gates(&self) -> impl Iterator<Item = (FeatureGate, bool)> {
        let given = |gate: &FeatureGate| self.gates().iter().find(|(name, _)| *name == gate.name).map(|(_, on)| *on);
        FEATURE_GATES.into_iter().map(move |gate| (gate, given(&gate).unwrap_or(gate.default)))
    }

    pub(crate) fn get(&self, name: &str) -> &(FlagValue, Origin) {
        self.values.get(name).unwrap_or_else(|| panic!("--{name} is not in the table"))
    }
}

fn default_value(flag: &Flag) -> FlagValue {
    match (flag.kind, flag.default) {
        (FlagType::Urls, "") => FlagValue::Urls(Vec::new()),
        (FlagType::Words, "") => FlagValue::Words(Vec::new()),
        (kind, text) => kind.parse(text).expect("a test parses every default"),
    }
}

fn wrong_kind(name: &str, value: &FlagValue) -> ! {
    panic!("--{name} is {value:?}, which has another type")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &[&str]) -> Vec<String> {
        line.iter().map(|word| (*word).to_owned()).collect()
    }

    fn settings(line: &[&str]) -> Settings {
        match read(&words(line)) {
            Ok(ServerAction::Run(settings)) => settings,
            other => panic!("{line:?}: {other:?}"),
        }
    }

    fn refused(line: &[&str]) -> CommandLineError {
        match read(&words(line)) {
            Err(refused) => refused,
            other => panic!("{line:?}: {other:?}"),
        }
    }

    #[test]
    fn the_last_value_of_a_flag_wins() {
        let given = settings(&["-name", "a", "--pre-vote=false", "--name=b", "-pre-vote", "--snapshot-count=0x10"]);
        assert_eq!((given.text("name"), given.bool("pre-vote"), given.uint("snapshot-count")), ("b", true, 16));
        assert!(given.is_given("name") && !given.is_given("data-dir"));
        assert_eq!(given.uint("heartbeat-interval"), 100);
    }

    #[test]
    fn every_occurrence_is_checked_and_the_first_mistake_is_reported() {
        assert_eq!(
            refused(&["--max-txn-ops=x", "--max-txn-ops=1"]),
            CommandLineError::Usage("invalid value \"x\" for flag -max-txn-ops: parse error".into())
        );
        assert_eq!(
            refused(&["--pre-vote=xx", "--zz"]),
            CommandLineError::Usage("invalid boolean value \"xx\" for -pre-vote: parse error".into())
        );
        assert_eq!(
            refused(&["--initial-cluster-state=bad", "-h"]),
            CommandLineError::Usage("invalid value \"bad\" for flag -initial-cluster-state: invalid value".into())
        );
        assert_eq!(
            refused(&["--v2-deprecation=never"]),
            CommandLineError::Usage("invalid value \"never\" for flag -v2-deprecation: invalid value \"never\"".into())
        );
        assert_eq!(
            refused(&["--discover", "x"]),
            CommandLineError::Usage("flag provided but not defined: -discover".into())
        );
        assert_eq!(refused(&["--name"]), CommandLineError::Usage("flag needs an argument: -name".into()));
    }

    #[test]
    fn an_argument_that_is_not_a_flag_is_refused() {
        assert_eq!(
            refused(&["--version", "extra"]),
            CommandLineError::Leftover("\"extra\" is not a valid flag".into())
        );
        assert_eq!(refused(&["extra", "--zz"]), CommandLineError::Leftover("\"extra\" is not a valid flag".into()));
    }

    #[test]
    fn help_and_version_are_recognized_and_help_omits_hidden_flags() {
        assert!(matches!(read(&words(&["--name=x", "-h", "--zz"])), Ok(ServerAction::Help)));
        assert!(matches!(read(&words(&["--version"])), Ok(ServerAction::Version)));
        assert!(matches!(read(&words(&["--version", "--version=false"])), Ok(ServerAction::Run(_))));
        let help = help();
        assert!(help.contains("\nMember:\n  --name 'default'\n    Human-readable name of this member"), "{help}");
        assert!(help.contains("  --listen-client-urls 'http://localhost:2379'\n"));
        assert!(!help.contains("cluster-active-size"));
    }

    #[test]
    fn help_says_which_flags_do_not_work() {
        let help = help();
        for part in [
            "--max-wals '5'\n    Has no effect: WAL files are removed",
            "--socket-reuse-address 'false'\n    Has no effect: ",
            "--experimental-downgrade-check-time '5s'\n    Has no effect. Old name of --downgrade-check-time.",
        ] {
            assert!(help.contains(part), "{part}");
        }
    }

    #[test]
    fn an_empty_list_of_urls_keeps_the_earlier_value_but_counts_as_given() {
        let given = settings(&["--listen-client-urls="]);
        assert!(given.is_given("listen-client-urls"));
        assert_eq!(given.urls("listen-client-urls")[0].as_str(), "http://localhost:2379");
        let given = settings(&["--listen-peer-urls=http://127.0.0.1:1", "--listen-peer-urls="]);
        assert_eq!(given.urls("listen-peer-urls")[0].as_str(), "http://127.0.0.1:1");
    }

    #[test]
    fn old_names_are_accepted_and_an_empty_text_is_a_value() {
        let given = settings(&["--snapshot", "-vv", "--force=anything", "--data-dir=", "--wal-dir", ""]);
        assert!(given.is_given("snapshot") && given.is_given("data-dir"));
        assert_eq!((given.text("data-dir"), given.text("wal-dir")), ("", ""));
    }
}
