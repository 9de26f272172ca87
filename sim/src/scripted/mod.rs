//! Scripted tests: one script questions a cluster that nothing else disturbs, and knows each response in advance.
//!
//! Among faults and other clients many outcomes are possible, so checkers must accept them all. Here there is only one:
//! the exact refusal, the exact time. A scripted test is a preset of the run: afterwards its cluster heals, and meets all
//! checkers.
//!
//! A scripted test is for what neither a scenario can say, nor `interop` can compare with etcd.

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
pub mod verdict;
pub(crate) mod volumes;
mod warnings;
mod wire;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use quorate_sim_oracle::checkers::{SCRIPTED, Violation};
use quorate_sim_world::World;

use self::bench::Bench;
use self::verdict::{Log, Verdict};
use crate::faults::Stage;
use crate::log::LogCollector;
use crate::preset::{Script, Setup};

/// The script of a scripted test. It leaves a cluster that can heal. The error says which response was wrong.
type OnBench = for<'a> fn(Bench, Log<'a>) -> LocalBoxFuture<'a, Verdict>;

/// How a scripted test is played.
pub enum ScriptedTest {
    /// See [`failover`].
    Failover,
    /// The percentage of seeds that have three initial members and not one, and the script that starts them.
    OnBench(u64, OnBench),
}

/// Every scripted test, with its name.
pub static ALL: &[(&str, ScriptedTest)] = &[
    ("any_request", ScriptedTest::OnBench(20, |bench, _| Box::pin(any_request::run(bench)))),
    ("limits", ScriptedTest::OnBench(25, |bench, _| Box::pin(limits::run(bench)))),
    ("outage", ScriptedTest::OnBench(100, |bench, _| Box::pin(outage::run(bench)))),
    ("failover", ScriptedTest::Failover),
    ("corruption", ScriptedTest::OnBench(100, |bench, _| Box::pin(corruption::run(bench)))),
    ("damage", ScriptedTest::OnBench(0, |bench, log| Box::pin(damage::run(bench, log)))),
    ("healing", ScriptedTest::OnBench(100, |bench, log| Box::pin(healing::run(bench, log)))),
    ("crowds", ScriptedTest::OnBench(0, |bench, _| Box::pin(crowds::run(bench)))),
    ("full_disk", ScriptedTest::OnBench(100, |bench, _| Box::pin(full_disk::run(bench)))),
];

/// The scripted test of a seed. Seeds take the scripted tests in turn, so that a few seeds are enough for all of them.
pub fn of_seed(seed: u64) -> &'static (&'static str, ScriptedTest) {
    &ALL[(seed % ALL.len() as u64) as usize]
}

/// The scripted test of the world's seed.
pub(crate) fn preset(world: &Arc<World>) -> (Setup, Script) {
    let (name, test) = of_seed(world.seed);
    let ScriptedTest::OnBench(percent, run) = test else {
        let (setup, play) = failover::preset(world, true, |_| {});
        let script = async move |stage, log: LogCollector| {
            let found = play(stage, log.clone()).await;
            if found.is_empty() { judge(name, Ok(()), &log) } else { found }
        };
        return (setup, Box::new(move |stage, log| Box::pin(script(stage, log))));
    };
    let script = async move |stage: Arc<Stage>, log: LogCollector| {
        let verdict = run(Bench::on(&stage), &|| log.lines()).await;
        stage.cluster.supervise_all();
        judge(name, verdict, &log)
    };
    let members = if world.rng("founders").percent(*percent) { 3 } else { 1 };
    (bench::setup(members), Box::new(move |stage, log| Box::pin(async move { script(stage, log).await })))
}

/// Reports the wrong response of a scripted test, or else its wrong warnings.
fn judge(name: &str, verdict: Verdict, log: &LogCollector) -> Vec<Violation> {
    // Requests that are drawn at random may cause any warning.
    let check_warnings = |()| if name == "any_request" { Ok(()) } else { warnings::check(name, &log.lines()) };
    let failure = verdict.and_then(check_warnings).err();
    Vec::from_iter(
        failure.map(|what| Violation { checker: SCRIPTED, what: format!("in the scripted test {name}, {what}") }),
    )
}
