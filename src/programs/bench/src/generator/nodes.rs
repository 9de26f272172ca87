//! The calls that kube-apiserver makes for the nodes of a cluster.

use std::sync::LazyLock;

use super::values::Values;

/// A kind of object, of which each node writes one again and again.
pub struct ObjectKind {
    pub prefix: &'static str,
    pub bytes: usize,
    period_secs: u64,
}

/// The kinds that API servers watch. Each node has one key of each.
pub const WATCHED: [ObjectKind; 3] = [
    ObjectKind { prefix: "/registry/leases/", bytes: 500, period_secs: 10 },
    ObjectKind { prefix: "/registry/minions/", bytes: 5000, period_secs: 300 },
    ObjectKind { prefix: "/registry/pods/", bytes: 8000, period_secs: 50 },
];
const EVENTS: ObjectKind = ObjectKind { prefix: "/registry/events/", bytes: 700, period_secs: 100 };
const GET_PERIOD_SECS: u64 = 50;

/// All periods divide this time.
const CYCLE_SECS: u64 = 300;
const CALLS_IN_A_CYCLE: u64 = 46;

/// The calls of one node in a second.
pub const CALLS_HZ_PER_NODE: f64 = CALLS_IN_A_CYCLE as f64 / CYCLE_SECS as f64;

/// What a call does.
pub enum NodeCall {
    /// Replaces a node's object.
    Update(&'static str, Values),
    /// Creates a new key.
    Create(&'static str, Values),
    /// Gets a node's object, linearizable.
    Get(&'static str),
}

/// The calls of a cycle, each kind as often as its period says.
static CYCLE: LazyLock<Vec<NodeCall>> = LazyLock::new(|| {
    let mut calls = Vec::new();
    for kind in &WATCHED {
        let values = Values::pods(kind.bytes);
        calls.extend((0..CYCLE_SECS / kind.period_secs).map(|_| NodeCall::Update(kind.prefix, values.clone())));
    }
    let events = Values::pods(EVENTS.bytes);
    calls.extend((0..CYCLE_SECS / EVENTS.period_secs).map(|_| NodeCall::Create(EVENTS.prefix, events.clone())));
    calls.extend((0..CYCLE_SECS / GET_PERIOD_SECS).map(|_| NodeCall::Get(WATCHED[2].prefix)));
    assert_eq!(calls.len() as u64, CALLS_IN_A_CYCLE);
    calls
});

/// The call with the number `turn`. The first use takes a moment.
pub fn call(turn: u64) -> &'static NodeCall {
    // A stride without a common divisor reaches every call of the cycle, and mixes the kinds.
    &CYCLE[(turn % CALLS_IN_A_CYCLE * 17 % CALLS_IN_A_CYCLE) as usize]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_cycle_has_each_kind_as_often_as_its_period_says() {
        let mut counts = BTreeMap::new();
        for turn in 1000..1000 + CALLS_IN_A_CYCLE {
            let kind = match call(turn) {
                NodeCall::Update(_, values) | NodeCall::Create(_, values) => values.bytes(),
                NodeCall::Get(_) => 0,
            };
            *counts.entry(kind).or_insert(0) += 1;
        }
        assert_eq!(counts, [(0, 6), (500, 30), (700, 3), (5000, 1), (8000, 6)].into());
    }
}
