//! Judges a run by what its clients have seen. It never knows the member's code, so it cannot share its mistakes.
//!
//! Clients record their calls in a [`history`]. The [`checkers`] decide if that history can be true, and replay its writes on
//! a [`model`] of the store, which is simple and slow.
#![cfg(feature = "sim")]

pub mod checkers;
pub mod history;
pub mod lists;
pub mod model;
pub mod recorded;
