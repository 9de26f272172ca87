//! Why a call has failed, in the words of etcd's Go client.

use quorate_types::Error;
use tonic::{Code, Status};

use crate::failure::Failure;

/// Why a call has failed.
#[derive(Debug)]
pub enum CallError {
    /// The call has ended with this gRPC error status.
    Status(Box<Status>),
    /// The call did not succeed within its time limit. If an attempt has failed before, the text says where and why.
    TimedOut(Option<String>),
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        CallError::Status(Box::new(status))
    }
}

impl CallError {
    /// True if the server has responded with `error`.
    pub fn is(&self, error: Error) -> bool {
        matches!(self, CallError::Status(status) if status.message() == error.message())
    }

    /// Returns the error's text for the user. After a timeout, this also prints the reason of the last failed attempt,
    /// as a line of its own on standard error.
    pub fn text(&self) -> String {
        match self {
            CallError::Status(status) => status_text(status),
            CallError::TimedOut(reason) => {
                if let Some(reason) = reason {
                    eprintln!("{reason}");
                }
                "context deadline exceeded".into()
            }
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Failure::error(error.text())
    }
}

/// The server's errors that etcd's Go client does not know, and therefore prints with their gRPC code.
const UNKNOWN_TO_GO: &[&str] =
    &["etcdserver: unknown method", "etcdserver: request timed out, leader transfer took too long"];

/// The text of an error: the message alone if etcd's Go client knows the error, or else the gRPC code and the message.
pub fn status_text(status: &Status) -> String {
    let text = status.message();
    let is_known = text.starts_with("etcdserver: ")
        && !UNKNOWN_TO_GO.contains(&text)
        && Error::ALL.iter().any(|error| error.message() == text);
    if is_known {
        return text.to_owned();
    }
    let code = match status.code() {
        // Go writes it with one `l`.
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {text}")
}
