//! The command `user`: changes and shows users, their passwords and their roles.

use quorate_command_line::flag::Flag;
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

use crate::cli::{Command, Invocation, command, group};
use crate::client::with_client;
use crate::commands::execute;
use crate::failure::Failure;
use crate::options::GlobalOptions;
use crate::output::{Confirmation, RoleOutput, UserOutput};
use crate::password::{ask_for_new, read_line};
use crate::screen::{print, say};

static DETAIL: Flag<bool> = Flag::switch("detail", "Show permissions of roles granted to the user");
static ADD_INTERACTIVE: Flag<bool> =
    Flag::switch_on("interactive", "Read password from stdin instead of interactive terminal");
static CHANGE_INTERACTIVE: Flag<bool> =
    Flag::switch_on("interactive", "If true, read password from stdin instead of interactive terminal");
static NEW_USER_PASSWORD: Flag<String> =
    Flag::text("new-user-password", "", "Supply password from the command line flag");
static NO_PASSWORD: Flag<bool> = Flag::switch("no-password", "Create a user without password (CN based auth only)");

/// `user`
pub static USER: Command =
    group!("user", "User related commands", &[&ADD, &DELETE, &GET, &GRANT_ROLE, &LIST, &PASSWD, &REVOKE_ROLE]);

static ADD: Command = Command {
    flags: &[&ADD_INTERACTIVE.definition, &NEW_USER_PASSWORD.definition, &NO_PASSWORD.definition],
    ..command("add", "<user name or user:password> [options] [flags]", "Adds a new user", add)
};

static DELETE: Command = command("delete", "<user name> [flags]", "Deletes a user", delete);

static GET: Command = Command {
    flags: &[&DETAIL.definition],
    ..command("get", "<user name> [options] [flags]", "Gets detailed information of a user", get)
};

static GRANT_ROLE: Command =
    command("grant-role", "<user name> <role name> [flags]", "Grants a role to a user", grant_role);

static LIST: Command = command("list", "[flags]", "Lists all users", list);

static PASSWD: Command = Command {
    flags: &[&CHANGE_INTERACTIVE.definition],
    ..command("passwd", "<user name> [options] [flags]", "Changes password of user", passwd)
};

static REVOKE_ROLE: Command =
    command("revoke-role", "<user name> <role name> [flags]", "Revokes a role from a user", revoke_role);

/// The only argument, a user's name.
fn only_name(invocation: &Invocation, command: &str) -> Result<String, Failure> {
    invocation.require_arguments(1, &format!("user {command} command requires user name as its argument"))?;
    Ok(invocation.text(0))
}

/// A new password, from the terminal or from a line of standard input.
fn new_password(user: &str, interactive: bool) -> Result<String, Failure> {
    if interactive {
        return ask_for_new(user).map_err(Failure::arguments);
    }
    let line = read_line().map_err(|error| Failure::arguments(error.to_string()))?;
    Ok(line.split_whitespace().next().unwrap_or_default().to_owned())
}

fn add(invocation: &Invocation) -> Result<(), Failure> {
    let given = only_name(invocation, "add")?;
    let no_password = invocation.flag(&NO_PASSWORD);
    let (name, password) = match (invocation.flag(&NEW_USER_PASSWORD), given.split_once(':')) {
        _ if no_password => (given, String::new()),
        (password, _) if !password.is_empty() => (given, password),
        (_, Some(("", _))) => return Err(Failure::arguments("empty user name is not allowed")),
        (_, Some((name, password))) => (name.to_owned(), password.to_owned()),
        (_, None) => {
            let password = new_password(&given, invocation.flag(&ADD_INTERACTIVE))?;
            (given, password)
        }
    };
    let options = Some(UserAddOptions { no_password });
    let request = AuthUserAddRequest { name: name.clone(), password, options, hashed_password: String::new() };
    execute(invocation, async |client| {
        let added = client.write(async |link| link.auth().user_add(request.clone()).await).await?;
        Ok(Confirmation { header: added.header, text: format!("User {name} created") })
    })
}

fn delete(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "delete")?;
    execute(invocation, async |client| {
        let request = AuthUserDeleteRequest { name: name.clone() };
        let deleted = client.write(async |link| link.auth().user_delete(request.clone()).await).await?;
        Ok(Confirmation { header: deleted.header, text: format!("User {name} deleted") })
    })
}

fn get(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "get")?;
    let options = GlobalOptions::read(invocation)?;
    let printer = options.printer;
    with_client(&options, async |client| {
        let request = AuthUserGetRequest { name: name.clone() };
        let response = client.read(async |link| link.auth().user_get(request.clone()).await).await?;
        if !invocation.flag(&DETAIL) {
            return printer.print(&UserOutput { name, response });
        }
        say!("User: {name}");
        for role in response.roles {
            print(b"\n");
            let request = AuthRoleGetRequest { role: role.clone() };
            let response = client.read(async |link| link.auth().role_get(request.clone()).await).await?;
            printer.print(&RoleOutput { name: role, response })?;
        }
        Ok(())
    })
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(0, "user list command requires no arguments")?;
    execute(invocation, async |client| {
        Ok(client.read(async |link| link.auth().user_list(AuthUserListRequest {}).await).await?)
    })
}

fn passwd(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "passwd")?;
    let password = new_password(&name, invocation.flag(&CHANGE_INTERACTIVE))?;
    let request = AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
    execute(invocation, async |client| {
        let changed = client.write(async |link| link.auth().user_change_password(request.clone()).await).await?;
        Ok(Confirmation { header: changed.header, text: "Password updated".into() })
    })
}

fn grant_role(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(2, "user grant command requires user name and role name as its argument")?;
    let request = AuthUserGrantRoleRequest { user: invocation.text(0), role: invocation.text(1) };
    execute(invocation, async |client| {
        let granted = client.write(async |link| link.auth().user_grant_role(request.clone()).await).await?;
        Ok(Confirmation {
            header: granted.header,
            text: format!("Role {} is granted to user {}", request.role, request.user),
        })
    })
}

fn revoke_role(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(2, "user revoke-role requires user name and role name as its argument")?;
    let request = AuthUserRevokeRoleRequest { name: invocation.text(0), role: invocation.text(1) };
    execute(invocation, async |client| {
        let revoked = client.write(async |link| link.auth().user_revoke_role(request.clone()).await).await?;
        Ok(Confirmation {
            header: revoked.header,
            text: format!("Role {} is revoked from user {}", request.role, request.name),
        })
    })
}
