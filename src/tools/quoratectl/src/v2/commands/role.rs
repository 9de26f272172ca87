//! The command `role` for the v2 API: changes and shows roles and their permissions.

use super::{no_arguments, only_argument, with_admin};
use crate::failure::Failure;
use crate::screen::{print, say};
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command, group};
use crate::v2::client::V2HttpClient;
use crate::v2::client::auth::{AuthChange, Paths, Role};
use crate::v2::client::error::V2CallError;
use crate::v2::client::url::clean;
use crate::v2::failure::plain;

static GRANTED_PATH: Flag = Flag::text(&["path"], "Path granted for the role to access");
static GRANT_READ: Flag = Flag::switch(&["read"], "Grant read-only access");
static GRANT_WRITE: Flag = Flag::switch(&["write"], "Grant write-only access");
static GRANT_BOTH: Flag = Flag::switch(&["readwrite", "rw"], "Grant read-write access");
static REVOKED_PATH: Flag = Flag::text(&["path"], "Path revoked for the role to access");
static REVOKE_READ: Flag = Flag::switch(&["read"], "Revoke read access");
static REVOKE_WRITE: Flag = Flag::switch(&["write"], "Revoke write access");
static REVOKE_BOTH: Flag = Flag::switch(&["readwrite", "rw"], "Revoke read-write access");

/// `role`
pub static ROLE: Command =
    group("role", "role add, grant and revoke subcommands", &[&ADD, &GET, &LIST, &REMOVE, &GRANT, &REVOKE]);

static ADD: Command = command("add", "<role> ", "add a new role for the etcd cluster", |call| {
    with_role(call, async |mut client, name| {
        if client.role(&name).await.is_ok() {
            return Err(V2CallError::Response(format!("Role {name} already exists")));
        }
        client.add_role(&name).await?;
        say!("Role {name} created");
        Ok(())
    })
});

static GET: Command = command("get", "<role>", "get details for a role", |call| {
    with_role(call, async |mut client, name| {
        print(text(&client.role(&name).await?).as_bytes());
        Ok(())
    })
});

static LIST: Command = command("list", " ", "list all roles", |call| {
    no_arguments(call)?;
    with_admin(call, async |mut client| {
        client.print_endpoints();
        client.roles().await?.iter().for_each(|role| say!("{role}"));
        Ok(())
    })
});

static REMOVE: Command = command("remove", "<role>", "remove a role from the etcd cluster", |call| {
    with_role(call, async |mut client, name| {
        client.remove_role(&name).await?;
        say!("Role {name} removed");
        Ok(())
    })
});

static GRANT: Command = Command {
    flags: &[&GRANTED_PATH, &GRANT_READ, &GRANT_WRITE, &GRANT_BOTH],
    ..command("grant", "<role>", "grant path matches to an etcd role", |call| change(call, AuthChange::Grant))
};

static REVOKE: Command = Command {
    flags: &[&REVOKED_PATH, &REVOKE_READ, &REVOKE_WRITE, &REVOKE_BOTH],
    ..command("revoke", "<role>", "revoke path matches for an etcd role", |call| change(call, AuthChange::Revoke))
};

/// Runs `work` with a client and the name of a role.
fn with_role(
    call: &Call,
    work: impl AsyncFnOnce(V2HttpClient, String) -> Result<(), V2CallError>,
) -> Result<(), Failure> {
    let name = only_argument(call, "Please provide a role name")?;
    with_admin(call, async |client| {
        client.print_endpoints();
        work(client, name).await
    })
}

fn text(role: &Role) -> String {
    let lines = |paths: &Option<Vec<String>>| paths.iter().flatten().map(|path| format!("\t{path}\n")).collect();
    let (read, write): (String, String) = (lines(&role.permissions.kv.read), lines(&role.permissions.kv.write));
    format!("Role: {}\nKV Read:\n{read}KV Write:\n{write}", role.role)
}

fn change(call: &Call, change: AuthChange) -> Result<(), Failure> {
    let paths = paths(call).map_err(|text| plain(&text))?;
    with_role(call, async |mut client, name| {
        let before = client.role(&name).await?;
        if client.change_role(&name, change, &paths).await? == before {
            let done = if change == AuthChange::Grant { "granted" } else { "revoked" };
            print(format!("Role unchanged; already {done}").as_bytes());
        }
        say!("Role {name} updated");
        Ok(())
    })
}

/// Reads `--path`, and from the other flags whether the permission is for reading, writing or both.
fn paths(call: &Call) -> Result<Paths, String> {
    let path = call.flags.text(&GRANTED_PATH);
    if path.is_empty() {
        return Err("No path specified; please use `--path`".into());
    }
    let cleaned = clean(path.as_bytes());
    if cleaned != path.as_bytes() {
        return Err(format!("Not canonical path; please use `--path={}`", String::from_utf8_lossy(&cleaned)));
    }
    // Flags are looked up by name, so the flags of `grant` also work for `revoke`.
    let [read, write, both] = [&GRANT_READ, &GRANT_WRITE, &GRANT_BOTH].map(|flag| call.flags.switch(flag));
    if [read, write, both].iter().filter(|given| **given).count() != 1 {
        return Err("Please specify exactly one of --read, --write or --readwrite".into());
    }
    let list = |given: bool| given.then(|| vec![path.to_owned()]);
    Ok(Paths { read: list(read || both), write: list(write || both) })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::v2::cli::flag::{Values, parse};

    fn flags(line: &str) -> Result<Paths, String> {
        let words: Vec<Bytes> = line.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let (flags, arguments) = parse(GRANT.flags, &words).unwrap();
        paths(&Call {
            program: "etcdctl".into(),
            files: &crate::no_files::NoFiles,
            globals: Values::default(),
            flags,
            arguments,
        })
    }

    #[test]
    fn one_path_is_granted_for_one_purpose() {
        let list = Some(vec!["/a/*".to_owned()]);
        assert_eq!(flags("--path /a/* --write"), Ok(Paths { read: None, write: list.clone() }));
        assert_eq!(flags("--path /a/* --rw"), Ok(Paths { read: list.clone(), write: list }));
        for (line, error) in [
            ("--read", "No path specified; please use `--path`"),
            ("--path a//b --read", "Not canonical path; please use `--path=/a/b`"),
            ("--path /a --read --write", "Please specify exactly one of --read, --write or --readwrite"),
            ("--path /a", "Please specify exactly one of --read, --write or --readwrite"),
        ] {
            assert_eq!(flags(line), Err(error.into()), "{line}");
        }
    }
}
