//! Hashes new passwords, and checks the passwords of clients that log in.
//!
//! bcrypt is slow on purpose, so it runs on workers of its own. Further calls wait in the fair queue, where a client that
//! gives up costs nothing.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_runtime::Rt;
use quorate_types::Error;

use crate::calls::readers::WorkerPool;

/// bcrypt uses only this many bytes of a password. etcd refuses longer ones.
const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes and compares passwords.
pub struct Passwords {
    rt: Rt,
    /// bcrypt's cost for new passwords: the binary logarithm of its rounds.
    cost: u32,
    workers: Arc<WorkerPool>,
}

impl Passwords {
    /// Makes a hasher that uses the bcrypt cost `cost` for new passwords. It runs at most one worker for each reactor.
    pub fn new(rt: &Rt, cost: u32) -> Self {
        Self { rt: rt.clone(), cost, workers: WorkerPool::new(rt, "passwords", rt.reactor_count()) }
    }

    /// Hashes a new password. Returns the hash in base64, as requests contain it.
    ///
    /// # Errors
    /// `PasswordTooLong`, `Stopped`.
    pub async fn hash(&self, password: String) -> Result<String, Error> {
        let mut salt = [0; 16];
        self.rt.fill_random(&mut salt);
        self.hash_with_salt(password, salt).await
    }

    /// Hashes `password` with `salt`. Returns the hash in base64.
    ///
    /// # Errors
    /// `PasswordTooLong`, `Stopped`.
    pub async fn hash_with_salt(&self, password: String, salt: [u8; 16]) -> Result<String, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let cost = self.cost;
        let hashed = self.workers.run(move || bcrypt::hash_with_salt(password, cost, salt)).await?;
        let hashed = hashed.map_err(|error| {
            tracing::error!(%error, "failed to hash a password");
            Error::PasswordTooLong
        })?;
        Ok(STANDARD.encode(hashed.format_for_version(bcrypt::Version::TwoA)))
    }

    /// Compares a password with a stored hash.
    ///
    /// # Errors
    /// `AuthFailed`, `Stopped`.
    pub async fn check(&self, password: &Arc<str>, hash: &[u8]) -> Result<(), Error> {
        let (password, hash) = (Arc::clone(password), String::from_utf8_lossy(hash).into_owned());
        // A stored hash that bcrypt cannot read matches no password.
        let fits = self.workers.run(move || bcrypt::verify(&*password, &hash).unwrap_or(false)).await?;
        if fits { Ok(()) } else { Err(Error::AuthFailed) }
    }
}
