//! Asks the commands of `quorateutl` that only read about the files that a run has left. Their output must agree with what a
//! start would find there, and each filter must select exactly its lines of the whole dump.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::FutureExt as _;
use prost::Message as _;
use quorate_member::MemberConfig;
use quorate_member::offline::{LoggedRequest, StoppedMember};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_sim_world::rng::Rng;
use quorate_store::View;
use quorate_types::Revision;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::scripted::verdict::{Verdict, demand, same};

const SNAPSHOT: &str = "/inspected.db";

/// Inspects the stopped member in `data_dir`, and changes none of its files.
pub fn inspect(rt: &Rt, data_dir: &Path, rng: &mut Rng) -> Verdict {
    let (rt, config) = (quorate_utl::read_only(rt), MemberConfig::single("", data_dir, "", ""));
    // The rest is dropped here, and with it the lock of the log.
    let StoppedMember { store, entries, id, cluster_id, .. } =
        StoppedMember::open(&quorate_utl::read_only(&rt), &config).map_err(text)?;
    let (view, dir) = (store.reader().view(), data_dir.to_string_lossy());
    let head = json!({"type": "log", "member": id.to_string(), "cluster": cluster_id.to_string()});
    database(&rt, &dir, &view, rng)?;
    log(&rt, &dir, head, &entries, rng)?;
    hashes(&rt, &dir, &view, rng)
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// The lines that a command prints as JSON.
fn ask(rt: &Rt, words: &[&str]) -> Verdict<Vec<Value>> {
    let words = [&["-w", "json"], words].concat();
    let output = quorate_utl::stdout_on(rt, &words).now_or_never().expect("only a lock could make it wait");
    let output = output.map_err(|why| format!("quorateutl {}: {why}", words.join(" ")))?;
    output.lines().map(|line| serde_json::from_str(line).map_err(text)).collect()
}

/// Bytes as the manual says that a dump shows them.
fn shown(bytes: &[u8]) -> Value {
    let parts = bytes.utf8_chunks().map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii()));
    parts.collect::<String>().into()
}

fn database(rt: &Rt, dir: &str, view: &View, rng: &mut Rng) -> Verdict {
    let all = ask(rt, &["dump", "db", "--data-dir", dir])?;
    let count = |kind: &str| all.iter().filter(|line| line["type"] == kind).count();
    let (auth, kinds) = (view.auth(), ["state", "member", "removed", "alarm", "lease", "user", "role"]);
    let [members, removed] = [view.members().len(), view.removed().len()];
    let wanted =
        [1, members, removed, view.alarms().len(), view.leases().len(), auth.users().size(), auth.roles().size()];
    same(&format!("the number of lines of {kinds:?} in `dump db`"), kinds.map(count), wanted)?;

    let mut replayed = BTreeMap::new();
    for line in all.iter().filter(|line| line["key"].is_string()) {
        let facts = json!([line["value"], line["revision"], line["create_revision"], line["version"], line["lease"]]);
        replayed.insert(line["key"].to_string(), (line["type"] == "put").then_some(facts));
    }
    let every_key = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    for encoded in view.range(&every_key).map_err(text)?.kvs {
        let pair = KeyValue::decode(encoded).map_err(text)?;
        let (key, lease) = (shown(&pair.key).to_string(), format!("{:x}", pair.lease));
        let facts = json!([shown(&pair.value), pair.mod_revision, pair.create_revision, pair.version, lease]);
        same(&format!("the last line about {key} in `dump db`"), replayed.remove(&key).flatten(), Some(facts))?;
    }
    // A restore that raises the revision leaves a row with the empty key.
    replayed.remove(&shown(b"").to_string());
    replayed.retain(|_, facts| facts.is_some());
    demand(replayed.is_empty(), &format!("`dump db` lacks the deletions of {:?}", replayed.keys()))?;

    // The filters are those of one line, so that they meet their edges.
    let line = rng.pick(&all);
    let (kind, key) = (line["type"].as_str().unwrap_or_default(), line["key"].as_str().unwrap_or_default());
    let prefix: String = key.chars().take_while(char::is_ascii_graphic).take_while(|letter| *letter != '\\').collect();
    let at = line["revision"].as_i64().unwrap_or(1);
    let revision = |line: &Value| line["revision"].as_i64().filter(|_| line["key"].is_string());
    let (filter, selects): (_, &dyn Fn(&Value) -> bool) = match rng.below(4) {
        0 => (format!("--from-rev={at}"), &|line| revision(line).is_some_and(|revision| revision >= at)),
        1 => (format!("--to-rev={at}"), &|line| revision(line).is_some_and(|revision| revision <= at)),
        2 if !prefix.is_empty() => {
            (format!("--prefix={prefix}"), &|line| line["key"].as_str().is_some_and(|key| key.starts_with(&prefix)))
        }
        _ => (format!("--type={kind}"), &|line| line["type"] == kind),
    };
    let wanted: Vec<_> = all.iter().filter(|line| selects(line)).cloned().collect();
    same(&format!("`dump db {filter}`"), ask(rt, &["dump", "db", "--data-dir", dir, &filter])?, wanted)
}

fn log(rt: &Rt, dir: &str, head: Value, entries: &[Entry], rng: &mut Rng) -> Verdict {
    let all = ask(rt, &["dump", "wal", "--data-dir", dir])?;
    let (heads, lines): (Vec<_>, Vec<_>) = all.into_iter().partition(|line| line["type"] == "log");
    same("the head of `dump wal`", heads, [head])?;
    let last: BTreeMap<_, _> = lines.iter().map(|line| (line["index"].as_u64(), line)).collect();
    for entry in entries {
        let what = format!("the entry {} in `dump wal`", entry.index());
        let line = last.get(&Some(entry.index())).ok_or_else(|| format!("{what} is missing"))?;
        let (kind, field, value) = match LoggedRequest::decode(entry.data.clone().unwrap_or_default()) {
            _ if entry.r#type() == EntryType::EntryConfChange => ("conf-change".to_owned(), "", Value::Null),
            _ if entry.data().is_empty() => ("empty".to_owned(), "", Value::Null),
            Ok(LoggedRequest::V2(v2)) if v2.prev_index != 0 => {
                (format!("v2-{}", v2.method.to_lowercase()), "prev_index", v2.prev_index.into())
            }
            Ok(LoggedRequest::V3(v3)) => match v3.put.filter(|put| !put.key.is_empty()) {
                Some(put) => ("put".to_owned(), "key", shown(&put.key)),
                None => continue,
            },
            _ => continue,
        };
        same(
            &what,
            json!([line["term"], line["request"], line["content"][field]]),
            json!([entry.term(), kind, value]),
        )?;
    }
    if lines.is_empty() {
        return Ok(());
    }
    let line = rng.pick(&lines);
    let (at, kind) = (line["index"].as_u64(), line["request"].as_str().unwrap_or_default());
    let (filter, selects): (_, &dyn Fn(&Value) -> bool) = match rng.below(3) {
        0 => (format!("--from-index={}", line["index"]), &|line| line["index"].as_u64() >= at),
        1 => (format!("--to-index={}", line["index"]), &|line| line["index"].as_u64() <= at),
        _ => (format!("--type={kind}"), &|line| line["request"] == kind),
    };
    let wanted: Vec<_> = lines.iter().filter(|line| selects(line)).cloned().collect();
    same(&format!("`dump wal {filter}`"), ask(rt, &["dump", "wal", "--data-dir", dir, &filter])?, wanted)
}

fn hashes(rt: &Rt, dir: &str, view: &View, rng: &mut Rng) -> Verdict {
    let (mut export, mut content) = (view.snapshot().map_err(text)?, Vec::new());
    while let Some(chunk) = export.next_chunk().map_err(text)? {
        content.extend_from_slice(&chunk);
    }
    content.extend(Sha256::digest(&content));
    rt.open(Path::new(SNAPSHOT), OpenMode::CreateNew).and_then(|file| file.write_all_at(&content, 0)).map_err(text)?;
    let status = ask(rt, &["snapshot", "status", SNAPSHOT])?.pop().unwrap_or_default();
    same("the number of keys in `snapshot status`", status["totalKey"].as_u64(), Some(view.key_count()))?;

    let known = (view.compact_revision().0 + 1).clamp(1, view.revision().0)..=view.revision().0;
    let earlier = rng.between(known.start().cast_unsigned(), known.end().cast_unsigned()).cast_signed();
    let at = if rng.percent(50) { earlier } else { 0 };
    let wanted = view.hash_kv(Revision(at)).ok().map(|hash| json!(hash.hash));
    for path in [dir, SNAPSHOT] {
        let output = ask(rt, &["hashkv", path, &format!("--rev={at}")]);
        let hash = output.as_ref().ok().and_then(|lines| Some(lines.first()?["hash"].clone()));
        demand(hash == wanted, &format!("`hashkv {path} --rev={at}` gives {output:?}, and the member {wanted:?}"))?;
    }
    Ok(())
}
