//! The command table of the v2 API (`PROGRAM`), with one file for each group of commands, and their common helpers.

mod auth;
mod backup;
mod cluster_health;
mod directory;
mod exec_watch;
mod get;
mod import;
mod member;
mod remove;
mod role;
mod set;
mod user;
mod watch;

use bytes::Bytes;
use quorate_runtime::Rt;

use super::cli::flag::Flag;
use super::cli::{Call, Program};
use super::client::V2HttpClient;
use super::client::error::V2CallError;
use super::client::keys::Event;
use super::failure::{V2Exit, failed, plain, reported};
use super::options::{GLOBAL, OF_V3, V2GlobalOptions};
use crate::client::with_runtime;
use crate::failure::Failure;

/// The command table of the v2 API: the global flags and all commands.
pub static PROGRAM: Program = Program {
    about: "A simple command line client for etcd.",
    flags: GLOBAL,
    hidden_flags: OF_V3,
    commands: &[
        &backup::BACKUP,
        &cluster_health::CLUSTER_HEALTH,
        &set::MK,
        &directory::MKDIR,
        &remove::RM,
        &remove::RMDIR,
        &get::GET,
        &get::LS,
        &set::SET,
        &directory::SETDIR,
        &set::UPDATE,
        &directory::UPDATEDIR,
        &watch::WATCH,
        &exec_watch::EXEC_WATCH,
        &import::IMPORT,
        &member::MEMBER,
        &user::USER,
        &role::ROLE,
        &auth::AUTH,
    ],
};

/// How long a key lives.
static TTL: Flag = Flag::int(&["ttl"], "key time-to-live in seconds");

/// Runs `work` with a client that knows all members.
fn with_client(call: &Call, work: impl AsyncFnOnce(V2HttpClient) -> Result<(), Failure>) -> Result<(), Failure> {
    with_runtime(async |rt: Rt| {
        let options = V2GlobalOptions::read(&rt, call).await?;
        work(V2HttpClient::connect(&rt, options).await?).await
    })
}

/// Runs `work` with a client, for the commands about members, users and roles. If a call fails, its error is printed
/// without `Error:` before it.
fn with_admin(call: &Call, work: impl AsyncFnOnce(V2HttpClient) -> Result<(), V2CallError>) -> Result<(), Failure> {
    with_client(call, async |client| work(client).await.map_err(|error| plain(&error)))
}

/// The first argument, a key.
fn key(call: &Call) -> Result<Bytes, Failure> {
    call.arguments.first().cloned().ok_or_else(|| failed(V2Exit::Arguments, "key required"))
}

/// Fails if a condition on the previous value or index is given as empty or 0, as an unset variable gives it. The API has
/// no such condition, so the key would be changed whatever it holds.
fn check_conditions(call: &Call, value: &Flag, index: &Flag) -> Result<(), Failure> {
    for (flag, is_void) in [(value, call.flags.text(value).is_empty()), (index, call.flags.int(index) == 0)] {
        if is_void && !call.flags.texts(flag).is_empty() {
            let (name, given) = (flag.names[0], call.flags.text(flag));
            let text = format!("--{name} {given:?} is no condition, so nothing was changed: correct or omit the flag");
            return Err(failed(V2Exit::Arguments, text));
        }
    }
    Ok(())
}

/// Returns the event of a call for a key. If the call has failed, prints the error and returns the failure.
fn checked(event: Result<Event, V2CallError>) -> Result<Event, Failure> {
    event.map_err(|error| reported(V2Exit::Server, &error))
}

/// Fails if the command was given arguments.
fn no_arguments(call: &Call) -> Result<(), Failure> {
    if call.arguments.is_empty() { Ok(()) } else { Err(plain("No arguments accepted")) }
}

/// The only argument, or the error `missing`.
fn only_argument(call: &Call, missing: &str) -> Result<String, Failure> {
    if call.arguments.len() == 1 { Ok(call.text(0)) } else { Err(plain(missing)) }
}
