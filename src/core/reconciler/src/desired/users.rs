//! Makes users and roles as desired, and enables authentication. It owns the same roles as `quoratectl auth apply`.

use std::collections::BTreeMap;

use quorate_member::inner::root_header;
use quorate_member::{Access, DesiredState};
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use quorate_store::Auth;
use quorate_types::escaped_key;

use super::passwords::{self, Change, Passwords};
use super::poll::Poll;
use crate::parts::Parts;

const ROOT: &str = "root";
const OWN_ROLES: &str = "applied/";
/// After this many changes the peers are asked again.
const STEPS_MAX: usize = 100;

macro_rules! request {
    ($field:ident, $value:expr) => {
        Some(InternalRaftRequest { $field: Some($value), ..InternalRaftRequest::default() })
    };
}

enum Step<'a> {
    Propose(Box<InternalRaftRequest>),
    SetPassword { name: &'a String, password: &'a String },
}

/// Proposes the changes that are needed, and that the other members want too.
pub async fn change(parts: &Parts, state: &DesiredState, passwords: &mut Passwords) -> Result<(), String> {
    let mut poll: Option<Poll> = None;
    for _ in 0..STEPS_MAX {
        let (auth, header) = (parts.core.reader.auth(), root_header(&parts.core.reader));
        passwords.look(parts, &auth, state).await?;
        let check = |change| poll.as_ref().map_or(Ok(()), |poll| poll.check_password(change));
        let request = match next_step(&auth, state, passwords, check)? {
            None => break,
            Some(_) if poll.is_none() => {
                poll.insert(Poll::take(parts, state).await?).check_users()?;
                continue;
            }
            Some(Step::Propose(request)) => *request,
            Some(Step::SetPassword { name, password }) => {
                let hashed_password =
                    parts.logins.hash_password(password.clone()).await.map_err(|error| error.to_string())?;
                let change =
                    pb::AuthUserChangePasswordRequest { name: name.clone(), hashed_password, password: String::new() };
                InternalRaftRequest { auth_user_change_password: Some(change), ..InternalRaftRequest::default() }
            }
        };
        // bcrypt takes long, and another member may have taken the step meanwhile.
        if parts.core.reader.auth().revision() == auth.revision() {
            let step = described(&request);
            let proposed = parts.proposer.propose(InternalRaftRequest { header, ..request }).await;
            super::audit(parts, &step, proposed.as_ref().err());
            proposed.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}

/// A step for the audit log, without a password's hash.
fn described(request: &InternalRaftRequest) -> String {
    let keys = |role: &str, key: &[u8], end: &[u8]| match role.starts_with(OWN_ROLES) {
        true => format!(" key:{:?} range_end:{:?}", escaped_key(key), escaped_key(end)),
        // The permissions of the role in `passwords` have the hashes of earlier passwords.
        false => String::new(),
    };
    match request {
        InternalRaftRequest { auth_user_add: Some(it), .. } => format!("UserAdd name:{:?}", it.name),
        InternalRaftRequest { auth_user_delete: Some(it), .. } => format!("UserDelete name:{:?}", it.name),
        InternalRaftRequest { auth_user_change_password: Some(it), .. } => {
            format!("UserChangePassword name:{:?}", it.name)
        }
        InternalRaftRequest { auth_user_grant_role: Some(it), .. } => {
            format!("UserGrantRole user:{:?} role:{:?}", it.user, it.role)
        }
        InternalRaftRequest { auth_role_add: Some(it), .. } => format!("RoleAdd name:{:?}", it.name),
        InternalRaftRequest { auth_role_delete: Some(it), .. } => format!("RoleDelete role:{:?}", it.role),
        InternalRaftRequest { auth_role_grant_permission: Some(it), .. } => {
            let perm = it.perm.clone().unwrap_or_default();
            let (kind, keys) = (perm.perm_type().as_str_name(), keys(&it.name, &perm.key, &perm.range_end));
            format!("RoleGrantPermission name:{:?} permType:{kind}{keys}", it.name)
        }
        InternalRaftRequest { auth_role_revoke_permission: Some(it), .. } => {
            format!("RoleRevokePermission role:{:?}{}", it.role, keys(&it.role, &it.key, &it.range_end))
        }
        InternalRaftRequest { auth_enable: Some(_), .. } => "AuthEnable".to_owned(),
        _ => unreachable!("the desired state takes no other step"),
    }
}

/// The next change; `None` if all is as desired. `check` says why a password must wait.
fn next_step<'a>(
    auth: &Auth,
    state: &DesiredState,
    passwords: &'a Passwords,
    check: impl Fn(Change) -> Result<(), String>,
) -> Result<Option<Step<'a>>, String> {
    let propose = |request: Option<_>| request.map(Box::new).map(Step::Propose);
    let Some(users) = &state.users else { return Ok(None) };
    let would_lock_out = !state.has_certificate_logins && !has_password(auth, ROOT);
    if would_lock_out && !state.passwords.contains_key(ROOT) {
        return Err("root could not log in: give it a password in passwordDir, or use --client-cert-auth".to_owned());
    }
    if let Some(step) = propose(withdrawal(auth, state, users).or_else(|| change_of_rights(auth, users))) {
        return Ok(Some(step));
    }
    let (mut outcome, mut is_waiting) = (Ok(None), would_lock_out);
    for (name, password, change) in passwords.due() {
        let Some(user) = auth.users().get(name) else { continue };
        if user.options.is_some_and(|options| options.no_password) {
            outcome = Err(format!(
                "the user {name:?} was added with --no-password. Delete it, and it is added anew. For root, first take the \
                 users out of the desired state, and disable authentication"
            ));
        } else if let Err(why) = check(change) {
            (outcome, is_waiting) = (Err(format!("the password of {name:?} is not set: {why}")), true);
        } else {
            return Ok(propose(passwords::remember(auth, name)).or(Some(Step::SetPassword { name, password })));
        }
    }
    if auth.is_enabled() || is_waiting { outcome } else { Ok(propose(request!(auth_enable, pb::AuthEnableRequest {}))) }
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
