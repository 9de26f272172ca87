//! What members and proxies share to serve clients. It knows no member and no store.
//!
//! - [`server`] accepts connections and speaks HTTP/1.1 or HTTP/2 on them. [`AfterHttp`] goes on with a connection that
//!   switches to another protocol, and [`GoAway`] asks a client to leave its connection.
//! - [`grpc`] is gRPC's framing and compression, and the list of etcd's methods.
//! - [`pages`] has the responses of plain HTTP, and the pages that every server offers. [`Process`] lets them look into
//!   the program.

mod after_http;
mod go_away;
pub mod grpc;
pub mod pages;
mod process;
pub mod server;

pub use after_http::AfterHttp;
pub use go_away::{GoAway, Unprocessed};
pub use grpc::method::{CallKind, Method, knows_service};
pub use process::{CpuSamples, Process, Profiler, SetLogLevel, TellVariables};
