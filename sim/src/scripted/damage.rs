//! The scripted test `damage`: the files of a stopped member meet each mishap that an operator or a disk can cause. The
//! member must refuse to start, say why, and change no file. With its files back it has all its keys.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use quorate_http_server::Method;
use quorate_member::offline::{NO_DATABASE, UNFINISHED};
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::disk::{Disk, OpenMode, read_file};
use quorate_sim_world::clock;
use quorate_sim_world::disk::Death;
use serde_json::json;

use super::Log;
use super::bench::Bench;
use super::verdict::{Verdict, demand, has, same, wait};
use super::wire::base64;

const KEYS: i64 = 30;
const VALUE: [u8; 1000] = [b'v'; 1000];

/// The files of a member that matter, by their paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// What happens to the files, and words from the refusal.
type Mishap<'a> = (&'a dyn Fn(&mut Files), &'a str);

/// Does `work` on the disk of the stopped member.
fn on_disk<T>(bench: &Bench, work: impl FnOnce(&dyn Disk) -> io::Result<T>) -> Verdict<T> {
    let disk = bench.disk(0);
    let result = work(&disk.begin_process());
    disk.end_process(Death::Exit, clock::now());
    result.map_err(|error| format!("the test cannot use the disk: {error}"))
}

fn read_all(bench: &Bench) -> Verdict<Files> {
    let config = &bench.hosts[0].settings.member;
    on_disk(bench, |disk| {
        let mut files = Files::new();
        for dir in [config.data_dir.clone(), config.member_dir(), config.snap_dir(), config.wal_path()] {
            let is_kept = |name: &String| !["member", "snap", "wal", "quorate.lock"].contains(&name.as_str());
            for name in disk.list_dir(&dir)?.into_iter().filter(|name| is_kept(name) && !name.ends_with(".tmp")) {
                files.insert(dir.join(&name), read_file(disk, &dir.join(name))?);
            }
        }
        Ok(files)
    })
}

fn write_all(bench: &Bench, files: &Files) -> Verdict {
    let old = read_all(bench)?;
    on_disk(bench, |disk| {
        let differs = |from: &Files, path: &Path, content| from.get(path) != Some(content);
        for (path, _) in old.iter().filter(|(path, content)| differs(files, path, content)) {
            disk.remove_file(path)?;
        }
        let mut new = files.iter().filter(|(path, content)| differs(&old, path, content));
        new.try_for_each(|(path, content)| disk.open(path, OpenMode::CreateNew)?.write_all_at(content, 0))
    })
}

pub async fn run(mut bench: Bench, log: Log<'_>) -> Verdict {
    bench.configure(|settings| settings.member.wal_segment_bytes = 8 << 10);
    bench.bootstrap().await?;
    let tester = bench.tester(0);
    for key in 0..KEYS {
        tester.ask(Method::Put, &json!({"key": base64(format!("k{key}")), "value": base64(VALUE)})).await?;
    }
    bench.stop(0).await?;
    let config = bench.hosts[0].settings.member.clone();
    let (database, etcd_db) = (config.database_path(), config.snap_dir().join("db"));
    let is_linked = |files: &Files| {
        [&files[&database][..], NO_DATABASE.as_bytes()].map(Some).contains(&files.get(&etcd_db).map(|db| &db[..]))
    };
    demand(is_linked(&read_all(&bench)?), "member/snap/db does not lead to the database")?;
    on_disk(&bench, |disk| disk.remove_file(&etcd_db))?;
    let whole = read_all(&bench)?;
    let segments: Vec<_> = whole.keys().filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
    demand(segments.len() >= 4, "the log has too few segments")?;
    let middle = segments[bench.rng.between(1, segments.len() as u64 - 3) as usize];
    let in_a_value = memchr::memmem::find(&whole[middle], &VALUE).ok_or("a segment has no value")?;
    let in_a_value = in_a_value + bench.rng.below(VALUE.len() as u64) as usize;
    let first_value = |segment: &&PathBuf| Some(((*segment).clone(), memchr::memmem::find(&whole[*segment], &VALUE)?));
    let (last, in_the_last) = segments.iter().rev().find_map(first_value).ok_or("the log has no value")?;
    let change =
        |files: &mut Files, path: &Path, change: &dyn Fn(&mut Vec<u8>)| change(files.entry(path.into()).or_default());
    let mishaps: [Mishap<'_>; 15] = [
        (&|files| drop(files.remove(&database)), "quorate.redb is missing: part of this member's data"),
        (&|files| files.retain(|path, _| !segments.contains(&path)), "wal is missing: part of this member's data"),
        (&|files| drop(files.remove(segments[0])), "begins at entry"),
        (&|files| drop(files.remove(middle)), "Put the missing file back"),
        (&|files| files.retain(|path, _| path <= middle), "but the database holds entries up to"),
        (&|files| change(files, middle, &|log| log[in_a_value] ^= 1), "is damaged at offset"),
        (&|files| change(files, &last, &|log| log[in_the_last] ^= 1), "this is no torn write"),
        (&|files| change(files, middle, &|log| log.truncate(in_a_value)), "is damaged at offset"),
        (&|files| change(files, middle, &|log| log.fill(0)), "the segment's header is missing"),
        (&|files| change(files, middle, &|log| log.clone_from(&whole[segments[0]])), "crc mismatch"),
        (&|files| change(files, &database, &|file| file[..16].fill(b'x')), "quorate.redb: damaged"),
        (&|files| change(files, &database, &Vec::clear), "quorate.redb: damaged"),
        (&|files| change(files, &config.data_dir.join(UNFINISHED), &Vec::clear), "is not complete"),
        (&|files| change(files, &config.member_dir().join(UNFINISHED), &Vec::clear), "is not complete"),
        (&|files| *files = [(etcd_db.clone(), etcd_file())].into(), "this data directory belongs to etcd"),
    ];
    let mut wrong = Vec::new();
    for (number, (mishap, words)) in mishaps.into_iter().enumerate() {
        let mut files = whole.clone();
        mishap(&mut files);
        write_all(&bench, &files)?;
        let refused = bench.refuses_to_start(0, words).await;
        // To open a database marks it as open, so only its presence is compared.
        let mut after = read_all(&bench)?;
        after.iter_mut().chain(&mut files).filter(|(path, _)| **path == database).for_each(|(_, file)| file.clear());
        let verdict = refused.and(demand(after == files, "the refused start has changed files"));
        wrong.extend(verdict.err().map(|what| format!("after mishap {number}, {what}")));
    }
    demand(wrong.is_empty(), &wrong.join("\n"))?;

    // An etcd was started on the directory by mistake.
    let mut files = whole.clone();
    files.insert(etcd_db.clone(), etcd_file());
    write_all(&bench, &files)?;
    for _ in 0..2 {
        bench.start(0).await?;
        let all = json!({"key": base64("k"), "range_end": base64("l"), "count_only": true});
        same("the keys", bench.tester(0).call::<pb::RangeResponse>(Method::Range, &all).await?.count, KEYS)?;
        wait(200).await;
        bench.stop(0).await?;
        has(log, 1, "an etcd was started on this data directory")?;
        let files = read_all(&bench)?;
        same("etcd's database", files.get(&config.snap_dir().join("db.left-by-etcd")), Some(&etcd_file()))?;
        demand(is_linked(&files), "member/snap/db does not lead to the database again")?;
    }
    Ok(())
}

/// The beginning of a bbolt file.
fn etcd_file() -> Vec<u8> {
    [&[0; 16][..], &0xED0C_DAED_u32.to_le_bytes()].concat()
}
