//! Checks that the memory and the time of a run are in proportion to its input.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::allocation::peak_during;

/// A run fails only if it costs too much this often in a row. The first one may fill tables that are made once, and a
/// busy machine makes any one slower.
const ATTEMPTS: usize = 3;

/// Which costs of a run are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Measured {
    /// The result is the same on each machine.
    Memory,
    /// Also the processor time.
    MemoryAndTime,
}

/// What a run may cost: a fixed amount, and a further one for each byte of its input. The times are for instrumented
/// code, which is several times slower.
#[derive(Clone, Copy)]
pub struct Allowance {
    pub fixed_bytes: usize,
    pub bytes_per_byte: usize,
    pub fixed_time: Duration,
    pub time_per_byte: Duration,
}

impl Allowance {
    /// For a parser.
    pub const PARSER: Self = Self {
        fixed_bytes: 1 << 20,
        bytes_per_byte: 32,
        fixed_time: Duration::from_millis(30),
        time_per_byte: Duration::from_micros(4),
    };

    /// For a parser that makes a struct of a hundred bytes or more from two bytes.
    pub const TREE: Self = Self { bytes_per_byte: 400, time_per_byte: Duration::from_micros(20), ..Self::PARSER };

    /// For a target that builds whole files or stores from a few bytes.
    pub const DECISIONS: Self = Self {
        fixed_bytes: 32 << 20,
        bytes_per_byte: 1 << 10,
        fixed_time: Duration::from_millis(500),
        time_per_byte: Duration::from_millis(1),
    };

    /// Calls `run`, and panics if that costs too much.
    pub fn check(&self, name: &str, input: &[u8], measured: Measured, run: impl Fn(&[u8])) {
        let len = input.len();
        let bytes_max = self.fixed_bytes + self.bytes_per_byte * len;
        let time_max = self.fixed_time + self.time_per_byte * len as u32;
        let now = || if measured == Measured::MemoryAndTime { processor_time() } else { Duration::ZERO };
        for attempt in 1.. {
            let begun = now();
            let bytes = peak_during(|| run(input));
            let time = now() - begun;
            if bytes <= bytes_max && time <= time_max {
                return;
            }
            assert!(
                attempt < ATTEMPTS,
                "{name} is out of proportion: {len} bytes take {bytes} bytes of memory ({bytes_max} are allowed) and \
                 {time:?} ({time_max:?} are allowed). They begin with \"{}\"",
                input[..len.min(400)].escape_ascii()
            );
        }
    }
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("it is not negative")
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    fn copies(count: usize) -> impl Fn(&[u8]) {
        move |input| drop(black_box(vec![input.to_vec(); count]))
    }

    #[test]
    fn memory_that_is_freed_in_between_does_not_add_up() {
        Allowance::PARSER.check("it", &[1; 1 << 16], Measured::Memory, |input| (0..9).for_each(|_| copies(30)(input)));
    }

    #[test]
    #[should_panic(expected = "out of proportion")]
    fn many_small_allocations_count_together() {
        Allowance::PARSER.check("it", &[1; 1 << 16], Measured::Memory, copies(60));
    }

    #[test]
    #[should_panic(expected = "out of proportion")]
    fn too_much_time_is_a_failure() {
        Allowance::PARSER.check("it", &[], Measured::MemoryAndTime, |_| {
            let end = processor_time() + Allowance::PARSER.fixed_time;
            while processor_time() <= end {}
        });
    }
}
