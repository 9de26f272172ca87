//! Recorded calls of the Auth service, for the checker `rights`.

use prost::Message;
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb as pb;
use quorate_types::Error;

use super::{Operation, RecordedHistory, Service};

/// A request to the Auth service.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthRequest {
    /// AuthEnable.
    Enable,
    /// AuthDisable.
    Disable,
    /// AuthStatus.
    Status,
    /// Authenticate.
    Authenticate(pb::AuthenticateRequest),
    /// UserAdd.
    UserAdd(pb::AuthUserAddRequest),
    /// UserGet.
    UserGet(pb::AuthUserGetRequest),
    /// UserList.
    UserList,
    /// UserDelete.
    UserDelete(pb::AuthUserDeleteRequest),
    /// UserChangePassword.
    ChangePassword(pb::AuthUserChangePasswordRequest),
    /// UserGrantRole.
    GrantRole(pb::AuthUserGrantRoleRequest),
    /// UserRevokeRole.
    RevokeRole(pb::AuthUserRevokeRoleRequest),
    /// RoleAdd.
    RoleAdd(pb::AuthRoleAddRequest),
    /// RoleGet.
    RoleGet(pb::AuthRoleGetRequest),
    /// RoleList.
    RoleList,
    /// RoleDelete.
    RoleDelete(pb::AuthRoleDeleteRequest),
    /// RoleGrantPermission.
    GrantPermission(pb::AuthRoleGrantPermissionRequest),
    /// RoleRevokePermission.
    RevokePermission(pb::AuthRoleRevokePermissionRequest),
}

/// A response of the Auth service, without its header.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthResponse {
    /// The change was made.
    Changed,
    /// The response to an AuthStatus.
    Status {
        /// Authentication is on.
        is_enabled: bool,
        /// The number of changes of users, roles and permissions so far.
        revision: u64,
    },
    /// The token of an Authenticate.
    Token(String),
    /// All users, all roles, or the roles of a user.
    Names(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// A call of the Auth service with its outcome.
pub type AuthCall = Operation<AuthRequest, AuthResponse>;

impl Service for AuthRequest {
    type Response = AuthResponse;
    const NUMBER: u64 = 8;
    const REFUSALS: &'static [Error] = REFUSALS;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<AuthCall> {
        &mut recorded.auth
    }

    fn encoded(response: &AuthResponse) -> Vec<u8> {
        match response {
            AuthResponse::Changed => Vec::new(),
            AuthResponse::Status { is_enabled, revision } => {
                [&[u8::from(*is_enabled)][..], &revision.to_le_bytes()].concat()
            }
            AuthResponse::Token(token) => token.clone().into_bytes(),
            AuthResponse::Names(names) => names.join("\n").into_bytes(),
            AuthResponse::Permissions(permissions) => permissions.iter().flat_map(Message::encode_to_vec).collect(),
        }
    }
}

/// Errors that promise that the call has changed nothing.
const REFUSALS: &[Error] = &[
    Error::RootUserNotExist,
    Error::RootRoleNotExist,
    Error::UserAlreadyExist,
    Error::UserNotFound,
    Error::RoleAlreadyExist,
    Error::RoleNotFound,
    Error::RoleEmpty,
    Error::AuthFailed,
    Error::PermissionNotGiven,
    Error::RoleNotGranted,
    Error::PermissionNotGranted,
    Error::AuthNotEnabled,
    Error::InvalidAuthMgmt,
    Error::PermissionDenied,
    Error::InvalidAuthToken,
    Error::AuthOldRevision,
    Error::UserEmpty,
];
