//! Exams: one script questions a cluster that nothing else disturbs, and knows each response in advance.
//!
//! Among faults and other clients many outcomes are possible, so checkers must accept them all. Here there is only one:
//! the exact refusal, the exact time. An exam is a preset of the run: afterwards its cluster heals, and meets all checkers.
//!
//! An exam is for what neither a scenario can say, nor `interop` can compare with etcd.

mod any_request;
mod bench;
mod corruption;
mod crowds;
mod damage;
pub mod failover;
mod full_disk;
mod healing;
mod limits;
mod outage;
mod proofs;
pub(crate) mod verdict;
pub(crate) mod volumes;
mod warnings;
mod wire;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

use self::bench::Bench;
use self::verdict::{Log, Verdict};
use crate::checkers::{EXAM, Violation};
use crate::faults::Stage;
use crate::log::LogCollector;
use crate::preset::{Script, Setup};
use crate::world::World;

/// The script of an exam. It leaves a cluster that can heal. The error says which response was wrong.
type OnBench = for<'a> fn(Bench, Log<'a>) -> LocalBoxFuture<'a, Verdict>;

/// How an exam is played.
pub enum Exam {
    /// See [`failover`].
    Failover,
    /// The percentage of seeds that have three initial members and not one, and the script that starts them.
    OnBench(u64, OnBench),
}

/// Every exam, with its name.
pub static ALL: &[(&str, Exam)] = &[
    ("any_request", Exam::OnBench(20, |bench, _| Box::pin(any_request::sit(bench)))),
    ("limits", Exam::OnBench(25, |bench, _| Box::pin(limits::sit(bench)))),
    ("outage", Exam::OnBench(100, |bench, _| Box::pin(outage::sit(bench)))),
    ("failover", Exam::Failover),
    ("corruption", Exam::OnBench(100, |bench, _| Box::pin(corruption::sit(bench)))),
    ("damage", Exam::OnBench(0, |bench, log| Box::pin(damage::sit(bench, log)))),
    ("healing", Exam::OnBench(100, |bench, log| Box::pin(healing::sit(bench, log)))),
    ("crowds", Exam::OnBench(0, |bench, _| Box::pin(crowds::sit(bench)))),
    ("full_disk", Exam::OnBench(100, |bench, _| Box::pin(full_disk::sit(bench)))),
];

/// The exam of a seed. Seeds take the exams in turn, so that a few seeds are enough for all of them.
pub fn of_seed(seed: u64) -> &'static (&'static str, Exam) {
    &ALL[(seed % ALL.len() as u64) as usize]
}

/// The exam of the world's seed.
pub(crate) fn preset(world: &Arc<World>) -> (Setup, Script) {
    let (name, exam) = of_seed(world.seed);
    let Exam::OnBench(percent, sit) = exam else {
        let (setup, play) = failover::preset(world, true, |_| {});
        let script = async move |stage, log: LogCollector| {
            let found = play(stage, log.clone()).await;
            if found.is_empty() { judge(name, Ok(()), &log) } else { found }
        };
        return (setup, Box::new(move |stage, log| Box::pin(script(stage, log))));
    };
    let script = async move |stage: Arc<Stage>, log: LogCollector| {
        let verdict = sit(Bench::on(&stage), &|| log.lines()).await;
        stage.cluster.supervise_all();
        judge(name, verdict, &log)
    };
    let members = if world.rng("founders").percent(*percent) { 3 } else { 1 };
    (bench::setup(members), Box::new(move |stage, log| Box::pin(async move { script(stage, log).await })))
}

/// Reports the wrong response of an exam, or else its wrong warnings.
fn judge(name: &str, verdict: Verdict, log: &LogCollector) -> Vec<Violation> {
    // Requests that are drawn at random may cause any warning.
    let check_warnings = |()| if name == "any_request" { Ok(()) } else { warnings::check(name, &log.lines()) };
    let failure = verdict.and_then(check_warnings).err();
    Vec::from_iter(failure.map(|what| Violation { checker: EXAM, what: format!("in the exam {name}, {what}") }))
}
