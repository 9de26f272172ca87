//! The part of the checker `v2` that judges times to live. A key's time to live starts with the request, and is counted
//! by the leader's monotonic clock.
//!
//! The member that gets a request knows the leader's time only from the log, so small deviations are allowed. A member
//! that has just started knows that time less exactly. So the keys that it writes then may expire early.

use std::time::Duration;

use quorate_sim_world::clock::SimTime;
use quorate_store::v2::{Action, Event};

use super::{Changes, Evidence, Sightings, is_expiry, told};
use crate::checkers::judges;
use crate::history::v2::{V2Call, V2Request, V2Told};

/// The largest allowed deviation from a time to live, in addition to the error of the clocks.
const TOLERANCE: Duration = Duration::from_secs(2);

/// The longest time until a leader that was cut off is replaced. No key expires while there is no leader.
const ELECTS_WITHIN: Duration = Duration::from_secs(2);

/// For this long after the start of a process, its time may deviate more.
const SETTLES_WITHIN: Duration = Duration::from_secs(15);

/// A cluster serves steadily while it serves writes at least this often.
const STEADY_GAP: Duration = Duration::from_secs(1);

/// Checks that keys do not expire too early, and in quiet runs or steady times also not too late.
pub(super) fn check(evidence: &Evidence, changes: &Changes, sightings: &Sightings) -> Result<(), String> {
    // The error of `time` by the clocks that ran wrong between `from` and `to`.
    let error = |time: Duration, from: SimTime, to: SimTime| {
        let clocks = evidence.clock_gains.iter().chain(&evidence.clock_losses);
        let rates_ppm = clocks.filter(|wrong| wrong.from <= to && from <= wrong.to).map(|wrong| wrong.rate_ppm);
        time.mul_f64(2.0 * rates_ppm.max().unwrap_or(0) as f64 / 1e6) + TOLERANCE
    };
    // A member's clock for v2 keys keeps what it has gained, so earlier leaps count too.
    let leapt = |by: SimTime| -> Duration {
        evidence.clock_gains.iter().filter(|gain| gain.from <= by).map(|gain| gain.leap).sum()
    };
    let writes: std::collections::BTreeMap<u64, (&V2Call, Duration)> = evidence.v2.iter().filter_map(written).collect();
    for (index, change) in changes.iter().filter(|(_, change)| is_expiry(change)) {
        let before = change.before.as_ref().filter(|before| before.value.is_some());
        let Some((call, ttl)) = before.and_then(|before| writes.get(&before.modified)) else { continue };
        let Some(seen) = sightings.first(*index) else { continue };
        let lived = seen.since(call.start);
        let is_judged = judges!("v2: expiries", !has_just_started(evidence, call));
        if is_judged && lived + leapt(seen) + error(*ttl, call.start, seen) < *ttl {
            return Err(format!("{} has expired after {lived:?}: {}", change.key, call.describe()));
        }
    }
    let is_quiet = is_quiet(evidence);
    for (call, response, index) in told(evidence).filter(|(call, _, _)| call.request.is_linearizable()) {
        let V2Told::Event(event) = &response.told else { continue };
        let Event { node, prev_node, .. } = &**event;
        let nodes = [(Some(node), index), (prev_node.as_ref(), index.saturating_sub(1))];
        for (node, index) in nodes.into_iter().filter_map(|(node, index)| node.map(|node| (node, index))) {
            if node.expiration.is_none() {
                continue;
            }
            // The last change is looked up by key, not by the index that the node names: a directory keeps its old
            // index when it gets another time to live.
            let change = changes.range(..=index).rev().find(|(_, change)| change.key == node.key);
            let Some((write, ttl)) = change.and_then(|(index, _)| writes.get(index)) else { continue };
            let was_cut = evidence.cuts.iter().any(|cut| cut.start <= call.end && write.start <= cut.end);
            let without_leader = if was_cut { ELECTS_WITHIN } else { Duration::ZERO };
            let (age, age_max) = (call.start.since(write.end), *ttl + TOLERANCE + without_leader);
            let is_judged = age <= age_max || {
                // Clocks drift apart for as long as any key expires, and the keys' time may stand still in an outage.
                let clocks = evidence.clock_gains.iter().chain(&evidence.clock_losses);
                let drift: Duration = clocks.map(|error| error.drift(call.end)).sum();
                let counted = if is_quiet { *ttl } else { call.start.since(SimTime::default()) };
                let drift = drift.min(error(counted, SimTime::default(), call.end) - TOLERANCE + leapt(call.end));
                let served = if is_quiet { age } else { age.min(call.start.since(steady_since(evidence, call))) };
                served > age_max + drift
            };
            if judges!("v2: ages of keys", is_judged) && age > age_max {
                return Err(format!("{} still exists after {age:?}: {}", node.key, write.describe()));
            }
        }
    }
    Ok(())
}

/// A served write with a time to live, by its index.
fn written(call: &V2Call) -> Option<(u64, (&V2Call, Duration))> {
    let V2Request::Do { ttl_secs: Some(ttl_secs), .. } = &call.request else { return None };
    let V2Told::Event(event) = &call.response()?.told else { return None };
    Some((event.node.modified_index, (call, Duration::from_secs(*ttl_secs))))
}

/// True if the member that got `call` was started meanwhile, or shortly before and was not up to date yet.
fn has_just_started(evidence: &Evidence, call: &V2Call) -> bool {
    let called = evidence.v2_called.get(&(call.client, call.start));
    let settles = if called.is_some_and(|(_, is_up_to_date)| *is_up_to_date) { Duration::ZERO } else { SETTLES_WITHIN };
    let mut starts =
        evidence.installed.iter().filter(|start| called.is_none_or(|(called, _)| *called == start.machine));
    starts.any(|start| start.at <= call.end && call.start <= start.at.plus(settles))
}

/// The time from which, until `call`, the cluster has kept serving writes, and no process was new or has ended.
fn steady_since(evidence: &Evidence, call: &V2Call) -> SimTime {
    let changes = evidence.installed.iter().map(|start| start.at).chain(evidence.crashes.iter().copied());
    let writes = told(evidence)
        .filter(|(_, response, _)| matches!(&response.told, V2Told::Event(event) if event.action != Action::Get));
    let mut times = Vec::from_iter(writes.map(|(other, ..)| other.end).filter(|end| *end < call.end));
    times.push(call.end);
    times.sort_unstable();
    let after_gap = times.windows(2).rfind(|pair| pair[1].since(pair[0]) > STEADY_GAP).map_or(times[0], |pair| pair[1]);
    changes.filter(|at| *at <= call.end).fold(after_gap, SimTime::max)
}

/// True if each member was started once, and no member came later.
fn is_quiet(evidence: &Evidence) -> bool {
    let machines: std::collections::BTreeSet<_> = evidence.installed.iter().map(|start| start.machine).collect();
    machines.len() == evidence.installed.len() && evidence.crashes.is_empty()
}
