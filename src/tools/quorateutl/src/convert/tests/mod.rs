//! Converts a small member there and back, and from every state in which a crash can leave the directory.

mod links;
mod members;
mod separate_log;
mod v2;

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use quorate_member::MemberConfig;
use quorate_member::offline::StoppedMember;
use quorate_proto::raftpb::{Entry, HardState};
use quorate_raft::wal::WalOptions;
use quorate_runtime::Rt;
use quorate_store::Member;
use quorate_types::{ClusterId, LogIndex, MemberId, Revision, Term};

use super::peers::Incompatible;
use super::swap::{NewFiles, Swap};
use super::{ConvertOptions, DatabaseHashes, Identity, Original, Source, convert, convert_for_start, plan};
use crate::directory::ownership;
use crate::directory::stopped::Owner;
use crate::disks::overlay;
use crate::failure::Outcome;
use crate::testing::{MemberHistory, copy_dir, files_in, run, with_member, write_member};

/// Everything that a conversion must keep.
#[derive(Debug, PartialEq)]
struct KeptState {
    id: MemberId,
    cluster_id: ClusterId,
    hash: u32,
    revision: Revision,
    applied: LogIndex,
    hard_state: HardState,
    /// The entries that the database does not contain yet.
    entries: Vec<Entry>,
}

fn kept(rt: &Rt, data_dir: &Path) -> KeptState {
    kept_with_log(rt, data_dir, None)
}

fn kept_with_log(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>) -> KeptState {
    let wal_dir = wal_dir.map(Path::to_path_buf);
    let config = MemberConfig { wal_dir, ..MemberConfig::single("", data_dir, "", "") };
    let member = StoppedMember::open(&overlay::read_only(rt), &config).unwrap();
    let view = member.store.reader().view();
    let applied = view.applied().0;
    KeptState {
        id: member.id,
        cluster_id: member.cluster_id,
        hash: view.hash_kv(Revision(0)).unwrap().hash,
        revision: view.revision(),
        applied,
        hard_state: member.hard_state,
        entries: member.entries.into_iter().filter(|entry| entry.index() > applied.0).collect(),
    }
}

fn options(data_dir: &Path, wal_dir: Option<&Path>, to: Owner) -> ConvertOptions {
    ConvertOptions { wal_dir: wal_dir.map(Path::to_path_buf), ..ConvertOptions::new(data_dir, to) }
}

async fn convert_to(rt: &Rt, data_dir: &Path, to: Owner) -> Outcome {
    convert(rt, &options(data_dir, None, to), &|_line| Ok(())).await.map(|_original| ())
}

#[test]
fn under_gardener_a_directory_is_converted_only_for_etcd() {
    for name in ["safe_guard", "validation_marker"] {
        let work = tempfile::tempdir().unwrap();
        let dir = work.path().join("new.etcd");
        fs::write(work.path().join(name), "").unwrap();
        run(|rt| async move {
            write_member(&rt, &dir, MemberHistory::default()).await;
            convert_to(&rt, &dir, Owner::Etcd).await.unwrap();
            fs::remove_dir_all(dir.join("member.quorate")).unwrap();
            let files = files_in(&dir);
            let refusal = convert_for_start(&rt, &dir, None).await.unwrap_err();
            assert!(refusal.contains("Gardener") && refusal.contains(name), "{refusal}");
            assert_eq!(files_in(&dir), files);
        });
    }
}

#[test]
fn identity_data_and_the_end_of_the_log_survive_both_ways() {
    with_member(|rt, dir| async move {
        let (before, files) = (kept(&rt, &dir), files_in(&dir.join("member")));
        assert_eq!(before.entries.len(), 10);
        convert_to(&rt, &dir, Owner::Etcd).await.unwrap();
        assert_eq!(Owner::of(&rt, &dir, None), Ok(Owner::Etcd));
        let original = files_in(&dir.join("member.quorate"));
        assert!(files.iter().map(|(_, content)| content).eq(original.iter().map(|(_, content)| content)));

        let again = convert_to(&rt, &dir, Owner::Etcd).await.unwrap_err();
        assert!(again.what.ends_with("belongs to etcd already"), "{again:?}");

        let converted = convert_for_start(&rt, &dir, None).await.unwrap();
        let original = Original { member: dir.join("member.etcd"), log: None };
        assert_eq!(converted, Some(original));
        assert_eq!(kept(&rt, &dir), before);
        assert_eq!(convert_for_start(&rt, &dir, None).await, Ok(None));

        let blocked = convert_to(&rt, &dir, Owner::Etcd).await.unwrap_err();
        assert!(blocked.what.contains("an earlier conversion has left it"), "{blocked:?}");
    });
}

#[test]
fn a_database_without_any_entry_is_not_converted_to_etcd() {
    let work = tempfile::tempdir().unwrap();
    let dir = work.path().join("data");
    run(|rt| async move {
        write_member(&rt, &dir, MemberHistory { entries: 20, behind: 21, ..MemberHistory::default() }).await;
        let refused = convert_to(&rt, &dir, Owner::Etcd).await.unwrap_err();
        assert!(refused.what.contains("does not contain any entry"), "{refused:?}");
    });
}

#[test]
fn after_a_crash_the_next_conversion_finishes() {
    let work = tempfile::tempdir().unwrap();
    let (whole, dir) = (work.path().join("whole"), work.path().join("data"));
    run(|rt| async move {
        write_member(&rt, &whole, MemberHistory::default()).await;
        let before = kept(&rt, &whole);
        convert_to(&rt, &whole, Owner::Etcd).await.unwrap();
        let (member, new, original) = (dir.join("member"), dir.join("member.to-etcd"), dir.join("member.quorate"));
        type Crash<'a> = (&'a str, Box<dyn Fn() + 'a>);
        let crashes: [Crash<'_>; 5] = [
            (
                "while the new files were written",
                Box::new(|| {
                    fs::rename(&member, &new).unwrap();
                    fs::rename(&original, &member).unwrap();
                    fs::remove_dir_all(new.join("wal")).unwrap();
                }),
            ),
            (
                "before the exchange",
                Box::new(|| {
                    fs::rename(&member, &new).unwrap();
                    fs::rename(&original, &member).unwrap();
                }),
            ),
            ("after the exchange", Box::new(|| fs::rename(&original, &new).unwrap())),
            (
                "between the two steps of an exchange",
                Box::new(|| {
                    fs::rename(&member, &new).unwrap();
                    fs::write(dir.join("quorate.unfinished"), "").unwrap();
                }),
            ),
            ("before the marker was removed", Box::new(|| fs::write(dir.join("quorate.unfinished"), "").unwrap())),
        ];
        for (when, crash) in crashes {
            copy_dir(&whole, &dir);
            crash();
            convert_to(&rt, &dir, Owner::Etcd).await.unwrap_or_else(|failure| panic!("{when}: {failure:?}"));
            let names: Vec<_> = rt.list_dir(&dir).unwrap();
            assert_eq!(names, ["member", "member.quorate"], "{when}");
            fs::remove_dir_all(&original).unwrap();
            convert_to(&rt, &dir, Owner::Quorate).await.unwrap();
            assert_eq!(kept(&rt, &dir), before, "{when}");
            fs::remove_dir_all(&dir).unwrap();
        }
    });
}

#[test]
fn a_snapshot_that_etcd_has_received_and_not_installed_is_the_database() {
    let work = tempfile::tempdir().unwrap();
    let (dir, older) = (work.path().join("data"), work.path().join("older"));
    run(|rt| async move {
        write_member(&rt, &dir, MemberHistory::default()).await;
        write_member(&rt, &older, MemberHistory { behind: 200, ..MemberHistory::default() }).await;
        let before = kept(&rt, &dir);
        convert_to(&rt, &dir, Owner::Etcd).await.unwrap();
        convert_to(&rt, &older, Owner::Etcd).await.unwrap();
        let snap = dir.join("member/snap");
        let received = snap.join(format!("{:016x}.snap.db", before.applied.0));
        fs::rename(snap.join("db"), &received).unwrap();
        fs::copy(older.join("member/snap/db"), snap.join("db")).unwrap();
        let lost = dir.with_file_name("lost");
        copy_dir(&dir, &lost);

        convert_to(&rt, &dir, Owner::Quorate).await.unwrap();
        assert_eq!(kept(&rt, &dir), before);

        fs::remove_file(lost.join("member/snap").join(received.file_name().unwrap())).unwrap();
        let failure = convert_to(&rt, &lost, Owner::Quorate).await.unwrap_err();
        assert!(failure.what.contains("but the log begins after entry 291"), "{failure:?}");
    });
}

#[test]
fn the_new_files_have_the_owner_of_the_old_ones() {
    with_member(|rt, dir| async move {
        // Only root can give files away.
        let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
        let owner = if is_root { 1234 } else { fs::metadata(&dir).unwrap().uid() };
        lchown(dir.join("member"), Some(owner), None).unwrap();
        convert_to(&ownership::for_member_in(&rt, &dir), &dir, Owner::Etcd).await.unwrap();
        for (path, _) in files_in(&dir.join("member")) {
            assert_eq!(fs::metadata(&path).unwrap().uid(), owner, "{}", path.display());
        }
    });
}

/// A member whose database is larger than any volume.
struct HugeMember;

impl Source for HugeMember {
    fn identity(&self) -> Identity {
        let (applied, last) = (LogIndex(1), LogIndex(1));
        Identity { member: MemberId(1), cluster: ClusterId(1), applied, applied_term: Term(1), last }
    }

    fn members(&self) -> &[Member] {
        &[]
    }

    fn incompatible(&self) -> Option<Incompatible> {
        None
    }

    fn database_bytes(&self) -> u64 {
        1 << 60
    }

    fn successor(&self) -> String {
        unreachable!("there is no room")
    }

    fn write(&self, _rt: &Rt, _new: &NewFiles, _log: WalOptions) -> Outcome<DatabaseHashes> {
        unreachable!("there is no room")
    }
}

#[test]
fn a_conversion_without_room_is_refused_after_the_plan() {
    let work = tempfile::tempdir().unwrap();
    run(|rt| async move {
        let said = RefCell::new(String::new());
        let say = |line: String| {
            said.borrow_mut().push_str(&line);
            Ok(())
        };
        let swap = Swap::new(work.path(), Owner::Quorate);
        let failure = plan(&rt, &swap, &HugeMember, 1 << 20, &say).unwrap_err();
        assert!(failure.what.starts_with("not enough room: "), "{failure:?}");
        assert!(said.borrow().contains("take up to 1.7 EB"), "{said:?}");
    });
}

#[test]
fn a_directory_without_conversions_is_not_interrupted() {
    let work = tempfile::tempdir().unwrap();
    fs::create_dir_all(work.path().join("member")).unwrap();
    run(|rt| async move {
        for to in [Owner::Quorate, Owner::Etcd] {
            assert!(Swap::interrupted(&rt, work.path(), to).unwrap().is_none());
        }
    });
}
