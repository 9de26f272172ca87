//! Records in the audit log what a member does without a client's call.

use std::fmt;

use quorate_runtime::Rt;

use super::MemberConfig;
use crate::audit::AuditLine;

impl MemberConfig {
    /// Records an `operation` that no client has called.
    pub fn audit_own(&self, rt: &Rt, operation: &str, request: fmt::Arguments<'_>) {
        self.audit_outcome(rt, operation, request, None::<(&str, &str)>);
    }

    /// Like [`audit_own`](Self::audit_own), for an operation that may have ended with a failure's name and text.
    pub fn audit_outcome(
        &self,
        rt: &Rt,
        operation: &str,
        request: fmt::Arguments<'_>,
        failed: Option<(&str, impl fmt::Display)>,
    ) {
        let Some(log) = &self.audit else { return };
        let (failure, error) = failed.map(|(failure, error)| (failure, error.to_string())).unzip();
        let (request, error) = (&request.to_string(), &error.unwrap_or_default());
        log.record(rt.wall_now(), &AuditLine { operation, request, failure, error, ..AuditLine::default() });
    }
}
