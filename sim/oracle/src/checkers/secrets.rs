//! The checker `secrets`: members write no password to their disks and no token to the archive, and simple tokens
//! cannot be guessed.
//!
//! A simple token has a random part, and the number of its login. Two random parts should agree in very few positions.
//! If they agree in many, an attacker could find the remaining letters of the next token by brute force.

use std::collections::BTreeSet;

use super::{Case, judges};
use crate::history::auth::AuthResponse;

/// The length of the random part of a token.
const TOKEN_LETTERS: usize = 16;

/// The most letters that two tokens may have in the same places. Two random parts of sixteen letters have so many
/// letters in common about once in 10^13 pairs.
const COMMON_LETTERS_MAX: usize = 9;

/// Checks that secrets stay secret.
pub fn check(case: &Case) -> Result<(), String> {
    if let Some(machine) = case.evidence.machines_with_passwords.first() {
        return Err(format!("a file of m{machine} contains a password"));
    }
    let token = |response: &AuthResponse| match response {
        // A JSON Web Token has three parts, and is signed.
        AuthResponse::Token(token) if token.split('.').count() < 3 => {
            token.split_once('.').map(|(random, _)| random.to_owned())
        }
        _ => None,
    };
    let tokens: Vec<String> = case.evidence.auth.iter().filter_map(|call| token(call.response()?)).collect();
    let objects = case.evidence.archived_objects.iter().filter(|_| !tokens.is_empty());
    // Other bytes of the entry may look like letters too, so a token can be a part of a word.
    let words = objects.flat_map(|object| object.split(|byte| !byte.is_ascii_alphabetic()));
    let known = BTreeSet::from_iter(tokens.iter().map(String::as_bytes));
    if let Some(token) = words.flat_map(|word| word.windows(TOKEN_LETTERS)).find(|part| known.contains(part)) {
        return Err(format!("the archive contains the token {}", String::from_utf8_lossy(token)));
    }
    for (place, token) in tokens.iter().enumerate() {
        judges!("secrets: tokens", true);
        let common = |other: &String| token.bytes().zip(other.bytes()).filter(|(one, other)| one == other).count();
        if let Some(other) = tokens[..place].iter().find(|other| common(other) > COMMON_LETTERS_MAX) {
            return Err(format!("the token {token} resembles the earlier one {other}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::doctored::DoctoredHistory;
    use super::*;
    use crate::history::auth::AuthRequest;

    #[test]
    fn similar_tokens_and_written_passwords_are_noticed() {
        let tokens = |tokens: [&str; 2]| {
            let mut history = DoctoredHistory::default();
            for token in tokens {
                let login = quorate_proto::etcdserverpb::AuthenticateRequest::default();
                history.auth(AuthRequest::Authenticate(login), AuthResponse::Token(token.to_owned()));
            }
            history.evidence()
        };
        let mut evidence = tokens(["abcdefghijklmnop.7", "bcdefghijklmnopq.8"]);
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
        evidence.archived_objects.push("\x1a\x10abcdefghijklmnopZ".into());
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("archive"));
        evidence.machines_with_passwords.push(3);
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("m3"));
        let evidence = tokens(["abcdefghijklmnop.7", "abcdefghijklmnoq.8"]);
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("resembles"));
    }
}
