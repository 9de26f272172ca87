//! TLS for all connections, with etcd's settings, checks and log lines.
//!
//! - [`TlsSettings`] are the operator's settings, for clients or for peers. [`generated`] makes settings with a
//!   self-signed certificate (`--auto-tls`).
//! - [`TlsListener`] wraps any listener of a runtime. [`TlsServer`] makes the handshakes of its connections, with all
//!   checks of clients.
//! - [`TlsDialer`] makes connections to servers. A runtime uses it for `Net::connect_secure`.
//! - [`Authorities`] are the certificates of a CA file, which may change.
//! - [`Validity`] tells when a certificate ends.
//!
//! rustls does the cryptography. This crate decides which certificates are trusted, and for which hosts. It follows
//! Go's rules (`chain`, `certificate`), because setups that work with etcd must work without changes. Clock, files and
//! streams come from the runtime. rustls does not take its random numbers from the runtime, so a simulation replaces
//! their source ([`Protocol::with_provider`]).
//!
//! The program sets up TLS for a member from its flags (`tls` in `quorate`).

mod authorities;
mod certificate;
mod chain;
mod dialer;
mod error_text;
mod files;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod generated;
mod identity;
mod p521;
mod protocol;
mod revocation;
mod server;
mod settings;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod time;
mod verifier;

pub use authorities::{Authorities, LoadedAuthorities};
pub use certificate::validity::Validity;
pub use dialer::TlsDialer;
pub use error_text::handshake_error_text;
pub use generated::generated;
pub use identity::common_name;
pub use protocol::Protocol;
pub use server::listener::TlsListener;
pub use server::{HANDSHAKE_LIMIT, Port, TlsServer};
pub use settings::TlsSettings;
