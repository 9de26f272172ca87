//! Turns the text of a violation into words for a reader who does not know the checkers, and finds its time.

use quorate_report::Moment;
use quorate_sim_oracle::checkers::{EXPECT, NO_PANIC, PROGRESS, Violation};
use quorate_sim_oracle::history::shown::cut;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::MachineId;

use super::clients::ClientNames;
use super::times::{healed_at, micros};
use crate::run::{Observed, RunReport};

/// The words are cut after this many characters. The whole text is at the end of the page.
const WORDS_SHOWN: usize = 500;

/// What a violation of each checker means.
const HEADLINES: &[(&str, &str)] = &[
    ("archive", "The archive cannot give back a state that the cluster had."),
    ("archive_claims", "The archive lacks a state, and neither its lag nor the tools say so."),
    ("alarms", "An alarm was missing, or was there without a cause."),
    ("append_cycles", "Transactions saw each other in an impossible order."),
    ("audit", "A member's files were damaged or too large, or a token ended at the wrong time."),
    ("audit_log", "The audit log lacked a call, invented one, or showed a secret."),
    ("auto_compaction", "Automatic compaction kept too much or too little."),
    ("budget", "The incident costs more than its budget allows."),
    ("carried_over", "A tool lost data while it copied or converted a member."),
    ("connections", "A member ended a client's connection without a cause."),
    ("durable_acks", "An acknowledged write was lost."),
    ("elections", "The election service named a wrong leader."),
    ("equal_hashes", "Members ended with different data."),
    ("equal_states", "Members had different states after the same entry."),
    ("equal_tellings", "Members told clients different things about the cluster."),
    ("exam", "A part of the member failed its test before the run."),
    ("leases", "A lease ended too early or too late."),
    ("linearizable", "A client got a stale or wrong response."),
    ("liveness", "The cluster did not recover after the faults were over."),
    ("locks", "A lock was given to the wrong client."),
    ("member_health", "A member stopped by itself, or could not start."),
    ("members", "A list of members lacked an acknowledged change."),
    ("operators", "A member gave an operator a wrong response."),
    ("prefix_limits", "A prefix exceeded its limit, or a write was refused without a cause."),
    ("quorum_serves", "A healthy quorum did not serve while a minority was broken."),
    ("raft_safety", "A member broke a rule of Raft."),
    ("revisions", "A revision or a term went back, or was used twice."),
    ("rights", "A user could do too much or too little."),
    ("secrets", "A password or a token was not kept secret."),
    ("tools", "A tool wrote what was not wanted, or reported what was not true."),
    ("turns", "One connection kept a member from serving the others."),
    ("v2", "The v2 API gave a wrong response."),
    ("versions", "The cluster had a wrong version."),
    ("watch", "A watcher missed an event, or got a wrong one."),
    ("whole_txns", "A reader saw only a part of a transaction."),
    ("vacuity", "Too little happened for the run to prove anything."),
    (EXPECT, "The cluster did not do what the scenario expects."),
    (NO_PANIC, "The program panicked."),
    (PROGRESS, "A task kept all others from running."),
];

/// What a violation of this checker means, in one sentence.
pub fn headline(checker: &str) -> &'static str {
    HEADLINES.iter().find(|(name, _)| *name == checker).map_or("A check has failed.", |(_, headline)| headline)
}

/// A violation as a page shows it.
pub(super) struct Finding {
    pub headline: &'static str,
    /// The checker's text, with short calls and with names in place of ids.
    pub words: String,
    /// `None` if the violation has no time.
    pub moment: Option<Moment>,
    /// The indexes of the calls that the checker cites.
    pub calls: Vec<usize>,
    /// The time of a violation that is no call, and its machine if that is known.
    pub place: Option<(SimTime, Option<MachineId>)>,
}

impl Finding {
    pub fn of(violation: &Violation, report: &RunReport, observed: &Observed, names: &ClientNames) -> Self {
        let (mut words, mut calls, mut times) = (violation.what.clone(), Vec::new(), Vec::new());
        for (index, call) in observed.calls.iter().enumerate() {
            if let Some(citation) = call.citation.as_ref().filter(|citation| violation.what.contains(*citation)) {
                let short = format!("“{}” (at {})", names.sentence(call), call.start);
                words = words.replace(citation, &short);
                calls.push(index);
                times.extend([call.start, call.end]);
            }
        }
        let words = observed.with_names(&names.put_into(&words));
        let place = place(violation, report, observed);
        times.extend(place.map(|(at, _)| at));
        if times.is_empty() {
            times.extend(times_in(&violation.what));
        }
        let headline = headline(violation.checker);
        let moment = times.iter().min().zip(times.iter().max()).map(|(&from, &to)| Moment {
            from: micros(from),
            to: micros(to),
            text: headline.trim_end_matches('.').to_owned(),
        });
        let mut words = cut(words.trim_end_matches("; and 0 more"), WORDS_SHOWN);
        if moment.is_none() {
            words += "\nThis was found at the end of the run. The check cannot say when it began.";
        }
        Self { headline, words, moment, calls, place }
    }
}

/// The time and the machine of a violation whose text has no time.
fn place(violation: &Violation, report: &RunReport, observed: &Observed) -> Option<(SimTime, Option<MachineId>)> {
    match violation.checker {
        "raft_safety" => observed.contradiction.map(|(at, machine)| (at, Some(machine))),
        "member_health" => {
            let (at, complaint) = report.story.iter().find(|(_, sentence)| sentence.starts_with("COMPLAINT"))?;
            Some((*at, super::lanes::member_in(complaint, observed)))
        }
        "equal_states" => {
            let entry: u64 = violation.what.split_once("entry ")?.1.split_once(':')?.0.parse().ok()?;
            let reached = observed.members.values().flat_map(|course| &course.applied);
            reached.filter(|(_, applied)| *applied >= entry).map(|(at, _)| (*at, None)).min()
        }
        EXPECT | NO_PANIC | "liveness" | "budget" => Some((healed_at(report), None)),
        _ => None,
    }
}

/// The times in `text`, as [`SimTime`] prints them.
fn times_in(text: &str) -> impl Iterator<Item = SimTime> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.');
    words.flat_map(|word| word.split("..")).filter_map(|word| {
        let (seconds, micros) = word.trim_end_matches('.').strip_suffix('s')?.split_once('.')?;
        // `SimTime::NEVER` has more digits.
        let is_time = micros.len() == 6 && seconds.len() <= 6;
        let (seconds, micros): (u64, u64) = (seconds.parse().ok()?, micros.parse().ok()?);
        is_time.then(|| SimTime::from_nanos(seconds * 1_000_000_000 + micros * 1000))
    })
}
