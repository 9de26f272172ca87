//! How the program `quorate` reads its settings. This part is a library so that the fuzzer can call it.

pub mod flags;
mod go;
pub mod urls;
