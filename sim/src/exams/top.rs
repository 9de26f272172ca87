//! The exam `top`: the page `/debug/top` has exactly the calls, bytes, events and watchers of its interval, each under
//! its prefix and its user.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use quorate_proto::etcdserverpb as pb;
use quorate_serve::Method;
use serde_json::{Value, json};

use super::bench::{Bench, GRPC_PORT};
use super::verdict::{Verdict, demand, same, wait};
use super::wire::{Ask, Call, Door, Examiner, Http, base64, decoded, message};
use crate::world::World;
use crate::world::clock;

/// Long enough for all calls of a part.
const INTERVAL_MS: u64 = 15_000;

/// More prefixes than the buckets of a member's table take.
const FLOOD_CALLS: u64 = 900;

const FIELDS: [&str; 5] = ["calls", "received_bytes", "sent_bytes", "events", "watchers"];

/// The [`FIELDS`] of each prefix (in base64), operation and user.
#[derive(Debug, Default, PartialEq)]
struct Table(BTreeMap<(Option<String>, String, String), [u64; 5]>);

impl Table {
    fn add(&mut self, prefix: Option<&str>, operation: &str, user: &str, counts: [usize; 5]) {
        let row = self.0.entry((prefix.map(base64), operation.to_owned(), user.to_owned())).or_default();
        row.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count as u64);
    }

    fn of(rows: &[Value]) -> Self {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let row = |row: &Value| {
            let [operation, user] = ["operation", "user"].map(|name| text(&row[name]).unwrap_or_default());
            ((text(&row["prefix"]), operation, user), FIELDS.map(|name| row[name].as_u64().unwrap_or(u64::MAX)))
        };
        Self(rows.iter().map(row).collect())
    }
}

pub async fn sit(world: &Arc<World>) -> Verdict {
    let mut bench = Bench::new(world, 1);
    bench.found().await?;
    let has_users = bench.dice.percent(50);
    let users = if has_users { log_in(&bench).await? } else { [("", bench.examiner(0)), ("", bench.examiner(0))] };
    let root = &users[0].1;
    counts_are_exact(&mut bench, &users).await?;
    a_flood_keeps_its_sum(root).await?;

    let mut viewers = Vec::new();
    for _ in 0..4 {
        viewers.push(view(&root.at_port(GRPC_PORT), "ms=3000").await?);
    }
    same("the status for a fifth viewer", view(root, "ms=1").await?.page().await?.status, 429)?;
    for viewer in viewers {
        same("the rows of an idle member", Table::of(&rows(viewer).await?), Table::default())?;
    }
    rows(view(root, "ms=1").await?).await?;
    view(root, "depth=0").await?.page().await?.is(400, "depth must be a number from 1 to 16\n")?;
    if has_users {
        same("the status for a user", view(&users[1].1, "ms=1").await?.page().await?.status, 401)?;
    }
    Ok(())
}

/// Switches authentication on. Returns root, and a user with the right to all keys.
async fn log_in(bench: &Bench) -> Verdict<[(&'static str, Examiner); 2]> {
    let examiner = bench.examiner(0);
    let everything = json!({"permType": "READWRITE", "key": base64("\0"), "range_end": base64("\0")});
    examiner.ask(Method::RoleAdd, &json!({"name": "all"})).await?;
    examiner.ask(Method::RoleGrantPermission, &json!({"name": "all", "perm": everything})).await?;
    for (name, role) in [("root", "root"), ("ann", "all")] {
        examiner.ask(Method::UserAdd, &json!({"name": name, "password": "secret"})).await?;
        examiner.ask(Method::UserGrantRole, &json!({"user": name, "role": role})).await?;
    }
    examiner.ask(Method::AuthEnable, &json!({})).await?;
    let mut users = [("root", examiner.clone()), ("ann", examiner)];
    for (name, examiner) in &mut users {
        let login = json!({"name": name, "password": "secret"});
        examiner.token = Some(examiner.call::<pb::AuthenticateResponse>(Method::Authenticate, &login).await?.token);
    }
    Ok(users)
}

fn as_user(examiner: &Examiner, ask: Ask) -> Ask {
    examiner.token.iter().fold(ask, |ask, token| ask.with("token", token))
}

/// Asks for the page, and waits until the member counts.
async fn view(examiner: &Examiner, query: &str) -> Verdict<Http> {
    let http = examiner.send(&as_user(examiner, Ask::new(&format!("GET /debug/top?{query}")))).await?;
    wait(300).await;
    Ok(http)
}

async fn rows(mut viewer: Http) -> Verdict<Vec<Value>> {
    let page = viewer.page().await?;
    demand(!page.text().contains("secret") && !page.text().contains(&base64("secret")), "the page shows a value")?;
    Ok(page.json()?["rows"].as_array().ok_or("the page has no rows")?.clone())
}

/// One viewer counts everything by one directory. A second one counts the keys below `/a/` by two.
async fn counts_are_exact(bench: &mut Bench, users: &[(&str, Examiner); 2]) -> Verdict {
    let (root, (watching_user, watching)) = (&users[0].1, &users[1]);
    let (mut all, mut below_a) = (Table::default(), Table::default());
    // These watches are older than the viewers. Of four, one is refused and one is cancelled.
    let watch = |end: &str| json!({"create_request": {"key": base64("/a/"), "range_end": base64(end)}});
    let mut stream = watching.begin(Method::Watch, &watch("/")).await?;
    demand(stream.read::<pb::WatchResponse>().await?.canceled, "a watch of an empty range was created")?;
    for request in [watch("/a0"), watch("/a0"), watch("/a0"), json!({"cancel_request": {"watch_id": 1}})] {
        stream.send(message(Method::Watch, &request)).await?;
        stream.more().await?;
    }
    root.ask(Method::Put, &json!({"key": base64("/a/early"), "value": base64("secret")})).await?;
    receive(&mut stream, 2).await?;
    root.ask(Method::LeaseGrant, &json!({"ID": 7, "TTL": 600})).await?;
    let (path, form) = ("/old/key", "value=secret");
    let mut v2_watch =
        root.send(&as_user(root, Ask::new(&format!("GET /v2/keys{path}?wait=true&stream=true")))).await?;
    v2_watch.head().await?;

    let first = view(root, &format!("ms={INTERVAL_MS}&depth=1")).await?;
    let second = view(root, &format!("ms={INTERVAL_MS}&prefix={}", base64("/a/"))).await?;
    let (begun_at, mut puts) = (clock::now(), 0);
    for _ in 0..bench.dice.between(10, 40) {
        let (user, examiner) = bench.dice.pick(users);
        let (outer, inner) = (*bench.dice.pick(&["/a/", "/b/"]), *bench.dice.pick(&["x/", "y/z/"]));
        let directory = format!("{outer}{inner}");
        let key = base64(format!("{directory}{}", bench.dice.below(3)));
        let put = json!({"key": key, "value": base64("secret".repeat(bench.dice.below(100) as usize))});
        let list =
            json!({"key": base64(&directory), "range_end": base64(format!("{}0", directory.trim_end_matches('/')))});
        let (method, operation, request) = match bench.dice.below(7) {
            0 => (Method::Put, "put", put),
            1 => (Method::Txn, "txn", json!({"success": [{"request_put": put}]})),
            2 => (Method::Range, "get", json!({"key": key})),
            3 => (Method::Range, "list", list),
            4 => (Method::RangeStream, "list", list),
            5 => (Method::DeleteRange, "delete", list),
            _ => (Method::MemberList, "MemberList", json!({})),
        };
        let request = message(method, &request);
        let answer = examiner.through(Door::draw(&mut bench.dice)).answer(method, request.clone()).await?;
        let (counts, has_keys) = ([1, request.len(), answer.len(), 0, 0], method != Method::MemberList);
        all.add(has_keys.then_some(outer), operation, user, counts);
        puts += u64::from(method == Method::Put);
        if has_keys && outer == "/a/" {
            below_a.add(Some(&directory), operation, user, counts);
            let changes = match method {
                Method::Put | Method::Txn => 1,
                Method::DeleteRange => decoded::<pb::DeleteRangeResponse>(answer)?.deleted as usize,
                _ => 0,
            };
            let counts = [0, 0, receive(&mut stream, 2 * changes).await?, 2 * changes, 0];
            [&mut all, &mut below_a]
                .into_iter()
                .for_each(|table| table.add(Some("/a/"), "watch", watching_user, counts));
        }
    }
    [&mut all, &mut below_a]
        .into_iter()
        .for_each(|table| table.add(Some("/a/"), "watch", watching_user, [0, 0, 0, 0, 2]));
    let renewal = message(Method::LeaseKeepAlive, &json!({"ID": 7}));
    let renewed = watching.begin_with(Method::LeaseKeepAlive, renewal.clone()).await?.more().await?;
    all.add(None, "renew", watching_user, [1, renewal.len(), renewed.len(), 0, 0]);
    let page = root.page(&as_user(root, Ask::new(&format!("PUT /v2/keys{path}")).form(form))).await?;
    let event = v2_watch.line().await?.ok_or("the v2 watch has ended")?;
    all.add(Some("/old/"), "v2 watch", users[0].0, [0, 0, event.len(), 1, 1]);
    all.add(Some("/old/"), "v2 put", users[0].0, [1, path.len() + form.len(), page.body.len(), 0, 0]);
    let took_nanos = clock::now().since(begun_at).as_nanos() as u64;

    let first = rows(first).await?;
    same("the counts of all keys", Table::of(&first), all)?;
    same("the counts below /a/", Table::of(&rows(second).await?), below_a)?;
    let is_ours = |row: &Value| row["client"].as_str().is_some_and(|client| client.starts_with("10.0.1.40:"));
    demand(first.iter().all(is_ours), "a row names another client")?;
    // The calls came one after the other, and each put waited for the disk.
    let nanos: u64 = first.iter().filter_map(|row| row["nanos"].as_u64()).sum();
    demand((puts..=took_nanos).contains(&nanos), &format!("calls of {took_nanos} ns are counted as {nanos} ns"))
}

/// Waits for `events` events, and returns the bytes of their keys and values.
async fn receive(stream: &mut Call, mut events: usize) -> Verdict<usize> {
    let mut bytes = 0;
    while events > 0 {
        let answer = stream.read::<pb::WatchResponse>().await?;
        events = events.checked_sub(answer.events.len()).ok_or("a watch has got too many events")?;
        bytes += answer.events.iter().map(|event| event.kv.len()).sum::<usize>();
    }
    Ok(bytes)
}

async fn a_flood_keeps_its_sum(root: &Examiner) -> Verdict {
    let viewer = view(root, &format!("ms={INTERVAL_MS}")).await?;
    let get = async |number: u64| root.ask(Method::Range, &json!({"key": base64(format!("/{number}/k"))})).await;
    for start in (0..FLOOD_CALLS).step_by(100) {
        try_join_all((start..start + 100).map(&get)).await?;
    }
    let rows = rows(viewer).await?;
    same("the calls of a flood", rows.iter().filter_map(|row| row["calls"].as_u64()).sum::<u64>(), FLOOD_CALLS)?;
    demand(rows.iter().any(|row| row["folded"] == true), "the flood has replaced no row")
}
