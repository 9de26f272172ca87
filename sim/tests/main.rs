//! All tests of simulated clusters except those that start `quorate-sim`. They are one program, so that it is built
//! once and its tests run side by side.
//!
//! A test that reaches `workloads::ALL` or `faults::ALL` belongs here. As a unit test it would have all workloads, and
//! the member with them, compiled a second time.
#![cfg(feature = "sim")]

mod discovery;
mod documents;
mod failed_reads;
mod faults;
mod imports;
mod leaving;
mod plans;
mod point_in_time;
mod proxies;
mod scenario_language;
mod scenarios;
mod scripted;
mod shrinking;
mod small_files;
mod stalled_disk;
mod tenants;
mod tools;
mod v2_times;

/// How many of its `seeds` a test plays: the share that `SIM_SEEDS` is of the 200 seeds of the test `chaos`.
#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
fn share_of(seeds: u64) -> u64 {
    let wanted = std::env::var("SIM_SEEDS").map_or(200, |seeds| seeds.parse().expect("SIM_SEEDS is a number"));
    (seeds * wanted).div_ceil(200)
}
