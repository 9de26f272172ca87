//! Raises the revision of a cluster that has given up writes, so that no revision which a client has seen is used again.
//! The raise also compacts, which tells each watcher of the old cluster to start anew.
//!
//! A forced start writes the entry into its own log (`bootstrap::alone`). In a restored cluster the first leader proposes
//! it, before any member serves. No tool could do that: each member is restored by itself, and perhaps by `etcdutl`.
//!
//! The new revision comes from the clock, because nothing else tells two restores of one backup apart.
//!
//! etcd and older releases cannot apply the entry. It is withheld from them, and they get a snapshot in its place.

use std::path::PathBuf;

use prost::Message as _;
use quorate_proto::etcdserverpb::{InternalRaftRequest, RaiseRevisionRequest};
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_runtime::clock::WallTime;
use quorate_store::{Store, View};
use quorate_types::{MemberId, Term};

use crate::config::MemberConfig;

/// The clock's revision is 0 at the start of 2025.
const EPOCH_UNIX_MICROS: i64 = 1_735_689_600_000_000;
/// The clock's revisions pass faster than a cluster makes them on average: 100,000 a second.
const MICROS_PER_REVISION: i64 = 10;
/// The clock gets here in 2053, so a later date is wrong. Lua's JSON prints numbers exactly only below 10^14.
const CLOCK_REVISION_MAX: i64 = 90_000_000_000_000;
/// The least rise of a revision that is ahead of the clock.
const RISE_MIN: i64 = 1_000_000_000;

/// No entry that raises the revision is longer.
const ENTRY_BYTES_MAX: usize = 48;

/// The marker file of a restore with `--bump-revision 0`.
pub fn keeps_revisions_marker(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("keeps-revisions")
}

/// The marker file of a copy of a stopped member, until its first start.
pub fn copy_marker(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("is-a-copy")
}

/// The request that raises the revision at the time `now`.
pub fn request(now: WallTime) -> InternalRaftRequest {
    let micros = i64::try_from(now.unix_nanos() / 1000).unwrap_or(i64::MAX);
    let to = (micros - EPOCH_UNIX_MICROS) / MICROS_PER_REVISION;
    let to = if (0..CLOCK_REVISION_MAX).contains(&to) { to } else { 0 };
    // Even above the clock, a later restore of the same backup must begin higher.
    let raise = RaiseRevisionRequest { to, by: RISE_MIN + to / 1000 };
    InternalRaftRequest { raise_revision: Some(raise), ..InternalRaftRequest::default() }
}

/// True if `entry` raises the revision.
pub fn is_raise(entry: &Entry) -> bool {
    /// The field `raise_revision` of an `InternalRaftRequest`. All others are skipped without a copy.
    #[derive(Clone, PartialEq, prost::Message)]
    struct OnlyRaise {
        #[prost(message, optional, tag = "9902")]
        raise: Option<RaiseRevisionRequest>,
    }
    entry.data().len() <= ENTRY_BYTES_MAX
        && entry.r#type() == EntryType::EntryNormal
        && OnlyRaise::decode(entry.data()).is_ok_and(|request| request.raise.is_some())
}

/// True if `store` has data from before its cluster. A member serves only after it has published its client URLs.
pub fn is_due(store: &Store) -> bool {
    let view = store.reader().view();
    // Only a bootstrap or a restore writes term 1, and a bootstrap sets no version.
    let has_data = store.revision().0 > 1 || (store.applied().1 == Term(1) && view.cluster_version().is_some());
    has_data && !has_published(&view, |_| true)
}

/// True if a member that `counts` has served.
pub fn has_published(view: &View, counts: impl Fn(MemberId) -> bool) -> bool {
    view.members().iter().any(|member| counts(member.id) && !member.client_urls.is_empty())
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{PutRequest, RequestHeader};

    use super::*;

    fn at_year(year: u64) -> InternalRaftRequest {
        request(WallTime::from_unix_nanos((year - 1970) * 31_557_600 * 1_000_000_000))
    }

    #[test]
    fn no_clock_takes_the_revision_beyond_what_json_prints_exactly() {
        let raises = [1970, 2027, 2028, 2050, 2100].map(|year| at_year(year).raise_revision.unwrap());
        assert_eq!([raises[0], raises[4]], [RaiseRevisionRequest { to: 0, by: RISE_MIN }; 2]);
        assert!(raises[1].to < raises[2].to && raises[1].by < raises[2].by);
        assert!(raises[3].to + raises[3].by < 10_i64.pow(14));
    }

    #[test]
    fn the_stored_form_of_the_entry_stays() {
        let raise_revision = Some(RaiseRevisionRequest { to: 1000, by: 7 });
        let stored = InternalRaftRequest::decode(&b"\xf2\xea\x04\x05\x08\xe8\x07\x10\x07"[..]);
        assert_eq!(stored, Ok(InternalRaftRequest { raise_revision, ..InternalRaftRequest::default() }));
    }

    #[test]
    fn the_entry_is_recognised_with_any_id() {
        let entry = |request: InternalRaftRequest| {
            let header = Some(RequestHeader { id: u64::MAX, ..RequestHeader::default() });
            Entry { data: Some(InternalRaftRequest { header, ..request }.encode_to_vec().into()), ..Entry::default() }
        };
        let raise = entry(at_year(2050));
        let put = PutRequest { value: raise.data().to_vec().split_off(14).into(), ..PutRequest::default() };
        assert!(is_raise(&raise));
        assert!(!is_raise(&entry(InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() })));
    }
}
