//! Arguments that several commands share.

use std::ops::Range;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use quorate_sim::cluster::Depth;
use quorate_sim::run::Options;
use quorate_sim::{bugs, faults};

/// An option that takes a number.
pub fn number(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).value_name("N").value_parser(value_parser!(u64))
}

/// An option that says how much is run. A command that runs nothing must not succeed, so 0 is refused.
pub fn amount(name: &'static str, help: &'static str) -> Arg {
    number(name, help).value_parser(value_parser!(u64).range(1..))
}

/// The option for the first of several seeds. A range that begins at the highest number would be empty.
pub fn first_seed(name: &'static str) -> Arg {
    number(name, "The first seed").value_parser(value_parser!(u64).range(..u64::MAX)).default_value("0")
}

/// The seeds from the [`first_seed`] with this name on, as many as `--seeds` says.
pub fn seeds_from(matches: &ArgMatches, name: &str) -> Range<u64> {
    let first = number_of(matches, name);
    first..first.saturating_add(number_of(matches, "seeds"))
}

/// The value of a [`number`] that is required or has a default.
pub fn number_of(matches: &ArgMatches, name: &str) -> u64 {
    *matches.get_one(name).expect("it is required or has a default")
}

/// An option that takes no value.
pub fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// The option `--jobs`.
pub fn jobs() -> Arg {
    number("jobs", "Number of runs in parallel").default_value("2")
}

/// The option `--bug`.
pub fn bug(help: &'static str) -> Arg {
    let names = PossibleValuesParser::new(bugs::ALL.iter().map(|bug| bug.name));
    Arg::new("bug").long("bug").help(help).value_name("NAME").value_parser(names)
}

/// The value of [`bug`].
pub fn chosen_bug(matches: &ArgMatches) -> Option<&'static str> {
    matches.get_one::<String>("bug").and_then(|name| bugs::named(name)).map(|bug| bug.name)
}

/// Adds the options that replace choices of the seed.
pub fn with_choices(command: Command) -> Command {
    let depth = Arg::new("depth").long("depth").value_name("DEPTH").value_parser(["full", "core"]);
    let faults = PossibleValuesParser::new(faults::ALL.iter().map(|(name, _)| *name));
    let fault = Arg::new("fault").long("fault").value_name("NAME").value_parser(faults).conflicts_with("membership");
    command.args([
        number(
            "seconds",
            "Run clients and faults for at least this many simulated seconds [default: chosen by the seed]",
        ),
        number("operations", "Run until at least this many requests are acknowledged [default: chosen by the seed]"),
        switch("unsafe-no-fsync", "Run the members without fsync. The checkers must then find lost writes"),
        switch("membership", "Add and remove members in each run, and send some of them a snapshot"),
        switch("lost-data", "Corrupt, empty and roll back the members' volumes in each run")
            .conflicts_with_all(["fault", "unsafe-no-fsync"]),
        amount("members", "Number of members [default: chosen by the seed]"),
        // Higher numbers of clients belong to the operators of a run.
        number("clients", "Number of clients [default: chosen by the seed]")
            .value_parser(value_parser!(u64).range(..=50)),
        number("rate", "Requests per second of all clients together [default: chosen by the seed]"),
        depth.help(
            "`full` simulates the bytes on each connection, `core` only the messages [default: chosen by the seed]",
        ),
        fault.help("Inject only this kind of fault [default: chosen by the seed]"),
        number("flip-value", "Flip a bit in the N-th written value, to check that the trace hash changes"),
        bug("Enable this seeded bug"),
    ])
}

/// The options of a run, from the arguments of [`with_choices`].
pub fn options(matches: &ArgMatches, seed: u64) -> Options {
    Options {
        seconds: matches.get_one("seconds").copied(),
        operations: matches.get_one("operations").copied(),
        membership: matches.get_flag("membership"),
        loses_data: matches.get_flag("lost-data"),
        unsafe_no_fsync: matches.get_flag("unsafe-no-fsync"),
        members: matches.get_one("members").copied(),
        clients: matches.get_one("clients").copied(),
        calls_per_second: matches.get_one("rate").copied(),
        depth: matches.get_one::<String>("depth").and_then(|name| Depth::named(name)),
        flip_value: matches.get_one("flip-value").copied(),
        fault: matches.get_one::<String>("fault").and_then(|name| faults::named(name)),
        bug: chosen_bug(matches),
        ..Options::new(seed)
    }
}
