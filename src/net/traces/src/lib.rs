//! OpenTelemetry traces: decides which calls are traced, records their spans, and sends them to a collector.
//!
//! A [`Tracer`] begins the [`Span`] of a call. `context` reads the caller's trace from the headers, and samples. A span
//! that has ended goes into a bounded queue, or is dropped if the queue is full. So a call never waits for the
//! collector. `export` empties the queue, by OTLP over gRPC.
//!
//! OpenTelemetry's own SDK is not used, because it has threads, clocks and sockets of its own.

#[cfg(not(feature = "export"))]
mod absent;
#[cfg_attr(not(feature = "export"), expect(dead_code, reason = "only a tracer samples"))]
mod context;
#[cfg(feature = "export")]
mod export;
#[cfg(feature = "export")]
mod span;
#[cfg(feature = "export")]
mod tracer;

#[cfg(not(feature = "export"))]
pub use absent::{Attribute, Span, Tracer, flag, number, text};
pub use context::{RATE_MAX, TraceContext};
#[cfg(feature = "export")]
pub use span::{Attribute, Span, flag, number, text};
#[cfg(feature = "export")]
pub use tracer::Tracer;

/// The values of the flags `--distributed-tracing-*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceOptions {
    /// The collector, such as `localhost:4317`.
    pub address: String,
    /// The attribute `service.name`.
    pub service_name: String,
    /// The attribute `service.instance.id`. It is left out if it is empty.
    pub instance_id: String,
    /// How many of [`RATE_MAX`] calls are traced, among those whose callers have not decided it.
    pub rate: u32,
}
