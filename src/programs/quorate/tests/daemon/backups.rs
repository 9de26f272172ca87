//! Tests that a backup has all acknowledged writes, or says that it is only a rescue copy.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use serde_json::Value;

use super::client::{ctl, printed};
use super::process::{Daemon, ProcessOutput, quorate, run, send, serving, start, start_serving};

/// Runs `quoratectl` with the words of `line`.
pub fn ask(dir: &Path, address: &str, line: &str) -> ProcessOutput {
    run(ctl(dir, address).args(line.split(' ')))
}

pub fn utl(dir: &Path, line: &str) -> ProcessOutput {
    run(quorate(dir).arg("quorateutl").args(line.split_whitespace()))
}

/// Writes a key, and returns its revision.
pub fn put(dir: &Path, address: &str) -> i64 {
    let response: Value = serde_json::from_str(&printed(ask(dir, address, "put k v -w json"))).unwrap();
    response["header"]["revision"].as_i64().unwrap()
}

pub fn kill(daemon: Daemon) {
    daemon.signal("-KILL");
    drop(daemon.wait());
}

/// Starts one of three members, whose peer URLs are sockets in `dir`.
pub fn start_of_three(dir: &Path, name: &str, flags: &[&str]) -> Daemon {
    let peer_urls = |flag: &str| format!("--{flag}-peer-urls=unix://localhost:{name}");
    let cluster = "--initial-cluster=1=unix://localhost:1,2=unix://localhost:2,3=unix://localhost:3";
    let mut command = quorate(dir);
    command.args([&format!("--name={name}"), &format!("--data-dir=data-{name}"), cluster]);
    command.args(["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:2379"]);
    Daemon::start(command.args([peer_urls("listen"), peer_urls("initial-advertise")]).args(flags))
}

#[test]
fn a_survivor_gives_only_a_rescue_copy_and_continues_above_the_lost_revisions() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let [mut first, mut second, mut survivor] = ["1", "2", "3"].map(|name| start_of_three(dir, name, &[]));
    let [address, _, at_survivor] = [&mut first, &mut second, &mut survivor].map(serving);
    printed(ask(dir, &at_survivor, "snapshot save good.db"));
    let good = fs::read(dir.join("good.db")).unwrap();
    let seen = put(dir, &address);
    kill(first);
    kill(second);

    let refused = ask(dir, &at_survivor, "--command-timeout=2s snapshot save good.db");
    assert!(refused.status.code() == Some(5) && refused.stderr.contains("--rescue"), "{}", refused.stderr);
    assert!(!ask(dir, &at_survivor, "snapshot save --rescue good.db").status.success());
    assert!(fs::read(dir.join("good.db")).unwrap() == good && !dir.join("good.db.part").exists());
    assert!(printed(ask(dir, &at_survivor, "snapshot save --rescue rescue.db")).starts_with("Rescue copy saved"));
    printed(utl(dir, "snapshot status rescue.db"));
    assert!(utl(dir, "backup --data-dir data-3 --to copy --timeout 1ms").stderr.contains("cannot confirm"));

    kill(survivor);
    // Without a quorum it never becomes ready.
    let mut restarted = start_of_three(dir, "3", &[&format!("--listen-client-urls=http://{at_survivor}")]);
    restarted.wait_for("now serving peer/client/metrics");
    printed(ask(dir, &at_survivor, "snapshot save --rescue again.db"));
    kill(restarted);
    let mut forced = start_of_three(dir, "3", &["--force-new-cluster"]);
    let address = serving(&mut forced);
    let after = put(dir, &address);
    assert!(after > seen + 1_000_000, "{after}");
    assert!(ask(dir, &address, &format!("get k --rev {seen}")).stderr.contains("has been compacted"));
    // The flag counts once.
    kill(forced);
    assert_eq!(put(dir, &serving(&mut start_of_three(dir, "3", &["--force-new-cluster"]))), after + 1);
}

#[test]
fn two_saves_share_no_file_and_the_last_snapshot_of_each_cluster_stays() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let (daemon, address) = start_serving(dir);
    let other = File::create(dir.join("s.db.part")).unwrap();
    other.set_permissions(Permissions::from_mode(0o644)).unwrap();
    other.lock().unwrap();
    assert!(ask(dir, &address, "snapshot save s.db").stderr.contains("another command is saving"));
    drop(other);
    put(dir, &address);
    printed(ask(dir, &address, "snapshot save --keep-last s.db"));
    printed(ask(dir, &address, "snapshot save --keep-last s.db"));
    assert_eq!(fs::metadata(dir.join("s.db")).unwrap().mode() & 0o777, 0o600);
    let real = fs::read(dir.join("s.db")).unwrap();

    kill(daemon);
    fs::remove_dir_all(dir.join("data")).unwrap();
    printed(ask(dir, &serving(&mut start(dir)), "snapshot save --keep-last s.db"));
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let kept = Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|end| end == "snapshot")));
    assert!(kept.len() == 2 && kept.iter().any(|path| fs::read(path).unwrap() == real), "{kept:?}");
}

#[test]
fn the_database_of_a_killed_member_is_restored_with_its_wal_and_for_its_owner_alone() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let (daemon, address) = start_serving(dir);
    let last = (0..3).map(|_| put(dir, &address)).max().unwrap();
    kill(daemon);
    fs::create_dir(dir.join("shared")).unwrap();
    fs::set_permissions(dir.join("shared"), Permissions::from_mode(0o775)).unwrap();
    printed(utl(
        dir,
        "snapshot restore data/member/snap/db --skip-hash-check --bump-revision 0 --data-dir shared/data",
    ));
    assert_eq!(fs::metadata(dir.join("shared/data/member/snap/db")).unwrap().mode() & 0o777, 0o600);
    assert_eq!(put(dir, &serving(&mut start(&dir.join("shared")))), last + 1);
}

#[test]
fn the_copy_of_a_stopped_member_has_no_token() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let (daemon, address) = start_serving(dir);
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        printed(ask(dir, &address, line));
    }
    let (_, response) = send(&address, "POST", "/v3/auth/authenticate", r#"{"name":"root","password":"secret"}"#);
    let secret = response.split_once(r#""token":""#).unwrap().1.split('.').next().unwrap();
    drop(daemon.terminate());
    printed(utl(dir, "backup --data-dir data --to copy/data"));
    let has_token = |data: &str| {
        std::process::Command::new("grep").args(["-rqF", secret]).arg(dir.join(data)).status().unwrap().success()
    };
    assert_eq!(["data", "copy"].map(has_token), [true, false]);
    let mut copy = start(&dir.join("copy"));
    printed(ask(dir, &serving(&mut copy), "--user root:secret put k v"));
}
