//! The users that simulated clients log in as, and the calls of the Auth service.
//!
//! In a run with authentication, all clients share two users: `root`, and `everyone`, who may read and write all keys.
//! Clients log in only when a member demands it, so they need not know whether authentication is on.

use std::sync::Arc;

use quorate_api::Api;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_sim_oracle::history::access::Caller;
use quorate_sim_oracle::history::auth::{AuthRequest, AuthResponse};
use quorate_sim_world::clock::{self, SimTime};
use quorate_types::Error;
use tonic::Status;

use crate::workloads::calling::connection::Connection;

/// Errors after which a client needs a new token.
const NEEDS_A_TOKEN: [Error; 3] = [Error::InvalidAuthToken, Error::AuthOldRevision, Error::UserEmpty];

/// A user, and the token that its client got last.
#[derive(Clone, Debug)]
pub struct UserLogin {
    /// The name of the user.
    pub user: Arc<str>,
    /// The password.
    pub password: String,
    token: Option<(Arc<str>, SimTime)>,
    /// True if a member has demanded a token and the client has none.
    needs_token: bool,
    /// True if the client logs in by itself before its next call when it needs a token.
    pub is_renewed: bool,
}

impl UserLogin {
    /// A user who has not logged in yet.
    pub fn new(user: &str, password: &str) -> Self {
        let (user, password) = (user.into(), password.to_owned());
        Self { user, password, token: None, needs_token: false, is_renewed: false }
    }

    /// One of the users that all clients share. Its password is its name.
    pub fn shared(user: &str) -> Self {
        Self { is_renewed: true, ..Self::new(user, user) }
    }

    /// The token, if there is one.
    pub fn token(&self) -> Option<Arc<str>> {
        self.token.as_ref().map(|(token, _)| Arc::clone(token))
    }

    /// The caller to record for calls that carry the token. `None` without a token.
    pub fn caller(&self) -> Option<Caller> {
        let (_, since) = self.token.as_ref()?;
        Some(Caller { user: Arc::clone(&self.user), since: *since })
    }

    /// True if the client must log in before its next call.
    pub(crate) fn must_renew(&self) -> bool {
        self.is_renewed && self.needs_token
    }

    /// Notes the error with which a member has refused a call or a watch.
    pub(crate) fn heard(&mut self, message: &str) {
        if NEEDS_A_TOKEN.iter().any(|error| message.ends_with(error.message())) {
            (self.token, self.needs_token) = (None, true);
        }
    }

    /// The request for a token.
    pub fn request(&self) -> AuthRequest {
        let (name, password) = (self.user.to_string(), self.password.clone());
        AuthRequest::Authenticate(pb::AuthenticateRequest { name, password })
    }

    /// Notes the response to [`UserLogin::request`]. While authentication is off, calls need no token. False if the
    /// login failed and the client still needs a token.
    pub fn on_response(&mut self, response: Result<&AuthResponse, &str>) -> bool {
        match response {
            Ok(AuthResponse::Token(token)) => self.token = Some((token.as_str().into(), clock::now())),
            Err(message) if message == Error::AuthNotEnabled.message() => {}
            _ => return false,
        }
        self.needs_token = false;
        true
    }
}

/// Calls the Auth service of the member to which `connection` leads.
pub async fn call(connection: &Connection, request: AuthRequest) -> Result<AuthResponse, Status> {
    let mut auth = AuthClient::with_origin(connection.clone(), connection.origin());
    Ok(match request {
        AuthRequest::Enable => changed(auth.auth_enable(pb::AuthEnableRequest {}).await?),
        AuthRequest::Disable => changed(auth.auth_disable(pb::AuthDisableRequest {}).await?),
        AuthRequest::Status => status(&auth.auth_status(pb::AuthStatusRequest {}).await?.into_inner()),
        AuthRequest::Authenticate(asked) => AuthResponse::Token(auth.authenticate(asked).await?.into_inner().token),
        AuthRequest::UserAdd(asked) => changed(auth.user_add(asked).await?),
        AuthRequest::UserGet(asked) => AuthResponse::Names(auth.user_get(asked).await?.into_inner().roles),
        AuthRequest::UserList => {
            AuthResponse::Names(auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users)
        }
        AuthRequest::UserDelete(asked) => changed(auth.user_delete(asked).await?),
        AuthRequest::ChangePassword(asked) => changed(auth.user_change_password(asked).await?),
        AuthRequest::GrantRole(asked) => changed(auth.user_grant_role(asked).await?),
        AuthRequest::RevokeRole(asked) => changed(auth.user_revoke_role(asked).await?),
        AuthRequest::RoleAdd(asked) => changed(auth.role_add(asked).await?),
        AuthRequest::RoleGet(asked) => AuthResponse::Permissions(auth.role_get(asked).await?.into_inner().perm),
        AuthRequest::RoleList => {
            AuthResponse::Names(auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles)
        }
        AuthRequest::RoleDelete(asked) => changed(auth.role_delete(asked).await?),
        AuthRequest::GrantPermission(asked) => changed(auth.role_grant_permission(asked).await?),
        AuthRequest::RevokePermission(asked) => changed(auth.role_revoke_permission(asked).await?),
    })
}

/// Calls the Auth service of `api` directly.
pub async fn handle(api: Arc<Api>, request: AuthRequest) -> Result<AuthResponse, Status> {
    api.admit_call(false)?;
    Ok(match request {
        AuthRequest::Enable => changed(api.auth_enable(pb::AuthEnableRequest {}).await?),
        AuthRequest::Disable => changed(api.auth_disable(pb::AuthDisableRequest {}).await?),
        AuthRequest::Status => status(&api.auth_status(pb::AuthStatusRequest {}).await?),
        AuthRequest::Authenticate(asked) => AuthResponse::Token(api.authenticate(asked).await?.token),
        AuthRequest::UserAdd(asked) => changed(api.user_add(asked).await?),
        AuthRequest::UserGet(asked) => AuthResponse::Names(api.user_get(asked).await?.roles),
        AuthRequest::UserList => AuthResponse::Names(api.user_list(pb::AuthUserListRequest {}).await?.users),
        AuthRequest::UserDelete(asked) => changed(api.user_delete(asked).await?),
        AuthRequest::ChangePassword(asked) => changed(api.user_change_password(asked).await?),
        AuthRequest::GrantRole(asked) => changed(api.user_grant_role(asked).await?),
        AuthRequest::RevokeRole(asked) => changed(api.user_revoke_role(asked).await?),
        AuthRequest::RoleAdd(asked) => changed(api.role_add(asked).await?),
        AuthRequest::RoleGet(asked) => AuthResponse::Permissions(api.role_get(asked).await?.perm),
        AuthRequest::RoleList => AuthResponse::Names(api.role_list(pb::AuthRoleListRequest {}).await?.roles),
        AuthRequest::RoleDelete(asked) => changed(api.role_delete(asked).await?),
        AuthRequest::GrantPermission(asked) => changed(api.role_grant_permission(asked).await?),
        AuthRequest::RevokePermission(asked) => changed(api.role_revoke_permission(asked).await?),
    })
}

/// Converts the response to a change, which contains only a header.
fn changed<T>(_: T) -> AuthResponse {
    AuthResponse::Changed
}

fn status(response: &pb::AuthStatusResponse) -> AuthResponse {
    AuthResponse::Status { is_enabled: response.enabled, revision: response.auth_revision }
}
