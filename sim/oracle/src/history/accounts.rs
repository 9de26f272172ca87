//! Requests that change users and roles, and the users that all clients share.

use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::{authpb, etcdserverpb as pb};

use super::access::{KeyRange, ROOT};
use super::auth::AuthRequest;

/// The passwords of all users that the workload `auth` makes begin with this text, which occurs nowhere else. So `run` can
/// search the members' disks for it.
pub const PASSWORD: &str = "password";

/// The user who may read and write all keys, and nothing else.
pub const EVERYONE: &str = "everyone";

/// The role of [`EVERYONE`].
const ALL_KEYS: &str = "all-keys";

/// The changes that make the shared users and then enable authentication. Each may be repeated.
pub fn auth_setup() -> Vec<AuthRequest> {
    let everything = KeyRange { key: "\0".into(), range_end: "\0".into() };
    vec![
        add_user(ROOT, ROOT),
        grant_role(ROOT, ROOT),
        add_role(ALL_KEYS),
        grant_permission(ALL_KEYS, PermissionType::Readwrite, everything),
        add_user(EVERYONE, EVERYONE),
        grant_role(EVERYONE, ALL_KEYS),
        AuthRequest::Enable,
    ]
}

/// Adds a user.
pub fn add_user(name: &str, password: &str) -> AuthRequest {
    let (name, password) = (name.to_owned(), password.to_owned());
    AuthRequest::UserAdd(pb::AuthUserAddRequest { name, password, ..Default::default() })
}

/// Deletes a user.
pub fn delete_user(name: &str) -> AuthRequest {
    AuthRequest::UserDelete(pb::AuthUserDeleteRequest { name: name.to_owned() })
}

/// Changes the password of a user.
pub fn change_password(name: &str, password: &str) -> AuthRequest {
    let (name, password) = (name.to_owned(), password.to_owned());
    AuthRequest::ChangePassword(pb::AuthUserChangePasswordRequest { name, password, ..Default::default() })
}

/// Grants a role to a user.
pub fn grant_role(user: &str, role: &str) -> AuthRequest {
    AuthRequest::GrantRole(pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
}

/// Revokes a role from a user.
pub fn revoke_role(user: &str, role: &str) -> AuthRequest {
    AuthRequest::RevokeRole(pb::AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() })
}

/// Adds a role.
pub fn add_role(name: &str) -> AuthRequest {
    AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name: name.to_owned() })
}

/// Deletes a role.
pub fn delete_role(name: &str) -> AuthRequest {
    AuthRequest::RoleDelete(pb::AuthRoleDeleteRequest { role: name.to_owned() })
}

/// Grants a permission to a role.
pub fn grant_permission(role: &str, kind: PermissionType, keys: KeyRange) -> AuthRequest {
    let perm = authpb::Permission { perm_type: kind.into(), key: keys.key, range_end: keys.range_end };
    AuthRequest::GrantPermission(pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) })
}

/// Revokes the permission of a role for exactly this range.
pub fn revoke_permission(role: &str, keys: KeyRange) -> AuthRequest {
    let KeyRange { key, range_end } = keys;
    AuthRequest::RevokePermission(pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end })
}
