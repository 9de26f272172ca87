//! The metrics of the proxy for plain HTTP, with etcd's names.

use std::time::Duration;

use http::{Method, StatusCode};
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry, exponential_buckets};

/// Why a request was not passed on.
#[derive(Clone, Copy, Debug)]
pub enum DropReason {
    ZeroEndpoints,
    /// One endpoint did not respond. Others may.
    FailedSendingRequest,
    /// No endpoint has responded.
    FailedGettingResponse,
}

/// The counts and durations of forwarded requests, by HTTP method.
pub struct Metrics {
    received: IntCounterVec,
    handled: IntCounterVec,
    dropped: IntCounterVec,
    seconds: HistogramVec,
}

/// The name of a method in the metrics. Uncommon methods share the name `other`, because clients can invent methods,
/// and each name costs memory.
fn name(method: &Method) -> &str {
    let is_known =
        [Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::HEAD, Method::PATCH].contains(method);
    if is_known { method.as_str() } else { "other" }
}

impl Metrics {
    /// Creates the metrics, and adds them to `registry`.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name: &str, help: &str, labels: &[&str]| -> prometheus::Result<IntCounterVec> {
            let counter = IntCounterVec::new(Opts::new(format!("etcd_proxy_{name}"), help), labels)?;
            registry.register(Box::new(counter.clone()))?;
            Ok(counter)
        };
        let help = "Bucketed histogram of handling time of successful events (non-watches), by method (GET/PUT etc.).";
        let seconds = HistogramOpts::new("etcd_proxy_handling_duration_seconds", help);
        let seconds = HistogramVec::new(seconds.buckets(exponential_buckets(0.0005, 2.0, 13)?), &["method"])?;
        registry.register(Box::new(seconds.clone()))?;
        Ok(Self {
            received: counter("requests_total", "Counter requests incoming by method.", &["method"])?,
            handled: counter(
                "handled_total",
                "Counter of requests fully handled (by authoratitave servers)",
                &["method", "code"],
            )?,
            dropped: counter(
                "dropped_total",
                "Counter of requests dropped on the proxy.",
                &["method", "proxying_error"],
            )?,
            seconds,
        })
    }

    /// Counts a request that the proxy is about to forward.
    pub fn received(&self, method: &Method) {
        self.received.with_label_values(&[name(method)]).inc();
    }

    /// Counts a request that a member has responded to, and records its duration.
    pub fn handled(&self, method: &Method, status: StatusCode, took: Duration) {
        self.handled.with_label_values(&[name(method), status.as_str()]).inc();
        self.seconds.with_label_values(&[name(method)]).observe(took.as_secs_f64());
    }

    /// Counts a failure to forward a request.
    pub fn dropped(&self, method: &Method, why: DropReason) {
        let why = match why {
            DropReason::ZeroEndpoints => "zero_endpoints",
            DropReason::FailedSendingRequest => "failed_sending_request",
            DropReason::FailedGettingResponse => "failed_getting_response",
        };
        self.dropped.with_label_values(&[name(method), why]).inc();
    }
}
