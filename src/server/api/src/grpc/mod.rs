//! The parts of gRPC that need the memory budget or the store. The protocol itself is in `quorate_http_server`.

pub(crate) mod pack;
pub(crate) mod parts;
pub(crate) mod receive;
