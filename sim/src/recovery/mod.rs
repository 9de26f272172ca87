//! What an operator needs to get data back from the archive.

pub mod tools;
