//! Simple tokens: random texts that every member remembers for the user who got them.
//!
//! Members learn of tokens from the log, but tokens are not part of the replicated state: a restart forgets them, and a
//! member that was restarted asks clients to log in again. Each member counts for itself how long a token was not used.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::random::Random;
use quorate_runtime::{Rt, bug, tunable};
use quorate_store::{AuthOutcome, Command, Response};
use quorate_types::{Error, LogIndex};
use sha2::{Digest as _, Sha256};

const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const PREFIX_LETTERS: usize = 16;

/// Expired tokens are forgotten at most this often.
const FORGET_INTERVAL: Duration = Duration::from_secs(1);

/// The token that a login gets: a random prefix, and the index of the login's entry minus one. etcd uses that index
/// too. In a cluster that includes etcd members, all members must make the same token.
pub fn token(prefix: &str, login: LogIndex) -> String {
    format!("{prefix}.{}", login.0.saturating_sub(1))
}

/// The index of the login that a token belongs to. `None` if it is not a simple token.
pub fn index_of(token: &str) -> Option<LogIndex> {
    let (_prefix, before) = token.split_once('.')?;
    before.parse::<u64>().ok()?.checked_add(1).map(LogIndex)
}

/// Draws the random part of a token: sixteen letters, which is 91 bits.
pub fn random_prefix(random: &(impl Random + ?Sized)) -> String {
    let mut letters = String::with_capacity(PREFIX_LETTERS);
    while letters.len() < PREFIX_LETTERS {
        let mut bytes = [0; PREFIX_LETTERS];
        let random_bytes = if bug!("tokens-easily-guessed") { 1 } else { PREFIX_LETTERS };
        random.fill_random(&mut bytes[..random_bytes]);
        // Six bits choose a letter. Numbers beyond the last letter are drawn again, so that all are equally likely.
        let drawn = bytes.iter().filter_map(|byte| LETTERS.get(usize::from(byte & 0b11_1111)));
        letters.extend(drawn.take(PREFIX_LETTERS - letters.len()).map(|letter| char::from(*letter)));
    }
    letters
}

/// The effect of a log entry on simple tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenChange {
    /// A user has logged in, and the token has this prefix.
    Granted(String),
    /// This user was deleted, and has no tokens any more.
    UserDeleted(String),
    /// This user has a new password, and must log in with it.
    PasswordChanged(String),
    /// Authentication was disabled, so all tokens are invalid.
    AllRevoked,
}

impl TokenChange {
    /// The change that `command` may make. `None` if it is not about logins.
    pub fn of(command: &Command) -> Option<Self> {
        let Command::Request(request) = command else { return None };
        if let Some(login) = &request.authenticate {
            Some(Self::Granted(login.simple_token.clone()))
        } else if let Some(delete) = &request.auth_user_delete {
            Some(Self::UserDeleted(delete.name.clone()))
        } else if let Some(change) = &request.auth_user_change_password {
            Some(Self::PasswordChanged(change.name.clone()))
        } else {
            request.auth_disable.is_some().then_some(Self::AllRevoked)
        }
    }
}

struct KnownToken {
    username: String,
    ends_at: MonoTime,
}

#[derive(Default)]
struct KnownTokens {
    /// The tokens, by their SHA-256. So neither the process's memory nor the duration of a look-up reveals a token.
    by_digest: BTreeMap<[u8; 32], KnownToken>,
    forget_at: Option<MonoTime>,
}

/// The simple tokens that this member knows.
pub struct SimpleTokens {
    rt: Rt,
    ttl: Duration,
    known: Mutex<KnownTokens>,
}

impl SimpleTokens {
    /// Makes an empty set of tokens. A token expires when it was not used for `ttl`.
    pub fn new(rt: &Rt, ttl: Duration) -> Self {
        Self { rt: rt.clone(), ttl, known: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, KnownTokens> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes `change` if its entry was applied with success. The apply loop calls it before it responds.
    pub fn follow(&self, change: TokenChange, result: &Result<Response, Error>) {
        let Ok(Response::Auth { response, .. }) = result else { return };
        match change {
            TokenChange::Granted(prefix) if !prefix.is_empty() => {
                if let AuthOutcome::Authenticated { username, index, .. } = response {
                    self.remember(&token(&prefix, *index), username.clone());
                }
            }
            TokenChange::Granted(_) => {}
            TokenChange::UserDeleted(username) | TokenChange::PasswordChanged(username) => {
                self.known().by_digest.retain(|_, token| token.username != username);
            }
            TokenChange::AllRevoked => self.revoke_all(),
        }
    }

    /// Invalidates all tokens.
    pub(crate) fn revoke_all(&self) {
        self.known().by_digest.clear();
    }

    fn remember(&self, token: &str, username: String) {
        let now = self.rt.mono_now();
        let mut known = self.known();
        if known.forget_at.is_none_or(|at| at <= now) {
            known.by_digest.retain(|_, token| token.ends_at > now);
            known.forget_at = Some(now + tunable!("token-forget-interval", FORGET_INTERVAL, ms = 100..=2_000));
        }
        known.by_digest.insert(Sha256::digest(token).into(), KnownToken { username, ends_at: now + self.ttl });
    }

    /// Returns the user of a token, and restarts the token's time to live.
    pub fn user_of(&self, token: &str) -> Option<String> {
        let now = self.rt.mono_now();
        let mut known = self.known();
        let found = known.by_digest.get_mut(&<[u8; 32]>::from(Sha256::digest(token)))?;
        if found.ends_at <= now {
            return None;
        }
        found.ends_at = now + self.ttl;
        Some(found.username.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_sixteen_random_letters_and_the_index_of_its_login() {
        struct Counter(Mutex<u8>);
        impl Random for Counter {
            fn fill_random(&self, buffer: &mut [u8]) {
                let mut next = self.0.lock().unwrap();
                buffer.iter_mut().for_each(|byte| {
                    *next = next.wrapping_add(1);
                    *byte = *next;
                });
            }
        }
        let random = Counter(Mutex::new(40));
        let prefix = random_prefix(&random);
        assert_eq!(prefix, "PQRSTUVWXYZabcde", "the numbers 52 to 63 stand for no letter");
        assert_eq!(token(&prefix, LogIndex(8)), "PQRSTUVWXYZabcde.7");
        assert_eq!(index_of("PQRSTUVWXYZabcde.7"), Some(LogIndex(8)));
        for wrong in ["", "x", "x.", ".x", "x.7.8", "x.-7"] {
            assert_eq!(index_of(wrong), None, "{wrong}");
        }
    }
}
