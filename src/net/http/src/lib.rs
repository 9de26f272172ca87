//! Connects hyper, the HTTP library, to a runtime.
//!
//! hyper itself uses no sockets, threads or clocks. It reads and writes through [`HyperStream`], starts tasks through
//! [`Executor`], and waits through [`Timer`]. Servers (`quorate-http-server`) and clients (`quorate-client`) use these three,
//! so the same HTTP code runs over real sockets and in the simulation.
//!
//! A server's connections have further layers, each for one kind of client:
//!
//! - [`AuthorityFilter`] accepts clients that send an invalid `:authority`.
//! - [`PingLimit`] ends the connections of clients that ping too often.
//! - [`HalfClose`] serves clients that close their sending side after the request.
//!
//! [`GatheredWrites`] sends many frames of HTTP/2 with one system call.
//! [`UpgradedStream`] is a connection that has switched from HTTP to another protocol. [`ConnectionLimit`] limits the
//! connections of listeners, and [`WriteLimit`] the time of a write. [`http1`] is the client for HTTP/1.1.
//! [`web_pages`] keeps the pages in a visitor's browser away from every listener.

mod authority;
mod connection_limit;
mod executor;
mod frames;
mod gather;
mod half_close;
mod header_block;
pub mod http1;
mod huffman;
mod ping_limit;
mod stream;
mod timer;
mod upgraded;
pub mod web_pages;
mod write_limit;
mod write_through;

pub use authority::{AuthorityFilter, SentAuthorities};
pub use connection_limit::ConnectionLimit;
pub use executor::Executor;
pub use gather::{GatheredWrites, Gatherer};
pub use half_close::HalfClose;
pub use ping_limit::PingLimit;
pub use stream::{HyperStream, ReadTurn, TURN_BYTES};
pub use timer::Timer;
pub use upgraded::UpgradedStream;
pub use write_limit::WriteLimit;
