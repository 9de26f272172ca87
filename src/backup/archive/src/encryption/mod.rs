//! Encryption to public keys, in the format of the program `age`. A writer needs no private key.
//!
//! `age` takes its random numbers from the operating system, so simulated members never encrypt.

#[cfg(not(feature = "encryption"))]
mod absent;
#[cfg(feature = "encryption")]
mod present;

#[cfg(not(feature = "encryption"))]
pub use absent::{Identities, Recipients};
#[cfg(feature = "encryption")]
pub use present::{Encrypting, Identities, Recipients};

/// True if a file that begins with these bytes is one of `age`, binary or armored. 32 bytes are enough.
pub fn is_encrypted(first_bytes: &[u8]) -> bool {
    first_bytes.starts_with(b"age-encryption.org/") || first_bytes.starts_with(b"-----BEGIN AGE ENCRYPTED FILE")
}
