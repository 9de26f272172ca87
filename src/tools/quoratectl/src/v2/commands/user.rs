//! The command `user` for the v2 API: changes and shows users, their passwords and their roles.

use super::{no_arguments, only_argument, with_admin, with_client};
use crate::failure::Failure;
use crate::password;
use crate::screen::say;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command, group};
use crate::v2::client::V2HttpClient;
use crate::v2::client::auth::AuthChange;
use crate::v2::client::error::V2CallError;
use crate::v2::failure::plain;
use crate::v2::options::with_password;

static ROLES: Flag = Flag::texts(&["roles"], "List of roles to grant or revoke");

/// `user`
pub static USER: Command =
    group("user", "user add, grant and revoke subcommands", &[&ADD, &GET, &LIST, &REMOVE, &GRANT, &REVOKE, &PASSWD]);

static ADD: Command = command("add", "<user>", "add a new user for the etcd cluster", |call| {
    set_password(call, |user| with_password(user, NEW_PASSWORD), |name, _| Ok(format!("User {name} created")))
});

static GET: Command = command("get", "<user>", "get details for a user", |call| {
    with_user(call, async |mut client, name| {
        let user = client.user(&name).await?;
        // etcdctl prints an empty name for each role first. Scripts may count on the spaces.
        say!("User: {}\nRoles: {}{}", user.user, " ".repeat(user.roles.len()), user.roles.join(" "));
        Ok(())
    })
});

static LIST: Command = command("list", "<user>", "list all current users", |call| {
    no_arguments(call)?;
    with_admin(call, async |mut client| {
        client.print_endpoints();
        client.users().await?.iter().for_each(|user| say!("{user}"));
        Ok(())
    })
});

static REMOVE: Command = command("remove", "<user>", "remove a user for the etcd cluster", |call| {
    with_user(call, async |mut client, name| {
        client.remove_user(&name).await?;
        say!("User {name} removed");
        Ok(())
    })
});

static GRANT: Command = Command {
    flags: &[&ROLES],
    ..command("grant", "<user>", "grant roles to an etcd user", |call| change(call, AuthChange::Grant))
};

static REVOKE: Command = Command {
    flags: &[&ROLES],
    ..command("revoke", "<user>", "revoke roles for an etcd user", |call| change(call, AuthChange::Revoke))
};

static PASSWD: Command = command("passwd", "<user>", "change password for a user", |call| {
    let ask = |user: &str| Ok((user.to_owned(), password::ask(NEW_PASSWORD)?));
    set_password(call, ask, |name, is_new| match is_new {
        false => Ok("Password updated".into()),
        true => Err(format!("There was no user {name}: a new one was created with this password")),
    })
});

const NEW_PASSWORD: &str = "New password: ";

fn name(call: &Call) -> Result<String, Failure> {
    only_argument(call, "Please provide a username")
}

/// Runs `work` with a client and the name of a user.
fn with_user(
    call: &Call,
    work: impl AsyncFnOnce(V2HttpClient, String) -> Result<(), V2CallError>,
) -> Result<(), Failure> {
    let name = name(call)?;
    with_admin(call, async |client| {
        client.print_endpoints();
        work(client, name).await
    })
}

/// Sets a password. `ask` returns the user's name and the password. `done` gets the name and whether the user is new,
/// and returns the text to print.
fn set_password(
    call: &Call,
    ask: fn(&str) -> Result<(String, String), String>,
    done: fn(&str, bool) -> Result<String, String>,
) -> Result<(), Failure> {
    let user = name(call)?;
    with_client(call, async |mut client| {
        client.print_endpoints();
        let (name, password) = ask(&user).map_err(|text| plain(&format!("Error reading password: {text}")))?;
        client.start_clock();
        let is_new = client.set_user(&name, &password).await.map_err(|error| plain(&error))?;
        say!("{}", done(&name, is_new).map_err(|text| plain(&text))?);
        Ok(())
    })
}

fn change(call: &Call, change: AuthChange) -> Result<(), Failure> {
    let lists = call.flags.texts(&ROLES);
    let roles: Vec<String> = lists.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
    if roles.is_empty() {
        return Err(plain("No roles specified; please use `--roles`"));
    }
    with_user(call, async |mut client, name| {
        client.change_user(&name, change, &roles).await?;
        say!("User {name} updated");
        Ok(())
    })
}
