//! Compares the answers of `explain` and `import` with the truth. It reads the JSON that a user's script would read.

use std::collections::BTreeSet;

use quorate_explain::{ClusterLogs, Micros, Reader, SECOND};
use quorate_sim::scenario::budget::Impact;
use quorate_sim_world::rng::Rng;
use serde_json::Value;

use super::draw::{FAULTS, Fault, SKEW, Whose};
use super::record::{Record, Struck};

/// Harm can begin this long before its fault, by the error of an estimate, and this long after its end.
const BEFORE: Micros = 5 * SECOND;
const AFTER: Micros = 15 * SECOND;

/// In so many percent of the incidents, the log of one member is not given.
const LOG_MISSING_PERCENT: u64 = 8;

/// How an answer compares with the truth.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// Its main cause is the fault that did the most harm, or there was no fault and it names none.
    Right,
    /// It names no cause, or only a symptom.
    Open,
    /// Its main cause, or that of any time of harm, did not happen.
    Wrong(String),
}

/// Explains the logs of `record`.
pub fn explain(record: &Record, seed: u64) -> Result<ClusterLogs, String> {
    let (mut reader, mut rng) = (Reader::default(), Rng::new(seed, "missing log"));
    let missing = rng.percent(LOG_MISSING_PERCENT).then(|| rng.below(record.logs.len().max(1) as u64));
    for (_, (name, text)) in (0..).zip(&record.logs).filter(|(number, _)| Some(*number) != missing) {
        reader.read(&format!("{name}.log"), &mut text.as_bytes());
    }
    reader.explain(None).map_err(|error| error.to_string())
}

fn fault(struck: &Struck) -> &'static Fault {
    FAULTS.iter().find(|fault| fault.name == struck.name).expect("only these are drawn")
}

/// True if `cause` names the members of `struck`, and one of `kinds`.
fn fits(record: &Record, cause: &Value, struck: &Struck, kinds: &[&str]) -> bool {
    // Two members with one name have their ids after a slash.
    let names = cause["members"].as_array().into_iter().flatten().filter_map(|name| name.as_str()?.split('/').next());
    let guilty = Vec::from_iter(names.map(|name| struck.culprits.iter().any(|culprit| culprit == name)));
    kinds.iter().any(|kind| cause["kind"] == *kind)
        && match fault(struck).whose {
            Whose::Culprits => !guilty.is_empty() && !guilty.contains(&false),
            // Either side of a partition names it.
            Whose::Links => {
                guilty.contains(&true)
                    || (struck.culprits.len() > 1 && guilty.len() + struck.culprits.len() == record.logs.len())
            }
            Whose::Any => true,
        }
}

/// True if `cause` is a symptom that the faults `near` can have had. It names no reason, but it still claims something.
fn is_true_symptom(record: &Record, cause: &Value, near: &[&Struck]) -> bool {
    let near = Vec::from_iter(near.iter().filter(|struck| struck.name != SKEW.name));
    let is_everywhere = near.iter().any(|struck| fault(struck).whose == Whose::Any);
    let culprits = BTreeSet::from_iter(near.iter().flat_map(|struck| &struck.culprits));
    match cause["kind"].as_str() {
        Some("unknown") => true,
        Some("overload") => !near.is_empty(),
        Some(kind @ "member-unreachable") => near.iter().any(|struck| fits(record, cause, struck, &[kind])),
        Some("lost-majority") => is_everywhere || 2 * culprits.len() >= record.logs.len(),
        _ => false,
    }
}

/// How long clients waited because of `struck`: from its beginning until the next fault.
fn harm(record: &Record, struck: &Struck) -> Micros {
    let next = record.faults.iter().map(|other| other.from).find(|from| *from > struck.from).unwrap_or(Micros::MAX);
    let stalls = record.stalls.iter().filter(|_| struck.name != SKEW.name);
    stalls.map(|(from, until)| (next.min(*until) - struck.from.max(*from)).max(0)).sum()
}

/// Marks the answer of `explain`.
pub fn mark(record: &Record, logs: &ClusterLogs) -> Mark {
    let response: Value = serde_json::from_str(&logs.json()).expect("explain writes JSON");
    let time = |value: &Value| Some(value.as_str()?.parse::<jiff::Timestamp>().ok()?.as_microsecond());
    let is_true = |cause: &Value, (from, until): (Option<Micros>, Option<Micros>)| {
        let is_near = |struck: &&Struck| {
            until.is_none_or(|until| struck.from - BEFORE <= until)
                && struck.until.zip(from).is_none_or(|(end, from)| from <= end + AFTER)
        };
        let is_named =
            |it: &Struck| fits(record, cause, it, fault(it).right) || fits(record, cause, it, fault(it).partly);
        let near = Vec::from_iter(record.faults.iter().filter(is_near));
        cause.is_null() || is_true_symptom(record, cause, &near) || near.into_iter().any(is_named)
    };
    let shown = |cause: &Value| format!("{} of {}", cause["kind"], cause["members"]);
    let main = &response["cause"];
    if !is_true(main, (None, None)) {
        return Mark::Wrong(format!("the cause is given as {}", shown(main)));
    }
    // If the logs are moved to a wrong clock, their times cannot be compared.
    let has_skew = record.faults.iter().any(|struck| struck.name == SKEW.name);
    for harm in response["harm"].as_array().into_iter().flatten() {
        let times = if has_skew { (None, None) } else { (time(&harm["from"]), time(&harm["until"])) };
        if !is_true(&harm["cause"], times) {
            return Mark::Wrong(format!("the harm from {} is blamed on {}", harm["from"], shown(&harm["cause"])));
        }
    }
    let worst = record.faults.iter().map(|struck| harm(record, struck)).max().unwrap_or(0);
    // The output leads with a fault that goes on.
    let counts = |struck: &&Struck| {
        (struck.until.is_none() && struck.name != SKEW.name) || 2 * harm(record, struck) + 2 * SECOND >= worst
    };
    let named = Vec::from_iter(record.faults.iter().filter(|struck| fits(record, main, struck, fault(struck).right)));
    let is_only_skew = |struck: &&Struck| struck.name == SKEW.name && record.faults.len() > 1;
    match named.iter().copied().find(counts) {
        Some(struck) if !is_only_skew(&struck) => Mark::Right,
        None if !named.is_empty() && main["is_symptom"] == false => {
            Mark::Wrong(format!("the cause is given as {}, which did little of the harm", shown(main)))
        }
        None if main.is_null() && record.faults.is_empty() => Mark::Right,
        _ => Mark::Open,
    }
}

fn stalled(record: &Record) -> Micros {
    record.stalls.iter().map(|(from, until)| until - from).sum()
}

/// True if clients that know all members have noticed the incident.
pub fn has_harm(record: &Record) -> bool {
    record.elections > 0 || stalled(record) >= SECOND
}

/// True if a replay has cost what the incident has: the elections within a factor of two, and so the stalls, give or take
/// an election timeout.
pub fn is_reproduced(record: &Record, replay: &Impact, election_timeout: Micros) -> bool {
    let (truth, played) = (stalled(record), replay.stalled().as_micros() as Micros);
    (record.elections.div_ceil(2)..=2 * record.elections).contains(&replay.elections)
        && truth.max(played) <= 2 * truth.min(played) + election_timeout
}
