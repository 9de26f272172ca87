//! Makes users and roles as desired, and enables authentication. It owns the same roles as `quoratectl auth apply`.

use std::collections::BTreeMap;

use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use quorate_store::Auth;

use crate::parts::Parts;
use quorate_member::inner::root_header;
use quorate_member::{Access, DesiredState};

const ROOT: &str = "root";
const OWN_ROLES: &str = "applied/";
/// After this many changes the peers are asked again.
const STEPS_MAX: usize = 100;

macro_rules! request {
    ($field:ident, $value:expr) => {
        Some(InternalRaftRequest { $field: Some($value), ..InternalRaftRequest::default() })
    };
}

/// The passwords that were seen in force. None is set a second time, so an outdated file cannot undo a change.
#[derive(Default)]
pub struct Users(BTreeMap<String, String>);

impl Users {
    /// Proposes the changes that are needed.
    pub async fn apply(&mut self, parts: &Parts, state: &DesiredState) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            let header = root_header(&parts.core.reader);
            let Some(step) = self.next_step(parts, state).await? else { break };
            parts.proposer.propose(InternalRaftRequest { header, ..step }).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// The next change; `None` if all is as desired.
    pub(crate) async fn next_step(
        &mut self,
        parts: &Parts,
        state: &DesiredState,
    ) -> Result<Option<InternalRaftRequest>, String> {
        let (auth, Some(users)) = (parts.core.reader.auth(), &state.users) else { return Ok(None) };
        let has_root_password = state.passwords.contains_key(ROOT) || has_password(&auth, ROOT);
        if !has_root_password && !state.has_certificate_logins {
            return Err(
                "root could not log in: give it a password in passwordDir, or use --client-cert-auth".to_owned()
            );
        }
        if let Some(step) = withdrawal(&auth, state, users).or_else(|| change_of_rights(&auth, users)) {
            return Ok(Some(step));
        }
        let mut outcome = Ok(None);
        for (name, password) in &state.passwords {
            let Some(user) = auth.users().get(name).filter(|_| self.0.get(name) != Some(password)) else { continue };
            if user.options.is_some_and(|options| options.no_password) {
                outcome = Err(format!(
                    "the user {name:?} was added with --no-password. Delete it, and it is added anew. For root, first take the \
                     users out of the desired state, and disable authentication"
                ));
            } else if parts.logins.fits_password(password.clone(), &String::from_utf8_lossy(&user.password)).await {
                self.0.insert(name.clone(), password.clone());
            } else {
                let hashed_password =
                    parts.logins.hash_password(password.clone()).await.map_err(|error| error.to_string())?;
                let change =
                    pb::AuthUserChangePasswordRequest { name: name.clone(), hashed_password, password: String::new() };
                return Ok(request!(auth_user_change_password, change));
            }
        }
        // A password that was withdrawn, or whose user was deleted, may be set again.
        self.0.retain(|name, _| has_password(&auth, name));
        let would_lock_out = !state.has_certificate_logins && !has_password(&auth, ROOT);
        if auth.is_enabled() || would_lock_out { outcome } else { Ok(request!(auth_enable, pb::AuthEnableRequest {})) }
    }
}

/// False while clients would get in without a login. Also if root could never log in here, so that a rollout stops.
pub fn may_serve(auth: &Auth, state: &DesiredState) -> bool {
    state.users.is_none() || (auth.is_enabled() && (state.has_certificate_logins || auth.password_hash(ROOT).is_ok()))
}

fn has_password(auth: &Auth, name: &str) -> bool {
    auth.users().get(name).is_some_and(|user| !user.password.is_empty())
}

/// Takes away a password, a user or a role that is no longer desired. The tokens of a user end with its password.
fn withdrawal(
    auth: &Auth,
    state: &DesiredState,
    users: &BTreeMap<String, BTreeMap<String, Access>>,
) -> Option<InternalRaftRequest> {
    let unlisted =
        auth.roles().keys().filter_map(|role| role.strip_prefix(OWN_ROLES)).find(|name| !users.contains_key(*name));
    let loses_password =
        |name: &&str| state.password_dir.is_some() && !state.passwords.contains_key(*name) && has_password(auth, name);
    if let Some(name) = users.keys().map(String::as_str).chain([ROOT]).chain(unlisted).find(loses_password) {
        let change = pb::AuthUserChangePasswordRequest { name: name.to_owned(), ..Default::default() };
        return request!(auth_user_change_password, change);
    }
    // The role goes last, because only the role tells that the user was listed. A user with other roles stays.
    let (name, role) = unlisted.map(|name| (name.to_owned(), format!("{OWN_ROLES}{name}")))?;
    match auth.users().get(&name).is_some_and(|user| user.roles == [role.as_str()]) {
        true => request!(auth_user_delete, pb::AuthUserDeleteRequest { name }),
        false => request!(auth_role_delete, pb::AuthRoleDeleteRequest { role }),
    }
}

fn change_of_rights(auth: &Auth, users: &BTreeMap<String, BTreeMap<String, Access>>) -> Option<InternalRaftRequest> {
    change_of_user(auth, ROOT, ROOT).or_else(|| {
        users.iter().find_map(|(user, prefixes)| {
            let role = format!("{OWN_ROLES}{user}");
            change_of_user(auth, user, &role).or_else(|| change_of_role(auth, role, prefixes))
        })
    })
}

fn change_of_user(auth: &Auth, name: &str, role: &str) -> Option<InternalRaftRequest> {
    match auth.users().get(name) {
        _ if !auth.roles().contains_key(role) => request!(auth_role_add, pb::AuthRoleAddRequest { name: role.into() }),
        // No password fits an empty hash. Unlike with `no_password`, one can be set later.
        None => request!(auth_user_add, pb::AuthUserAddRequest { name: name.into(), ..Default::default() }),
        Some(user) if user.roles.iter().any(|granted| granted == role) => None,
        Some(_) => {
            request!(auth_user_grant_role, pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() })
        }
    }
}

/// Grants first and revokes afterwards, so a key in an old and a new prefix is never refused.
fn change_of_role(auth: &Auth, role: String, prefixes: &BTreeMap<String, Access>) -> Option<InternalRaftRequest> {
    let (present, wanted) = (&auth.roles()[&role].key_permission, Vec::from_iter(prefixes.iter().map(permission_of)));
    if let Some(missing) = wanted.iter().find(|permission| !present.contains(permission)) {
        return request!(
            auth_role_grant_permission,
            pb::AuthRoleGrantPermissionRequest { name: role, perm: Some(missing.clone()) }
        );
    }
    let Permission { key, range_end, .. } = present.iter().find(|permission| !wanted.contains(permission))?.clone();
    request!(auth_role_revoke_permission, pb::AuthRoleRevokePermissionRequest { role, key, range_end })
}

fn permission_of((prefix, access): (&String, &Access)) -> Permission {
    let kind = match access {
        Access::Read => permission::Type::Read,
        Access::Write => permission::Type::Write,
        Access::ReadWrite => permission::Type::Readwrite,
    };
    // No byte of UTF-8 is 255.
    let mut end = prefix.clone().into_bytes();
    *end.last_mut().expect("an empty prefix is refused") += 1;
    Permission { perm_type: kind.into(), key: prefix.clone().into(), range_end: end.into() }
}
