//! The workload `import`: a prefix is exported, and imported over its own later state or under another prefix. That one may
//! have a rate limit, or a quota that is too small.

use std::io::Cursor;

use futures_util::future::join;
use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_sim_oracle::history::lease::LeaseRequest;
use quorate_sim_oracle::history::tools::{Claim, Order};
use quorate_sim_world::rng::Rng;
use quorate_undelete::{
    Comparison, ExportFile, ExportHead, Import, Imported, Obstacle, Past, Server as _, UndeleteError, export,
};

use super::{Played, Round, TTLS, keys_of, play_rounds, rules_of};
use crate::scripted::verdict::{demand, same};
use crate::workloads::{SimClient, Workload};

/// The place of a prefix with a quota.
const TENANT: usize = 2;
/// No import can raise the revision by so much.
const TOO_FAR: i64 = 1 << 40;

/// Exports and imports.
pub struct Imports;

impl Workload for Imports {
    const NEEDS_ROOT: bool = true;

    fn draw(_: &mut Rng) -> Self {
        Self
    }

    async fn run(&self, client: &mut SimClient) {
        client.lend(|client| Box::pin(play_rounds(client, |round| Box::pin(play(round))))).await;
    }
}

async fn play(round: &Round<'_>) -> Played {
    let cluster = &round.stage.cluster;
    let has_limits = cluster.settings(&cluster.machines[0], &[]).prefix_rules.is_some() && round.names <= 12;
    let place = round.pick(if has_limits { &[0, TENANT, TENANT, 3] } else { &[0, 0, 1, 1] });
    let (order, leases) = round.fill(if place == TENANT { 4000 } else { 100 }).await?;
    let (prefix, overwrites, takes_leased) = (round.prefix(place), round.percent(80), round.percent(60));
    let mut spoiled = round.draw(&prefix, round.pick(&[0, 50, 50]), &leases[..1], 20);
    spoiled.iter_mut().filter(|_| round.percent(30)).for_each(|(_, content)| *content = None);
    round.edit(&spoiled).await;
    let ended_lease = round.end_lease(leases[1]).await;

    let head = ExportHead { prefix: order.source.clone(), revision: order.revision, cluster_id: 0 };
    let (bytes, ended_lease) = match Box::pin(round.archived(order.revision, false)).await {
        // The archive still knows the lease.
        Some(past) => (saved(round, &past, &head).await?, None),
        None => (round.repeat(async || saved(round, &round.live, &head).await).await?, ended_lease),
    };
    let mut file = ExportFile::open(Cursor::new(bytes), "the export")?;
    // The file may be from a cluster with a higher revision.
    let ahead = round.pick(&[0, 0, 0, 0, 0, 0, 0, 10, 20, TOO_FAR]);
    file.head.revision = round.revision().await? + ahead;
    let raised_to = file.head.revision;
    let order = Order { prefix, ended_lease, overwrites, removes: overwrites, takes_leased, raised_to, ..order };
    let importing = round.repeat(async || import(round, &file, order.clone(), leases).await);
    // The checker `prefix_limits` could not explain why a full quota refuses the rival.
    if place == TENANT { importing.await } else { join(importing, Box::pin(round.rival(&order.prefix))).await.0 }
}

async fn saved(round: &Round<'_>, past: &impl Past, head: &ExportHead) -> Played<Vec<u8>> {
    let mut bytes = Vec::new();
    Box::pin(export(round.live.0.rt(), past, &keys_of(&head.prefix), head, &mut bytes, &())).await?;
    Ok(bytes)
}

async fn import(round: &Round<'_>, file: &ExportFile, mut order: Order, leases: [i64; 2]) -> Played {
    let (keys, rules) = (keys_of(&order.prefix), rules_of(&order));
    let counts = |found: &Comparison| vec![found.missing.count, found.different.count, found.extra.count];
    let import = Import::new(file, &round.live, &keys, rules, &()).await?;
    order.seen = import.revision;
    let plan = Box::pin(import.plan(&|_, _| {})).await?;
    round.claim(Claim::Compared(order.clone(), order.seen..=round.revision().await?, counts(&plan)));
    let is_too_far = order.raised_to - order.seen > TOO_FAR / 2;
    match plan.obstacle(rules) {
        None if !is_too_far => {}
        Some(Obstacle::OtherValues) if !rules.overwrites => return Ok(()),
        Some(Obstacle::Held) if rules.overwrites && !rules.takes_leased && leases != [0; 2] => return Ok(()),
        Some(Obstacle::LowRevision) if is_too_far || plan.raise.as_ref().is_some_and(|it| it.key.is_none()) => {
            return Ok(());
        }
        other => return Err(UndeleteError::Other(format!("the obstacle is {other:?}: {plan:?}, {order:?}"))),
    }
    round.judge(demand(rules.overwrites || plan.different.count == 0, "an import would mix two states"));
    let leases = Vec::from_iter(leases.into_iter().map(|id| order.lease_for(id)).zip(TTLS).filter(|(id, _)| *id != 0));
    for &(id, ttl) in &leases {
        // The import may grant it.
        let number = round.live.0.client.lock().await.number;
        round.stage.recorder.begin(number, LeaseRequest::Grant(LeaseGrantRequest { id, ttl }));
    }
    round.claim(Claim::Writes(order.clone()));
    let done = Imported::default();
    let left = Box::pin(import.carry_out(&plan, &done)).await?;
    let (written, end) = ((done.written.get() + done.removed.get()).revision, round.revision().await?);
    round.claim(Claim::Compared(order.clone(), written.max(order.seen)..=end, counts(&left)));
    round.claim(Claim::Written(order, end));
    for (id, ttl) in leases {
        round.judge(same("the TTL of an imported lease", round.live.lease_ttl(id).await?.unwrap_or(ttl), ttl));
    }
    Ok(())
}
