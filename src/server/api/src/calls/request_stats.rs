//! Logs calls that took long: the request without its values, the client's address, and the sizes of request and
//! response (etcd `server/etcdserver/api/v3rpc/interceptor.go`, `logUnaryRequestStats`). At level debug, it logs every
//! call.
//!
//! Only the end of a call tells whether it was slow. Until then the request's bytes are kept as they were received.
//! Values may be secret, so the log only shows their lengths.
//!
//! Each call also goes on to `top`, which needs the same facts.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_http_server::Method;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_http_server::grpc::message_text::request_text;
use quorate_member::Operation;
use quorate_proto::etcdserverpb::{DeleteRangeResponse, RangeResponse, TxnRequest, TxnResponse};
use quorate_runtime::clock::MonoTime;
use quorate_types::GoDuration;

use crate::state::{Api, ClientAddress};

/// A call that will be logged if it is slow. If this is dropped before [`end`](Self::end), the call was given up, and
/// is logged as well.
pub struct LoggedCall {
    api: Arc<Api>,
    method: Method,
    remote: ClientAddress,
    request: Bytes,
    begun_at: MonoTime,
    is_over: bool,
}

impl Drop for LoggedCall {
    fn drop(&mut self) {
        if self.is_over {
            return;
        }
        if let Some(operation) = operation(self.method) {
            let took = self.api.rt.mono_now() - self.begun_at;
            self.api.member.metrics().times.on_response(operation, false, took);
        }
        self.tell(None, 0);
    }
}

/// The label under which the member's metrics count a call of `method` that was given up. `None` if they do not count
/// it.
fn operation(method: Method) -> Option<Operation> {
    Some(match method {
        Method::Range => Operation::Range,
        Method::Put => Operation::Put,
        Method::DeleteRange => Operation::DeleteRange,
        Method::Txn => Operation::Txn,
        Method::Compact => Operation::Compaction,
        Method::LeaseGrant => Operation::LeaseGrant,
        Method::LeaseRevoke => Operation::LeaseRevoke,
        Method::Alarm => Operation::Alarm,
        _ => return None,
    })
}

impl LoggedCall {
    /// Begins with the `request` of a call of `method` from `remote`.
    pub fn begin(api: Arc<Api>, method: Method, remote: ClientAddress, request: Bytes) -> Self {
        let begun_at = api.rt.mono_now();
        Self { api, method, remote, request, begun_at, is_over: false }
    }

    /// Logs the call if it was slow. `response` has its prefix, may lack the rows of a range, and is `None` if the call
    /// failed. `response_bytes` is the size of the whole message.
    pub fn end(mut self, response: Option<&Bytes>, response_bytes: usize) {
        self.is_over = true;
        self.tell(response, response_bytes);
    }

    fn tell(&self, response: Option<&Bytes>, response_bytes: usize) {
        let rt = &self.api.rt;
        let took = rt.mono_now() - self.begun_at;
        self.api.count_call(&self.remote, self.method, &self.request, response_bytes, took);
        let (is_slow, is_shown) = (took > self.api.slow_after, tracing::enabled!(tracing::Level::DEBUG));
        if !is_slow && !is_shown {
            return;
        }
        let begun = rt.wall_now().unix_nanos().saturating_sub(took.as_nanos() as u64);
        let start = jiff::Timestamp::from_nanosecond(begun.into()).map(|at| format!("{at:.6}")).unwrap_or_default();
        let took = GoDuration::from(took).to_string();
        let remote = self.remote.as_ref().map_or_else(|| "No remote client info.".to_owned(), ToString::to_string);
        let response = response.map(|framed| framed.slice(PREFIX_BYTES..));
        let stats = Stats::of(self.method, &self.request, response, response_bytes);
        let Stats { request_count, request_bytes, response_count, response_bytes, content } = stats;
        let response_type = format!("/{}/{}", self.method.service(), self.method.name());
        macro_rules! tell {
            ($level:ident) => {
                tracing::$level!(
                    "start time" = start,
                    "time spent" = took,
                    remote,
                    "response type" = response_type,
                    "request count" = request_count,
                    "request size" = request_bytes,
                    "response count" = response_count,
                    "response size" = response_bytes,
                    "request content" = content,
                    "request stats"
                )
            };
        }
        if is_slow {
            tell!(warn);
        } else {
            tell!(debug);
        }
    }
}

/// The sizes of a call. They are -1 for methods that etcd does not measure.
#[derive(Debug, PartialEq, Eq)]
struct Stats {
    request_count: i64,
    request_bytes: i64,
    response_count: i64,
    response_bytes: i64,
    content: String,
}

impl Stats {
    fn of(method: Method, request: &Bytes, response: Option<Bytes>, response_bytes: usize) -> Stats {
        let size = |bytes: &[u8]| i64::try_from(bytes.len()).unwrap_or(i64::MAX);
        // Decoding from `Bytes` copies no row. A slow response may have hundreds of megabytes, and this is a reactor.
        let response = response.unwrap_or_default();
        let response_bytes = i64::try_from(response_bytes).unwrap_or(i64::MAX);
        let (request_count, request_bytes, response_count) = match method {
            Method::Range => (0, size(request), RangeResponse::decode(response).map_or(0, |range| range.count)),
            Method::Put => (1, size(request), 0),
            Method::DeleteRange => {
                (0, size(request), DeleteRangeResponse::decode(response).map_or(0, |deleted| deleted.deleted))
            }
            Method::Txn => {
                let response = frame::decode::<TxnResponse>(response);
                let succeeded = response.is_ok_and(|txn| txn.succeeded);
                let txn = frame::decode::<TxnRequest>(request.clone()).unwrap_or_default();
                // Only the branch that ran counts.
                let done = if succeeded { txn.success } else { txn.failure };
                let bytes: usize = done.iter().map(prost::Message::encoded_len).sum();
                (done.len() as i64, i64::try_from(bytes).unwrap_or(i64::MAX), 0)
            }
            _ => {
                return Stats {
                    request_count: -1,
                    request_bytes: -1,
                    response_count: -1,
                    response_bytes: -1,
                    content: String::new(),
                };
            }
        };
        let content = request_text(method, request.clone());
        Stats { request_count, request_bytes, response_count, response_bytes, content }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, compare, request_op};

    use super::*;

    fn put(key: &str, value: &str) -> PutRequest {
        PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease: 7, ..Default::default() }
    }

    fn content(method: Method, request: &impl prost::Message) -> String {
        Stats::of(method, &request.encode_to_vec().into(), None, 0).content
    }

    #[test]
    fn values_are_not_shown() {
        assert_eq!(content(Method::Put, &put("a\"\n", "secret")), r#"key:"a\"\n" value_size:6 lease:7"#);
        let compare = Compare {
            key: "k".into(),
            target: compare::CompareTarget::Value as i32,
            target_union: Some(compare::TargetUnion::Value("secret".into())),
            ..Default::default()
        };
        let op = RequestOp { request: Some(request_op::Request::RequestPut(put("b", "secret"))) };
        let txn = TxnRequest { compare: vec![compare], success: vec![op.clone(), op], failure: vec![] };
        let text = content(Method::Txn, &txn);
        assert!(!text.contains("secret"), "{text}");
        assert_eq!(
            text,
            r#"compare:<target:VALUE key:"k" value_size:6> success:<request_put:<key:"b" value_size:6 lease:7>> success:<request_put:<key:"b" value_size:6 lease:7>>"#
        );
        let range = RangeRequest { key: "a".into(), limit: 3, sort_order: 2, serializable: true, ..Default::default() };
        assert_eq!(content(Method::Range, &range), r#"key:"a" limit:3 sort_order:DESCEND serializable:true"#);
    }

    #[test]
    fn only_the_branch_that_ran_counts() {
        let range = RangeResponse { count: 9, ..Default::default() }.encode_to_vec();
        let asked: Bytes = RangeRequest { key: "a".into(), ..Default::default() }.encode_to_vec().into();
        let stats = Stats::of(Method::Range, &asked, Some(range.clone().into()), range.len());
        assert_eq!((stats.request_count, stats.request_bytes), (0, 3));
        assert_eq!((stats.response_count, stats.response_bytes), (9, range.len() as i64));

        let op = RequestOp { request: Some(request_op::Request::RequestPut(put("b", "v"))) };
        let txn: Bytes = TxnRequest { success: vec![op.clone()], failure: vec![op.clone(), op], ..Default::default() }
            .encode_to_vec()
            .into();
        let response = |succeeded| TxnResponse { succeeded, ..Default::default() }.encode_to_vec();
        assert_eq!(Stats::of(Method::Txn, &txn, Some(response(true).into()), 0).request_count, 1);
        assert_eq!(Stats::of(Method::Txn, &txn, Some(response(false).into()), 0).request_count, 2);
        assert_eq!(Stats::of(Method::Status, &Bytes::new(), None, 0).request_count, -1);
    }
}
