//! Decides which requests a user may make.
//!
//! The checks and their order are etcd's. A member makes them in two places: before it serves a read, and when it
//! applies an entry. When an entry is applied, the state is the same on all members, and so is the result.

use std::ops::Bound;

use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::authpb::{Permission, Role, User};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest};
use quorate_runtime::bug;
use quorate_types::{Error, LeaseId};

use super::key_set::{KeySet, OPEN_END};
use super::{Auth, AuthInfo, ROOT};
use crate::state::lease::LeaseTable;

/// The keys that a user may read and write, through all of the user's roles.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct UserRights {
    readable: KeySet,
    writable: KeySet,
}

/// What a request does with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    /// The request reads the keys.
    Read,
    /// The request changes or deletes the keys, or decides when their lease ends.
    Write,
}

impl UserRights {
    fn keys(&self, access: KeyAccess) -> &KeySet {
        match access {
            KeyAccess::Read => &self.readable,
            KeyAccess::Write => &self.writable,
        }
    }
}

/// Looks up the keys that are attached to leases.
pub(crate) trait LeaseKeys {
    /// The first key of the lease `id` from `start` on.
    fn first(&self, id: LeaseId, start: Bound<&[u8]>) -> Option<&[u8]>;
}

impl LeaseKeys for LeaseTable {
    fn first(&self, id: LeaseId, start: Bound<&[u8]>) -> Option<&[u8]> {
        self.keys_from(id, start).next()
    }
}

/// For requests that attach no key.
struct NoLeases;

impl LeaseKeys for NoLeases {
    fn first(&self, _: LeaseId, _: Bound<&[u8]>) -> Option<&[u8]> {
        None
    }
}

impl Auth {
    /// Derives what a user may do. It must be called after each change of the user or of one of the user's roles.
    pub(super) fn derive_rights(&mut self, name: &str) {
        let Some(user) = self.users.get(name) else {
            self.rights.remove_mut(name);
            return;
        };
        let roles = user.roles.iter().filter_map(|name| self.roles.get(name));
        let permissions: Vec<&Permission> = roles.flat_map(|role: &Role| &role.key_permission).collect();
        let keys = |wanted: PermissionType| {
            let allows = |permission: &&&Permission| {
                // Unknown types allow nothing.
                let kind = PermissionType::try_from(permission.perm_type);
                kind.is_ok_and(|kind| kind == wanted || kind == PermissionType::Readwrite)
            };
            KeySet::of(permissions.iter().filter(allows).map(|permission| (&permission.key, &permission.range_end)))
        };
        let rights = UserRights { readable: keys(PermissionType::Read), writable: keys(PermissionType::Write) };
        self.rights.insert_mut(name.to_owned(), rights);
    }

    /// Returns an error unless the user may use all keys of a range.
    fn check_keys(&self, info: &AuthInfo, access: KeyAccess, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        if !self.is_enabled() {
            return Ok(());
        }
        if info.revision == 0 {
            return Err(Error::UserEmpty);
        }
        if info.revision < self.revision && !bug!("old-auth-revision-accepted") {
            return Err(Error::AuthOldRevision);
        }
        let user = self.users.get(&info.username).ok_or(Error::PermissionDenied)?;
        if has_root_role(user) {
            return Ok(());
        }
        let allowed = self.rights.get(&info.username).ok_or(Error::PermissionDenied)?.keys(access);
        let is_misread = bug!("open-range-checked-as-one-key") && range_end == OPEN_END;
        if allowed.covers(key, if is_misread { &[] } else { range_end }) {
            Ok(())
        } else {
            Err(Error::PermissionDenied)
        }
    }

    /// Returns an error unless the user may read all keys of a range.
    pub fn check_range(&self, info: &AuthInfo, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        self.check_keys(info, KeyAccess::Read, key, range_end)
    }

    /// Returns an error unless the user may write this key.
    pub fn check_write(&self, info: &AuthInfo, key: &[u8]) -> Result<(), Error> {
        self.check_keys(info, KeyAccess::Write, key, &[])
    }

    /// Returns an error unless the user has the role `root`.
    pub fn check_admin(&self, info: &AuthInfo) -> Result<(), Error> {
        if !self.is_enabled() {
            return Ok(());
        }
        if info.username.is_empty() {
            return Err(Error::UserEmpty);
        }
        let user = self.users.get(&info.username).ok_or(Error::UserNotFound)?;
        if has_root_role(user) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Returns an error unless the user may make all reads of a read-only transaction. A transaction that writes is
    /// checked when it is applied.
    pub fn check_read_txn(&self, info: &AuthInfo, request: &TxnRequest) -> Result<(), Error> {
        self.check_txn(info, request, &NoLeases)
    }

    /// Checks the comparisons and both branches, however deep they are nested.
    fn check_txn(&self, info: &AuthInfo, request: &TxnRequest, lease_keys: &dyn LeaseKeys) -> Result<(), Error> {
        for compare in &request.compare {
            self.check_range(info, &compare.key, &compare.range_end)?;
        }
        self.check_branch(info, &request.success, lease_keys)?;
        self.check_branch(info, &request.failure, lease_keys)
    }

    fn check_branch(&self, info: &AuthInfo, branch: &[RequestOp], lease_keys: &dyn LeaseKeys) -> Result<(), Error> {
        for op in branch {
            match &op.request {
                Some(Request::RequestRange(range)) => self.check_range(info, &range.key, &range.range_end)?,
                Some(Request::RequestPut(put)) => self.check_put(info, put, lease_keys)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    // Inside a transaction, etcd first checks the right to read the previous values.
                    self.check_previous(info, delete)?;
                    self.check_keys(info, KeyAccess::Write, &delete.key, &delete.range_end)?;
                }
                Some(Request::RequestTxn(_)) if bug!("nested-transactions-unchecked") => {}
                Some(Request::RequestTxn(nested)) => self.check_txn(info, nested, lease_keys)?,
                None => {}
            }
        }
        Ok(())
    }

    fn check_put(&self, info: &AuthInfo, put: &PutRequest, lease_keys: &dyn LeaseKeys) -> Result<(), Error> {
        self.check_write(info, &put.key)?;
        // A user who may not revoke a lease may not attach keys to it either.
        if !bug!("keys-attached-to-any-lease") {
            self.check_revoke(info, LeaseId(put.lease), lease_keys)?;
        }
        let shows_previous = put.prev_kv && !bug!("previous-value-without-the-right-to-read");
        if shows_previous { self.check_range(info, &put.key, &[]) } else { Ok(()) }
    }

    fn check_previous(&self, info: &AuthInfo, delete: &DeleteRangeRequest) -> Result<(), Error> {
        let shows_previous = delete.prev_kv && !bug!("previous-value-without-the-right-to-read");
        if shows_previous { self.check_range(info, &delete.key, &delete.range_end) } else { Ok(()) }
    }

    /// Returns an error unless the user may write all keys that are attached to a lease.
    fn check_revoke(&self, info: &AuthInfo, id: LeaseId, lease_keys: &dyn LeaseKeys) -> Result<(), Error> {
        self.check_attached(info, KeyAccess::Write, lease_keys, id)
    }

    /// Returns an error unless the user has this `access` to all keys that are attached to a lease. The time depends on
    /// the number of the user's permissions, not of the keys: a range that allows one key is skipped as a whole.
    pub(crate) fn check_attached(
        &self,
        info: &AuthInfo,
        access: KeyAccess,
        lease_keys: &dyn LeaseKeys,
        id: LeaseId,
    ) -> Result<(), Error> {
        if self.check_admin(info).is_ok() {
            return Ok(());
        }
        let mut start = Bound::Unbounded;
        while let Some(key) = lease_keys.first(id, start) {
            self.check_keys(info, access, key, &[])?;
            start = match self.rights.get(&info.username).and_then(|rights| rights.keys(access).end_of_range_with(key))
            {
                Some([]) => break,
                Some(end) => Bound::Included(end),
                None => Bound::Excluded(key),
            };
        }
        Ok(())
    }
}

/// Returns an error if the user of an entry may not change what the entry changes. Entries about users and roles are
/// checked in `changes`, and all others need no right.
pub(crate) fn check_entry(auth: &Auth, request: &InternalRaftRequest, lease_keys: &dyn LeaseKeys) -> Result<(), Error> {
    if !auth.is_enabled() {
        return Ok(());
    }
    let info = info_of(request);
    if bug!("rights-checked-only-on-arrival") && info.revision < auth.revision {
        return Ok(());
    }
    if let Some(put) = &request.put {
        auth.check_put(&info, put, lease_keys)
    } else if let Some(delete) = &request.delete_range {
        auth.check_keys(&info, KeyAccess::Write, &delete.key, &delete.range_end)?;
        auth.check_previous(&info, delete)
    } else if let Some(txn) = &request.txn {
        auth.check_txn(&info, txn, lease_keys)
    } else if let Some(revoke) = &request.lease_revoke
        && !bug!("lease-revoked-without-rights-on-its-keys")
    {
        auth.check_revoke(&info, LeaseId(revoke.id), lease_keys)
    } else if let Some(range) = &request.range {
        auth.check_range(&info, &range.key, &range.range_end)
    } else {
        Ok(())
    }
}

/// The user of an entry, and the auth revision at which a member accepted the request.
pub(super) fn info_of(request: &InternalRaftRequest) -> AuthInfo {
    let header = request.header.as_ref();
    header
        .map(|header| AuthInfo { username: header.username.clone(), revision: header.auth_revision })
        .unwrap_or_default()
}

/// True if the user has the role `root`, which allows everything.
fn has_root_role(user: &User) -> bool {
    user.roles.iter().any(|role| role == ROOT)
}

impl Auth {
    /// True if a user exists and has the role `root`.
    pub(super) fn is_root(&self, username: &str) -> bool {
        self.users.get(username).is_some_and(has_root_role)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const LEASE: LeaseId = LeaseId(1);

    /// A lease that counts how often it is asked for a key.
    struct Counted(LeaseTable, Cell<usize>);

    impl LeaseKeys for Counted {
        fn first(&self, id: LeaseId, start: Bound<&[u8]>) -> Option<&[u8]> {
            self.1.update(|count| count + 1);
            self.0.first(id, start)
        }
    }

    proptest! {
        #[test]
        fn the_keys_of_a_lease_are_checked_with_one_look_for_each_permission(
            ranges in vec(("[a-c]{0,2}", "[b-e]{0,2}|\0"), 0..6),
            keys in vec("[a-d]{1,3}", 0..30),
        ) {
            let permission = |(key, end): &(String, String)| Permission {
                perm_type: PermissionType::Write.into(),
                key: key.clone().into(),
                range_end: end.clone().into(),
            };
            let mut auth = Auth { enabled: Some(true), ..Auth::default() };
            let role = Role { key_permission: ranges.iter().map(permission).collect(), ..Role::default() };
            auth.roles.insert_mut("r".to_owned(), role);
            auth.users.insert_mut("u".to_owned(), User { roles: vec!["r".to_owned()], ..User::default() });
            auth.derive_rights("u");
            let info = AuthInfo { username: "u".to_owned(), revision: auth.revision };
            let mut lease = Counted(LeaseTable::default(), Cell::new(0));
            lease.0.grant(LEASE, 60, 0).unwrap();
            keys.iter().for_each(|key| lease.0.moved(key.as_bytes(), LeaseId::NONE, LEASE));
            let key_by_key = lease.0.keys(LEASE).try_for_each(|key| auth.check_write(&info, key));
            prop_assert_eq!(auth.check_revoke(&info, LEASE, &lease), key_by_key);
            prop_assert!(lease.1.get() <= ranges.len() + 1, "{} looks", lease.1.get());
        }
    }
}
