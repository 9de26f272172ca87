//! Exams: one client questions a cluster that nothing else disturbs, and compares each answer at once with a model.
//!
//! Among faults and other clients many outcomes are possible, so checkers must accept them all. Here there is only one:
//! the exact refusal, the exact count in a metric, the exact time. Each seed chooses one exam, and its requests.
//!
//! An exam that injects faults is played as a preset of the run: afterwards its cluster heals, and meets all checkers.

mod any_request;
mod bench;
mod corruption;
mod crowds;
mod damage;
pub mod failover;
mod full_disk;
mod growth;
mod limits;
mod logs;
mod members;
mod mending;
mod outage;
mod pages;
mod peers;
mod proofs;
mod protocols;
mod times;
mod top;
mod v2;
mod v3;
pub(crate) mod verdict;
pub(crate) mod volumes;
mod warnings;
mod wire;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

use self::bench::Bench;
use self::verdict::Verdict;
use crate::checkers::{EXAM, Violation};
use crate::faults::Stage;
use crate::log::LogCollector;
use crate::preset::{Script, Setup};
use crate::world::World;

/// Returns the lines that members have logged so far.
pub type Log<'a> = &'a dyn Fn() -> Vec<String>;

/// Plays an exam in a world without machines. The error says which answer was wrong.
pub type Exam = for<'a> fn(&'a Arc<World>, Log<'a>) -> LocalBoxFuture<'a, Result<(), String>>;

/// Every exam, with its name.
pub static ALL: &[(&str, Exam)] = &[
    ("rights", |world, log| Box::pin(alone(world, log, "rights"))),
    ("v2_keys", |world, log| Box::pin(alone(world, log, "v2_keys"))),
    ("keys", |world, log| Box::pin(alone(world, log, "keys"))),
    ("v2_users", |world, _| Box::pin(v2::users::sit(world))),
    ("pages", |world, _| Box::pin(pages::sit(world))),
    ("members", |world, log| Box::pin(alone(world, log, "members"))),
    ("times", |world, log| Box::pin(alone(world, log, "times"))),
    ("accounts", |world, log| Box::pin(alone(world, log, "accounts"))),
    ("protocols", |world, _| Box::pin(protocols::sit(world))),
    ("limits", |world, log| Box::pin(alone(world, log, "limits"))),
    ("outage", |world, log| Box::pin(alone(world, log, "outage"))),
    ("failover", |world, log| Box::pin(failover::sit(world, log))),
    ("corruption", |world, log| Box::pin(alone(world, log, "corruption"))),
    ("logs", |world, log| Box::pin(alone(world, log, "logs"))),
    ("top", |world, _| Box::pin(top::sit(world))),
    ("growth", |world, log| Box::pin(alone(world, log, "growth"))),
    ("damage", |world, log| Box::pin(alone(world, log, "damage"))),
    ("peers", |world, log| Box::pin(alone(world, log, "peers"))),
    ("mending", |world, log| Box::pin(alone(world, log, "mending"))),
    ("crowds", |world, log| Box::pin(alone(world, log, "crowds"))),
    ("full_disk", |world, log| Box::pin(alone(world, log, "full_disk"))),
];

type OnBench = for<'a> fn(Bench, Log<'a>) -> LocalBoxFuture<'a, Verdict>;

/// The exams that inject faults, beside `failover`, each with the percentage of seeds that have three founders and not one.
/// They leave a cluster that can heal.
static WITH_FAULTS: &[(&str, u64, OnBench)] = &[
    ("outage", 100, |bench, _| Box::pin(outage::sit(bench))),
    ("corruption", 100, |bench, _| Box::pin(corruption::sit(bench))),
    ("growth", 100, |bench, log| Box::pin(growth::sit(bench, log))),
    ("damage", 0, |bench, log| Box::pin(damage::sit(bench, log))),
    ("peers", 100, |bench, log| Box::pin(peers::sit(bench, log))),
    ("mending", 100, |bench, log| Box::pin(mending::sit(bench, log))),
    ("full_disk", 100, |bench, _| Box::pin(full_disk::sit(bench))),
    ("members", 100, |bench, log| Box::pin(members::sit(bench, log))),
    ("logs", 0, |bench, log| Box::pin(logs::sit(bench, log))),
    ("crowds", 0, |bench, _| Box::pin(crowds::sit(bench))),
    ("keys", 20, |bench, _| Box::pin(v3::sit(bench, v3::Topic::Keys))),
    ("rights", 20, |bench, _| Box::pin(v3::sit(bench, v3::Topic::Rights))),
    ("accounts", 20, |bench, _| Box::pin(v3::sit(bench, v3::Topic::Accounts))),
    ("v2_keys", 20, |bench, _| Box::pin(v2::keys::sit(bench))),
    ("times", 25, |bench, _| Box::pin(times::sit(bench))),
    ("limits", 25, |bench, _| Box::pin(limits::sit(bench))),
];

/// The number of founders of an exam that injects faults, and its script.
fn with_faults(world: &World, name: &str) -> Option<(usize, OnBench)> {
    let (_, percent, sit) = WITH_FAULTS.iter().find(|(known, ..)| *known == name)?;
    Some((if world.dice("founders").percent(*percent) { 3 } else { 1 }, *sit))
}

async fn alone(world: &Arc<World>, log: Log<'_>, name: &str) -> Verdict {
    let (founders, sit) = with_faults(world, name).expect("it is in the list");
    sit(Bench::new(world, founders), log).await
}

/// The exam `name` as a preset. `None` if it injects no faults.
pub(crate) fn preset(world: &Arc<World>, name: &'static str) -> Option<(Setup, Script)> {
    if name == "failover" {
        let (setup, play) = failover::preset(world, true, |_| {});
        let script = async move |stage, log: LogCollector| {
            let found = play(stage, log.clone()).await;
            if found.is_empty() { judge(name, Ok(()), &log) } else { found }
        };
        return Some((setup, Box::new(move |stage, log| Box::pin(script(stage, log)))));
    }
    let (founders, sit) = with_faults(world, name)?;
    let script = async move |stage: Arc<Stage>, log: LogCollector| {
        let bench = Bench::on(&stage);
        let examiners = Vec::from_iter(bench.founders().map(|host| bench.examiner(host)));
        let verdict = sit(bench, &|| log.lines()).await;
        stage.cluster.supervise_all();
        let mut found = judge(name, verdict, &log);
        // These requests cause any warning, so they come after the log is judged.
        if found.is_empty() && ["keys", "v2_keys"].contains(&name) {
            let failure = Box::pin(any_request::sit(&stage, &examiners)).await.err();
            found.extend(
                failure.map(|what| Violation { checker: EXAM, what: format!("after the exam {name}, {what}") }),
            );
        }
        found
    };
    Some((bench::setup(founders), Box::new(move |stage, log| Box::pin(async move { script(stage, log).await }))))
}

/// Reports the wrong answer of an exam, or else its wrong warnings.
pub(crate) fn judge(name: &str, verdict: Verdict, log: &LogCollector) -> Vec<Violation> {
    let failure = verdict.and_then(|()| warnings::check(name, &log.lines())).err();
    Vec::from_iter(failure.map(|what| Violation { checker: EXAM, what: format!("in the exam {name}, {what}") }))
}

/// The exam of a seed. Seeds take the exams in turn, so that a few seeds are enough for all of them.
pub fn of_seed(seed: u64) -> (&'static str, Exam) {
    assert_eq!(ALL.len() as u64, bench::EXAMS);
    ALL[(seed % bench::EXAMS) as usize]
}
