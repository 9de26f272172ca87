//! A store on an in-memory disk, driven in the same way as by a member's apply loop.
//!
//! The targets `auth` and `auth-snapshot` apply their entries with it.

use std::path::Path;

use quorate_raft::wal::test_disk::TestDisk;
use quorate_runtime::Rt;
use quorate_runtime::clock::MonoTime;
use quorate_store::{ApplyProgress, Command, Response, Store, StoreOptions};
use quorate_types::{Error, Term};

const FILE: &str = "/member/snap/db";

/// The options of all stores, with small caches.
pub fn options() -> StoreOptions {
    StoreOptions { cache_bytes: 1 << 20, ..StoreOptions::default() }
}

/// A store with its disk.
pub struct StoreBench {
    /// The store.
    pub store: Store,
    rt: Rt,
    now: MonoTime,
}

impl StoreBench {
    /// Makes an empty store on `disk`.
    pub fn create(disk: &TestDisk) -> Self {
        let rt = disk.rt();
        let store = Store::create(&rt, Path::new(FILE), options()).expect("a new store");
        Self { store, rt, now: MonoTime::from_nanos(1) }
    }

    /// Applies the next entry and publishes the result.
    pub fn apply(&mut self, command: Command) -> Result<Response, Error> {
        let mut progress = self.store.start(self.store.applied().0.next(), Term(1), command).expect("a whole store");
        let outcome = loop {
            match progress {
                ApplyProgress::Done(outcome) => break outcome,
                ApplyProgress::More => progress = self.store.resume().expect("a whole store"),
            }
        };
        self.store.publish();
        outcome.result
    }

    /// Writes everything to the database, and opens it again. The state must be the same.
    pub fn reopen(&mut self) {
        while let Some(at) = self.store.next_job_at() {
            self.now = self.now.max(at);
            if let Some(job) = self.store.take_job(self.now) {
                self.store.finish_job(job.run(&*self.rt), self.now).expect("a healthy disk");
            }
        }
        let before = self.store.replicated();
        // Only one store can have the file open, so the old store is dropped first.
        let placeholder = Self::create(&TestDisk::default()).store;
        drop(std::mem::replace(&mut self.store, placeholder));
        self.store = Store::open(&self.rt, Path::new(FILE), options()).expect("a store that was closed");
        assert_eq!(self.store.replicated(), before, "the state after a restart");
    }
}
