//! The workload `undelete`: keys are deleted, the operator reads their history, and writes them back in one of the manual's
//! forms. In some rounds the keys are a namespace of Kubernetes.

use bytes::Bytes;
use futures_util::future::join;
use prost::Message as _;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_oracle::history::tools::{Claim, Order};
use quorate_sim_world::rng::Rng;
use quorate_undelete::{Change, Deletions, EarlyDeletions, Fate, Namespace, Past, Plan, Teardown, Wanted, Written};

use super::{Edit, Played, Round, key_in, keys_of, play_rounds, rules_of};
use crate::scripted::verdict::{demand, same};
use crate::workloads::{SimClient, Workload};

/// The objects of the namespace `shop`, each owned by the one before it, and the namespace. They must return in this order.
const SHOP: [&str; 5] =
    ["example.com/stores/shop/z", "example.com/counters/shop/a", "deployments/shop/web", "pods/shop/web", OWN];
const OWN: &str = "namespaces/shop";
/// Keys that are deleted at the same time, and only look as if they belonged to it.
const STRANGERS: [&str; 4] = ["pods/shop2/a", "pods/other/shop", "example.com/shop/a", "clusterroles/shop"];

/// Deletes keys, and gets them back.
pub struct Undeletes;

impl Workload for Undeletes {
    const NEEDS_ROOT: bool = true;

    fn draw(_: &mut Rng) -> Self {
        Self
    }

    async fn run(&self, client: &mut SimClient) {
        client.lend(|client| Box::pin(play_rounds(client, |round| Box::pin(play(round))))).await;
    }
}

async fn play(round: &Round<'_>) -> Played {
    if round.percent(20) {
        return Box::pin(namespace(round)).await;
    }
    let (order, leases) = round.fill(100).await?;
    let mut deleted = round.draw(&order.prefix, 80, &[0], 1);
    deleted.iter_mut().for_each(|(_, content)| *content = None);
    for batch in deleted.chunks(if round.names < 6 { 1 } else { round.pick(&[6, 300]) }) {
        round.edit(batch).await;
    }
    let ended_lease = round.end_lease(leases[1]).await;
    round.edit(&round.draw(&order.prefix, 25, &leases[..1], 20)).await;
    let order = Order { ended_lease, overwrites: round.percent(50), ..order };
    match Box::pin(round.archived(round.revision().await?, true)).await {
        Some(past) if past.revisions().oldest <= order.revision => Box::pin(search(round, &past, order)).await,
        _ => Box::pin(search(round, &round.live, order)).await,
    }
}

/// Reads the history, and writes back a revision, the last deletion, or all deletions.
async fn search(round: &Round<'_>, past: &impl Past, order: Order) -> Played {
    let keys = keys_of(&order.prefix);
    let read = async || -> Played<_> {
        let (span, mut told) = (past.span(&keys).await?, Vec::new());
        let mut note = |Change { is_deletion, pair }: Change| {
            told.push((pair.mod_revision, pair.key, Some(pair.value).filter(|_| !is_deletion)));
        };
        past.changes(&keys, span, &mut note).await?;
        // A compaction leaves only a part of its own revision.
        told.retain(|(revision, ..)| *revision > span.oldest);
        Ok((span, told, Deletions::read(past, &keys, span).await?))
    };
    let (span, told, deletions) = round.repeat(read).await?;
    let (last, listed) = (told.iter().rfind(|(.., value)| value.is_none()).map(|it| it.0), deletions.list().pop());
    round.judge(same("the end of the last deletion", listed.as_ref().map(|deletion| deletion.last), last));
    round.claim(Claim::History(order.prefix.clone(), span.oldest + 1..=span.newest, told));
    let deletion = if round.percent(50) { listed } else { deletions.between(0, i64::MAX) };
    let deletion = deletion.filter(|_| round.percent(70) || span.newest < order.revision);
    if deletion.is_none() && span.newest < order.revision {
        return Ok(());
    }
    let wanted = deletion.as_ref().map_or(Wanted::At(order.revision), Wanted::Before);
    let order = Order { deletion: deletion.as_ref().map(|it| it.first..=it.last), ..order };
    let writing = Box::pin(write_back(round, past, wanted, order));
    let (plan, written) = join(writing, Box::pin(round.rival(&keys.key))).await.0?;

    let kept = plan.keys.iter().find(|planned| planned.is_written() && planned.lease == 0);
    if let Some(key) = kept.map(|planned| &planned.pair.key)
        && round.edit(&[(key.clone(), None)]).await.is_some()
    {
        let is_reported = Box::pin(plan.deleted_again(&round.live, written)).await?.contains(&key);
        round.judge(demand(is_reported, &format!("undelete does not notice that {key:?} was deleted again")));
    }
    Ok(())
}

/// Shows a plan, and carries it out as the printed command does.
async fn write_back(round: &Round<'_>, past: &impl Past, wanted: Wanted<'_>, order: Order) -> Played<(Plan, Written)> {
    let (live, keys, rules) = (&round.live, keys_of(&order.prefix), rules_of(&order));
    let order = Order { seen: round.revision().await?, ..order };
    let make = async || Box::pin(Plan::make(past, live, &keys, wanted, rules)).await;
    let shown = round.repeat(&make).await?;
    let is_left_out = |lease: i64| Some(lease) == order.ended_lease && !order.drops_leases;
    let fates = Vec::from_iter(shown.keys.iter().filter(|it| !is_left_out(it.pair.lease)).map(|it| it.fate));
    let different = fates.iter().filter(|fate| matches!(fate, Fate::Overwrite(_) | Fate::Newer(_) | Fate::Held));
    let mut counts = vec![fates.iter().filter(|fate| **fate == Fate::Restore).count(), different.count()];
    counts.extend((matches!(wanted, Wanted::At(_)) && fates.len() == shown.keys.len()).then_some(shown.later.len()));
    round.claim(Claim::Compared(order.clone(), order.seen..=round.revision().await?, counts));

    let attempt = async || -> Played<_> {
        let (mut plan, mut written) = (make().await?, Written::default());
        round.judge(same("the digest of a plan that was shown", plan.digest(), shown.digest()));
        Box::pin(plan.keep_to(live, order.seen)).await?;
        let planned = plan.keys.iter().filter(|planned| planned.is_written()).count();
        Box::pin(plan.respect_deletions(live, &keys, order.seen, &mut written)).await?;
        round.claim(Claim::Writes(Order { deletions_seen: written.revision, ..order.clone() }));
        Box::pin(plan.write(live, &mut written)).await?;
        round.judge(same("the number of written and changed keys", written.keys + written.changed, planned));
        Ok((plan, written))
    };
    let outcome = round.repeat(attempt).await?;
    round.claim(Claim::Written(order.clone(), round.revision().await?));
    Ok(outcome)
}

/// Kubernetes deletes a namespace. It must return with owners first, itself last, and nothing else.
async fn namespace(round: &Round<'_>) -> Played {
    let (live, root, is_encrypted) = (&round.live, round.prefix(0), round.percent(50));
    let put = |name: &str, more: &str| -> Edit {
        let plain = format!(r#"{{"metadata":{{"uid":"{name}"{more}}}}}"#);
        // Encryption hides all but the length.
        let value = if is_encrypted { format!("k8s:enc:{}", "x".repeat(plain.len())) } else { plain };
        (key_in(&root, name), Some((value.into(), 0)))
    };
    let delete = |name: &str| -> Edit { (key_in(&root, name), None) };
    let (mark, objects) = (r#","deletionTimestamp":"now""#, [&SHOP[..4], &STRANGERS[..]].concat());
    let conditions = |text: &str| put(OWN, &format!(r#"{mark},"conditions":"{text:500}""#));
    let mut steps = vec![Vec::from_iter([OWN, "pods/shop/on-purpose"].iter().chain(&STRANGERS).map(|it| put(it, "")))];
    for (owner, name) in ["none"].iter().chain(&SHOP).zip(&SHOP[..4]) {
        steps.push(vec![put(name, &format!(r#","ownerReferences":[{{"uid":"{owner}"}}]"#))]);
    }
    steps.extend([vec![delete("pods/shop/on-purpose")], vec![put(OWN, mark)]]);
    steps.push(objects.iter().map(|name| put(name, mark)).chain([conditions("marked")]).collect());
    steps.push(objects.iter().map(|name| delete(name)).chain([conditions("gone")]).collect());
    let mut revisions = Vec::new();
    for step in &steps {
        let Some(revision) = round.edit(step).await else { return Ok(()) };
        revisions.push(revision);
    }
    // Another client may have deleted everything in between.
    if created(round, OWN).await? != Some(revisions[0]) || round.edit(&[delete(OWN)]).await.is_none() {
        return Ok(());
    }
    let (namespace, marked) = (Namespace { root: root.clone(), name: "shop".into() }, revisions[6]);
    let find = async || -> Played<_> {
        let span = live.span(&keys_of(&root)).await?;
        Ok((span, namespace.teardown(live, span).await?))
    };
    let (span, teardown) = round.repeat(find).await?;
    if span.oldest >= marked {
        return Ok(());
    }
    round.judge(same("the teardown", teardown, Teardown::At { revision: marked, is_undone: false }));
    let only: Option<Vec<Bytes>> = Some(SHOP.map(|name| key_in(&root, name)).into());
    let order = Order { prefix: root.clone(), source: root.clone(), revision: marked - 1, only, ..Order::default() };
    let early = EarlyDeletions::default();
    Box::pin(write_back(round, live, Wanted::Namespace(&namespace, marked - 1, &early), order)).await?;
    let mut written_at = Vec::new();
    for name in SHOP {
        written_at.extend(created(round, name).await?);
    }
    let is_in_order = written_at.is_sorted_by(|one, next| one < next);
    round.judge(demand(is_in_order, &format!("the objects of a namespace were written at {written_at:?}")));
    Ok(())
}

/// The revision that has created a key of the round.
async fn created(round: &Round<'_>, name: &str) -> Played<Option<i64>> {
    let request = RangeRequest { key: key_in(&round.prefix(0), name), ..Default::default() };
    let pair = Box::pin(round.live.range(request)).await?.kvs.pop();
    Ok(pair.map(|pair| KeyValue::decode(pair).expect("a member sends valid rows").create_revision))
}
