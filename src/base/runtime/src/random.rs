//! Random numbers. The operating system seeds them in production, and the run's seed in a simulation. A member draws
//! its ids, tokens, salts and election timeouts from `Random`.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;

/// A source of random bytes.
pub trait Random {
    /// Fills `buffer` with random bytes.
    fn fill_random(&self, buffer: &mut [u8]);

    /// Returns 64 random bits.
    fn random_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill_random(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

/// Creates a generator that is seeded from `source`, for a component that needs many random numbers. The same seed
/// yields the same numbers in every version (ChaCha8).
pub fn generator(source: &(impl Random + ?Sized)) -> ChaCha8Rng {
    let mut seed = [0; 32];
    source.fill_random(&mut seed);
    ChaCha8Rng::from_seed(seed)
}
