//! Plays scenarios on real processes of `quorate` or `etcd`, on the loopback interface. This is *outside* code: it uses
//! real clocks, sockets and files, and a run cannot be repeated exactly. So it is a part of the program, and not of the
//! simulator's library.
//!
//! The timeline, the clients and the checkers are those of the simulator. Only the members differ ([`members`]). madsim
//! is linked too, but it takes over the clock only on a thread that runs a simulation, and no thread here does.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "outside the simulated world")]

mod abilities;
mod disk;
pub mod guest;
mod links;
mod machine;
mod members;
mod observer;
mod process;
mod program;
mod run;
mod wall_clock;

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, value_parser};
use quorate_sim::cluster::settings::Setting;
use quorate_sim::run::{Options, OtherWorld, RunReport};
use quorate_sim::scenario::Scenario;

use guest::visit::{Invitation, Visit};
use program::Programs;

/// The options of a command that plays scenarios.
pub fn arguments() -> [Arg; 3] {
    [
        Arg::new("real").long("real").value_name("[MACHINE=]PATH").action(ArgAction::Append).help(
            "Run real processes of this quorate or etcd binary. For a mixed cluster, repeat it as in m3=/usr/bin/etcd",
        ),
        Arg::new("server")
            .long("server")
            .value_name("PATH")
            .conflicts_with("real")
            .help("Use this quorate binary for the scenarios that need real processes [default: skip them]"),
        Arg::new("logs")
            .long("logs")
            .value_name("DIR")
            .value_parser(value_parser!(PathBuf))
            .help("Keep the logs of real processes in this directory [default: the temporary directory]"),
    ]
}

/// The world of each scenario, as the command line has chosen it.
pub struct Worlds {
    real: Option<Arc<run::Setup>>,
    plays_all: bool,
    left_out: Vec<Scenario>,
    /// False if a scenario was asked for on real processes, and they cannot play it.
    pub is_complete: bool,
}

impl Worlds {
    /// Examines the programs, and says on stderr what they cannot do. Returns the scenarios that can be played. With
    /// `needs_bugs` a program must have seeded bugs. The error is a complete message for the user.
    pub fn of(matches: &ArgMatches, all: Vec<Scenario>, needs_bugs: bool) -> Result<(Vec<Scenario>, Self), String> {
        let plays_all = matches.contains_id("real");
        let named = ["real", "server"].into_iter().filter_map(|option| matches.get_many::<String>(option)).flatten();
        let programs = Programs::examine(named.map(String::as_str))?;
        let (mut is_complete, mut is_used) = (true, false);
        let (scenarios, left_out): (Vec<_>, _) = all.into_iter().partition(|scenario| {
            if !plays_all && !scenario.needs_real_processes() {
                return true;
            }
            let path = &scenario.path;
            if scenario.needs_a_program() && !matches.try_contains_id("command").unwrap_or(false) {
                eprintln!("{path} is not played: it needs your program. Add --real PATH -- COMMAND");
                is_complete = false;
                return false;
            }
            let Some(programs) = &programs else {
                eprintln!("{path} is left out: it needs real processes. Name a program with --server or --real");
                return false;
            };
            let limits = abilities::limits(scenario, programs);
            limits.impossible.iter().for_each(|what| eprintln!("{path} is not played: {what}"));
            let is_possible = limits.impossible.is_empty();
            limits.weaker.iter().filter(|_| is_possible).for_each(|what| eprintln!("{path}: note: {what}"));
            is_complete &= is_possible;
            is_used |= is_possible;
            is_possible
        });
        if scenarios.is_empty() {
            return Err("no scenario is left to play".to_owned());
        }
        if is_used && needs_bugs && programs.as_ref().is_some_and(|programs| !programs.have_seeded_bugs()) {
            return Err("no program has seeded bugs: `make server-with-bugs` builds one".to_owned());
        }
        let logs = matches.get_one::<PathBuf>("logs").cloned();
        let real = programs.map(|programs| Arc::new(run::Setup { programs: Arc::new(programs), logs }));
        Ok((scenarios, Self { real, plays_all, left_out, is_complete }))
    }

    /// True if a scenario that is not played names this bug.
    pub fn has_left_out(&self, bug: &str) -> bool {
        self.left_out.iter().flat_map(|scenario| &scenario.bugs).any(|seeded| seeded.name == bug)
    }

    /// The world that plays `scenario`. `None` is the simulator.
    pub fn for_scenario(&self, scenario: &Scenario) -> Option<OtherWorld> {
        let setup = Arc::clone(self.setup_for(scenario)?);
        Some(OtherWorld(Arc::new(move |options| run::run(&setup, options, None).0)))
    }

    fn setup_for(&self, scenario: &Scenario) -> Option<&Arc<run::Setup>> {
        self.real.as_ref().filter(|_| self.plays_all || scenario.needs_real_processes())
    }

    /// The programs that play `scenario`, each once. There are none in the simulator.
    fn programs_for(&self, scenario: &Scenario) -> Vec<&program::Program> {
        let machines = 1..=scenario.members + scenario.spares;
        let Some(setup) = self.setup_for(scenario) else { return Vec::new() };
        let mut programs: Vec<_> = machines.map(|machine| setup.programs.of(machine)).collect();
        programs.sort_by_key(|program| &program.path);
        programs.dedup_by_key(|program| &program.path);
        programs
    }

    /// Plays a run on real processes, with the user's program. There is no visit if the run could not be set up.
    pub fn play_with(&self, invitation: &Invitation, options: &Options) -> (RunReport, Option<Visit>) {
        run::run(self.real.as_ref().expect("a command needs --real"), options, Some(invitation))
    }

    /// Fails if a real program has no flag for one of `changes`: a comparison would then show no difference.
    pub fn check_flags(&self, scenario: &Scenario, changes: &[Setting]) -> Result<(), String> {
        for program in self.programs_for(scenario) {
            if let Some(change) = changes.iter().find(|change| program.flag_for(change).is_none()) {
                return Err(format!("{} has no flag for the option {}", program.path, change.name));
            }
        }
        Ok(())
    }

    /// A sentence that says of which program the figures of `scenario` speak.
    pub fn whose_figures(&self, scenario: &Scenario) -> String {
        let name = |program: &&program::Program| match program.is_quorate {
            true => "Quorate".to_owned(),
            false => format!("etcd 3.{}", program.minor),
        };
        match &self.programs_for(scenario).iter().map(name).collect::<Vec<_>>()[..] {
            [] => "These figures are of a simulated Quorate. etcd can do much worse, above all with a slow disk: \
                   for its behaviour add --real PATH-OF-ETCD."
                .to_owned(),
            names => format!("These figures are of real processes of {}.", names.join(" and ")),
        }
    }
}
