//! Why a command failed: the text for the operator, and the exit code. Every command returns a `Failure`, and `run` in
//! `lib.rs` prints it.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use quorate_types::io_error_text;

/// The exit codes of etcd's tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ExitStatus {
    /// The command failed, or a check found something.
    Error = 1,
    /// A flag has a value that this command does not support.
    BadFeature = 4,
    /// The arguments are wrong.
    BadArguments = 128,
}

/// A failed command. A command that creates files leaves none of them behind when it fails.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub status: ExitStatus,
    /// What is wrong. Where etcdutl has a text for the same error, it is that text.
    pub what: String,
    /// What the operator can do, if `what` does not say it.
    pub advice: Option<String>,
}

/// The result of a command, or of a part of it.
pub type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    /// A failure with exit code 1 and no advice.
    pub fn new(what: impl Display) -> Self {
        Self { status: ExitStatus::Error, what: what.to_string(), advice: None }
    }

    /// A failure with the given exit code and no advice.
    pub fn with_status(status: ExitStatus, what: impl Display) -> Self {
        Self { status, ..Self::new(what) }
    }

    /// A failed call of the operating system, in Go's words: `open x: no such file or directory`.
    pub fn io(call: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let place = format!("{call} {}", path.display());
        move |error| Self::new(format!("{place}: {}", io_error_text(&error)))
    }

    /// Adds a sentence about what to do.
    pub fn advise(self, advice: impl Display) -> Self {
        Self { advice: Some(advice.to_string()), ..self }
    }

    /// What is wrong and what to do, with `between` between them.
    pub fn text(self, between: &str) -> String {
        [Some(self.what), self.advice].into_iter().flatten().collect::<Vec<_>>().join(between)
    }

    /// Prints the failure as etcd's tools do, and returns the exit code.
    pub fn report(&self) -> ExitCode {
        eprintln!("Error: {}", self.what);
        if let Some(advice) = &self.advice {
            eprintln!("{advice}");
        }
        ExitCode::from(self.status as u8)
    }
}

/// Converts errors of the other crates. They get no advice, because their own texts say what to do.
macro_rules! from_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::new(error)
            }
        }
    )*};
}

from_errors!(
    quorate_store::StoreError,
    quorate_store::ReadError,
    quorate_bolt::ReadError,
    quorate_raft::wal::WalError,
    quorate_member::StartError,
    quorate_member::DataDirError
);
