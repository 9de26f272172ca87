//! The alarms: problems for which the cluster refuses certain requests.
//!
//! An entry in the log raises an alarm for a member, and another entry clears it. The member itself or an operator
//! proposes these entries. While a NOSPACE alarm is active, requests that add data are refused. While a CORRUPT alarm
//! is active, all requests in the log about keys and leases are refused. Member ids are not checked, and an alarm of an
//! unknown kind is stored like the others.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest};
use quorate_runtime::bug;
use quorate_types::Error;

use crate::sync::Arc;

use crate::state::quota;

/// The active alarms, ordered by member and kind.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ActiveAlarms {
    raised: Arc<Vec<AlarmMember>>,
}

fn order(alarm: &AlarmMember) -> (u64, i32) {
    (alarm.member_id, alarm.alarm)
}

impl ActiveAlarms {
    /// The alarms as they were stored, in any order.
    pub(crate) fn restore(mut raised: Vec<AlarmMember>) -> Self {
        raised.sort_unstable_by_key(order);
        Self { raised: Arc::new(raised) }
    }

    /// All active alarms, ordered by member and kind.
    pub(crate) fn all(&self) -> &[AlarmMember] {
        &self.raised
    }

    /// True if an alarm of this kind is active for any member.
    pub(crate) fn stands(&self, kind: AlarmType) -> bool {
        self.raised.iter().any(|alarm| alarm.alarm == kind as i32)
    }

    /// The error with which an active alarm refuses `request`, if one does.
    pub(crate) fn refusal(&self, request: &InternalRaftRequest) -> Option<Error> {
        let touches_keys_or_leases = request.range.is_some()
            || request.put.is_some()
            || request.delete_range.is_some()
            || request.txn.is_some()
            || request.compaction.is_some()
            || request.lease_grant.is_some()
            || request.lease_revoke.is_some();
        if touches_keys_or_leases && self.stands(AlarmType::Corrupt) {
            return Some(Error::Corrupt);
        }
        // A request that adds nothing is still allowed, for example a transaction without puts.
        let is_full = self.stands(AlarmType::Nospace) && !bug!("no-space-stops-nobody");
        if is_full && quota::cost_bytes(request) > 0 {
            return Some(Error::NoSpace);
        }
        None
    }

    /// Applies a request. Returns the same response as etcd: the requested alarms, or the alarm that was raised or
    /// cleared.
    pub(crate) fn apply(&mut self, request: &AlarmRequest) -> Vec<AlarmMember> {
        let named = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self
                .raised
                .iter()
                .filter(|alarm| request.alarm == AlarmType::None as i32 || alarm.alarm == request.alarm)
                .copied()
                .collect(),
            Ok(AlarmAction::Activate) if request.alarm != AlarmType::None as i32 => {
                if let Err(place) = self.raised.binary_search_by_key(&order(&named), order) {
                    Arc::make_mut(&mut self.raised).insert(place, named);
                }
                vec![named]
            }
            Ok(AlarmAction::Deactivate) => match self.raised.binary_search_by_key(&order(&named), order) {
                Ok(place) => vec![Arc::make_mut(&mut self.raised).remove(place)],
                Err(_) => Vec::new(),
            },
            Ok(AlarmAction::Activate) | Err(_) => Vec::new(),
        }
    }
}
