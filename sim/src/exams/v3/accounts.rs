//! A model of users, roles and tokens, with etcd's errors in etcd's order.
//!
//! Source: etcd `server/auth/store.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_types::Error;

use crate::history::access::{KeyRange, ROOT};
use crate::history::auth::{AuthAnswer, AuthRequest};
use crate::history::contains;
use crate::world::clock::{self, SimTime};

/// How long a token lives.
pub const TOKEN_TTL: Duration = Duration::from_secs(10);

/// bcrypt takes passwords of up to this length.
pub const PASSWORD_BYTES_MAX: usize = 72;

#[derive(Default)]
pub struct Accounts {
    pub is_enabled: bool,
    pub revision: u64,
    pub users: BTreeMap<String, Account>,
    pub roles: BTreeMap<String, Vec<Permission>>,
    pub tokens: Vec<Token>,
    /// True if tokens are signed. They then keep their auth revision and their end.
    pub are_signed: bool,
}

pub struct Account {
    pub password: Option<String>,
    pub roles: BTreeSet<String>,
}

pub struct Token {
    pub text: String,
    pub who: Identity,
    pub ends: SimTime,
    /// When it ends at a member that does not see it in use.
    pub ends_unused: SimTime,
    pub is_withdrawn: bool,
}

/// A caller. Without a login, the name is empty and the revision is 0.
#[derive(Clone, Default)]
pub struct Identity {
    pub name: String,
    pub revision: u64,
}

fn refuse_if(is_refused: bool, error: Error) -> Result<(), Error> {
    if is_refused { Err(error) } else { Ok(()) }
}

/// The first key after a range. `None` if the range has no end.
fn end_of(key: &Bytes, range_end: &Bytes) -> Option<Bytes> {
    match &range_end[..] {
        [] => Some([key, &b"\0"[..]].concat().into()),
        [0] => None,
        _ => Some(range_end.clone()),
    }
}

impl Accounts {
    /// The caller who shows `token`. Each use renews a simple token.
    pub(crate) fn identify(&mut self, token: Option<&str>) -> Result<Identity, Error> {
        let Some(text) = token.filter(|_| self.is_enabled) else { return Ok(Identity::default()) };
        let token = self.tokens.iter_mut().find(|token| token.text == text && token.ends > clock::now());
        let token = token.ok_or(Error::InvalidAuthToken)?;
        if self.are_signed {
            return refuse_if(token.is_withdrawn, Error::AuthOldRevision).map(|()| token.who.clone());
        }
        refuse_if(token.is_withdrawn, Error::InvalidAuthToken)?;
        token.ends = clock::now().plus(TOKEN_TTL);
        Ok(self.now_of(text))
    }

    /// The user of `token`, with the newest auth revision.
    fn now_of(&self, token: &str) -> Identity {
        let token = self.tokens.iter().find(|known| known.text == token);
        Identity { name: token.map(|token| token.who.name.clone()).unwrap_or_default(), revision: self.revision }
    }

    /// A token of `user` with which calls are served, if there is one.
    pub(crate) fn good_token(&self, user: &str) -> Option<String> {
        let is_new = |token: &Token| !self.are_signed || token.who.revision == self.revision;
        let is_good = |token: &&Token| !token.is_withdrawn && token.ends > clock::now() && is_new(token);
        self.tokens.iter().filter(is_good).find(|token| token.who.name == user).map(|token| token.text.clone())
    }

    pub(crate) fn check_login(&self, who: &Identity) -> Result<(), Error> {
        refuse_if(self.is_enabled && who.name.is_empty(), Error::UserEmpty)
    }

    pub(crate) fn check_root(&self, who: &Identity) -> Result<(), Error> {
        self.check_login(who)?;
        let is_root = self.users.get(&who.name).is_some_and(|user| user.roles.contains(ROOT));
        refuse_if(self.is_enabled && !is_root, Error::PermissionDenied)
    }

    /// Checks the right to read all `keys`, or to write them.
    pub(crate) fn check_keys(&self, who: &Identity, writes: bool, keys: &KeyRange) -> Result<(), Error> {
        if !self.is_enabled {
            return Ok(());
        }
        refuse_if(who.revision == 0, Error::UserEmpty)?;
        refuse_if(who.revision < self.revision, Error::AuthOldRevision)?;
        let roles = self.users.get(&who.name).into_iter().flat_map(|user| &user.roles);
        let kinds = [
            PermissionType::Readwrite as i32,
            if writes { PermissionType::Write } else { PermissionType::Read } as i32,
        ];
        let granted = roles.filter_map(|role| self.roles.get(role)).flatten();
        let granted: Vec<_> = granted.filter(|granted| kinds.contains(&granted.perm_type)).collect();
        // The first key that no permission covers is the first of the range, or the first after a permission.
        let ends = granted.iter().filter_map(|granted| end_of(&granted.key, &granted.range_end));
        let mut edges = ends.filter(|end| contains(&keys.key, &keys.range_end, end)).chain([keys.key.clone()]);
        let is_covered =
            edges.all(|key| granted.iter().any(|granted| contains(&granted.key, &granted.range_end, &key)));
        refuse_if(!is_covered && self.check_root(who).is_err(), Error::PermissionDenied)
    }

    pub(crate) fn check_password(&self, user: &str, password: &str) -> Result<(), Error> {
        refuse_if(!self.is_enabled, Error::AuthNotEnabled)?;
        let known = self.users.get(user).ok_or(Error::AuthFailed)?.password.as_ref().ok_or(Error::NoPasswordUser)?;
        refuse_if(known != password, Error::AuthFailed)
    }

    /// Answers a request other than a login.
    pub fn answer(&mut self, token: Option<&str>, request: &AuthRequest) -> Result<AuthAnswer, Error> {
        let password = match request {
            AuthRequest::UserAdd(asked) => asked.password.as_str(),
            AuthRequest::ChangePassword(asked) => &asked.password,
            _ => "",
        };
        refuse_if(password.len() > PASSWORD_BYTES_MAX, Error::PasswordTooLong)?;
        let who = self.identify(token)?;
        let is_own = match request {
            AuthRequest::Status => true,
            AuthRequest::UserGet(asked) => asked.name == who.name,
            AuthRequest::RoleGet(asked) => {
                self.users.get(&who.name).is_some_and(|user| user.roles.contains(&asked.role))
            }
            _ => false,
        };
        if !is_own {
            self.check_root(&who)?;
        }
        Ok(match request {
            AuthRequest::Status => AuthAnswer::Status { is_enabled: self.is_enabled, revision: self.revision },
            AuthRequest::UserList => AuthAnswer::Names(self.users.keys().cloned().collect()),
            AuthRequest::RoleList => AuthAnswer::Names(self.roles.keys().cloned().collect()),
            AuthRequest::UserGet(asked) => AuthAnswer::Names(self.user(&asked.name)?.roles.iter().cloned().collect()),
            AuthRequest::RoleGet(asked) => {
                let all =
                    Permission { perm_type: PermissionType::Readwrite.into(), key: "".into(), range_end: "\0".into() };
                let granted = self.role(&asked.role)?;
                AuthAnswer::Permissions(if asked.role == ROOT { vec![all] } else { granted.clone() })
            }
            change => {
                self.revision += u64::from(self.change(change)?);
                AuthAnswer::Changed
            }
        })
    }

    fn user(&mut self, name: &str) -> Result<&mut Account, Error> {
        self.users.get_mut(name).ok_or(Error::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<Permission>, Error> {
        self.roles.get_mut(name).ok_or(Error::RoleNotFound)
    }

    fn withdraw(&mut self, ends: impl Fn(&Token) -> bool) {
        self.tokens.iter_mut().for_each(|token| token.is_withdrawn |= ends(token));
    }

    /// Makes a change. True if it raises the auth revision.
    fn change(&mut self, request: &AuthRequest) -> Result<bool, Error> {
        match request {
            AuthRequest::Enable => {
                let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
                refuse_if(!root.roles.contains(ROOT), Error::RootRoleNotExist)?;
                self.is_enabled = true;
                return Ok(false);
            }
            AuthRequest::Disable => {
                let are_signed = self.are_signed;
                self.withdraw(|_| !are_signed);
                return Ok(std::mem::take(&mut self.is_enabled));
            }
            AuthRequest::UserAdd(asked) => {
                refuse_if(asked.name.is_empty(), Error::UserEmpty)?;
                refuse_if(self.users.contains_key(&asked.name), Error::UserAlreadyExist)?;
                let has_password = !asked.options.is_some_and(|options| options.no_password);
                let password = has_password.then(|| asked.password.clone());
                self.users.insert(asked.name.clone(), Account { password, roles: BTreeSet::new() });
            }
            AuthRequest::UserDelete(asked) => {
                refuse_if(self.is_enabled && asked.name == ROOT, Error::InvalidAuthMgmt)?;
                self.users.remove(&asked.name).ok_or(Error::UserNotFound)?;
                self.withdraw(|token| token.who.name == asked.name);
            }
            AuthRequest::ChangePassword(asked) => {
                self.user(&asked.name)?.password.iter_mut().for_each(|password| password.clone_from(&asked.password));
                self.withdraw(|token| token.who.name == asked.name);
            }
            AuthRequest::GrantRole(asked) => {
                self.user(&asked.user)?;
                refuse_if(asked.role != ROOT && !self.roles.contains_key(&asked.role), Error::RoleNotFound)?;
                return Ok(self.user(&asked.user)?.roles.insert(asked.role.clone()));
            }
            AuthRequest::RevokeRole(asked) => {
                refuse_if(self.is_enabled && asked.name == ROOT && asked.role == ROOT, Error::InvalidAuthMgmt)?;
                refuse_if(!self.user(&asked.name)?.roles.remove(&asked.role), Error::RoleNotGranted)?;
            }
            AuthRequest::RoleAdd(asked) => {
                refuse_if(asked.name.is_empty(), Error::RoleEmpty)?;
                refuse_if(self.roles.contains_key(&asked.name), Error::RoleAlreadyExist)?;
                self.roles.insert(asked.name.clone(), Vec::new());
            }
            AuthRequest::RoleDelete(asked) => {
                refuse_if(self.is_enabled && asked.role == ROOT, Error::InvalidAuthMgmt)?;
                self.roles.remove(&asked.role).ok_or(Error::RoleNotFound)?;
                self.users.values_mut().for_each(|user| user.roles.retain(|role| *role != asked.role));
            }
            AuthRequest::GrantPermission(asked) => {
                let new = asked.perm.clone().ok_or(Error::PermissionNotGiven)?;
                refuse_if(new.key.is_empty() || !contains(&new.key, &new.range_end, &new.key), Error::InvalidAuthMgmt)?;
                let granted = self.role(&asked.name)?;
                // etcd compares only the first permission that begins with this key.
                match granted.iter_mut().find(|old| old.key == new.key) {
                    Some(old) if old.range_end == new.range_end => *old = new,
                    _ => granted.insert(granted.partition_point(|old| old.key <= new.key), new),
                }
            }
            AuthRequest::RevokePermission(asked) => {
                let is_named = |old: &Permission| old.key == asked.key && old.range_end == asked.range_end;
                let granted = self.role(&asked.role)?;
                refuse_if(!granted.iter().any(is_named), Error::PermissionNotGranted)?;
                granted.retain(|old| !is_named(old));
            }
            other => unreachable!("{other:?} is no change"),
        }
        Ok(true)
    }
}
