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
mod client;
mod compaction;
pub mod connection;
mod elections;
pub(crate) mod fields;
mod leases;
pub(crate) mod link;
mod lists;
mod locks;
mod maintenance;
mod manners;
pub mod operate;
mod operators;
mod packed;
pub(crate) mod quota;
mod ranges;
mod refusals;
mod register;
pub(crate) mod requests;
pub mod tap;
pub(crate) mod tenants;
mod txns;
pub mod users;
pub(crate) mod v2;
pub(crate) mod values;
mod watch;

use quorate_runtime::BoxFuture;

use crate::world::dice::Dice;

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
pub type Make = fn(&mut Dice) -> Box<dyn Workload>;

/// Every workload, by name. The plan of a run draws from this list, and scenarios choose from it.
pub const ALL: &[(&str, Make)] = &[
    ("register", |dice| Box::new(register::Register::draw(dice))),
    ("ranges", |dice| Box::new(ranges::Ranges::draw(dice))),
    ("txns", |dice| Box::new(txns::Txns::draw(dice))),
    ("batches", |dice| Box::new(batches::Batches::draw(dice))),
    ("compaction", |dice| Box::new(compaction::Compaction::draw(dice))),
    ("refusals", |_| Box::new(refusals::Refusals)),
    ("watch", |dice| Box::new(watch::Watch::draw(dice))),
    ("lists", |dice| Box::new(lists::Lists::draw(dice))),
    ("leases", |dice| Box::new(leases::Leases::draw(dice))),
    ("maintenance", |dice| Box::new(maintenance::Maintenance::draw(dice))),
    ("elections", |dice| Box::new(elections::Elections::draw(dice))),
    ("locks", |dice| Box::new(locks::Locks::draw(dice))),
    ("alarms", |dice| Box::new(alarms::Alarms::draw(dice))),
    ("bursts", |dice| Box::new(bursts::Bursts::draw(dice))),
    ("operators", |dice| Box::new(operators::Operators::draw(dice))),
    (quota::NAME, |dice| Box::new(quota::Quota::draw(dice))),
    (auth::NAME, |dice| Box::new(auth::Auth::draw(dice))),
    (v2::NAME, |dice| Box::new(v2::V2::draw(dice))),
    (tenants::NAME, |dice| Box::new(tenants::Tenants::draw(dice))),
];
