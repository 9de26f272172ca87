//! How long requests take, by their operation: histograms under etcd's names, and a log line for each request that
//! takes too long. `proposer` reports writes, the apply loop reports entries, and the API reports reads.
//!
//! As in etcd, a series exists once it has a first observation. Its handle is kept, so that no request has to look it
//! up.
//!
//! Source: etcd `server/etcdserver/txn/util.go` (`WarnOfExpensiveRequest`).

use std::sync::OnceLock;
use std::time::Duration;

use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, Registry};
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_types::GoDuration;

use super::registry::register;

/// The kind of a request, as metrics and log lines name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A range.
    Range,
    /// A transaction that writes nothing.
    ReadonlyTxn,
    /// A put.
    Put,
    /// A delete.
    DeleteRange,
    /// A transaction.
    Txn,
    /// A compaction.
    Compaction,
    /// A lease is granted.
    LeaseGrant,
    /// A lease is revoked.
    LeaseRevoke,
    /// The log notes the time that leases have left.
    LeaseCheckpoint,
    /// An alarm is raised or taken back.
    Alarm,
    /// The cluster's version changes.
    ClusterVersionSet,
    /// A member publishes its name and client URLs.
    ClusterMemberAttrSet,
    /// A downgrade is enabled or cancelled.
    DowngradeInfoSet,
    /// Authentication is enabled.
    AuthEnable,
    /// Authentication is disabled.
    AuthDisable,
    /// A client asks whether authentication is enabled.
    AuthStatus,
    /// A client logs in.
    Authenticate,
    /// A user is added.
    AuthUserAdd,
    /// A user is deleted.
    AuthUserDelete,
    /// A user gets another password.
    AuthUserChangePassword,
    /// A user gets a role.
    AuthUserGrantRole,
    /// A client asks for the roles of a user.
    AuthUserGet,
    /// A user loses a role.
    AuthUserRevokeRole,
    /// A role is added.
    AuthRoleAdd,
    /// A role gets a permission.
    AuthRoleGrantPermission,
    /// A client asks for the permissions of a role.
    AuthRoleGet,
    /// A role loses a permission.
    AuthRoleRevokePermission,
    /// A role is deleted.
    AuthRoleDelete,
    /// A client asks for all users.
    AuthUserList,
    /// A client asks for all roles.
    AuthRoleList,
    /// The revision is raised after a restore or a forced start.
    RaiseRevision,
    /// A request of any other kind.
    Unknown,
}

impl Operation {
    const COUNT: usize = Self::Unknown as usize + 1;

    /// The operation of a request in the log.
    pub fn of(request: &InternalRaftRequest) -> Self {
        let InternalRaftRequest {
            range,
            put,
            delete_range,
            txn,
            compaction,
            lease_grant,
            lease_revoke,
            lease_checkpoint,
            alarm,
            cluster_version_set,
            cluster_member_attr_set,
            downgrade_info_set,
            auth_enable,
            auth_disable,
            auth_status,
            authenticate,
            auth_user_add,
            auth_user_delete,
            auth_user_change_password,
            auth_user_grant_role,
            auth_user_get,
            auth_user_revoke_role,
            auth_role_add,
            auth_role_grant_permission,
            auth_role_get,
            auth_role_revoke_permission,
            auth_role_delete,
            auth_user_list,
            auth_role_list,
            raise_revision,
            ..
        } = request;
        let kinds = [
            (put.is_some(), Self::Put),
            (txn.is_some(), Self::Txn),
            (range.is_some(), Self::Range),
            (delete_range.is_some(), Self::DeleteRange),
            (compaction.is_some(), Self::Compaction),
            (lease_grant.is_some(), Self::LeaseGrant),
            (lease_revoke.is_some(), Self::LeaseRevoke),
            (lease_checkpoint.is_some(), Self::LeaseCheckpoint),
            (alarm.is_some(), Self::Alarm),
            (cluster_version_set.is_some(), Self::ClusterVersionSet),
            (cluster_member_attr_set.is_some(), Self::ClusterMemberAttrSet),
            (downgrade_info_set.is_some(), Self::DowngradeInfoSet),
            (auth_enable.is_some(), Self::AuthEnable),
            (auth_disable.is_some(), Self::AuthDisable),
            (auth_status.is_some(), Self::AuthStatus),
            (authenticate.is_some(), Self::Authenticate),
            (auth_user_add.is_some(), Self::AuthUserAdd),
            (auth_user_delete.is_some(), Self::AuthUserDelete),
            (auth_user_change_password.is_some(), Self::AuthUserChangePassword),
            (auth_user_grant_role.is_some(), Self::AuthUserGrantRole),
            (auth_user_get.is_some(), Self::AuthUserGet),
            (auth_user_revoke_role.is_some(), Self::AuthUserRevokeRole),
            (auth_role_add.is_some(), Self::AuthRoleAdd),
            (auth_role_grant_permission.is_some(), Self::AuthRoleGrantPermission),
            (auth_role_get.is_some(), Self::AuthRoleGet),
            (auth_role_revoke_permission.is_some(), Self::AuthRoleRevokePermission),
            (auth_role_delete.is_some(), Self::AuthRoleDelete),
            (auth_user_list.is_some(), Self::AuthUserList),
            (auth_role_list.is_some(), Self::AuthRoleList),
            (raise_revision.is_some(), Self::RaiseRevision),
        ];
        kinds.into_iter().find_map(|(is, kind)| is.then_some(kind)).unwrap_or(Self::Unknown)
    }

    /// The operation's name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "Range",
            Self::ReadonlyTxn => "ReadonlyTxn",
            Self::Put => "Put",
            Self::DeleteRange => "DeleteRange",
            Self::Txn => "Txn",
            Self::Compaction => "Compaction",
            Self::LeaseGrant => "LeaseGrant",
            Self::LeaseRevoke => "LeaseRevoke",
            Self::LeaseCheckpoint => "LeaseCheckpoint",
            Self::Alarm => "Alarm",
            Self::ClusterVersionSet => "ClusterVersionSet",
            Self::ClusterMemberAttrSet => "ClusterMemberAttrSet",
            Self::DowngradeInfoSet => "DowngradeInfoSet",
            Self::AuthEnable => "AuthEnable",
            Self::AuthDisable => "AuthDisable",
            Self::AuthStatus => "AuthStatus",
            Self::Authenticate => "Authenticate",
            Self::AuthUserAdd => "AuthUserAdd",
            Self::AuthUserDelete => "AuthUserDelete",
            Self::AuthUserChangePassword => "AuthUserChangePassword",
            Self::AuthUserGrantRole => "AuthUserGrantRole",
            Self::AuthUserGet => "AuthUserGet",
            Self::AuthUserRevokeRole => "AuthUserRevokeRole",
            Self::AuthRoleAdd => "AuthRoleAdd",
            Self::AuthRoleGrantPermission => "AuthRoleGrantPermission",
            Self::AuthRoleGet => "AuthRoleGet",
            Self::AuthRoleRevokePermission => "AuthRoleRevokePermission",
            Self::AuthRoleDelete => "AuthRoleDelete",
            Self::AuthUserList => "AuthUserList",
            Self::AuthRoleList => "AuthRoleList",
            Self::RaiseRevision => "RaiseRevision",
            Self::Unknown => "unknown",
        }
    }

    /// The words that etcd's log line has before a request of this kind.
    fn prefix(self) -> &'static str {
        match self {
            Self::Range => "read-only range ",
            Self::ReadonlyTxn => "read-only txn ",
            _ => "",
        }
    }
}

/// A histogram for each operation and its result.
struct Histograms {
    seconds: HistogramVec,
    /// The labels that come before the operation and the result.
    first: &'static [&'static str],
    kept: [[OnceLock<Histogram>; 2]; Operation::COUNT],
}

impl Histograms {
    fn observe(&self, operation: Operation, is_success: bool, took: Duration) {
        let made = || {
            let mut labels = self.first.to_vec();
            labels.extend([operation.name(), if is_success { "true" } else { "false" }]);
            self.seconds.with_label_values(&labels)
        };
        self.kept[operation as usize][usize::from(is_success)].get_or_init(made).observe(took.as_secs_f64());
    }
}

/// Metrics of the time that requests take.
pub struct RequestTimes {
    served: Histograms,
    applied: Histograms,
    /// Time to read a range: first of failed reads, then of successful ones.
    ranges: [Histogram; 2],
    slow: IntCounter,
}

impl RequestTimes {
    /// Makes and registers the metrics of request times.
    pub(super) fn register(registry: &Registry) -> Self {
        let histograms = |name: &str, help: &str, buckets: prometheus::Result<Vec<f64>>, labels: &[&str]| {
            let opts = HistogramOpts::new(name, help).buckets(buckets.expect("valid buckets"));
            register(registry, HistogramVec::new(opts, labels))
        };
        let fine = || prometheus::exponential_buckets(0.0001, 2.0, 20);
        let served = histograms(
            "etcd_server_request_duration_seconds",
            "Time until a request is served, for each type.",
            prometheus::exponential_buckets(0.001, 2.0, 14),
            &["type", "success"],
        );
        let applied = histograms(
            "etcd_server_apply_duration_seconds",
            "Time to apply an entry, for each operation.",
            fine(),
            &["version", "op", "success"],
        );
        let ranges = histograms("etcd_server_range_duration_seconds", "Time to read a range.", fine(), &["success"]);
        let slow = IntCounter::new("etcd_server_slow_apply_total", "Requests that took too long to read or to apply.");
        Self {
            served: Histograms { seconds: served, first: &[], kept: Default::default() },
            applied: Histograms { seconds: applied, first: &["v3"], kept: Default::default() },
            ranges: ["false", "true"].map(|success| ranges.with_label_values(&[success])),
            slow: register(registry, slow),
        }
    }

    /// Counts a request that was served or refused after `took`.
    pub fn on_response(&self, operation: Operation, is_success: bool, took: Duration) {
        self.served.observe(operation, is_success, took);
    }

    /// Counts a read of a range that took `took`, successful or not.
    pub fn range_read(&self, is_success: bool, took: Duration) {
        self.ranges[usize::from(is_success)].observe(took.as_secs_f64());
    }

    /// Counts an entry that was applied in `took`.
    pub fn applied(&self, operation: Operation, is_success: bool, took: Duration) {
        self.applied.observe(operation, is_success, took);
    }

    /// Logs a request that took longer than `limit` to read or to apply.
    pub fn warn_if_slow(&self, operation: Operation, took: Duration, limit: Duration, request_id: u64) {
        if took <= limit {
            return;
        }
        self.slow.inc();
        tracing::warn!(
            took = %GoDuration::from(took),
            expected_duration = %GoDuration::from(limit),
            prefix = operation.prefix(),
            request = operation.name(),
            request_id,
            "apply request took too long"
        );
    }
}
