//! The exit statuses of the v2 commands, and their errors on standard error.

use std::fmt::Display;

use super::client::error::V2CallError;
use crate::failure::Failure;

/// The exit statuses of etcdctl for the v2 API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum V2Exit {
    /// The arguments are wrong, or a call for members, users or roles has failed.
    Arguments = 1,
    /// No server could be reached.
    Connection = 2,
    /// A server has refused the request.
    Server = 4,
    /// Not all members are healthy.
    Unhealthy = 5,
}

/// Prints `Error:  TEXT`.
pub fn failed(exit: V2Exit, text: impl Display) -> Failure {
    eprintln!("Error:  {text}");
    Failure::Printed(exit as u8)
}

/// Prints why a call has failed, with a line for each server that was tried.
pub fn reported(exit: V2Exit, error: &V2CallError) -> Failure {
    let failure = failed(exit, error);
    if let Some(detail) = error.detail() {
        eprintln!("{detail}");
    }
    failure
}

/// Prints the text alone. The exit status is 1.
pub fn plain(text: &(impl Display + ?Sized)) -> Failure {
    eprintln!("{text}");
    Failure::Printed(V2Exit::Arguments as u8)
}
