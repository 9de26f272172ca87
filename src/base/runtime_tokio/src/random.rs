//! Implements `Random` of `quorate_runtime` with one ChaCha8 generator per process, which the kernel seeds once. A call
//! takes a short lock, and makes no system call.

use std::io;
use std::sync::PoisonError;

use quorate_runtime::random::Random;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::TokioRuntime;

/// Creates a generator with an unpredictable seed. Early at boot this waits until the kernel has gathered entropy.
pub(crate) fn seeded() -> io::Result<ChaCha8Rng> {
    let mut seed = [0; 32];
    let mut filled = 0;
    while filled < seed.len() {
        match getrandom(&mut seed[filled..], GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(ChaCha8Rng::from_seed(seed))
}

impl Random for TokioRuntime {
    fn fill_random(&self, buffer: &mut [u8]) {
        // A panic of another thread cannot leave the generator in an invalid state, so a poisoned lock is ignored.
        self.random.lock().unwrap_or_else(PoisonError::into_inner).fill_bytes(buffer);
    }
}
