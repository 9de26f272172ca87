//! How log entries change users and roles, and their outcomes.
//!
//! Requests that only read users and roles go through the log, too, as in etcd. Most requests need the role `root`.
//! Every user may read their own user record and their own roles.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::authpb::{Permission, Role, User};
use quorate_proto::etcdserverpb::{
    AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, InternalRaftRequest,
};
use quorate_types::{Error, LogIndex};

use super::key_set::OPEN_END;
use super::rights::info_of;
use super::{Auth, AuthInfo, ROOT, has_no_password, permission_order};
use crate::sync::Arc;

/// The response to an entry about users and roles.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthOutcome {
    /// The change was made, or there was nothing to change.
    Done,
    /// Whether clients must log in, and the auth revision.
    Status {
        /// True if clients must log in.
        is_enabled: bool,
        /// The auth revision.
        revision: u64,
    },
    /// The user may have a token.
    Authenticated {
        /// The user's name.
        username: String,
        /// The auth revision.
        revision: u64,
        /// The index of this entry. It is part of a simple token.
        index: LogIndex,
    },
    /// The names of all users or roles, or of a user's roles.
    Names(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// Applies an entry about users and roles at `index`. `None` if the entry is about something else.
pub(crate) fn apply(
    auth: &mut Arc<Auth>,
    request: &mut InternalRaftRequest,
    index: LogIndex,
) -> Option<Result<AuthOutcome, Error>> {
    let info = info_of(request);
    Some(if request.auth_status.is_some() {
        Ok(AuthOutcome::Status { is_enabled: auth.is_enabled(), revision: auth.revision })
    } else if let Some(login) = request.authenticate.take() {
        auth.authenticate(login.name, index)
    } else if let Some(get) = &request.auth_user_get {
        auth.user_roles(&info, get)
    } else if let Some(get) = &request.auth_role_get {
        auth.role_permissions(&info, get)
    } else if request.auth_user_list.is_some() {
        auth.check_admin(&info).map(|()| AuthOutcome::Names(auth.users.keys().cloned().collect()))
    } else if request.auth_role_list.is_some() {
        auth.check_admin(&info).map(|()| AuthOutcome::Names(auth.roles.keys().cloned().collect()))
    } else {
        // All remaining entries change the state. The state is copied first only if a reader still holds it.
        let changed = change(auth, &info, request, index)?;
        changed.map(|()| AuthOutcome::Done)
    })
}

/// Makes the change of an entry. `None` if the entry is about something else.
fn change(
    auth: &mut Arc<Auth>,
    info: &AuthInfo,
    request: &mut InternalRaftRequest,
    index: LogIndex,
) -> Option<Result<(), Error>> {
    let admin = move || auth.check_admin(info).map(move |()| Arc::make_mut(auth));
    Some(if request.auth_enable.is_some() {
        admin().and_then(Auth::enable)
    } else if request.auth_disable.is_some() {
        admin().map(Auth::disable)
    } else if let Some(add) = request.auth_user_add.take() {
        admin().and_then(|auth| auth.add_user(add, index))
    } else if let Some(delete) = &request.auth_user_delete {
        admin().and_then(|auth| auth.delete_user(delete))
    } else if let Some(change) = request.auth_user_change_password.take() {
        admin().and_then(|auth| auth.change_password(change, index))
    } else if let Some(grant) = &request.auth_user_grant_role {
        admin().and_then(|auth| auth.grant_role(grant))
    } else if let Some(revoke) = &request.auth_user_revoke_role {
        admin().and_then(|auth| auth.revoke_role(revoke))
    } else if let Some(add) = request.auth_role_add.take() {
        admin().and_then(|auth| auth.add_role(add.name))
    } else if let Some(delete) = &request.auth_role_delete {
        admin().and_then(|auth| auth.delete_role(delete))
    } else if let Some(grant) = request.auth_role_grant_permission.take() {
        admin().and_then(|auth| auth.grant_permission(grant))
    } else if let Some(revoke) = &request.auth_role_revoke_permission {
        admin().and_then(|auth| auth.revoke_permission(revoke))
    } else {
        return None;
    })
}

/// Requests that only read users and roles.
impl Auth {
    /// Decides whether a user may get a token. The member that received the request has checked the password already.
    fn authenticate(&self, username: String, index: LogIndex) -> Result<AuthOutcome, Error> {
        if !self.is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        match self.users.get(&username) {
            Some(user) if !has_no_password(user) => {
                Ok(AuthOutcome::Authenticated { username, revision: self.revision, index })
            }
            _ => Err(Error::AuthFailed),
        }
    }

    fn user_roles(&self, info: &AuthInfo, get: &AuthUserGetRequest) -> Result<AuthOutcome, Error> {
        if get.name != info.username {
            self.check_admin(info)?;
        }
        let user = self.users.get(&get.name).ok_or(Error::UserNotFound)?;
        Ok(AuthOutcome::Names(user.roles.clone()))
    }

    fn role_permissions(&self, info: &AuthInfo, get: &AuthRoleGetRequest) -> Result<AuthOutcome, Error> {
        if !self.users.get(&info.username).is_some_and(|user| user.roles.contains(&get.role)) {
            self.check_admin(info)?;
        }
        let role = self.roles.get(&get.role).ok_or(Error::RoleNotFound)?;
        Ok(AuthOutcome::Permissions(if get.role == ROOT {
            // The role allows everything, whatever was granted to it.
            let range_end = OPEN_END.into();
            vec![Permission { perm_type: PermissionType::Readwrite.into(), key: Default::default(), range_end }]
        } else {
            role.key_permission.clone()
        }))
    }
}

/// Requests that change users and roles.
impl Auth {
    fn enable(&mut self) -> Result<(), Error> {
        if self.is_enabled() {
            tracing::info!("authentication is already enabled; ignored auth enable request");
            return Ok(());
        }
        if !self.users.contains_key(ROOT) {
            return Err(Error::RootUserNotExist);
        }
        if !self.is_root(ROOT) {
            return Err(Error::RootRoleNotExist);
        }
        self.enabled = Some(true);
        tracing::info!("enabled authentication");
        Ok(())
    }

    fn disable(&mut self) {
        if self.is_enabled() {
            self.enabled = Some(false);
            self.revision += 1;
            tracing::info!("disabled authentication");
        }
    }

    fn add_user(&mut self, add: AuthUserAddRequest, index: LogIndex) -> Result<(), Error> {
        let AuthUserAddRequest { name, password, options, hashed_password } = add;
        if name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(&name) {
            return Err(Error::UserAlreadyExist);
        }
        let mut user =
            User { name: name.clone().into(), options: Some(options.unwrap_or_default()), ..User::default() };
        if !has_no_password(&user) {
            user.password = stored_password(&name, &password, &hashed_password, index)?.into();
        }
        tracing::info!(user_name = name, "added a user");
        self.users.insert_mut(name.clone(), user);
        self.user_changed(&name);
        Ok(())
    }

    fn delete_user(&mut self, delete: &AuthUserDeleteRequest) -> Result<(), Error> {
        if self.is_enabled() && delete.name == ROOT {
            tracing::error!(user_name = delete.name, "cannot delete 'root' user");
            return Err(Error::InvalidAuthMgmt);
        }
        let user = self.users.get(&delete.name).cloned().ok_or(Error::UserNotFound)?;
        self.users.remove_mut(&delete.name);
        self.user_changed(&delete.name);
        tracing::info!(user_name = delete.name, user_roles = ?user.roles, "deleted a user");
        Ok(())
    }

    fn change_password(&mut self, change: AuthUserChangePasswordRequest, index: LogIndex) -> Result<(), Error> {
        let AuthUserChangePasswordRequest { name, password, hashed_password } = change;
        let user = self.users.get_mut(&name).ok_or(Error::UserNotFound)?;
        user.password = match has_no_password(user) {
            true => Default::default(),
            false => stored_password(&name, &password, &hashed_password, index)?.into(),
        };
        tracing::info!(user_name = name, user_roles = ?user.roles, "changed a password of a user");
        self.user_changed(&name);
        Ok(())
    }

    fn grant_role(&mut self, grant: &AuthUserGrantRoleRequest) -> Result<(), Error> {
        let user = self.users.get_mut(&grant.user).ok_or(Error::UserNotFound)?;
        // The role `root` can be granted even if it was never added.
        if grant.role != ROOT && !self.roles.contains_key(&grant.role) {
            return Err(Error::RoleNotFound);
        }
        match user.roles.binary_search(&grant.role) {
            Ok(_) => {
                tracing::warn!(
                    user_name = grant.user,
                    user_roles = ?user.roles,
                    duplicate_role_name = grant.role,
                    "ignored grant role request to a user"
                );
            }
            Err(place) => {
                user.roles.insert(place, grant.role.clone());
                tracing::info!(
                    user_name = grant.user,
                    user_roles = ?user.roles,
                    added_role_name = grant.role,
                    "granted a role to a user"
                );
                self.user_changed(&grant.user);
            }
        }
        Ok(())
    }

    fn revoke_role(&mut self, revoke: &AuthUserRevokeRoleRequest) -> Result<(), Error> {
        if self.is_enabled() && revoke.name == ROOT && revoke.role == ROOT {
            tracing::error!(user_name = revoke.name, role_name = revoke.role, "'root' user cannot revoke 'root' role");
            return Err(Error::InvalidAuthMgmt);
        }
        let user = self.users.get_mut(&revoke.name).ok_or(Error::UserNotFound)?;
        let old_roles = user.roles.clone();
        user.roles.retain(|role| *role != revoke.role);
        if user.roles == old_roles {
            return Err(Error::RoleNotGranted);
        }
        tracing::info!(
            user_name = revoke.name,
            old_user_roles = ?old_roles,
            new_user_roles = ?user.roles,
            revoked_role_name = revoke.role,
            "revoked a role from a user"
        );
        self.user_changed(&revoke.name);
        Ok(())
    }

    fn add_role(&mut self, name: String) -> Result<(), Error> {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if self.roles.contains_key(&name) {
            return Err(Error::RoleAlreadyExist);
        }
        tracing::info!(role_name = name, "created a role");
        self.roles.insert_mut(name.clone(), Role { name: name.into(), key_permission: Vec::new() });
        // A role without permissions gives no rights.
        self.revision += 1;
        Ok(())
    }

    /// Deletes a role, and takes it from all users.
    fn delete_role(&mut self, delete: &AuthRoleDeleteRequest) -> Result<(), Error> {
        if self.is_enabled() && delete.role == ROOT {
            tracing::error!(role_name = delete.role, "cannot delete 'root' role");
            return Err(Error::InvalidAuthMgmt);
        }
        if !self.roles.remove_mut(&delete.role) {
            return Err(Error::RoleNotFound);
        }
        for name in self.users_with(&delete.role) {
            self.users.get_mut(&name).expect("it has the role").roles.retain(|role| *role != delete.role);
            self.derive_rights(&name);
        }
        self.revision += 1;
        tracing::info!(role_name = delete.role, "deleted a role");
        Ok(())
    }

    /// Adds a permission to a role, or changes the type of an existing one.
    fn grant_permission(&mut self, grant: AuthRoleGrantPermissionRequest) -> Result<(), Error> {
        let granted = grant.perm.ok_or(Error::PermissionNotGiven)?;
        if !is_range(&granted) {
            return Err(Error::InvalidAuthMgmt);
        }
        let role = self.roles.get_mut(&grant.name).ok_or(Error::RoleNotFound)?;
        tracing::info!(
            user_name = grant.name,
            permission_name = granted.perm_type().as_str_name(),
            key = %shown_key(&grant.name, &granted.key).escape_ascii(),
            range_end = %granted.range_end.escape_ascii(),
            "granted/updated a permission to a user"
        );
        // As in etcd, only the first permission that begins with this key is compared. So a role can have the same
        // range twice, with two types.
        let permissions = &mut role.key_permission;
        let place = permissions.partition_point(|known| known.key < granted.key);
        match permissions.get_mut(place) {
            Some(known) if known.key == granted.key && known.range_end == granted.range_end => {
                known.perm_type = granted.perm_type;
            }
            _ => permission_order::insert(permissions, granted),
        }
        self.role_changed(&grant.name);
        Ok(())
    }

    fn revoke_permission(&mut self, revoke: &AuthRoleRevokePermissionRequest) -> Result<(), Error> {
        let role = self.roles.get_mut(&revoke.role).ok_or(Error::RoleNotFound)?;
        let before = role.key_permission.len();
        role.key_permission.retain(|known| known.key != revoke.key || known.range_end != revoke.range_end);
        if role.key_permission.len() == before {
            return Err(Error::PermissionNotGranted);
        }
        tracing::info!(
            role_name = revoke.role,
            key = %shown_key(&revoke.role, &revoke.key).escape_ascii(),
            range_end = %revoke.range_end.escape_ascii(),
            "revoked a permission on range"
        );
        self.role_changed(&revoke.role);
        Ok(())
    }
}

/// True if a permission has a key, and its range is that single key, has no upper limit, or ends above that key.
fn is_range(permission: &Permission) -> bool {
    let Permission { key, range_end, .. } = permission;
    !key.is_empty() && (range_end.is_empty() || range_end[..] == *OPEN_END || key < range_end)
}

/// The bcrypt hash in a request. Members before 3.5 put the password itself into the log, so it is hashed here.
fn stored_password(username: &str, password: &str, hashed: &str, index: LogIndex) -> Result<Vec<u8>, Error> {
    if !password.is_empty() && hashed.is_empty() {
        return old_password_hash(username, password, index);
    }
    STANDARD.decode(hashed).map_err(|_| Error::NoPasswordUser)
}

/// Hashes a password from an old entry. All members must get the same hash, so the salt comes from the entry.
///
/// # Errors
/// `NoPasswordUser` if bcrypt refuses the password.
pub fn old_password_hash(username: &str, password: &str, index: LogIndex) -> Result<Vec<u8>, Error> {
    let mut salt = [0; 16];
    for (part, chunk) in salt.chunks_exact_mut(4).enumerate() {
        let seed = crc32c::crc32c_append(part as u32, username.as_bytes());
        chunk.copy_from_slice(&crc32c::crc32c_append(seed, &index.0.to_be_bytes()).to_be_bytes());
    }
    let hash = bcrypt::hash_with_salt(password, OLD_PASSWORD_COST, salt).map_err(|_| Error::NoPasswordUser)?;
    Ok(hash.format_for_version(bcrypt::Version::TwoA).into_bytes())
}

/// The bcrypt cost for passwords from old entries. It is etcd's default.
const OLD_PASSWORD_COST: u32 = 10;

/// The role whose keys hold the hashes of replaced passwords.
pub const REPLACED_PASSWORDS: &str = "replaced-passwords";

/// The key of a permission of `role`, as the log output may have it.
fn shown_key<'a>(role: &str, key: &'a [u8]) -> &'a [u8] {
    if role == REPLACED_PASSWORDS { b"(a password's hash)" } else { key }
}
