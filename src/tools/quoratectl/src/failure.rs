//! How a command fails: its exit status and its text. Commands return a `Failure`, and `crate::run` prints it and ends
//! with its status.

use std::process::ExitCode;

/// The exit statuses of etcdctl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The server refused the request, or did not respond.
    Error = 1,
    /// The login failed, no endpoint was given, or a call about leases failed.
    BadConnection = 2,
    /// Standard input was not valid (`txn`, `watch -i`), or the prefix of a `check` already has keys.
    InvalidInput = 3,
    /// A flag has an unsupported value, or an output format does not support the response.
    BadFeature = 4,
    /// The server cancelled a watch, or a snapshot was not completed.
    Interrupted = 5,
    /// `undelete` or `import` has not written every key, `export` has unchecked values, or `history` has a gap. etcdctl
    /// does not have this status.
    Incomplete = 7,
    /// The arguments are not valid.
    BadArguments = 128,
}

/// Why a command did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// An exit status with a text that is still to be printed, as `Error: TEXT`.
    Text(Exit, String),
    /// The command has printed everything itself. It ends with this status.
    Printed(u8),
    /// A child process failed with this exit status. The text is Go's description of that status.
    Child(u8, String),
}

impl Failure {
    /// A failure with the status 1.
    pub fn error(text: impl Into<String>) -> Self {
        Failure::Text(Exit::Error, text.into())
    }

    /// A failure because of wrong arguments.
    pub fn arguments(text: impl Into<String>) -> Self {
        Failure::Text(Exit::BadArguments, text.into())
    }

    /// Changes the exit status.
    pub fn with_exit(self, exit: Exit) -> Self {
        match self {
            Failure::Text(_, text) => Failure::Text(exit, text),
            other => other,
        }
    }

    /// Changes the text.
    pub fn map_text(self, change: impl FnOnce(String) -> String) -> Self {
        match self {
            Failure::Text(exit, text) => Failure::Text(exit, change(text)),
            other => other,
        }
    }

    /// The text without `Error: `. It is empty if everything was printed already.
    pub fn text(&self) -> &str {
        match self {
            Failure::Text(_, text) | Failure::Child(_, text) => text,
            Failure::Printed(_) => "",
        }
    }

    /// Prints the failure, and returns the exit status.
    pub fn report(&self) -> ExitCode {
        let status = match self {
            Failure::Text(exit, _) => *exit as u8,
            Failure::Printed(status) | Failure::Child(status, _) => *status,
        };
        if !matches!(self, Failure::Printed(_)) {
            eprintln!("Error: {}", self.text());
        }
        ExitCode::from(status)
    }
}
