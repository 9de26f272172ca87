//! The way of a gRPC call to its handler, and of its response back.

pub(crate) mod admission;
pub(crate) mod call;
pub(crate) mod call_counters;
pub(crate) mod call_span;
pub(crate) mod deadline;
pub(crate) mod dispatch;
pub(crate) mod elsewhere;
pub(crate) mod leader_watch;
pub(crate) mod login;
pub(crate) mod messages;
pub(crate) mod request_body;
pub(crate) mod request_stats;
pub(crate) mod request_stream;
pub(crate) mod spans;
