//! Fuzz target `auth-snapshot`: imports changed snapshots of a store with users and roles.
//!
//! Half of the inputs flip bits of the file. The others change key-value pairs in its buckets: the values and names of
//! users and roles, and whether authentication is on. Either the import is refused, or the new store has exactly the
//! users and roles of the changed file. Exporting that store and importing the result must give an equal store.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use bytes::Bytes;
use quorate_bolt::testing::Image;
use quorate_bolt::{PAGE_BYTES, Planner, Reader, Writer};
use quorate_proto::authpb::{Role, User};
use quorate_proto::lenient;
use quorate_raft::wal::test_disk::TestDisk;
use quorate_store::{AuthInfo, Command, Replicated, Store, import_snapshot};

use crate::allocation::largest_during;
use crate::auth::bench::{StoreBench, options};
use crate::auth::requests::auth_setup;
use crate::input::FuzzInput;

const SNAPSHOT: &str = "/member/snap/received";
const DATABASE: &str = "/member/snap/db";

/// The largest allowed allocation. It is more than the caches and buffers of a new store take.
const BYTES_MAX: usize = 8 << 20;

/// The pairs of each bucket.
type Buckets = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

/// Runs the target on one input.
pub fn run(input: &[u8]) {
    static VALID: OnceLock<Vec<u8>> = OnceLock::new();
    let valid = VALID.get_or_init(|| {
        let mut bench = StoreBench::create(&TestDisk::default());
        for request in auth_setup() {
            bench.apply(Command::Request(Box::new(request))).expect("a valid request");
        }
        export(&bench.store)
    });
    let mut source = FuzzInput::new(input);
    let file = if source.byte().is_multiple_of(2) {
        flipped(valid.clone(), &mut source)
    } else {
        let mut buckets = buckets_of(valid, |_| true).expect("a valid file");
        change(&mut buckets, &mut source);
        file_of(&buckets)
    };
    let ((), largest_bytes) = largest_during(|| check(&file));
    assert!(largest_bytes <= BYTES_MAX, "{largest_bytes} bytes allocated at once for {} bytes", file.len());
}

fn check(file: &[u8]) {
    let Some((first, exported)) = import(file) else { return };
    // Other buckets may be damaged, if an import does not read them.
    let read = ["auth", "authUsers", "authRoles"];
    let buckets = buckets_of(file, |name| read.iter().any(|one| one.as_bytes() == name)).expect("it was imported");
    let of = |name: &str| buckets.get(name.as_bytes()).into_iter().flatten();
    // etcd allows names that are not UTF-8. They get stand-ins, which can change their order.
    let text = |name: &[u8]| Bytes::from(lenient::text(name));
    let users = of("authUsers").map(|(_, value)| {
        let user: User = lenient::decode(".authpb.User", value.clone().into()).expect("a user");
        (text(&user.name), User { name: text(&user.name), ..user })
    });
    assert!(first.auth.users().values().eq(BTreeMap::from_iter(users).values()));
    let roles = of("authRoles").map(|(_, value)| {
        let role: Role = lenient::decode(".authpb.Role", value.clone().into()).expect("a role");
        (text(&role.name), Role { name: text(&role.name), ..role })
    });
    assert!(first.auth.roles().values().eq(BTreeMap::from_iter(roles).values()));
    let enabled = of("auth").find(|(key, _)| *key == b"authEnabled").map(|(_, value)| value[..] == [1]);
    assert_eq!(first.auth.is_enabled(), enabled.unwrap_or(false));
    // Checking a right must not panic, whatever permissions were imported.
    for username in first.auth.users().keys() {
        let info = AuthInfo { username: username.clone(), revision: first.auth.revision() };
        let _ = first.auth.check_range(&info, b"a", b"b");
    }
    let (second, exported_again) = import(&exported).expect("a snapshot of a store");
    assert_eq!(second, first, "the state after another snapshot");
    assert!(exported_again == exported, "the snapshot of a copy is another one");
}

/// Imports a snapshot. Returns the state of the new store and its own snapshot, or `None` if the file is refused.
fn import(file: &[u8]) -> Option<(Replicated, Vec<u8>)> {
    let disk = TestDisk::default();
    disk.put(Path::new(SNAPSHOT), file.to_vec());
    import_snapshot(&disk.rt(), Path::new(SNAPSHOT), Path::new(DATABASE), &options()).ok()?;
    let store = Store::open(&disk.rt(), Path::new(DATABASE), options()).expect("a database that was just written");
    Some((store.replicated(), export(&store)))
}

fn export(store: &Store) -> Vec<u8> {
    let mut export = store.reader().view().snapshot().expect("a whole store");
    let mut file = Vec::new();
    while let Some(chunk) = export.next_chunk().expect("a whole store") {
        file.extend_from_slice(&chunk);
    }
    file
}

/// Reads the buckets whose names are `wanted`.
fn buckets_of(file: &[u8], wanted: impl Fn(&[u8]) -> bool) -> Option<Buckets> {
    let reader = Reader::open(Box::new(Image(file.to_vec())), Path::new(SNAPSHOT)).ok()?;
    let pairs = |bucket: &quorate_bolt::Bucket| -> Option<BTreeMap<Vec<u8>, Vec<u8>>> {
        bucket.entries().map(|pair| pair.ok().map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
    };
    let buckets = reader.buckets().filter(|(name, _)| wanted(name));
    buckets.map(|(name, bucket)| Some((name.to_vec(), pairs(bucket)?))).collect()
}

fn file_of(buckets: &Buckets) -> Vec<u8> {
    let mut planner = Planner::new(PAGE_BYTES);
    for (name, pairs) in buckets {
        planner.bucket(name.len());
        pairs.iter().for_each(|(key, value)| planner.pair(key.len(), value.len()));
    }
    let mut writer = Writer::new(planner.finish());
    for (name, pairs) in buckets {
        writer.bucket(name).expect("names in order");
        pairs.iter().for_each(|(key, value)| writer.pair(key, value).expect("keys in order"));
    }
    writer.finish().expect("as planned");
    std::iter::from_fn(|| writer.pop_chunk()).flatten().collect()
}

/// Flips a few bits, only in bytes that are not zero, because most of a file is padding.
fn flipped(mut file: Vec<u8>, source: &mut FuzzInput<'_>) -> Vec<u8> {
    let used: Vec<usize> = (0..file.len()).filter(|at| file[*at] != 0).collect();
    for _ in 0..1 + source.byte() % 4 {
        file[used[source.below(used.len())]] ^= 1 << (source.byte() % 8);
    }
    file
}

/// Changes the pairs of users, roles and settings.
fn change(buckets: &mut Buckets, source: &mut FuzzInput<'_>) {
    for _ in 0..source.byte() % 4 {
        let name = ["auth", "authUsers", "authRoles"][usize::from(source.byte() % 3)];
        let pairs = buckets.entry(name.into()).or_default();
        let keys: Vec<Vec<u8>> = pairs.keys().cloned().collect();
        let Some(key) = keys.get(source.below(keys.len())).cloned() else { continue };
        let value = pairs.entry(key.clone()).or_default();
        let at = source.below(value.len());
        match source.byte() % 6 {
            0 if !value.is_empty() => value[at] ^= 1 << (source.byte() % 8),
            1 => value.truncate(at),
            2 => {
                let len_bytes = usize::from(source.byte() % 16);
                value.splice(at..at, source.bytes(len_bytes).iter().copied());
            }
            3 => drop(pairs.remove(&key)),
            4 => {
                let value = value.clone();
                // A key must not be empty.
                let len_bytes = usize::from(source.byte() % 4);
                pairs.insert([b"a", source.bytes(len_bytes)].concat(), value);
            }
            _ => drop(buckets.remove(name.as_bytes())),
        }
    }
}
