//! The responses of plain HTTP, and the pages that members and proxies have in common.
//!
//! A response has any type of body that can be made from bytes.

pub mod access;
pub mod metrics;
pub mod pprof;
pub mod query;
pub mod response;
pub mod whole_body;
