//! The checker `prefix_limits`: limits by prefix hold as docs/prefix-limits.md says. It adds up the rows of the replayed
//! history by itself, for the rules of the workload `tenants`.
//!
//! - **Overshoot.** From the revision at which a tenant exceeds its limit, each member acknowledges at most a hundredth
//!   of the limit, or one write. Each compaction that may have begun counts as done.
//! - **Rate.** In any span of time, a member acknowledges at most the puts of that span and of one more second.
//! - **Cause.** Only a put under a limited prefix is refused, and for space only if the prefix may be full. A member may
//!   lag, so a compaction must count only [`CATCH_UP`] after it and after the faults.
//!
//! The replay shows that a refused write has changed nothing: no call would explain its revision.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::mvccpb::KeyValue;
use quorate_types::Error;

use super::case::Truth;
use super::replay::{FIRST_WRITE, RevisionMaker};
use super::{Case, Evidence, judges};
use crate::history::{KvOp, Operation, Outcome};

/// The prefixes that may each store [`LIMIT_BYTES`]. The last one is rarely written.
pub const TENANTS: [&str; 3] = ["tenants/a/", "tenants/b/", "tenants/quiet/"];
/// The limit of each tenant.
pub const LIMIT_BYTES: u64 = 10_000;

/// The prefix for which each member admits [`PUTS_PER_SECOND`].
pub const PACED: &str = "paced/";
/// The rate of [`PACED`].
pub const PUTS_PER_SECOND: u64 = 2;

/// The bytes of a row besides its encoded key-value.
const ROW_BYTES: u64 = 33;

/// The bytes that a member reckons for a put, besides its key and its value.
const PUT_BYTES: u64 = 100;

/// In this time a member of a healed cluster has applied a compaction, and has counted again.
const CATCH_UP: Duration = Duration::from_secs(20);

/// True if a refusal with this text is one at a prefix limit. The same texts without the trailer are no refusals.
pub(super) fn is_about_limits(message: &str) -> bool {
    [Error::NoSpace, Error::TooManyRequests].iter().any(|error| error.message() == message)
}

/// Checks the limits by prefix.
pub fn check(case: &Case) -> Result<(), String> {
    let Ok(truth) = case.truth() else { return Ok(()) };
    let books = TENANTS.map(|tenant| rows_of(truth, tenant));
    TENANTS.iter().zip(&books).try_for_each(|(tenant, rows)| check_overshoot(truth, tenant, rows))?;
    check_rate(case.evidence)?;
    for call in &case.evidence.operations {
        let has_cause = match &call.outcome {
            Outcome::Refused { message, .. } if message == Error::NoSpace.message() => {
                TENANTS.iter().zip(&books).any(|(tenant, rows)| may_be_full(case.evidence, truth, call, tenant, rows))
            }
            Outcome::Refused { message, .. } if is_about_limits(message) => cost(call, PACED) > 0,
            _ => true,
        };
        if !has_cause {
            return Err(format!("no limit explains {}", call.describe()));
        }
    }
    Ok(())
}

struct Row<'a> {
    revision: i64,
    bytes: u64,
    /// The first compaction that removes the row.
    gone_at: i64,
    /// The acknowledged put that made the row.
    put_by: Option<&'a Operation>,
}

/// All rows that `tenant` ever had, in order.
fn rows_of<'a>(truth: &Truth<'a>, tenant: &str) -> Vec<Row<'a>> {
    let (mut rows, mut newest) = (Vec::<Row>::new(), BTreeMap::<&Bytes, usize>::new());
    for (revision, made) in truth.replay.from(FIRST_WRITE) {
        for (key, row) in made.changes.iter().filter(|(key, _)| key.starts_with(tenant.as_bytes())) {
            if let Some(replaced) = newest.insert(key, rows.len()) {
                rows[replaced].gone_at = rows[replaced].gone_at.min(revision);
            }
            let tombstone = KeyValue { key: key.clone(), ..KeyValue::default() };
            rows.push(Row {
                revision,
                bytes: ROW_BYTES + row.as_ref().unwrap_or(&tombstone).encoded_len() as u64,
                gone_at: if row.is_some() { i64::MAX } else { revision + 1 },
                put_by: match made.by {
                    RevisionMaker::Served(call) if row.is_some() => Some(call),
                    _ => None,
                },
            });
        }
    }
    rows
}

fn member_of(call: &Operation) -> Option<u64> {
    Some(call.response()?.header()?.member_id)
}

/// What `call` may add to `prefix`, as a member reckons it. 0 if it puts nothing there.
fn cost(call: &Operation, prefix: &str) -> u64 {
    let of_op = |op| match op {
        KvOp::Put(put) if put.key.starts_with(prefix.as_bytes()) => {
            PUT_BYTES + (put.key.len() + put.value.len()) as u64
        }
        _ => 0,
    };
    call.request.ops().map(of_op).sum()
}

fn check_overshoot(truth: &Truth, tenant: &str, rows: &[Row]) -> Result<(), String> {
    for (at, last) in rows.iter().enumerate() {
        let Some(call) = last.put_by else { continue };
        let begun = truth.compactions.iter().filter(|it| it.start <= call.end && it.revision <= truth.replay.last());
        let compacted = begun.map(|it| it.revision).max().unwrap_or(0);
        let (mut stored, mut beyond, mut has_others) = (0, 0, false);
        for row in rows[..=at].iter().filter(|row| row.gone_at > compacted) {
            stored += row.bytes;
            // A write that was served later may have been admitted after a later compaction.
            let is_counted = |other: &Operation| member_of(other) == member_of(call) && other.end <= call.end;
            if stored > LIMIT_BYTES && row.put_by.is_some_and(is_counted) {
                beyond += row.bytes;
                has_others |= row.revision != last.revision;
            }
        }
        if beyond > LIMIT_BYTES / 100 && has_others && last.gone_at > compacted {
            return Err(format!(
                "{tenant} has {stored} bytes, and one member has admitted {beyond} beyond the limit of {LIMIT_BYTES}: {}",
                call.describe()
            ));
        }
    }
    Ok(())
}

fn check_rate(evidence: &Evidence) -> Result<(), String> {
    let puts =
        Vec::from_iter(evidence.operations.iter().filter(|call| call.response().is_some() && cost(call, PACED) > 0));
    for (at, first) in puts.iter().enumerate() {
        let mut end = first.end;
        for (last, count) in puts[at..].iter().filter(|call| member_of(call) == member_of(first)).zip(1..) {
            end = end.max(last.end);
            let secs = evidence.counted(first.start, end).as_secs_f64();
            // Each process begins with a burst.
            let processes =
                1 + evidence.installed.iter().filter(|it| (first.start..=end).contains(&it.at)).count() as u64;
            if f64::from(count) > PUTS_PER_SECOND as f64 * secs + (processes * (PUTS_PER_SECOND + 1)) as f64 {
                return Err(format!("one member has admitted {count} puts in {secs:.1} s, up to {}", last.describe()));
            }
        }
    }
    Ok(())
}

fn may_be_full(evidence: &Evidence, truth: &Truth, call: &Operation, tenant: &str, rows: &[Row]) -> bool {
    let cost = cost(call, tenant);
    // The member may have counted rows that were lost with the majority.
    if cost == 0 || !judges!("prefix_limits: refusals", !evidence.meets_a_loss(call)) {
        return cost > 0;
    }
    let is_known =
        |asked: &Operation| asked.response().is_some() && asked.end.max(evidence.healed_at).plus(CATCH_UP) < call.start;
    let known = truth.compactions.iter().filter(|it| it.asked.is_some_and(is_known));
    let (compacted, newest) = (known.map(|it| it.revision).max().unwrap_or(0), truth.existence.newest(call.end));
    let stored = rows.iter().filter(|row| row.revision <= newest && row.gone_at > compacted).map(|row| row.bytes);
    stored.sum::<u64>() + cost > LIMIT_BYTES
}

#[cfg(test)]
mod tests {
    use super::super::doctored::*;
    use super::*;
    use crate::history::KvRequest;

    fn verdict(history: &DoctoredHistory) -> Result<(), String> {
        check(&Case::of(&history.evidence()))
    }

    /// The verdict if a put of `key` is refused next.
    fn refusal(mut history: DoctoredHistory, key: &'static str, error: Error) -> Result<(), String> {
        let put = quorate_proto::etcdserverpb::PutRequest { key: key.into(), ..Default::default() };
        let call = history.read_all().last();
        (call.request, call.outcome) =
            (KvRequest::Put(put), Outcome::Refused { code: 8, message: error.message().into() });
        verdict(&history)
    }

    fn full() -> DoctoredHistory {
        let (mut history, value) = (DoctoredHistory::default(), "v".repeat(6000));
        history.put("tenants/a/1", &value).put("tenants/a/1", &value);
        history
    }

    #[test]
    fn a_second_write_beyond_the_limit_needs_a_compaction() {
        assert_eq!(verdict(&full()), Ok(()));
        assert!(verdict(full().put("tenants/a/2", "v")).unwrap_err().contains("beyond the limit"));
        assert_eq!(verdict(full().compact(3).put("tenants/a/2", "v")), Ok(()));
    }

    #[test]
    fn a_refusal_needs_a_cause() {
        assert_eq!(refusal(full(), "tenants/a/2", Error::NoSpace), Ok(()));
        assert_eq!(refusal(full(), "paced/1", Error::TooManyRequests), Ok(()));
        assert!(refusal(full(), "tenants/b/1", Error::NoSpace).is_err());
        assert!(refusal(full(), "k001", Error::TooManyRequests).is_err());
        let mut compacted = full();
        compacted.compact(3).wait_ms(100_000);
        assert!(refusal(compacted, "tenants/a/2", Error::NoSpace).is_err());
    }

    #[test]
    fn puts_above_the_rate_are_reported() {
        let mut history = DoctoredHistory::default();
        assert_eq!(verdict(history.put("paced/1", "1").put("paced/1", "2").put("paced/1", "3")), Ok(()));
        assert!(verdict(history.put("paced/1", "4")).unwrap_err().contains("4 puts"));
    }
}
