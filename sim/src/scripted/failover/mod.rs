//! The scripted test `failover`: one trouble strikes a steady cluster with default flags, and three checks judge what
//! follows.
//!
//! - [`OUTAGE`] bounds the longest wait of a write, a read and a renewal at each member that the trouble has spared.
//! - [`ELECTIONS`] counts the terms: none for a hiccup, one for a lost leader, whose successor must log the reason.
//! - [`APPLIED_ONCE`] demands that each write at those members succeeds, and takes effect once.

mod troubles;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use quorate_http_server::Method;
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_oracle::checkers::{SCRIPTED, Violation};
use quorate_sim_world::rng::Rng;
use quorate_sim_world::{World, clock};
use serde_json::json;

use self::troubles::{Scene, Trouble};
use super::Log;
use super::verdict::{Verdict, demand, same, wait};
use super::wire::{base64, decoded, message};
use crate::cluster::{Depth, Limits, client_runtime, settings};
use crate::faults::Stage;
use crate::log::LogCollector;
use crate::preset::{self, Script, Setup};

/// The name of the check of the time without service.
pub const OUTAGE: &str = "outage";
/// The name of the check of the number of elections.
pub const ELECTIONS: &str = "needless_elections";
/// The name of the check of writes.
pub const APPLIED_ONCE: &str = "applied_once";

/// Long enough for the first election, and for members to learn that their cluster is steady.
const STEADY_MS: u64 = 9000;

/// What a trouble has cost.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The trouble, in words.
    pub trouble: &'static str,
    /// The longest time that a client of a spared member went without success.
    pub outage: Duration,
    /// The terms that were begun.
    pub elections: u64,
    /// The checks that have failed.
    pub violations: Vec<Violation>,
}

/// The trouble of the world's seed as a preset, which passes its outcome to `take`. The bounds are those of the
/// fast failover, even if it is off.
pub(crate) fn preset(world: &Arc<World>, fast_failover: bool, take: impl Fn(&Outcome) + 'static) -> (Setup, Script) {
    let (setup, trouble, rng) = draw(world, fast_failover);
    let script = async move |stage: Arc<Stage>, log: LogCollector| match play(&stage, &|| log.lines(), trouble, rng)
        .await
        .inspect(take)
    {
        Ok(outcome) => outcome.violations,
        Err(what) => vec![Violation { checker: SCRIPTED, what }],
    };
    (setup, Box::new(|stage, log| Box::pin(script(stage, log))))
}

fn draw(world: &Arc<World>, fast_failover: bool) -> (Setup, &'static Trouble, Rng) {
    let mut rng = world.rng("failover");
    let trouble: &Trouble = rng.pick(troubles::ALL);
    let mut settings = MemberConfig { fast_failover, wal_segment_bytes: 1 << 20, ..settings::defaults() };
    (trouble.prepare)(world, &mut settings);
    let limits = Limits { depth: Depth::Full, reactors: 2, busy_percent: 0, has_tls: false, settings };
    (Setup { has_other_writers: true, ..Setup::new(*rng.pick(&[3, 3, 5]), limits) }, trouble, rng)
}

async fn play(stage: &Stage, log: Log<'_>, trouble: &Trouble, mut rng: Rng) -> Result<Outcome, String> {
    let (world, cluster) = (&stage.world, Arc::clone(&stage.cluster));
    let election_ms = cluster.settings(&cluster.machines[0], &[]).election_ms;
    wait(STEADY_MS + rng.below(100)).await;
    let leader = cluster.leader().ok_or("the cluster has no leader")?;
    let mut followers: Vec<_> = cluster.machines.iter().map(|of| of.machine).filter(|of| *of != leader).collect();
    let follower = followers.swap_remove(rng.below(followers.len() as u64) as usize);
    let rt = client_runtime(world, preset::CLIENT);
    let scene = Scene { world: Arc::clone(world), cluster, rt, leader, follower, counts_from: Cell::default() };
    scene.tester(leader).ask(Method::LeaseGrant, &json!({"ID": 1, "TTL": 600})).await?;
    let (term, is_over) = (scene.term(), Cell::new(false));
    let spared =
        (trouble.spares)(leader, follower).into_iter().chain(followers).filter(|_| trouble.outage_ms.is_some());
    // An etcd would refuse none of these calls: it believes in a dead leader for an election timeout.
    let wants_leader = trouble.name == troubles::LOST_LEADER.name;
    let clients = join_all(spared.map(|machine| clients(&scene, machine, wants_leader, &is_over)));
    let strike = async {
        wait(200).await;
        world.tell(format!("the trouble: {}", trouble.name));
        let struck = (trouble.strike)(&scene, &mut rng).await;
        wait(500).await;
        is_over.set(true);
        struck
    };
    let (served, struck) = quorate_runtime::join!(clients, strike);
    let outage = served.iter().map(|(outage, _)| *outage).max().unwrap_or_default();
    let elections = scene.term() - term;
    let is_explained =
        |reason: &str| log().iter().any(|line| line.contains("won an election") && line.contains(reason));
    // Two of four survivors may notice a silence within one round trip, and get two votes each. Then Raft's timer decides.
    let is_split = scene.cluster.machines.len() == 5
        && trouble.election == troubles::SILENT_LEADER.election
        && elections == 2
        && !is_explained(&format!(" term={} ", term + 1));
    let timer_ms = if is_split { 2 * u128::from(election_ms) } else { 0 };
    let in_time = (trouble.outage_ms.as_ref())
        .is_none_or(|bounds| (*bounds.start()..=bounds.end() + timer_ms).contains(&outage.as_millis()));
    let checks = [
        (OUTAGE, demand(in_time, &format!("a client waited {outage:?}, not {:?} ms", trouble.outage_ms))),
        (OUTAGE, struck),
        (
            ELECTIONS,
            same("the number of elections", elections - u64::from(is_split), u64::from(trouble.election.is_some())),
        ),
        (ELECTIONS, demand(trouble.election.is_none_or(is_explained), "the winner has not logged the right reason")),
        (APPLIED_ONCE, served.into_iter().try_for_each(|(_, verdict)| verdict)),
    ];
    let violation = |(checker, verdict): (_, Verdict)| {
        Some(Violation { checker, what: format!("after the trouble \"{}\", {}", trouble.name, verdict.err()?) })
    };
    Ok(Outcome {
        trouble: trouble.name,
        outage,
        elections,
        violations: checks.into_iter().filter_map(violation).collect(),
    })
}

/// Writes, reads and renews at one member until the trouble is over. Returns the longest wait, and the verdict on the
/// responses.
async fn clients(scene: &Scene, machine: u64, wants_leader: bool, is_over: &Cell<bool>) -> (Duration, Verdict) {
    let tester = scene.tester(machine);
    let tester = if wants_leader { tester.with("hasleader", "true") } else { tester };
    let key = json!({"key": base64(format!("of m{machine}"))});
    let (longest, puts) = (Cell::new(Duration::ZERO), Cell::new(0));
    let repeat = async |pause_ms, call: &dyn Fn() -> LocalBoxFuture<'static, Verdict>| {
        let mut verdict = Ok(());
        while !is_over.get() {
            let began = clock::now();
            while let Err(error) = call().await {
                demand(clock::now().since(began) < Duration::from_secs(60), &error)?;
                verdict = Err(error);
                wait(pause_ms).await;
            }
            if began >= scene.counts_from.get() {
                longest.set(longest.get().max(clock::now().since(began)));
            }
            wait(pause_ms).await;
        }
        verdict
    };
    let caller = |method, request: &serde_json::Value| {
        let (tester, request) = (tester.clone(), message(method, request));
        move || -> LocalBoxFuture<'static, Verdict> {
            let (tester, request) = (tester.clone(), request.clone());
            Box::pin(async move { Ok(tester.begin_with(method, request).await?.more().await.map(drop)?) })
        }
    };
    let (put, get, renew) =
        (caller(Method::Put, &key), caller(Method::Range, &key), caller(Method::LeaseKeepAlive, &json!({"ID": 1})));
    let counted_put = || {
        puts.set(puts.get() + 1);
        put()
    };
    let (wrote, read, renewed) =
        quorate_runtime::join!(repeat(20, &counted_put), repeat(150, &get), repeat(150, &renew));
    let version = async {
        let found: pb::RangeResponse = tester.call(Method::Range, &key).await?;
        let row: KeyValue = decoded(found.kvs.first().cloned().unwrap_or_default())?;
        same("the version of a key", row.version, puts.get())
    };
    (longest.get(), wrote.and(read).and(renewed).and(version.await))
}
