//! Pairs the action that begins a fault with the one that ends it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_report::Span;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::{MachineId, NetKnobs, machine_name};

use super::clients::ClientNames;
use super::story::name_of;
use super::times::{healed_at, micros};
use crate::actions::{Action, DiskErrorRates};
use crate::run::{Observed, RunReport};
use crate::timeline::{Deed, MachineSelector};

/// What a fault affects. A new fault of the same kind on the same machine replaces the old one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Affected {
    Process,
    Links,
    Network,
    DiskSpeed,
    DiskCalls,
    DiskRoom,
    Clock,
}

#[derive(Default)]
struct Troubles {
    now: SimTime,
    cuts: BTreeSet<(MachineId, MachineId)>,
    open: BTreeMap<(Option<MachineId>, Affected), (SimTime, String)>,
    ended: Vec<(Option<MachineId>, Span)>,
}

/// The faults that lasted, each with its machine. A fault of the whole network has none.
pub(super) fn all(report: &RunReport, observed: &Observed, names: &ClientNames) -> Vec<(Option<MachineId>, Span)> {
    let mut troubles = Troubles::default();
    for (at, deed) in &report.deeds {
        let Deed::Act(action) = deed else { continue };
        troubles.now = *at;
        // A record names each machine by its number.
        let action = action.aimed(|who| if let MachineSelector::Machine(machine) = who { *machine } else { 0 });
        troubles.follow(&action, observed, names);
    }
    troubles.now = healed_at(report);
    for (machine, affected) in troubles.open.keys().copied().collect::<Vec<_>>() {
        troubles.set(machine, affected, None);
    }
    troubles.ended
}

impl Troubles {
    fn follow(&mut self, action: &Action, observed: &Observed, names: &ClientNames) {
        let (machine, affected, text) = match *action {
            Action::Pause(machine) => (machine, Affected::Process, Some("frozen".to_owned())),
            Action::Resume(machine) | Action::Kill(machine) | Action::Crash(machine) => {
                (machine, Affected::Process, None)
            }
            Action::DiskSpeed(machine, percent) => {
                let text = format!("disk {} times as slow", percent as f64 / 100.0);
                (machine, Affected::DiskSpeed, (percent > 100).then_some(text))
            }
            Action::DiskErrors(machine, rates) => {
                (machine, Affected::DiskCalls, (rates != DiskErrorRates::default()).then(|| "disk fails".to_owned()))
            }
            Action::HealDisk(machine) => {
                self.set(Some(machine), Affected::DiskSpeed, None);
                (machine, Affected::DiskCalls, None)
            }
            Action::DiskRoom(machine, bytes) => {
                (machine, Affected::DiskRoom, bytes.map(|bytes| format!("disk nearly full: {bytes} bytes free")))
            }
            Action::ClockRate(machine, ppm) => {
                let text = format!("clock {} % too {}", ppm.abs() as f64 / 1e4, if ppm > 0 { "fast" } else { "slow" });
                (machine, Affected::Clock, (ppm != 0).then_some(text))
            }
            Action::Network(knobs) => {
                return self.set(
                    None,
                    Affected::Network,
                    (knobs != NetKnobs::default()).then(|| "bad network".to_owned()),
                );
            }
            Action::Cut { from, to } => {
                self.cuts.insert((from, to));
                return self.follow_cuts(observed, names);
            }
            Action::HealAll => {
                self.cuts.clear();
                return self.follow_cuts(observed, names);
            }
            // The story shows the other actions as events.
            _ => return,
        };
        self.set(Some(machine), affected, text);
    }

    fn follow_cuts(&mut self, observed: &Observed, clients: &ClientNames) {
        let is_shown =
            |other: &MachineId| observed.members.contains_key(other) || machine_name(*other).starts_with('c');
        let others: BTreeSet<_> = self.cuts.iter().flat_map(|&(from, to)| [from, to]).filter(is_shown).collect();
        for &machine in observed.members.keys() {
            let kinds =
                [("cut off from", (true, true)), ("cannot send to", (true, false)), ("cannot hear", (false, true))];
            let parts = kinds.iter().filter_map(|(words, directions)| {
                let is_so = |&other: &MachineId| {
                    (self.cuts.contains(&(machine, other)), self.cuts.contains(&(other, machine))) == *directions
                };
                let names: Vec<_> = others.iter().copied().filter(is_so).map(|other| name_of(other, clients)).collect();
                (!names.is_empty()).then(|| format!("{words} {}", names.join(", ")))
            });
            let text = parts.collect::<Vec<_>>().join("; ");
            self.set(Some(machine), Affected::Links, (!text.is_empty()).then_some(text));
        }
    }

    /// Begins, replaces or ends a fault.
    fn set(&mut self, machine: Option<MachineId>, affected: Affected, text: Option<String>) {
        if self.open.get(&(machine, affected)).map(|(_, text)| text) == text.as_ref() {
            return;
        }
        if let Some((since, text)) = self.open.remove(&(machine, affected)).filter(|(since, _)| *since < self.now) {
            self.ended.push((machine, Span { from: micros(since), to: micros(self.now), text }));
        }
        self.open.extend(text.map(|text| ((machine, affected), (self.now, text))));
    }
}
