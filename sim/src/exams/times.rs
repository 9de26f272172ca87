//! The exam `times`: everything that happens after a certain time must happen then, neither sooner nor later.

use std::time::Duration;

use quorate_member::AutoCompaction;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3electionpb::CampaignResponse;
use quorate_proto::v3lockpb::LockResponse;
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::{Value, json};
use tonic::Code;

use super::bench::{Bench, PEER_PORT};
use super::verdict::{Refusal, Verdict, demand, same, took, wait, within};
use super::wire::{Door, Examiner, Http, base64, message};
use crate::world::clock;
use crate::world::dice::Dice;
use crate::world::disk::Death;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The leader looks for leases that have ended twice a second.
const LEASE_LATE_MS_MAX: u128 = 700;

pub async fn sit(mut bench: Bench) -> Verdict {
    let mut dice = bench.world.dice("session");
    let has_checkpoints = dice.percent(50);
    bench.configure(|settings| {
        settings.api.watch_progress_interval = PROGRESS_INTERVAL;
        settings.member.lease_checkpoint_interval = has_checkpoints.then_some(Duration::from_secs(1));
    });
    bench.found().await?;
    let ranked = bench.by_rank().await?;
    let examiner = bench.examiner(*ranked.last().expect("there are founders"));
    let_a_lease_end(&examiner.through(Door::draw(&mut dice)), &mut dice).await?;
    let metrics = bench.examiner(ranked[0]).metrics().await?;
    metrics.is("etcd_debugging_server_lease_expired_total", 1)?;
    metrics.is("etcd_debugging_lease_renewed_total", 1)?;
    wait_for_progress(&examiner).await?;
    wait_in_a_queue(&examiner, &mut dice).await?;
    let (mut idle, began) = (Http::new(examiner.at_port(PEER_PORT).dial().await?), clock::now());
    demand(idle.fill().await.is_err(), "the peer port answers no request")?;
    took("the end of an idle connection of a peer", began, 4900..=5100)?;
    if ranked.len() == 1 {
        Box::pin(restart(&mut bench, &mut dice, has_checkpoints)).await?;
    }
    Ok(())
}

async fn left_of(examiner: &Examiner, id: i64) -> Verdict<(i64, i64)> {
    let lease: pb::LeaseTimeToLiveResponse = examiner.call(Method::LeaseTimeToLive, &json!({"ID": id})).await?;
    Ok((lease.ttl, lease.granted_ttl))
}

async fn let_a_lease_end(examiner: &Examiner, dice: &mut Dice) -> Verdict {
    let asked = *dice.pick(&[-1, 0, 1, 2, 3, 4]);
    let pb::LeaseGrantResponse { id, ttl, .. } = examiner.call(Method::LeaseGrant, &json!({"TTL": asked})).await?;
    // The least time to live is one and a half election timeouts, rounded up.
    same("the granted lease", (id > 0, ttl), (true, asked.max(2)))?;
    examiner.ask(Method::Put, &json!({"key": base64("leased"), "lease": id})).await?;
    let mut watch = examiner.begin(Method::Watch, &json!({"create_request": {"key": base64("leased")}})).await?;
    watch.more().await?;
    wait(1300).await;
    same("the time to live", left_of(examiner, id).await?, (ttl - 2, ttl))?;
    let began = clock::now();
    let renewed: pb::LeaseKeepAliveResponse =
        examiner.begin(Method::LeaseKeepAlive, &json!({"ID": id})).await?.read().await?;
    same("the renewed time to live", renewed.ttl, ttl)?;
    wait(100).await;
    same("the time to live", left_of(examiner, id).await?, (ttl - 1, ttl))?;
    same("the events", watch.read::<pb::WatchResponse>().await?.events.len(), 1)?;
    let ttl_ms = ttl as u128 * 1000;
    took("the end of the lease", began, ttl_ms..=ttl_ms + LEASE_LATE_MS_MAX)?;
    same("the time to live", left_of(examiner, id).await?, (-1, 0))
}

/// A watch that asks for it is told its progress after each interval without an event. Other watches are not.
async fn wait_for_progress(examiner: &Examiner) -> Verdict {
    let create =
        |id, notifies| json!({"create_request": {"key": base64("p"), "watch_id": id, "progress_notify": notifies}});
    let began = clock::now();
    let mut watch = examiner.begin(Method::Watch, &create(5, true)).await?;
    watch.send(message(Method::Watch, &create(6, false))).await?;
    let mut next = async || -> Verdict<_> {
        let answer: pb::WatchResponse = watch.read().await?;
        Ok((answer.watch_id, answer.events.len(), answer.header.unwrap_or_default().revision))
    };
    let (_, _, revision) = next().await?;
    next().await?;
    same("the progress", next().await?, (5, 0, revision))?;
    took("the first progress", began, 1000..=1150)?;
    examiner.ask(Method::Put, &json!({"key": base64("p")})).await?;
    same("the events", next().await?.1 + next().await?.1, 2)?;
    same("the progress", next().await?, (5, 0, revision + 1))?;
    took("the progress after an interval with an event", began, 3000..=3350)
}

/// The number of keys in the queue `q`.
pub async fn queued(examiner: &Examiner) -> Verdict<i64> {
    let range = json!({"key": base64("q/"), "range_end": base64("q0")});
    Ok(examiner.call::<pb::RangeResponse>(Method::Range, &range).await?.count)
}

/// A request to wait in the queue `q` with a new lease.
pub async fn to_wait(examiner: &Examiner, ttl: i64) -> Verdict<Value> {
    let lease: pb::LeaseGrantResponse = examiner.call(Method::LeaseGrant, &json!({"TTL": ttl})).await?;
    Ok(json!({"name": base64("q"), "lease": lease.id}))
}

/// A waiter leaves its queue at its deadline or when its client leaves, and gets its turn as soon as the owner leaves.
async fn wait_in_a_queue(examiner: &Examiner, dice: &mut Dice) -> Verdict {
    // A caller without a lease gets one of a minute.
    let owner: CampaignResponse = examiner.call(Method::Campaign, &json!({"name": base64("q")})).await?;
    let owner = owner.leader.unwrap_or_default();
    same("the lease of a session", left_of(examiner, owner.lease).await?.1, 60)?;
    let method = *dice.pick(&[Method::Lock, Method::Campaign]);
    let (request, limit) = (to_wait(examiner, 60).await?, *dice.pick(&["1S", "1000m", "1000000u"]));
    let (limited, began) =
        (examiner.through(*dice.pick(&[Door::Grpc, Door::Json])).with("grpc-timeout", limit), clock::now());
    limited.refuses(method, &request, Error::ContextDeadlineExceeded).await?;
    took("a call with a deadline", began, 1000..=1050)?;
    wait(150).await;
    same("the keys in the queue after a deadline", queued(examiner).await?, 1)?;
    let waiter = examiner.through(*dice.pick(&[Door::Grpc, Door::WebSocket])).begin(method, &request).await?;
    wait(150).await;
    same("the keys in the queue", queued(examiner).await?, 2)?;
    drop(waiter);
    wait(150).await;
    same("the keys in the queue after a cancellation", queued(examiner).await?, 1)?;

    let mut doomed = examiner.begin(Method::Lock, &request).await?;
    wait(150).await;
    let mut next = examiner.begin(Method::Lock, &to_wait(examiner, 60).await?).await?;
    examiner.ask(Method::LeaseRevoke, &json!({"ID": request["lease"]})).await?;
    same("the answer to a waiter", within(Duration::from_millis(200), next.next()).await, None)?;
    let began = clock::now();
    examiner.ask(Method::Unlock, &json!({"key": base64(&owner.key)})).await?;
    next.read::<LockResponse>().await?;
    took("the next turn", began, 0..=150)?;
    same(
        "the answer to a waiter without a lease",
        doomed.next().await,
        Err(Refusal(Code::Unknown, "mutex: session is expired".to_owned())),
    )?;

    let began = clock::now();
    let mut watch = limited.begin(Method::Watch, &json!({"create_request": {"key": base64("x")}})).await?;
    watch.more().await?;
    same("the end of a watch", watch.next().await, Err(Error::ContextDeadlineExceeded.into()))?;
    took("a watch with a deadline", began, 1000..=1050)
}

/// After a restart a lease has its whole time again, unless checkpoints have kept what was left. The new process
/// compacts by itself.
async fn restart(bench: &mut Bench, dice: &mut Dice, has_checkpoints: bool) -> Verdict {
    bench.examiner(0).ask(Method::LeaseGrant, &json!({"ID": 9, "TTL": 100})).await?;
    wait(6000).await;
    let kept = dice.between(1, 3) as i64;
    bench.configure(|settings| {
        settings.member.auto_compaction = Some(AutoCompaction::Revision { kept, interval: Duration::from_secs(2) })
    });
    match dice.percent(50) {
        true => bench.stop(0).await?,
        false => bench.end(0, Death::PowerFailure),
    }
    let began = clock::now();
    bench.start(0).await?;
    // A member without peers does not wait for an election.
    took("the start", began, 0..=900)?;
    let examiner = bench.examiner(0);
    let (left, _) = left_of(&examiner, 9).await?;
    demand(if has_checkpoints { 93..=96 } else { 100..=101 }.contains(&left), &format!("a lease has {left} s left"))?;
    for (after_ms, is_compacted) in [(0, false), (2300, true)] {
        wait(after_ms).await;
        let hash: pb::HashKvResponse = examiner.call(Method::HashKv, &json!({})).await?;
        same(
            "the compacted revision",
            hash.compact_revision,
            if is_compacted { hash.hash_revision - kept } else { -1 },
        )?;
    }
    Ok(())
}
