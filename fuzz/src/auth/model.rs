//! A slow model of users and roles, with etcd's rules. It shares no code with the store.
//!
//! Keys begin with one of a few letters. So a set of keys is a set of *points*, one bit for each: each letter has a
//! point for the one-letter key and a point for all longer keys that begin with it. The last point stands for all keys
//! that sort after these.
//!
//! The target `auth` applies each entry to the model and to the store, and compares them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest};
use quorate_store::Auth;
use quorate_types::{Error, LeaseId};

/// The first letters of keys.
pub const LETTERS: &[u8] = b"abcdef";

const ROOT: &str = "root";

/// etcd sorts up to this many permissions of a role with a stable sort.
const STABLE_LENGTH_MAX: usize = 12;

type Points = u32;

/// The points of the range from `key` to `range_end`, in the notation of requests and permissions.
fn points(key: &[u8], range_end: &[u8]) -> Points {
    let place = |key: &[u8]| 2 * LETTERS.iter().position(|letter| key == [*letter]).expect("a letter");
    let first = place(key);
    match range_end {
        [] => 1 << first,
        [0] => (first..=2 * LETTERS.len()).map(|point| 1 << point).sum(),
        end => (first..place(end)).map(|point| 1 << point).sum(),
    }
}

/// A right that a request needs.
enum Need {
    Read(Points),
    Write(Points),
    /// The right to write all keys of a lease.
    Leased(LeaseId),
}

/// True if the request needs rights to keys.
pub fn is_about_keys(request: &InternalRaftRequest) -> bool {
    let InternalRaftRequest { range, put, delete_range, txn, lease_grant, lease_revoke, .. } = request;
    (range.is_some() || put.is_some() || delete_range.is_some())
        || (txn.is_some() || lease_grant.is_some() || lease_revoke.is_some())
}

fn needs(request: &InternalRaftRequest) -> Vec<Need> {
    let mut needs = Vec::new();
    if let Some(range) = &request.range {
        needs.push(Need::Read(points(&range.key, &range.range_end)));
    }
    request.put.iter().for_each(|put| of_put(put, &mut needs));
    request.delete_range.iter().for_each(|delete| of_delete(delete, &mut needs));
    request.txn.iter().for_each(|txn| of_txn(txn, &mut needs));
    needs.extend(request.lease_revoke.iter().map(|revoke| Need::Leased(LeaseId(revoke.id))));
    needs
}

fn of_put(put: &PutRequest, needs: &mut Vec<Need>) {
    let key = points(&put.key, &[]);
    needs.extend([Need::Write(key), Need::Leased(LeaseId(put.lease))]);
    needs.extend(put.prev_kv.then_some(Need::Read(key)));
}

fn of_delete(delete: &DeleteRangeRequest, needs: &mut Vec<Need>) {
    let keys = points(&delete.key, &delete.range_end);
    needs.push(Need::Write(keys));
    needs.extend(delete.prev_kv.then_some(Need::Read(keys)));
}

fn of_txn(txn: &TxnRequest, needs: &mut Vec<Need>) {
    needs.extend(txn.compare.iter().map(|compare| Need::Read(points(&compare.key, &compare.range_end))));
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => needs.push(Need::Read(points(&range.key, &range.range_end))),
            Some(Request::RequestPut(put)) => of_put(put, needs),
            Some(Request::RequestDeleteRange(delete)) => of_delete(delete, needs),
            Some(Request::RequestTxn(inner)) => of_txn(inner, needs),
            None => {}
        }
    }
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq)]
struct ModelUser {
    has_password: bool,
    roles: BTreeSet<String>,
}

/// Users and roles.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Model {
    is_enabled: bool,
    changes: u64,
    users: BTreeMap<String, ModelUser>,
    roles: BTreeMap<String, Vec<Permission>>,
}

/// The user in whose name a request is made, and the auth revision that it carries.
type Caller<'a> = (&'a str, u64);

impl Model {
    /// The auth revision.
    pub fn revision(&self) -> u64 {
        self.changes + 1
    }

    /// Applies an entry. Returns the error with which the store must refuse it, if any. For an entry about keys only
    /// rights are checked, so the store may still return another error.
    pub fn apply(
        &mut self,
        request: &InternalRaftRequest,
        keys_of: &dyn Fn(LeaseId) -> Vec<Bytes>,
    ) -> Result<(), Error> {
        let header = request.header.clone().unwrap_or_default();
        let caller = (&*header.username, header.auth_revision);
        if is_about_keys(request) {
            return needs(request).iter().try_for_each(|need| self.check(caller, need, keys_of));
        }
        if let Some(login) = &request.authenticate {
            return match self.users.get(&login.name) {
                _ if !self.is_enabled => Err(Error::AuthNotEnabled),
                Some(user) if user.has_password => Ok(()),
                _ => Err(Error::AuthFailed),
            };
        }
        let is_about_self = match (&request.auth_user_get, &request.auth_role_get) {
            (Some(get), _) => get.name == caller.0,
            (_, Some(get)) => self.users.get(caller.0).is_some_and(|user| user.roles.contains(&get.role)),
            _ => request.auth_status.is_some(),
        };
        if !is_about_self {
            self.check_root(caller)?;
        }
        let before = self.clone();
        self.change(request)?;
        self.changes += u64::from(*self != before || is_always_counted(request));
        if self.is_enabled != before.is_enabled {
            // Switching authentication off raises the auth revision. Switching it on does not.
            self.changes = before.changes + u64::from(before.is_enabled);
        }
        Ok(())
    }

    fn check_root(&self, (name, _): Caller<'_>) -> Result<(), Error> {
        match self.users.get(name) {
            _ if !self.is_enabled => Ok(()),
            _ if name.is_empty() => Err(Error::UserEmpty),
            None => Err(Error::UserNotFound),
            Some(user) if user.roles.contains(ROOT) => Ok(()),
            Some(_) => Err(Error::PermissionDenied),
        }
    }

    fn check(&self, caller: Caller<'_>, need: &Need, keys_of: &dyn Fn(LeaseId) -> Vec<Bytes>) -> Result<(), Error> {
        let (wanted, writes) = match *need {
            _ if !self.is_enabled => return Ok(()),
            Need::Read(keys) => (keys, false),
            Need::Write(keys) => (keys, true),
            Need::Leased(_) if self.check_root(caller).is_ok() => return Ok(()),
            Need::Leased(id) => {
                let keys = keys_of(id);
                return keys.iter().try_for_each(|key| self.check(caller, &Need::Write(points(key, &[])), keys_of));
            }
        };
        let (name, revision) = caller;
        if revision == 0 {
            return Err(Error::UserEmpty);
        }
        if revision < self.revision() {
            return Err(Error::AuthOldRevision);
        }
        let user = self.users.get(name).ok_or(Error::PermissionDenied)?;
        let permissions = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
        let other_kind = if writes { 0 } else { 1 };
        let usable = permissions.filter(|permission| permission.perm_type != other_kind);
        let allowed = usable.fold(0, |all, permission| all | points(&permission.key, &permission.range_end));
        if user.roles.contains(ROOT) || wanted & !allowed == 0 { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    fn change(&mut self, request: &InternalRaftRequest) -> Result<(), Error> {
        if request.auth_enable.is_some() && !self.is_enabled {
            let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
            self.is_enabled = root.roles.contains(ROOT);
            return if self.is_enabled { Ok(()) } else { Err(Error::RootRoleNotExist) };
        }
        let is_protected = |user: &str, role: &str| self.is_enabled && user == ROOT && role == ROOT;
        if request.auth_disable.is_some() {
            self.is_enabled = false;
        } else if let Some(add) = &request.auth_user_add {
            let has_password = !add.options.is_some_and(|options| options.no_password);
            return add_new(&mut self.users, &add.name, [Error::UserEmpty, Error::UserAlreadyExist]).map(|user| {
                user.has_password = has_password;
            });
        } else if let Some(add) = &request.auth_role_add {
            return add_new(&mut self.roles, &add.name, [Error::RoleEmpty, Error::RoleAlreadyExist]).map(drop);
        } else if let Some(delete) = &request.auth_user_delete {
            if is_protected(&delete.name, ROOT) {
                return Err(Error::InvalidAuthMgmt);
            }
            self.users.remove(&delete.name).ok_or(Error::UserNotFound)?;
        } else if let Some(delete) = &request.auth_role_delete {
            if is_protected(ROOT, &delete.role) {
                return Err(Error::InvalidAuthMgmt);
            }
            self.roles.remove(&delete.role).ok_or(Error::RoleNotFound)?;
            self.users.values_mut().for_each(|user| user.roles.retain(|role| *role != delete.role));
        } else if let Some(change) = &request.auth_user_change_password {
            self.users.get(&change.name).ok_or(Error::UserNotFound)?;
        } else if let Some(grant) = &request.auth_user_grant_role {
            let user = self.users.get_mut(&grant.user).ok_or(Error::UserNotFound)?;
            if grant.role != ROOT && !self.roles.contains_key(&grant.role) {
                return Err(Error::RoleNotFound);
            }
            user.roles.insert(grant.role.clone());
        } else if let Some(revoke) = &request.auth_user_revoke_role {
            if is_protected(&revoke.name, &revoke.role) {
                return Err(Error::InvalidAuthMgmt);
            }
            let user = self.users.get_mut(&revoke.name).ok_or(Error::UserNotFound)?;
            return if user.roles.remove(&revoke.role) { Ok(()) } else { Err(Error::RoleNotGranted) };
        } else if let Some(grant) = &request.auth_role_grant_permission {
            return self.grant(&grant.name, grant.perm.as_ref());
        } else if let Some(revoke) = &request.auth_role_revoke_permission {
            let role = self.roles.get_mut(&revoke.role).ok_or(Error::RoleNotFound)?;
            let before = role.len();
            role.retain(|known| (&known.key, &known.range_end) != (&revoke.key, &revoke.range_end));
            return if role.len() < before { Ok(()) } else { Err(Error::PermissionNotGranted) };
        } else if let Some(get) = &request.auth_user_get {
            self.users.get(&get.name).ok_or(Error::UserNotFound)?;
        } else if let Some(get) = &request.auth_role_get {
            self.roles.get(&get.role).ok_or(Error::RoleNotFound)?;
        }
        Ok(())
    }

    fn grant(&mut self, role: &str, permission: Option<&Permission>) -> Result<(), Error> {
        let granted = permission.ok_or(Error::PermissionNotGiven)?;
        let end_is_behind = matches!(&granted.range_end[..], [] | [0]) || granted.key < granted.range_end;
        if granted.key.is_empty() || !end_is_behind {
            return Err(Error::InvalidAuthMgmt);
        }
        let role = self.roles.get_mut(role).ok_or(Error::RoleNotFound)?;
        // Only the first permission for this key is changed.
        match role.iter_mut().find(|known| known.key == granted.key) {
            Some(first) if first.range_end == granted.range_end => first.perm_type = granted.perm_type,
            _ => {
                role.push(granted.clone());
                role.sort_by(|one, other| one.key.cmp(&other.key));
            }
        }
        Ok(())
    }

    /// Takes the store's order of permissions with equal keys in long lists. The store's tests compare that order with Go's.
    fn adopt_order(&mut self, auth: &Auth) {
        let count = |list: &[Permission], one| list.iter().filter(|other| *other == one).count();
        for (name, role) in auth.roles().iter() {
            let theirs = &role.key_permission;
            if let Some(own) = self.roles.get_mut(name).filter(|own| own.len() > STABLE_LENGTH_MAX)
                && own.iter().map(|one| &one.key).eq(theirs.iter().map(|one| &one.key))
                && theirs.iter().all(|one| count(own, one) == count(theirs, one))
            {
                own.clone_from(theirs);
            }
        }
    }

    /// Checks that the store has the same users and roles.
    pub fn compare(&mut self, auth: &Auth) {
        self.adopt_order(auth);
        assert_eq!((auth.is_enabled(), auth.revision()), (self.is_enabled, self.revision()));
        let roles = |user: &ModelUser| user.roles.iter().cloned().collect::<Vec<_>>();
        assert!(
            auth.users()
                .iter()
                .map(|(name, user)| (name, user.roles.clone()))
                .eq(self.users.iter().map(|(name, user)| (name, roles(user))))
        );
        assert!(auth.roles().iter().map(|(name, role)| (name, &role.key_permission)).eq(self.roles.iter()));
    }
}

fn add_new<'a, T: Default>(
    all: &'a mut BTreeMap<String, T>,
    name: &str,
    errors: [Error; 2],
) -> Result<&'a mut T, Error> {
    let [empty, exists] = errors;
    match all.contains_key(name) {
        _ if name.is_empty() => Err(empty),
        true => Err(exists),
        false => Ok(all.entry(name.to_owned()).or_default()),
    }
}

/// True for changes that raise the auth revision even if users and roles stay as they were.
fn is_always_counted(request: &InternalRaftRequest) -> bool {
    request.auth_user_change_password.is_some() || request.auth_role_grant_permission.is_some()
}
