//! The part of the checker `v2` that judges watches. A watch must get every event of its keys once and in order, and no
//! other event.

use quorate_store::v2::ErrorCode;

use super::{Changes, Evidence, check_event};
use crate::history::v2::{V2Call, V2Request, V2Told};
use crate::model::v2::{EventDelivery, gets};

/// The number of indexes that the history covers in production.
const HISTORY_LEN: u64 = 1000;

/// Checks all watches.
pub(super) fn check(evidence: &Evidence, changes: &Changes) -> Result<(), String> {
    let history_len = evidence.v2_history_indexes.unwrap_or(HISTORY_LEN);
    evidence.v2.iter().try_for_each(|call| {
        check_watch(call, changes, history_len).map_err(|what| format!("{what}: {}", call.describe()))
    })
}

fn check_watch(call: &V2Call, changes: &Changes, history_len: u64) -> Result<(), String> {
    let V2Request::Watch { path, is_recursive, is_stream, since } = &call.request else { return Ok(()) };
    let (index, events) = match call.response().map(|response| &response.told) {
        Some(V2Told::Watched { index, events, .. }) => (*index, events),
        Some(V2Told::Refused(error)) => {
            let is_old = *since > 0 && since + history_len <= error.index;
            let is_right = error.code == ErrorCode::EventIndexCleared && is_old;
            return if is_right { Ok(()) } else { Err("refused, though the history reaches back so far".to_owned()) };
        }
        _ => return Ok(()),
    };
    let first = if *since == 0 { index + 1 } else { *since };
    if first + history_len <= index {
        return Err(format!("not refused, though the index was {index}"));
    }
    if !is_stream && events.len() > 1 {
        return Err("more than one event".to_owned());
    }
    let mut next = first;
    for (_, event) in events {
        let at = event.node.modified_index;
        if at < next {
            return Err(format!("event {at} comes after event {}", next - 1));
        }
        let change = changes.get(&at).ok_or_else(|| format!("event {at} never happened"))?;
        if gets(change, path, *is_recursive) == EventDelivery::No {
            return Err(format!("event {at} is not for this watch"));
        }
        check_event(change, event)?;
        let missed =
            changes.range(next..at).find(|(_, change)| gets(change, path, *is_recursive) == EventDelivery::Yes);
        if let Some((missed, _)) = missed {
            return Err(format!("event {missed} is missing before event {at}"));
        }
        next = at + 1;
    }
    Ok(())
}
