//! The command `role`: changes and shows roles and their permissions.

use bytes::Bytes;
use quorate_command_line::flag::Flag;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest,
};

use crate::cli::{Body, Command, Invocation, command, group};
use crate::commands::execute;
use crate::failure::Failure;
use crate::output::{Confirmation, RoleOutput};
use crate::text::prefix_end;

static GRANT_PREFIX: Flag<bool> = Flag::switch("prefix", "grant a prefix permission");
static GRANT_FROM_KEY: Flag<bool> = Flag::switch(
    "from-key",
    "grant a permission of keys that are greater than or equal to the given key using byte compare",
);
static REVOKE_PREFIX: Flag<bool> = Flag::switch("prefix", "revoke a prefix permission");
static REVOKE_FROM_KEY: Flag<bool> = Flag::switch(
    "from-key",
    "revoke a permission of keys that are greater than or equal to the given key using byte compare",
);

/// `role`
pub static ROLE: Command =
    group!("role", "Role related commands", &[&ADD, &DELETE, &GET, &GRANT_PERMISSION, &LIST, &REVOKE_PERMISSION]);

static ADD: Command = command("add", "<role name> [flags]", "Adds a new role", add);

static DELETE: Command = command("delete", "<role name> [flags]", "Deletes a role", delete);

static GET: Command = command("get", "<role name> [flags]", "Gets detailed information of a role", get);

static GRANT_PERMISSION: Command = Command {
    name: "grant-permission",
    usage: "[options] <role name> <permission type> <key> [endkey] [flags]",
    short: "Grants a key to a role",
    flags: &[&GRANT_FROM_KEY.definition, &GRANT_PREFIX.definition],
    body: Body::Run(grant_permission),
    ..Command::EMPTY
};

static LIST: Command = command("list", "[flags]", "Lists all roles", list);

static REVOKE_PERMISSION: Command = Command {
    name: "revoke-permission",
    usage: "<role name> <key> [endkey] [flags]",
    short: "Revokes a key from a role",
    flags: &[&REVOKE_FROM_KEY.definition, &REVOKE_PREFIX.definition],
    body: Body::Run(revoke_permission),
    ..Command::EMPTY
};

/// The only argument, a role's name.
fn only_name(invocation: &Invocation, command: &str) -> Result<String, Failure> {
    invocation.require_arguments(1, &format!("role {command} command requires role name as its argument"))?;
    Ok(invocation.text(0))
}

fn add(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "add")?;
    execute(invocation, async |client| {
        let request = AuthRoleAddRequest { name: name.clone() };
        let added = client.write(async |link| link.auth().role_add(request.clone()).await).await?;
        Ok(Confirmation { header: added.header, text: format!("Role {name} created") })
    })
}

fn delete(invocation: &Invocation) -> Result<(), Failure> {
    let role = only_name(invocation, "delete")?;
    execute(invocation, async |client| {
        let request = AuthRoleDeleteRequest { role: role.clone() };
        let deleted = client.write(async |link| link.auth().role_delete(request.clone()).await).await?;
        Ok(Confirmation { header: deleted.header, text: format!("Role {role} deleted") })
    })
}

fn get(invocation: &Invocation) -> Result<(), Failure> {
    let name = only_name(invocation, "get")?;
    execute(invocation, async |client| {
        let request = AuthRoleGetRequest { role: name.clone() };
        let response = client.read(async |link| link.auth().role_get(request.clone()).await).await?;
        Ok(RoleOutput { name, response })
    })
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(0, "role list command requires no arguments")?;
    execute(invocation, async |client| {
        Ok(client.read(async |link| link.auth().role_list(AuthRoleListRequest {}).await).await?)
    })
}

fn grant_permission(invocation: &Invocation) -> Result<(), Failure> {
    let [_, _, keys @ ..] = &invocation.arguments[..] else { return Err(too_few_to_grant()) };
    if keys.is_empty() {
        return Err(too_few_to_grant());
    }
    let kind = Type::from_str_name(&invocation.text(1).to_uppercase());
    let kind = kind.ok_or_else(|| Failure::arguments(format!("invalid permission type: {}", invocation.text(1))))?;
    let (key, range_end) = range(keys, invocation.flag(&GRANT_PREFIX), invocation.flag(&GRANT_FROM_KEY))?;
    let name = invocation.text(0);
    let permission = Permission { perm_type: kind.into(), key, range_end };
    let request = AuthRoleGrantPermissionRequest { name, perm: Some(permission) };
    execute(invocation, async |client| {
        let granted = client.write(async |link| link.auth().role_grant_permission(request.clone()).await).await?;
        Ok(Confirmation { header: granted.header, text: format!("Role {} updated", request.name) })
    })
}

fn too_few_to_grant() -> Failure {
    Failure::arguments("role grant command requires role name, permission type, and key [endkey] as its argument")
}

fn revoke_permission(invocation: &Invocation) -> Result<(), Failure> {
    let [_, keys @ ..] = &invocation.arguments[..] else { return Err(too_few_to_revoke()) };
    let Some(given) = keys.first() else { return Err(too_few_to_revoke()) };
    let (key, range_end) = range(keys, invocation.flag(&REVOKE_PREFIX), invocation.flag(&REVOKE_FROM_KEY))?;
    let role = invocation.text(0);
    let shown = String::from_utf8_lossy(given);
    let what = match &range_end[..] {
        [] => format!("key {shown}"),
        [0] => format!("range [{shown}, <open ended>"),
        end => format!("range [{shown}, {})", String::from_utf8_lossy(end)),
    };
    let text = format!("Permission of {what} is revoked from role {role}");
    let request = AuthRoleRevokePermissionRequest { role, key, range_end };
    execute(invocation, async |client| {
        let revoked = client.write(async |link| link.auth().role_revoke_permission(request.clone()).await).await?;
        Ok(Confirmation { header: revoked.header, text })
    })
}

fn too_few_to_revoke() -> Failure {
    Failure::arguments("role revoke-permission command requires role name and key [endkey] as its argument")
}

/// Returns the key and the range end of a permission. `keys` holds the key, and optionally the end of the range.
pub fn range(keys: &[Bytes], is_prefix: bool, is_from_key: bool) -> Result<(Bytes, Bytes), Failure> {
    let all = Bytes::from_static(&[0]);
    let key = keys[0].clone();
    let end = keys.get(1).filter(|_| !key.is_empty());
    match (end, is_prefix, is_from_key) {
        (None, true, true) => Err(Failure::arguments("--from-key and --prefix flags are mutually exclusive")),
        (None, false, false) if key.is_empty() => Ok((all, Bytes::new())),
        (None, ..) if key.is_empty() => Ok((all.clone(), all)),
        (None, true, false) => Ok((key.clone(), prefix_end(&key).into())),
        (None, false, true) => Ok((key, all)),
        (None, false, false) => Ok((key, Bytes::new())),
        (Some(_), true, _) => Err(Failure::arguments("unexpected endkey argument with --prefix flag")),
        (Some(_), false, true) => Err(Failure::arguments("unexpected endkey argument with --from-key flag")),
        (Some(end), false, false) => Ok((key, end.clone())),
    }
}
