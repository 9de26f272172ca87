//! The command `auth`: switches authentication on and off, and shows whether it is on.

pub(super) mod auth_apply;
pub(super) mod role;
pub(super) mod user;

use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthUserGrantRoleRequest,
};
use quorate_types::Error;

use super::auth::auth_apply::APPLY;
use super::execute;
use crate::cli::{Command, Invocation, command, group};
use crate::client::with_client;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::screen::say;

/// `auth`
pub static AUTH: Command = group!("auth", "Enable or disable authentication", &[&APPLY, &DISABLE, &ENABLE, &STATUS]);

static DISABLE: Command = command("disable", "[flags]", "Disables authentication", disable);

static ENABLE: Command = command("enable", "[flags]", "Enables authentication", enable);

static STATUS: Command = command("status", "[flags]", "Returns authentication status", status);

/// The name of the user and of the role that may do everything.
pub const ROOT: &str = "root";

fn no_arguments(invocation: &Invocation, command: &str) -> Result<(), Failure> {
    if invocation.arguments.is_empty() {
        return Ok(());
    }
    Err(Failure::arguments(format!("auth {command} command does not accept any arguments")))
}

fn status(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "status")?;
    execute(invocation, async |client| {
        Ok(client.read(async |link| link.auth().auth_status(AuthStatusRequest {}).await).await?)
    })
}

fn disable(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "disable")?;
    with_client(&GlobalOptions::read(invocation)?, async |client| {
        Ok(client.write(async |link| link.auth().auth_disable(AuthDisableRequest {}).await).await?)
    })?;
    say!("Authentication Disabled");
    Ok(())
}

/// Enables authentication. If the user root has no role root, this adds the role and grants it first.
fn enable(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation, "enable")?;
    with_client(&GlobalOptions::read(invocation)?, async |client| {
        let enable = || client.write(async |link| link.auth().auth_enable(AuthEnableRequest {}).await);
        match enable().await {
            Err(error) if error.is(Error::RootRoleNotExist) => {
                let add = AuthRoleAddRequest { name: ROOT.into() };
                client.write(async |link| link.auth().role_add(add.clone()).await).await?;
                let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
                client.write(async |link| link.auth().user_grant_role(grant.clone()).await).await?;
                enable().await?;
            }
            enabled => drop(enabled?),
        }
        Ok(())
    })?;
    say!("Authentication Enabled");
    Ok(())
}
