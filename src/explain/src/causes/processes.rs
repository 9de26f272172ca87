//! Troubles of a member's process: it ends, does not start, or starts without its data.

use super::{Cause, Gravity, Trouble};
use crate::event::{Ending, Kind, Micros, SECOND, Start};
use crate::member::{Down, Exit, Proof, Standing};
use crate::night::Night;
use crate::words::span;

/// A member that is away for less than this may just be restarting.
pub const RESTART: Micros = 60 * SECOND;

pub fn find(night: &Night) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for (at, member) in night.members.iter().enumerate() {
        troubles.extend(member.downs.iter().filter_map(|down| of_down(night, at, down)));
        let mut earlier = None;
        for (proof, event) in night.lines_of(at) {
            match event.fact.kind {
                Kind::Ended(ending) if member.standing == Standing::Mixed => {
                    let down = Down { from: event.at, until: None, exit: Exit::Failed(ending), proof, back: None };
                    troubles.extend(of_down(night, at, &down));
                }
                Kind::Started(Start::Empty)
                    if member.id != 0
                        && let Some(earlier) = earlier.take() =>
                {
                    let what = format!(
                        "{} was started with an empty data directory, under the id that it had before.",
                        member.name
                    );
                    let trouble =
                        Trouble::new(Cause::WipedMember, vec![at], (event.at, event.at), Gravity::Grave, what);
                    troubles.push(trouble.shown_by([earlier, proof]).doubting("Why its data were gone."));
                }
                Kind::Started(Start::Forced) => troubles.push(forced(night, proof)),
                // The flag alone counts if the start has not got as far as its own line.
                _ if event.fact.is_forced()
                    && !member.logged(Kind::Started(Start::Forced), event.at, event.at + 10 * RESTART) =>
                {
                    troubles.push(forced(night, proof));
                }
                Kind::Leader => earlier = Some(proof),
                _ => {}
            }
        }
    }
    troubles
}

fn forced(night: &Night, proof: Proof) -> Trouble {
    let at = night.event(proof).at;
    let others = || (0..night.members.len()).filter(|&other| other != proof.member);
    // An etcd believes the forced member that it was removed, and may end before that member has logged its start.
    let lives = |other: usize| {
        let member = &night.members[other];
        [at - 2 * SECOND, at].into_iter().any(|at| member.runs_at(at) && member.log_end().is_some_and(|end| end > at))
    };
    let (gravity, more) =
        if others().any(lives) { (Gravity::Grave, ", while other members still ran") } else { (Gravity::Fault, "") };
    let what = format!("{} was started with --force-new-cluster{more}.", night.name(proof.member));
    Trouble::new(Cause::ForcedNewCluster, vec![proof.member], (at, at), gravity, what).shown_by([proof])
}

fn of_down(night: &Night, at: usize, down: &Down) -> Option<Trouble> {
    let (member, until) = (&night.members[at], down.until.unwrap_or(night.end));
    let name = &member.name;
    let how_long = match down.until {
        Some(until) if until > down.from => format!(" It was back after {}.", span(until - down.from)),
        _ => String::new(),
    };
    let start =
        night.lines_between(at, down.from - 30 * SECOND, down.from).rfind(|(_, event)| event.fact.kind.is_start());
    let has_recovered = || {
        down.until.is_some()
            && night.lines_between(at, until, until + 10 * RESTART).any(|(_, event)| event.fact.kind == Kind::Leader)
    };
    let lasting = || if has_recovered() { Gravity::Fault } else { Gravity::Lasting };
    let (cause, gravity, what, doubt) = match down.exit {
        Exit::Stopped => {
            let is_missed = |other: usize| {
                night
                    .lines_between(other, down.from + RESTART, until)
                    .any(|(_, event)| event.fact.peer == member.id && event.fact.kind.failure().is_some())
            };
            if down.until.is_some() || member.left.is_some() || !(0..night.members.len()).any(is_missed) {
                return None;
            }
            (
                Cause::MemberDown,
                Gravity::Fault,
                format!("{name} was stopped, and was not started again."),
                "Who stopped it.",
            )
        }
        Exit::Vanished if member.left.is_some_and(|left| left <= down.from + SECOND) => return None,
        Exit::Vanished => {
            let doubt = "Why it ended: a process that is killed or loses power logs nothing.";
            (Cause::MemberCrashed, Gravity::Fault, format!("{name} ended without a word.{how_long}"), doubt)
        }
        Exit::Failed(Ending::Killed) => {
            (Cause::MemberCrashed, Gravity::Fault, format!("{name} was killed.{how_long}"), "Who killed it.")
        }
        Exit::Failed(Ending::Other)
            if start.is_some() && !member.logged(Kind::Leader, down.from - 30 * SECOND, down.from) =>
        {
            (Cause::BadConfiguration, lasting(), format!("{name} ended with an error while it started."), "")
        }
        Exit::Failed(Ending::Other) => {
            (Cause::MemberCrashed, lasting(), format!("{name} ended with an error.{how_long}"), "")
        }
        Exit::Failed(Ending::Configuration) => {
            (Cause::BadConfiguration, lasting(), format!("{name} refused to start."), "")
        }
        Exit::Failed(Ending::OutOfMemory) => {
            (Cause::OutOfMemory, Gravity::Lasting, format!("{name} ran out of memory.{how_long}"), "")
        }
        Exit::Failed(Ending::DiskFull) => {
            (Cause::DiskFull, Gravity::Grave, format!("{name} ended because its disk was full."), "")
        }
        Exit::Failed(Ending::DiskError) => {
            (Cause::DiskError, Gravity::Grave, format!("{name} ended because its disk failed."), "")
        }
        Exit::Failed(Ending::Damaged) => (
            Cause::CorruptData,
            Gravity::Grave,
            format!("The files of {name} are damaged or incomplete."),
            "What damaged them.",
        ),
        Exit::Failed(Ending::Bootstrapped) => {
            let what = format!(
                "{name} was started with an empty data directory, but the cluster knows that it has run before."
            );
            (Cause::WipedMember, Gravity::Grave, what, "Why its data were gone.")
        }
        Exit::Failed(Ending::LogTooShort) => {
            // A new log has one entry for each founder.
            let is_empty = start.is_some_and(|(_, event)| event.fact.kind == Kind::Started(Start::Empty));
            if is_empty || night.event(down.proof).fact.value <= 9 {
                let what = format!(
                    "{name} came back with an empty log, but the leader knows that it had acknowledged entries."
                );
                (Cause::WipedMember, Gravity::Grave, what, "Why its data were gone.")
            } else {
                let what = format!("The log of {name} lacks entries that it had acknowledged to the leader.");
                (
                    Cause::LostWrites,
                    Gravity::Violation,
                    what,
                    "Whether the disk lost them, or older files were put back.",
                )
            }
        }
        Exit::Failed(Ending::Removed) => {
            let began = start.map_or(down.from - RESTART, |(_, event)| event.at);
            if member.left.is_some_and(|left| left > began) {
                return None;
            }
            let doubt = "Who removed it, and why.";
            (
                Cause::RemovedMember,
                Gravity::Lasting,
                format!("{name} ended because it has been removed from the cluster."),
                doubt,
            )
        }
    };
    let mut trouble = Trouble::new(cause, vec![at], (down.from, until), gravity, what).shown_by([down.proof]);
    if down.exit == Exit::Vanished {
        trouble = trouble.shown_by(down.back);
    }
    Some(Trouble { is_over: down.until.is_some(), doubt: (!doubt.is_empty()).then(|| doubt.to_owned()), ..trouble })
}
