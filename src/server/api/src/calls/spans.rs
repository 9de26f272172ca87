//! The spans of traced calls, with the names and attributes of etcd 3.7 (`server/etcdserver/v3_server.go`, and
//! `otelgrpc` for the span of the call itself). Spans contain keys, but no values.

use std::net::SocketAddr;

use http::Request;
use quorate_http_server::grpc;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::{InternalRaftRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest};
use quorate_store::Response;
use quorate_traces::{Attribute, Span, flag, number, text};
use quorate_types::Error;
use tonic::{Code, Status};

use crate::state::Api;

impl Api {
    /// Begins the span of a call of the method at `path`. `None` if the call is not traced.
    pub(crate) fn begin_span<B>(&self, path: &'static str, request: &Request<B>) -> Option<Span> {
        let name = &path[1..];
        let span = self.tracer.as_ref()?.begin(name, request.headers())?;
        span.describe([text("rpc.method", name), text("rpc.system.name", "grpc")]);
        span.describe(self.listener.into_iter().flat_map(|listener| server(listener, request.uri().host())));
        Some(span)
    }

    /// Begins a span within that of the call, if the call is traced. It ends when it is dropped.
    fn child_span(&self, name: &str, attributes: impl FnOnce() -> Vec<Attribute>) -> Option<Span> {
        self.span.as_ref().map(|span| span.child(name, attributes()))
    }

    pub(crate) fn range_span(&self, request: &RangeRequest) -> Option<Span> {
        self.child_span("range", || [range(request), vec![flag("keys_only", request.keys_only)]].concat())
    }

    pub(crate) fn range_stream_span(&self, request: &RangeRequest) -> Option<Span> {
        self.child_span("range_streaming", || range(request))
    }

    pub(crate) fn read_txn_span(&self, request: &TxnRequest) -> Option<Span> {
        self.child_span("txn", || txn(request, true))
    }

    pub(crate) fn renewal_span(&self, id: i64) -> Option<Span> {
        self.child_span("lease_renew", || vec![number("id", id)])
    }

    pub(crate) fn watch_span(&self, request: &WatchCreateRequest) -> Option<Span> {
        self.child_span("watch", || {
            vec![
                text("key", if request.key.is_empty() { &[0][..] } else { &request.key[..] }),
                text("range_end", if request.range_end[..] == [0] { &[][..] } else { &request.range_end[..] }),
                number("start_rev", request.start_revision),
                flag("progress_notify", request.progress_notify),
                flag("prev_kv", request.prev_kv),
                flag("fragment", request.fragment),
            ]
        })
    }

    /// Proposes `request` and waits for its result. If the call is traced, both moments are events of a span.
    pub(crate) async fn propose_in_span(&self, request: Box<InternalRaftRequest>) -> Result<Response, Status> {
        self.in_span(request, |request| self.member.propose(request)).await
    }

    /// As [`Api::propose_in_span`], with another way to `propose`.
    pub(crate) async fn in_span<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: Box<InternalRaftRequest>,
        propose: impl FnOnce(Box<InternalRaftRequest>) -> F,
    ) -> Result<T, Status> {
        let span = self.span.as_ref().map(|call| {
            let span =
                proposal(&request).map_or_else(|| call.clone(), |(name, attributes)| call.child(name, attributes));
            span.event("Send raft proposal", Vec::new());
            span
        });
        let result = propose(request).await;
        match (span, &result) {
            (Some(span), Err(error)) if has_no_result(*error) => {
                span.event("exception", vec![text("exception.message", error.message())]);
            }
            (Some(span), _) => span.event("Receive raft result", Vec::new()),
            (None, _) => {}
        }
        result.map_err(grpc::status)
    }
}

/// True if a proposal with this error was not applied while its caller waited.
fn has_no_result(error: Error) -> bool {
    matches!(error, Error::TooManyRequests | Error::RequestTooLarge)
        || matches!(grpc::status(error).code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// The address at which a call has arrived. If the listener has all addresses, the client's `host` tells which.
fn server(listener: SocketAddr, host: Option<&str>) -> [Attribute; 2] {
    let host = host.filter(|_| listener.ip().is_unspecified()).map(|host| host.trim_matches(['[', ']']).to_owned());
    let host = host.unwrap_or_else(|| listener.ip().to_string());
    [text("server.address", host), number("server.port", listener.port().into())]
}

fn range(request: &RangeRequest) -> Vec<Attribute> {
    vec![
        text("range_begin", &request.key),
        text("range_end", &request.range_end),
        number("rev", request.revision),
        number("limit", request.limit),
        flag("count_only", request.count_only),
    ]
}

/// The name and the attributes of a proposal that has a span of its own.
fn proposal(request: &InternalRaftRequest) -> Option<(&'static str, Vec<Attribute>)> {
    Some(match request {
        InternalRaftRequest { put: Some(put), .. } => ("put", vec![text("key", &put.key)]),
        InternalRaftRequest { delete_range: Some(delete), .. } => {
            ("delete_range", vec![text("range_begin", &delete.key), text("range_end", &delete.range_end)])
        }
        InternalRaftRequest { txn: Some(request), .. } => ("txn", txn(request, false)),
        InternalRaftRequest { compaction: Some(compaction), .. } => {
            ("compact", vec![flag("is_physical", compaction.physical), number("rev", compaction.revision)])
        }
        InternalRaftRequest { lease_grant: Some(grant), .. } => {
            ("lease_grant", vec![number("id", grant.id), number("ttl", grant.ttl)])
        }
        InternalRaftRequest { lease_revoke: Some(revoke), .. } => ("lease_revoke", vec![number("id", revoke.id)]),
        _ => return None,
    })
}

fn txn(request: &TxnRequest, is_read_only: bool) -> Vec<Attribute> {
    let compared = request.compare.iter().map(|compare| &compare.key[..]).find(|key| !key.is_empty());
    let operations = || request.success.iter().filter_map(kind_and_key);
    let lease = request.success.iter().find_map(|operation| match &operation.request {
        Some(Operation::RequestPut(put)) => Some(put.lease),
        _ => None,
    });
    let length = |name, length: usize| number(name, i64::try_from(length).unwrap_or(i64::MAX));
    vec![
        text("compare_first_key", compared.unwrap_or_default()),
        text("success_first_key", operations().map(|(_, key)| key).find(|key| !key.is_empty()).unwrap_or_default()),
        text("success_first_type", operations().next().map_or("", |(kind, _)| kind)),
        number("success_first_lease", lease.unwrap_or(-1)),
        length("compare_len", request.compare.len()),
        length("success_len", request.success.len()),
        length("failure_len", request.failure.len()),
        flag("read_only", is_read_only),
    ]
}

fn kind_and_key(operation: &RequestOp) -> Option<(&'static str, &[u8])> {
    Some(match operation.request.as_ref()? {
        Operation::RequestPut(put) => ("put", &put.key[..]),
        Operation::RequestRange(range) => ("range", &range.key[..]),
        Operation::RequestDeleteRange(delete) => ("delete_range", &delete.key[..]),
        Operation::RequestTxn(_) => ("txn", &[][..]),
    })
}
