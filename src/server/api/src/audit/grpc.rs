//! Describes gRPC calls for the audit log. A transaction has a line for each key that it touches.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::Message;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_http_server::grpc::message_text::request_text;
use quorate_member::audit::{AuditLine, AuditLog};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AuthenticateRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest, TxnResponse, WatchCreateRequest,
};
use quorate_proto::v3electionpb::LeaderRequest;
use quorate_runtime::invariant_in_tests;
use tonic::{Code, Status};

use crate::calls::messages::Messages;
use crate::state::{Api, ClientAddress};

/// A call that is recorded when this is dropped. Unless it is told otherwise, the client has cancelled the call.
pub struct AuditedCall {
    api: Arc<Api>,
    method: Method,
    remote: ClientAddress,
    /// Empty until the request is decoded.
    pub request: Bytes,
    response: Bytes,
    result: Option<Result<(), Status>>,
}

/// `None` without an audit log.
pub type Audited = Option<Box<AuditedCall>>;

impl AuditedCall {
    pub fn begin(api: &Arc<Api>, method: Method, remote: &ClientAddress) -> Audited {
        api.audit_log()?;
        let (api, remote, request, response) = (Arc::clone(api), remote.clone(), Bytes::new(), Bytes::new());
        Some(Box::new(Self { api, method, remote, request, response, result: None }))
    }

    /// Notes the response, which has its prefix and may lack rows.
    pub fn on_response(&mut self, framed: &Bytes) {
        self.response = framed.slice(PREFIX_BYTES..);
    }

    /// Records the call, if it is audited.
    pub fn end(call: Audited, failure: Option<&Status>) {
        if let Some(mut call) = call {
            call.result = Some(failure.cloned().map_or(Ok(()), Err));
        }
    }

    /// Records a call with many responses at the first of them. The stream may outlive the process.
    pub fn at_first(mut call: Audited, messages: Messages) -> Messages {
        if call.is_none() {
            return messages;
        }
        Box::pin(messages.inspect(move |chunk| Self::end(call.take(), chunk.as_ref().err())))
    }

    fn describe(&self, lines: &mut Lines<'_>) {
        let line = lines.common;
        match self.method {
            Method::Put => lines.put(&decoded(&self.request), ""),
            Method::DeleteRange => lines.delete(&decoded(&self.request), &decoded(&self.response), ""),
            Method::Range | Method::RangeStream => {
                let RangeRequest { key, range_end, .. } = decoded(&self.request);
                lines.read(&key, &range_end, "");
            }
            Method::Leader | Method::Observe => {
                let LeaderRequest { name } = decoded(&self.request);
                lines.read(&[&name[..], b"/"].concat(), &[&name[..], b"0"].concat(), "");
            }
            Method::Txn => {
                let response = line.failure.is_none().then(|| decoded(&self.response));
                lines.txn(&decoded(&self.request), response.as_ref());
            }
            Method::LeaseGrant => {
                let lease = match line.failure {
                    None => decoded::<LeaseGrantResponse>(&self.response).id,
                    Some(_) => decoded::<LeaseGrantRequest>(&self.request).id,
                };
                lines.add(AuditLine { lease, ..line });
            }
            Method::LeaseRevoke => {
                lines.add(AuditLine { lease: decoded::<LeaseRevokeRequest>(&self.request).id, ..line })
            }
            Method::Authenticate => {
                let name = decoded::<AuthenticateRequest>(&self.request).name;
                lines.add(match line.failure {
                    None => AuditLine { user: name.as_bytes(), ..line },
                    Some(_) => AuditLine { tried_user: name.as_bytes(), ..line },
                });
            }
            Method::Alarm if decoded::<AlarmRequest>(&self.request).action == AlarmAction::Get as i32 => {}
            Method::Status
            | Method::MemberList
            | Method::AuthStatus
            | Method::LeaseTimeToLive
            | Method::LeaseLeases
            | Method::LeaseKeepAlive
            | Method::Watch
            | Method::HealthCheck
            | Method::HealthList
            | Method::HealthWatch
            | Method::Reflection
            | Method::ReflectionAlpha => {}
            // So a new method is recorded until somebody decides otherwise.
            method => lines.add(AuditLine { request: &request_text(method, self.request.clone()), ..line }),
        }
    }
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        let failure = self.result.take().unwrap_or_else(|| Err(Status::cancelled(""))).err();
        // Nearly all responses begin with the header.
        let revision = decoded::<CompactionResponse>(&self.response).header.map_or(0, |header| header.revision);
        let Some(mut lines) = Lines::of(&self.api, self.method, &self.remote, failure.as_ref()) else { return };
        lines.common.revision = revision;
        self.describe(&mut lines);
        invariant_in_tests!(
            lines.has_any
                || !matches!(
                    self.method,
                    Method::Put | Method::DeleteRange | Method::LeaseGrant | Method::LeaseRevoke | Method::Authenticate
                ),
            "each write and each login has its line"
        );
        if lines.is_refused && !lines.has_any {
            lines.add(lines.common);
        }
    }
}

fn decoded<M: Message + Default + 'static>(message: &Bytes) -> M {
    frame::decode(message.clone()).unwrap_or_default()
}

impl Api {
    /// Records the creation of a watch.
    pub(crate) fn audit_watch(&self, remote: &ClientAddress, create: &WatchCreateRequest, refusal: Option<&Status>) {
        if let Some(mut lines) = Lines::of(self, Method::Watch, remote, refusal) {
            lines.read(&create.key, &create.range_end, "");
        }
    }

    /// Records that a peer has had the `key` of a waiting client deleted.
    pub(crate) fn audit_leave(&self, key: &[u8], failure: Option<&Status>) {
        if let Some(mut lines) = Lines::of(self, Method::Unlock, &None, failure) {
            lines.add(AuditLine { action: "delete", key, ..lines.common });
        }
    }

    /// Records a refusal that no [`AuditedCall`] sees.
    pub(crate) fn audit_refusal(&self, method: Method, remote: &ClientAddress, refusal: &Status) {
        if let Some(mut lines) = Lines::of(self, method, remote, Some(refusal)).filter(|lines| lines.is_refused) {
            lines.add(lines.common);
        }
    }
}

/// Writes the lines of one call.
struct Lines<'a> {
    api: &'a Api,
    log: &'a AuditLog,
    common: AuditLine<'a>,
    /// The call has failed, and not because its client has left.
    is_refused: bool,
    /// The call is malformed or has no valid login, so nothing has limited the number of its keys.
    is_unchecked: bool,
    has_any: bool,
}

impl<'a> Lines<'a> {
    fn of(api: &'a Api, method: Method, remote: &'a ClientAddress, failure: Option<&'a Status>) -> Option<Self> {
        let log = api.audit_log()?;
        let common = AuditLine { operation: method.name(), ..api.audit_line(remote, failure) };
        let is_refused = failure.is_some_and(|status| status.code() != Code::Cancelled);
        let is_unchecked =
            failure.is_some_and(|status| matches!(status.code(), Code::InvalidArgument | Code::Unauthenticated));
        Some(Self { api, log, common, is_refused, is_unchecked, has_any: false })
    }

    fn add(&mut self, line: AuditLine<'_>) {
        if !(self.is_unchecked && self.has_any) {
            self.log.record(self.api.rt.wall_now(), &line);
        }
        self.has_any = true;
    }

    fn put(&mut self, put: &PutRequest, action: &str) {
        self.add(AuditLine { action, key: &put.key, lease: put.lease, ..self.common });
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, response: &DeleteRangeResponse, action: &str) {
        let (key, range_end) = (&delete.key[..], &delete.range_end[..]);
        self.add(AuditLine { action, key, range_end, deleted: response.deleted, ..self.common });
    }

    fn read(&mut self, key: &[u8], range_end: &[u8], action: &str) {
        if self.is_refused || self.log.covers(key, range_end) {
            self.add(AuditLine { action, key, range_end, ..self.common });
        }
    }

    /// Without a `response` either branch may have run.
    fn txn(&mut self, txn: &TxnRequest, response: Option<&TxnResponse>) {
        // A comparison tells something about a value.
        txn.compare.iter().for_each(|compare| self.read(&compare.key, &compare.range_end, "compare"));
        let branches = [(true, &txn.success), (false, &txn.failure)].into_iter();
        let ran = branches.filter(|(holds, _)| response.is_none_or(|response| response.succeeded == *holds));
        for (at, op) in ran.flat_map(|(_, ops)| ops.iter().enumerate()) {
            let response = response.and_then(|response| response.responses.get(at)?.response.as_ref());
            match (&op.request, response) {
                (Some(Request::RequestPut(put)), _) => self.put(put, "put"),
                (Some(Request::RequestRange(range)), _) => self.read(&range.key, &range.range_end, "get"),
                (Some(Request::RequestDeleteRange(delete)), Some(Response::ResponseDeleteRange(response))) => {
                    self.delete(delete, response, "delete");
                }
                (Some(Request::RequestDeleteRange(delete)), _) => self.delete(delete, &Default::default(), "delete"),
                (Some(Request::RequestTxn(inner)), Some(Response::ResponseTxn(response))) => {
                    self.txn(inner, Some(response))
                }
                (Some(Request::RequestTxn(inner)), _) => self.txn(inner, None),
                (None, _) => {}
            }
        }
    }
}
