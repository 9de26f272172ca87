//! Tests of the whole crate: golden scripts, random histories against a simple model, damaged files and power failures.

mod bulk;
mod compactions;
mod damage;
mod defragment;
mod disk;
mod figures;
mod formats;
mod golden;
mod hashes;
mod histories;
mod large_rows;
mod model;
mod pages;
mod publishing;
mod retired;
mod snapshots;
mod unsupported;
mod v2;

use std::path::Path;

use quorate_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use quorate_runtime::clock::MonoTime;
use quorate_types::Term;

use self::disk::MemoryDisk;
use crate::{ApplyOutcome, ApplyProgress, Command, Finished, Store, StoreError, StoreOptions};

const FILE: &str = "member/snap/db";

/// A store on a disk in memory. It is driven as the apply loop does it.
pub(crate) struct TestBench {
    disk: MemoryDisk,
    options: StoreOptions,
    pub(crate) store: Store,
    now: MonoTime,
}

impl TestBench {
    pub(crate) fn new(options: StoreOptions) -> Self {
        let disk = MemoryDisk::default();
        let store = Store::create_on(&disk, Path::new(FILE), options.clone()).expect("a new store");
        Self { disk, options, store, now: MonoTime::from_nanos(1) }
    }

    /// Applies the next entry and publishes the result.
    pub(crate) fn apply(&mut self, command: Command) -> ApplyOutcome {
        let outcome = self.apply_unpublished(command);
        self.store.publish();
        outcome
    }

    fn apply_unpublished(&mut self, command: Command) -> ApplyOutcome {
        let index = self.store.applied().0.next();
        let mut progress = self.store.start(index, Term(1), command).expect("an undamaged store");
        loop {
            match progress {
                ApplyProgress::Done(outcome) => return outcome,
                ApplyProgress::More => progress = self.store.resume().expect("an undamaged store"),
            }
        }
    }

    /// Runs all jobs until none is left, also those that are due later.
    pub(crate) fn run_jobs(&mut self) -> Result<Vec<Finished>, StoreError> {
        let mut finished = Vec::new();
        while let Some(at) = self.store.next_job_at() {
            self.now = self.now.max(at);
            if let Some(job) = self.store.take_job(self.now) {
                finished.extend(self.store.finish_job(job.run(&self.disk), self.now)?);
            }
        }
        Ok(finished)
    }

    /// Replaces the state by that of another store, as after a received snapshot. Readers see the new state.
    pub(crate) fn succeed_with(&mut self, successor: TestBench) {
        let TestBench { disk, store, .. } = successor;
        self.disk = disk;
        drop(self.store.succeed_with(store));
    }

    /// Closes the store and opens it again.
    fn reopen(self) -> Result<Self, StoreError> {
        let Self { disk, options, store, now } = self;
        drop(store);
        let store = Store::open_on(&disk, Path::new(FILE), options.clone())?;
        Ok(Self { disk, options, store, now })
    }
}

/// A log entry with one request.
pub(crate) fn entry(fill: impl FnOnce(&mut InternalRaftRequest)) -> Command {
    let mut request = InternalRaftRequest {
        header: Some(RequestHeader { id: 1, ..RequestHeader::default() }),
        ..InternalRaftRequest::default()
    };
    fill(&mut request);
    Command::Request(Box::new(request))
}
