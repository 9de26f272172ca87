//! Counts by prefix, operation, client and user, in a fixed amount of memory.
//!
//! The rows of a table are in buckets of eight. If a bucket is full, a new row replaces the lightest one and inherits
//! its weight, but not its counts (the algorithm Space-Saving). So a row with more than an eighth of its bucket's
//! weight is in the table.
//!
//! Nothing is lost: a replaced row is *folded* into a second table, without its prefix. That table still shows a client
//! that uses a million prefixes. Rows that it replaces in turn are added to one rest.

use std::net::{IpAddr, SocketAddr};
use std::ops::{AddAssign, Deref};
use std::time::Duration;

const BUCKET_ROWS: usize = 8;
const DETAILED_ROWS: usize = 1024;
const FOLDED_ROWS: usize = 256;

/// Longer prefixes are cut.
pub const KEY_BYTES_MAX: usize = 160;

pub type KeyText = ShortText<KEY_BYTES_MAX>;
pub type UserText = ShortText<64>;

/// At most `N` bytes, without an allocation.
#[derive(Clone, Copy)]
pub struct ShortText<const N: usize> {
    length: u8,
    bytes: [u8; N],
}

impl<const N: usize> ShortText<N> {
    /// The first `N` bytes of `text`.
    pub fn cut(text: &[u8]) -> Self {
        const { assert!(N <= u8::MAX as usize) };
        let (length, mut bytes) = (text.len().min(N), [0; N]);
        bytes[..length].copy_from_slice(&text[..length]);
        Self { length: length as u8, bytes }
    }

    fn is_cut_from(&self, text: &[u8]) -> bool {
        **self == text[..text.len().min(N)]
    }
}

impl<const N: usize> Deref for ShortText<N> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

/// What a row counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub calls: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// The durations of the calls together.
    pub nanos: u64,
    /// The events that were sent to watches.
    pub events: u64,
    /// The watches that are open.
    pub watchers: u64,
}

impl Counts {
    /// The counts of one call.
    pub fn call(received_bytes: usize, sent_bytes: usize, took: Duration) -> Self {
        let (received_bytes, sent_bytes) = (received_bytes as u64, sent_bytes as u64);
        Self { calls: 1, received_bytes, sent_bytes, nanos: took.as_nanos() as u64, events: 0, watchers: 0 }
    }

    /// A call costs a member about as much as a kilobyte.
    fn weight(&self) -> u64 {
        (self.calls + self.events + self.watchers) * 1000 + self.received_bytes + self.sent_bytes
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, more: Self) {
        self.calls += more.calls;
        self.received_bytes += more.received_bytes;
        self.sent_bytes += more.sent_bytes;
        self.nanos = self.nanos.saturating_add(more.nanos);
        self.events += more.events;
        self.watchers += more.watchers;
    }
}

/// The keys of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyScope<T> {
    /// The calls concern no keys.
    NoKey,
    Prefix(T),
    /// The calls concern any keys.
    Folded,
}

/// Selects a row. The client's port does not: a client that connects for each call would fill the table.
#[derive(Clone, Copy, Debug)]
pub struct Label<'a> {
    pub scope: KeyScope<&'a [u8]>,
    pub operation: &'static str,
    pub client: Option<SocketAddr>,
    pub user: &'a [u8],
}

impl Label<'_> {
    fn hash(&self) -> u32 {
        let mut hash = match self.client.map(|client| client.ip()) {
            Some(IpAddr::V4(ip)) => crc32c::crc32c(&ip.octets()),
            Some(IpAddr::V6(ip)) => crc32c::crc32c(&ip.octets()),
            None => 0,
        };
        if let KeyScope::Prefix(prefix) = self.scope {
            hash = crc32c::crc32c_append(hash, prefix);
        }
        if !self.user.is_empty() {
            hash = crc32c::crc32c_append(hash, self.user);
        }
        crc32c::crc32c_append(hash, self.operation.as_bytes())
    }
}

struct Row {
    counts: Counts,
    operation: &'static str,
    /// With the port of the last call.
    client: Option<SocketAddr>,
    user: UserText,
    scope: KeyScope<KeyText>,
}

impl Row {
    fn new(label: Label<'_>, counts: Counts) -> Self {
        let scope = match label.scope {
            KeyScope::NoKey => KeyScope::NoKey,
            KeyScope::Prefix(prefix) => KeyScope::Prefix(KeyText::cut(prefix)),
            KeyScope::Folded => KeyScope::Folded,
        };
        Self { counts, operation: label.operation, client: label.client, user: UserText::cut(label.user), scope }
    }

    fn label(&self) -> Label<'_> {
        let scope = match &self.scope {
            KeyScope::NoKey => KeyScope::NoKey,
            KeyScope::Prefix(prefix) => KeyScope::Prefix(&prefix[..]),
            KeyScope::Folded => KeyScope::Folded,
        };
        Label { scope, operation: self.operation, client: self.client, user: &self.user }
    }

    fn has(&self, label: &Label<'_>) -> bool {
        let ip = |client: Option<SocketAddr>| client.map(|client| client.ip());
        self.label().scope == label.scope
            && self.operation == label.operation
            && ip(self.client) == ip(label.client)
            && self.user.is_cut_from(label.user)
    }
}

#[derive(Clone, Copy, Default)]
struct Slot {
    /// 0 if the slot is free.
    weight: u64,
    hash: u32,
    row: u32,
}

struct Table {
    buckets: Vec<[Slot; BUCKET_ROWS]>,
    /// Its capacity is that of the buckets, so it never allocates again.
    rows: Vec<Row>,
}

impl Table {
    fn new(rows: usize) -> Self {
        assert!(rows.is_power_of_two() && rows >= BUCKET_ROWS);
        Self { buckets: vec![Default::default(); rows / BUCKET_ROWS], rows: Vec::with_capacity(rows) }
    }

    /// Adds to the row of `label`. Calls `replaced` with the row that has to make room for it, if there is one.
    fn add(&mut self, label: Label<'_>, counts: Counts, replaced: impl FnOnce(&Row)) {
        let (hash, weight, mask) = (label.hash(), counts.weight().max(1), self.buckets.len() - 1);
        let (bucket, rows) = (&mut self.buckets[hash as usize & mask], &mut self.rows);
        let is_its = |slot: &&mut Slot| slot.hash == hash && slot.weight > 0 && rows[slot.row as usize].has(&label);
        if let Some(slot) = bucket.iter_mut().find(is_its) {
            slot.weight += weight;
            let row = &mut rows[slot.row as usize];
            row.counts += counts;
            row.client = label.client;
            return;
        }
        let slot = bucket.iter_mut().min_by_key(|slot| slot.weight).expect("a bucket has slots");
        if slot.weight == 0 {
            slot.row = rows.len() as u32;
            rows.push(Row::new(label, counts));
        } else {
            let row = &mut rows[slot.row as usize];
            replaced(row);
            *row = Row::new(label, counts);
        }
        (slot.hash, slot.weight) = (hash, slot.weight + weight);
    }
}

/// The counts of all rows and the rest add up to all that was added.
pub struct Tally {
    detailed: Table,
    folded: Table,
    rest: Counts,
}

impl Tally {
    pub fn new() -> Self {
        Self { detailed: Table::new(DETAILED_ROWS), folded: Table::new(FOLDED_ROWS), rest: Counts::default() }
    }

    /// Adds `counts` to the row of `label`, whose prefix has at most [`KEY_BYTES_MAX`] bytes.
    pub fn add(&mut self, label: Label<'_>, counts: Counts) {
        let Self { detailed, folded, rest } = self;
        let mut fold = |label: Label<'_>, counts| {
            folded.add(Label { scope: KeyScope::Folded, ..label }, counts, |row| *rest += row.counts);
        };
        if label.scope == KeyScope::Folded {
            return fold(label, counts);
        }
        detailed.add(label, counts, |row| fold(row.label(), row.counts));
    }

    /// Adds all counts of `other`.
    pub fn absorb(&mut self, other: &Tally) {
        other.rows().for_each(|(label, counts)| self.add(label, counts));
        self.rest += other.rest;
    }

    /// All rows, in no particular order.
    pub fn rows(&self) -> impl Iterator<Item = (Label<'_>, Counts)> {
        self.detailed.rows.iter().chain(&self.folded.rows).map(|row| (row.label(), row.counts))
    }

    /// The counts that are in no row.
    pub fn rest(&self) -> Counts {
        self.rest
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn call(tally: &mut Tally, prefix: &str, client: u32, port: u16) {
        let client = Some(SocketAddr::from((Ipv4Addr::from(client), port)));
        let label = Label { scope: KeyScope::Prefix(prefix.as_bytes()), operation: "get", client, user: b"ann" };
        tally.add(label, Counts::call(10, 20, Duration::from_nanos(3)));
    }

    fn calls(tally: &Tally, is_meant: impl Fn(&Label<'_>) -> bool) -> u64 {
        tally.rows().filter(|(label, _)| is_meant(label)).map(|(_, counts)| counts.calls).sum()
    }

    #[test]
    fn the_ports_of_a_client_share_a_row() {
        let mut tally = Tally::new();
        (1..=5000).for_each(|port| call(&mut tally, "/a/", 1, port));
        let rows: Vec<_> = tally.rows().map(|(label, counts)| (label.client.unwrap().port(), counts)).collect();
        let counts =
            Counts { calls: 5000, received_bytes: 50_000, sent_bytes: 100_000, nanos: 15_000, ..Counts::default() };
        assert_eq!(rows, [(5000, counts)]);
    }

    #[test]
    fn a_busy_prefix_and_a_busy_client_stand_out_of_a_flood() {
        let mut tally = Tally::new();
        for number in 0..100_000 {
            call(&mut tally, &format!("/{number}/"), 1, 1);
            // It comes late, when the table is full, and makes 1 % of the calls.
            if number >= 50_000 && number % 100 == 0 {
                call(&mut tally, "/hot/", 2, 1);
            }
        }
        assert!(calls(&tally, |label| label.scope == KeyScope::Prefix(&b"/hot/"[..])) >= 490);
        assert_eq!(calls(&tally, |label| label.client.unwrap().ip() == Ipv4Addr::from(1)), 100_000);
    }

    #[test]
    fn memory_is_fixed_and_the_sum_is_exact_whatever_the_labels_are() {
        let (mut tally, mut other) = (Tally::new(), Tally::new());
        for number in 0..20_000 {
            call(if number % 2 == 0 { &mut tally } else { &mut other }, &format!("/{number}/"), number, 1);
        }
        tally.absorb(&other);
        assert_eq!((tally.detailed.rows.capacity(), tally.folded.rows.capacity()), (DETAILED_ROWS, FOLDED_ROWS));
        assert_eq!(calls(&tally, |_| true) + tally.rest().calls, 20_000);
        assert!((DETAILED_ROWS + FOLDED_ROWS) * (size_of::<Row>() + size_of::<Slot>()) < 450 << 10);
    }
}
