//! Tells the history how to record calls of Maintenance.Alarm. A workload's client (`workloads::client`) records each
//! such call with its outcome, and the checker `alarms` judges the record.

use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::SimTime;
use quorate_types::Error;

use super::{Operation, RecordedHistory, Service, access};

/// A call of Maintenance.Alarm with its outcome.
pub type AlarmCall = Operation<pb::AlarmRequest, pb::AlarmResponse>;

/// A member's decision to take a NOSPACE alarm back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberDisarm {
    /// When it decided.
    pub at: SimTime,
    /// The member that the alarm names.
    pub accused: u64,
    /// The size of the deciding member's database that counts towards the quota.
    pub in_use_bytes: u64,
}

impl Service for pb::AlarmRequest {
    type Response = pb::AlarmResponse;
    const NUMBER: u64 = 6;
    const REFUSALS: &'static [Error] = access::REFUSALS;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<AlarmCall> {
        &mut recorded.alarms
    }

    fn encoded(response: &pb::AlarmResponse) -> Vec<u8> {
        response.encode_to_vec()
    }
}
