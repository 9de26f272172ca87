//! Raises the revision of a cluster that may have given up writes, so that no revision which a client has seen is used
//! again. The raise also compacts, which tells each watcher of the old cluster to start anew.
//!
//! 1. A start finds out whether it is a [`Recovery`], and what the files on this machine say about it (`found`).
//! 2. The first leader adds what the archive and the peers know, and proposes the raise before any member serves
//!    (`start::recovery`). No tool could do that: each member is restored by itself, and perhaps by `etcdutl`.
//! 3. `margin` has the rule for the new revision. It can be too low if no evidence is left. So for [`GUARD_TIME`], a
//!    watch from a revision that the cluster has not reached is told that it is compacted.
//!
//! etcd cannot apply the entry. It is withheld from such a peer, which gets a snapshot in its place. A snapshot record
//! follows it in the WAL, so that no program that starts on these files later can send it.

mod found;
mod margin;
pub mod note;

use std::time::Duration;

use prost::Message as _;
use quorate_proto::etcdserverpb::{InternalRaftRequest, RaiseRevisionRequest};
use quorate_proto::raftpb::{Entry, EntryType};
use quorate_runtime::clock::MonoTime;
use quorate_store::View;
use quorate_types::MemberId;

pub use found::{Cause, Recovery};
pub use margin::Margin;

/// For this time after a recovery, a client that asks for a future revision is taken to remember a lost one.
pub const GUARD_TIME: Duration = Duration::from_secs(3600);

/// No entry that raises the revision is longer.
const ENTRY_BYTES_MAX: usize = 48;

/// How far a running member is with a recovery.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecoveryStatus {
    /// True until the member has raised the revision, or has found that it need not.
    pub is_open: bool,
    /// Why it may have to, until it knows.
    pub cause: Option<Cause>,
    /// The highest revision of which the member has evidence.
    pub highest: i64,
    /// The end of the [`GUARD_TIME`].
    pub guards_until: Option<MonoTime>,
}

impl RecoveryStatus {
    /// What is left of the [`GUARD_TIME`].
    pub fn guard_left(&self, now: MonoTime) -> Duration {
        self.guards_until.filter(|until| *until > now).map_or(Duration::ZERO, |until| until - now)
    }
}

/// The request that raises the revision and the v2 index to `to`, or by `by` if they are there already.
pub fn request(to: i64, by: i64) -> InternalRaftRequest {
    assert!(by > 0, "a raise skips a revision");
    InternalRaftRequest { raise_revision: Some(RaiseRevisionRequest { to, by }), ..InternalRaftRequest::default() }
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

/// True if a member that `counts` has served. A member serves only after it has published its client URLs.
pub fn has_published(view: &View, counts: impl Fn(MemberId) -> bool) -> bool {
    view.members().iter().any(|member| counts(member.id) && !member.client_urls.is_empty())
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{PutRequest, RequestHeader};

    use super::*;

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
        let raise = entry(request(i64::MAX, i64::MAX));
        let put = PutRequest { value: raise.data().to_vec().split_off(14).into(), ..PutRequest::default() };
        assert!(is_raise(&raise));
        assert!(!is_raise(&entry(InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() })));
    }
}
