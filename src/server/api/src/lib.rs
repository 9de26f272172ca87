//! Serves clients: etcd's gRPC services and plain HTTP on one port, over the runtime's streams.
//!
//! A request passes these files, from top to bottom:
//!
//! - `listener` runs the HTTP server of `quorate_http_server`. That crate has all that members share with proxies.
//! - `service` is the HTTP service of a listener. `peer` is the HTTP service of the port for other members.
//! - `router` finds the page for a path of plain HTTP. `clean_path` redirects paths such as `//health`.
//! - `gateway` offers the gRPC methods as JSON. `v2` is etcd's older API, which has keys of its own.
//! - `dispatch` finds the handler of a gRPC method, and `call` runs it. `admission` is the one place that each call
//!   passes before its handler.
//! - The handlers are methods of [`Api`], which holds what they share (`state`). They are in `kv`, `watch`, `lease`,
//!   `cluster`, `maintenance`, `snapshot` and `auth`; `concurrency` has locks and elections; `grpc_health` and
//!   `reflection` are gRPC's own services. `check` validates requests, and `proposal` makes the writes.
//! - The pages are in `health`, `probes`, `scrape` (`/metrics`), `version`, `debug`, `contents` and `recent_calls`.
//! - `body`, `messages` and `errors` build responses. `grpc` receives and compresses messages within the budget.
//!
//! Imports follow the same order, from top to bottom: a handler never uses `dispatch` or `router`, and `state` uses no
//! handler.
//!
//! Beside this path:
//!
//! - `login` identifies the caller, and refuses calls that need a login or the role `root`.
//! - `deadline` ends calls whose clients stop waiting. If there is no leader, `leader_watch` ends the streams whose
//!   clients require one.
//! - `memory_budget` limits the memory for large messages. `arrival` receives requests within it, `large_response`
//!   sends responses, and `pace` finds clients that are too slow for either. `elements` limits the lists in a request.
//! - `listing` chooses the rows of a large response, in its turn (`turns`). They are read as they are sent (`unread`).
//! - `request_body` reads requests to their end.
//! - `metrics` and `call_counters` count calls. `timed_read` and `request_stats` log slow ones.
//! - `audit` chooses the calls for the audit log.
//! - `top` counts who uses which keys. `spans` and `call_span` describe calls for traces.
//!
//! This crate keeps no data. A write goes to [`Member::propose`](quorate_member::Member::propose), and a read uses a
//! view of the store.

mod audit;
mod body;
mod calls;
mod errors;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod gateway;
mod grpc;
mod limits;
mod listener;
mod metrics;
mod pages;
mod peer;
mod service;
mod services;
mod state;
mod top;
mod v2;

pub use body::ApiBody;
pub use listener::serve_member;
pub use peer::healing::LobbyPort;
pub use peer::{PeerBody, PeerPort};
pub use service::{ApiService, Traffic, service};
pub use services::prefix_limits::LIMITED_PREFIX;
pub use state::{Api, ApiOptions};
