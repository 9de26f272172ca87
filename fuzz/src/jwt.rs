//! Fuzz target `jwt`: verifies signed tokens that were changed, that have unusual claims, or that have a wrong
//! signature.
//!
//! A changed token must be refused, and so must one that another key or another method has signed. If the right key has
//! signed a token, the token is valid exactly in the period that its claims `nbf` and `exp` give.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quorate_jwt::{TokenClaims, TokenKind, TokenSigner, token_kind};
use quorate_runtime::clock::WallTime;

use crate::allocation::largest_during;
use crate::certificates::key;
use crate::input::FuzzInput;

/// Allowance for memory that does not depend on the token.
const FIXED_BYTES: usize = 64 << 10;

const NOW_SECS: u64 = 1_800_000_000;
const SECRET: &[u8] = b"secret";

/// The signers with which members verify tokens, and a valid token of each method.
struct MemberSigners {
    /// The method HS256, with [`SECRET`].
    shared: Arc<dyn TokenSigner>,
    /// The method EdDSA. `pair` has both keys, and `verifier` has only the public key.
    pair: Arc<dyn TokenSigner>,
    verifier: Arc<dyn TokenSigner>,
    public_pem: String,
    /// Valid tokens of both methods.
    valid: [String; 2],
}

fn claims() -> TokenClaims {
    TokenClaims { username: "ann".to_owned(), revision: 7 }
}

fn now() -> WallTime {
    WallTime::from_unix_nanos(NOW_SECS * 1_000_000_000)
}

fn members() -> &'static MemberSigners {
    static MEMBERS: OnceLock<MemberSigners> = OnceLock::new();
    MEMBERS.get_or_init(|| {
        let public_pem = key(3).public_key_pem();
        let files = BTreeMap::from([
            ("secret", SECRET.to_vec()),
            ("private", key(3).serialize_pem().into_bytes()),
            ("public", public_pem.clone().into_bytes()),
        ]);
        let read = |name: &str| files.get(name).cloned().ok_or_else(|| "missing".to_owned());
        let signer = |options: &str| match token_kind(&format!("jwt,{options}"), TokenKind::None, &read) {
            Ok(TokenKind::Signed(signer)) => signer,
            other => panic!("{other:?}"),
        };
        let shared = signer("sign-method=HS256,priv-key=secret");
        let pair = signer("sign-method=EdDSA,priv-key=private,pub-key=public");
        let valid = [&shared, &pair].map(|signer| signer.sign(&claims(), now()).expect("it has the key"));
        MemberSigners { shared, pair, verifier: signer("sign-method=EdDSA,pub-key=public"), public_pem, valid }
    })
}

/// Runs the target on one input.
pub fn run(input: &[u8]) {
    let members = members();
    let mut source = FuzzInput::new(input);
    let (token, expected) = match source.byte() % 4 {
        0 => (String::from_utf8_lossy(source.bytes(usize::MAX)).into_owned(), None),
        1 => {
            let valid = &members.valid[usize::from(source.byte() % 2)];
            let token = changed(valid, &mut source);
            let is_valid = members.valid.contains(&token);
            (token, is_valid.then(claims))
        }
        2 => forged(members, &mut source),
        _ => strange(&mut source),
    };
    let all = [&members.shared, &members.pair, &members.verifier];
    let (found, largest_bytes) = largest_during(|| all.map(|signer| signer.verify(&token, now())));
    let accepted = found.iter().flatten().next();
    assert_eq!(accepted, expected.as_ref(), "{token}");
    assert_eq!(found[1], found[2], "the private key is not needed to verify {token}");
    assert!(found[0].is_none() || found[1].is_none(), "two methods accept {token}");
    let limit_bytes = FIXED_BYTES + 16 * token.len();
    assert!(largest_bytes <= limit_bytes, "{largest_bytes} bytes allocated at once for {} bytes", token.len());
}

/// Replaces, removes, repeats or exchanges letters of a token.
fn changed(token: &str, source: &mut FuzzInput<'_>) -> String {
    let mut letters = token.as_bytes().to_vec();
    for _ in 0..source.byte() % 3 {
        let (at, other) = (source.below(letters.len()), source.below(letters.len()));
        match source.byte() % 5 {
            0 => letters[at] = source.byte() & 0x7f,
            1 => drop(letters.drain(at.min(other)..at.max(other))),
            2 => letters.extend_from_within(at.min(other)..),
            3 => letters.swap(at, other),
            _ => letters.insert(at, b'.'),
        }
        if letters.is_empty() {
            break;
        }
    }
    String::from_utf8_lossy(&letters).into_owned()
}

fn signed(header: &str, content: &str, secret: &[u8]) -> String {
    let message = [header, content].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message.as_bytes());
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// A token that names a user, but has no valid signature for the method in its header.
fn forged(members: &MemberSigners, source: &mut FuzzInput<'_>) -> (String, Option<TokenClaims>) {
    let method = ["none", "HS256", "EdDSA", "None", "HS384", ""][usize::from(source.byte() % 6)];
    let header = format!(r#"{{"alg":"{method}","typ":"JWT"}}"#);
    let content = format!(r#"{{"exp":{},"revision":7,"username":"root"}}"#, NOW_SECS + 60);
    // A public key is known to everyone, so it must not count as a secret.
    let secret = [b"".as_slice(), b"guess", members.public_pem.as_bytes()][usize::from(source.byte() % 3)];
    let token = signed(&header, &content, secret);
    let message = token.rsplit_once('.').map(|(message, _)| message).unwrap_or_default();
    (if source.byte() < 60 { format!("{message}.") } else { token }, None)
}

/// A token with a valid signature, whose content a member would not write.
fn strange(source: &mut FuzzInput<'_>) -> (String, Option<TokenClaims>) {
    // Each entry has a time as JSON, whether a token with this `exp` is valid, and whether one with this `nbf` is.
    const TIMES: [(&str, bool, bool); 11] = [
        ("", true, true),
        ("0", true, true),
        ("1800000001", true, false),
        ("1800000000", false, true),
        ("1799999999.9", false, true),
        ("-1", false, true),
        ("1e300", true, false),
        ("null", false, false),
        ("\"1900000000\"", false, false),
        ("[]", false, false),
        ("true", false, false),
    ];
    let mut time = |name: &str| {
        let (value, ends_later, has_begun) = TIMES[usize::from(source.byte()) % TIMES.len()];
        (if value.is_empty() { String::new() } else { format!(r#""{name}":{value},"#) }, ends_later, has_begun)
    };
    let ((exp, ends_later, _), (nbf, _, has_begun)) = (time("exp"), time("nbf"));
    let (revision, is_number) =
        [("7", true), ("7.0", true), ("\"7\"", false), ("null", false)][usize::from(source.byte() % 4)];
    let content = format!(r#"{{{exp}{nbf}"revision":{revision},"username":"ann","other":[{{}}]}}"#);
    let is_valid = ends_later && has_begun && is_number;
    (signed(r#"{"alg":"HS256"}"#, &content, SECRET), is_valid.then(claims))
}
