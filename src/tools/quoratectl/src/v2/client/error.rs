//! Why a call has failed, in the words of etcd's Go client for the v2 API.

use std::fmt;

use hyper::Error as HttpError;
use quorate_runtime::dial::DialError;
use quorate_runtime::net::Address;
use quorate_tls::handshake_error_text;
use quorate_types::io_error_text;

/// Why a request to one server has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedAttempt {
    /// The text for people.
    pub text: String,
    /// True if the server could not be reached, or did not respond.
    pub is_connection: bool,
}

impl FailedAttempt {
    /// A failed attempt that does not count as a connection failure.
    pub fn other(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_connection: false }
    }

    fn connection(text: String) -> Self {
        Self { text, is_connection: true }
    }
}

impl From<DialError> for FailedAttempt {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Lookup(host, source) => {
                Self::connection(format!("dial tcp: lookup {host}: {}", io_error_text(&source)))
            }
            DialError::Connect(address, source) => {
                let network = if matches!(address, Address::Unix(_)) { "unix" } else { "tcp" };
                Self::connection(format!("dial {network} {address}: connect: {}", io_error_text(&source)))
            }
            DialError::Handshake(source) => Self::other(io_error_text(&source)),
        }
    }
}

impl From<HttpError> for FailedAttempt {
    fn from(error: HttpError) -> Self {
        if error.is_incomplete_message() || error.is_closed() || error.is_canceled() {
            return Self::other("EOF");
        }
        let source = std::error::Error::source(&error);
        match source.and_then(|source| source.downcast_ref::<std::io::Error>()) {
            Some(source) if source.raw_os_error().is_some() => {
                Self::connection(format!("read tcp: {}", io_error_text(source)))
            }
            // In TLS 1.3, a server refuses the client's certificate only after the handshake.
            Some(source) => Self::other(handshake_error_text(source)),
            None => Self::other(format!("net/http: HTTP/1.x transport connection broken: {error}")),
        }
    }
}

/// Why a call has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2CallError {
    /// No server has responded as expected.
    Cluster(Vec<FailedAttempt>),
    /// One server has failed, and the request must not be repeated at another one.
    Attempt(FailedAttempt),
    /// There was no response within `--total-timeout`.
    TimedOut,
    /// The members have no URLs for clients.
    NoEndpoints,
    /// The response is an error, or not what the v2 API sends.
    Response(String),
}

impl V2CallError {
    /// True if no server could be reached. A further request would then fail too.
    pub fn is_connection(&self) -> bool {
        match self {
            V2CallError::Cluster(attempts) => attempts.iter().all(|attempt| attempt.is_connection),
            V2CallError::Attempt(attempt) => attempt.is_connection,
            V2CallError::TimedOut => true,
            V2CallError::NoEndpoints | V2CallError::Response(_) => false,
        }
    }

    /// A line for each server that has failed.
    pub fn detail(&self) -> Option<String> {
        let V2CallError::Cluster(attempts) = self else { return None };
        let lines = attempts.iter().enumerate().map(|(at, attempt)| format!("error #{at}: {}\n", attempt.text));
        Some(lines.collect())
    }
}

impl fmt::Display for V2CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            V2CallError::Cluster(attempts) => {
                f.write_str("client: etcd cluster is unavailable or misconfigured")?;
                attempts.iter().enumerate().try_for_each(|(at, attempt)| writeln!(f, "; error #{at}: {}", attempt.text))
            }
            V2CallError::Attempt(attempt) => f.write_str(&attempt.text),
            V2CallError::TimedOut => f.write_str("context deadline exceeded"),
            V2CallError::NoEndpoints => f.write_str("client: no endpoints available"),
            V2CallError::Response(text) => f.write_str(text),
        }
    }
}
