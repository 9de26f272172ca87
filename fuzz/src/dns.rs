//! Fuzz target `dns`: answers of DNS servers, which an attacker can forge.
//!
//! The inputs are arbitrary bytes after a header and a question that match the query. Reading must not panic, its
//! memory must be bounded, and the target of every record must be a possible host name.

use quorate_runtime_tokio::dns::message::{DnsAnswer, read_answer, write_query, write_reverse_query};

use crate::allocation::largest_during;
use crate::input::FuzzInput;

/// The largest allowed allocation. A message has at most 64 KiB, and a record is larger in memory than in the message.
const BYTES_MAX: usize = 256 << 10;

/// Runs the target on one input.
pub fn run(input: &[u8]) {
    let mut source = FuzzInput::new(input);
    let is_reverse = source.byte() % 2 == 1;
    let query = match is_reverse {
        true => write_reverse_query(1, [10, 0, 0, 1].into()),
        false => write_query(1, "_etcd-server._tcp.example.org").expect("a valid name"),
    };
    let mut message = query.clone();
    // The flag of an answer, and the number of its records.
    (message[2], message[7]) = (0x80, source.byte() % 16);
    while !source.is_empty() {
        match source.byte() % 4 {
            // A record of the question's name, whose length may be wrong.
            0 if is_reverse => message.extend([0xc0, 12, 0, 12, 0, 1, 0, 0, 0, 60, 0, 2 + source.byte() % 4]),
            0 => message.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, 8 + source.byte() % 4, 0, 0, 0, 0, 9, 76]),
            // A pointer to an earlier place, or a later one.
            1 => message.extend([0xc0, source.byte()]),
            2 => message.extend([1, b'a' + source.byte() % 26]),
            _ => {
                let len_bytes = usize::from(source.byte() % 32);
                message.extend(source.bytes(len_bytes));
            }
        }
    }
    let (answer, largest_bytes) = largest_during(|| read_answer(&query, &message));
    let names = match answer {
        Some(DnsAnswer::Records(records)) => records.into_iter().map(|record| record.target).collect(),
        Some(DnsAnswer::Names(names)) => names,
        _ => Vec::new(),
    };
    let is_host = |name: &str| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    assert!(names.iter().all(|name| !name.is_empty() && is_host(name)), "{names:?}");
    assert!(largest_bytes <= BYTES_MAX, "{largest_bytes} bytes allocated at once for {} bytes", message.len());
}
