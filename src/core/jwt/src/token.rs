//! The kinds of tokens, and what a member asks of a signer.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::clock::WallTime;
use quorate_types::Error;

/// The content of a signed token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenClaims {
    /// The user's name.
    pub username: String,
    /// The auth revision when the client logged in. A change of users or roles makes the token stale.
    pub revision: u64,
}

/// Signs and verifies tokens.
pub trait TokenSigner: Send + Sync {
    /// Makes a token. `now` is the time from which its validity counts.
    ///
    /// # Errors
    /// `TokenVerifyOnly` if there is no private key.
    fn sign(&self, claims: &TokenClaims, now: WallTime) -> Result<String, Error>;

    /// The claims of a token. `None` if the signature is wrong or the token has expired.
    fn verify(&self, token: &str, now: WallTime) -> Option<TokenClaims>;

    /// Makes a token that also contains `login`, which identifies the password that the client has shown.
    ///
    /// # Errors
    /// As [`TokenSigner::sign`].
    fn sign_login(&self, claims: &TokenClaims, _login: &str, now: WallTime) -> Result<String, Error> {
        self.sign(claims, now)
    }

    /// The claims of a token, and the `login` of [`TokenSigner::sign_login`] if the token has one.
    fn verify_login(&self, token: &str, now: WallTime) -> Option<(TokenClaims, Option<String>)> {
        Some((self.verify(token, now)?, None))
    }
}

/// The kind of tokens that clients get (`--auth-token`). It must be the same on all members.
#[derive(Clone)]
pub enum TokenKind {
    /// Random tokens. Members remember a token until no request has used it for `ttl`.
    Simple {
        /// How long an unused token stays valid (`--auth-token-ttl`).
        ttl: Duration,
    },
    /// Signed tokens.
    Signed(Arc<dyn TokenSigner>),
    /// There are no tokens. Clients can only log in with certificates.
    None,
}

impl fmt::Debug for TokenKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenKind::Simple { ttl } => f.debug_struct("Simple").field("ttl", ttl).finish(),
            TokenKind::Signed(_) => f.write_str("Signed"),
            TokenKind::None => f.write_str("None"),
        }
    }
}
