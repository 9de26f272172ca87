//! Decides which calls are traced, and begins their spans.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use quorate_runtime::{Rt, clock};

use crate::{RATE_MAX, Span, TraceContext, TraceOptions, export};

/// How long a member that stops waits for the collector.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// Begins the spans of calls. Cheap to clone.
#[derive(Clone)]
pub struct Tracer {
    queue: Arc<export::Queue>,
    rate: u32,
}

impl Tracer {
    /// Starts the task that sends spans. It connects to the collector when it has the first span.
    pub fn start(rt: &Rt, options: TraceOptions) -> Self {
        assert!(options.rate <= RATE_MAX, "the sampling rate is {}", options.rate);
        Self { rate: options.rate, queue: export::start(rt, options) }
    }

    /// Begins the span of a call with these `headers`. `None` if the call is not traced.
    pub fn begin(&self, name: &'static str, headers: &HeaderMap) -> Option<Span> {
        let context = match TraceContext::of(headers) {
            Some(context) => context,
            None if self.rate == 0 => return None,
            None => TraceContext::drawn(&*self.queue.rt, self.rate),
        };
        context.is_sampled().then(|| Span::of_call(Arc::clone(&self.queue), name, context))
    }

    /// Sends the spans that have ended. Gives up after a second.
    pub async fn flush(&self) {
        if clock::timeout(&*self.queue.rt, FLUSH_TIME_MAX, self.queue.flush()).await.is_err() {
            tracing::warn!("the collector has not taken the last spans in time; they are lost");
        }
    }
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tracer").field("rate", &self.rate).finish_non_exhaustive()
    }
}
