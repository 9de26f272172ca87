//! The command `auth apply`: makes users that log in by certificate match a list, and enables authentication. It changes
//! only what differs, so a platform can run it after each upgrade.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest,
    AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest,
};
use quorate_types::{Error, literal};

use crate::cli::{Body, Command, Invocation};
use crate::client::{GrpcClient, with_client};
use crate::commands::auth::ROOT;
use crate::commands::auth::role::range;
use crate::failure::Failure;
use crate::options::{GlobalOptions, LoginMethod};
use crate::screen::say;
use crate::signals::Interrupt;
use crate::text::quoted;

/// The names of the roles that this command owns begin with this. It leaves other roles alone.
const OWN_ROLES: &str = "applied/";

/// A user with a password and the role root. It exists only until root's certificate is known to log in.
const RESCUER: &str = "applied/rescue";

/// `auth apply`
pub static APPLY: Command = Command {
    name: "apply",
    usage: "[<user>:<read|write|readwrite>:<prefix>]... [flags]",
    short: "Sets the RBAC permissions of users with certificates, and enables authentication",
    long: "Creates root and the listed users without passwords if they do not exist, and enables authentication. Each listed user
gets the role applied/<user>, with permissions for exactly the listed prefixes. Other roles named applied/... are
deleted. If a user has additional roles, the user keeps them, and the command prints a warning.

Give each permission as an argument of its own. A prefix must not be empty. If a name or a prefix really contains a
character such as a comma, $ or *, put a backslash before that character.

The members must run with --client-cert-auth, and the certificate in --cert must have the common name root. If that
certificate fails to authenticate, the command disables authentication again.
",
    body: Body::Run(apply),
    ..Command::EMPTY
};

fn apply(invocation: &Invocation) -> Result<(), Failure> {
    let wanted = parse(&(0..invocation.arguments.len()).map(|at| invocation.text(at)).collect::<Vec<_>>())?;
    let options = GlobalOptions::read(invocation)?;
    with_client(&options, async |client| {
        let cert = &options.security.cert;
        if cert.is_empty() || quorate_tls::common_name(client.rt(), cert).map_err(Failure::error)? != ROOT {
            return Err(Failure::arguments("auth apply command requires a --cert with the common name root"));
        }
        let roles = roles_of(&client).await?;
        if client.endpoint().is_some_and(|endpoint| endpoint.secure != quorate_client::Secure::Always) {
            return Err(Failure::arguments("auth apply command requires an endpoint with TLS"));
        }
        add_user(&client, ROOT, ROOT, &roles).await?;
        for (user, permissions) in &wanted {
            let role = format!("{OWN_ROLES}{user}");
            add_user(&client, user, &role, &roles).await?;
            set_permissions(&client, &role, permissions).await?;
            warn_of_other_roles(&client, user).await?;
        }
        for role in roles.iter().filter(|role| role.strip_prefix(OWN_ROLES).is_some_and(|it| !wanted.contains_key(it)))
        {
            let request = AuthRoleDeleteRequest { role: role.clone() };
            client.write(async |link| link.auth().role_delete(request.clone()).await).await?;
            say!("Role {} deleted", quoted(role.as_bytes()));
            warn_of_other_roles(&client, &role[OWN_ROLES.len()..]).await?;
        }
        // An interrupted run may have left this user.
        remove_rescuer(&client).await?;
        if client.read(async |link| link.auth().auth_status(AuthStatusRequest {}).await).await?.enabled {
            log_in_by_certificate(&client, &options).await?;
        } else {
            Box::pin(enable(&client, &options)).await?;
        }
        say!("Authentication Enabled");
        Ok(())
    })
}

/// Enables authentication, unless that locks root out. No call tells beforehand whether a certificate logs in, so
/// [`RESCUER`] keeps a way back.
async fn enable(client: &GrpcClient, options: &GlobalOptions) -> Result<(), Failure> {
    let rt = client.rt();
    let password = format!("{:016x}{:016x}", rt.random_u64(), rt.random_u64());
    let request =
        AuthUserAddRequest { name: RESCUER.into(), password: password.clone(), ..AuthUserAddRequest::default() };
    client.write(async |link| link.auth().user_add(request.clone()).await).await?;
    grant(client, RESCUER, ROOT).await?;
    // The password is only in this process, and is worthless once the command has ended.
    eprintln!("If this command is killed now and root cannot log in, run `auth disable --user {RESCUER}:{password}`");
    let _interrupt = Interrupt::catch().map_err(|error| Failure::error(format!("cannot catch signals: {error}")))?;
    let enabling = async {
        client.write(async |link| link.auth().auth_enable(AuthEnableRequest {}).await).await?;
        log_in_by_certificate(client, options).await
    };
    let failure = match enabling.await {
        Ok(root) => return remove_rescuer(&root).await,
        Err(failure) => failure,
    };
    let disabling = async {
        let login = LoginMethod::Password { name: RESCUER.into(), password: password.clone() };
        let rescuer = GrpcClient::with(rt, &options.endpoints, &options.security, &login, &options.limits).await?;
        rescuer.write(async |link| link.auth().auth_disable(AuthDisableRequest {}).await).await?;
        remove_rescuer(client).await
    };
    let state = match disabling.await {
        Ok(()) => "Authentication is off, as before".to_owned(),
        Err(why) => format!(
            "Authentication may still be on ({}): run `auth disable --user {RESCUER}:{password}`, then `user delete {RESCUER}`",
            why.text()
        ),
    };
    Err(failure.map_text(|text| format!("{text}. {state}")))
}

/// Returns a client that is root by its certificate alone, whatever `--user` says.
async fn log_in_by_certificate(client: &GrpcClient, options: &GlobalOptions) -> Result<GrpcClient, Failure> {
    let GlobalOptions { endpoints, security, limits, .. } = options;
    let root = GrpcClient::with(client.rt(), endpoints, security, &LoginMethod::Anonymous, limits).await?;
    let refused = |text| format!("root's certificate does not log in: {text}; the members need --client-cert-auth");
    roles_of(&root).await.map_err(|failure| failure.map_text(refused))?;
    Ok(root)
}

async fn remove_rescuer(client: &GrpcClient) -> Result<(), Failure> {
    let request = AuthUserDeleteRequest { name: RESCUER.into() };
    match client.write(async |link| link.auth().user_delete(request.clone()).await).await {
        Err(error) if !error.is(Error::UserNotFound) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Names the roles through which `user` may have more permissions than the list gives it.
async fn warn_of_other_roles(client: &GrpcClient, user: &str) -> Result<(), Failure> {
    let roles = granted_to(client, user).await?.unwrap_or_default();
    for role in roles.iter().filter(|role| role.strip_prefix(OWN_ROLES) != Some(user)) {
        let (user, role) = (quoted(user.as_bytes()), quoted(role.as_bytes()));
        eprintln!("Warning: user {user} keeps the role {role}, which may permit more; `user revoke-role` removes it");
    }
    Ok(())
}

/// The permissions of each user.
fn parse(arguments: &[String]) -> Result<BTreeMap<String, Vec<Permission>>, Failure> {
    let mut wanted = BTreeMap::<String, Vec<Permission>>::new();
    for argument in arguments {
        let invalid =
            |why: &str| Failure::arguments(format!("invalid argument {}: {why}", quoted(argument.as_bytes())));
        let [user, kind, prefix] = argument.splitn(3, ':').collect::<Vec<_>>()[..] else {
            return Err(invalid("expecting <user>:<read|write|readwrite>:<prefix>"));
        };
        let user = literal::name(user).map_err(|why| invalid(&why))?;
        let prefix = literal::prefix(prefix).map_err(|why| invalid(&why))?;
        if user == ROOT {
            return Err(invalid("the user must have a name other than root"));
        }
        let kind =
            Type::from_str_name(&kind.to_uppercase()).ok_or_else(|| invalid("expecting read, write or readwrite"))?;
        let (key, range_end) = range(&[Bytes::from(prefix)], true, false)?;
        let permissions = wanted.entry(user).or_default();
        if permissions.iter().any(|earlier| earlier.key == key) {
            return Err(invalid("the user has this prefix twice"));
        }
        permissions.push(Permission { perm_type: kind.into(), key, range_end });
    }
    Ok(wanted)
}

async fn roles_of(client: &GrpcClient) -> Result<Vec<String>, Failure> {
    Ok(client.read(async |link| link.auth().role_list(AuthRoleListRequest {}).await).await?.roles)
}

/// Makes sure that `user` exists and has `role`. `roles` are the roles that exist.
async fn add_user(client: &GrpcClient, user: &str, role: &str, roles: &[String]) -> Result<(), Failure> {
    if !roles.iter().any(|known| known == role) {
        let request = AuthRoleAddRequest { name: role.into() };
        client.write(async |link| link.auth().role_add(request.clone()).await).await?;
    }
    let granted = granted_to(client, user).await?;
    if granted.is_none() {
        let options = Some(UserAddOptions { no_password: true });
        let request = AuthUserAddRequest { name: user.into(), options, ..AuthUserAddRequest::default() };
        client.write(async |link| link.auth().user_add(request.clone()).await).await?;
        say!("User {} created", quoted(user.as_bytes()));
    }
    if !granted.unwrap_or_default().iter().any(|known| known == role) {
        grant(client, user, role).await?;
    }
    Ok(())
}

/// The roles of `user`, if the user exists.
async fn granted_to(client: &GrpcClient, user: &str) -> Result<Option<Vec<String>>, Failure> {
    let request = AuthUserGetRequest { name: user.into() };
    match client.read(async |link| link.auth().user_get(request.clone()).await).await {
        Err(error) if error.is(Error::UserNotFound) => Ok(None),
        found => Ok(Some(found?.roles)),
    }
}

async fn grant(client: &GrpcClient, user: &str, role: &str) -> Result<(), Failure> {
    let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    client.write(async |link| link.auth().user_grant_role(request.clone()).await).await?;
    Ok(())
}

/// Grants first and revokes afterwards, so a key in an old and a new prefix is never refused.
async fn set_permissions(client: &GrpcClient, role: &str, wanted: &[Permission]) -> Result<(), Failure> {
    let request = AuthRoleGetRequest { role: role.into() };
    let present = client.read(async |link| link.auth().role_get(request.clone()).await).await?.perm;
    let mut has_changed = false;
    // A grant replaces the permission with the same range.
    for missing in wanted.iter().filter(|permission| !present.contains(permission)) {
        let request = AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(missing.clone()) };
        client.write(async |link| link.auth().role_grant_permission(request.clone()).await).await?;
        has_changed = true;
    }
    for Permission { key, range_end, .. } in present {
        if wanted.iter().all(|permission| (&permission.key, &permission.range_end) != (&key, &range_end)) {
            let request = AuthRoleRevokePermissionRequest { role: role.into(), key, range_end };
            client.write(async |link| link.auth().role_revoke_permission(request.clone()).await).await?;
            has_changed = true;
        }
    }
    if has_changed {
        say!("Role {} updated", quoted(role.as_bytes()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_may_have_colons_and_escaped_commas() {
        let wanted = parse(&["ann:read:a:b".into(), r"ann:readwrite:b\,c".into()]).unwrap();
        let permission = |kind: Type, key: &'static str, end: &'static str| Permission {
            perm_type: kind.into(),
            key: key.into(),
            range_end: end.into(),
        };
        assert_eq!(wanted["ann"], [permission(Type::Read, "a:b", "a:c"), permission(Type::Readwrite, "b,c", "b,d")]);
    }

    #[test]
    fn invalid_arguments_are_refused() {
        for arguments in ["ann", "ann:read", ":read:a", "root:read:a", "ann:all:a", "ann:read:a ann:write:a"] {
            assert!(parse(&arguments.split(' ').map(str::to_owned).collect::<Vec<_>>()).is_err(), "{arguments}");
        }
        for argument in ["a:read:/a/,b:read:/b/", "a:read:/a/ b:read:/b/", "a,b:read:/a/", "a:read:", "a:read:$ROOT/"] {
            assert!(parse(&[argument.to_owned()]).is_err(), "{argument}");
        }
    }
}
