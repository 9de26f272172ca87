//! Converts members that have a folder on another disk, behind a link.

use std::fs;
use std::os::unix::fs::symlink;

use super::{Owner, convert_to, kept};
use crate::testing::{MemberHistory, run, write_member};

#[test]
fn a_folder_behind_a_link_stays_where_it_is() {
    for (folder, live) in [("member", "snap/quorate.redb"), ("member/snap", "quorate.redb"), ("member/wal", ".wal")] {
        let work = tempfile::tempdir().unwrap();
        let (dir, elsewhere) = (work.path().join("data"), work.path().join("other disk"));
        run(|rt| async move {
            write_member(&rt, &dir, MemberHistory::default()).await;
            let before = kept(&rt, &dir);
            fs::rename(dir.join(folder), &elsewhere).unwrap();
            symlink(&elsewhere, dir.join(folder)).unwrap();
            convert_to(&rt, &dir, Owner::Etcd).await.unwrap();
            assert_eq!(Owner::of(&rt, &dir, None), Ok(Owner::Etcd), "{folder}");
            convert_to(&rt, &dir, Owner::Quorate).await.unwrap();
            assert_eq!(kept(&rt, &dir), before, "{folder}");
            assert_eq!(fs::read_link(dir.join(folder)).unwrap(), elsewhere);
            let has_log = rt.list_dir(&elsewhere).unwrap().iter().any(|name| name.ends_with(live));
            assert!(has_log || elsewhere.join(live).is_file(), "{folder}");
        });
    }
}
