//! What the workloads share: the connections of clients, and the calls and values that they send.

pub mod connection;
pub(crate) mod fields;
pub(super) mod gateway;
pub(crate) mod json;
pub(crate) mod link;
pub(super) mod manners;
pub mod operate;
pub(super) mod packed;
pub(crate) mod requests;
pub mod users;
pub(crate) mod values;
