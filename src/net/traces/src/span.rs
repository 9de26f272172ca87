//! A span while it is open, and its attributes.

use std::sync::{Arc, Mutex, PoisonError};

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1 as otlp;
use quorate_runtime::clock::MonoTime;

use crate::context::TraceContext;
use crate::export::Queue;

/// Longer texts are cut, so that the memory of the queue does not depend on the length of keys.
const TEXT_BYTES_MAX: usize = 1024;

/// A named value that describes a span or an event.
pub type Attribute = KeyValue;

/// An attribute with text. Bytes that are not UTF-8 are replaced, because a collector would refuse the whole batch.
pub fn text(name: &str, value: impl AsRef<[u8]>) -> Attribute {
    let value = value.as_ref();
    let mut text = String::from_utf8_lossy(&value[..value.len().min(TEXT_BYTES_MAX)]).into_owned();
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    attribute(name, Value::StringValue(text))
}

/// An attribute with a number.
pub fn number(name: &str, value: i64) -> Attribute {
    attribute(name, Value::IntValue(value))
}

/// An attribute that is true or false.
pub fn flag(name: &str, value: bool) -> Attribute {
    attribute(name, Value::BoolValue(value))
}

fn attribute(name: &str, value: Value) -> Attribute {
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}

/// A span of a sampled trace. It ends with [`Span::end`], or when its last clone is dropped.
#[derive(Clone)]
pub struct Span(Arc<OpenSpan>);

struct OpenSpan {
    queue: Arc<Queue>,
    context: TraceContext,
    id: [u8; 8],
    /// The start of the call on both clocks. Later times are measured on the monotonic one, so that no jump of the wall
    /// clock moves a span out of its parent.
    origin: (u64, MonoTime),
    /// `None` once the span has ended.
    record: Mutex<Option<otlp::Span>>,
}

impl Span {
    pub(crate) fn of_call(queue: Arc<Queue>, name: &str, context: TraceContext) -> Self {
        let origin = (queue.rt.wall_now().unix_nanos(), queue.rt.mono_now());
        // etcd sets this flag even for a call without a parent.
        let remote = otlp::SpanFlags::ContextIsRemoteMask as u32;
        let record = otlp::Span { kind: otlp::span::SpanKind::Server as i32, flags: remote, ..Default::default() };
        Self::begin(queue, context, origin, name, record)
    }

    /// Begins a span within this one.
    pub fn child(&self, name: &str, attributes: Vec<Attribute>) -> Self {
        let OpenSpan { queue, context, id, origin, .. } = &*self.0;
        let context = TraceContext { parent_id: Some(*id), ..context.clone() };
        let record = otlp::Span { kind: otlp::span::SpanKind::Internal as i32, attributes, ..Default::default() };
        Self::begin(Arc::clone(queue), context, *origin, name, record)
    }

    fn begin(queue: Arc<Queue>, context: TraceContext, origin: (u64, MonoTime), name: &str, rest: otlp::Span) -> Self {
        let id = queue.rt.random_u64().max(1).to_be_bytes();
        let record = otlp::Span {
            trace_id: context.trace_id.into(),
            span_id: id.into(),
            parent_span_id: context.parent_id.map(Vec::from).unwrap_or_default(),
            trace_state: context.state.clone(),
            flags: rest.flags | u32::from(context.flags) | otlp::SpanFlags::ContextHasIsRemoteMask as u32,
            name: name.to_owned(),
            start_time_unix_nano: now(&queue, origin),
            status: Some(otlp::Status::default()),
            ..rest
        };
        Self(Arc::new(OpenSpan { queue, context, id, origin, record: Mutex::new(Some(record)) }))
    }

    /// Adds attributes.
    pub fn describe(&self, attributes: impl IntoIterator<Item = Attribute>) {
        self.change(|record| record.attributes.extend(attributes));
    }

    /// Records that something happens now.
    pub fn event(&self, name: &str, attributes: Vec<Attribute>) {
        let time_unix_nano = now(&self.0.queue, self.0.origin);
        let event = otlp::span::Event { time_unix_nano, name: name.to_owned(), attributes, ..Default::default() };
        self.change(|record| record.events.push(event));
    }

    /// Marks the span as failed.
    pub fn fail(&self, message: &str) {
        let message = message[..message.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let status = otlp::Status { message, code: otlp::status::StatusCode::Error as i32 };
        self.change(|record| record.status = Some(status));
    }

    /// Ends the span. Later changes are ignored.
    pub fn end(&self) {
        self.0.end();
    }

    fn change(&self, change: impl FnOnce(&mut otlp::Span)) {
        if let Some(record) = &mut *self.0.record.lock().unwrap_or_else(PoisonError::into_inner) {
            change(record);
        }
    }
}

impl OpenSpan {
    fn end(&self) {
        let record = self.record.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(record) = record {
            self.queue.push(otlp::Span { end_time_unix_nano: now(&self.queue, self.origin), ..record });
        }
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        self.end();
    }
}

/// Nanoseconds since the Unix epoch.
fn now(queue: &Queue, (wall, mono): (u64, MonoTime)) -> u64 {
    wall.saturating_add(queue.rt.mono_now().as_nanos().saturating_sub(mono.as_nanos()))
}
