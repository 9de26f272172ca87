//! From settings to a started server: the part of the program `quorate` that the fuzzer and the crate `quorate-embed`
//! call, too. **To run Quorate inside your own program, see the crate [`quorate`](../quorate/index.html).** Linux only.

mod cgroup;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod data_dir;
#[doc(hidden)]
pub mod descriptors;
pub mod flags;
mod go;
mod go_runtime;
#[doc(hidden)]
pub mod launch;
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod server_metrics;
pub mod urls;
#[doc(hidden)]
pub mod version;
