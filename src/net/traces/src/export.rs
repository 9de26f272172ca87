//! The queue of spans that have ended, and the task that sends them to the collector in batches.
//!
//! Sizes and times are the defaults of OpenTelemetry's SDKs, which etcd uses. While the collector is away, the task
//! keeps its batch and tries again. The queue then fills up, and further spans are dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::uri::PathAndQuery;
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use prost::Message as _;
use quorate_client::{Connection, Endpoint, Secure};
use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{Rt, select};
use quorate_types::io_error_text;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::TraceOptions;
use crate::span::text;

const QUEUE_SPANS_MAX: usize = 2048;
const BATCH_SPANS_MAX: usize = 512;
/// How long a span waits for a batch to fill, and how long a batch waits after a failure.
const BATCH_DELAY: Duration = Duration::from_secs(5);
/// The longest pause that a collector may ask for.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
const EXPORT_TIME_MAX: Duration = Duration::from_secs(10);
/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// The names of etcd's scopes, for the spans of calls and for those within them. Queries may select spans by them.
const CALL_SCOPE: &str = "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
const STORE_SCOPE: &str = "go.etcd.io/etcd";

/// The side of the queue on which spans enter.
pub struct Queue {
    pub rt: Rt,
    spans: mpsc::Sender<Span>,
    flushes: mpsc::Sender<oneshot::Sender<()>>,
    /// The number of spans that were dropped since the last warning.
    dropped: Arc<AtomicU64>,
}

impl Queue {
    /// Queues a span, or drops it if the queue is full.
    pub fn push(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Completes when the queued spans are sent, or an attempt has failed.
    pub async fn flush(&self) {
        let (done, is_done) = oneshot::channel();
        if self.flushes.send(done).await.is_ok() {
            // The task responds by dropping `done`.
            let _ = is_done.await;
        }
    }
}

/// Starts the task. It ends when the queue is dropped.
pub fn start(rt: &Rt, options: TraceOptions) -> Arc<Queue> {
    let ((spans, waiting), (flushes, asked)) = (mpsc::channel(QUEUE_SPANS_MAX), mpsc::channel(1));
    let dropped = Arc::new(AtomicU64::new(0));
    let exporter = Exporter {
        rt: Rt::clone(rt),
        options,
        waiting,
        batch: Vec::new(),
        connection: None,
        pause: BATCH_DELAY,
        dropped: Arc::clone(&dropped),
        warned_at: None,
    };
    // Reactor 0 runs the raft loop.
    rt.spawn_on(rt.reactor_count() - 1, Box::new(move || Box::pin(exporter.run(asked))));
    Arc::new(Queue { rt: Rt::clone(rt), spans, flushes, dropped })
}

struct Exporter {
    rt: Rt,
    options: TraceOptions,
    waiting: mpsc::Receiver<Span>,
    /// The spans that were taken from the queue, and that the collector has not accepted or refused yet.
    batch: Vec<Span>,
    connection: Option<Connection>,
    /// How long a batch that was kept waits for its next attempt.
    pause: Duration,
    dropped: Arc<AtomicU64>,
    warned_at: Option<MonoTime>,
}

impl Exporter {
    async fn run(mut self, mut flushes: mpsc::Receiver<oneshot::Sender<()>>) {
        loop {
            select! {
                biased;
                flush = flushes.recv() => {
                    let Some(_done) = flush else { return };
                    while self.take_waiting() && self.send().await {}
                }
                () = self.gather() => {
                    self.send().await;
                }
            }
        }
    }

    /// Waits until the batch is full or old enough. After a failure it always pauses.
    async fn gather(&mut self) {
        if !self.batch.is_empty() {
            self.rt.sleep(self.pause).await;
            self.take_waiting();
            return;
        }
        self.batch.extend(self.waiting.recv().await);
        let mut due = self.rt.sleep(BATCH_DELAY);
        while self.batch.len() < BATCH_SPANS_MAX {
            let room = BATCH_SPANS_MAX - self.batch.len();
            select! {
                biased;
                () = &mut due => return,
                taken = self.waiting.recv_many(&mut self.batch, room) => if taken == 0 { return },
            }
        }
    }

    /// Fills the batch from the queue without waiting. Returns true if it has a span.
    fn take_waiting(&mut self) -> bool {
        let room = BATCH_SPANS_MAX - self.batch.len();
        self.batch.extend(std::iter::from_fn(|| self.waiting.try_recv().ok()).take(room));
        !self.batch.is_empty()
    }

    /// Sends the batch once. Returns false if it is kept for another attempt.
    async fn send(&mut self) -> bool {
        let rt = Rt::clone(&self.rt);
        let sent = clock::timeout(&*rt, EXPORT_TIME_MAX, Box::pin(self.export())).await;
        match sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("the collector does not respond"))) {
            Ok(response) => {
                let refused = response.partial_success.unwrap_or_default();
                let count = u64::try_from(refused.rejected_spans).unwrap_or(0).min(self.batch.len() as u64);
                if self.dropped.fetch_add(count, Ordering::Relaxed) > 0 || count > 0 {
                    self.warn(if count > 0 { &refused.error_message } else { "the queue was full" });
                }
            }
            Err(status) if may_pass(&status) => {
                self.pause = asked_pause(&status).unwrap_or_default().clamp(BATCH_DELAY, PAUSE_MAX);
                self.connection = None;
                self.warn(status.message());
                return false;
            }
            Err(status) => {
                self.dropped.fetch_add(self.batch.len() as u64, Ordering::Relaxed);
                self.warn(&format!("{:?}: {}", status.code(), status.message()));
            }
        }
        self.batch.clear();
        true
    }

    async fn export(&mut self) -> Result<ExportTraceServiceResponse, Status> {
        let connection = match self.connection.take().filter(|connection| !connection.is_closed()) {
            Some(connection) => connection,
            None => connect(&self.rt, &self.options.address).await.map_err(Status::unavailable)?,
        };
        self.connection = Some(connection.clone());
        let origin = connection.origin();
        let mut client = tonic::client::Grpc::with_origin(connection, origin);
        client.ready().await?;
        let request = Request::new(self.request());
        Ok(client.unary(request, PathAndQuery::from_static(EXPORT), ProstCodec::default()).await?.into_inner())
    }

    fn request(&self) -> ExportTraceServiceRequest {
        let TraceOptions { service_name, instance_id, .. } = &self.options;
        let instance = (!instance_id.is_empty()).then(|| text("service.instance.id", instance_id));
        let attributes = instance.into_iter().chain([text("service.name", service_name)]).collect();
        let (calls, within) = self.batch.iter().cloned().partition(|span| span.kind == SpanKind::Server as i32);
        let scope = |(name, spans): (&str, Vec<Span>)| {
            let scope = Some(InstrumentationScope { name: name.to_owned(), ..Default::default() });
            (!spans.is_empty()).then(|| ScopeSpans { scope, spans, ..Default::default() })
        };
        let spans = ResourceSpans {
            resource: Some(Resource { attributes, ..Default::default() }),
            scope_spans: [(CALL_SCOPE, calls), (STORE_SCOPE, within)].into_iter().filter_map(scope).collect(),
            ..Default::default()
        };
        ExportTraceServiceRequest { resource_spans: vec![spans] }
    }

    fn warn(&mut self, error: &str) {
        let now = self.rt.mono_now();
        if self.warned_at.is_some_and(|at| now - at < WARNING_INTERVAL) {
            return;
        }
        self.warned_at = Some(now);
        tracing::warn!(
            address = self.options.address,
            error,
            dropped_spans = self.dropped.swap(0, Ordering::Relaxed),
            advice = "check that a collector takes OTLP over gRPC without TLS at --distributed-tracing-address, and \
                      that it keeps up with --distributed-tracing-sampling-rate",
            "failed to export traces"
        );
    }
}

/// True if OTLP lets a client try again after `status`.
fn may_pass(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, OutOfRange, ResourceExhausted, Unavailable};
    match status.code() {
        ResourceExhausted => asked_pause(status).is_some(),
        code => matches!(code, Cancelled | DeadlineExceeded | Aborted | OutOfRange | Unavailable | DataLoss),
    }
}

/// `google.rpc.Status`, as far as it is needed.
#[derive(prost::Message)]
struct StatusDetails {
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// `google.rpc.RetryInfo`.
#[derive(prost::Message)]
struct RetryInfo {
    #[prost(message, tag = "1")]
    retry_delay: Option<prost_types::Duration>,
}

/// The pause that the collector asks for, if it says that a later attempt may succeed.
fn asked_pause(status: &Status) -> Option<Duration> {
    let details = StatusDetails::decode(status.details()).ok()?.details;
    let info = details.iter().find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&info.value[..]).ok()?.retry_delay.unwrap_or_default();
    Some(delay.try_into().unwrap_or_default())
}

async fn connect(rt: &Rt, address: &str) -> Result<Connection, String> {
    // etcd passes the address to gRPC, which also knows this prefix.
    let endpoint = Endpoint::parse(address.strip_prefix("dns:///").unwrap_or(address))?;
    if endpoint.secure == Secure::Always {
        return Err("traces are sent without TLS".to_owned());
    }
    let (stream, address) = endpoint.open(rt, None).await.map_err(|error| io_error_text(&error))?;
    Ok(Connection::over(rt, stream, address).await.map_err(|error| error.to_string())?.named(&endpoint))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use quorate_http::{Executor, HyperStream};
    use quorate_runtime::net::{Address, ListenOptions};
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;

    #[test]
    fn a_busy_collector_gets_the_batch_again_only_if_it_asks_for_that() {
        let info = RetryInfo { retry_delay: Some(prost_types::Duration { seconds: 7, nanos: 0 }) };
        let info = prost_types::Any {
            type_url: "type.googleapis.com/google.rpc.RetryInfo".into(),
            value: info.encode_to_vec(),
        };
        let details = StatusDetails { details: vec![info] }.encode_to_vec();
        let later = Status::with_details(Code::ResourceExhausted, "busy", details.into());
        assert_eq!(asked_pause(&later), Some(Duration::from_secs(7)));
        for (status, attempts) in [(later, 2), (Status::resource_exhausted("too large"), 1)] {
            TokioRuntime::run(1, |rt| async move {
                let any = Address::Tcp("127.0.0.1:0".parse().unwrap());
                let mut listener = rt.listen(any, ListenOptions::default()).await.unwrap();
                let address = listener.local_address().to_string().replace("127.0.0.1", "localhost");
                let ((tell, mut authorities), executor) = (mpsc::unbounded_channel(), Executor::new(rt.clone()));
                let collector = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                    tell.send(request.uri().authority().unwrap().to_string()).unwrap();
                    std::future::ready(Ok::<_, Infallible>(status.clone().into_http::<tonic::body::Body>()))
                });
                rt.spawn(Box::pin(async move {
                    loop {
                        let stream = HyperStream::new(listener.accept().await.unwrap().into_stream().unwrap());
                        let server = hyper::server::conn::http2::Builder::new(executor.clone());
                        drop(server.serve_connection(stream, collector.clone()).await);
                    }
                }));
                let (service_name, instance_id) = Default::default();
                let queue = start(&rt, TraceOptions { address: address.clone(), service_name, instance_id, rate: 0 });
                queue.push(Span::default());
                queue.flush().await;
                queue.flush().await;
                assert_eq!(Vec::from_iter(std::iter::from_fn(|| authorities.try_recv().ok())), vec![address; attempts]);
            });
        }
    }
}
