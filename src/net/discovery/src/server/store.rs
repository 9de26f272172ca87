//! The registry with its file. One task makes all changes, one after the other: check, write to the file, apply,
//! response. So no client sees a change that a crash could undo.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::spawn::{Worker, run_on};
use quorate_runtime::sync::{mpsc, oneshot, watch};
use quorate_runtime::{Rt, select};

use super::Limits;
use super::journal::{self, RegistryJournal};
use super::registry::{ChangeRequest, Registry, RegistryError, RegistryRecord};

/// How many changes may be queued for the disk. When the queue is full, clients wait.
const QUEUE: usize = 256;
/// The time between two records of the server's running time.
const NOTE_TIME_EVERY: Duration = Duration::from_secs(10 * 60);

/// Gives the routes access to the registry: they read it directly, and queue changes for the writing task.
pub struct RegistryStore {
    registry: Arc<Mutex<Registry>>,
    wishes: mpsc::Sender<(ChangeRequest, oneshot::Sender<Result<RegistryRecord, RegistryError>>)>,
    /// The index of the newest change.
    changes: watch::Receiver<u64>,
}

impl RegistryStore {
    /// Reads the file in `dir`. Returns the store and its writer. Changes are made only while the caller runs the
    /// writer.
    pub async fn open(rt: &Rt, dir: &Path, limits: &Limits) -> Result<(Arc<Self>, RegistryWriter), String> {
        let worker = rt.worker("discovery-disk");
        let (own_rt, own_dir, limits) = (rt.clone(), dir.to_owned(), limits.clone());
        let opening = run_on(&*worker, move || {
            let (records, lock) = journal::open(&own_rt, &own_dir)?;
            let mut registry = Registry::new(limits.tokens_max, limits.age_max.as_secs());
            records.into_iter().for_each(|record| registry.apply(record));
            let journal = RegistryJournal::create(&own_rt, &own_dir, &registry.records(), lock);
            let journal = journal.map_err(|error| format!("{}: {error}", own_dir.display()))?;
            Ok::<_, String>((registry, journal))
        });
        let (registry, journal) = opening.await.map_err(|_| "the process is stopping")??;
        let (changed, changes) = watch::channel(registry.index());
        let (wishes, wanted) = mpsc::channel(QUEUE);
        let (begun_at, begun_secs) = (rt.mono_now(), registry.now_secs());
        let registry = Arc::new(Mutex::new(registry));
        let writer = RegistryWriter {
            rt: rt.clone(),
            worker,
            registry: registry.clone(),
            journal: Arc::new(Mutex::new(journal)),
            changed,
            wanted,
            begun_at,
            begun_secs,
        };
        Ok((Arc::new(Self { registry, wishes, changes }), writer))
    }

    /// The registry as it is now.
    pub fn registry(&self) -> MutexGuard<'_, Registry> {
        lock(&self.registry)
    }

    /// Makes a change, and returns when it is on disk. The outer error means that the disk has failed.
    pub async fn change(&self, wish: ChangeRequest) -> Result<Result<RegistryRecord, RegistryError>, DiskFailure> {
        let (response, responded) = oneshot::channel();
        self.wishes.send((wish, response)).await.map_err(|_| DiskFailure)?;
        responded.await.map_err(|_| DiskFailure)
    }

    /// Returns a channel with the index of the newest change, on which a request can wait for the next change.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }
}

/// The disk has failed, so no change can be made.
#[derive(Debug)]
pub struct DiskFailure;

/// The one task that changes the registry and writes its file.
pub struct RegistryWriter {
    rt: Rt,
    worker: Arc<dyn Worker>,
    registry: Arc<Mutex<Registry>>,
    journal: Arc<Mutex<RegistryJournal>>,
    changed: watch::Sender<u64>,
    wanted: mpsc::Receiver<(ChangeRequest, oneshot::Sender<Result<RegistryRecord, RegistryError>>)>,
    begun_at: MonoTime,
    /// The running time at `begun_at`.
    begun_secs: u64,
}

impl RegistryWriter {
    /// Makes changes until the disk fails, and returns its error. After that no change can be made.
    pub async fn run(mut self) -> io::Error {
        let mut note_time_at = self.begun_at + NOTE_TIME_EVERY;
        loop {
            let wish = select! {
                biased;
                wish = self.wanted.recv() => wish,
                () = self.rt.sleep_until(note_time_at) => None,
            };
            let at_secs = self.begun_secs + (self.rt.mono_now() - self.begun_at).as_secs();
            let (record, response) = match wish {
                Some((wish, response)) => {
                    let checked = lock(&self.registry).check(wish, at_secs);
                    match checked {
                        Ok(record) => (record, Some(response)),
                        Err(refusal) => {
                            // Fails if the client has given up.
                            let _ = response.send(Err(refusal));
                            continue;
                        }
                    }
                }
                None => {
                    note_time_at = self.rt.mono_now() + NOTE_TIME_EVERY;
                    (RegistryRecord::Time { at_secs }, None)
                }
            };
            if let Err(error) = self.write(record.clone()).await {
                return error;
            }
            let index = {
                let mut registry = lock(&self.registry);
                registry.apply(record.clone());
                registry.index()
            };
            self.changed.send_replace(index);
            if let Some(response) = response {
                let _ = response.send(Ok(record));
            }
        }
    }

    async fn write(&self, record: RegistryRecord) -> io::Result<()> {
        let (journal, registry) = (self.journal.clone(), self.registry.clone());
        let writing = run_on(&*self.worker, move || {
            let mut journal = lock(&journal);
            if journal.is_long() {
                let records = lock(&registry).records();
                journal.shorten(&records)?;
            }
            journal.append(&record)
        });
        writing.await.unwrap_or_else(|_| Err(io::Error::other("the process is stopping")))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
