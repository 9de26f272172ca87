//! Keeps entries in the form of etcd's v2 API away from peers that would stop at them.
//!
//! | the peer | reads |
//! |---|---|
//! | Quorate; etcd up to 3.5 | all such entries |
//! | etcd 3.6 | those with which etcd 3.5 publishes a member's name and the cluster's version |
//! | etcd 3.7 and later | none |
//!
//! Any other entry travels *wrapped*: as a Range request, which etcd skips, with the original in a field that etcd does
//! not know. etcd keeps the bytes and passes them on, and a member of Quorate unwraps the entry when it arrives. So no
//! log of Quorate has a wrapped entry, and a log that has passed through an etcd loses nothing.
//!
//! A member's id says nothing about its program, because a conversion keeps the id. So each connection decides anew.

use bytes::Bytes;
use http::HeaderMap;
use prost::Message as _;
use quorate_proto::etcdserverpb::{RangeRequest, RequestHeader};
use quorate_proto::raftpb;

use super::headers::{self, EtcdVersion};

/// The key of the wrapper's first field, which has the original.
const WRAPPER_BEGINS: &[u8] = b"\xea\xea\x04";

/// The program at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerProgram {
    /// Any release of Quorate.
    Quorate,
    /// This release of etcd.
    Etcd(EtcdVersion),
}

/// The fields by which an entry in the old form is recognised. An `InternalRaftRequest` has no field 2.
#[derive(Clone, PartialEq, prost::Message)]
struct OldRequest {
    #[prost(bytes = "bytes", tag = "2")]
    method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
}

/// An `InternalRaftRequest` that etcd skips.
#[derive(Clone, PartialEq, prost::Message)]
struct Skipped {
    #[prost(message, optional, tag = "3")]
    range: Option<RangeRequest>,
    /// etcd stops at a request without a header.
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Original {
    #[prost(bytes = "bytes", tag = "9901")]
    data: Bytes,
}

impl PeerProgram {
    /// An etcd that reads no entry in the old form.
    pub const STRICTEST: Self = Self::Etcd(EtcdVersion::new(3, 7));

    /// The program that has sent a request with these headers.
    pub(super) fn of_request(headers: &HeaderMap) -> Self {
        if headers.contains_key(headers::QUORATE) {
            return Self::Quorate;
        }
        let version = headers::text(headers, &headers::SERVER_VERSION).and_then(EtcdVersion::parse);
        version.map_or(Self::STRICTEST, Self::Etcd)
    }

    /// True if this program applies no entry about v2 keys, so that its snapshots lack them.
    pub(super) fn skips_v2(self) -> bool {
        matches!(self, Self::Etcd(version) if version >= EtcdVersion::new(3, 6))
    }

    /// Wraps the entries that this program cannot read.
    pub fn adapt(self, entries: &mut [raftpb::Entry]) {
        let Self::Etcd(version) = self else { return };
        if !self.skips_v2() {
            return;
        }
        for entry in entries {
            let Some(OldRequest { path, .. }) = old_request(entry) else { continue };
            let is_about_members = path == "/0/version" || path.starts_with(b"/0/members/");
            if !is_about_members || version > EtcdVersion::new(3, 6) {
                let original = Original { data: entry.data.take().unwrap_or_default() };
                let skipped = Skipped { range: Some(RangeRequest::default()), header: Some(RequestHeader::default()) };
                entry.data = Some([original.encode_to_vec(), skipped.encode_to_vec()].concat().into());
            }
        }
    }
}

/// Gives wrapped entries their original data back.
pub fn unwrap_entries(entries: &mut [raftpb::Entry]) {
    for data in entries.iter_mut().filter_map(|entry| entry.data.as_mut()) {
        if data.starts_with(WRAPPER_BEGINS)
            && let Ok(original) = Original::decode(data.clone())
        {
            *data = original.data;
        }
    }
}

/// True if `message` has an entry that not every program can read.
pub(super) fn has_old_entry(message: &raftpb::Message) -> bool {
    message.entries.iter().any(|entry| old_request(entry).is_some())
}

fn old_request(entry: &raftpb::Entry) -> Option<OldRequest> {
    // The old form always begins with its id, and requests of the v3 API have theirs in the header. The context of a
    // read index travels as an entry too, and has eight bytes.
    let is_normal = entry.r#type() == raftpb::EntryType::EntryNormal;
    let data = entry.data.as_ref().filter(|data| is_normal && data.len() > 8 && data[0] == 0x08)?;
    OldRequest::decode(data.clone()).ok().filter(|request| !request.method.is_empty())
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{InternalRaftRequest, PutRequest, Request};

    use super::*;

    fn entry(data: Vec<u8>) -> raftpb::Entry {
        raftpb::Entry { data: Some(data.into()), ..raftpb::Entry::default() }
    }

    #[test]
    fn each_program_gets_what_it_reads_and_nothing_is_lost() {
        let old = |path: &str| {
            entry(Request { method: "PUT".into(), path: path.into(), ..Request::default() }.encode_to_vec())
        };
        let put = InternalRaftRequest { put: Some(PutRequest::default()), ..InternalRaftRequest::default() };
        let log = [old("/1/key"), old("/0/version"), old("/0/v2_readers"), entry(put.encode_to_vec()), entry(vec![])];
        let etcd = |minor| PeerProgram::Etcd(EtcdVersion::new(3, minor));
        for (program, wrapped) in
            [(PeerProgram::Quorate, &[][..]), (etcd(5), &[]), (etcd(6), &[0, 2]), (etcd(7), &[0, 1, 2])]
        {
            let mut sent = log.clone();
            program.adapt(&mut sent);
            let changed: Vec<usize> = (0..log.len()).filter(|place| sent[*place] != log[*place]).collect();
            assert_eq!(changed, wrapped, "{program:?}");
            for place in changed {
                let request = InternalRaftRequest::decode(sent[place].data()).unwrap();
                assert!(request.range.is_some() && request.header.is_some());
            }
            unwrap_entries(&mut sent);
            assert_eq!(sent, log);
        }
    }
}
