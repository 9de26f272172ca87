//! The command table of the v3 API (`ROOT`), with one file for each command or group of commands.

mod alarm;
mod auth;
mod check;
mod completion;
mod defrag;
mod doctor;
mod downgrade;
mod elect;
mod endpoint;
mod help;
pub mod keys;
pub mod lease;
mod lock;
mod member;
mod reclaim;
mod recovery;
mod snapshot;
pub mod top;

use crate::cli::{Body, Command, Invocation, Section};
use crate::client::{GrpcClient, with_client};
use crate::failure::Failure;
use crate::options::{GLOBAL, GlobalOptions};
use crate::output::Printable;

/// The root of the command table: the program with its global flags and all its commands.
pub static ROOT: Command = Command {
    short: "A simple command line client for etcd3.",
    shared_flags: GLOBAL,
    body: Body::Group(&[
        Section {
            title: "Key-value commands",
            commands: &[
                &keys::compaction::COMPACTION,
                &keys::del::DEL,
                &keys::get::GET,
                &lease::LEASE,
                &keys::put::PUT,
                &keys::txn::TXN,
                &keys::watch::WATCH,
            ],
        },
        Section {
            title: "Cluster maintenance commands",
            commands: &[
                &alarm::ALARM,
                &defrag::DEFRAG,
                &downgrade::DOWNGRADE,
                &endpoint::ENDPOINT,
                &member::MEMBER,
                &member::move_leader::MOVE_LEADER,
                &snapshot::SNAPSHOT,
            ],
        },
        Section {
            title: "Troubleshooting commands",
            commands: &[
                &doctor::DOCTOR,
                &keys::du::DU,
                &recovery::history::HISTORY,
                &reclaim::RECLAIM,
                &top::TOP,
                &recovery::undelete::UNDELETE,
            ],
        },
        Section { title: "Concurrency commands", commands: &[&elect::ELECT, &lock::LOCK] },
        Section { title: "Authentication commands", commands: &[&auth::AUTH, &auth::role::ROLE, &auth::user::USER] },
        Section {
            title: "Utility commands",
            commands: &[
                &check::CHECK,
                &completion::COMPLETION,
                &recovery::export::EXPORT,
                &help::HELP,
                &recovery::import::IMPORT,
                &keys::make_mirror::MAKE_MIRROR,
                &help::OPTIONS,
                &help::VERSION,
            ],
        },
    ]),
    ..Command::EMPTY
};

/// Reads the global options, runs `work` with a client, and prints the response.
fn execute<A: Printable>(
    invocation: &Invocation,
    work: impl AsyncFnOnce(GrpcClient) -> Result<A, Failure>,
) -> Result<(), Failure> {
    let options = GlobalOptions::read(invocation)?;
    let response = with_client(&options, work)?;
    options.printer.print(&response)
}
