//! The trace hash: one number over everything that happened in a run. Two runs of the same seed must have the same
//! hash; otherwise something outside the seed has influenced the run.
//!
//! Every delivered byte, every disk call and every response is mixed into it, with its time. That costs a few
//! nanoseconds an event. The disk, the network and the recorder of calls note these events, and `run` puts the hash
//! into its report.

use std::sync::{Arc, Mutex};

use crate::clock::{self, SimTime};
use crate::lock;

/// The kinds of events in the trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum TraceEvent {
    /// A call to a disk: machine, kind of call, file, offset, length.
    Disk = 1,
    /// Bytes that a reader got: connection, end.
    Delivery = 2,
    /// A connection was made, closed or reset.
    Connection = 3,
    /// A client's call ended.
    Response = 4,
    /// A fault struck, or a process started or stopped.
    Fault = 5,
    /// A member drew random bytes.
    Random = 6,
}

#[derive(Debug)]
struct TraceState {
    hash: u64,
    events: u64,
    last_at: SimTime,
    /// A line for each event, if `keep_lines` was called. The lines show where two runs begin to differ.
    lines: Option<Vec<String>>,
}

/// The hash of a run. Clones share it.
#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<TraceState>>);

impl Default for Trace {
    fn default() -> Self {
        let state = TraceState { hash: 0x517c_c1b7_2722_0a95, events: 0, last_at: SimTime::default(), lines: None };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl Trace {
    /// Mixes an event into the hash, with the current simulated time.
    pub fn note(&self, event: TraceEvent, words: &[u64], bytes: &[u8]) {
        let mut state = lock(&self.0);
        state.last_at = clock::now();
        let mut hash = mix(state.hash, state.last_at.as_nanos() << 3 | event as u64);
        for &word in words {
            hash = mix(hash, word);
        }
        // Two checksums with different starting values give 64 bits of the contents.
        let low = crc32c::crc32c(bytes);
        let high = crc32c::crc32c_append(0x9e37_79b9, bytes);
        hash = mix(hash, u64::from(high) << 32 | u64::from(low));
        state.hash = mix(hash, bytes.len() as u64);
        state.events += 1;
        if let Some(lines) = &mut state.lines {
            let preview = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]).escape_default().to_string();
            lines.push(format!("{} {event:?} {words:?} {} {low:08x} {preview}", clock::now(), bytes.len()));
        }
    }

    /// Keeps a line for each event from now on.
    pub fn keep_lines(&self) {
        lock(&self.0).lines = Some(Vec::new());
    }

    /// The lines kept so far.
    pub fn lines(&self) -> Vec<String> {
        lock(&self.0).lines.clone().unwrap_or_default()
    }

    /// The hash so far.
    pub fn hash(&self) -> u64 {
        lock(&self.0).hash
    }

    /// The time of the last event. Threads outside the world may ask for it.
    pub fn last_at(&self) -> SimTime {
        lock(&self.0).last_at
    }

    /// The number of events so far.
    pub fn events(&self) -> u64 {
        lock(&self.0).events
    }
}

/// Mixes a word into a hash. It is the finalizer of splitmix64, a bijection for each word.
fn mix(hash: u64, word: u64) -> u64 {
    let mut mixed = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(events: &[(&[u64], &[u8])]) -> u64 {
        let trace = Trace::default();
        for (words, bytes) in events {
            trace.note(TraceEvent::Disk, words, bytes);
        }
        trace.hash()
    }

    #[test]
    fn a_changed_byte_a_changed_word_and_another_order_change_the_hash() {
        let plain = hash_of(&[(&[1, 2], b"value"), (&[3], b"")]);
        assert_eq!(plain, hash_of(&[(&[1, 2], b"value"), (&[3], b"")]));
        assert_ne!(plain, hash_of(&[(&[1, 2], b"valuf"), (&[3], b"")]));
        assert_ne!(plain, hash_of(&[(&[1, 3], b"value"), (&[3], b"")]));
        assert_ne!(plain, hash_of(&[(&[3], b""), (&[1, 2], b"value")]));
    }
}
