//! Tests the API with real members, files and sockets.

mod auth;
mod calls;
mod concurrency;
mod ends_of_calls;
mod frames;
mod large_leases;
mod member;
mod nested;
mod room;
mod routes;
mod serve;
mod served;
mod v2;
mod watch;
mod websocket;
