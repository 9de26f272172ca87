//! Hashes new passwords, and checks the passwords of clients that log in. `Logins` in `auth` calls it.
//!
//! bcrypt is slow on purpose, so it runs on workers of its own. Only as many calls run at once as there are workers.
//! The others wait, and a client that gives up meanwhile costs nothing.

use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_runtime::Rt;
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::sync::Semaphore;
use quorate_types::Error;

/// bcrypt uses only so many bytes of a password. etcd refuses longer ones.
const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes and compares passwords.
pub struct Passwords {
    rt: Rt,
    /// bcrypt's cost for new passwords: the binary logarithm of its rounds.
    cost: u32,
    places: Semaphore,
    /// Workers without a job. A worker is started when it is first needed.
    idle: Mutex<Vec<Arc<dyn Worker>>>,
}

impl Passwords {
    pub fn new(rt: &Rt, cost: u32) -> Self {
        Self { rt: rt.clone(), cost, places: Semaphore::new(rt.reactor_count()), idle: Mutex::default() }
    }

    /// Runs `job` on a worker.
    async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let _place = self.places.acquire().await.map_err(|_closed| Error::Stopped)?;
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let worker = idle.unwrap_or_else(|| self.rt.worker("passwords"));
        let done = spawn::run_on(&*worker, job).await;
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(worker);
        done.map_err(|_gone| Error::Stopped)
    }

    /// Hashes a new password. Returns the hash in base64, as requests contain it.
    ///
    /// # Errors
    /// `PasswordTooLong`, `Stopped`.
    pub async fn hash(&self, password: String) -> Result<String, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let mut salt = [0; 16];
        self.rt.fill_random(&mut salt);
        let cost = self.cost;
        let hashed = self.run(move || bcrypt::hash_with_salt(password, cost, salt)).await?;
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
        let fits = self.run(move || bcrypt::verify(&*password, &hash).unwrap_or(false)).await?;
        if fits { Ok(()) } else { Err(Error::AuthFailed) }
    }
}
