//! etcd's errors, each with the gRPC code and the text that clients compare. The store and the member return them, and
//! the API (`errors` in `src/server/api`) turns them into gRPC statuses.
//!
//! Source: etcd `api/v3rpc/rpctypes/error.go`, and the responses of a real server. Two errors, `MemberNotEnoughStarted`
//! and `TooManyRequests`, lose their code in etcd's server, and arrive as `Unknown`.

use std::fmt;

/// gRPC status codes with their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum GrpcCode {
    /// The caller cancelled the call.
    Canceled = 1,
    /// An error without a more specific code.
    Unknown = 2,
    /// The request is invalid, whatever the state of the server.
    InvalidArgument = 3,
    /// The caller's deadline has passed.
    DeadlineExceeded = 4,
    /// Something that the request names does not exist.
    NotFound = 5,
    /// The caller lacks the permission.
    PermissionDenied = 7,
    /// A limit was reached.
    ResourceExhausted = 8,
    /// The request is not possible in the current state.
    FailedPrecondition = 9,
    /// The request is outside the valid range.
    OutOfRange = 11,
    /// The server does not support the operation.
    Unimplemented = 12,
    /// A bug or damaged data.
    Internal = 13,
    /// The service is temporarily unavailable; the client should try again, perhaps at another member.
    Unavailable = 14,
    /// Data is lost or damaged.
    DataLoss = 15,
    /// The caller is not authenticated.
    Unauthenticated = 16,
}

macro_rules! errors {
    ($($(#[$doc:meta])* $variant:ident, $code:ident, $text:literal;)*) => {
        /// An error that etcd returns to clients. A refused request has changed nothing. But a write that timed out may
        /// still be applied, and the write that exceeds the quota is applied although it gets `NoSpace`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Error {
            $($(#[$doc])* $variant,)*
        }

        impl Error {
            /// All errors, in the order of etcd's list.
            pub const ALL: &[Error] = &[$(Error::$variant,)*];

            /// The gRPC status code that clients get.
            pub const fn code(self) -> GrpcCode {
                match self {
                    $(Error::$variant => GrpcCode::$code,)*
                }
            }

            /// The text that clients get.
            pub const fn message(self) -> &'static str {
                match self {
                    $(Error::$variant => $text,)*
                }
            }
        }
    };
}

errors! {
    /// A key in the request is empty.
    EmptyKey, InvalidArgument, "etcdserver: key is not provided";
    /// `ignore_value` or `ignore_lease` is set, but the key does not exist; or an operation in a transaction is empty.
    KeyNotFound, InvalidArgument, "etcdserver: key not found";
    /// `ignore_value` is set, but the request has a value.
    ValueProvided, InvalidArgument, "etcdserver: value is provided";
    /// `ignore_lease` is set, but the request has a lease.
    LeaseProvided, InvalidArgument, "etcdserver: lease is provided";
    /// A part of a transaction has more than `--max-txn-ops` operations. Nested transactions share the limit.
    TooManyOps, InvalidArgument, "etcdserver: too many operations in txn request";
    /// A branch of a transaction puts a key twice, or puts and deletes it.
    DuplicateKey, InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// The metadata `client-api-version` is not valid UTF-8.
    InvalidClientApiVersion, InvalidArgument, "etcdserver: invalid client api version";
    /// `sort_order` or `sort_target` has an unknown value.
    InvalidSortOption, InvalidArgument, "etcdserver: invalid sort option";
    /// The requested revision has been compacted.
    Compacted, OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// The requested revision is higher than the current one.
    FutureRev, OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The database has reached its quota, or the alarm NOSPACE is active. Puts, transactions with puts and new leases
    /// are refused. The check before the proposal also raises the alarm.
    NoSpace, ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// The lease of a put or of a revocation does not exist.
    LeaseNotFound, NotFound, "etcdserver: requested lease not found";
    /// A new lease has the id of an existing one.
    LeaseExist, FailedPrecondition, "etcdserver: lease already exists";
    /// The TTL of a new lease is above 9000000000 seconds.
    LeaseTtlTooLarge, OutOfRange, "etcdserver: too large lease TTL";
    /// The client has cancelled the watch stream.
    WatchCanceled, Canceled, "etcdserver: watch canceled";
    /// A new member has the id of an existing one.
    MemberExist, FailedPrecondition, "etcdserver: member ID already exist";
    /// A peer URL in the request belongs to another member.
    PeerUrlExist, FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// The change would leave too few started voters. `--strict-reconfig-check` refuses it.
    MemberNotEnoughStarted, Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// The peer URLs of a new member are invalid.
    MemberBadUrls, InvalidArgument, "etcdserver: given member URLs are invalid";
    /// The member does not exist, or was removed.
    MemberNotFound, NotFound, "etcdserver: member not found";
    /// The member to promote is a voter already.
    MemberNotLearner, FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The learner to promote has less than 90 % of the leader's log.
    LearnerNotReady, FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    /// The cluster already has `--max-learners` learners.
    TooManyLearners, FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// The ids of two clusters differ. Clients never get this error; peers get the HTTP status 412 instead.
    ClusterIdMismatch, FailedPrecondition, "etcdserver: cluster ID mismatch";
    /// The encoded request is larger than `--max-request-bytes`.
    RequestTooLarge, InvalidArgument, "etcdserver: request is too large";
    /// More than 5000 entries are committed but not applied.
    TooManyRequests, Unknown, "etcdserver: too many requests";
    /// Authentication cannot be enabled without the user `root`.
    RootUserNotExist, FailedPrecondition, "etcdserver: root user does not exist";
    /// Authentication cannot be enabled while the user `root` lacks the role `root`.
    RootRoleNotExist, FailedPrecondition, "etcdserver: root user does not have root role";
    /// A new user has the name of an existing one.
    UserAlreadyExist, FailedPrecondition, "etcdserver: user name already exists";
    /// The user name is empty; or authentication is on, and the request has no credentials.
    UserEmpty, InvalidArgument, "etcdserver: user name is empty";
    /// The user does not exist.
    UserNotFound, FailedPrecondition, "etcdserver: user name not found";
    /// A new role has the name of an existing one.
    RoleAlreadyExist, FailedPrecondition, "etcdserver: role name already exists";
    /// The role does not exist.
    RoleNotFound, FailedPrecondition, "etcdserver: role name not found";
    /// The name of a new role is empty.
    RoleEmpty, InvalidArgument, "etcdserver: role name is empty";
    /// The user does not exist, or the password is wrong.
    AuthFailed, InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    /// A request to grant a permission contains no permission.
    PermissionNotGiven, InvalidArgument, "etcdserver: permission not given";
    /// The user may not access the keys; or the request needs the role `root`.
    PermissionDenied, PermissionDenied, "etcdserver: permission denied";
    /// The role to revoke was not granted to the user.
    RoleNotGranted, FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The role has no permission for exactly this range.
    PermissionNotGranted, FailedPrecondition, "etcdserver: permission is not granted to the role";
    /// A client tries to log in while authentication is off.
    AuthNotEnabled, FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The token is unknown, expired or malformed.
    InvalidAuthToken, Unauthenticated, "etcdserver: invalid auth token";
    /// The user or the role `root` cannot be removed while authentication is on; or the range of a permission is
    /// invalid.
    InvalidAuthMgmt, InvalidArgument, "etcdserver: invalid auth management";
    /// Users or roles have changed since the token was issued.
    AuthOldRevision, InvalidArgument, "etcdserver: revision of auth store is old";
    /// The cluster has no leader, and the request needs one. Streams that demand a leader are cancelled after three
    /// election timeouts without one.
    NoLeader, Unavailable, "etcdserver: no leader";
    /// The request needs the leader, but this member is a follower.
    NotLeader, FailedPrecondition, "etcdserver: not leader";
    /// The leader changed while the request waited for a read index or looked up a lease.
    LeaderChanged, Unavailable, "etcdserver: leader changed";
    /// The cluster's version is not decided yet, so the v3 API is not enabled.
    NotCapable, FailedPrecondition, "etcdserver: not capable";
    /// The member is stopping.
    Stopped, Unavailable, "etcdserver: server stopped";
    /// The request was not done within five seconds plus two election timeouts.
    Timeout, Unavailable, "etcdserver: request timed out";
    /// The request timed out, and the leader was lost meanwhile.
    TimeoutDueToLeaderFail, Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// The request timed out, and the connection to the quorum was lost meanwhile.
    TimeoutDueToConnectionLost, Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// A request about a lease waited more than a second for earlier entries to be applied.
    TimeoutWaitAppliedIndex, Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    /// This member was not connected to a quorum during all of the last five seconds. `--strict-reconfig-check` then
    /// refuses to add or remove members.
    Unhealthy, Unavailable, "etcdserver: unhealthy cluster";
    /// The alarm CORRUPT is active.
    Corrupt, DataLoss, "etcdserver: corrupt cluster";
    /// Learners serve only Status, Snapshot and serializable ranges.
    NotSupportedForLearner, FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// The target of a leader transfer does not exist, or is a learner.
    BadLeaderTransferee, FailedPrecondition, "etcdserver: bad leader transferee";
    /// The target version of a downgrade is malformed.
    WrongDowngradeVersionFormat, InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// The target of a downgrade is not exactly one minor version lower.
    InvalidDowngradeTargetVersion, InvalidArgument, "etcdserver: invalid downgrade target version";
    /// A downgrade was requested before the cluster's version was decided.
    ClusterVersionUnavailable, FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    /// Another downgrade is in progress.
    DowngradeInProcess, FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    /// There is no downgrade to cancel.
    NoInflightDowngrade, FailedPrecondition, "etcdserver: no inflight downgrade job";
    /// The request was cancelled inside the server.
    Canceled, Canceled, "etcdserver: request canceled";
    /// The request's deadline passed inside the server.
    DeadlineExceeded, DeadlineExceeded, "etcdserver: context deadline exceeded";
    /// The request's deadline passed before there was a leader, so the write was never proposed. The text is Go's.
    ContextDeadlineExceeded, DeadlineExceeded, "context deadline exceeded";
    /// The new leader did not take over before the client's deadline.
    TimeoutLeaderTransfer, Unknown, "etcdserver: request timed out, leader transfer took too long";
    /// A new password has more than 72 bytes, which is all that bcrypt uses.
    PasswordTooLong, Unknown, "bcrypt: password length exceeds 72 bytes";
    /// A client logs in at a member that can verify signed tokens, but has no private key to sign any.
    TokenVerifyOnly, Unknown, "auth: token signing attempted with verify-only key";
    /// A password was given for a user who has none and logs in with a certificate; or a password hash in a request is
    /// not base64.
    NoPasswordUser, Unknown, "auth: authentication failed, password was given for no password user";
    /// A lease cannot be renewed, because this member cannot confirm that it leads.
    NotPrimary, Unknown, "not a primary lessor";
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Error {}
