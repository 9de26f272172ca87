//! The response to the caller of an entry.

use quorate_proto::etcdserverpb::{
    AlarmResponse, CompactionResponse, DeleteRangeResponse, LeaseGrantResponse, LeaseRevokeResponse, PutResponse,
    TxnResponse,
};
use quorate_types::Revision;

use crate::auth::AuthOutcome;
use crate::state::membership::Member;
use crate::v2::V2Outcome;

/// The response to a successful entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Success without further content.
    Empty,
    /// The response to a put.
    Put(PutResponse),
    /// The response to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The response to a compaction. Reads below its revision are refused from now on; the rows are deleted later.
    Compaction(CompactionResponse),
    /// The response to a lease grant.
    LeaseGrant(LeaseGrantResponse),
    /// The response to a lease revocation.
    LeaseRevoke(LeaseRevokeResponse),
    /// The response to an alarm request.
    Alarm(AlarmResponse),
    /// The response to a membership change: all members after it, ordered by id.
    Members(Vec<Member>),
    /// The response to an entry about users and roles.
    Auth {
        /// The current revision of the keys.
        revision: Revision,
        /// The result of the request.
        response: AuthOutcome,
    },
    /// The response to a request of the v2 API, also if the v2 store has refused it.
    V2(V2Outcome),
}
