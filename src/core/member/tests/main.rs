//! Tests members on real files and sockets.

#![allow(clippy::disallowed_methods, reason = "tests look at real files")]

mod joining;
mod member;
mod peer_http;
mod prefix_limits;
mod v2;
