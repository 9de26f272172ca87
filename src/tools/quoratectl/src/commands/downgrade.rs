//! The command `downgrade`: checks, enables and cancels a downgrade of the cluster.

use quorate_proto::etcdserverpb::DowngradeRequest;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::execute;
use crate::cli::{Body, Command, Invocation, group};
use crate::failure::Failure;
use crate::output::DowngradeOutput;

/// `downgrade`
pub static DOWNGRADE: Command = group!("downgrade", "Downgrade related commands", &[&CANCEL, &ENABLE, &VALIDATE]);

static CANCEL: Command = Command {
    name: "cancel",
    usage: "[flags]",
    short: "Cancel the ongoing downgrade action to cluster",
    body: Body::Run(|invocation| downgrade(invocation, DowngradeAction::Cancel, "cancel", String::new())),
    ..Command::EMPTY
};

static ENABLE: Command = Command {
    name: "enable",
    usage: "<TARGET_VERSION> [flags]",
    short: "Start a downgrade action to cluster",
    body: Body::Run(|invocation| downgrade(invocation, DowngradeAction::Enable, "enable", version(invocation)?)),
    ..Command::EMPTY
};

static VALIDATE: Command = Command {
    name: "validate",
    usage: "<TARGET_VERSION> [flags]",
    short: "Validate downgrade capability before starting downgrade",
    body: Body::Run(|invocation| downgrade(invocation, DowngradeAction::Validate, "validate", version(invocation)?)),
    ..Command::EMPTY
};

fn version(invocation: &Invocation) -> Result<String, Failure> {
    match invocation.arguments.len() {
        0 => Err(Failure::arguments("TARGET_VERSION not provided")),
        1 if invocation.arguments[0].is_empty() => Err(Failure::arguments("target version not provided")),
        1 => Ok(invocation.text(0)),
        _ => Err(Failure::arguments("too many arguments")),
    }
}

fn downgrade(
    invocation: &Invocation,
    action: DowngradeAction,
    step: &'static str,
    version: String,
) -> Result<(), Failure> {
    let request = DowngradeRequest { action: action.into(), version };
    execute(invocation, async |client| {
        let response = client.write(async |link| link.maintenance().downgrade(request.clone()).await).await?;
        Ok(DowngradeOutput { step, response })
    })
}
