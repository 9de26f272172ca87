//! Random numbers that follow from the seed, with an independent stream for each purpose. So one more draw in one place
//! does not change any other decision of the run. The plan, the faults, the clients and the parts of the world each
//! have streams of their own; most get them from `World::rng`.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Rng {
    generator: ChaCha8Rng,
}

impl Rng {
    /// The stream named `stream` of a seed.
    pub fn new(seed: u64, stream: &str) -> Self {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        // FNV-1a with three different starting values. There are few names and they are short, and the hash only has to
        // tell them apart.
        for (lane, chunk) in key[8..].chunks_mut(8).enumerate() {
            let mut hash = 0xcbf2_9ce4_8422_2325_u64 ^ (lane as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            for byte in stream.bytes() {
                hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
            }
            chunk.copy_from_slice(&hash.to_le_bytes());
        }
        Self { generator: ChaCha8Rng::from_seed(key) }
    }

    /// A new stream that depends on this one and on a name.
    pub fn fork(&mut self, stream: &str) -> Rng {
        Rng::new(self.bits(), stream)
    }

    /// 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.generator.next_u64()
    }

    /// Fills `buffer`.
    pub fn fill(&mut self, buffer: &mut [u8]) {
        self.generator.fill_bytes(buffer);
    }

    /// A number below `limit`, or 0 if `limit` is 0. For the small limits used here the bias is below 2⁻³².
    pub fn below(&mut self, limit: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(limit)) >> 64) as u64
    }

    /// A number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "empty range {low}..={high}");
        low + self.below((high - low).saturating_add(1))
    }

    /// A number in `low..=high`. Each order of magnitude is equally likely, so small numbers come as often as large
    /// ones.
    pub fn magnitude(&mut self, low: u64, high: u64) -> u64 {
        assert!(0 < low && low <= high, "bad range {low}..={high}");
        let top = self.between(u64::from(low.ilog2()), u64::from(high.ilog2()));
        let bucket_low = (1 << top).max(low);
        let bucket_high = ((1_u64 << top) - 1 + (1_u64 << top)).min(high);
        self.between(bucket_low, bucket_high)
    }

    /// True in `percent` of 100 cases.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// True in `parts` of a million cases.
    pub fn per_million(&mut self, parts: u64) -> bool {
        parts > 0 && self.below(1_000_000) < parts
    }

    /// One of `items`.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        assert!(!items.is_empty(), "nothing to pick from");
        &items[self.below(items.len() as u64) as usize]
    }
}

/// The distribution of a duration in nanoseconds: a base, a uniform spread, and rarely a long tail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// The shortest duration.
    pub base_ns: u64,
    /// A uniform draw up to this is added.
    pub spread_ns: u64,
    /// In this many of a million cases the tail is added, too.
    pub tail_per_million: u64,
    /// The tail is a uniform draw up to this.
    pub tail_ns: u64,
}

impl Latency {
    /// Draws one duration.
    pub fn draw(&self, rng: &mut Rng) -> u64 {
        let mut total_ns = self.base_ns + rng.below(self.spread_ns + 1);
        if rng.per_million(self.tail_per_million) {
            total_ns += rng.below(self.tail_ns + 1);
        }
        total_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_stable_and_independent() {
        let draw = |seed, name| Rng::new(seed, name).bits();
        assert_eq!(draw(1, "net"), draw(1, "net"));
        assert_ne!(draw(1, "net"), draw(2, "net"));
        assert_ne!(draw(1, "net"), draw(1, "disk"));
    }

    #[test]
    fn draws_stay_in_their_ranges() {
        let mut rng = Rng::new(7, "ranges");
        let mut seen_small = false;
        for _ in 0..1000 {
            assert!((3..=9).contains(&rng.between(3, 9)));
            let drawn = rng.magnitude(5, 100_000);
            assert!((5..=100_000).contains(&drawn));
            seen_small |= drawn < 50;
        }
        assert!(seen_small, "magnitudes are drawn, not values");
        assert!(!rng.percent(0) && rng.percent(100));
    }
}
