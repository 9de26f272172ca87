//! The handlers of the gRPC services. They never know by which listener or in which encoding a call came.

pub(crate) mod auth;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub(crate) mod grpc_health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod listing;
pub(crate) mod maintenance;
pub(crate) mod prefix_limits;
pub(crate) mod proposal;
pub(crate) mod reflection;
pub(crate) mod snapshot;
pub(crate) mod timed_read;
pub(crate) mod watch;

/// The work of a handler. It is boxed, or each crate that calls the handler would compile it again.
type Handled<R> = quorate_runtime::BoxFuture<'static, Result<R, tonic::Status>>;
