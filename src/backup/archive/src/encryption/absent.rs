//! A build without the feature `encryption`, which refuses all keys and all encrypted input.

use std::fmt;
use std::io::{self, Read};

use quorate_runtime::Rt;
use quorate_types::missing_feature;

/// Public keys. This build cannot have any.
#[derive(Clone, Debug)]
pub enum Recipients {}

impl Recipients {
    /// Fails with the name of the missing feature.
    pub fn read(_: &Rt, _list: &str) -> Result<Self, String> {
        Err(missing_feature("encrypting", "encryption"))
    }

    pub(crate) fn encrypt_all(&self, _content: &[bytes::Bytes]) -> io::Result<Vec<u8>> {
        match *self {}
    }
}

impl fmt::Display for Recipients {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

/// Private keys. This build has none.
#[derive(Clone, Default)]
pub struct Identities(());

impl Identities {
    /// Fails with the name of the missing feature, unless `files` is empty.
    pub fn read(_: &Rt, files: &str) -> Result<Self, String> {
        if files.is_empty() { Ok(Self(())) } else { Err(missing_feature("--identity", "encryption")) }
    }

    /// Fails with the rest of a sentence that begins with the input's name.
    pub fn decrypt<R: Read>(&self, _input: R) -> Result<R, String> {
        Err(missing_feature("is encrypted; reading it", "encryption"))
    }
}
