//! Draws requests to the KV service, with every field that they have. A range has the same options alone and inside a
//! transaction. [`super::fields`] notices a field that no run sets.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;

use super::SimClient;
use super::client::key_name;
use crate::world::lock;

/// Draws the start and the end of a range in the key space.
pub(super) fn draw_bounds(client: &mut SimClient) -> (Bytes, Bytes) {
    let from = client.key();
    let to_number = client.dice.below(client.options.keys + 1);
    match client.dice.below(6) {
        0 => (from, Bytes::new()),
        1 => (from, Bytes::from_static(b"\0")),
        2 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        3 => ("k0".into(), "k1".into()),
        // This range may be empty, or end before its start.
        _ => (from, key_name(to_number)),
    }
}

pub(super) fn draw_range(client: &mut SimClient) -> pb::RangeRequest {
    let (key, range_end) = draw_bounds(client);
    let (newest, compacted) = (client.newest_revision().max(1), lock(&client.knowledge).compacted.max(1));
    let dice = &mut client.dice;
    let revision = match dice.below(10) {
        0..5 => 0,
        5 => newest,
        // Near the compacted revision, on either side.
        6 => (compacted - 2 + dice.below(5) as i64).max(1),
        7 => newest + dice.below(5) as i64,
        _ => dice.between(1, newest as u64) as i64,
    };
    let mut filter = || if dice.percent(5) { dice.between(1, newest as u64) as i64 } else { 0 };
    let filters = [filter(), filter(), filter(), filter()];
    pb::RangeRequest {
        key,
        range_end,
        revision,
        limit: if dice.percent(40) { dice.below(6) as i64 } else { 0 },
        sort_order: if dice.percent(30) { dice.below(3) as i32 } else { 0 },
        sort_target: if dice.percent(30) { dice.below(5) as i32 } else { 0 },
        serializable: dice.percent(20),
        keys_only: dice.percent(10),
        count_only: dice.percent(10),
        min_mod_revision: filters[0],
        max_mod_revision: filters[1],
        min_create_revision: filters[2],
        max_create_revision: filters[3],
    }
}

/// `lease` is one that keys may have, or 0.
pub(super) fn draw_compare(client: &mut SimClient, lease: i64) -> pb::Compare {
    let newest = client.newest_revision().max(1) as u64;
    let (key, range_end) = if client.dice.percent(20) { draw_bounds(client) } else { (client.key(), Bytes::new()) };
    let dice = &mut client.dice;
    let (target, union) = match dice.below(5) {
        0 => (0, TargetUnion::Version(dice.below(4) as i64)),
        1 => (1, TargetUnion::CreateRevision(dice.below(newest + 1) as i64)),
        2 => (2, TargetUnion::ModRevision(dice.below(newest + 1) as i64)),
        3 => (3, TargetUnion::Value(format!("c{}", dice.below(6)).into())),
        _ => (4, TargetUnion::Lease(*dice.pick(&[0, lease]))),
    };
    pb::Compare { result: dice.below(4) as i32, target, key, range_end, target_union: Some(union) }
}

/// Draws a put of the part number `part` of the operation `mark`. `lease` is one that was granted, or 0.
pub(super) fn draw_put(client: &mut SimClient, mark: &str, part: u64, lease: i64) -> pb::PutRequest {
    let [ignore_value, ignore_lease] = [(); 2].map(|()| client.dice.percent(4));
    pb::PutRequest {
        key: client.key(),
        value: if ignore_value { Bytes::new() } else { client.value(mark, part) },
        lease: if !ignore_lease && client.dice.percent(15) { lease } else { 0 },
        prev_kv: client.dice.percent(30),
        ignore_value,
        ignore_lease,
    }
}

pub(super) fn draw_delete(client: &mut SimClient) -> pb::DeleteRangeRequest {
    let (key, range_end) = draw_bounds(client);
    // Most deletes remove a single key. Otherwise few keys would be left.
    let range_end = if client.dice.percent(80) { Bytes::new() } else { range_end };
    pb::DeleteRangeRequest { key, range_end, prev_kv: client.dice.percent(50) }
}
