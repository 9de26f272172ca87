//! Converts a member whose log has a directory of its own, also after a crash at each of the steps.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io};

use quorate_member::offline::{UNFINISHED, claim};
use quorate_member::{DataDirError, MemberConfig};
use quorate_runtime::Rt;

use super::{Owner, convert, convert_for_start, kept_with_log, options};
use crate::convert::Original;
use crate::disks::hooks::{DiskHooks, with_hooks};
use crate::failure::Outcome;
use crate::testing::{MemberHistory, copy_dir, run, with_member, write_member};

/// Writes a member into `work/data`, with its log in `work/log`.
async fn write_with_log(rt: &Rt, work: &Path) -> (PathBuf, PathBuf) {
    let (dir, log) = (work.join("data"), work.join("log"));
    write_member(rt, &dir, MemberHistory { entries: 120, ..MemberHistory::default() }).await;
    fs::rename(dir.join("member/wal"), &log).unwrap();
    (dir, log)
}

async fn convert_both(rt: &Rt, dir: &Path, log: &Path, to: Owner) -> Outcome<Option<Original>> {
    convert(rt, &options(dir, Some(log), to), &|_line| Ok(())).await
}

/// The names in a directory, without the space that is prepared for the next segment.
fn names(rt: &Rt, dir: &Path) -> Vec<String> {
    rt.list_dir(dir).unwrap().into_iter().filter(|name| !name.ends_with(".tmp")).collect()
}

#[test]
fn a_log_with_a_directory_of_its_own_stays_there() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let (dir, log) = write_with_log(&rt, work.path()).await;
        let before = kept_with_log(&rt, &dir, Some(&log));
        let segments = names(&rt, &log);

        let original = convert_both(&rt, &dir, &log, Owner::Etcd).await.unwrap().unwrap();
        assert_eq!(original, Original { member: dir.join("member.quorate"), log: Some(log.join("log.quorate")) });
        assert_eq!(names(&rt, &log.join("log.quorate")), segments);
        assert_eq!(names(&rt, &dir.join("member")), ["snap"]);

        let missing = convert_for_start(&rt, &dir, None).await.unwrap_err();
        assert!(missing.contains("has no log. If the member has a --wal-dir, give it"), "{missing}");

        let converted = convert_for_start(&rt, &dir, Some(&log)).await.unwrap();
        let original = Original { member: dir.join("member.etcd"), log: Some(log.join("log.etcd")) };
        assert_eq!(converted, Some(original));
        assert_eq!(kept_with_log(&rt, &dir, Some(&log)), before);

        let blocked = convert_both(&rt, &dir, &log, Owner::Etcd).await.unwrap_err();
        assert!(blocked.what.contains("an earlier conversion has left it"), "{blocked:?}");
    });
}

#[test]
fn the_usual_place_of_the_log_may_be_given_too() {
    with_member(|rt, dir| async move {
        let before = kept_with_log(&rt, &dir, None);
        let original = convert_both(&rt, &dir, &dir.join("member/wal"), Owner::Etcd).await.unwrap().unwrap();
        assert_eq!(original.log, None);
        let inside = dir.join("member/log");
        fs::rename(dir.join("member/wal"), &inside).unwrap();
        convert_both(&rt, &dir, &inside, Owner::Quorate).await.unwrap();
        assert_eq!(kept_with_log(&rt, &dir, Some(&inside)), before);
    });
}

#[test]
fn after_a_crash_the_next_conversion_moves_the_other_files() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let (whole_dir, whole_log) = write_with_log(&rt, &work.path().join("whole")).await;
        let before = kept_with_log(&rt, &whole_dir, Some(&whole_log));
        let (dir, log) = (work.path().join("data"), work.path().join("log"));
        let mut unfinished = 0;
        for changes in 0.. {
            copy_dir(&whole_dir, &dir);
            copy_dir(&whole_log, &log);
            let dying = with_hooks(&rt, DiesAfter(AtomicUsize::new(changes)));
            let is_done = convert_both(&dying, &dir, &log, Owner::Etcd).await.is_ok();
            if dir.join("member").join(UNFINISHED).exists() {
                unfinished += 1;
                let config = MemberConfig { wal_dir: Some(log.clone()), ..MemberConfig::single("", &dir, "", "") };
                assert!(matches!(claim(&rt, &config), Err(DataDirError::Unfinished { .. })), "after {changes} changes");
            }
            if !is_done {
                // The interrupted conversion has noted where the log is.
                let given = if dir.join("member").join(UNFINISHED).exists() { None } else { Some(log.as_path()) };
                let again = convert(&rt, &options(&dir, given, Owner::Etcd), &|_line| Ok(())).await;
                again.unwrap_or_else(|failure| panic!("after {changes} changes: {failure:?}"));
            }
            assert_eq!(names(&rt, &dir), ["member", "member.quorate"], "after {changes} changes");
            assert_eq!(names(&rt, &log).len(), 2, "after {changes} changes: {:?}", names(&rt, &log));
            fs::remove_dir_all(dir.join("member.quorate")).unwrap();
            fs::remove_dir_all(log.join("log.quorate")).unwrap();
            convert_both(&rt, &dir, &log, Owner::Quorate).await.unwrap();
            assert_eq!(kept_with_log(&rt, &dir, Some(&log)), before, "after {changes} changes");
            fs::remove_dir_all(&dir).unwrap();
            fs::remove_dir_all(&log).unwrap();
            if is_done {
                break;
            }
        }
        assert!(unfinished >= 5, "{unfinished}");
    });
}

/// Lets all renames and removals fail after this number of them, as if the process had been killed.
struct DiesAfter(AtomicUsize);

impl DiskHooks for DiesAfter {
    fn changes_name(&self) -> io::Result<()> {
        let left = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        left.map(|_| ()).map_err(|_| io::Error::other("the process is dead"))
    }
}
