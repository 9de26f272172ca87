//! Draws requests to the KV service, with every field that they have, for workloads and for scripted tests. A range has
//! the same options alone and inside a transaction. [`crate::workloads::calling::fields`] notices a field that no run sets.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::mvccpb::KeyValue;
use quorate_sim_world::lock;
use quorate_sim_world::rng::Rng;

use crate::workloads::SimClient;
use crate::workloads::client::key_name;

/// A client that draws requests. It supplies what it knows of the store.
pub(crate) trait Draws {
    /// The percentage of puts that keep the value, and that of puts that keep the lease.
    const KEEPING_PERCENT: u64;
    /// The percentage of the other puts that have a value.
    const VALUE_PERCENT: u64;
    /// The percentage of deletes that lose the end of their range.
    const SINGLE_PERCENT: u64;

    fn rng(&mut self) -> &mut Rng;
    /// True if the next choice is to be invalid or odd.
    fn is_odd(&mut self) -> bool;
    fn draw_key(&mut self) -> Bytes;
    /// The start and the end of a range.
    fn draw_bounds(&mut self) -> (Bytes, Bytes);
    /// A revision near one that matters.
    fn draw_revision(&mut self) -> i64;
    fn draw_value(&mut self) -> Bytes;
    fn draw_put_lease(&mut self) -> i64;
    /// The row that `key` has, or may have.
    fn guess_row(&mut self, key: &[u8]) -> KeyValue;

    fn draw_read(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.draw_bounds();
        let mut rarely = |percent| if self.rng().percent(percent) { self.draw_revision() } else { 0 };
        let (revision, filters) = (rarely(25), [rarely(8), rarely(8), rarely(8), rarely(8)]);
        let is_sorted = self.rng().percent(50);
        let mut sort = |valid| match (self.is_odd(), is_sorted) {
            (true, _) => valid as i32,
            (_, true) => self.rng().below(valid) as i32,
            _ => 0,
        };
        pb::RangeRequest {
            sort_order: sort(3),
            sort_target: sort(5),
            key,
            range_end,
            revision,
            limit: *self.rng().pick(&[0, 0, 0, 1, 2, 3, -1]),
            serializable: self.rng().percent(30),
            keys_only: self.rng().percent(15),
            count_only: self.rng().percent(10),
            min_mod_revision: filters[0].max(0),
            max_mod_revision: filters[1].max(0),
            min_create_revision: filters[2].max(0),
            max_create_revision: filters[3].max(0),
        }
    }

    fn draw_put(&mut self) -> pb::PutRequest {
        let [ignore_value, ignore_lease] = [(); 2].map(|()| self.rng().percent(Self::KEEPING_PERCENT));
        let has_value = !ignore_value && self.rng().percent(Self::VALUE_PERCENT) || self.is_odd();
        let has_lease = !ignore_lease && self.rng().percent(40) || self.is_odd();
        pb::PutRequest {
            key: if self.is_odd() { Bytes::new() } else { self.draw_key() },
            value: if has_value { self.draw_value() } else { Bytes::new() },
            lease: if has_lease { self.draw_put_lease() } else { 0 },
            prev_kv: self.rng().percent(35),
            ignore_value,
            ignore_lease,
        }
    }

    fn draw_delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.draw_bounds();
        let range_end = if self.rng().percent(Self::SINGLE_PERCENT) { Bytes::new() } else { range_end };
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.rng().percent(50) }
    }

    fn draw_compare(&mut self) -> pb::Compare {
        let (key, range_end) = self.draw_bounds();
        let range_end = if self.rng().percent(60) { Bytes::new() } else { range_end };
        let row = self.guess_row(&key);
        let (off, target) = (*self.rng().pick(&[-1, 0, 0, 1]), self.rng().below(5));
        // At times the value belongs to another target.
        let value = match if self.is_odd() { self.rng().below(6) } else { target } {
            0 => Some(TargetUnion::Version(row.version + off)),
            1 => Some(TargetUnion::CreateRevision(row.create_revision + off)),
            2 => Some(TargetUnion::ModRevision(row.mod_revision + off)),
            3 => Some(TargetUnion::Value(if off == 0 { row.value } else { "v1".into() })),
            4 => Some(TargetUnion::Lease(row.lease + off)),
            _ => None,
        };
        let result = if self.is_odd() { 9 } else { self.rng().below(4) as i32 };
        let target = if self.is_odd() { 9 } else { target as i32 };
        pb::Compare { result, target, key, range_end, target_union: value }
    }
}

/// Draws the parts of one operation of a workload. They are all valid, and each value is unique.
pub(in crate::workloads) struct Parts<'a> {
    client: &'a mut SimClient,
    mark: String,
    values: u64,
    /// The client's newest lease, which may have ended, or 0.
    lease: i64,
}

impl<'a> Parts<'a> {
    pub fn new(client: &'a mut SimClient, lease: i64) -> Self {
        Self { mark: client.mark(), client, values: 0, lease }
    }
}

impl Draws for Parts<'_> {
    const KEEPING_PERCENT: u64 = 4;
    const VALUE_PERCENT: u64 = 100;
    // Otherwise few keys would be left.
    const SINGLE_PERCENT: u64 = 80;

    fn rng(&mut self) -> &mut Rng {
        &mut self.client.rng
    }

    fn is_odd(&mut self) -> bool {
        false
    }

    fn draw_key(&mut self) -> Bytes {
        self.client.key()
    }

    fn draw_bounds(&mut self) -> (Bytes, Bytes) {
        draw_bounds(self.client)
    }

    fn draw_revision(&mut self) -> i64 {
        let (newest, compacted) = (self.client.newest_revision().max(1), lock(&self.client.knowledge).compacted);
        let rng = self.rng();
        match rng.below(5) {
            0 => newest,
            1 => (compacted - 2 + rng.below(5) as i64).max(1),
            2 => newest + rng.below(5) as i64,
            _ => rng.between(1, newest as u64) as i64,
        }
    }

    fn draw_value(&mut self) -> Bytes {
        self.values += 1;
        self.client.value(&self.mark, self.values)
    }

    fn draw_put_lease(&mut self) -> i64 {
        // A lease that has ended gets the whole transaction refused.
        if self.rng().percent(40) { self.lease } else { 0 }
    }

    fn guess_row(&mut self, _key: &[u8]) -> KeyValue {
        let (newest, rng) = (self.client.newest_revision().max(1) as u64, &mut self.client.rng);
        KeyValue {
            version: rng.below(4) as i64,
            create_revision: rng.below(newest + 1) as i64,
            mod_revision: rng.below(newest + 1) as i64,
            value: format!("c{}", rng.below(6)).into(),
            lease: *rng.pick(&[0, self.lease]),
            ..Default::default()
        }
    }
}

/// Draws the start and the end of a range in the key space.
pub(in crate::workloads) fn draw_bounds(client: &mut SimClient) -> (Bytes, Bytes) {
    let from = client.key();
    let to_number = client.rng.below(client.options.keys + 1);
    match client.rng.below(6) {
        0 => (from, Bytes::new()),
        1 => (from, Bytes::from_static(b"\0")),
        2 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        3 => ("k0".into(), "k1".into()),
        // This range may be empty, or end before its start.
        _ => (from, key_name(to_number)),
    }
}
