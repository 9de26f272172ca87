//! Tests that no recovery uses a revision again, and that none takes it further than it must.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use serde_json::{Value, json};

use super::archive::until;
use super::backups::{ask, kill, put, start_of_three, utl};
use super::client::printed;
use super::process::{Daemon, FREE_PORTS, get, quorate, send, serving, start_serving};

const BILLION: i64 = 1_000_000_000;

/// Starts the only voter with `flags`, and returns the revision of a put.
fn put_after_start(dir: &Path, flags: &[&str]) -> i64 {
    put(dir, &serving(&mut Daemon::start(quorate(dir).args(FREE_PORTS).args(flags))))
}

fn copy(dir: &Path, from: &str, to: &str) {
    let _ = fs::remove_dir_all(dir.join(to));
    assert!(Command::new("cp").args(["-a", from, to]).current_dir(dir).status().unwrap().success());
}

fn stop(daemon: Daemon) {
    drop(daemon.terminate());
}

#[test]
fn a_restore_adds_its_margin_or_the_given_bump_to_the_highest_known_revision() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let (daemon, address) = start_serving(dir);
    // A cluster without a key has no revision that tells it from a new one.
    printed(ask(dir, &address, "snapshot save empty.db"));
    let saved = put(dir, &address);
    printed(ask(dir, &address, "snapshot save s.db"));
    let seen = put(dir, &address);
    kill(daemon);
    let restored = |words: &str| {
        let _ = fs::remove_dir_all(dir.join("data"));
        printed(utl(dir, &format!("snapshot restore --data-dir data {words}")));
        let (daemon, address) = start_serving(dir);
        let found = (put(dir, &address), ask(dir, &address, "get k --rev 1").status.success());
        stop(daemon);
        found
    };
    let day = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 86_400;
    let (first_day, raised) = (day(), ["s.db", "s.db", "empty.db"].map(restored));
    assert!(
        raised.iter().all(|(revision, has_old)| (seen + 1..BILLION / 7).contains(revision) && !has_old),
        "{raised:?}"
    );
    assert!(raised.is_sorted_by(|a, b| a.0 < b.0) || day() != first_day, "{raised:?}");
    assert_eq!(put_after_start(dir, &[]), raised[2].0 + 1, "a restart raises nothing");

    let bumped = "s.db --bump-revision 1000000000 --mark-compacted";
    assert_eq!(restored(bumped), (saved + BILLION + 1, false));
    // The earlier attempt is evidence while its files are at hand.
    fs::rename(dir.join("data"), dir.join("old")).unwrap();
    for words in ["s.db", bumped] {
        let (revision, _) = restored(words);
        assert!((saved + BILLION + 2..i32::MAX.into()).contains(&revision), "{words}: {revision}");
    }
    assert_eq!(restored("s.db --bump-revision 0"), (saved + 1, true));
}

#[test]
fn a_forced_start_of_the_only_voter_raises_once_and_takes_a_bump() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    assert_eq!([(); 2].map(|()| put_after_start(dir, &["--force-new-cluster"])), [2, 3], "a standing flag");
    let first = put_after_start(dir, &[]);
    assert_eq!(put_after_start(dir, &["--force-new-cluster", "--bump-revision=0"]), first + 1);
    assert_eq!(put_after_start(dir, &["--bump-revision=7"]), first + 2);
    let bumped = ["--force-new-cluster", "--bump-revision=1000"];
    assert_eq!([(); 2].map(|()| put_after_start(dir, &bumped)), [first + 1003, first + 1004]);
    put_after_start(dir, &[]);
    assert!((50_000_000..BILLION / 7).contains(&put_after_start(dir, &["--force-new-cluster"])));
}

#[test]
fn a_rollback_that_the_archive_shows_raises_the_revision() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let session = |puts: usize| {
        let mut daemon = Daemon::start(quorate(dir).args(FREE_PORTS).args(["--archive=archive"]));
        let address = serving(&mut daemon);
        let revision = (0..puts).map(|_| put(dir, &address)).max().unwrap();
        let has_it = || printed(utl(dir, "archive list --archive archive -w json")).contains(&format!(":{revision},"));
        until("the archive has the put", || dir.join("archive/series").exists() && has_it());
        stop(daemon);
        revision
    };
    let first = session(1);
    copy(dir, "data", "copy");
    let seen = session(3);
    assert_eq!(seen, first + 3);
    copy(dir, "copy", "data");
    let after = session(1);
    assert!(after > seen, "{after}");
    assert_eq!(session(1), after + 1);

    // The archive's volume is mounted late.
    copy(dir, "copy", "data");
    fs::rename(dir.join("archive"), dir.join("away")).unwrap();
    fs::create_dir(dir.join("archive")).unwrap();
    let mut daemon = Daemon::start(quorate(dir).args(FREE_PORTS).arg("--archive=archive"));
    let address = serving(&mut daemon);
    fs::rename(dir.join("away"), dir.join("archive")).unwrap();
    until("the revision is raised", || put(dir, &address) > after + 1);
}

#[test]
fn a_copy_of_the_only_voter_begins_above_the_revisions_of_the_original() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    put_after_start(dir, &[]);
    printed(utl(dir, "backup --data-dir data --to copy"));
    let seen = put_after_start(dir, &[]);
    fs::remove_dir_all(dir.join("data")).unwrap();
    fs::rename(dir.join("copy"), dir.join("data")).unwrap();
    let after = put_after_start(dir, &[]);
    assert!(after > seen, "{after}");
    assert_eq!(put_after_start(dir, &[]), after + 1);
}

#[test]
fn copies_raise_the_revision_only_if_they_are_a_majority() {
    let work = tempfile::tempdir().unwrap();
    let (dir, names) = (work.path(), ["1", "2", "3"]);
    let session = || {
        let mut all = names.map(|name| start_of_three(dir, name, &[]));
        let revisions = all.each_mut().map(serving).map(|address| put(dir, &address));
        all.into_iter().for_each(kill);
        revisions[0]
    };
    let back_up = |name| drop(printed(utl(dir, &format!("backup --data-dir data-{name} --to copy-{name}"))));
    let put_back = |name| {
        fs::remove_dir_all(dir.join(format!("data-{name}"))).unwrap();
        fs::rename(dir.join(format!("copy-{name}")), dir.join(format!("data-{name}"))).unwrap();
    };
    let first = session();
    back_up("1");
    put_back("1");
    assert_eq!(session(), first + 3);
    names.into_iter().for_each(back_up);
    let seen = session() + 2;
    names.into_iter().for_each(put_back);
    let after = session();
    assert!(after > seen, "{after}");
    assert_eq!(session(), after + 3);

    // The third member has been away since the copies were made, and wins the election.
    names[..2].iter().copied().for_each(back_up);
    let mut two = ["1", "2"].map(|name| start_of_three(dir, name, &[]));
    let address = two.each_mut().map(serving)[0].clone();
    let seen = (0..3).map(|_| put(dir, &address)).max().unwrap();
    two.into_iter().for_each(kill);
    names[..2].iter().copied().for_each(put_back);
    let _third = start_of_three(dir, "3", &[]);
    let mut two = ["1", "2"].map(|name| start_of_three(dir, name, &["--election-timeout=2000"]));
    let address = two.each_mut().map(serving)[0].clone();
    until("the revision is raised", || put(dir, &address) > seen + 1_000_000);
}

#[test]
fn a_restored_cluster_drops_the_old_alarm_and_ends_watches_from_the_future() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    let (daemon, address) = start_serving(dir);
    put(dir, &address);
    send(&address, "PUT", "/v2/keys/k?value=v", "");
    send(&address, "POST", "/v3/maintenance/alarm", r#"{"action":"ACTIVATE","memberID":"7","alarm":"NOSPACE"}"#);
    assert!(printed(ask(dir, &address, "alarm list")).contains("NOSPACE"));
    printed(ask(dir, &address, "snapshot save s.db"));
    kill(daemon);
    fs::remove_dir_all(dir.join("data")).unwrap();
    printed(utl(dir, "snapshot restore s.db --data-dir data --bump-revision 5000 --mark-compacted"));

    let (_daemon, address) = start_serving(dir);
    assert_eq!(put(dir, &address), 5003);
    assert!(ask(dir, &address, "watch k --rev 9000").stderr.contains("compacted"));
    for index in [10, 9000] {
        let (_, body) = get(&address, &format!("/v2/keys/k?wait=true&waitIndex={index}"));
        assert!(body.contains(r#""errorCode":401"#), "{body}");
    }
}

#[test]
fn a_snapshot_record_follows_the_raise_so_that_no_later_program_can_send_it() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path();
    put_after_start(dir, &[]);
    let mut daemon = Daemon::start(quorate(dir).args(FREE_PORTS).arg("--force-new-cluster"));
    daemon.wait_for("raised the revision after a restore or a forced start");
    daemon.wait_for("saved snapshot to disk");
}

#[test]
fn skipped_revisions_are_no_gap_in_the_history_of_an_archive() {
    for names in [&["1"][..], &["1", "2", "3"]] {
        let work = tempfile::tempdir().unwrap();
        let dir = work.path();
        let start = |name: &str, flags: &[&str]| {
            let flags = [flags, &["--archive=archive", "--archive-interval=50ms"]].concat();
            match names.len() {
                1 => Daemon::start(quorate(dir).args(FREE_PORTS).args(flags)),
                _ => start_of_three(dir, name, &flags),
            }
        };
        let put_and_archive = |address: &str| {
            let revision = put(dir, address);
            let history = || ask(dir, address, "history k --from archive -w json");
            until("the archive has the put", || history().stdout.contains(&format!("ends with revision {revision} ")));
            history()
        };
        let mut all = Vec::from_iter(names.iter().map(|name| start(name, &[])));
        let address = serving(&mut all[0]);
        put_and_archive(&address);
        printed(ask(dir, &address, "put precious v"));
        printed(ask(dir, &address, "del precious"));
        put_and_archive(&address);
        all.into_iter().for_each(kill);

        let mut forced = start("1", &["--force-new-cluster"]);
        let address = serving(&mut forced);
        if names.len() > 1 {
            // `localhost` does not prove that this is the machine of the archive's owner.
            printed(utl(dir, "archive take-over --archive archive --peer-url unix://localhost:1"));
        }
        let history: Value = serde_json::from_str(&printed(put_and_archive(&address))).unwrap();
        assert_eq!((history["changes"].as_array().unwrap().len(), &history["gaps"]), (3, &json!([])), "{history}");
        assert!(printed(ask(dir, &address, "undelete precious --from archive --dry-run")).contains("precious"));
    }
}
