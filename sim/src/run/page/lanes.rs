//! The lanes of a run: its members, the world, and its clients.

use std::collections::BTreeMap;

use quorate_report::{Band, Event, Kind, Lane, Role};
use quorate_sim_oracle::history::Outcome;
use quorate_sim_oracle::history::shown::cut;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::{MachineId, machine_name, machine_number};

use super::clients::ClientNames;
use super::finding::Finding;
use super::times::micros;
use super::{story, troubles};
use crate::run::observer::MemberCourse;
use crate::run::{Observed, RunReport};

/// Log lines and sentences are cut after this many characters.
const LINE_SHOWN: usize = 400;

/// The first member that `sentence` names.
pub(super) fn member_in(sentence: &str, observed: &Observed) -> Option<MachineId> {
    let mut named = sentence.split(|letter: char| !letter.is_alphanumeric()).filter_map(machine_number);
    named.find(|machine| observed.members.contains_key(machine))
}

pub(super) fn all(
    report: &RunReport,
    observed: &Observed,
    names: &ClientNames,
    finding: Option<&Finding>,
) -> Vec<Lane> {
    let ends = report.story.iter().map(|(at, _)| *at).chain(observed.calls.iter().map(|call| call.end));
    let end = ends.chain(observed.log.last().map(|line| line.at)).max().unwrap_or_default();
    // The key `None` is the lane of the world.
    let mut lanes = BTreeMap::from([(None, named("world", "network, operator"))]);
    for (&machine, course) in &observed.members {
        lanes.insert(Some(machine), of_member(machine, course, report, end));
    }
    let mut add = |machine: Option<MachineId>, at, kind, text: &str| {
        let lane = lanes.get_mut(&machine.filter(|machine| observed.members.contains_key(machine)));
        lane.expect("each member has a lane").events.push(Event::at(
            micros(at),
            kind,
            cut(&observed.with_names(text), LINE_SHOWN),
        ));
    };
    for (at, sentence) in story::of(report, names) {
        add(member_in(&sentence, observed), at, Kind::Action, &sentence);
    }
    for line in &observed.log {
        add(line.machine, line.at, if line.is_warning { Kind::Warning } else { Kind::Info }, &line.text);
    }
    if let Some(Finding { place: Some((at, machine)), words, .. }) = finding {
        add(*machine, *at, Kind::Proof, words);
    }
    for (machine, span) in troubles::all(report, observed, names) {
        lanes.entry(machine).and_modify(|lane| lane.spans.push(span));
    }
    let world = lanes.remove(&None);
    lanes.into_values().chain(world).chain(of_clients(observed, names, finding)).collect()
}

fn named(name: &str, detail: &str) -> Lane {
    Lane { name: name.to_owned(), detail: detail.to_owned(), ..Lane::default() }
}

fn of_member(machine: MachineId, course: &MemberCourse, report: &RunReport, end: SimTime) -> Lane {
    let name = machine_name(machine);
    let dies = format!("{name} dies");
    let deaths = report.story.iter().filter(|(_, sentence)| sentence.starts_with(&dies));
    let mut roles: Vec<_> =
        course.roles.iter().copied().chain(deaths.map(|(at, _)| (*at, (Role::Down, None)))).collect();
    // At one time, a process runs before it dies, and the next one starts after that.
    roles.sort_by_key(|&(at, (role, _))| (at, role == Role::Starting, role == Role::Down));
    roles.dedup_by_key(|(_, role)| *role);
    let ends = roles.iter().skip(1).map(|(at, _)| *at).chain([end]);
    let band = |(&(from, (role, term)), to)| Band { from: micros(from), to: micros(to), role, term };
    let line = |points: &[(SimTime, u64)]| points.iter().map(|&(at, index)| (micros(at), index)).collect();
    Lane {
        bands: roles.iter().zip(ends).map(band).filter(|band| band.from < band.to).collect(),
        commit: line(&course.commit),
        applied: line(&course.applied),
        ..named(&name, &course.ids.last().map_or_else(String::new, |id| format!("{id:x}")))
    }
}

fn of_clients(
    observed: &Observed,
    names: &ClientNames,
    finding: Option<&Finding>,
) -> impl Iterator<Item = Lane> + use<> {
    let mut lanes = BTreeMap::new();
    for (index, call) in observed.calls.iter().enumerate() {
        let kind = match call.outcome {
            _ if finding.is_some_and(|finding| finding.calls.contains(&index)) => Kind::Proof,
            Outcome::Served(()) => Kind::Answered,
            Outcome::Refused { .. } => Kind::Refused,
            Outcome::Unknown => Kind::Unknown,
        };
        // The whole report of a check, at the end of the page, has only the number.
        let new_lane = || named(&names.name(call.client), &format!("client {}", call.client));
        let (lane, text) =
            (lanes.entry(call.client).or_insert_with(new_lane), observed.with_names(&names.sentence(call)));
        lane.events.push(Event { from: micros(call.start), to: micros(call.end), kind, text });
    }
    lanes.into_values()
}
