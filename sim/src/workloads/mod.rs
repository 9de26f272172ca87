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
pub(crate) mod maintenance;
mod monitor;
mod operators;
pub(crate) mod quota;
mod ranges;
mod refusals;
mod register;
pub(crate) mod secret;
pub mod tap;
pub(crate) mod tenants;
pub(crate) mod tools;
mod txns;
pub(crate) mod v2;
mod watch;

use quorate_runtime::BoxFuture;
use quorate_sim_world::rng::Rng;

pub use client::{ClientOptions, Knowledge, SimClient};

/// What one client does during a run.
trait Workload: Send + Sync + 'static {
    /// True if the workload has calls for which its clients must be `root`.
    const NEEDS_ROOT: bool = false;

    /// Draws the odds of the workload.
    fn draw(rng: &mut Rng) -> Self;

    /// Makes calls until `client.goes_on()` is false.
    fn run(&self, client: &mut SimClient) -> impl Future<Output = ()> + Send;
}

/// A workload whose odds have been drawn.
pub struct DrawnWorkload {
    /// The name of the workload, as reports and scenarios write it.
    pub name: &'static str,
    pub(crate) needs_root: bool,
    /// Makes calls until `client.goes_on()` is false.
    pub run: Run,
}

type Run = Box<dyn FnOnce(&mut SimClient) -> BoxFuture<'_, ()> + Send + Sync>;

/// A function that makes a workload with the given name, and draws its odds.
pub type Make = fn(&'static str, &mut Rng) -> DrawnWorkload;

fn make<W: Workload>(name: &'static str, rng: &mut Rng) -> DrawnWorkload {
    let workload = W::draw(rng);
    let run: Run = Box::new(|client| Box::pin(async move { workload.run(client).await }));
    DrawnWorkload { name, needs_root: W::NEEDS_ROOT, run }
}

/// Every workload, by name. The plan of a run draws from this list, and scenarios choose from it.
pub const ALL: &[(&str, Make)] = &[
    ("register", make::<register::Register>),
    ("ranges", make::<ranges::Ranges>),
    ("txns", make::<txns::Txns>),
    ("batches", make::<batches::Batches>),
    ("compaction", make::<compaction::Compaction>),
    ("refusals", make::<refusals::Refusals>),
    ("watch", make::<watch::Watch>),
    ("lists", make::<lists::Lists>),
    ("leases", make::<leases::Leases>),
    ("maintenance", make::<maintenance::Maintenance>),
    ("elections", make::<elections::Elections>),
    ("locks", make::<locks::Locks>),
    ("alarms", make::<alarms::Alarms>),
    ("bursts", make::<bursts::Bursts>),
    ("operators", make::<operators::Operators>),
    ("monitor", make::<monitor::Monitor>),
    (quota::NAME, make::<quota::Quota>),
    (auth::NAME, make::<auth::Auth>),
    (v2::NAME, make::<v2::V2>),
    (tenants::NAME, make::<tenants::Tenants>),
    (tools::NAMES[0], make::<tools::undelete::Undeletes>),
    (tools::NAMES[1], make::<tools::import::Imports>),
    (tools::NAMES[2], make::<tools::reclaim::Reclaims>),
];
