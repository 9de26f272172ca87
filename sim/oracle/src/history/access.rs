//! Records for each call the rights that it needs, the user who made it, and whether a member allowed it.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request as TxnOp;
use quorate_sim_world::clock::SimTime;
use quorate_types::Error;

use super::KvRequest;
use super::auth::AuthRequest;
use super::lease::LeaseRequest;
use super::operator::OperatorRequest;

/// The name of the user who may do everything, and of the role that grants this.
pub const ROOT: &str = "root";

/// The user as whom a client calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name of the user.
    pub user: Arc<str>,
    /// When the client got the token that it sends.
    pub since: SimTime,
}

/// A range of keys as in a request: an empty end means the single key `key`, and an end of one zero byte means
/// everything from `key` on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub key: Bytes,
    /// The end of the range.
    pub range_end: Bytes,
}

/// A right that a call needs while authentication is on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// To be a user.
    User,
    /// To have the role `root`.
    Root,
    /// To read all these keys.
    Read(KeyRange),
    /// To write all these keys.
    Write(KeyRange),
    /// To write all keys that are attached to this lease.
    WriteLeased(i64),
}

/// Whether a member allowed a call or refused it for lack of rights, as far as the client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The call was served, at this revision of the store. It is 0 if the response has none.
    Allowed(i64),
    /// The call was refused with this error, which is about rights.
    Refused(String),
    /// The call failed for another reason, or had no response.
    Unknown,
}

/// One call of one client, with its user, the rights that it needs, and the member's verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The number of the client.
    pub client: u64,
    /// The user. `None` if the call had no token.
    pub caller: Option<Caller>,
    /// The rights that the call needs. If there are none, the call is not judged.
    pub needs: Vec<Need>,
    /// True if the member may check the rights against a stale state, because the call does not ask for the newest
    /// state.
    pub is_local: bool,
    /// When the client made the call.
    pub start: SimTime,
    /// When the client knew the outcome.
    pub end: SimTime,
    /// Whether the member allowed the call.
    pub verdict: Verdict,
}

impl Access {
    /// One line for a report: the client, the times, the rights that were needed, and the verdict.
    pub fn describe(&self) -> String {
        let since = self.caller.as_ref().map_or_else(String::new, |caller| format!(" logged in at {}", caller.since));
        format!("client {}{since} {}..{} needs {:?}: {:?}", self.client, self.start, self.end, self.needs, self.verdict)
    }
}

/// The errors by which a member refuses a call for its token or for the rights of its user. Nothing was changed.
pub const REFUSALS: &[Error] =
    &[Error::PermissionDenied, Error::InvalidAuthToken, Error::AuthOldRevision, Error::UserEmpty];

/// True if `message` is the text of one of [`REFUSALS`]. Only the end of `message` is compared, because the refusal of
/// a watch puts the gRPC code before the text.
pub fn is_about_rights(message: &str) -> bool {
    REFUSALS.iter().any(|error| message.ends_with(error.message()))
}

impl KeyRange {
    /// The range from `key` to `range_end`.
    pub fn new(key: &Bytes, range_end: &Bytes) -> Self {
        Self { key: key.clone(), range_end: range_end.clone() }
    }

    /// The range that contains only `key`.
    pub fn single(key: &Bytes) -> Self {
        Self::new(key, &Bytes::new())
    }
}

impl KvRequest {
    /// The rights that the request needs. For a transaction these are the rights for everything that it may do.
    pub fn needs(&self) -> Vec<Need> {
        let mut needs = Vec::new();
        match self {
            KvRequest::Range(range) => of_range(range, &mut needs),
            KvRequest::Put(put) => of_put(put, &mut needs),
            KvRequest::Delete(delete) => of_delete(delete, &mut needs),
            KvRequest::Txn(txn) => of_txn(txn, &mut needs),
            KvRequest::Compact(_) => needs.push(Need::Root),
        }
        needs
    }
}

fn of_range(range: &pb::RangeRequest, needs: &mut Vec<Need>) {
    needs.push(Need::Read(KeyRange::new(&range.key, &range.range_end)));
}

fn of_put(put: &pb::PutRequest, needs: &mut Vec<Need>) {
    let key = KeyRange::single(&put.key);
    if put.prev_kv {
        needs.push(Need::Read(key.clone()));
    }
    needs.push(Need::Write(key));
    if put.lease != 0 {
        needs.push(Need::WriteLeased(put.lease));
    }
}

fn of_delete(delete: &pb::DeleteRangeRequest, needs: &mut Vec<Need>) {
    let keys = KeyRange::new(&delete.key, &delete.range_end);
    if delete.prev_kv {
        needs.push(Need::Read(keys.clone()));
    }
    needs.push(Need::Write(keys));
}

fn of_txn(txn: &pb::TxnRequest, needs: &mut Vec<Need>) {
    needs.extend(txn.compare.iter().map(|compare| Need::Read(KeyRange::new(&compare.key, &compare.range_end))));
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(TxnOp::RequestRange(range)) => of_range(range, needs),
            Some(TxnOp::RequestPut(put)) => of_put(put, needs),
            Some(TxnOp::RequestDeleteRange(delete)) => of_delete(delete, needs),
            Some(TxnOp::RequestTxn(inner)) => of_txn(inner, needs),
            None => {}
        }
    }
}

impl LeaseRequest {
    /// The rights that the request needs. The rights for renewals and reads depend on the keys that the lease has on
    /// the called member, so the checker demands none. But a response that names keys needs the right to read them.
    pub fn needs(&self) -> Vec<Need> {
        match self {
            LeaseRequest::Grant(_) => vec![Need::User],
            LeaseRequest::Revoke(revoke) => vec![Need::WriteLeased(revoke.id)],
            _ => Vec::new(),
        }
    }
}

impl AuthRequest {
    /// The rights that the request needs. Users may ask about themselves and their roles, so the checker demands no
    /// rights for these requests.
    pub fn needs(&self) -> Vec<Need> {
        match self {
            AuthRequest::Status | AuthRequest::Authenticate(_) | AuthRequest::UserGet(_) | AuthRequest::RoleGet(_) => {
                Vec::new()
            }
            _ => vec![Need::Root],
        }
    }
}

/// The rights that a request about alarms needs.
pub fn needs_of_alarm(request: &pb::AlarmRequest) -> Vec<Need> {
    vec![if request.action() == AlarmAction::Get { Need::User } else { Need::Root }]
}

/// The rights that a request of an operator needs.
pub fn needs_of_operator(request: &OperatorRequest) -> Vec<Need> {
    match request {
        OperatorRequest::List(_) | OperatorRequest::Status => vec![Need::User],
        _ => vec![Need::Root],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_needs_the_rights_for_its_compares_and_for_both_branches_of_inner_transactions() {
        let op = |request| pb::RequestOp { request: Some(request) };
        let put = pb::PutRequest { key: "a".into(), prev_kv: true, lease: 7, ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: "b".into(), range_end: "d".into(), prev_kv: false };
        let compare = vec![pb::Compare { key: "c".into(), ..Default::default() }];
        let inner = pb::TxnRequest { compare, success: vec![], failure: vec![op(TxnOp::RequestDeleteRange(delete))] };
        let success = vec![op(TxnOp::RequestTxn(inner)), op(TxnOp::RequestPut(put))];
        let request = KvRequest::Txn(pb::TxnRequest { success, ..Default::default() });
        let range = |key: &'static str, range_end: &'static str| KeyRange::new(&key.into(), &range_end.into());
        let expected = [
            Need::Read(range("c", "")),
            Need::Write(range("b", "d")),
            Need::Read(range("a", "")),
            Need::Write(range("a", "")),
            Need::WriteLeased(7),
        ];
        assert_eq!(request.needs(), expected);
        assert_eq!(KvRequest::Compact(pb::CompactionRequest::default()).needs(), [Need::Root]);
    }
}
