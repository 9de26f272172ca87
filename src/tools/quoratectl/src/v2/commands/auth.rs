//! The command `auth` for the v2 API: switches authentication on and off.

use super::{no_arguments, with_admin};
use crate::failure::Failure;
use crate::screen::say;
use crate::v2::cli::{Call, Command, command, group};

/// `auth`
pub static AUTH: Command = group("auth", "overall auth controls", &[&ENABLE, &DISABLE]);

static ENABLE: Command =
    command("enable", " ", "enable auth access controls", |call| switch(call, "PUT", "Authentication Enabled"));

static DISABLE: Command =
    command("disable", " ", "disable auth access controls", |call| switch(call, "DELETE", "Authentication Disabled"));

fn switch(call: &Call, method: &'static str, done: &str) -> Result<(), Failure> {
    no_arguments(call)?;
    with_admin(call, async |mut client| {
        client.print_endpoints();
        client.switch_auth(method).await?;
        say!("{done}");
        Ok(())
    })
}
