//! The command `auth` for the v2 API: switches authentication on and off.

use super::{no_arguments, with_admin};
use crate::failure::Failure;
use crate::screen::say;
use crate::v2::cli::{Body, Call, Command};

/// `auth`
pub static AUTH: Command =
    Command { name: "auth", about: "overall auth controls", body: Body::Group(&[&ENABLE, &DISABLE]), ..Command::EMPTY };

static ENABLE: Command = Command {
    name: "enable",
    about: "enable auth access controls",
    arguments: " ",
    body: Body::Run(|call| switch(call, "PUT", "Authentication Enabled")),
    ..Command::EMPTY
};

static DISABLE: Command = Command {
    name: "disable",
    about: "disable auth access controls",
    arguments: " ",
    body: Body::Run(|call| switch(call, "DELETE", "Authentication Disabled")),
    ..Command::EMPTY
};

fn switch(call: &Call, method: &'static str, done: &str) -> Result<(), Failure> {
    no_arguments(call)?;
    with_admin(call, async |mut client| {
        client.print_endpoints();
        client.switch_auth(method).await?;
        say!("{done}");
        Ok(())
    })
}
