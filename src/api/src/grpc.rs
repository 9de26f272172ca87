//! The parts of gRPC that need the memory budget or the store. The protocol itself is in `quorate_serve`.

pub(crate) mod pack;
pub(crate) mod parts;
pub(crate) mod receive;
