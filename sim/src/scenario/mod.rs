//! Scenario files. A scenario is one incident, told in an operator's words, that the simulator plays. `quorate-sim
//! scenario` plays the files in `scenarios/`, and `run::shrink` writes a failing run as such a file.
//! `scenarios/README.md` has examples and all phrases.
//!
//! A file has a header and a timeline ([`crate::timeline`]). Each line of the timeline says when something happens and
//! what. `When` counts from the start of the members, or from the end of the line before. The seed makes the choices
//! that the file leaves open (`at some time in`, `a member`, `one of`), so one file covers many seeds. A plain call
//! must succeed, a call after `try` need not, and `expect` demands a condition. The workloads in `load` run all the
//! time. After the timeline the world is repaired, every member that should live is started, and all checkers judge the
//! run.
//!
//! [`parse`] reads a file, [`play`] plays it, and [`std::fmt::Display`] writes it so that it can be read again.

pub mod budget;
mod calls;
pub mod catalogue;
mod etcd_peer;
mod grammar;
pub mod meter;
mod parse;
mod phrase;
pub mod play;
mod print;
pub mod processes;
mod read;
pub mod rot;
pub mod session;
mod simulated;
mod swap;
mod values;

use std::time::Duration;

use crate::cluster::Depth;
use crate::cluster::settings::Setting;
use crate::thresholds::ThresholdOverride;
use crate::timeline::{Condition, Deed, Quantity, TimelineCall, TimelineLine};

pub use calls::TimelineCaller;
pub use parse::parse;
pub(crate) use parse::read_deed;
pub use read::ScenarioError;

/// A scenario file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The path of the file.
    pub path: String,
    /// What the incident is about.
    pub title: String,
    /// Where the incident is documented.
    pub source: String,
    /// What went wrong in the incident: the text after `then:` in the header.
    pub then: String,
    /// The number of initial members.
    pub members: u64,
    /// The number of further machines, on which members can be added.
    pub spares: u64,
    /// True if authentication is on from the beginning.
    pub has_users: bool,
    /// True if clients and members connect to members with TLS.
    pub has_tls: bool,
    /// True if the initial members are started at the beginning. Otherwise lines of the timeline start them.
    pub starts: bool,
    /// The settings of members that are not the defaults.
    pub settings: Vec<Setting>,
    /// The thresholds of the product that differ from production.
    pub thresholds: Vec<ThresholdOverride>,
    /// The number of reactors that the runtime reports to each process.
    pub reactors: usize,
    /// The percentage of time in which processors are busy with other work.
    pub busy_percent: u64,
    /// How much of the members' surroundings is real.
    pub depth: Depth,
    /// What clients do all the time.
    pub load: Load,
    /// The most that a run may cost the cluster's users. With `None` the cost is not measured.
    pub budget: Option<Vec<budget::Harm>>,
    /// The first seed to play.
    pub seed: u64,
    /// The seeded bugs that this scenario must detect: it must fail if one of them is switched on.
    pub bugs: Vec<SeededBug>,
    /// The timeline.
    pub lines: Vec<TimelineLine>,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            path: String::new(),
            title: String::new(),
            source: String::new(),
            then: String::new(),
            members: 3,
            spares: 0,
            has_users: false,
            has_tls: false,
            starts: true,
            settings: Vec::new(),
            thresholds: Vec::new(),
            reactors: 2,
            busy_percent: 0,
            depth: Depth::Full,
            load: Load::default(),
            budget: None,
            seed: 0,
            bugs: Vec::new(),
            lines: Vec::new(),
        }
    }
}

/// What clients do all the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    /// The workload of each client, by its number. `None` if there is no such client.
    pub clients: Vec<Option<&'static str>>,
    /// The mean pause of a client between two calls.
    pub think: Duration,
    /// The number of keys that the clients share.
    pub keys: u64,
    /// How long a client waits for a response. By default it is a second more than the member's own limit.
    pub timeout: Option<Duration>,
    /// The largest padding in a value.
    pub padding_bytes_max: u64,
    /// True if many values are like Kubernetes' pods.
    pub writes_pods: bool,
    /// True if clients call in bursts, fall silent, give up early and retry.
    pub is_rude: bool,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            clients: Vec::new(),
            think: Duration::ZERO,
            keys: 30,
            timeout: None,
            padding_bytes_max: 2000,
            writes_pods: false,
            is_rude: false,
        }
    }
}

/// The placeholder in a `load` for an absent client, so that the other clients keep their numbers.
pub(crate) const NOBODY: &str = "nobody";

/// A seeded bug, and the checker or line that must notice it in this scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeededBug {
    /// The name of the bug.
    pub name: &'static str,
    /// The name of a checker, or the text of the line that must fail.
    pub caught_by: String,
}

/// The features that a line may name as needed.
pub(crate) const NEEDS: &[&str] = &["auth", "v2"];

impl Scenario {
    /// All lines of the timeline in the order of the file, also those inside blocks.
    pub fn all_lines(&self) -> Vec<&TimelineLine> {
        let (mut all, mut left): (_, Vec<_>) = (Vec::new(), self.lines.iter().rev().collect());
        while let Some(line) = left.pop() {
            all.push(line);
            match &line.deed {
                Deed::Repeat(_, inner) => left.extend(inner.iter().rev()),
                Deed::OneOf(lists) => left.extend(lists.iter().flatten().rev()),
                _ => {}
            }
        }
        all
    }

    /// True if a line is about the user's program, which `quorate-sim scenario … -- COMMAND` runs.
    pub fn needs_a_program(&self) -> bool {
        self.all_lines().iter().any(|line| matches!(line.deed, Deed::Program(_)))
    }

    /// True if the simulator cannot play this scenario, because it is about the program's own flags or files.
    pub fn needs_real_processes(&self) -> bool {
        self.all_lines().iter().any(|line| match &line.deed {
            Deed::Call { call: TimelineCall::Start(_, flags), .. } => flags.iter().any(Setting::is_verbatim),
            Deed::LetNumber(_, quantity, _)
            | Deed::Expect(Condition::Number(quantity, ..) | Condition::Same(quantity, _), _) => {
                *quantity == Quantity::Files
            }
            Deed::Program(_) => true,
            _ => false,
        })
    }

    /// True if some lines are not played, because they are only described in words (`later`).
    pub fn is_partial(&self) -> bool {
        self.all_lines().iter().any(|line| matches!(line.deed, Deed::Later(_)))
    }
}
