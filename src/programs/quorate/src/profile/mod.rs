//! Profiles of this process (`--enable-pprof`): where it spends CPU time, and which code allocated the memory that it
//! holds.
//!
//! - CPU: a timer sends a signal 100 times per second of CPU time, and its handler records the stack of the interrupted
//!   thread. This costs nothing until a profile is requested. The first request [prepares](prepare) the unwinder.
//! - Memory: from [`start`] on, jemalloc records the stack of an allocation about every 512 KiB.
//!
//! Both yield stacks of addresses with a weight. [`stacks`] turns them into profiles.

mod heap;
mod stacks;

use std::sync::{Arc, Mutex};

use pprof::protos::Profile;
use pprof::{Error, ProfilerGuard, ProfilerGuardBuilder};
use quorate_http_server::{CpuSamples, Profiler};
use signal_hook::consts::SIGPROF;
use stacks::Stacks;

/// Samples per second of CPU time, as in Go.
const SAMPLES_A_SECOND: i32 = 100;
const SAMPLE_NANOS: i64 = 1_000_000_000 / SAMPLES_A_SECOND as i64;

/// Matches jemalloc's functions by their files. They are the innermost frames of every stack in a heap profile.
const ALLOCATOR: &str = ".*/tikv-jemalloc-sys-.*";

/// Starts to sample allocations, and returns the profiler.
pub fn start() -> Arc<dyn Profiler> {
    if let Err(error) = heap::start() {
        tracing::warn!(error, "cannot profile the heap");
    }
    Arc::new(ProcessProfiler)
}

/// Go's error text for a CPU profile that is requested while another is running.
const IN_USE: &str = "cpu profiling already in use";

struct ProcessProfiler;

/// Raises one profiling signal at a safe point. At the first signal, the unwinder reads the program's tables and
/// allocates memory (tikv/pprof-rs#281). If that signal interrupted an allocation, the handler would wait for the
/// allocator forever, or corrupt the allocator's state. The signal that is raised here interrupts no allocation, and it
/// comes first, because the timer is set to only one signal per second.
fn prepare() {
    match ProfilerGuardBuilder::default().frequency(1).build() {
        Ok(_guard) => {
            if let Err(error) = signal_hook::low_level::raise(SIGPROF) {
                tracing::warn!(%error, "cannot prepare CPU profiles; the first one may hang the process");
            }
        }
        // The caller gets the same error when it starts the profile.
        Err(error) => tracing::debug!(%error, "cannot profile CPU time"),
    }
}

impl Profiler for ProcessProfiler {
    fn start_cpu(&self) -> Result<Box<dyn CpuSamples>, String> {
        static PREPARED: Mutex<bool> = Mutex::new(false);
        // The preparations take a while. A request that comes meanwhile would start a second profile, so it is refused.
        let Ok(mut prepared) = PREPARED.try_lock() else { return Err(IN_USE.to_owned()) };
        if !*prepared {
            prepare();
            *prepared = true;
        }
        match ProfilerGuardBuilder::default().frequency(SAMPLES_A_SECOND).build() {
            Ok(guard) => Ok(Box::new(CpuProfile(guard))),
            Err(Error::Running) => Err(IN_USE.to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn heap(&self) -> Result<Vec<u8>, String> {
        let held = heap::in_use()?;
        let mut stacks = Stacks::new(Profile::default(), &[("inuse_space", "bytes")]);
        stacks.leave_out(ALLOCATOR);
        for (addresses, bytes) in held {
            stacks.add(addresses.into_iter(), &[bytes]);
        }
        stacks.finish().map_err(|error| error.to_string())
    }

    fn function(&self, address: usize) -> Option<String> {
        stacks::function(address)
    }
}

/// A CPU profile that is being recorded.
struct CpuProfile(ProfilerGuard<'static>);

impl CpuSamples for CpuProfile {
    fn finish(self: Box<Self>) -> Result<Vec<u8>, String> {
        let report = self.0.report().build_unresolved().map_err(|error| error.to_string())?;
        // Resolving function names takes a while. The next profile can begin meanwhile.
        drop(self);
        let since_epoch = report.timing.start_time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let profile = Profile {
            time_nanos: since_epoch.as_nanos() as i64,
            duration_nanos: report.timing.duration.as_nanos() as i64,
            period: SAMPLE_NANOS,
            ..Profile::default()
        };
        let mut stacks = Stacks::new(profile, &[("samples", "count"), ("cpu", "nanoseconds")]);
        for (stack, count) in &report.data {
            let count = *count as i64;
            stacks.add(stack.frames.iter().map(|frame| frame.ip), &[count, count * SAMPLE_NANOS]);
        }
        stacks.finish().map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::{array, thread};

    use super::*;

    /// The unwinder's preparations allocate memory. Without [`prepare`], a signal handler would do that inside the
    /// allocation that it interrupted.
    #[test]
    fn the_first_profile_of_a_process_may_interrupt_allocations() {
        let stop = AtomicBool::new(false);
        let samples = thread::scope(|scope| {
            let allocators: [_; 4] = array::from_fn(|_| {
                scope.spawn(|| {
                    let mut size = 1;
                    while !stop.load(Ordering::Relaxed) {
                        drop(black_box(vec![0_u8; size]));
                        size = size * 3 % 40_009;
                    }
                })
            });
            let samples = ProcessProfiler.start_cpu().unwrap();
            thread::sleep(std::time::Duration::from_millis(500));
            let samples = samples.finish().unwrap();
            stop.store(true, Ordering::Relaxed);
            allocators.into_iter().for_each(|allocator| allocator.join().unwrap());
            samples
        });
        assert!(!samples.is_empty());
    }
}
