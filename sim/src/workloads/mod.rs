//! The workloads: what the clients of a run do while faults happen. Each workload has a file, and [`ALL`] lists them.
//!
//! `run` gives each client the workload that the plan has chosen for it. A workload is a loop that lasts until the
//! faults end (see `faults::Stage`): the client pauses ("thinks"), calls, and remembers the response. Its calls are
//! recorded, and the checkers judge them. All values are unique, so that a value that was read shows which call wrote
//! it.

pub mod alarms;
pub mod auth;
mod batches;
mod bursts;
pub mod calling;
mod client;
mod compaction;
mod elections;
mod leases;
mod lists;
mod locks;
mod maintenance;
mod operators;
pub(crate) mod quota;
mod ranges;
mod refusals;
mod register;
pub mod tap;
pub(crate) mod tenants;
mod txns;
pub(crate) mod v2;
mod watch;

use quorate_runtime::BoxFuture;
use quorate_sim_world::rng::Rng;

pub use client::{ClientOptions, Knowledge, SimClient};

/// What one client does during a run.
pub trait Workload: Send + Sync {
    /// The name of the workload, as reports and scenarios write it.
    fn name(&self) -> &'static str;

    /// True if the workload has calls for which its clients must be `root`.
    fn needs_root(&self) -> bool {
        false
    }

    /// Makes calls until `client.goes_on()` is false.
    fn run<'a>(&'a self, client: &'a mut SimClient) -> BoxFuture<'a, ()>;
}

/// A function that makes a workload and draws its odds.
pub type Make = fn(&mut Rng) -> Box<dyn Workload>;

/// Every workload, by name. The plan of a run draws from this list, and scenarios choose from it.
pub const ALL: &[(&str, Make)] = &[
    ("register", |rng| Box::new(register::Register::draw(rng))),
    ("ranges", |rng| Box::new(ranges::Ranges::draw(rng))),
    ("txns", |rng| Box::new(txns::Txns::draw(rng))),
    ("batches", |rng| Box::new(batches::Batches::draw(rng))),
    ("compaction", |rng| Box::new(compaction::Compaction::draw(rng))),
    ("refusals", |_| Box::new(refusals::Refusals)),
    ("watch", |rng| Box::new(watch::Watch::draw(rng))),
    ("lists", |rng| Box::new(lists::Lists::draw(rng))),
    ("leases", |rng| Box::new(leases::Leases::draw(rng))),
    ("maintenance", |rng| Box::new(maintenance::Maintenance::draw(rng))),
    ("elections", |rng| Box::new(elections::Elections::draw(rng))),
    ("locks", |rng| Box::new(locks::Locks::draw(rng))),
    ("alarms", |rng| Box::new(alarms::Alarms::draw(rng))),
    ("bursts", |rng| Box::new(bursts::Bursts::draw(rng))),
    ("operators", |rng| Box::new(operators::Operators::draw(rng))),
    (quota::NAME, |rng| Box::new(quota::Quota::draw(rng))),
    (auth::NAME, |rng| Box::new(auth::Auth::draw(rng))),
    (v2::NAME, |rng| Box::new(v2::V2::draw(rng))),
    (tenants::NAME, |rng| Box::new(tenants::Tenants::draw(rng))),
];
