//! What a fuzz target is, how it gets its inputs, and how it runs one.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use crate::cost::{Allowance, Measured};
use crate::mutation;
use crate::parsers::Parser;

/// A fuzz target.
pub struct FuzzTarget {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) code: Code,
    /// Maximum length of an input.
    pub input_bytes_max: usize,
    /// Number of iterations in a smoke run.
    pub(crate) smoke_iterations: u64,
}

/// What a target does with an input.
pub enum Code {
    /// The function makes its decisions from the bytes.
    Decides(fn(&[u8])),
    /// The first byte chooses a parser, which gets the other bytes.
    Parses(&'static [Parser]),
}

/// How many random inputs a search begins with, if the target has no examples.
const RANDOM_EXAMPLES: u64 = 32;

impl FuzzTarget {
    /// Runs one input. Panics if the tested code misbehaves, or costs too much.
    pub fn run(&self, input: &[u8], measured: Measured) {
        match self.code {
            Code::Decides(run) => Allowance::DECISIONS.check(self.name, input, measured, run),
            Code::Parses(parsers) => {
                let Some((choice, text)) = input.split_first() else { return };
                let Parser { name, run, allowance, .. } = &parsers[usize::from(*choice) % parsers.len()];
                allowance.check(name, text, measured, run);
                if let Some(long) = mutation::stretched(text) {
                    allowance.check(name, &long, measured, run);
                }
            }
        }
    }

    /// The inputs with which a search begins.
    pub fn examples(&self) -> Vec<Vec<u8>> {
        let Code::Parses(parsers) = self.code else {
            return (0..RANDOM_EXAMPLES).map(|iteration| self.input(&[], 0, iteration)).collect();
        };
        let of_parser = |(choice, parser): (u8, &Parser)| {
            (parser.examples)().into_iter().map(move |example| [&[choice], &example[..]].concat())
        };
        (0..).zip(parsers).flat_map(of_parser).collect()
    }

    /// The input of one iteration: one of the target's `examples` with changes, or random bytes of any length.
    pub(crate) fn input(&self, examples: &[Vec<u8>], seed: u64, iteration: u64) -> Vec<u8> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ iteration.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        if let Code::Parses(_) = self.code {
            return mutation::changed_example(examples, &mut rng);
        }
        let mut input = vec![0; rng.next_u64() as usize % (self.input_bytes_max + 1)];
        rng.fill_bytes(&mut input);
        input
    }
}
