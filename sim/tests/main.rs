//! All tests of simulated clusters except the chaos seeds. They are one program, so that it is built once and its tests
//! run side by side.
#![cfg(feature = "sim")]

mod discovery;
mod documents;
mod faults;
mod full_disk;
mod leaving;
mod members;
mod proxies;
mod scenarios;
mod shrinking;
mod stalled_disk;
