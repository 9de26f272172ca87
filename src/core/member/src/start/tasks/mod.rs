//! Work beside the loops that needs several parts of the member.

pub mod claim;
pub mod survey;
