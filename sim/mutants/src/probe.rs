//! The functions that a probed copy of the product calls. This file becomes a module of that copy's `quorate-runtime`.
//!
//! Each probe has a number. It is *reached* when its statement runs, or when its mutant would decide differently.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The variable with the numbers of the mutants that are on, separated by spaces.
pub const MUTANTS: &str = "QUORATE_MUTANTS";
/// The variable with the file that gets the numbers of the probes that were reached.
pub const REACHED_FILE: &str = "QUORATE_REACHED";
/// All probes have a number below this one.
pub const PROBES_MAX: usize = 1 << 17;

static IS_ON: [AtomicBool; PROBES_MAX] = [const { AtomicBool::new(false) }; PROBES_MAX];
static IS_REACHED: [AtomicBool; PROBES_MAX] = [const { AtomicBool::new(false) }; PROBES_MAX];

/// Writes the file of reached probes when it is dropped.
pub struct Probes;

/// Switches on the mutants that the environment names.
pub fn start() -> Probes {
    for number in std::env::var(MUTANTS).unwrap_or_default().split_whitespace() {
        IS_ON[number.parse::<usize>().expect("a mutant has a number")].store(true, Relaxed);
    }
    Probes
}

impl Drop for Probes {
    fn drop(&mut self) {
        let Ok(file) = std::env::var(REACHED_FILE) else { return };
        let reached = (0..PROBES_MAX).filter(|&probe| IS_REACHED[probe].load(Relaxed));
        let text: String = reached.map(|probe| format!("{probe}\n")).collect();
        std::fs::write(file, text).expect("the file of reached probes can be written");
    }
}

/// Records that a probe was reached.
#[inline]
pub fn reach(probe: usize) {
    IS_REACHED[probe].store(true, Relaxed);
}

/// True if the mutant is on. Call it only where that changes a decision.
#[inline]
pub fn errs(mutant: usize) -> bool {
    reach(mutant);
    IS_ON[mutant].load(Relaxed)
}

/// A condition with three mutants: never true, always true, and negated.
#[inline]
pub fn condition(first: usize, holds: bool) -> bool {
    holds != (errs(first + usize::from(!holds)) | errs(first + 2))
}

/// `a < b`, or `a <= b` with `or_equal`. The mutant decides the other way if both are equal.
#[inline]
pub fn less<T: PartialOrd + ?Sized>(mutant: usize, or_equal: bool, a: &T, b: &T) -> bool {
    if a == b { or_equal != errs(mutant) } else { a < b }
}

/// `a > b`, or `a >= b` with `or_equal`, with the mutant of [`less`].
#[inline]
pub fn greater<T: PartialOrd + ?Sized>(mutant: usize, or_equal: bool, a: &T, b: &T) -> bool {
    less(mutant, or_equal, b, a)
}
