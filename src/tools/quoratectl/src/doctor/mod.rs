//! `doctor`: finds out what is wrong with a cluster of Quorate or etcd. It needs no quorum, and changes nothing.
//!
//! 1. `examine` finds the members, and puts the questions of `ask` to each of them twice. A `look` holds the responses
//!    of one moment. `hashes` compares data. The result is `facts`.
//! 2. `rules` turns the facts into findings. It makes no call.
//! 3. `report` prints them.

pub mod ask;
pub mod examine;
pub mod facts;
pub mod finding;
pub mod hashes;
pub mod look;
pub mod metrics;
pub mod report;
pub mod rules;
