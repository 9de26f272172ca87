//! Runs a gRPC call once `dispatch` has found its handler.
//!
//! There is a function for each kind of method: [`unary`] (one message each way), [`server_stream`] (one request, many
//! responses) and [`bidi`] (many messages each way). Each one receives and decodes the request, counts the call, lets
//! [`admission`] decide on it, runs the handler, and makes the HTTP response. A call ends with an error when its
//! client's deadline passes.
//!
//! Only decoding, the handler and encoding know the types of the messages. All else works on bytes, and is compiled once.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use prost::Message;
use quorate_http_server::Method;
use quorate_http_server::grpc::compression::Encoding;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_http_server::grpc::reader::MessageReader;
use quorate_http_server::grpc::{self, respond};
use quorate_member::ReadLength;
use quorate_runtime::{BoxFuture, tunable};
use quorate_store::RowList;
use tonic::{Code, Status};

use crate::audit::grpc::{Audited, AuditedCall};
use crate::body::ApiBody;
use crate::calls::admission::{self, admit};
use crate::calls::deadline::{self, Deadline};
use crate::calls::elsewhere;
use crate::calls::leader_watch::LeaderLost;
use crate::calls::messages::{Messages, until_deadline, until_leader_lost};
use crate::calls::request_body::RequestBody;
use crate::calls::request_stats::LoggedCall;
use crate::calls::request_stream::RequestStream;
use crate::grpc::parts::{self, InParts};
use crate::grpc::receive::receive;
use crate::limits::large_response::Content;
use crate::limits::memory_budget::{Reservation, Reserved};
use crate::limits::turns::Client;
use crate::limits::{elements, large_response};
use crate::metrics::MeteredCall;
use crate::state::{Api, ClientAddress};

/// A larger response is encoded on a worker. Copying this much takes a reactor about a millisecond.
const ENCODE_AT_ONCE_BYTES: usize = 2 << 20;

/// A call of a gRPC method that has not been received yet.
pub struct GrpcCall {
    pub api: Arc<Api>,
    pub method: Method,
    pub remote: ClientAddress,
    /// When the client stops waiting, if it has said so.
    pub deadline: Option<Deadline>,
    pub request: Request<RequestBody>,
}

impl GrpcCall {
    /// The client, as the queues need it.
    pub fn client(&self) -> Client {
        Client { remote: self.remote.clone() }
    }
}

/// Completes with the HTTP response of a call.
pub type ResponseFuture = BoxFuture<'static, Result<Response<ApiBody>, Infallible>>;

/// A future that completes at once with `response`.
pub fn now(response: Response<ApiBody>) -> ResponseFuture {
    Box::pin(std::future::ready(Ok(response)))
}

/// A decoded request.
struct Decoded<T> {
    learner_may: bool,
    /// Runs the handler once it is polled.
    handled: BoxFuture<'static, Result<T, Status>>,
}

/// Decodes the request of one method.
type Decoder<T> = Box<dyn FnOnce(Arc<Api>, Bytes) -> Result<Decoded<T>, Status> + Send>;

fn decoder<Q: Message + Default + 'static, T>(
    learner_may: fn(&Q) -> bool,
    handler: impl FnOnce(Arc<Api>, Q) -> BoxFuture<'static, Result<T, Status>> + Send + 'static,
) -> Decoder<T> {
    Box::new(move |api, message| {
        let request = frame::decode(message)?;
        Ok(Decoded { learner_may: learner_may(&request), handled: handler(api, request) })
    })
}

/// The response of a unary call.
enum Reply {
    /// With its prefix.
    Encoded(Bytes, Reservation),
    /// It is long, or lacks rows.
    InParts { encoder: Reserved<PartsEncoder>, is_long: bool },
}

type PartsEncoder = Box<dyn FnOnce(Option<&RowList>) -> Result<InParts, Status> + Send>;

impl Reply {
    fn of<M: Message + 'static>(api: &Api, reserved: Reserved<M>) -> Result<Self, Status> {
        let is_long = reserved.encoded_len() > tunable!("encode-at-once-bytes", ENCODE_AT_ONCE_BYTES, 100..=64 << 10);
        if !is_long && reserved.listed.is_none() {
            return api.responses.encode(reserved).map(|(framed, reservation)| Self::Encoded(framed, reservation));
        }
        let encoder = reserved.map(|message| -> PartsEncoder { Box::new(|rows| parts::encode(message, rows)) });
        Ok(Self::InParts { encoder, is_long })
    }
}

/// Runs a call with one request and one response. `learner_may` says whether a learner may serve the request.
pub fn unary<Q, A, M, F>(
    call: GrpcCall,
    learner_may: fn(&Q) -> bool,
    handler: impl FnOnce(Arc<Api>, Q) -> F + Send + 'static,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
    A: Into<Reserved<M>> + Send,
    M: Message + 'static,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    let decoder = decoder(learner_may, |api, request| {
        Box::pin(async move {
            let reserved = handler(Arc::clone(&api), request).await?.into();
            Reply::of(&api, reserved)
        })
    });
    run_unary(call, decoder)
}

fn run_unary(call: GrpcCall, decoder: Decoder<Reply>) -> ResponseFuture {
    Box::pin(async move {
        let GrpcCall { api, method, remote, deadline, request } = call;
        let api = api.for_call(request.headers());
        let mut audited = AuditedCall::begin(&api, method, &remote);
        let outcome = {
            // Pinned here, or `in_time` would have a second copy of it.
            let handling = pin!(async {
                let AdmittedCall { handled, encoded, metered, reservation } =
                    receive_and_admit(&api, method, &remote, request, decoder, &mut audited).await?;
                // These calls may wait for days, and must not keep other requests waiting.
                let _reservation = (!matches!(method, Method::Lock | Method::Campaign)).then_some(reservation);
                // If the deadline passes, `metered` and `logged` are dropped. Then they record that the call was given up.
                let mut metered = metered.with_deadline(deadline.clone());
                let logged = LoggedCall::begin(Arc::clone(&api), method, remote, encoded);
                let outcome = match handled.await {
                    Ok(Reply::InParts { encoder, is_long }) => {
                        Box::pin(encode_in_parts(&api, encoder, is_long, logged, &mut audited)).await
                    }
                    Ok(Reply::Encoded(framed, reservation)) => {
                        let size_bytes = framed.len() - PREFIX_BYTES;
                        audited.iter_mut().for_each(|call| call.on_response(&framed));
                        logged.end(Some(&framed), size_bytes);
                        Ok((size_bytes, large_response::message(&api.responses, framed, reservation)))
                    }
                    Err(status) => {
                        logged.end(None, 0);
                        Err(status)
                    }
                };
                match &outcome {
                    Ok((size_bytes, _)) => {
                        metered.sent(*size_bytes);
                        metered.finish(Code::Ok);
                    }
                    Err(status) => metered.finish(status.code()),
                }
                outcome
            });
            deadline::in_time(deadline.as_ref(), handling).await.unwrap_or_else(|| Err(deadline::time_is_over()))
        };
        AuditedCall::end(audited, outcome.as_ref().err());
        Ok(match outcome {
            Ok((_, body)) => respond::response(body),
            Err(status) => respond::refuse(status),
        })
    })
}

/// Runs a unary call whose response may have rows, and so may have to wait in a queue.
pub fn of_keys<Q, M, F>(
    call: GrpcCall,
    learner_may: fn(&Q) -> bool,
    handler: impl FnOnce(Arc<Api>, Client, Q) -> F + Send + 'static,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
    M: Message + 'static,
    F: Future<Output = Result<Reserved<M>, Status>> + Send + 'static,
{
    let client = call.client();
    unary::<_, _, M, _>(call, learner_may, move |api, request| handler(api, client, request))
}

/// Returns the size of the message, and the body.
async fn encode_in_parts(
    api: &Api,
    encoder: Reserved<PartsEncoder>,
    is_long: bool,
    logged: LoggedCall,
    audited: &mut Audited,
) -> Result<(usize, ApiBody), Status> {
    let Reserved { response: encode, reservation, listed } = encoder;
    let encode = move || encode(listed.as_ref().map(|it| &it.rows)).map(|message| (message, listed));
    let begun = async {
        let encoded = if is_long { api.member.on_reader(ReadLength::Long, encode).await } else { Ok(encode()) };
        let (InParts { parts, size_bytes, outline }, listed) = encoded.map_err(grpc::status)??;
        Ok::<_, Status>((Content::of(&api.responses, parts, listed.map(|it| *it)).await?, size_bytes, outline))
    };
    let begun = begun.await;
    if let (Some(call), Ok((.., outline))) = (audited, &begun) {
        call.on_response(outline);
    }
    logged.end(begun.as_ref().ok().map(|(.., outline)| outline), begun.as_ref().map_or(0, |(_, bytes, _)| *bytes));
    begun.map(|(content, size_bytes, _)| (size_bytes, large_response::in_parts(&api.responses, content, reservation)))
}

/// Runs a call with one request and many responses. `learner_may` says whether a learner may serve the request.
pub fn server_stream<Q>(
    call: GrpcCall,
    learner_may: fn(&Q) -> bool,
    handler: impl FnOnce(Arc<Api>, Q) -> Result<Messages, Status> + Send + 'static,
) -> ResponseFuture
where
    Q: Message + Default + 'static,
{
    run_server_stream(call, decoder(learner_may, |api, request| Box::pin(async { handler(api, request) })))
}

fn run_server_stream(call: GrpcCall, decoder: Decoder<Messages>) -> ResponseFuture {
    Box::pin(async move {
        let GrpcCall { api, method, remote, deadline, request } = call;
        let api = api.for_call(request.headers());
        let wants_leader = admission::wants_leader(request.headers());
        let mut audited = AuditedCall::begin(&api, method, &remote);
        let admitted = receive_and_admit(&api, method, &remote, request, decoder, &mut audited);
        let admitted = deadline::in_time(deadline.as_ref(), admitted).await;
        let AdmittedCall { handled, encoded, metered, .. } =
            match admitted.unwrap_or_else(|| Err(deadline::time_is_over())) {
                Ok(admitted) => admitted,
                Err(status) => {
                    AuditedCall::end(audited, Some(&status));
                    return Ok(elsewhere::refuse(Some(method), status));
                }
            };
        let mut metered = metered.with_deadline(deadline.clone());
        let leader_lost = api.leader_watch.lost(wants_leader);
        Ok(match handled.await {
            Ok(messages) => {
                let messages = api.count_stream(remote, method, &encoded, messages);
                let messages = until_deadline(deadline, until_leader_lost(messages, leader_lost));
                let messages = AuditedCall::at_first(audited, messages);
                respond::response(ApiBody::stream(messages, metered))
            }
            Err(status) => {
                metered.finish(status.code());
                AuditedCall::end(audited, Some(&status));
                respond::refuse(status)
            }
        })
    })
}

/// Runs a call with many messages each way. A learner refuses all such calls.
pub fn bidi(call: GrpcCall, handler: fn(Arc<Api>, RequestStream, LeaderLost) -> Messages) -> ResponseFuture {
    let GrpcCall { api, method, remote, deadline, request } = call;
    if deadline.as_ref().is_some_and(Deadline::is_over) {
        return now(respond::refuse(deadline::time_is_over()));
    }
    let (parts, body) = request.into_parts();
    let api = api.for_call(&parts.headers);
    let encoding = match Encoding::of(&parts.headers) {
        Ok(encoding) => encoding,
        Err(status) => return now(respond::refuse(status)),
    };
    let mut metered = api.metrics.begin_stream(method, &parts.headers).with_deadline(deadline.clone());
    Box::pin(async move {
        let admitted = deadline::in_time(deadline.as_ref(), admit(&api, &mut metered, &parts.headers, false)).await;
        if let Err(status) = admitted.unwrap_or_else(|| Err(deadline::time_is_over())) {
            api.audit_refusal(method, &remote, &status);
            return Ok(respond::refuse(status));
        }
        if let Some(status) = elsewhere::refusal(&api, method, &parts.headers, &[]).await {
            metered.finish(status.code());
            api.audit_refusal(method, &remote, &status);
            return Ok(respond::refuse(status));
        }
        let requests = MessageReader::new(body, encoding, api.message_bytes_max);
        let is_resumed = elsewhere::is_of_go(&parts.headers);
        let incoming = RequestStream { requests, counter: metered.received_counter(), remote, is_resumed };
        let leader_lost = api.leader_watch.lost(admission::wants_leader(&parts.headers));
        let messages = until_deadline(deadline, handler(api, incoming, leader_lost));
        Ok(respond::response(ApiBody::stream(messages, metered)))
    })
}

/// A call that has passed `admission`.
struct AdmittedCall<T> {
    handled: BoxFuture<'static, Result<T, Status>>,
    /// The request as it was received.
    encoded: Bytes,
    metered: MeteredCall,
    /// The memory that is reserved for the request.
    reservation: Reservation,
}

/// Receives and decodes the request of a call, counts the call, and lets [`admission`] decide on it.
async fn receive_and_admit<T>(
    api: &Arc<Api>,
    method: Method,
    remote: &ClientAddress,
    request: Request<RequestBody>,
    decoder: Decoder<T>,
    audited: &mut Audited,
) -> Result<AdmittedCall<T>, Status> {
    let (parts, body) = request.into_parts();
    let encoding = Encoding::of(&parts.headers)?;
    let client = Client { remote: remote.clone() };
    let (message, reservation) = receive(body, encoding, api.message_bytes_max, &api.requests, &client).await?;
    elements::check(method, &message, api.elements_max)?;
    let Decoded { learner_may, handled } = decoder(Arc::clone(api), message.clone())?;
    audited.iter_mut().for_each(|call| call.request = message.clone());
    let mut metered = api.metrics.begin(method, &parts.headers, message.len());
    admit(api, &mut metered, &parts.headers, learner_may).await?;
    // Boxed, because each call copies this future.
    if elsewhere::may_refuse(api)
        && let Some(status) = Box::pin(elsewhere::refusal(api, method, &parts.headers, &message)).await
    {
        metered.finish(status.code());
        return Err(status);
    }
    Ok(AdmittedCall { handled, encoded: message, metered, reservation })
}
