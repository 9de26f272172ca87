//! Finds out whether a start is a recovery, and what the files on this machine say about it. All functions block on the disk.

use std::io;
use std::time::Duration;

use quorate_runtime::disk::parent_dir;
use quorate_runtime::{Rt, bug};
use quorate_store::{Member as StoredMember, Store, summary_of_database};
use quorate_types::{Revision, Term};

use super::note::{self, Note};
use super::{GUARD_TIME, Margin, has_published};
use crate::config::MemberConfig;
use crate::data::files::etcd_db::DATABASE;

/// Why a member's data may be older than what clients have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// They are from a backup, and no member has served them yet.
    Restored,
    /// `--force-new-cluster`.
    Forced,
    /// They are a copy from `quorateutl backup`, which is a recovery only if a majority are such copies.
    Copied,
}

/// What a starting member knows of a recovery.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// `None` for an ordinary start, which only the archive can show to be a rollback.
    pub cause: Option<Cause>,
    pub margin: Margin,
    /// The highest revision of which this machine has evidence.
    pub highest: i64,
    /// The members before the start. A forced start removes them, but they may still know a later revision.
    pub members: Vec<StoredMember>,
    /// The last raise before the start.
    pub raised_to: Option<Revision>,
    /// What is left of the [`GUARD_TIME`] of an earlier recovery.
    pub guard_left: Duration,
    /// True if the directory has a note or a marker, which must go when it has served its purpose.
    pub has_files: bool,
}

impl Recovery {
    /// For a member that begins without data.
    pub const NONE: Self = Self {
        cause: None,
        margin: Margin::ForEntries(0),
        highest: 0,
        members: Vec::new(),
        raised_to: None,
        guard_left: Duration::ZERO,
        has_files: false,
    };

    /// Looks at a member that restarts with `store`, and with a log that ends at the index `entries`.
    pub fn find(rt: &Rt, config: &MemberConfig, store: &Store, entries: u64) -> io::Result<Self> {
        let (view, note) = (store.reader().view(), Note::read(rt, config)?);
        let is_copy = rt.exists(&note::copy_marker(config))?;
        let (mut margin, mut highest) = (Margin::ForEntries(entries), 0);
        let cause = if is_restored(store) && !bug!("restore-keeps-the-old-revision") {
            let (entries, is_bumped) = match note {
                Some(Note::Restored { entries, highest: archived, is_bumped }) => {
                    highest = archived;
                    (entries, is_bumped)
                }
                // etcdutl marks its bump as compacted, and leaves the compaction to the member.
                _ => {
                    let is_unfinished = view.finished_compact_revision() < view.compact_revision();
                    let is_bumped = is_unfinished && view.raised_to() == Some(view.revision());
                    // The next start would not see that. Without the note it only adds a margin.
                    if is_bumped
                        && let Err(error) = (Note::Restored { entries, highest: 0, is_bumped }).write(rt, config)
                    {
                        tracing::warn!(%error, "cannot write member/quorate.recovery");
                    }
                    (entries, is_bumped)
                }
            };
            margin = match rt.exists(&note::keeps_revisions_marker(config))? {
                true => Margin::Given(0),
                false if is_bumped => Margin::Added { entries },
                false => Margin::ForEntries(entries),
            };
            Some(Cause::Restored)
        } else if config.force_new_cluster || note == Some(Note::Forced) {
            Some(Cause::Forced)
        } else {
            is_copy.then_some(Cause::Copied)
        };
        if let Some(bump) = config.bump_revision.filter(|_| config.force_new_cluster) {
            margin = Margin::Given(bump);
        }
        if cause.is_some() {
            highest = highest.max(highest_beside(rt, config));
        }
        let guard_left = match note {
            // The clock may have been ahead then.
            Some(Note::Ended { guards_until }) => {
                Duration::from_secs(guards_until.saturating_sub(rt.wall_now().unix_secs())).min(GUARD_TIME)
            }
            _ => Duration::ZERO,
        };
        let has_files = note.is_some() || is_copy;
        Ok(Self {
            cause,
            margin,
            highest,
            members: view.members().to_vec(),
            raised_to: view.raised_to(),
            guard_left,
            has_files,
        })
    }
}

/// True if `store` has data from before its cluster.
fn is_restored(store: &Store) -> bool {
    let view = store.reader().view();
    // Only a bootstrap or a restore writes term 1, and a bootstrap sets no version.
    let has_data = store.revision().0 > 1 || (store.applied().1 == Term(1) && view.cluster_version().is_some());
    has_data && !has_published(&view, |_| true)
}

/// The highest revision in the directories that were moved aside for this recovery or an earlier one: beside the data
/// directory, in it, or in `member`. Only a database counts whose cluster has served with one of this member's peer URLs.
fn highest_beside(rt: &Rt, config: &MemberConfig) -> i64 {
    let Ok(data_dir) = rt.real_path(&config.data_dir) else { return 0 };
    let own = rt.real_path(&config.database_path()).ok();
    let is_own_member = |member: &StoredMember| {
        !member.client_urls.is_empty() && member.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url))
    };
    [parent_dir(&data_dir), data_dir, config.member_dir()]
        .into_iter()
        .flat_map(|dir| rt.list_dir(&dir).unwrap_or_default().into_iter().map(move |name| dir.join(name)))
        .flat_map(|dir| [dir.join("member/snap"), dir.join("snap"), dir])
        .filter_map(|dir| rt.real_path(&dir.join(DATABASE)).ok().filter(|path| Some(path) != own.as_ref()))
        .filter_map(|path| summary_of_database(&**rt, &path))
        .filter(|(_, membership)| membership.members().iter().any(is_own_member))
        .fold(0, |highest, (revision, _)| highest.max(revision.0))
}
