//! What the caller of an entry is answered.

use quorate_proto::etcdserverpb::{
    AlarmResponse, CompactionResponse, DeleteRangeResponse, LeaseGrantResponse, LeaseRevokeResponse, PutResponse,
    TxnResponse,
};
use quorate_types::Revision;

use crate::auth::AuthOutcome;
use crate::membership::Member;
use crate::v2::V2Outcome;

/// The answer to a successful entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Success without further content.
    Empty,
    /// The answer to a put.
    Put(PutResponse),
    /// The answer to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The answer to a transaction.
    Txn(TxnResponse),
    /// The answer to a compaction. Reads below its revision are refused from now on; the rows are deleted later.
    Compaction(CompactionResponse),
    /// The answer to a lease grant.
    LeaseGrant(LeaseGrantResponse),
    /// The answer to a lease revocation.
    LeaseRevoke(LeaseRevokeResponse),
    /// The answer to an alarm request.
    Alarm(AlarmResponse),
    /// The answer to a membership change: all members after it, ordered by id.
    Members(Vec<Member>),
    /// The answer to an entry about users and roles.
    Auth {
        /// The current revision of the keys.
        revision: Revision,
        /// The result of the request.
        response: AuthOutcome,
    },
    /// The answer to a request of the v2 API, also if the v2 store has refused it.
    V2(V2Outcome),
}
