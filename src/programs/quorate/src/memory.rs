//! Keeps memory from being swapped out (`--memory-mlock`).
//!
//! etcd maps its database file into memory, and locks those pages. Quorate maps no file; its index and caches are on
//! the heap. So the whole process is locked, each page when it is first touched.

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};

/// Locks all present and future memory of the process.
pub fn lock() -> Result<(), String> {
    let wanted = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    mlockall(wanted).map_err(|error| {
        let advice = match getrlimit(Resource::Memlock).current {
            Some(bytes) => format!(
                "this process may lock {bytes} bytes: raise the limit (LimitMEMLOCK=infinity, ulimit -l unlimited), or start"
            ),
            None => "start".to_owned(),
        };
        format!("--memory-mlock: cannot lock the memory: {error}; {advice} without the flag")
    })
}
