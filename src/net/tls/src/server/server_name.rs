//! Accepts clients whose server name (SNI) is no host name, such as `etcd:2379` or `[::1]`. Go's servers accept any, and
//! a server here has one certificate whatever the name is. rustls 0.23 refuses such a handshake, and has no switch.
//!
//! So [`hide`] gives that extension of the client's hello a private type, which rustls ignores. Both sides hash and sign
//! the hello as the client has sent it. So on these connections, and only there, [`restoring`] hashes the original bytes,
//! and the verifier calls [`restored`]. A third party that makes the same change only takes the name out of the log.

use std::borrow::Cow;
use std::sync::LazyLock;

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

/// Types of extensions. The second is in the range for private use.
const SERVER_NAME: [u8; 2] = [0, 0];
const HIDDEN: [u8; 2] = [0xff, 0x5a];

/// Types of records, and of a handshake message.
const CHANGE_CIPHER_SPEC: u8 = 20;
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;

const RECORD_HEADER_BYTES: usize = 5;
const RECORD_BYTES_MAX: usize = 1 << 14;
/// A hello in more records is passed on as it is.
const RECORDS_MAX: usize = 8;

/// What [`hide`] has found.
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    /// More bytes are needed.
    Incomplete,
    /// This many bytes can be passed on. A second hello may follow, if the server asks for another key.
    Passed(usize),
    /// Nothing needs to be hidden, now or later.
    Nothing,
}

/// Hides an invalid server name, if `records` begins with a client's hello.
pub fn hide(records: &mut [u8]) -> Found {
    let (mut bodies, mut end) = (Vec::new(), 0);
    let (mut has_bytes, mut needs_bytes) = (0, 1);
    while has_bytes < needs_bytes {
        let Some(&[kind, _, _, high, low]) = records[end..].first_chunk() else { return Found::Incomplete };
        let len_bytes = usize::from(u16::from_be_bytes([high, low]));
        let is_plain = kind == HANDSHAKE || (kind == CHANGE_CIPHER_SPEC && end == 0);
        if !is_plain || len_bytes > RECORD_BYTES_MAX || bodies.len() == RECORDS_MAX {
            return Found::Nothing;
        }
        let body = end + RECORD_HEADER_BYTES..end + RECORD_HEADER_BYTES + len_bytes;
        let Some(content) = records.get(body.clone()) else { return Found::Incomplete };
        match content {
            _ if kind == CHANGE_CIPHER_SPEC => return Found::Passed(body.end),
            [CLIENT_HELLO, a, b, c, ..] if end == 0 => needs_bytes = 4 + u32::from_be_bytes([0, *a, *b, *c]) as usize,
            _ if end == 0 => return Found::Nothing,
            _ => {}
        }
        (has_bytes, end) = (has_bytes + len_bytes, body.end);
        bodies.push(body);
    }
    let places = bodies.into_iter().flatten();
    let hello: Vec<u8> = places.clone().map(|at| records[at]).collect();
    // The name follows the length of the list, its kind and its own length.
    let is_invalid =
        |(_, content): &(usize, &[u8])| content.get(5..).is_some_and(|name| ServerName::try_from(name).is_err());
    let Some((at, _)) = extension(&hello, SERVER_NAME).filter(is_invalid) else { return Found::Nothing };
    places.skip(at).zip(HIDDEN).for_each(|(at, byte)| records[at] = byte);
    Found::Passed(end)
}

/// The offset and the content of an extension, if `messages` begins with a client's hello that has it.
fn extension(messages: &[u8], wanted: [u8; 2]) -> Option<(usize, &[u8])> {
    // The end of the field at `at`, which begins with its length in `width` bytes.
    let after = |at: usize, width: usize| {
        let len_bytes = messages.get(at..at + width)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        Some(at + width + len_bytes)
    };
    messages.first().filter(|kind| **kind == CLIENT_HELLO)?;
    // The header, the version and the random bytes; then the session, the cipher suites and the compressions.
    let extensions = after(after(after(4 + 2 + 32, 1)?, 2)?, 1)?;
    let (mut at, end) = (extensions + 2, after(1, 3)?);
    while at < end {
        let next = after(at + 2, 2)?;
        if messages[at..at + 2] == wanted {
            return Some((at, messages.get(at + 4..next)?));
        }
        at = next;
    }
    None
}

/// Messages of a handshake as the client has sent them.
pub fn restored(messages: &[u8]) -> Cow<'_, [u8]> {
    let Some((at, _)) = extension(messages, HIDDEN) else { return messages.into() };
    [&messages[..at], &SERVER_NAME, &messages[at + 2..]].concat().into()
}

/// The cryptography of `provider` for a connection whose server name is hidden.
pub fn restoring(provider: &CryptoProvider) -> CryptoProvider {
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| aws_lc_rs::ALL_CIPHER_SUITES.iter().map(with_restoring_hash).collect());
    let same = |suite: &SupportedCipherSuite| SUITES.iter().find(|own| own.suite() == suite.suite()).copied();
    CryptoProvider { cipher_suites: provider.cipher_suites.iter().filter_map(same).collect(), ..provider.clone() }
}

/// rustls wants suites that live for ever. Each is made once.
fn with_restoring_hash(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Restoring(common.hash_provider))),
        ..*common
    };
    match *suite {
        SupportedCipherSuite::Tls12(suite) => SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite {
            common: common(&suite.common),
            ..*suite
        }))),
        SupportedCipherSuite::Tls13(suite) => SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
            common: common(&suite.common),
            ..*suite
        }))),
    }
}

/// A hash function, or a hash in progress. rustls passes each hello in one piece.
struct Restoring<T>(T);

impl Hash for Restoring<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(&restored(data))
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for Restoring<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&restored(data));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_length(width: usize, content: &[u8]) -> Vec<u8> {
        [&content.len().to_be_bytes()[size_of::<usize>() - width..], content].concat()
    }

    fn hello(name: &str) -> Vec<u8> {
        let list = with_length(2, &[&[0][..], &with_length(2, name.as_bytes())].concat());
        let extensions = with_length(2, &[&[0, 23, 0, 0, 0, 0][..], &with_length(2, &list)].concat());
        [&[CLIENT_HELLO][..], &with_length(3, &[&[3; 34][..], &[0, 0, 2, 0x13, 1, 1, 0], &extensions].concat())]
            .concat()
    }

    fn records(message: &[u8], bytes: usize) -> Vec<u8> {
        message.chunks(bytes).flat_map(|part| [&[HANDSHAKE, 3, 1][..], &with_length(2, part)].concat()).collect()
    }

    #[test]
    fn only_an_invalid_name_is_hidden_wherever_the_records_end() {
        for name in ["etcd", "127.0.0.1"] {
            assert_eq!(hide(&mut records(&hello(name), 100)), Found::Nothing);
        }
        let sent = hello("etcd:2379");
        for bytes in 10..=sent.len() {
            let mut seen = records(&sent, bytes);
            assert!((0..seen.len()).all(|cut| hide(&mut seen[..cut]) == Found::Incomplete));
            assert_eq!(hide(&mut seen), Found::Passed(seen.len()));
            let parts = seen.chunks(RECORD_HEADER_BYTES + bytes);
            let message: Vec<u8> = parts.flat_map(|record| record[RECORD_HEADER_BYTES..].to_vec()).collect();
            assert!(extension(&message, SERVER_NAME).is_none() && restored(&message) == sent);
        }
    }

    #[test]
    fn no_damaged_hello_panics() {
        let whole = records(&hello("[::1]"), 30);
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut damaged = whole.clone();
            damaged[at] = byte;
            assert!(!matches!(hide(&mut damaged), Found::Passed(bytes) if bytes > whole.len()));
            assert_eq!(restored(&damaged[5..]).len(), whole.len() - 5);
        }
    }
}
