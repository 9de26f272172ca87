//! The exams of the v2 API, over HTTP.

pub mod keys;
mod requests;
mod shown;
pub mod users;
