//! Tells whether two calls are made by the same user.
//!
//! Each login of a user gets another token. So the proxy remembers the user of each token that passed through it. Calls
//! share watches and renewals only if they come from the same user. A token that the proxy does not know counts as a
//! separate user.
//!
//! `service` records each login.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use http::HeaderValue;

use super::call::Caller;

/// The most tokens that are remembered.
const TOKENS_MAX: usize = 10_000;

/// The user who makes a call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerIdentity {
    /// A client that has not logged in.
    Anonymous,
    /// A user who has logged in through this proxy.
    User(String),
    /// A token whose user is not known.
    Token(Vec<u8>),
}

/// The users of known tokens.
#[derive(Default)]
pub struct Identities(Mutex<Tokens>);

#[derive(Default)]
struct Tokens {
    users: BTreeMap<Vec<u8>, String>,
    /// The tokens, from the oldest to the newest.
    order: VecDeque<Vec<u8>>,
}

impl Identities {
    /// Remembers that a member has given this token to a user.
    pub fn learn(&self, token: &str, user: String) {
        let mut tokens = self.tokens();
        if tokens.users.insert(token.into(), user).is_none() {
            tokens.order.push_back(token.into());
        }
        if tokens.order.len() > TOKENS_MAX
            && let Some(oldest) = tokens.order.pop_front()
        {
            tokens.users.remove(&oldest);
        }
    }

    /// The user who makes the call of `caller`.
    pub fn of(&self, caller: &Caller) -> CallerIdentity {
        let Some(token) = caller.token().map(HeaderValue::as_bytes) else { return CallerIdentity::Anonymous };
        match self.tokens().users.get(token) {
            Some(user) => CallerIdentity::User(user.clone()),
            None => CallerIdentity::Token(token.to_vec()),
        }
    }

    fn tokens(&self) -> MutexGuard<'_, Tokens> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    #[test]
    fn two_logins_of_a_user_are_the_same_and_unknown_tokens_differ() {
        let identities = Identities::default();
        identities.learn("a.1", "ann".into());
        identities.learn("b.2", "ann".into());
        let of = |token: &'static str| {
            let headers = HeaderMap::from_iter([(http::header::AUTHORIZATION, HeaderValue::from_static(token))]);
            identities.of(&Caller::of(&headers))
        };
        assert_eq!((of("a.1"), of("b.2")), (CallerIdentity::User("ann".into()), CallerIdentity::User("ann".into())));
        assert_ne!(of("c.3"), of("d.4"));
        assert_eq!(identities.of(&Caller::default()), CallerIdentity::Anonymous);
        (0..TOKENS_MAX).for_each(|number| identities.learn(&number.to_string(), "bob".into()));
        assert_eq!(of("a.1"), CallerIdentity::Token(b"a.1".into()));
    }
}
