//! Finds out in whose name a call is made, and refuses calls that need a login or the role `root`.
//!
//! Rights on keys are checked elsewhere: those of writes when the entry is applied, and those of reads on the view that
//! is read.
//!
//! `service` and `call` attach the client's certificate and token to a call. Each handler then asks for the check that
//! it needs.

use std::sync::Arc;

use http::header::{AUTHORIZATION, HeaderName};
use http::{HeaderMap, Response, StatusCode};
use quorate_member::Credentials;
use quorate_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use quorate_runtime::bug;
use quorate_runtime::net::ClientCertificate;
use quorate_store::AuthInfo;
use quorate_types::Error;
use tonic::Status;

use crate::body::ApiBody;
use crate::errors::status;
use crate::response;
use crate::state::Api;

/// etcd's clients send their token in this header.
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("token");
/// The gateway's clients may write this before their token.
const BEARER: &str = "Bearer ";

/// The token in the headers of a call.
pub(crate) fn token(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION))?;
    let text = String::from_utf8_lossy(value.as_bytes());
    Some(text.strip_prefix(BEARER).unwrap_or(&text).to_owned())
}

impl Api {
    /// The handlers for a call with these headers. They act with the call's token, if it has one.
    pub(crate) fn for_call(self: Arc<Self>, headers: &HeaderMap) -> Arc<Self> {
        match token(headers) {
            Some(token) => self.with_credentials(Credentials { token: Some(token), ..self.credentials.clone() }),
            None => self,
        }
    }

    /// The handlers for gRPC calls of the client with this certificate.
    pub(crate) fn for_certificate(self: Arc<Self>, certificate: &ClientCertificate) -> Arc<Self> {
        let name = if self.has_certificate_users { certificate.common_name() } else { None };
        match name {
            Some(name) => self.with_credentials(Credentials { common_name: Some(name), token: None }),
            None => self,
        }
    }

    /// Refuses a request to the JSON gateway whose client has a certificate with a name. As in etcd, the gateway does
    /// not accept the name as a login, and the refusal tells the client so.
    pub(crate) fn refuse_certificate(&self, certificate: &ClientCertificate) -> Option<Response<ApiBody>> {
        const TEXT: &str =
            "CommonName of client sending a request against gateway will be ignored and not used as expected";
        let is_checked = self.has_certificate_users && self.has_gateway && self.member.auth().is_enabled();
        let is_named = is_checked && certificate.common_name().is_some_and(|name| !name.is_empty());
        is_named.then(|| response::error(StatusCode::BAD_REQUEST, TEXT))
    }

    /// The user in whose name the call is made. The name is empty if authentication is off, or if the client has not
    /// logged in.
    pub(crate) async fn caller(&self) -> Result<AuthInfo, Status> {
        let info = self.member.auth_info(&self.credentials).await.map_err(status)?;
        Ok(info.unwrap_or_default())
    }

    /// Refuses the call if authentication is on and the client has not logged in.
    pub(crate) async fn require_login(&self) -> Result<(), Status> {
        if !self.member.auth().is_enabled() || bug!("calls-without-a-login") {
            return Ok(());
        }
        match self.member.auth_info(&self.credentials).await.map_err(status)? {
            Some(_) => Ok(()),
            None => Err(status(Error::UserEmpty)),
        }
    }

    /// Refuses the call unless the caller has the role `root`, or clients need not log in.
    pub(crate) async fn require_admin(&self) -> Result<(), Status> {
        if !self.member.auth().is_enabled() {
            return Ok(());
        }
        let caller = self.caller().await?;
        if bug!("administration-by-any-user") && !caller.username.is_empty() {
            return Ok(());
        }
        self.member.auth().check_admin(&caller).map_err(status)
    }

    /// Writes the caller into a proposal. Members check the caller's rights when they apply it.
    pub(crate) async fn sign(&self, request: &mut InternalRaftRequest) -> Result<(), Status> {
        if self.member.auth().is_enabled() {
            let AuthInfo { username, revision } = self.caller().await?;
            request.header = Some(RequestHeader { id: 0, username, auth_revision: revision });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn etcds_own_header_comes_first() {
        let headers = |pairs: &[(&'static str, &'static str)]| -> HeaderMap {
            let header = |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
            pairs.iter().map(header).collect()
        };
        assert_eq!(token(&headers(&[("authorization", "a"), ("token", "b")])).as_deref(), Some("b"));
        assert_eq!(token(&headers(&[("authorization", "Bearer a")])).as_deref(), Some("a"));
        assert_eq!(token(&headers(&[("authorization", "bearer a")])).as_deref(), Some("bearer a"));
        assert_eq!(token(&headers(&[("other", "a")])), None);
    }
}
