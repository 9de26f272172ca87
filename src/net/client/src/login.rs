//! Logs a connection in with a name and a password, so that each of its requests has the user's token.

use http::{HeaderName, HeaderValue};
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use tonic::Status;

use crate::Connection;

/// The header that contains the token of a client.
pub const TOKEN: HeaderName = HeaderName::from_static("token");

impl Connection {
    /// Logs in. All requests of the returned clone are made in the name of this user.
    ///
    /// The token may become invalid, for example when the password changes. The client must then log in again.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Self, Status> {
        let mut anonymous = self.clone();
        anonymous.token = None;
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let response = AuthClient::with_origin(anonymous, self.origin()).authenticate(request).await?;
        self.clone().with_token(&response.into_inner().token)
    }

    /// Sends `token` with each request.
    pub fn with_token(mut self, token: &str) -> Result<Self, Status> {
        let mut token = HeaderValue::from_str(token).map_err(|_| Status::invalid_argument("the token is no header"))?;
        // This keeps the token out of all debug output.
        token.set_sensitive(true);
        self.token = Some(token);
        Ok(self)
    }
}
