//! Finds out in whose name a call is made, and refuses calls that need a login or the role `root`.
//!
//! Rights on keys are checked elsewhere: those of writes when the entry is applied, and those of reads on the view that
//! is read.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, HeaderName};
use http::{HeaderMap, Response, StatusCode};
use quorate_http_server::grpc::status;
use quorate_http_server::pages::response;
use quorate_member::Credentials;
use quorate_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use quorate_runtime::bug;
use quorate_runtime::net::ClientCertificate;
use quorate_store::{Auth, AuthInfo};
use quorate_types::Error;
use tonic::Status;

use crate::body::ApiBody;
use crate::state::Api;
use crate::top::tally::UserText;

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

/// The name and the password in the headers (HTTP Basic).
pub(crate) fn basic(headers: &HeaderMap) -> Option<(String, String)> {
    let given = headers.get(AUTHORIZATION)?.as_bytes();
    let (scheme, encoded) = given.split_at_checked("Basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

impl Api {
    /// The handlers for a call with these headers. They act with the call's token, if it has one.
    pub(crate) fn for_call(self: Arc<Self>, headers: &HeaderMap) -> Arc<Self> {
        match token(headers) {
            Some(token) => self.with_credentials(Credentials { token: Some(token), ..self.credentials.clone() }),
            None => self,
        }
    }

    /// The name in a client's certificate, if certificates count as logins.
    pub(crate) fn name_in(&self, certificate: &ClientCertificate) -> Option<String> {
        if self.has_certificate_users { certificate.common_name() } else { None }
    }

    /// The handlers for gRPC calls of the client with this certificate.
    pub(crate) fn for_certificate(self: Arc<Self>, certificate: &ClientCertificate) -> Arc<Self> {
        match self.name_in(certificate) {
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

    /// Checks the caller's credentials, and remembers its name. `None` if authentication is off, or if the client has
    /// not logged in.
    pub(crate) async fn identify(&self) -> Result<Option<AuthInfo>, Error> {
        let info = self.member.auth_info(&self.credentials).await?;
        if let Some(info) = &info {
            self.user.get_or_init(|| UserText::cut(info.username.as_bytes()));
            self.note_user(&info.username);
        }
        Ok(info)
    }

    /// The user in whose name the call is made. The name is empty if authentication is off, or if the client has not
    /// logged in.
    pub(crate) async fn caller(&self) -> Result<AuthInfo, Status> {
        let info = self.identify().await.map_err(status)?;
        Ok(info.unwrap_or_default())
    }

    /// Refuses the call if authentication is on and the client has not logged in.
    pub(crate) async fn require_login(&self) -> Result<(), Status> {
        if !self.member.auth().is_enabled() || bug!("calls-without-a-login") {
            return Ok(());
        }
        match self.identify().await.map_err(status)? {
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

    /// The name of the client of a plain HTTP request, if that client has the role `root`. The name is empty if clients
    /// need not log in. The client identifies itself by a token, by name and password, or by the `common_name` of its
    /// certificate.
    pub(crate) async fn root_of_page(&self, headers: &HeaderMap, common_name: Option<String>) -> Option<String> {
        if !self.member.auth().is_enabled() {
            return Some(String::new());
        }
        let caller = match basic(headers).filter(|_| !headers.contains_key(TOKEN)) {
            Some((name, password)) => self.member.check_password(&name, password).await.ok()?,
            None => self.member.auth_info(&Credentials { token: token(headers), common_name }).await.ok()??,
        };
        self.note_user(&caller.username);
        self.member.auth().check_admin(&caller).ok().map(|()| caller.username)
    }

    /// The user of a stream that was opened as `username`. That is empty while authentication is off, but a certificate
    /// names its user for later.
    pub(crate) fn user_of_stream<'a>(&'a self, username: &'a str) -> &'a str {
        match &self.credentials {
            Credentials { token: None, common_name: Some(name) } if username.is_empty() => name,
            _ => username,
        }
    }

    /// The user of an open stream, with the rights of `auth`. A stream outlives its token, so only the name counts.
    fn still_logged_in(&self, auth: &Auth, username: &str) -> Result<AuthInfo, Status> {
        let username = self.user_of_stream(username);
        // The stream began before authentication was switched on. After this error a client logs in and tries again.
        if auth.is_enabled() && username.is_empty() {
            return Err(status(Error::UserEmpty));
        }
        Ok(AuthInfo { username: username.to_owned(), revision: auth.revision() })
    }

    /// Ends a stream unless its user may still read a range.
    pub(crate) fn require_still_reads(&self, username: &str, key: &[u8], range_end: &[u8]) -> Result<(), Status> {
        let auth = self.member.auth();
        auth.check_range(&self.still_logged_in(&auth, username)?, key, range_end).map_err(status)
    }

    /// Ends a stream unless its user still has the role `root`.
    pub(crate) fn require_still_admin(&self, username: &str) -> Result<(), Status> {
        let auth = self.member.auth();
        auth.check_admin(&self.still_logged_in(&auth, username)?).map_err(|_| status(Error::PermissionDenied))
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
    fn name_and_password_are_read_from_the_header() {
        let basic =
            |value: &'static str| basic(&HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]));
        let pair = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(basic("Basic cm9vdDphOmI="), pair("root", "a:b"));
        assert_eq!(basic("basic Og=="), pair("", ""));
        for wrong in ["", "Basic", "Basic !!", "Basic cm9vdA==", "Bearer cm9vdDphOmI="] {
            assert_eq!(basic(wrong), None, "{wrong}");
        }
    }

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
