//! Users, roles and their rights, and whether clients must log in.
//!
//! The state changes only through log entries (`changes`), so all members have the same state. Each change raises the
//! *auth revision*, which has nothing to do with the revision of keys. A request carries its user, and the auth
//! revision at which a member accepted the request. If users or roles change before the request is applied, all members
//! refuse the request.
//!
//! - `changes` applies the entries about users and roles.
//! - `rights` decides who may do what. Members ask it when they apply an entry, and before they serve a read.
//! - `key_set` is a set of keys that consists of ranges.
//! - `permission_order` keeps the permissions of a role in etcd's order.
//! - `record` is the form in the database.
//!
//! The rules, the order of checks and the stored messages are etcd's (`server/auth/store.go`,
//! `server/etcdserver/apply/auth.go`). Passwords are stored as bcrypt hashes, which the member that received the
//! request computes.

mod changes;
mod key_set;
mod permission_order;
mod record;
mod rights;

use std::collections::BTreeMap;
use std::fmt;

use quorate_proto::authpb::{Role, User};
use quorate_runtime::bug;
use quorate_types::Error;
use rpds::RedBlackTreeMapSync;

pub(crate) use self::changes::apply;
pub use self::changes::{AuthOutcome, REPLACED_PASSWORDS, old_password_hash};
pub use self::rights::KeyAccess;
use self::rights::UserRights;
pub(crate) use self::rights::check_entry;

/// The user, and also the role, that may do everything.
pub(crate) const ROOT: &str = "root";

/// The auth revision of a cluster that never had a user or a role.
pub(crate) const REVISION_FIRST: u64 = 1;

/// The user in whose name a request is made, and the auth revision at that moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthInfo {
    /// The user's name. Empty if the client has not logged in.
    pub username: String,
    /// The auth revision when a member accepted the request. 0 if the client has not logged in.
    pub revision: u64,
}

/// Users or roles by their names. A change copies only a few of them, whoever still reads the map from before.
pub type ByName<T> = RedBlackTreeMapSync<String, T>;

/// The replicated state about users and roles. Readers share it as a whole.
#[derive(Clone, PartialEq)]
pub struct Auth {
    /// Whether clients must log in; `None` if they never had to. In etcd's database, `None` differs from `Some(false)`.
    enabled: Option<bool>,
    revision: u64,
    users: ByName<User>,
    roles: ByName<Role>,
    /// What each user may do. Derived from users and roles after each change.
    rights: ByName<UserRights>,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: None,
            revision: REVISION_FIRST,
            users: ByName::default(),
            roles: ByName::default(),
            rights: ByName::default(),
        }
    }
}

impl fmt::Debug for Auth {
    /// Shows no password hashes. Two states that differ anywhere have different checksums.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("enabled", &self.enabled)
            .field("revision", &self.revision)
            .field("users", &self.users.iter().map(|(name, user)| (name, &user.roles)).collect::<BTreeMap<_, _>>())
            .field("roles", &BTreeMap::from_iter(&self.roles))
            .field("checksum", &crc32c::crc32c(&self.encode()))
            .finish()
    }
}

impl Auth {
    /// The state as it was stored.
    pub(crate) fn restore(
        enabled: Option<bool>,
        revision: u64,
        users: BTreeMap<String, User>,
        roles: BTreeMap<String, Role>,
    ) -> Self {
        let (users, roles) = (ByName::from_iter(users), ByName::from_iter(roles));
        let mut auth = Self { enabled, revision, users, roles, rights: ByName::default() };
        if !bug!("rights-not-rebuilt-after-a-start") {
            auth.users.clone().keys().for_each(|name| auth.derive_rights(name));
        }
        auth
    }

    /// True if clients must log in.
    pub fn is_enabled(&self) -> bool {
        self.enabled == Some(true)
    }

    /// Whether clients must log in. `None` if they never had to.
    pub(crate) fn enabled(&self) -> Option<bool> {
        self.enabled
    }

    /// The auth revision. Every change of users or roles raises it by one.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// All users by their names. Passwords are bcrypt hashes.
    pub fn users(&self) -> &ByName<User> {
        &self.users
    }

    /// All roles by their names.
    pub fn roles(&self) -> &ByName<Role> {
        &self.roles
    }

    /// True if there was ever a user or a role. Then older versions of the database's format cannot hold this state.
    pub(crate) fn was_used(&self) -> bool {
        *self != Self::default()
    }

    /// The bcrypt hash with which a password must be compared before `username` gets a token.
    ///
    /// # Errors
    /// `AuthNotEnabled`; `AuthFailed` if there is no such user; `NoPasswordUser` if the user has no password.
    pub fn password_hash(&self, username: &str) -> Result<&[u8], Error> {
        if !self.is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        let user = self.users.get(username).ok_or(Error::AuthFailed)?;
        if has_no_password(user) { Err(Error::NoPasswordUser) } else { Ok(&user.password) }
    }

    /// Counts a change of a user, and derives the user's rights anew.
    fn user_changed(&mut self, name: &str) {
        self.revision += 1;
        self.derive_rights(name);
    }

    /// Counts a change of a role, and derives the rights of its users anew.
    fn role_changed(&mut self, role: &str) {
        self.revision += 1;
        self.users_with(role).iter().for_each(|name| self.derive_rights(name));
    }

    fn users_with(&self, role: &str) -> Vec<String> {
        let users = self.users.iter().filter(|(_, user)| user.roles.iter().any(|granted| granted == role));
        users.map(|(name, _)| name.clone()).collect()
    }
}

/// True if the user can only log in with a certificate.
fn has_no_password(user: &User) -> bool {
    user.options.is_some_and(|options| options.no_password)
}
