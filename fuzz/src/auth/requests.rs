//! Generates requests about users, roles, keys and leases from a fuzz input, for the target `auth`. `auth-snapshot`
//! uses the requests that create the first users.

use bytes::Bytes;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::*;

use super::model::{LETTERS, Model};
use crate::input::FuzzInput;

/// The names of users and of roles.
const NAMES: [&str; 8] = ["root", "a", "b", "a", "b", "a", "b", ""];

/// A placeholder for a password hash, in base64.
const HASH: &str = "eA==";

/// Nested transactions have at most this depth.
const DEPTH_MAX: u8 = 3;

fn add_user(name: &str, no_password: bool) -> AuthUserAddRequest {
    let (name, hashed_password) = (name.to_owned(), HASH.to_owned());
    AuthUserAddRequest { name, hashed_password, options: Some(UserAddOptions { no_password }), password: String::new() }
}

/// The requests that make users and roles, and switch authentication on.
pub fn auth_setup() -> Vec<InternalRaftRequest> {
    let mut all = Vec::new();
    for name in ["root", "a", "b"] {
        all.push(InternalRaftRequest { auth_user_add: Some(add_user(name, false)), ..Default::default() });
        let (add, grant) = (name.to_owned(), AuthUserGrantRoleRequest { user: name.to_owned(), role: name.to_owned() });
        all.push(InternalRaftRequest { auth_role_add: Some(AuthRoleAddRequest { name: add }), ..Default::default() });
        all.push(InternalRaftRequest { auth_user_grant_role: Some(grant), ..Default::default() });
    }
    all.push(InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..Default::default() });
    all
}

/// Generates a random request from a random user.
pub fn draw(source: &mut FuzzInput<'_>, model: &Model) -> InternalRaftRequest {
    let username = match source.byte() {
        0..100 => "root",
        100..240 => ["a", "b"][usize::from(source.byte() % 2)],
        240..250 => "",
        _ => "stranger",
    };
    let auth_revision = match source.byte() {
        0..240 => model.revision(),
        240..250 => model.revision() - 1,
        _ => 0,
    };
    let mut request = InternalRaftRequest {
        header: Some(RequestHeader { id: 0, username: username.to_owned(), auth_revision }),
        ..Default::default()
    };
    let mut name = || NAMES[usize::from(source.byte()) % NAMES.len()].to_owned();
    let (user, role) = (name(), name());
    match source.byte() % 32 {
        0 => request.auth_enable = Some(AuthEnableRequest {}),
        1 if source.byte() < 60 => request.auth_disable = Some(AuthDisableRequest {}),
        2 => request.auth_user_add = Some(add_user(&user, source.byte() < 30)),
        3 => request.auth_user_delete = Some(AuthUserDeleteRequest { name: user }),
        4 => request.auth_role_add = Some(AuthRoleAddRequest { name: role }),
        5 => request.auth_role_delete = Some(AuthRoleDeleteRequest { role }),
        6..8 => request.auth_user_grant_role = Some(AuthUserGrantRoleRequest { user, role }),
        8 => request.auth_user_revoke_role = Some(AuthUserRevokeRoleRequest { name: user, role }),
        9..14 => {
            let (key, range_end) = range(source);
            // Some of these ranges end before they begin.
            let key = if source.byte() < 20 { letter(source) } else { key };
            let perm = Permission { perm_type: i32::from(source.byte() % 3), key, range_end };
            let perm = (source.byte() > 5).then_some(perm);
            request.auth_role_grant_permission = Some(AuthRoleGrantPermissionRequest { name: role, perm });
        }
        14 => {
            let (key, range_end) = range(source);
            request.auth_role_revoke_permission = Some(AuthRoleRevokePermissionRequest { role, key, range_end });
        }
        15 => {
            let hashed_password = HASH.to_owned();
            let change = AuthUserChangePasswordRequest { name: user, hashed_password, ..Default::default() };
            request.auth_user_change_password = Some(change);
        }
        16..18 => {
            let simple_token = format!("token{}", source.number());
            let login = InternalAuthenticateRequest { name: user, simple_token, ..Default::default() };
            request.authenticate = Some(login);
        }
        18 => request.auth_user_get = Some(AuthUserGetRequest { name: user }),
        19 => request.auth_role_get = Some(AuthRoleGetRequest { role }),
        20 => request.lease_grant = Some(LeaseGrantRequest { id: lease(source), ttl: 60 }),
        21 => request.lease_revoke = Some(LeaseRevokeRequest { id: lease(source) }),
        _ => match op(source, 0) {
            Request::RequestRange(range) => request.range = Some(range),
            Request::RequestPut(put) => request.put = Some(put),
            Request::RequestDeleteRange(delete) => request.delete_range = Some(delete),
            Request::RequestTxn(txn) => request.txn = Some(txn),
        },
    }
    request
}

fn letter(source: &mut FuzzInput<'_>) -> Bytes {
    vec![LETTERS[usize::from(source.byte()) % LETTERS.len()]].into()
}

/// A range that begins before it ends.
fn range(source: &mut FuzzInput<'_>) -> (Bytes, Bytes) {
    let (one, other) = (letter(source), letter(source));
    match source.byte() % 3 {
        0 => (one, Bytes::new()),
        1 if one != other => (one.clone().min(other.clone()), one.max(other)),
        _ => (one, Bytes::from_static(&[0])),
    }
}

/// One of three leases, or none.
fn lease(source: &mut FuzzInput<'_>) -> i64 {
    i64::from(source.byte() % 4)
}

fn op(source: &mut FuzzInput<'_>, depth: u8) -> Request {
    let (key, range_end) = range(source);
    let prev_kv = source.byte() < 80;
    match source.byte() % 8 {
        0..2 => Request::RequestRange(RangeRequest { key, range_end, ..Default::default() }),
        2..5 => {
            let lease = if source.byte() < 60 { lease(source) } else { 0 };
            Request::RequestPut(PutRequest { key, lease, prev_kv, ..Default::default() })
        }
        5 => Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv }),
        _ if depth == DEPTH_MAX => Request::RequestRange(RangeRequest { key, ..Default::default() }),
        _ => {
            let compare = Compare { key, range_end, ..Default::default() };
            let mut branch = || {
                let count = source.byte() % 3;
                (0..count).map(|_| RequestOp { request: Some(op(source, depth + 1)) }).collect()
            };
            let (success, failure) = (branch(), branch());
            let compare = if source.byte() < 100 { vec![compare] } else { Vec::new() };
            Request::RequestTxn(TxnRequest { compare, success, failure })
        }
    }
}
