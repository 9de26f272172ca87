//! Tests which cluster writes to an archive, and which keys its last state needs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use age::secrecy::ExposeSecret as _;

use super::client::{ctl, printed};
use super::process::{Daemon, FREE_PORTS, PATIENCE, ProcessOutput, get, quorate, run, serving};

const SNAPSHOT_WRITTEN: &str = "wrote a snapshot to the archive";
/// Makes a member read the owner record once a second.
const OFTEN: &str = "--archive-snapshot-interval=1s";

/// The only voter, with the data directory `data`. It advertises `port`, and listens elsewhere.
fn member(dir: &Path, data: &str, port: u16) -> Command {
    let (mut command, url) = (quorate(dir), format!("http://127.0.0.1:{port}"));
    command.args(&FREE_PORTS[..4]).args(["--archive=archive", "--archive-interval=50ms", "--data-dir", data]);
    command.args(["--initial-advertise-peer-urls", &url, "--initial-cluster", &format!("n1={url}")]);
    command
}

fn utl(dir: &Path, line: &str) -> ProcessOutput {
    run(quorate(dir).arg("quorateutl").args(line.split(' ')))
}

fn stop(daemon: Daemon) {
    assert_eq!(daemon.terminate().0, Err(15), "it ends by the signal");
}

pub fn until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "{what}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Waits until the member refuses its archive. Returns the arguments of the command that it names.
fn refusal(daemon: &mut Daemon) -> String {
    let line = daemon.wait_until("a refusal", |line| line.to_string().contains("take-over"));
    line["msg"].as_str().unwrap().split('`').nth(1).unwrap().strip_prefix("quorateutl ").unwrap().to_owned()
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut all = Vec::from_iter(paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }));
    all.sort();
    all
}

#[test]
fn a_clone_stays_out_of_the_archive_until_it_takes_it_over() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, archive) = (dir.path(), dir.path().join("archive"));
    let mut real = Daemon::start(&mut member(dir, "real", 1));
    real.wait_for(SNAPSHOT_WRITTEN);
    stop(real);
    assert!(Command::new("cp").args(["-a", "real", "clone"]).current_dir(dir).status().unwrap().success());

    let (before, mut clone) = (files_in(&archive), Daemon::start(member(dir, "clone", 2).arg(OFTEN)));
    let address = serving(&mut clone);
    printed(run(ctl(dir, &address).args(["put", "staging", "1"])));
    let shows = |value: &str| {
        get(&address, "/metrics").1.contains(&format!("needs_takeover{{peer_url=\"http://127.0.0.1:2\"}} {value}"))
    };
    until("the metric shows the refusal", || shows("1"));
    assert_eq!(files_in(&archive), before);

    let mut real = Daemon::start(member(dir, "real", 1).arg(OFTEN));
    real.wait_for("this member writes the archive");
    printed(utl(dir, "archive take-over --archive archive --peer-url http://127.0.0.1:2"));
    until("the clone owns the archive", || shows("0"));
    assert_eq!(refusal(&mut real), "archive take-over --archive archive --peer-url http://127.0.0.1:1");
}

#[test]
fn a_restored_cluster_takes_the_archive_only_at_the_owners_address() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut lost = Daemon::start(&mut member(dir, "lost", 1));
    lost.wait_for(SNAPSHOT_WRITTEN);
    stop(lost);
    let empty = run(member(dir, "empty", 1).arg("--initial-cluster-token=other"));
    assert!(empty.stderr.contains("the archive has data"), "{}", empty.stderr);

    let restore = |data: &str, port: u16| {
        let url = format!("http://127.0.0.1:{port}");
        let flags = format!("--name n1 --initial-cluster n1={url} --initial-advertise-peer-urls {url}");
        printed(utl(dir, &format!("snapshot restore --archive archive --data-dir {data} {flags}")))
    };
    restore("drill", 2);
    refusal(&mut Daemon::start(&mut member(dir, "drill", 2)));
    restore("restored", 1);
    Daemon::start(&mut member(dir, "restored", 1)).wait_for(SNAPSHOT_WRITTEN);
    let again = restore("again", 1);
    assert!(again.split_whitespace().any(|word| word.starts_with("2-")), "{again}");
}

#[test]
fn the_archive_records_that_a_rollback_was_undone() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, archive) = (dir.path(), dir.path().join("archive"));
    let write = |data: &str, value: &str, awaited: &str| {
        let mut daemon = Daemon::start(&mut member(dir, data, 1));
        printed(run(ctl(dir, &serving(&mut daemon)).args(["put", "/key", value])));
        if daemon.log.iter().all(|line| line["msg"] != awaited) {
            daemon.wait_for(awaited);
        }
        stop(daemon);
    };
    write("real", "shared", SNAPSHOT_WRITTEN);
    assert!(Command::new("cp").args(["-a", "real", "image"]).current_dir(dir).status().unwrap().success());
    write("real", "original", "this member writes the archive");
    write("image", "rolled-back", SNAPSHOT_WRITTEN);
    let is_of_the_fork = |path: &&PathBuf| path.strip_prefix(&archive).unwrap().to_str().unwrap().starts_with("2-");
    for path in
        files_in(&archive).iter().filter(is_of_the_fork).filter(|it| it.parent().unwrap().ends_with("snapshots"))
    {
        fs::remove_file(path).unwrap();
    }
    let restore = |flags: &str| utl(dir, &format!("snapshot restore --archive archive --data-dir {flags}"));
    for flags in ["a", "a --to-revision 3"] {
        let said = restore(flags);
        assert!(!said.status.success() && said.stderr.contains("abandoned"), "{}", said.stdout);
    }
    printed(restore("before --to-revision 2"));

    write("real", "returned", "recorded that this series of the archive is written last");
    // The original begins above the revisions that the rollback has given out.
    let restored = printed(restore("a"));
    let revision: i64 = restored.split_whitespace().nth(2).unwrap().parse().unwrap();
    assert!(revision > 100_000_000 && restored.contains(" 1-"), "{restored}");
    printed(utl(dir, "archive verify --archive archive"));
}

#[test]
fn nothing_is_written_into_the_mount_point_of_a_missing_volume() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, archive) = (dir.path(), dir.path().join("archive"));
    let mut daemon = Daemon::start(&mut member(dir, "data", 1));
    daemon.wait_for(SNAPSHOT_WRITTEN);
    stop(daemon);
    fs::rename(&archive, dir.join("volume")).unwrap();
    fs::create_dir(&archive).unwrap();
    let mut daemon = Daemon::start(member(dir, "data", 1).arg(OFTEN));
    let command = refusal(&mut daemon);
    assert_eq!(files_in(&archive), [] as [PathBuf; 0]);
    assert!(printed(utl(dir, &command)).contains("a new archive begins"));
    daemon.wait_for(SNAPSHOT_WRITTEN);
}

#[test]
fn a_backup_with_which_the_owner_has_served_is_restored_only_after_a_takeover() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let mut old = Daemon::start(quorate(dir).args(FREE_PORTS));
    printed(run(ctl(dir, &serving(&mut old)).args(["snapshot", "save", "seed.db"])));
    fs::write(dir.join("desired"), r#"{"members": ["n1"], "restore": {"snapshot": "seed.db"}}"#).unwrap();
    let start = |data| Daemon::start(member(dir, data, 1).args(["--auto-join", "--desired-state-file=desired"]));
    start("first").wait_for(SNAPSHOT_WRITTEN);
    let mut second = start("second");
    second.wait_until("a refusal", |line| line.to_string().contains("may have later writes"));
    printed(utl(dir, "archive take-over archive --peer-url http://127.0.0.1:1"));
    second.wait_for(SNAPSHOT_WRITTEN);
}

#[test]
fn the_new_key_restores_although_a_member_with_the_old_key_wrote_after_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, [old, new]) = (dir.path(), [(); 2].map(|()| age::pq::Identity::generate()));
    fs::write(dir.join("new"), new.to_string().expose_secret()).unwrap();
    let start = |key: &age::pq::Identity| {
        Daemon::start(member(dir, "data", 1).arg(format!("--archive-recipients={}", key.to_public())))
    };
    for key in [&old, &new, &old] {
        let mut daemon = start(key);
        daemon.wait_for(SNAPSHOT_WRITTEN);
        stop(daemon);
    }
    // A member that only helps after an election writes pieces, and no snapshot.
    let all = files_in(&dir.join("archive"));
    fs::remove_file(all.iter().rfind(|path| path.parent().unwrap().ends_with("snapshots")).unwrap()).unwrap();
    let _daemon = start(&new);
    until("the new key restores", || utl(dir, "snapshot restore --archive archive --identity new").status.success());
}
