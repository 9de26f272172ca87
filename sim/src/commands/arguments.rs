//! Arguments that several commands share.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use quorate_sim::run::Options;
use quorate_sim::world::cluster::Depth;
use quorate_sim::{bugs, faults};

/// An option that takes a number.
pub fn number(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).value_name("N").value_parser(value_parser!(u64))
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
    number("jobs", "Number of runs at the same time").default_value("2")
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
    command
                .arg(number("seconds", "Simulated seconds with clients and faults, at least").default_value("60"))
                .arg(number("operations", "Acknowledged operations, at least").default_value("1000"))
                .arg(
                    Arg::new("unsafe-no-fsync")
                        .long("unsafe-no-fsync")
                        .action(ArgAction::SetTrue)
                        .help("Run members that never wait for the disk. The simulator must find the lost writes"),
                )
                .arg(
                    Arg::new("membership")
                        .long("membership")
                        .action(ArgAction::SetTrue)
                        .help("Add and remove members in each run, and send some of them a snapshot"),
                )
                .arg(
                    Arg::new("lost-data")
                        .long("lost-data")
                        .action(ArgAction::SetTrue)
                        .conflicts_with_all(["fault", "unsafe-no-fsync"])
                        .help("Damage, empty and roll back the volumes of members in each run"),
                )
                .arg(number("members", "Number of members [default: as the seed decides]").value_parser(value_parser!(u64).range(1..)))
                .arg(number("clients", "Number of clients [default: as the seed decides]"))
                .arg(number("rate", "Calls a second of all clients together [default: as the seed decides]"))
                .arg(Arg::new("depth").long("depth").value_name("DEPTH").value_parser(["full", "core"]).help(
                    "How much is real: `full` sends bytes over streams, `core` passes on calls and messages directly [default: as the seed decides]",
                ))
                .arg(
                    Arg::new("fault")
                        .long("fault")
                        .value_name("NAME")
                        .value_parser(PossibleValuesParser::new(faults::ALL.iter().map(|(name, _)| *name)))
                        .conflicts_with("membership")
                        .help("Play only this fault [default: as the seed decides]"),
                )
                .arg(number("flip-value", "Flip a bit of the value with this number. The trace hash must change"))
                .arg(bug("Switch on this seeded bug"))
}

/// The options of a run, from the arguments of [`with_choices`].
pub fn options(matches: &ArgMatches, seed: u64) -> Options {
    Options {
        seed,
        seconds: *matches.get_one("seconds").expect("it has a default"),
        operations: *matches.get_one("operations").expect("it has a default"),
        membership: matches.get_flag("membership"),
        loses_data: matches.get_flag("lost-data"),
        unsafe_no_fsync: matches.get_flag("unsafe-no-fsync"),
        members: matches.get_one("members").copied(),
        clients: matches.get_one("clients").copied(),
        calls_per_second: matches.get_one("rate").copied(),
        depth: matches.get_one::<String>("depth").and_then(|name| Depth::named(name)),
        flip_value: matches.get_one("flip-value").copied(),
        fault: matches.get_one::<String>("fault").and_then(|name| faults::named(name)),
        world: None,
        keep_trace: false,
        bug: chosen_bug(matches),
        scenario: None,
    }
}
