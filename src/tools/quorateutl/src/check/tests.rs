//! Puts damage into copies of a small data directory. Each kind must be found, and the text must say where it is.

use std::fs;
use std::path::{Path, PathBuf};

use redb::{ReadableTable as _, TableDefinition};

use super::{CheckReport, examine};
use crate::testing::{MemberHistory, copy_dir, files_in, run, write_member};

type Rows = TableDefinition<'static, &'static [u8; 12], &'static [u8]>;

const KEY: Rows = TableDefinition::new("key");
const NARROW: Rows = TableDefinition::new("narrow");
const LEASE: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("lease");
const META: TableDefinition<'static, &'static str, &'static [u8]> = TableDefinition::new("meta");

/// One kind of damage: its name, a part of the text that must report it, and the function that causes it.
type DamageCase = (&'static str, &'static str, Box<dyn Fn(&Path)>);

fn case(what: &'static str, text: &'static str, damage: impl Fn(&Path) + 'static) -> DamageCase {
    (what, text, Box::new(damage))
}

fn database(dir: &Path) -> PathBuf {
    dir.join("member/snap/quorate.redb")
}

/// The segments of the log, in order.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("member/wal")).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
    segments.sort();
    segments
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut content = fs::read(path).unwrap();
    change(&mut content);
    fs::write(path, content).unwrap();
}

/// Flips one bit wherever `pattern` occurs.
fn flip_all(path: &Path, pattern: &[u8]) {
    change(path, |content| {
        let places: Vec<usize> =
            (0..content.len() - pattern.len()).filter(|at| content[*at..].starts_with(pattern)).collect();
        assert!(!places.is_empty(), "{} does not contain {pattern:?}", path.display());
        places.into_iter().for_each(|at| content[at] ^= 1);
    });
}

/// Changes the database through redb, so that its own checksums stay right.
fn edit(dir: &Path, change: impl FnOnce(&redb::WriteTransaction)) {
    let database = redb::Database::open(database(dir)).unwrap();
    let mut transaction = database.begin_write().unwrap();
    transaction.set_quick_repair(true);
    change(&transaction);
    transaction.commit().unwrap();
}

fn first_row(transaction: &redb::WriteTransaction, table: Rows) -> ([u8; 12], Vec<u8>) {
    let table = transaction.open_table(table).unwrap();
    let (key, value) = table.first().unwrap().unwrap();
    (*key.value(), value.value().to_vec())
}

fn damage_to_the_log() -> Vec<DamageCase> {
    vec![
        case("a flipped bit in a value", "crc mismatch", |dir| flip_all(&segments(dir)[0], b"value 20 ")),
        case("a flipped bit in a length", "is damaged at offset", |dir| {
            change(&segments(dir)[0], |log| log[7] ^= 0x40)
        }),
        case("a flipped bit in a checksum", "is damaged at offset", |dir| {
            change(&segments(dir)[1], |log| log[30] ^= 1)
        }),
        case("another type of a record", "is damaged at offset", |dir| change(&segments(dir)[0], |log| log[0x49] = 2)),
        case("a segment that was cut off", "does not fit into the 16 left in the file", |dir| {
            change(&segments(dir)[0], |log| log.truncate(0x60));
        }),
        case("an empty segment in the middle", "header is missing", |dir| fs::write(&segments(dir)[1], "").unwrap()),
        case("an empty last segment", "header is missing", |dir| {
            fs::write(segments(dir).last().unwrap(), "").unwrap();
        }),
        case("zeros over synced entries", "had been durable", |dir| {
            change(segments(dir).last().unwrap(), |log| log[512..1024].fill(0));
        }),
        case("a text file as a segment", "is no record length", |dir| {
            fs::write(&segments(dir)[1], "this is no log\n".repeat(100)).unwrap();
        }),
        case("a missing segment in the middle", "segment 0000000000000001 is not in", |dir| {
            fs::remove_file(&segments(dir)[1]).unwrap();
        }),
        case("a missing first segment", "begins at entry", |dir| fs::remove_file(&segments(dir)[0]).unwrap()),
        case("a missing last segment", "the log ends here with entry", |dir| {
            fs::remove_file(segments(dir).last().unwrap()).unwrap();
        }),
        case("no segments", "is missing: part of this member's data", |dir| {
            segments(dir).iter().for_each(|segment| fs::remove_file(segment).unwrap());
        }),
        case("two segments that were exchanged", "crc mismatch", |dir| {
            let segments = segments(dir);
            let (one, two) = (fs::read(&segments[0]).unwrap(), fs::read(&segments[1]).unwrap());
            fs::write(&segments[0], two).unwrap();
            fs::write(&segments[1], one).unwrap();
        }),
        case("a segment that is there twice", "crc mismatch", |dir| {
            let last = segments(dir).pop().unwrap();
            fs::copy(&last, last.with_file_name("00000000000000ff-0000000000000fff.wal")).unwrap();
            let next = format!("{:016x}-{:016x}.wal", segments(dir).len() - 1, 0xfff);
            fs::rename(last.with_file_name("00000000000000ff-0000000000000fff.wal"), last.with_file_name(next))
                .unwrap();
        }),
    ]
}

fn damage_to_the_database() -> Vec<DamageCase> {
    vec![
        case("a missing database", "quorate.redb is missing", |dir| fs::remove_file(database(dir)).unwrap()),
        case("an empty database", "the file is empty", |dir| fs::write(database(dir), "").unwrap()),
        case("a database that was cut off", "quorate.redb: damaged", |dir| {
            change(&database(dir), |file| file.truncate(file.len() / 2));
        }),
        case("a text file as database", "not a database", |dir| {
            fs::write(database(dir), "this is no database\n".repeat(1000)).unwrap();
        }),
        case("a flipped bit in the header", "quorate.redb: damaged", |dir| change(&database(dir), |file| file[2] ^= 1)),
        case("a flipped bit in a stored value", "checksum mismatch", |dir| flip_all(&database(dir), b"value 150 ")),
        case("a flipped bit that no read meets", "the checksums of its pages are wrong", |dir| {
            edit(dir, |transaction| {
                let mut unused = transaction.open_table(Rows::new("unused")).unwrap();
                unused.insert(&[0; 12], &b"never read"[..]).unwrap();
            });
            flip_all(&database(dir), b"never read");
        }),
        case("a flipped bit in a lease", "lease 7: checksum mismatch", |dir| {
            edit(dir, |transaction| {
                let mut leases = transaction.open_table(LEASE).unwrap();
                let mut value = leases.get(7).unwrap().unwrap().value().to_vec();
                value[5] ^= 1;
                leases.insert(7, &value[..]).unwrap();
            });
        }),
        case("a lease under another id", "lease 8: checksum mismatch", |dir| {
            edit(dir, |transaction| {
                let mut leases = transaction.open_table(LEASE).unwrap();
                let value = leases.get(7).unwrap().unwrap().value().to_vec();
                leases.insert(8, &value[..]).unwrap();
            });
        }),
        case("a missing row", "table key: ", |dir| {
            edit(dir, |transaction| {
                let (key, _) = first_row(transaction, KEY);
                transaction.open_table(KEY).unwrap().remove(&key).unwrap();
            });
        }),
        case("a missing row of the index", "table narrow: ", |dir| {
            edit(dir, |transaction| {
                let (key, _) = first_row(transaction, NARROW);
                transaction.open_table(NARROW).unwrap().remove(&key).unwrap();
            });
        }),
        case("a row with the value of another one", "checksum mismatch", |dir| {
            edit(dir, |transaction| {
                let (_, value) = first_row(transaction, KEY);
                let mut table = transaction.open_table(KEY).unwrap();
                let last = *table.last().unwrap().unwrap().0.value();
                table.insert(&last, &value[..]).unwrap();
            });
        }),
        case("an index row with the value of another one", "checksum mismatch", |dir| {
            edit(dir, |transaction| {
                let (_, value) = first_row(transaction, NARROW);
                let mut table = transaction.open_table(NARROW).unwrap();
                let last = *table.last().unwrap().unwrap().0.value();
                table.insert(&last, &value[..]).unwrap();
            });
        }),
        case("a missing table", "table lease: missing", |dir| {
            edit(dir, |transaction| assert!(transaction.delete_table(LEASE).unwrap()));
        }),
        case("a missing record", "membership: missing", |dir| {
            edit(dir, |transaction| {
                transaction.open_table(META).unwrap().remove("membership").unwrap();
            });
        }),
        case("a changed record", "state: checksum mismatch", |dir| {
            edit(dir, |transaction| {
                let mut table = transaction.open_table(META).unwrap();
                let mut value = table.get("state").unwrap().unwrap().value().to_vec();
                value[20] ^= 1;
                table.insert("state", &value[..]).unwrap();
            });
        }),
    ]
}

/// Writes a member with another history beside `dir`.
fn other_member(dir: &Path, history: MemberHistory) -> PathBuf {
    let other = dir.with_file_name("other");
    let into = other.clone();
    // A runtime cannot be started within another one.
    let writer = std::thread::spawn(move || run(|rt| async move { write_member(&rt, &into, history).await }));
    writer.join().unwrap();
    other
}

fn damage_to_the_directory() -> Vec<DamageCase> {
    let stranger = MemberHistory { token: "other", ..MemberHistory::default() };
    let older = MemberHistory { term: 1, ..MemberHistory::default() };
    let newer = MemberHistory { entries: 900, ..MemberHistory::default() };
    vec![
        case("the log of another member", "which the database does not know", move |dir| {
            let other = other_member(dir, stranger);
            fs::remove_dir_all(dir.join("member/wal")).unwrap();
            copy_dir(&other.join("member/wal"), &dir.join("member/wal"));
        }),
        case("one segment of another member", "one of the two is from another log", move |dir| {
            let other = other_member(dir, stranger);
            fs::copy(&segments(&other)[1], &segments(dir)[1]).unwrap();
        }),
        case("a log with another history", "belong to different members", move |dir| {
            let other = other_member(dir, older);
            fs::remove_dir_all(dir.join("member/wal")).unwrap();
            copy_dir(&other.join("member/wal"), &dir.join("member/wal"));
        }),
        case("a database that is newer than the log", "the database holds entries up to", move |dir| {
            fs::copy(database(&other_member(dir, newer)), database(dir)).unwrap();
        }),
        case("a voter that is no member", "its members and Raft's configuration differ", |dir| {
            let miscounted = MemberHistory { stray_voter: Some(7), ..MemberHistory::default() };
            fs::copy(database(&other_member(dir, miscounted)), database(dir)).unwrap();
        }),
        case("an unfinished directory", "is not complete", |dir| {
            fs::write(dir.join("quorate.unfinished"), "").unwrap();
        }),
        case("an interrupted --force-new-cluster", "--force-new-cluster was interrupted", |dir| {
            fs::write(dir.join("member/forcing-new-cluster"), "").unwrap();
        }),
    ]
}

#[test]
fn a_healthy_member_has_no_faults() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path().join("member.data");
    run(|rt| async move {
        write_member(&rt, &dir, MemberHistory::default()).await;
        assert!(segments(&dir).len() >= 3, "{:?}", segments(&dir));
        let before = files_in(&dir);
        let CheckReport { faults, summary } = examine(&rt, &dir, None, None).await.unwrap();
        assert_eq!(faults, Vec::<String>::new());
        assert_eq!(summary[0], "log: entries 1 to 301");
        assert!(summary[2].ends_with("the state after entry 291 of term 2"), "{summary:?}");
        assert!(files_in(&dir) == before, "the examination has changed a file");
    });
}

#[test]
fn each_kind_of_damage_is_found_and_nothing_is_changed() {
    let work = tempfile::tempdir().unwrap();
    let whole = work.path().join("whole");
    run(|rt| async move {
        write_member(&rt, &whole, MemberHistory::default()).await;
        let cases = [damage_to_the_log(), damage_to_the_database(), damage_to_the_directory()];
        let cases: Vec<DamageCase> = cases.into_iter().flatten().collect();
        assert!(cases.len() >= 30, "{} cases", cases.len());
        let mut missed = Vec::new();
        for (what, text, damage) in cases {
            let dir = whole.with_file_name("damaged");
            copy_dir(&whole, &dir);
            damage(&dir);
            let before = files_in(&dir);
            let found = examine(&rt, &dir, None, None).await;
            if !found.as_ref().is_ok_and(|found| found.faults.iter().any(|fault| fault.contains(text))) {
                missed.push(format!("{what}: {text:?} is not in {found:#?}"));
            }
            assert!(files_in(&dir) == before, "{what}: the examination has changed a file");
            fs::remove_dir_all(&dir).unwrap();
            // Some cases write a second member.
            let _ = fs::remove_dir_all(whole.with_file_name("other"));
        }
        assert!(missed.is_empty(), "{}", missed.join("\n"));
    });
}
