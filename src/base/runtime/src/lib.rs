//! The interface between a member and the outside world: clock, tasks, threads, disk, network and random numbers, as
//! traits.
//!
//! The same member runs on tokio and real files (`quorate-runtime-tokio`) and in a deterministic simulation
//! (`quorate-sim`). That works only if *all* access to the outside world goes through this crate. `src/clippy.toml`
//! forbids every other way.
//!
//! - [`clock`]: wall clock, monotonic clock, and sleeping.
//! - [`spawn`]: tasks, and threads for blocking calls.
//! - [`disk`]: files, directories, syncs and locks. Calls are synchronous and run on a [`spawn::Worker`].
//! - [`net`]: listeners, byte streams and name resolution.
//! - [`dial`]: connects to a host by its name.
//! - [`random`]: random bytes.
//! - [`mod@mark`], [`mod@bug`], [`mod@tunable`], [`witness`], [`work`]: hooks for the simulator. They name rare
//!   branches, seeded bugs and thresholds, and report a member's internal state and its work. Outside the simulator they
//!   compile to nothing or to a constant.
//!
//! `main` (or the simulated world) creates an [`Rt`] and passes it down. The harmless parts of tokio (channels, I/O
//! traits, `select!`) are re-exported here. A crate that depended on tokio itself would also see its sockets and
//! timers, because cargo unifies features across the workspace.

pub mod assertion;
pub mod bug;
pub mod clock;
pub mod dial;
pub mod disk;
pub mod mark;
pub mod net;
pub mod random;
pub mod spawn;
pub mod tunable;
pub mod witness;
pub mod work;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

pub use tokio::{io, join, pin, select, sync, try_join};

// Registers a mark or a threshold before `main` begins. The linker cannot drop one, even in dead code: each is a
// `#[used]` static among the program's constructors, and rustc links those of every crate that the program uses.
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub use inventory::submit as declare;

#[cfg(not(feature = "simulation"))]
#[doc(hidden)]
#[macro_export]
macro_rules! declare {
    ($declaration:expr) => {};
}

/// A boxed future that any reactor can run.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A handle of the runtime; cheap to clone.
pub type Rt = Arc<dyn Runtime>;

/// Everything that one process gets from the outside world: clock, tasks, disk, network and random numbers.
pub trait Runtime:
    clock::Clock + spawn::Spawn + disk::Disk + net::Net + random::Random + Send + Sync + 'static
{
}

impl<T> Runtime for T where
    T: clock::Clock + spawn::Spawn + disk::Disk + net::Net + random::Random + Send + Sync + 'static
{
}
