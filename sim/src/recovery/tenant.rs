//! A prefix is exported, from the cluster or from a time in the archive, and imported over its own later state or under
//! another prefix. Both are interrupted and begun again under faults. Before that, a client races with an import.
//! In other runs a prefix moves here from an older cluster.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use bytes::Bytes;
use quorate_archive::Point;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_world::rng::Rng;
use quorate_undelete::{
    ArchivedPast as _, Comparison, ExportFile, ExportHead, Import, Imported, KeyRange, Obstacle, Past, Rules,
    Server as _, UndeleteError, export,
};
use quorate_utl::ArchiveHistory;

use super::scene::{Scene, app, text};
use super::tools::{self, ARCHIVE};
use crate::scripted::verdict::{Verdict, demand, same, wait};

/// The leases with their TTLs, which tell them apart. The second one ends after the exported moment.
const LEASES: [(i64, i64); 2] = [(1, 100_000), (ENDED_LEASE, 200_000)];
const ENDED_LEASE: i64 = 2;
const REPLACE: Rules = Rules { overwrites: true, drops_leases: false, takes_leased: false, keeps_revision: false };

/// Keys without their prefix, each with its value and its lease.
type Keys = BTreeMap<String, (Bytes, i64)>;

fn range(name: &str) -> KeyRange {
    KeyRange { key: format!("{name}/").into(), end: format!("{name}0").into() }
}

pub async fn play(scene: &Scene) -> Verdict {
    let (mut rng, rt, none) = (scene.world.rng("tenant"), tools::runtime(&scene.world), InternalRaftRequest::default);
    for (id, ttl) in LEASES {
        scene.propose(InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl }), ..none() }).await?;
    }
    // More than 128 keys make a second page.
    let count = rng.between(1, 300);
    let mut model = drawn(&mut rng, count, &[0, 0, 0, 1, ENDED_LEASE]);
    fill(scene, "app", &model).await?;
    // The archive needs its first snapshot, and the moment needs a quiet second.
    wait(4000).await;
    let (header, time_ms) = (scene.live.header(&app()).await.map_err(text)?, tools::now_ms());
    let head = ExportHead { prefix: app().key, revision: header.revision, cluster_id: header.cluster_id };
    wait(1500).await;
    let (name, later) = (*rng.pick(&["app", "copy"]), rng.between(0, 200));
    for name in ["app", "copy"] {
        fill(scene, name, &drawn(&mut rng, later, &[0])).await?;
    }
    scene.propose(InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: ENDED_LEASE }), ..none() }).await?;
    let neighbours = ["app", "app0", "copy", "copy0"];
    for key in neighbours {
        scene.set(key, Some("neighbour")).await?;
    }
    Box::pin(race(scene, &mut rng)).await?;
    wait(2000).await;
    tools::copy(&rt, &scene.cluster.bucket.as_ref().expect("it has an archive").objects()).await;
    let copy = match rng.percent(50) {
        true => {
            let point = Point::Time(time_ms);
            Some(Box::pin(ArchiveHistory::open(&rt, ARCHIVE, "", point, "", None)).await?.at(point).await?)
        }
        false => None,
    };
    let rules = Rules { drops_leases: rng.percent(30), ..REPLACE };
    // Only the archive still knows the lease that has ended.
    match (&copy, rules.drops_leases) {
        (Some(_), _) => scene.expect_grant(LeaseGrantRequest { id: ENDED_LEASE, ttl: LEASES[1].1 }),
        (None, true) => model.values_mut().filter(|(_, lease)| *lease == ENDED_LEASE).for_each(|(_, lease)| *lease = 0),
        (None, false) => model.retain(|_, (_, lease)| *lease != ENDED_LEASE),
    }

    scene.world.tell(format!("{count} keys go to {name}/ with {rules:?}, from the archive: {}", copy.is_some()));
    let (keys, around) = (range(name), KeyRange { key: "app".into(), end: "copy1".into() });
    let (before, leases_before, exported) = (scene.present(&around).await?, leases(scene).await?, RefCell::new(None));
    let left = Box::pin(scene.repeat(async || {
        if exported.borrow().is_none() {
            let bytes = match &copy {
                Some(copy) => saved(scene, copy, &app(), &head).await?,
                None => saved(scene, &scene.live, &app(), &head).await?,
            };
            exported.replace(Some(bytes));
        }
        let file = ExportFile::open(Cursor::new(exported.borrow().clone().unwrap_or_default()), "the export")?;
        let import = Import::new(&file, &scene.live, &keys, rules, &()).await?;
        import.carry_out(&import.plan(&|_, _| {}).await?, &Imported::default()).await
    }))
    .await?;
    same("the differences and the equal keys in the end", (left.changes(rules), left.unchanged), (0, model.len()))?;

    let (inside, outside): (BTreeMap<_, _>, BTreeMap<_, _>) =
        scene.present(&around).await?.into_iter().partition(|(key, _)| keys.contains(key));
    let others_before = BTreeMap::from_iter(before.clone().into_iter().filter(|(key, _)| !keys.contains(key)));
    // A workload may have keys between the two prefixes.
    let is_ours = |key: &Bytes| key.starts_with(b"app") || key.starts_with(b"copy");
    let [outside, others_before] =
        [outside, others_before].map(|pairs| Vec::from_iter(pairs.into_iter().filter(|(key, _)| is_ours(key))));
    same("the keys outside the prefix", outside, others_before)?;
    let ids = judge_keys(name, &model, &before, &inside)?;
    for (old, ttl) in LEASES {
        let Some(&id) = ids.get(&old) else { continue };
        demand((id == old) == (name == "app"), &format!("under {name}/, the lease {old} has become {id}"))?;
        same(&format!("the TTL of the lease {id}"), scene.live.lease_ttl(id).await.map_err(text)?, Some(ttl))?;
    }
    same("the leases", leases(scene).await?, &leases_before | &BTreeSet::from_iter(ids.into_values()))
}

/// A file of a cluster with a higher revision replaces a prefix in which a client holds a lock.
pub async fn play_move(scene: &Scene) -> Verdict {
    let (mut rng, none) = (scene.world.rng("move"), InternalRaftRequest::default);
    let (from, to, model) = (range("old"), range("copy"), drawn(&mut rng, 20, &[0]));
    fill(scene, "old", &model).await?;
    let (id, ttl) = LEASES[0];
    scene.propose(InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl }), ..none() }).await?;
    fill(scene, "copy", &Keys::from([("leader".to_owned(), ("holder".into(), id))])).await?;
    let revision = scene.live.header(&from).await.map_err(text)?.revision;
    let head = ExportHead { prefix: from.key.clone(), revision, cluster_id: 0 };
    let mut file = ExportFile::open(Cursor::new(saved(scene, &scene.live, &from, &head).await.map_err(text)?), "it")
        .map_err(text)?;
    let rules = Rules { takes_leased: true, ..REPLACE };
    for (ahead, rules, obstacle) in [(0, REPLACE, Obstacle::Held), (1 << 40, rules, Obstacle::LowRevision)] {
        file.head.revision = revision + ahead;
        let import = Import::new(&file, &scene.live, &to, rules, &()).await.map_err(text)?;
        let plan = Box::pin(import.plan(&|_, _| {})).await.map_err(text)?;
        same("what stands against the import", plan.obstacle(rules), Some(obstacle))?;
    }

    file.head.revision = revision + rng.between(1, 300).cast_signed();
    let left = Box::pin(scene.repeat(async || {
        let import = Import::new(&file, &scene.live, &to, rules, &()).await?;
        import.carry_out(&import.plan(&|_, _| {}).await?, &Imported::default()).await
    }))
    .await?;
    same("the differences and the equal keys in the end", (left.changes(rules), left.unchanged), (0, model.len()))?;
    // The key that raises the revision is written first, and other clients may make the last revisions.
    let early = scene.present(&to).await?.into_values().filter(|pair| pair.create_revision <= file.head.revision);
    same("the keys that are older than the file's revision", early.skip(1).count(), 0)
}

/// Compares the imported keys with the model. Returns the id that each lease has got.
fn judge_keys(
    name: &str,
    model: &Keys,
    before: &BTreeMap<Bytes, KeyValue>,
    found: &BTreeMap<Bytes, KeyValue>,
) -> Verdict<BTreeMap<i64, i64>> {
    let wanted = Vec::from_iter(model.keys().map(|key| Bytes::from(format!("{name}/{key}"))));
    same("the imported keys", Vec::from_iter(found.keys().cloned()), wanted)?;
    let mut ids = BTreeMap::from([(0, 0)]);
    for ((value, lease), pair) in model.values().zip(found.values()) {
        let id = *ids.entry(*lease).or_insert(pair.lease);
        // The version shows that no attempt has written a key a second time, or one that was right.
        let version =
            before.get(&pair.key).map_or(1, |old| old.version + i64::from((&old.value, old.lease) != (value, id)));
        same(&format!("{:?}", pair.key), (&pair.value, pair.lease, pair.version), (value, id, version))?;
    }
    ids.remove(&0);
    Ok(ids)
}

/// A client writes while an import works. None of its writes may be lost, and the import must report them.
async fn race(scene: &Scene, rng: &mut Rng) -> Verdict {
    let (from, to, mut old) = (range("old"), range("raced"), drawn(rng, 20, &[0]));
    fill(scene, "old", &old).await?;
    let header = scene.live.header(&from).await.map_err(text)?;
    let head = ExportHead { prefix: from.key.clone(), revision: header.revision, cluster_id: 0 };
    let bytes = saved(scene, &scene.live, &from, &head).await.map_err(text)?;
    let file = ExportFile::open(Cursor::new(bytes), "the export").map_err(text)?;
    // An empty prefix is guarded in another way.
    let present = *rng.pick(&[0, 20]);
    let present = drawn(rng, present, &[0]);
    fill(scene, "raced", &present).await?;

    let import = Import::new(&file, &scene.live, &to, REPLACE, &()).await.map_err(text)?;
    let plan = Box::pin(import.plan(&|_, _| {})).await.map_err(text)?;
    let both = old.keys().filter(|key| present.contains_key(*key)).count();
    let counts = |found: &Comparison| [&found.missing, &found.different, &found.extra].map(|sample| sample.count);
    same("the plan", counts(&plan), [old.len() - both, both, present.len() - both])?;
    same("what stands against a merge", plan.obstacle(Rules::default()), (both > 0).then_some(Obstacle::OtherValues))?;
    let (is_done, done, names) =
        (Cell::new(false), Imported::default(), Vec::from_iter(old.keys().chain(present.keys()).cloned()));
    let importing = async {
        let left = Box::pin(import.carry_out(&plan, &done)).await;
        is_done.set(true);
        left.map_err(text)
    };
    let competing = async {
        // Each call takes 100 ms, so the first put comes before the import's read, its write or its check.
        wait(rng.between(50, 250)).await;
        while !is_done.get() {
            let key = rng.pick(&names).clone();
            scene.set(format!("raced/{key}"), Some("rival")).await?;
            old.insert(key, ("rival".into(), 0));
            wait(rng.between(20, 300)).await;
        }
        Verdict::Ok(())
    };
    let (left, competed) = futures_util::future::join(importing, competing).await;
    competed?;
    demand(left?.changes(REPLACE) > 0, "the import has not noticed the other client")?;
    let found = scene.present(&to).await?.into_iter().map(|(key, pair)| (key, pair.value));
    let wanted = old.into_iter().map(|(key, (value, _))| (Bytes::from(format!("raced/{key}")), value));
    same("the keys after the race", Vec::from_iter(found), Vec::from_iter(wanted))
}

/// Up to `count` keys. Two draws share some of their names, and none of their values.
fn drawn(rng: &mut Rng, count: u64, leases: &[i64]) -> Keys {
    let mut draw = |_| {
        let value = format!("{}{}", rng.below(1 << 60), "-".repeat(rng.magnitude(1, 3000) as usize));
        (format!("{:03}", rng.below(2 * count)), (value.into(), *rng.pick(leases)))
    };
    (0..count).map(&mut draw).collect()
}

async fn fill(scene: &Scene, name: &str, keys: &Keys) -> Verdict {
    let put = |(key, (value, lease)): (&String, &(Bytes, i64))| {
        let put = PutRequest {
            key: format!("{name}/{key}").into(),
            value: value.clone(),
            lease: *lease,
            ..Default::default()
        };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    for success in Vec::from_iter(keys.iter().map(put)).chunks(20) {
        let txn = TxnRequest { success: success.to_vec(), ..Default::default() };
        scene.propose(InternalRaftRequest { txn: Some(txn), ..Default::default() }).await?;
    }
    Ok(())
}

async fn saved(scene: &Scene, past: &impl Past, keys: &KeyRange, head: &ExportHead) -> Result<Vec<u8>, UndeleteError> {
    let mut bytes = Vec::new();
    Box::pin(export(scene.live.0.rt(), past, keys, head, &mut bytes, &())).await?;
    Ok(bytes)
}

/// The ids of all leases. Call it after a linearizable read.
async fn leases(scene: &Scene) -> Verdict<BTreeSet<i64>> {
    let list = async |link: quorate_client::Connection| {
        LeaseClient::with_origin(link.clone(), link.origin()).lease_leases(LeaseLeasesRequest {}).await
    };
    Ok(scene.live.0.call(list).await.map_err(text)?.leases.iter().map(|lease| lease.id).collect())
}
