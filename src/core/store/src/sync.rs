//! The types that readers and the writer share: a lock, a pointer that is replaced atomically, a flag, and cells that
//! are written once.
//!
//! `tests/view_shuttle.rs` compiles `publish.rs` and `pending.rs` a second time, with instrumented versions of these
//! types, to test them under many thread schedules. So these files must take the types from here, and not from `std`.

pub(crate) use std::sync::atomic::{AtomicBool, Ordering};
pub(crate) use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

pub(crate) use arc_swap::ArcSwapOption;
