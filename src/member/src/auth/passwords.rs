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

/// bcrypt uses only this many bytes of a password. etcd refuses longer ones.
const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes and compares passwords.
pub struct Passwords {
    rt: Rt,
    /// bcrypt's cost for new passwords: the binary logarithm of its rounds.
    cost: u32,
    places: Arc<Semaphore>,
    /// Workers without a job. A worker is started when it is first needed.
    idle: Mutex<Vec<Arc<dyn Worker>>>,
}

/// A worker that a call uses. It goes back into `idle` when the call ends or is cancelled.
struct BusyWorker<'a> {
    worker: Arc<dyn Worker>,
    idle: &'a Mutex<Vec<Arc<dyn Worker>>>,
}

impl Drop for BusyWorker<'_> {
    fn drop(&mut self) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&self.worker));
    }
}

impl Passwords {
    /// Makes a hasher that uses the bcrypt cost `cost` for new passwords. It runs at most one worker for each reactor.
    pub fn new(rt: &Rt, cost: u32) -> Self {
        Self { rt: rt.clone(), cost, places: Arc::new(Semaphore::new(rt.reactor_count())), idle: Mutex::default() }
    }

    /// Runs `job` on a worker.
    async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let place = Arc::clone(&self.places).acquire_owned().await.map_err(|_closed| Error::Stopped)?;
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let worker = idle.unwrap_or_else(|| self.rt.worker("passwords"));
        let busy = BusyWorker { worker, idle: &self.idle };
        // The job owns the permit (`place`), because the job runs to its end even if the client gives up.
        let done = spawn::run_on(&*busy.worker, move || (job(), place)).await;
        drop(busy);
        done.map(|(result, _place)| result).map_err(|_gone| Error::Stopped)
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_raft::wal::test_disk::TestDisk;

    use super::*;

    #[test]
    fn a_cancelled_call_keeps_its_place_until_its_job_has_ended() {
        let machine = TestDisk::default();
        let passwords = Passwords::new(&machine.rt(), 4);
        machine.hold_reports(true);
        assert_eq!(passwords.run(|| 1).now_or_never(), None);
        assert_eq!(passwords.run(|| panic!("there is one place")).now_or_never(), None::<Result<(), _>>);

        machine.hold_reports(false);
        machine.deliver_reports();
        assert_eq!(passwords.idle.lock().unwrap().len(), 1);
        assert_eq!(passwords.run(|| 2).now_or_never(), Some(Ok(2)));
    }
}
