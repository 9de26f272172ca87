//! All tests of simulated clusters except the chaos seeds. They are one program, so that it is built once and its tests
//! run side by side.
//!
//! A test that reaches `workloads::ALL` or `faults::ALL` belongs here. As a unit test it would have all workloads, and
//! the member with them, compiled a second time.
#![cfg(feature = "sim")]

mod discovery;
mod documents;
mod exams;
mod faults;
mod full_disk;
mod leaving;
mod members;
mod plans;
mod proxies;
mod reports;
mod scenario_language;
mod scenarios;
mod shrinking;
mod stalled_disk;
mod tools;
