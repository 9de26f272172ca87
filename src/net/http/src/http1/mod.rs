//! The client for HTTP/1.1, on hyper.
//!
//! A [`Connection`] carries one request after the other over a stream. A [`Pool`] keeps connections for later requests.
//! A [`Client`] finds the server of a URL, directly or through a [`Proxy`].

mod client;
mod connection;
mod pool;

pub use client::{Client, Proxy};
pub use connection::{Connection, error_text};
pub use pool::Pool;
