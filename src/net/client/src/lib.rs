//! The client library: connections for tonic's generated clients.
//!
//! ```no_run
//! # async fn example(rt: quorate_runtime::Rt) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_proto::etcdserverpb::{PutRequest, kv_client::KvClient};
//! use quorate_runtime::net::Address;
//!
//! let connection = quorate_client::Connection::connect(&rt, Address::Tcp("127.0.0.1:2379".parse()?)).await?;
//! let mut kv = KvClient::with_origin(connection.clone(), connection.origin());
//! let response = kv.put(PutRequest { key: "a".into(), value: "1".into(), ..Default::default() }).await?;
//! println!("revision {}", response.into_inner().header.unwrap_or_default().revision);
//! # Ok(())
//! # }
//! ```
//!
//! A [`Connection`] is exactly one HTTP/2 connection and never reconnects. If it breaks, a request may or may not have
//! been executed, so the caller must decide whether to repeat it. A [`WatchStream`] and a [`KeepAliveStream`] are each
//! one call on a connection. An [`Endpoint`] is a server as users name it. [`reclaim`] makes room in a cluster.

mod connection;
mod endpoint;
mod keep_alive;
mod late_end;
mod login;
pub mod reclaim;
mod watch;

pub use connection::{ConnectError, Connection, Pings, ResponseBody};
pub use endpoint::{Endpoint, Secure, ServerAddress};
pub use keep_alive::KeepAliveStream;
pub use watch::WatchStream;
