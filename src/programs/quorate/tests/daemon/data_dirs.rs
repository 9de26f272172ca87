//! Does to a data directory what the scripts and guides for etcd do to it.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use super::process::{Daemon, FREE_PORTS, ProcessOutput, quorate, run, send, send_with, serving, start, start_serving};

/// Starts a member in `dir`, writes one key, and stops the member.
fn write_a_key(dir: &Path) {
    let mut daemon = start(dir);
    let (head, _) = send(&serving(&mut daemon), "POST", "/v3/kv/put", r#"{"key":"YQ==","value":"a2VwdA=="}"#);
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    drop(daemon.terminate());
}

/// Checks that the member has the key. Returns the daemon.
fn assert_has_the_key(mut daemon: Daemon) -> Daemon {
    let (_, body) = send(&serving(&mut daemon), "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#);
    assert!(body.contains("a2VwdA=="), "{body}");
    daemon
}

fn utl(mut program: Command, words: &str) -> ProcessOutput {
    run(program.arg0("quorateutl").args(words.split(' ')))
}

fn sh(dir: &Path, script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).current_dir(dir).status().unwrap().success(), "{script}");
}

fn assert_db_is_the_database(dir: &Path) {
    let [db, own] =
        ["db", "quorate.redb"].map(|name| dir.join("data/member/snap").join(name).symlink_metadata().unwrap());
    assert!(db.is_file() && db.ino() == own.ino() && db.nlink() == 2, "{db:?}");
}

/// The error with which a member refuses to start.
fn refusal(dir: &Path, flags: &[&str]) -> String {
    let ended = run(quorate(dir).args(FREE_PORTS).args(flags));
    assert_eq!(ended.status.code(), Some(1), "{}", ended.stderr);
    ended.log().last().unwrap()["error"].as_str().unwrap().to_owned()
}

/// Writes a key, and leaves only `bolt.db`: a database of etcd with that key.
fn write_a_database_of_etcd(dir: &Path) {
    write_a_key(dir);
    assert!(utl(quorate(dir), "convert --data-dir data --to etcd").status.success());
    sh(dir, "mv data/member/snap/db bolt.db; rm -r data");
}

#[test]
fn the_file_db_is_a_plain_file_with_the_data() {
    let dir = tempfile::tempdir().unwrap();
    write_a_key(dir.path());
    // The directory as 0.2.0 has left it.
    sh(dir.path(), "cd data; ln -sf quorate.redb member/snap/db; mv member/quorate.lock .");
    let (daemon, address) = start_serving(dir.path());
    assert_db_is_the_database(dir.path());
    assert!(send(&address, "POST", "/v3/maintenance/defragment", "{}").0.starts_with("HTTP/1.1 200"));
    assert_db_is_the_database(dir.path());
    drop(daemon);
    assert!(utl(quorate(dir.path()), "defrag --data-dir data").status.success());
    assert_db_is_the_database(dir.path());

    sh(dir.path(), "tar c -C data/member/snap db | tar x; mv data/member old");
    assert_eq!(dir.path().join("data").read_dir().unwrap().count(), 0, "etcdutl restores only into an empty directory");
    let status = utl(quorate(dir.path()), "snapshot status db --write-out=json");
    assert!(status.stdout.contains(r#""revision":2,"totalKey":1"#), "{}{}", status.stdout, status.stderr);
    sh(dir.path(), "mkdir -p data/member/snap; cp db data/member/snap");
    assert!(refusal(dir.path(), &[]).contains("quorateutl snapshot restore"), "a bootstrap would overwrite the copy");
}

#[test]
fn a_database_of_etcd_without_a_log_bootstraps_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    write_a_database_of_etcd(dir.path());
    for log in ["--wal-dir=", "--wal-dir=log"] {
        sh(dir.path(), "rm -rf data; mkdir -p data/member/snap; cp bolt.db data/member/snap/db");
        assert!(refusal(dir.path(), &[log]).contains("Start with --convert"));
        assert!(
            refusal(dir.path(), &[log, "--convert", "--initial-cluster-state=existing"]).contains("remove and add")
        );
        let two = "--initial-cluster=n1=http://localhost:2380,n2=unix://n2";
        assert!(refusal(dir.path(), &[log, "--convert", two]).contains("restore all members from one file"));
        assert_has_the_key(Daemon::start(quorate(dir.path()).args(FREE_PORTS).args([log, "--convert"])));
        assert_has_the_key(Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg(log)));
    }
    sh(dir.path(), "mv data/member old");
    assert!(refusal(dir.path(), &[]).contains("originals of a conversion are still in data/member.etcd"));
}

#[test]
fn a_restore_without_wal_dir_is_started_with_it() {
    let dir = tempfile::tempdir().unwrap();
    write_a_database_of_etcd(dir.path());
    assert!(utl(quorate(dir.path()), "snapshot restore bolt.db --skip-hash-check --data-dir data").status.success());
    for _ in 0..2 {
        assert_has_the_key(Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--wal-dir=log")));
    }
    assert!(refusal(dir.path(), &[]).contains("is missing"), "the log is in one place only");
}

#[test]
fn an_old_log_in_wal_dir_does_not_undo_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    write_a_database_of_etcd(dir.path());
    let restore = || utl(quorate(dir.path()), "snapshot restore bolt.db --skip-hash-check --data-dir data").status;
    let start = || Daemon::start(quorate(dir.path()).args(FREE_PORTS).arg("--wal-dir=log"));
    assert!(restore().success());
    let deleted = send(&serving(&mut start()), "POST", "/v3/kv/deleterange", r#"{"key":"YQ=="}"#).1;
    assert!(deleted.contains(r#""deleted":"1""#), "{deleted}");
    sh(dir.path(), "mv data old");
    assert!(restore().success());
    assert!(refusal(dir.path(), &["--wal-dir=log"]).contains("would undo the restore"));
    sh(dir.path(), "mv log old");
    assert_has_the_key(start());
    // A member that has run may have an outdated copy of its log.
    sh(dir.path(), "cp old/log/*.wal data/member/wal");
    assert_has_the_key(start());
}

#[test]
fn a_snapshot_in_the_directory_of_a_member_is_not_taken_for_a_leftover() {
    let dir = tempfile::tempdir().unwrap();
    write_a_database_of_etcd(dir.path());
    write_a_key(dir.path());
    sh(dir.path(), "head -c 32 /dev/zero >>bolt.db; mv bolt.db data/member/snap/db");
    assert!(refusal(dir.path(), &[]).contains("member/snap/db is a snapshot"));
    sh(dir.path(), "mv data/member/snap/db snapshot.db");
    assert_has_the_key(start(dir.path()));
}

#[test]
fn a_member_whose_directory_is_removed_or_replaced_stops() {
    for is_replaced in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = start(dir.path());
        serving(&mut daemon);
        let script = if is_replaced { "cp -a data new; mv data old; mv new data" } else { "rm -rf data" };
        sh(dir.path(), script);
        let (status, log) = daemon.wait();
        assert_eq!(status, Ok(1));
        assert!(log.iter().any(|line| line.to_string().contains("was removed or replaced")), "{log:#?}");
    }
}

#[test]
fn a_copy_of_the_file_db_is_restored_after_member_was_moved_away() {
    let dir = tempfile::tempdir().unwrap();
    write_a_key(dir.path());
    fs::copy(dir.path().join("data/member/snap/db"), dir.path().join("copy.db")).unwrap();
    fs::rename(dir.path().join("data/member"), dir.path().join("old")).unwrap();
    let refused = utl(quorate(dir.path()), "--data-dir data snapshot restore copy.db");
    assert!(!refused.status.success() && refused.stderr.contains("--skip-hash-check"), "{}", refused.stderr);
    let restored = utl(quorate(dir.path()), "--data-dir data snapshot restore copy.db --skip-hash-check");
    assert!(restored.status.success(), "{}", restored.stderr);
    assert_has_the_key(start(dir.path()));
}

#[test]
fn a_restore_that_keeps_the_ids_of_several_members_warns() {
    let dir = tempfile::tempdir().unwrap();
    write_a_key(dir.path());
    let warns = |from: &str, to: &str, token: &str| {
        let cluster = "default=http://localhost:2380,other=http://localhost:2381";
        let words = format!(
            "snapshot restore {from}/member/snap/db --skip-hash-check --data-dir {to} --initial-cluster {cluster} \
             --initial-cluster-token {token}"
        );
        let restored = utl(quorate(dir.path()), &words);
        assert!(restored.status.success(), "{}", restored.stderr);
        restored.stderr.contains("can undo the restore")
    };
    assert!(!warns("data", "first", "one"));
    assert!(warns("first", "same", "one"));
    assert!(!warns("first", "other", "two"));
}

#[test]
fn a_database_that_an_etcd_has_left_is_put_aside() {
    let dir = tempfile::tempdir().unwrap();
    write_a_key(dir.path());
    let (db, etcds) =
        (dir.path().join("data/member/snap/db"), "../../tools/quorateutl/fixtures/etcd-3.4/member/snap/db");
    fs::remove_file(&db).unwrap();
    fs::copy(etcds, &db).unwrap();
    assert_has_the_key(start(dir.path()));
    assert_db_is_the_database(dir.path());
    assert!(fs::read(db.with_extension("left-by-etcd")).unwrap() == fs::read(etcds).unwrap());
}

#[test]
fn the_way_back_is_open_when_the_last_v2_key_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let as_root = |address: &str, method| {
        let (head, _) = send_with(address, method, "/v2/keys/x?value=1", "Authorization: Basic cm9vdDpwdw==\r\n", "");
        assert!(head.starts_with("HTTP/1.1 20"), "{head}");
    };
    for (method, is_open) in [("PUT", false), ("DELETE", true)] {
        let (daemon, address) = start_serving(dir.path());
        send(&address, "POST", "/v3/auth/user/add", r#"{"name":"root","password":"pw"}"#);
        send(&address, "POST", "/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#);
        send(&address, "POST", "/v3/auth/enable", "{}");
        assert!(send(&address, "GET", "/v2/keys/", "").0.starts_with("HTTP/1.1 401"));
        as_root(&address, method);
        drop(daemon.terminate());
        let back = utl(quorate(dir.path()), "convert --data-dir data --to etcd");
        assert_eq!(back.status.success(), is_open, "{}", back.stderr);
        assert!(is_open || back.stderr.contains("has 1 files and directories") && back.stderr.contains("--drop-v2"));
    }
}

/// With `fsGroup`, a volume belongs to root and to a group that all containers have. If the test does not run as root, all
/// users are the same one.
#[test]
fn tools_of_other_users_leave_files_that_the_member_can_use_on_a_shared_volume() {
    const GROUP: u32 = 2000;
    let (dir, program) = (tempfile::tempdir().unwrap(), File::open(env!("CARGO_BIN_EXE_quorate")).unwrap());
    let is_root = fs::metadata(dir.path()).unwrap().uid() == 0;
    write_a_key(dir.path());
    fs::copy(dir.path().join("data/member/snap/db"), dir.path().join("copy.db")).unwrap();
    fs::set_permissions(dir.path().join("copy.db"), Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    let as_user = |user: u32| {
        // Other users may not enter the folder of the program.
        let mut command = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
        command.arg0("quorate").env_clear().current_dir(dir.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
        if is_root {
            command.uid(user).gid(if user == 0 { 0 } else { GROUP });
        }
        command
    };
    for tools_user in [1001, 0] {
        for volume in ["data", "backup"].map(|name| dir.path().join(name)) {
            drop(fs::remove_dir_all(&volume));
            fs::create_dir(&volume).unwrap();
            chown(&volume, None, is_root.then_some(GROUP)).unwrap();
            fs::set_permissions(&volume, Permissions::from_mode(0o2775)).unwrap();
        }
        for words in [
            "snapshot restore copy.db --skip-hash-check --data-dir data",
            "backup --data-dir data --to backup",
            "convert --data-dir data --to etcd",
            "convert --data-dir data",
            "defrag --data-dir data",
        ] {
            let done = utl(as_user(tools_user), words);
            assert!(done.status.success(), "{words} by {tools_user}: {}", done.stderr);
        }
        for data_dir in ["--data-dir=data", "--data-dir=backup"] {
            assert_has_the_key(Daemon::start(as_user(1002).args(FREE_PORTS).arg(data_dir)));
        }
    }
}

#[test]
fn a_saved_database_that_was_moved_to_db_is_never_deleted() {
    let dir = tempfile::tempdir().unwrap();
    write_a_key(dir.path());
    // Such a copy has two equal files in place of the link.
    sh(dir.path(), "cp data/member/snap/db saved.db; mv data old; cp -r old data");
    assert_has_the_key(start(dir.path()));
    sh(dir.path(), "rm -r data");
    serving(&mut start(dir.path()));
    sh(dir.path(), "cp saved.db moved.db; mv moved.db data/member/snap/db");
    assert!(refusal(dir.path(), &[]).contains("is another database"));

    sh(dir.path(), "mv data/member/snap/db moved.db; cp saved.db data/member/snap/backup.snap.db");
    let (_daemon, address) = start_serving(dir.path());
    sh(dir.path(), "cmp saved.db data/member/snap/backup.snap.db");
    sh(dir.path(), "mv moved.db data/member/snap/db");
    assert!(send(&address, "POST", "/v3/maintenance/defragment", "{}").0.starts_with("HTTP/1.1 200"));
    sh(dir.path(), "cmp saved.db data/member/snap/db.kept");
}

#[test]
fn a_database_without_its_wal_is_no_empty_volume_at_any_start() {
    let dir = tempfile::tempdir().unwrap();
    write_a_key(dir.path());
    sh(dir.path(), "cp data/member/snap/db saved.db; rm -r data/member/wal");
    let state = r#"{"members": ["n1"], "restore": {"snapshot": "saved.db", "flags": ["--skip-hash-check"]}}"#;
    fs::write(dir.path().join("state.json"), state).unwrap();
    for _ in 0..2 {
        let flags = ["--auto-join", "--desired-state-file=state.json"];
        let mut daemon = Daemon::start(quorate(dir.path()).args(FREE_PORTS).args(flags));
        daemon.wait_until("it waits", |line| {
            assert_ne!(line["msg"], "all volumes are empty; restoring the cluster");
            line["msg"] == "waiting for a majority of the cluster, or for all initial members"
        });
    }
    assert_db_is_the_database(dir.path());
}

#[test]
fn the_wal_is_not_replayed_onto_a_database_of_another_lineage() {
    let dir = tempfile::tempdir().unwrap();
    // Each start begins a term. The last cluster has the indexes of all these files in term 2.
    for name in ["same-term.db", "later-term.db"] {
        write_a_key(dir.path());
        sh(dir.path(), &format!("cp data/member/snap/db {name}"));
    }
    assert!(
        utl(quorate(dir.path()), "snapshot restore same-term.db --skip-hash-check --data-dir new").status.success()
    );
    sh(dir.path(), "rm -r data");
    let (daemon, address) = start_serving(dir.path());
    let put = |_| drop(send(&address, "POST", "/v3/kv/put", r#"{"key":"Yg=="}"#));
    (0..20).for_each(put);
    drop(daemon.terminate());
    sh(dir.path(), "cp data/member/snap/db own.db");
    write_a_key(dir.path());
    for file in ["same-term.db", "later-term.db", "new/member/snap/db"] {
        sh(dir.path(), &format!("cp {file} data/member/snap/db"));
        let ended = start(dir.path()).wait_until("the end", |line| {
            assert_ne!(line["msg"], "ready to serve client requests", "{file}");
            line["msg"] == "cannot start the member"
        });
        assert!(ended["error"].as_str().unwrap().contains("is another database"), "{file}: {ended}");
    }
    sh(dir.path(), "cp own.db data/member/snap/db");
    assert_has_the_key(start(dir.path()));
}

#[test]
fn a_defragmentation_leaves_a_copy_under_way_its_data() {
    let dir = tempfile::tempdir().unwrap();
    write_a_key(dir.path());
    let (_daemon, address) = start_serving(dir.path());
    let mut source = File::open(dir.path().join("data/member/snap/db")).unwrap();
    // The second one begins only when the file that the first has replaced is closed.
    for _ in 0..2 {
        assert!(send(&address, "POST", "/v3/maintenance/defragment", "{}").0.starts_with("HTTP/1.1 200"));
    }
    std::io::copy(&mut source, &mut File::create(dir.path().join("copy.db")).unwrap()).unwrap();
    let status = utl(quorate(dir.path()), "snapshot status copy.db --write-out=json");
    assert!(status.stdout.contains(r#""revision":2,"totalKey":1"#), "{}{}", status.stdout, status.stderr);
}
