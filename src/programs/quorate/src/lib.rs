//! From settings to a started server: the part of the program `quorate` that the fuzzer and the crate `quorate-embed`
//! call, too. **To run Quorate inside your own program, see the crate [`quorate`](../quorate/index.html).** Linux only.

mod cgroup;
pub mod config;
pub mod descriptors;
pub mod flags;
mod go_runtime;
pub mod launch;
pub mod process;
pub mod server_metrics;
mod urls;
pub mod version;
