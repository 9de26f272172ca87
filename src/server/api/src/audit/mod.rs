//! Chooses the calls for the audit log, and describes them: `grpc` those of gRPC and its JSON gateway, `pages` those of the v2
//! API and of plain HTTP. Without an audit log none of this runs.
//!
//! A call is recorded when it ends, before its client has the response. One that is given up is recorded too, because it
//! may still take effect.

pub(crate) mod grpc;
pub(crate) mod pages;

use futures_util::FutureExt as _;
use quorate_member::audit::{AuditLine, AuditLog};
use tonic::{Code, Status};

use crate::calls::call_counters::CODE_NAMES;
use crate::state::{Api, ClientAddress};

impl Api {
    pub(crate) fn audit_log(&self) -> Option<&AuditLog> {
        self.member.config().audit.as_ref()
    }

    /// Notes that the caller has proved to be `name`. With an audit log, each such caller has an [`Api`] of its own.
    pub(crate) fn note_user(&self, name: &str) {
        if self.audit_log().is_some() {
            self.audited_user.get_or_init(|| name.to_owned());
        }
    }

    /// A line about the caller of a gRPC method, which has ended with `failure`.
    fn audit_line<'a>(&'a self, remote: &'a ClientAddress, failure: Option<&'a Status>) -> AuditLine<'a> {
        // A call may be refused before its token is looked at.
        let is_unchecked = self.credentials.token.is_some() && self.audited_user.get().is_none();
        if is_unchecked && failure.is_none_or(|status| status.code() != Code::Unauthenticated) {
            _ = self.identify().now_or_never();
        }
        let user = self.audited_user.get().or(self.credentials.common_name.as_ref());
        AuditLine {
            user: user.map_or(&[], String::as_bytes),
            address: remote.as_deref(),
            failure: failure.map(|status| CODE_NAMES[status.code() as usize]),
            error: failure.map_or("", Status::message),
            ..AuditLine::default()
        }
    }
}
