//! The layout of a member's data directory, and the errors of opening it.

pub mod data_dir;
pub mod etcd_db;
pub mod kept;
pub mod new_log;
pub mod start_error;
