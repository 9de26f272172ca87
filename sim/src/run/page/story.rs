//! Puts the story of a run into sentences for a reader who does not know the words of scenarios.

use std::time::Duration;

use quorate_sim_world::clock::SimTime;
use quorate_sim_world::mishap::Mishap;
use quorate_sim_world::net::{MachineId, NetKnobs, client_machine, machine_name};
use quorate_sim_world::units::{Share, Signed, Span};

use super::clients::ClientNames;
use crate::actions::{Action, DiskErrorRates};
use crate::run::RunReport;
use crate::scenario::read_deed;
use crate::timeline::{Deed, MachineSelector};

/// The story's words for the end of a process, and plainer ones.
const DEATHS: [(&str, &str); 3] =
    [("dies: PowerFailure", "loses its power"), ("dies: Kill", "is killed"), ("dies: Exit", "exits")];

/// The lines of the story, with a sentence in place of each command.
pub(super) fn of(report: &RunReport, names: &ClientNames) -> impl Iterator<Item = (SimTime, String)> {
    report.story.iter().filter(|(_, line)| !line.starts_with("COMPLAINT")).map(|(at, line)| (*at, plain(line, names)))
}

fn plain(line: &str, names: &ClientNames) -> String {
    match read_deed(line) {
        // The story names each machine by its number.
        Some(Deed::Act(action)) => sentence(
            &action.aimed(|who| name_of(if let MachineSelector::Machine(machine) = who { *machine } else { 0 }, names)),
        ),
        Some(_) => format!("the scenario says “{line}”"),
        None => {
            let death = DEATHS.iter().find_map(|(old, new)| Some(format!("{}{new}", line.strip_suffix(old)?)));
            death.unwrap_or_else(|| line.to_owned())
        }
    }
}

/// The name of a member's machine, or of the client on a client's machine.
pub(super) fn name_of(machine: MachineId, names: &ClientNames) -> String {
    machine.checked_sub(client_machine(0)).map_or_else(|| machine_name(machine), |client| names.name(client))
}

fn sentence(action: &Action<String>) -> String {
    let span = |time: &Duration| Span(time.as_nanos() as u64);
    match action {
        Action::Start(who) => format!("{who} starts"),
        Action::Kill(who) => format!("{who} is killed"),
        Action::Crash(who) => format!("{who} loses its power"),
        Action::CrashAfter(who, calls) => format!("the power of {who} is set to fail after {calls} disk calls"),
        Action::Pause(who) => format!("{who} is paused"),
        Action::Resume(who) => format!("{who} goes on"),
        Action::Cut { from, to } => format!("{from} can no longer send to {to}"),
        Action::CutLarge(from, to) => format!("large packets from {from} no longer reach {to}"),
        Action::HealAll => "all links work again".to_owned(),
        Action::Distances(most) => {
            format!("each link gets a latency of its own, up to {}", Span(most.as_nanos() as u64))
        }
        Action::Network(knobs) if *knobs == NetKnobs::default() => "the network is back to normal".to_owned(),
        Action::Network(knobs) => format!(
            "the network now has a latency of {}, and loses {} of its packets",
            Span(knobs.latency.base_ns),
            Share(knobs.loss_per_million)
        ),
        Action::ResetConnection(who) => format!("a connection of {who} breaks"),
        Action::DiskSpeed(who, percent) => format!("the disk of {who} takes {percent}% of its usual time"),
        Action::DiskErrors(who, rates) if *rates == DiskErrorRates::default() => {
            format!("the disk of {who} fails no more")
        }
        Action::DiskErrors(who, DiskErrorRates { reads, writes, syncs }) => {
            let (reads, writes, syncs) = (Share(*reads), Share(*writes), Share(*syncs));
            format!("the disk of {who} fails {reads} of its reads, {writes} of its writes and {syncs} of its syncs")
        }
        Action::HealDisk(who) => format!("the disk of {who} is back to normal"),
        Action::DiskRoom(who, Some(bytes)) => format!("the disk of {who} has only {bytes} bytes free"),
        Action::DiskRoom(who, None) => format!("the disk of {who} has room again"),
        Action::ClockRate(who, 0) => format!("the clocks of {who} run at the right speed"),
        Action::ClockRate(who, ppm) => {
            format!(
                "the clocks of {who} run {} too {}",
                Share(ppm.unsigned_abs()),
                if *ppm > 0 { "fast" } else { "slow" }
            )
        }
        Action::ClockJump(who, ns) => format!("the wall clock of {who} jumps by {}", Signed(*ns)),
        Action::ClockLeap(who, by) => format!("the clocks of {who} leap ahead by {}, as after a suspend", span(by)),
        Action::DiskReads(who, time) => format!("each read from the disk of {who} takes {}", span(time)),
        Action::DatabaseHangs(who, time) => format!("the database of {who} hangs for {}", span(time)),
        Action::Chore(who, chore) => format!("an operator is going to {}", chore.of(who)),
        Action::Mishap(who, mishap) => match mishap {
            Mishap::DatabaseRots => format!("a bit flips in the database of {who}"),
            Mishap::LogRots => format!("a bit flips in the log of {who}"),
            Mishap::DatabaseVanishes => format!("the database of {who} is deleted"),
            Mishap::RecordRots => format!("a bit flips in quorate.mending of {who}"),
            Mishap::LineageRots => format!("a bit flips in quorate.history of {who}"),
            Mishap::LineageVanishes => format!("quorate.history of {who} is deleted"),
            Mishap::VolumeIsLost => format!("{who} gets an empty volume"),
            Mishap::ImageIsTaken => format!("an image of the volume of {who} is taken"),
            Mishap::ImageIsPutBack => format!("the volume of {who} is rolled back to its image"),
        },
    }
}
