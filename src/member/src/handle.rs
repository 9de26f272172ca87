//! Further methods of [`Member`](crate::Member), by subject.

mod health;
pub mod reporter;
