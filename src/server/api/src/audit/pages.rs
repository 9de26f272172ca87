//! Describes requests of the v2 API, and for the pages of root, for the audit log. A query or a body is never shown, because
//! it may have a value or a password.

use std::sync::Arc;

use http::request::Parts;
use http::{Method, Response, StatusCode};
use quorate_member::Credentials;
use quorate_member::audit::AuditLine;
use quorate_runtime::net::ClientCertificate;

use crate::calls::login::basic;
use crate::state::{Api, ClientAddress};

/// A request that is recorded when this is dropped. Unless it is told otherwise, the client has left.
pub struct AuditedPage {
    /// The request must be served by these handlers, which learn its user.
    pub api: Arc<Api>,
    remote: ClientAddress,
    method: Method,
    path: String,
    /// The name with which the client tries to log in.
    claimed: Option<String>,
    /// The status, and the index of the v2 keys.
    response: Option<(StatusCode, i64)>,
}

impl AuditedPage {
    /// `path` is decoded.
    pub fn begin(
        api: &Api,
        remote: &ClientAddress,
        certificate: &ClientCertificate,
        parts: &Parts,
        path: &str,
    ) -> Self {
        Self {
            api: api.with_credentials(Credentials { common_name: api.name_in(certificate), token: None }),
            remote: remote.clone(),
            method: parts.method.clone(),
            path: path.to_owned(),
            claimed: basic(&parts.headers).map(|(name, _)| name),
            response: None,
        }
    }

    /// Records the request.
    pub fn end<B>(mut self, response: &Response<B>) {
        let index = response.headers().get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok());
        self.response = Some((response.status(), index.unwrap_or(0)));
    }
}

impl Drop for AuditedPage {
    fn drop(&mut self) {
        let Some(log) = self.api.audit_log() else { return };
        let (status, key) = (self.response.map(|(status, _)| status), self.path.strip_prefix("/v2/keys"));
        let is_unauthorized = status == Some(StatusCode::UNAUTHORIZED);
        let is_wanted = match key.map(|key| key.trim_end_matches('/')) {
            _ if ![Method::GET, Method::HEAD].contains(&self.method) => true,
            _ if status.is_some_and(|status| status >= StatusCode::BAD_REQUEST && status != StatusCode::NOT_FOUND) => {
                true
            }
            // The key may be a directory.
            Some(key) => {
                log.covers(key.as_bytes(), b"")
                    || log.covers(&[key, "/"].concat().into_bytes(), [key, "0"].concat().as_bytes())
            }
            None => !self.path.starts_with("/v2/") || self.path.starts_with("/v2/auth/"),
        };
        if !is_wanted {
            return;
        }
        let caller = self.api.audit_line(&self.remote, None);
        let claimed = self.claimed.as_ref().filter(|_| is_unauthorized && caller.user.is_empty());
        let failure = match status {
            None => Some("Canceled"),
            Some(status) => (!status.is_success()).then(|| status.canonical_reason().unwrap_or("Unknown")),
        };
        let line = AuditLine {
            tried_user: claimed.map_or(&[], String::as_bytes),
            operation: &format!("{} {}", if key.is_some() { "v2" } else { "HTTP" }, self.method),
            key: key.unwrap_or_default().as_bytes(),
            request: if key.is_some() { "" } else { &self.path },
            revision: self.response.map_or(0, |(_, index)| index),
            failure,
            ..caller
        };
        log.record(self.api.rt.wall_now(), &line);
    }
}
