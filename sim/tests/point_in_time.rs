//! Restores to a time, and asks the tools about the archive. That needs true clocks and an archive without a lag, which no
//! random run has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_archive::Point;
use quorate_member::{Member, MemberConfig};
use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_sim::cluster::archive_tools::{self as tools, ARCHIVE};
use quorate_sim::cluster::{Cluster, Depth, Limits, settings};
use quorate_sim::scripted::verdict::{Verdict, demand, same, wait};
use quorate_sim_world::in_world;
use quorate_sim_world::rng::Rng;
use quorate_undelete::ArchivedPast as _;
use quorate_utl::{ArchiveHistory, output_on};
use serde_json::Value;

const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(8);
const RETENTION: Duration = Duration::from_secs(30);
/// The retention works after each snapshot, and keeps the last one before its limit.
const KEPT_MS_MAX: u64 = (RETENTION.as_millis() + 2 * SNAPSHOT_INTERVAL.as_millis()) as u64 + 4000;

/// The keys with their values, at a time with no write within half a second.
struct State {
    revision: i64,
    time_ms: u64,
    keys: BTreeMap<Bytes, Bytes>,
}

#[test]
fn the_archive_has_each_state_of_the_retention_at_its_time() {
    for seed in 0..crate::share_of(8) {
        in_world(seed, move |world| async move {
            let archive = Some(settings::archive(SNAPSHOT_INTERVAL, RETENTION, 1 << 20));
            let settings = MemberConfig { archive, wal_segment_bytes: 64 << 10, ..settings::defaults() };
            let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings };
            let (cluster, mut rng) = (Cluster::new(&world, 3, 0, &limits), world.rng("keys"));
            let bucket = cluster.bucket.as_ref().unwrap();
            bucket.heal();
            cluster.machines.iter().for_each(|machine| _ = cluster.start(machine));
            while cluster.machines.iter().any(|machine| machine.server().is_none()) {
                wait(100).await;
            }
            let states = Box::pin(live(&cluster.machines[0].member().unwrap(), &mut rng)).await;
            wait(2000).await;
            let verdict = Box::pin(question(&tools::runtime(&world), bucket.objects(), &states, &mut rng)).await;
            assert_eq!(verdict, Ok(()), "seed {seed}");
            world.shut_down().await;
        });
    }
}

/// Writes keys, mostly for longer than the retention. Returns the states between the writes.
async fn live(member: &Member, rng: &mut Rng) -> Vec<State> {
    let (mut keys, mut states) = (BTreeMap::new(), Vec::new());
    for revision in 2..rng.between(14, 52).cast_signed() {
        let key = Bytes::from(format!("app/{}", rng.below(40)));
        let value = Bytes::from(format!("{revision}{}", "-".repeat(rng.magnitude(1, 20_000) as usize)));
        keys.insert(key.clone(), value.clone());
        let put = Some(PutRequest { key, value, ..Default::default() });
        assert!(member.propose(Box::new(InternalRaftRequest { put, ..Default::default() })).await.is_ok());
        // Members apply an entry at slightly different times.
        wait(rng.between(600, 1200)).await;
        states.push(State { revision, time_ms: tools::now_ms(), keys: keys.clone() });
        wait(rng.between(600, 1200)).await;
    }
    states
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

async fn question(rt: &Rt, objects: BTreeMap<String, Bytes>, states: &[State], rng: &mut Rng) -> Verdict {
    let now_ms = tools::now_ms();
    tools::copy(rt, &objects).await;
    // The last state has no later change that shows how long it has lasted. The first ones may precede the first snapshot.
    let promised = &states[2..states.len() - 1];
    let promised = &promised[promised.partition_point(|state| now_ms - state.time_ms > RETENTION.as_millis() as u64)..];
    for state in [&promised[0], rng.pick(promised)] {
        Box::pin(restores(rt, state, rng)).await?;
    }
    let too_old = |time_ms: u64| time_ms + KEPT_MS_MAX < now_ms;
    if let Some(state) = states.iter().rfind(|state| too_old(state.time_ms)) {
        refuses(rt, &format!("--to-time=@{}", state.time_ms / 1000), "the archive begins after").await?;
    }
    // Each name of a snapshot, a part or a piece has its time as the fourth field.
    let time_of = |path: &&String| path.rsplit('/').next()?.split('-').nth(3)?.parse().ok();
    same("an object beyond the retention", objects.keys().find(|path| time_of(path).is_some_and(too_old)), None)?;
    let last = states.last().expect("there are states");
    refuses(rt, &format!("--to-revision={}", last.revision + 1), "the archive ends before").await?;
    refuses(rt, &format!("--to-time=@{}", now_ms / 1000 + 3600), "in the future").await?;

    let listed = json(rt, &["archive", "list", ARCHIVE]).await?;
    same("the listed end", listed["series"][0]["to"]["revision"].as_i64(), Some(last.revision))?;
    same("the listed flaws", listed["flaws"].as_array().map(Vec::len), Some(0))?;
    let verified = json(rt, &["archive", "verify", ARCHIVE, "--max-age=1m"]).await?;
    let whole = &verified["series"][0]["whole"][0];
    same("what is whole", [&whole["from"], &whole["to"]], [&listed["series"][0]["from"], &listed["series"][0]["to"]])?;
    let stale = output_on(rt, &["archive", "verify", ARCHIVE, "--max-age=1ms"]).await;
    demand(stale.is_err_and(|said| said.contains("FAULT: the last state is")), "verify accepts an old last state")?;

    let past = Box::pin(ArchiveHistory::open(rt, ARCHIVE, "", Point::Latest, "", None)).await?;
    let origins = past.origins(&BTreeSet::from([last.revision])).await?;
    let ages_ms = Vec::from_iter(origins.values().map(|origin| last.time_ms.saturating_sub(origin.time_ms)));
    demand(matches!(ages_ms[..], [500..1300]), &format!("the last write was {ages_ms:?} ms before its state"))?;
    Box::pin(finds_damage(rt, objects, rng)).await
}

/// A restore to the time of `state`, in one of the manual's spellings, must give that state.
async fn restores(rt: &Rt, state: &State, rng: &mut Rng) -> Verdict {
    let time = jiff::Timestamp::from_millisecond(state.time_ms as i64 + 500).map_err(text)?;
    let at = |hours| time.to_zoned(jiff::tz::offset(hours).to_time_zone());
    // All but the last two leave out the fraction of the second.
    let spellings = [
        time.strftime("%FT%TZ").to_string(),
        at(2).strftime("%F %T %:z").to_string(),
        at(-5).strftime("%a, %d %b %Y %T %z").to_string(),
        time.strftime("%a %b %e %T UTC %Y").to_string(),
        time.strftime("%a %F %T UTC").to_string(),
        format!("@{}", time.as_second()),
        format!("@{}.{:03}", state.time_ms / 1000, state.time_ms % 1000),
        format!("{}ms ago", tools::now_ms() - state.time_ms),
    ];
    let flag = format!("--to-time={}", rng.pick(&spellings));
    let (bump, flags) = *rng.pick(&[(0, &[][..]), (1000, &["--bump-revision=1000", "--mark-compacted"])]);
    let restored = tools::restore(rt, &[&[&*flag], flags].concat())
        .await
        .map_err(|error| format!("a restore {flag} fails: {error}"))?;
    let view = restored.store.reader().view();
    let all = view
        .range(&RangeRequest { key: "app/".into(), range_end: "app0".into(), ..Default::default() })
        .map_err(text)?;
    let pairs = all.kvs.into_iter().map(|pair| KeyValue::decode(pair).map(|pair| (pair.key, pair.value)));
    same(&format!("the revision after a restore {flag}"), view.revision().0, state.revision + bump)?;
    demand(
        bump == 0 || view.compact_revision() == view.revision(),
        "the revisions before a raised one can be watched",
    )?;
    same("the restored keys", &pairs.collect::<Result<BTreeMap<_, _>, _>>().map_err(text)?, &state.keys)
}

async fn refuses(rt: &Rt, flag: &str, words: &str) -> Verdict {
    let error = Box::pin(tools::restore(rt, &[flag])).await.err().unwrap_or_default();
    demand(error.contains(words), &format!("a restore {flag} should fail with {words:?}, and says {error:?}"))?;
    demand(!rt.exists(tools::NEW_DIR.as_ref()).map_err(text)?, &format!("a restore {flag} leaves a directory behind"))
}

async fn json(rt: &Rt, words: &[&str]) -> Verdict<Value> {
    serde_json::from_str(&output_on(rt, &[words, &["--write-out=json"]].concat()).await?).map_err(text)
}

/// `verify` must fail if an object that the last states need is changed, cut or missing.
async fn finds_damage(rt: &Rt, mut objects: BTreeMap<String, Bytes>, rng: &mut Rng) -> Verdict {
    let folder = *rng.pick(&["/parts/", "/changes/"]);
    let path =
        objects.keys().rev().filter(|path| path.contains(folder)).nth(1).ok_or("the archive is too short")?.clone();
    let mut bytes = objects.remove(&path).unwrap_or_default().to_vec();
    let (at, harm) = (rng.below(bytes.len() as u64) as usize, *rng.pick(&["changed", "cut", "missing"]));
    match harm {
        "changed" => bytes[at] ^= 1 << rng.below(8),
        _ => bytes.truncate(at),
    }
    objects.extend((harm != "missing").then(|| (path.clone(), bytes.into())));
    tools::copy(rt, &objects).await;
    let said = output_on(rt, &["archive", "verify", ARCHIVE]).await;
    demand(
        said.as_ref().is_err_and(|said| said.contains("FAULT")),
        &format!("{path} is {harm}, and verify says {said:?}"),
    )
}
