//! Does to a data directory what the scripts and guides for etcd do to it.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use super::process::{Daemon, FREE_PORTS, ProcessOutput, quorate, run, send, serving, start};

/// Starts a member in `dir`, writes one key, and stops the member.
fn write_a_key(dir: &Path) {
    let mut daemon = start(dir);
    let (head, _) = send(&serving(&mut daemon), "POST", "/v3/kv/put", r#"{"key":"YQ==","value":"a2VwdA=="}"#);
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    daemon.signal("-TERM");
    drop(daemon.wait());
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

#[test]
fn a_member_whose_directory_is_removed_or_replaced_stops() {
    for is_replaced in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = start(dir.path());
        serving(&mut daemon);
        let script = if is_replaced { "cp -a data new; mv data old; mv new data" } else { "rm -rf data" };
        assert!(Command::new("sh").args(["-ec", script]).current_dir(dir.path()).status().unwrap().success());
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
    let (db, etcds) = (dir.path().join("data/member/snap/db"), "../utl/fixtures/etcd-3.4/member/snap/db");
    fs::remove_file(&db).unwrap();
    fs::copy(etcds, &db).unwrap();
    assert_has_the_key(start(dir.path()));
    assert_eq!(fs::read_link(&db).unwrap(), Path::new("quorate.redb"));
    assert!(fs::read(db.with_extension("left-by-etcd")).unwrap() == fs::read(etcds).unwrap());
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
