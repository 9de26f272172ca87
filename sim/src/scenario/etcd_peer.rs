//! Plays an etcd in the place of a stopped member, for the line `run etcd 3.7 as m3 for 5s`.
//!
//! It opens the streams of each member and responds to heartbeats, so the leader sends it entries. It acknowledges none of
//! them. An entry at which that release of etcd would panic becomes a complaint. It also forwards requests that etcd accepts
//! from its clients and Quorate does not. They change no key.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use prost::encoding::bytes::encode as encode_field;
use quorate_member::Member;
use quorate_proto::etcdserverpb::{InternalRaftRequest, Request as V2Request, RequestHeader};
use quorate_proto::raftpb::{Entry, EntryType, Message, MessageType};
use quorate_raft::transport::codec::{Decoder, Frame, Limits, StreamKind};
use quorate_types::MemberId;

use crate::cluster::Cluster;

/// A Txn of this depth is beyond prost's limit for nested messages.
const TXN_DEPTH: usize = 60;

/// An etcd that talks to one member.
pub(super) struct EtcdPeer {
    pub cluster: Arc<Cluster>,
    /// Its release is 3.`minor`.
    pub minor: u64,
    pub id: MemberId,
    pub member: Member,
}

impl EtcdPeer {
    /// Runs until the member refuses or ends the streams. If `forwards`, it first sends the odd requests.
    pub async fn run(&self, forwards: bool) {
        for data in odd_requests().into_iter().filter(|_| forwards) {
            let entries = vec![Entry { data: Some(data.into()), ..Entry::default() }];
            self.post(MessageType::MsgProp, Message { entries, ..Message::default() }).await;
        }
        join(self.read(StreamKind::Message), self.read(StreamKind::MsgApp)).await;
    }

    fn request(&self, method: Method, path: &str, body: Vec<u8>) -> Request<Full<Bytes>> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("user-agent", "Go-http-client/1.1")
            .header("x-server-from", self.id.to_string())
            .header("x-raft-to", self.member.id().to_string())
            .header("x-server-version", format!("3.{}.0", self.minor))
            .header("x-min-cluster-version", "3.0.0")
            .header("x-etcd-cluster-id", self.member.cluster_id().to_string());
        request.body(Full::from(body)).expect("the headers are valid")
    }

    async fn post(&self, kind: MessageType, message: Message) {
        let (from, to) = (Some(self.id.0), Some(self.member.id().0));
        let message = Message { r#type: Some(kind as i32), from, to, ..message };
        self.member.transport().handle(self.request(Method::POST, "/raft", message.encode_to_vec())).await;
    }

    async fn read(&self, kind: StreamKind) {
        let path = format!("/raft/stream/{}/{}", kind.name(), self.id);
        let response = self.member.transport().handle(self.request(Method::GET, &path, Vec::new())).await;
        if response.status() != StatusCode::OK {
            return;
        }
        let (mut body, mut decoder) =
            (response.into_body(), Decoder::new(kind, self.id, self.member.id(), Limits::default()));
        while let Some(Ok(piece)) = body.frame().await {
            decoder.push(piece.into_data().expect("a stream has no trailers"));
            while let Some(frame) = decoder.next_frame().expect("the member's frames are valid") {
                let Frame::Message(message) = frame else { continue };
                if message.r#type() == MessageType::MsgHeartbeat {
                    self.post(MessageType::MsgHeartbeatResp, Message { term: message.term, ..Message::default() })
                        .await;
                }
                if let Some(entry) = message.entries.iter().find(|entry| self.panics_at(entry)) {
                    let (minor, index) = (self.minor, entry.index());
                    return self.cluster.complain(format!("etcd 3.{minor} panics at entry {index} of the leader"));
                }
            }
        }
    }

    fn panics_at(&self, entry: &Entry) -> bool {
        if entry.r#type() != EntryType::EntryNormal {
            return false;
        }
        if let Ok(request) = InternalRaftRequest::decode(entry.data())
            && request.header.is_some()
        {
            let is_new_in_3_5 = request.cluster_member_attr_set.is_some() || request.cluster_version_set.is_some();
            return self.minor < 5 && is_new_in_3_5;
        }
        let is_of_v2 = V2Request::decode(entry.data()).is_ok_and(|request| !request.method.is_empty());
        self.minor >= 6 && is_of_v2
    }
}

/// Entries with a DeleteRange that has a known field with another wire type, and with a deep Txn.
fn odd_requests() -> [Vec<u8>; 2] {
    let field = |tag, content: &[u8]| {
        let mut encoded = Vec::new();
        encode_field(tag, &content.to_vec(), &mut encoded);
        encoded
    };
    let (delete_range, txn, header, success, request_txn) = (5, 6, 100, 2, 4);
    let header = field(header, &RequestHeader::default().encode_to_vec());
    let deep = (0..TXN_DEPTH).fold(Vec::new(), |inner, _| field(success, &field(request_txn, &inner)));
    [field(delete_range, b"\x0a\x07missing\x10\x01"), field(txn, &deep)]
        .map(|request| [request, header.clone()].concat())
}
