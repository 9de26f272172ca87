//! Further methods of [`Member`](crate::Member), by subject.

mod health;
pub mod lobby;
pub mod reporter;
pub mod self_healing;
