//! Keys live, are deleted, and are written back. The seed draws their life, the source of their values, the moment that is
//! wanted and the operator's rules. Another client writes some of the keys meanwhile.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_archive::Point;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use quorate_sim_world::rng::Rng;
use quorate_undelete::{ArchivedPast as _, Deletions, Fate, Past, Plan, Rules, UndeleteError, Wanted, Written};
use quorate_utl::ArchiveHistory;

use super::archive::{self, State};
use super::scene::{Members, Scene, app, key};
use super::tools::{self, ARCHIVE};
use crate::scripted::verdict::{Verdict, demand, same, wait};

const KEYS: u64 = 40;
const LIVING_LEASE: i64 = 1;
const ENDED_LEASE: i64 = 2;
/// The value of a client that has written a key after the deletion, and before the operator began.
const NEWER: &str = "newer";
/// The value of the client that writes while the operator works.
const RIVAL: &str = "rival";

/// What the operator asks for.
#[derive(Clone, Copy, Debug)]
enum Form {
    LastDeletion,
    /// The deletions from this revision on.
    DeletedSince(i64),
    At(i64),
}

pub async fn play(scene: &Scene) -> Verdict {
    let (mut rng, rt) = (scene.world.rng("keys"), tools::runtime(&scene.world));
    let states = Box::pin(live(scene, &mut rng)).await?;
    Box::pin(archive::question(scene, &rt, &states, &mut rng)).await?;
    let last = states.last().expect("the life has steps");
    let newer = Box::pin(delete(scene, last, &mut rng)).await?;
    wait(2000).await;
    tools::copy(&rt, &scene.cluster.bucket.as_ref().expect("it has an archive").objects()).await;

    let earlier = &states[states.len() - 1 - rng.below(4) as usize];
    let (form, wanted) = *rng.pick(&[
        (Form::LastDeletion, last),
        (Form::DeletedSince(last.revision + 1), last),
        (Form::At(earlier.revision), earlier),
    ]);
    let rules = Rules { overwrites: rng.percent(30), drops_leases: rng.percent(30), ..Rules::default() };
    let point = if matches!(form, Form::At(_)) { Point::Time(earlier.time_ms) } else { Point::Latest };
    let copy = match rng.percent(50) {
        true => {
            let past = Box::pin(ArchiveHistory::open(&rt, ARCHIVE, "", point, "", None)).await?;
            let oldest = past.windows().pop().ok_or("the archive has no window")?;
            Some(if point == Point::Latest { past.history(oldest).await? } else { past.at(point).await? })
        }
        false => None,
    };
    scene.world.tell(format!("undelete of {form:?} with {rules:?}, from the archive: {}", copy.is_some()));
    let repeating = scene.repeat(async || match &copy {
        Some(copy) => undelete(scene, copy, form, rules).await,
        None => undelete(scene, &scene.live, form, rules).await,
    });
    let mut taken = BTreeMap::new();
    let (plan, written) = quorate_runtime::select! {
        biased;
        outcome = repeating => outcome?,
        () = compete(scene, &mut taken) => unreachable!("the rival never ends"),
    };
    same(
        "the plan",
        Vec::from_iter(plan.keys.iter().map(|planned| &planned.pair.key)),
        Vec::from_iter(wanted.keys.keys()),
    )?;
    let is_later = |key: &&Bytes| !wanted.keys.contains_key(*key) && matches!(form, Form::At(_));
    same("the later keys", Vec::from_iter(plan.later.iter().filter(|key| !taken.contains_key(*key))), {
        Vec::from_iter(newer.iter().filter(is_later))
    })?;
    let to_write = || plan.keys.iter().filter(|planned| planned.is_written());
    same("the keys that are counted", written.keys + written.changed, to_write().count())?;
    let contested = to_write().filter(|planned| taken.contains_key(&planned.pair.key)).count();
    demand(
        written.changed <= contested,
        &format!("the rival has touched {contested} keys, but undelete says {written:?}"),
    )?;

    let mut found = scene.present(&app()).await?;
    for key in (0..KEYS).map(key) {
        let is = found.remove(&key).map(|pair| (pair.value, pair.lease, pair.version));
        let is_writable = |(_, lease): &&(Bytes, i64)| *lease != ENDED_LEASE || rules.drops_leases;
        let (is_newer, old) = (newer.contains(&key), wanted.keys.get(&key).filter(is_writable));
        // The version shows that no attempt has written a key a second time.
        let right = match old.filter(|_| !is_newer || rules.overwrites) {
            Some((value, lease)) => {
                Some((value.clone(), if *lease == ENDED_LEASE { 0 } else { *lease }, 1 + i64::from(is_newer)))
            }
            None => is_newer.then(|| (NEWER.into(), 0, 1)),
        };
        let value = is.as_ref().map(|(value, ..)| value);
        let is_right = match taken.get(&key) {
            None => is == right,
            Some(_) if value.is_some_and(|value| value == RIVAL) => true,
            Some(_) if rules.overwrites && old.is_some() => value == old.map(|(value, _)| value),
            Some(is_acknowledged) => is == right && !is_acknowledged,
        };
        demand(is_right, &format!("{key:?} is {is:?}, and without the rival it should be {right:?}"))?;
        let fate = plan.keys.iter().find(|planned| planned.pair.key == key).map(|planned| planned.fate);
        if !taken.contains_key(&key) && fate.is_some() {
            let stays_newer = is_newer && !rules.overwrites;
            let reasons = (matches!(fate, Some(Fate::Newer(_))), fate == Some(Fate::LeaseEnded));
            same(&format!("why {key:?} is left out"), reasons, (stays_newer, !stays_newer && old.is_none()))?;
        }
    }
    same("the other keys", found, BTreeMap::new())
}

/// Writes and deletes keys for longer than the retention. Returns the states between the steps.
async fn live(scene: &Scene, rng: &mut Rng) -> Verdict<Vec<State>> {
    let (none, mut keys, mut states) = (InternalRaftRequest::default, BTreeMap::new(), Vec::new());
    for id in [LIVING_LEASE, ENDED_LEASE] {
        scene
            .propose(InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl: 100_000 }), ..none() })
            .await?;
    }
    let mut revision = 1;
    for step in 0..rng.between(12, 50) {
        let gone = key(rng.below(KEYS));
        if keys.remove(&gone).is_some() {
            scene.set(gone, None).await?;
            revision += 1;
        }
        // A creation ends each step, so that no deletion above belongs to the last one.
        let (fresh, other) = (key(rng.below(KEYS)), key(rng.below(KEYS)));
        if keys.remove(&fresh).is_some() {
            scene.set(fresh.clone(), None).await?;
            revision += 1;
        }
        for key in [fresh, other] {
            let value =
                Bytes::from(format!("{revision} of step {step}{}", "-".repeat(rng.magnitude(1, 20_000) as usize)));
            let lease = *rng.pick(&[0, 0, 0, LIVING_LEASE, ENDED_LEASE]);
            let put = PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
            scene.propose(InternalRaftRequest { put: Some(put), ..none() }).await?;
            keys.insert(key, (value, lease));
            revision += 1;
        }
        // Members apply an entry at slightly different times.
        wait(rng.between(600, 1200)).await;
        states.push(State { revision, time_ms: tools::now_ms(), keys: keys.clone() });
        wait(rng.between(600, 1200)).await;
    }
    Ok(states)
}

/// Deletes all keys, with one request or one by one. Then a client writes some anew, which are returned.
async fn delete(scene: &Scene, last: &State, rng: &mut Rng) -> Verdict<Vec<Bytes>> {
    let none = InternalRaftRequest::default;
    if rng.percent(50) {
        let all = DeleteRangeRequest { key: app().key, range_end: app().end, prev_kv: false };
        scene.propose(InternalRaftRequest { delete_range: Some(all), ..none() }).await?;
    } else {
        for key in last.keys.keys() {
            scene.set(key.clone(), None).await?;
        }
    }
    scene.propose(InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: ENDED_LEASE }), ..none() }).await?;
    let newer = Vec::from_iter((1..KEYS).step_by(2).filter(|_| rng.percent(20)).map(key));
    for key in &newer {
        scene.set(key.clone(), Some(NEWER)).await?;
    }
    Ok(newer)
}

async fn undelete(scene: &Scene, past: &impl Past, form: Form, rules: Rules) -> Result<(Plan, Written), UndeleteError> {
    let keys = app();
    let deletion;
    let wanted = match form {
        Form::At(revision) => Wanted::At(revision),
        Form::LastDeletion | Form::DeletedSince(_) => {
            let all = Deletions::read(past, &keys, past.span(&keys).await?).await?;
            let found =
                if let Form::DeletedSince(first) = form { all.between(first, i64::MAX) } else { all.list().pop() };
            deletion = found.ok_or_else(|| UndeleteError::Other("the deletion is not found".to_owned()))?;
            Wanted::Before(&deletion)
        }
    };
    let (plan, mut written) = (Plan::make(past, &scene.live, &keys, wanted, rules).await?, Written::default());
    plan.write(&scene.live, &mut written).await?;
    Ok((plan, written))
}

/// Writes keys with even numbers, and notes for each whether one of its puts was acknowledged.
async fn compete(scene: &Scene, taken: &mut BTreeMap<Bytes, bool>) {
    let (rival, mut rng) = (Members::new(&scene.world, &scene.cluster, 1), scene.world.rng("rival"));
    loop {
        wait(rng.between(100, 1500)).await;
        let put = PutRequest { key: key(rng.below(KEYS / 2) * 2), value: RIVAL.into(), ..Default::default() };
        let is_acknowledged = taken.entry(put.key.clone()).or_insert(false);
        let putting = rival.once(async |link| KvClient::with_origin(link.clone(), link.origin()).put(put).await);
        *is_acknowledged |= putting.await.is_ok();
    }
}
