//! The Auth service: logins, users, roles and permissions.
//!
//! All requests go through the log, also those that only read. So the store enforces the rules (`quorate_store`,
//! `auth`). This file only hashes passwords, so that no plain password gets into the log.

use std::sync::Arc;

use quorate_http_server::grpc::status;
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse,
    AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest,
    AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, InternalRaftRequest, ResponseHeader,
};
use quorate_runtime::bug;
use quorate_store::{AuthOutcome, Response};
use tonic::Status;

use crate::services::Handled;
use crate::services::proposal::mismatch;
use crate::state::Api;

/// A response about users and roles, made from its header and the store's response. `None` if the response belongs to
/// another kind of request.
trait AuthResponse: Sized {
    fn of(header: Option<ResponseHeader>, response: AuthOutcome) -> Option<Self>;
}

macro_rules! changes {
    ($($response:ident)*) => {$(
        impl AuthResponse for $response {
            fn of(header: Option<ResponseHeader>, response: AuthOutcome) -> Option<Self> {
                matches!(response, AuthOutcome::Done).then_some(Self { header })
            }
        }
    )*};
}

changes! {
    AuthEnableResponse AuthDisableResponse AuthUserAddResponse AuthUserDeleteResponse AuthUserChangePasswordResponse
    AuthUserGrantRoleResponse AuthUserRevokeRoleResponse AuthRoleAddResponse AuthRoleDeleteResponse
    AuthRoleGrantPermissionResponse AuthRoleRevokePermissionResponse
}

impl AuthResponse for AuthStatusResponse {
    fn of(header: Option<ResponseHeader>, response: AuthOutcome) -> Option<Self> {
        let AuthOutcome::Status { is_enabled, revision } = response else { return None };
        Some(Self { header, enabled: is_enabled, auth_revision: revision })
    }
}

impl AuthResponse for AuthUserGetResponse {
    fn of(header: Option<ResponseHeader>, response: AuthOutcome) -> Option<Self> {
        let AuthOutcome::Names(roles) = response else { return None };
        Some(Self { header, roles })
    }
}

impl AuthResponse for AuthUserListResponse {
    fn of(header: Option<ResponseHeader>, response: AuthOutcome) -> Option<Self> {
        let AuthOutcome::Names(users) = response else { return None };
        Some(Self { header, users })
    }
}

impl AuthResponse for AuthRoleListResponse {
    fn of(header: Option<ResponseHeader>, response: AuthOutcome) -> Option<Self> {
        let AuthOutcome::Names(roles) = response else { return None };
        Some(Self { header, roles })
    }
}

impl AuthResponse for AuthRoleGetResponse {
    fn of(header: Option<ResponseHeader>, response: AuthOutcome) -> Option<Self> {
        let AuthOutcome::Permissions(perm) = response else { return None };
        Some(Self { header, perm })
    }
}

/// Defines handlers that propose their request unchanged.
macro_rules! handlers {
    ($($(#[$doc:meta])* $name:ident $request:ident $field:ident $response:ident;)*) => {
        impl Api {$(
            $(#[$doc])*
            pub fn $name(self: Arc<Self>, request: $request) -> Handled<$response> {
                Box::pin(async move { self.auth(InternalRaftRequest { $field: Some(request), ..Default::default() }).await })
            }
        )*}
    };
}

handlers! {
    /// Auth.AuthEnable.
    auth_enable AuthEnableRequest auth_enable AuthEnableResponse;
    /// Auth.AuthDisable.
    auth_disable AuthDisableRequest auth_disable AuthDisableResponse;
    /// Auth.AuthStatus.
    auth_status AuthStatusRequest auth_status AuthStatusResponse;
    /// Auth.UserGet.
    user_get AuthUserGetRequest auth_user_get AuthUserGetResponse;
    /// Auth.UserList.
    user_list AuthUserListRequest auth_user_list AuthUserListResponse;
    /// Auth.UserDelete.
    user_delete AuthUserDeleteRequest auth_user_delete AuthUserDeleteResponse;
    /// Auth.UserGrantRole.
    user_grant_role AuthUserGrantRoleRequest auth_user_grant_role AuthUserGrantRoleResponse;
    /// Auth.UserRevokeRole.
    user_revoke_role AuthUserRevokeRoleRequest auth_user_revoke_role AuthUserRevokeRoleResponse;
    /// Auth.RoleAdd.
    role_add AuthRoleAddRequest auth_role_add AuthRoleAddResponse;
    /// Auth.RoleGet.
    role_get AuthRoleGetRequest auth_role_get AuthRoleGetResponse;
    /// Auth.RoleList.
    role_list AuthRoleListRequest auth_role_list AuthRoleListResponse;
    /// Auth.RoleDelete.
    role_delete AuthRoleDeleteRequest auth_role_delete AuthRoleDeleteResponse;
    /// Auth.RoleGrantPermission.
    role_grant_permission AuthRoleGrantPermissionRequest auth_role_grant_permission AuthRoleGrantPermissionResponse;
    /// Auth.RoleRevokePermission.
    role_revoke_permission AuthRoleRevokePermissionRequest auth_role_revoke_permission AuthRoleRevokePermissionResponse;
}

impl Api {
    /// Auth.Authenticate. Needs no login.
    pub fn authenticate(self: Arc<Self>, request: AuthenticateRequest) -> Handled<AuthenticateResponse> {
        Box::pin(async move {
            let token = self.member.log_in(request.name, request.password).await.map_err(status)?;
            let mut response = AuthenticateResponse { header: None, token };
            self.fill(&mut response.header);
            Ok(response)
        })
    }

    /// Auth.UserAdd. The password itself never gets into the log.
    pub fn user_add(self: Arc<Self>, mut request: AuthUserAddRequest) -> Handled<AuthUserAddResponse> {
        Box::pin(async move {
            if !request.options.is_some_and(|options| options.no_password) {
                let password = match bug!("passwords-in-proposals") {
                    true => request.password.clone(),
                    false => std::mem::take(&mut request.password),
                };
                request.hashed_password = self.member.hash_password(password).await.map_err(status)?;
            }
            self.auth(InternalRaftRequest { auth_user_add: Some(request), ..Default::default() }).await
        })
    }

    /// Auth.UserChangePassword. As in etcd, a client may also send the hash instead of the password.
    pub fn user_change_password(
        self: Arc<Self>,
        mut request: AuthUserChangePasswordRequest,
    ) -> Handled<AuthUserChangePasswordResponse> {
        Box::pin(async move {
            if !request.password.is_empty() {
                let password = std::mem::take(&mut request.password);
                request.hashed_password = self.member.hash_password(password).await.map_err(status)?;
            }
            self.auth(InternalRaftRequest { auth_user_change_password: Some(request), ..Default::default() }).await
        })
    }

    async fn auth<R: AuthResponse>(&self, mut request: InternalRaftRequest) -> Result<R, Status> {
        self.sign(&mut request).await?;
        // Applying these entries checks only the user's roles, and this member may not know yet that the token is void.
        if self.credentials.token.is_some() && self.member.auth().is_enabled() {
            self.member.linearize().await.map_err(status)?;
            self.sign(&mut request).await?;
        }
        let response = self.propose_in_span(Box::new(request)).await?;
        let Response::Auth { revision, response } = response else {
            return Err(mismatch("request about users and roles", &response));
        };
        let mut header = Some(ResponseHeader { revision: revision.0, ..Default::default() });
        self.fill(&mut header);
        R::of(header, response.clone())
            .ok_or_else(|| mismatch("request about users and roles", &Response::Auth { revision, response }))
    }
}
