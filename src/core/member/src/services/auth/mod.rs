//! Logs clients in, and finds the user in whose name a request is made.
//!
//! Users, roles and rights are replicated state, which the store keeps. This module has the part that is local to one
//! member:
//!
//! 1. A client logs in with its name and password ([`Logins::log_in`]). The member compares the password with the hash
//!    in its state (`passwords`), and puts the login into the log, without the password.
//! 2. Every member that applies this entry knows the client's simple token from then on (`tokens`). The index of the
//!    entry is a part of the token. So a member can tell that a token comes from an entry that it has not applied yet.
//!    Then it catches up with the log before it looks the token up.
//! 3. With each request the client sends its token, and the member finds out the user ([`Logins::info`]).
//!
//! Members do not remember signed tokens (`--auth-token=jwt`). Each member verifies their signature ([`TokenSigner`]).
//! A signed token names the password that its client has shown, so that it ends with that password.
//!
//! Source: etcd `server/auth/simple_token.go`, `server/etcdserver/v3_server.go`.

mod passwords;
pub(crate) mod redact;
mod tokens;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_jwt::{TokenClaims, TokenKind};
use quorate_proto::etcdserverpb::{InternalAuthenticateRequest, InternalRaftRequest, RequestHeader};
use quorate_runtime::Rt;
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_store::{Auth, AuthInfo, AuthOutcome, KeyAccess, Response, StoreReader};
use quorate_types::{Error, LeaseId};
use sha2::{Digest as _, Sha256};

use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::shared::messages::ApplyCommand;
use passwords::Passwords;

#[cfg(feature = "testing")]
pub use tokens::token as simple_token;
pub use tokens::{SimpleTokens, TokenChange};

/// The user in whose name this member revokes leases that have ended.
const ROOT: &str = "root";

/// The log shows at most this much of the name of a failed login.
const LOGGED_NAME_BYTES_MAX: usize = 256;

/// The token and the certificate name by which a client proves its identity.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The token that the client got when it logged in.
    pub token: Option<String>,
    /// The common name in the client's certificate, if certificates count as logins (`--client-cert-auth`).
    pub common_name: Option<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("has_token", &self.token.is_some())
            .field("common_name", &self.common_name)
            .finish()
    }
}

/// Lets clients log in, and finds out in whose name they make requests.
pub struct Logins {
    rt: Rt,
    kind: TokenKind,
    pub tokens: Arc<SimpleTokens>,
    passwords: Passwords,
    reader: StoreReader,
    linearizer: Arc<Linearizer>,
    proposer: Arc<Proposer>,
    apply_commands: mpsc::UnboundedSender<ApplyCommand>,
}

impl Logins {
    /// Makes the part of a member that lets clients log in.
    pub fn new(
        rt: &Rt,
        reader: &StoreReader,
        linearizer: &Arc<Linearizer>,
        proposer: &Arc<Proposer>,
        apply_commands: mpsc::UnboundedSender<ApplyCommand>,
    ) -> Self {
        let config = &proposer.config;
        let ttl = match config.tokens {
            TokenKind::Simple { ttl } => ttl,
            _ => Duration::ZERO,
        };
        Self {
            rt: rt.clone(),
            kind: config.tokens.clone(),
            tokens: Arc::new(SimpleTokens::new(rt, ttl)),
            passwords: Passwords::new(rt, config.bcrypt_cost),
            reader: reader.clone(),
            linearizer: Arc::clone(linearizer),
            proposer: Arc::clone(proposer),
            apply_commands,
        }
    }

    /// Finds out in whose name a request is made. `None` if clients need not log in, or if this client has not logged
    /// in.
    ///
    /// # Errors
    /// `InvalidAuthToken`; `AuthOldRevision` for a signed token whose user was deleted or has a new password.
    pub async fn info(&self, credentials: &Credentials) -> Result<Option<AuthInfo>, Error> {
        let auth = self.reader.auth();
        if !auth.is_enabled() {
            return Ok(None);
        }
        if let Some(token) = &credentials.token {
            let info = match &self.kind {
                TokenKind::Simple { .. } => self.user_of(token).await,
                TokenKind::Signed(signer) => match signer.verify_login(token, self.rt.wall_now()) {
                    Some((claims, Some(login))) if is_superseded(&auth, &claims, &login) => {
                        tracing::warn!(user = claims.username, "invalid auth token");
                        return Err(Error::AuthOldRevision);
                    }
                    verified => verified.map(|(TokenClaims { username, revision }, _)| AuthInfo { username, revision }),
                },
                TokenKind::None => None,
            };
            return match info {
                Some(info) => Ok(Some(info)),
                None => {
                    tracing::warn!("invalid auth token");
                    Err(Error::InvalidAuthToken)
                }
            };
        }
        let username = credentials.common_name.clone();
        if let Some(name) = username.as_ref().filter(|name| !name.is_empty() && !auth.users().contains_key(*name)) {
            log_failure(name, Error::UserNotFound);
        }
        Ok(username.map(|username| AuthInfo { username, revision: auth.revision() }))
    }

    /// The user who got a simple token.
    async fn user_of(&self, token: &str) -> Option<AuthInfo> {
        let index = tokens::index_of(token)?;
        if self.proposer.status.raft().applied < index {
            // The token may come from a login that this member has not applied yet. If the token is real, the entry of
            // that login is committed, so a linearizable read waits for it.
            self.linearizer.linearize().await.ok()?;
        }
        let username = self.tokens.user_of(token)?;
        Some(AuthInfo { username, revision: self.reader.auth().revision() })
    }

    /// Gives a client a token if its password is right.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed`, `NoPasswordUser`, `TokenVerifyOnly`, and those of
    /// [`Member::linearize`](crate::Member::linearize) and [`Member::propose`](crate::Member::propose).
    pub async fn log_in(&self, name: String, password: String) -> Result<String, Error> {
        self.linearizer.linearize().await?;
        let password: Arc<str> = password.into();
        loop {
            let auth = self.reader.auth();
            self.verify(&auth, &name, &password).await?;
            let prefix = match self.kind {
                TokenKind::Simple { .. } => tokens::random_prefix(&*self.rt),
                TokenKind::Signed(_) | TokenKind::None => String::new(),
            };
            let authenticate = InternalAuthenticateRequest {
                name: name.clone(),
                password: String::new(),
                simple_token: prefix.clone(),
            };
            let request = InternalRaftRequest { authenticate: Some(authenticate), ..InternalRaftRequest::default() };
            let response = self.proposer.propose(request).await?;
            let Response::Auth { response: AuthOutcome::Authenticated { username, revision, index }, .. } = response
            else {
                tracing::error!("a login got the response of another kind of request");
                return Err(Error::AuthFailed);
            };
            // The password may have changed after it was checked.
            if self.reader.auth().revision() != auth.revision() {
                tracing::info!("revision when password checked became stale; retrying");
                continue;
            }
            return match &self.kind {
                TokenKind::Simple { .. } => Ok(tokens::token(&prefix, index)),
                TokenKind::Signed(signer) => {
                    let login = login_of(auth.password_hash(&name)?);
                    signer.sign_login(&TokenClaims { username, revision }, &login, self.rt.wall_now())
                }
                TokenKind::None => Err(Error::AuthFailed),
            };
        }
    }

    /// Checks a user's password without making a token. It is for clients that send their password with each request.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed`, `NoPasswordUser`, and those of [`Member::linearize`](crate::Member::linearize).
    pub async fn check_password(&self, name: &str, password: String) -> Result<AuthInfo, Error> {
        self.linearizer.linearize().await?;
        let auth = self.reader.auth();
        self.verify(&auth, name, &password.into()).await?;
        Ok(AuthInfo { username: name.to_owned(), revision: auth.revision() })
    }

    /// Compares a password with the user's hash in `auth`, and logs a failure.
    async fn verify(&self, auth: &Auth, name: &str, password: &Arc<str>) -> Result<(), Error> {
        let checked = async { self.passwords.check(password, auth.password_hash(name)?).await }.await;
        checked.inspect_err(|error| {
            if *error != Error::AuthNotEnabled {
                log_failure(name, *error);
            }
        })
    }

    /// True if `hash` is a bcrypt hash of `password`.
    pub async fn fits_password(&self, password: String, hash: &str) -> bool {
        self.passwords.check(&password.into(), hash.as_bytes()).await.is_ok()
    }

    /// Hashes a password with a salt that other members use too.
    pub async fn hash_with_salt(&self, password: String, salt: [u8; 16]) -> Result<String, Error> {
        self.passwords.hash_with_salt(password, salt).await
    }

    /// Hashes a new password into the form in which it is stored.
    ///
    /// # Errors
    /// `PasswordTooLong`, `Stopped`.
    pub async fn hash_password(&self, password: String) -> Result<String, Error> {
        self.passwords.hash(password).await
    }

    /// Returns an error unless the user has the right `access` to all keys that are attached to a lease, or to any
    /// lease if `id` is `None`.
    ///
    /// # Errors
    /// `PermissionDenied`, `AuthOldRevision`, `UserEmpty`, `Stopped`.
    pub async fn check_lease_keys(&self, info: AuthInfo, access: KeyAccess, id: Option<LeaseId>) -> Result<(), Error> {
        if self.reader.auth().check_admin(&info).is_ok() {
            return Ok(());
        }
        let (reply, response) = oneshot::channel();
        let question = ApplyCommand::CheckLeaseKeys { info, access, id, reply };
        self.apply_commands.send(question).map_err(|_gone| Error::Stopped)?;
        response.await.map_err(|_gone| Error::Stopped)?
    }
}

fn log_failure(name: &str, error: Error) {
    // The name comes from a client that has not logged in, and may have megabytes.
    let user = &name[..name.floor_char_boundary(LOGGED_NAME_BYTES_MAX)];
    tracing::warn!(user, %error, "invalid authentication was requested");
}

/// Identifies a password in signed tokens. The hash has a random salt, so the digest does not help to guess the
/// password.
fn login_of(password_hash: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(&Sha256::digest(password_hash)[..12])
}

/// True if the user of a token was deleted, or got a new password, after the token was made.
fn is_superseded(auth: &Auth, claims: &TokenClaims, login: &str) -> bool {
    // A token from a later revision may belong to a password that this member has not applied yet.
    claims.revision < auth.revision() && !auth.password_hash(&claims.username).is_ok_and(|hash| login_of(hash) == login)
}

/// The header for a request that this member makes in the name of `root`. `None` if clients need not log in: then the
/// request needs no user.
pub fn root_header(reader: &StoreReader) -> Option<RequestHeader> {
    let auth = reader.auth();
    auth.is_enabled().then(|| RequestHeader { id: 0, username: ROOT.to_owned(), auth_revision: auth.revision() })
}
