//! The commands `mkdir`, `setdir` and `updatedir`: create directories and change their time to live.

use super::{TTL, checked, key, with_client};
use crate::failure::Failure;
use crate::v2::cli::{Body, Call, Command, command};
use crate::v2::client::keys::{KeyCondition, request};
use crate::v2::options::V2OutputForm;
use crate::v2::output::show;

/// `mkdir`
pub static MKDIR: Command = Command {
    flags: &[&TTL],
    ..command("mkdir", "<key>", "make a new directory", |call| write(call, KeyCondition::Missing))
};

/// `setdir`
pub static SETDIR: Command = Command {
    name: "setdir",
    about: "create a new directory or update an existing directory TTL",
    arguments: "<key>",
    flags: &[&TTL],
    body: Body::Run(|call| write(call, KeyCondition::Any)),
    ..Command::EMPTY
};

/// `updatedir`
pub static UPDATEDIR: Command = Command {
    flags: &[&TTL],
    ..command("updatedir", "<key> <value>", "update an existing directory", |call| write(call, KeyCondition::Exists))
};

fn write(call: &Call, before: KeyCondition) -> Result<(), Failure> {
    with_client(call, async |mut client| {
        let request = before.on(request("PUT", &key(call)?).with("dir", true));
        let event = checked(client.event(&request.with_value(None, call.flags.int(&TTL))).await)?;
        match V2OutputForm::of(call) {
            V2OutputForm::Simple => {}
            form => show(&event, &form),
        }
        Ok(())
    })
}
