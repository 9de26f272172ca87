//! The rules for what a data directory holds. They apply before any file is opened or created, because a directory that belongs
//! to etcd must stay exactly as it is.

use std::path::PathBuf;

use quorate_member::inner::data_dir::{DbFile, Listing};

use super::Asked;

/// The content of a usable data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// There is no member.
    Empty,
    /// There is a member of Quorate, or a part of one.
    Member,
    /// There is a proxy for plain HTTP (`--proxy`).
    Proxy,
}

impl Content {
    /// The word for this content in etcd's log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Member => "member",
            Self::Proxy => "proxy",
        }
    }
}

/// Why no member can start on a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unusable {
    /// It has both `member` and `proxy`.
    MemberAndProxy,
    /// `db` is a saved snapshot, and a start would go on with the old state beside it.
    SnapshotBesideData,
    /// It was restored, and the log in `--wal-dir` would undo that.
    SecondLog,
    /// It has only a copy of a database, which a bootstrap would overwrite.
    OnlyCopy,
    /// `member` was moved away for a restore, which etcd's tools refuse beside these originals of a conversion.
    FailedRestore(PathBuf),
    /// It belongs to etcd. The file is `db`, or else this one.
    Etcd(Option<PathBuf>),
}

/// What a directory holds for a member whose `--initial-cluster` has `listed` members.
///
/// # Errors
/// No member may start on it.
pub fn directory(found: &Listing, asked: Asked, listed: usize) -> Result<Content, Unusable> {
    // A loss can leave only the log on its own volume, or only the second name of the database. Peers can cure both.
    let is_log_alone = found.has_wal_dir && !found.has_member_dir;
    let is_curable = (is_log_alone && asked.auto_repair && (asked.auto_join || listed > 2))
        || (asked.auto_join && found.db == DbFile::Redb && !found.has_database);
    match (content(found), &found.original) {
        (Err(_), _) if is_curable => Ok(Content::Member),
        (Ok(Content::Empty), Some(original)) if asked.may_bootstrap && found.unfinished.is_none() => {
            Err(Unusable::FailedRestore(original.clone()))
        }
        (content, _) => content,
    }
}

fn content(found: &Listing) -> Result<Content, Unusable> {
    // Snapshots and logs have one format in Quorate and etcd, but a member of Quorate creates its lock file before them.
    let of_etcd = found.snapshots.first().or(found.segment.as_ref()).filter(|_| !found.has_lock);
    match found.db {
        _ if found.has("proxy") && found.has("member") => Err(Unusable::MemberAndProxy),
        _ if found.has("proxy") => Ok(Content::Proxy),
        DbFile::Snapshot if found.has_database => Err(Unusable::SnapshotBesideData),
        // A restore writes no lock file. A member that has run may have an outdated copy of its log.
        _ if found.has_database && found.has_second_log => Err(Unusable::SecondLog),
        _ if found.has_database => Ok(Content::Member),
        // The member repairs its database, if it has peers.
        DbFile::Redb if found.segment.is_some() => Ok(Content::Member),
        DbFile::Redb => Err(Unusable::OnlyCopy),
        DbFile::Bolt | DbFile::Snapshot => Err(Unusable::Etcd(None)),
        _ if of_etcd.is_some() => Err(Unusable::Etcd(of_etcd.cloned())),
        _ if found.has("member") => Ok(Content::Member),
        _ => Ok(Content::Empty),
    }
}
