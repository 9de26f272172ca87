//! The simulated world: machines with a clock, a disk and a network card, and the processes that run on them.
//!
//! madsim is the executor, and its clock and random numbers drive the scheduler. Everything else that a member can
//! observe of its surroundings (bytes that arrive late, a disk that forgets, a clock that drifts) is modelled here,
//! behind the traits of `quorate_runtime`. The world never knows what a member is.
//!
//! Times in this crate are [`SimTime`]: nanoseconds of simulated time since the run began, the same for all machines. A
//! member sees them through its machine's [`clock::MachineClock`].
#![cfg(feature = "sim")]

pub mod bucket;
pub mod clock;
pub mod disk;
mod locking;
pub mod loss;
pub mod mishap;
pub mod net;
pub mod process;
pub mod release;
pub mod rng;
pub mod trace;
pub mod units;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;

use crate::clock::SimTime;
use crate::net::SimNet;
use crate::process::wakes::WakeOrder;
use crate::rng::Rng;
use crate::trace::Trace;

pub use locking::lock;

/// The state that all machines of a run share: the network, the trace, the story and the order of wakes.
pub struct World {
    /// All random numbers follow from it.
    pub seed: u64,
    /// The running hash over everything that has happened.
    pub trace: Trace,
    /// The network.
    pub net: Arc<SimNet>,
    story: Mutex<Vec<(SimTime, String)>>,
    /// The order in which tasks are woken.
    pub wakes: Arc<WakeOrder>,
    nodes: Mutex<Vec<NodeId>>,
    has_tls: AtomicBool,
    has_client_certificates: AtomicBool,
}

impl World {
    /// Makes a world with a network and without machines. All its random numbers follow from `seed`. Call it only
    /// inside a simulation.
    pub fn new(seed: u64) -> Arc<Self> {
        let trace = Trace::default();
        let net = SimNet::new(Rng::new(seed, "net"), trace.clone());
        let node = Handle::current().create_node().name("wakes").build();
        Arc::new(Self {
            seed,
            trace,
            net,
            story: Mutex::default(),
            nodes: Mutex::new(vec![node.id()]),
            wakes: WakeOrder::new(node),
            has_tls: AtomicBool::new(false),
            has_client_certificates: AtomicBool::new(false),
        })
    }

    /// Makes all connections to members use TLS. Call it before there are machines.
    pub fn use_tls(&self) {
        self.has_tls.store(true, Ordering::Relaxed);
    }

    /// True if connections to members use TLS.
    pub fn has_tls(&self) -> bool {
        self.has_tls.load(Ordering::Relaxed)
    }

    /// Makes members demand a certificate of each client, if they use TLS. Call it before there are machines.
    pub fn use_client_certificates(&self) {
        self.has_client_certificates.store(true, Ordering::Relaxed);
    }

    /// True if members demand a certificate of each client.
    pub fn has_client_certificates(&self) -> bool {
        self.has_tls() && self.has_client_certificates.load(Ordering::Relaxed)
    }

    /// True if the certificate of this client's machine names the user `root`. The others name no user.
    pub fn is_certified_root(&self, machine: net::MachineId) -> bool {
        self.has_client_certificates() && machine.is_multiple_of(2)
    }

    /// A stream of random numbers that nothing else draws from. The same name gives the same stream.
    pub fn rng(&self, stream: &str) -> Rng {
        Rng::new(self.seed, stream)
    }

    /// A madsim node for the tasks of one process, or of a part of the harness.
    pub fn new_node(&self, name: &str) -> NodeHandle {
        let node = Handle::current().create_node().name(name).build();
        lock(&self.nodes).push(node.id());
        node
    }

    /// Drops every task of every node, and with them all memory that they share. Call it at the end of a run.
    pub async fn shut_down(&self) {
        for node in lock(&self.nodes).drain(..) {
            Handle::current().kill(node);
        }
        clock::sleep(Duration::from_millis(1)).await;
    }

    /// Adds a sentence to the story, which a failing run prints.
    pub fn tell(&self, sentence: impl Into<String>) {
        lock(&self.story).push((clock::now(), sentence.into()));
    }

    /// The story so far, in order.
    pub fn story(&self) -> Vec<(SimTime, String)> {
        lock(&self.story).clone()
    }
}

/// Runs `body` in a new world, on an operating system thread of its own, because madsim and the standard library's hash
/// maps keep state for each thread. A panic of `body` becomes a panic of the caller.
pub fn in_world<T, F>(seed: u64, body: impl FnOnce(Arc<World>) -> F + Send + 'static) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    #[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
    let thread = std::thread::spawn(move || {
        let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.block_on(async move { body(World::new(seed)).await })
    });
    match thread.join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}
