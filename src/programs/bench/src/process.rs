//! CPU time and memory of processes, read from Linux's `/proc`. The load generator measures the servers and itself with
//! it, and the rows measure tools and restarted servers.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use serde::Serialize;

/// The highest memory use that was seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Memory {
    /// Highest anonymous memory in bytes: heap and stacks. Mapped files are not in it. So a database that the kernel
    /// caches does not count, whether it is mapped (bbolt) or read (redb).
    pub anonymous_peak_bytes: u64,
    /// Highest resident memory in bytes since the process began, mapped files included.
    pub resident_peak_bytes: u64,
}

impl Memory {
    /// Adds field by field: the memory of two processes together.
    fn plus(self, other: Memory) -> Memory {
        Memory {
            anonymous_peak_bytes: self.anonymous_peak_bytes + other.anonymous_peak_bytes,
            resident_peak_bytes: self.resident_peak_bytes + other.resident_peak_bytes,
        }
    }

    /// Takes the higher value of each field.
    pub fn max(self, other: Memory) -> Memory {
        Memory {
            anonymous_peak_bytes: self.anonymous_peak_bytes.max(other.anonymous_peak_bytes),
            resident_peak_bytes: self.resident_peak_bytes.max(other.resident_peak_bytes),
        }
    }
}

/// Measures CPU time and memory of a set of processes, added up.
pub struct UsageMeter {
    pids: Vec<u32>,
    cpu_at_start: Duration,
    memory: Memory,
}

impl UsageMeter {
    /// Begins a measurement of the processes `pids`.
    pub fn start(pids: &[u32]) -> anyhow::Result<UsageMeter> {
        let mut meter = UsageMeter { pids: pids.to_vec(), cpu_at_start: cpu_times(pids)?, memory: Memory::default() };
        meter.sample()?;
        Ok(meter)
    }

    /// A measurement that has begun with the processes.
    pub fn since_birth(pids: &[u32]) -> UsageMeter {
        UsageMeter { pids: pids.to_vec(), cpu_at_start: Duration::ZERO, memory: Memory::default() }
    }

    /// Reads the memory once. The kernel keeps no peak of anonymous memory, so the caller has to call this often.
    pub fn sample(&mut self) -> anyhow::Result<()> {
        let mut sum = Memory::default();
        for pid in &self.pids {
            sum = sum.plus(memory(*pid)?);
        }
        self.memory = self.memory.max(sum);
        Ok(())
    }

    /// Returns the CPU time since the start (user and system) and the highest memory seen.
    pub fn finish(mut self) -> anyhow::Result<(Duration, Memory)> {
        self.sample()?;
        Ok((cpu_times(&self.pids)?.saturating_sub(self.cpu_at_start), self.memory))
    }
}

fn cpu_times(pids: &[u32]) -> anyhow::Result<Duration> {
    pids.iter().map(|pid| cpu_time(*pid)).sum()
}

/// CPU time of all threads so far, user and system, ended threads included.
fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    cpu_time_in(&read(pid, "stat")?, OWN_TIME).ok_or_else(|| anyhow!("/proc/{pid}/stat is not as expected"))
}

/// CPU time of all children of this process that have ended, and were waited for.
pub fn children_cpu_time() -> anyhow::Result<Duration> {
    cpu_time_in(&read(std::process::id(), "stat")?, CHILDRENS_TIME).context("/proc/self/stat is not as expected")
}

/// The numbers of the fields with the user time. The system time follows it.
const OWN_TIME: usize = 14;
const CHILDRENS_TIME: usize = 16;

fn cpu_time_in(stat: &str, field: usize) -> Option<Duration> {
    // The second field is the program's name in parentheses, which may hold anything.
    let after_name = stat.rsplit_once(')').map(|(_, rest)| rest).unwrap_or_default();
    let ticks =
        |index: usize| after_name.split_ascii_whitespace().nth(index - 3).and_then(|ticks| ticks.parse::<u64>().ok());
    let ticks = ticks(field)? + ticks(field + 1)?;
    Some(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// What one thread has used.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadUse {
    pub cpu: Duration,
    /// Voluntary context switches: the thread went to sleep, and had to be woken.
    pub wake_ups: u64,
}

/// Measures each thread of a set of processes. It misses threads that end meanwhile, because `/proc` forgets them.
pub struct ThreadMeter {
    pids: Vec<u32>,
    at_start: BTreeMap<String, ThreadUse>,
}

impl ThreadMeter {
    pub fn start(pids: &[u32]) -> anyhow::Result<Self> {
        Ok(Self { pids: pids.to_vec(), at_start: threads(pids)? })
    }

    /// Returns what each thread has used since the start.
    pub fn finish(self) -> anyhow::Result<Vec<ThreadUse>> {
        let since_start = |(id, now): (String, ThreadUse)| {
            let then = self.at_start.get(&id).copied().unwrap_or_default();
            ThreadUse { cpu: now.cpu.saturating_sub(then.cpu), wake_ups: now.wake_ups.saturating_sub(then.wake_ups) }
        };
        Ok(threads(&self.pids)?.into_iter().map(since_start).collect())
    }
}

fn threads(pids: &[u32]) -> anyhow::Result<BTreeMap<String, ThreadUse>> {
    let of_thread = |pid: u32, id: &str| {
        let status = read(pid, &format!("task/{id}/status")).ok()?;
        let wake_ups = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        let cpu = cpu_time_in(&read(pid, &format!("task/{id}/stat")).ok()?, OWN_TIME)?;
        Some(ThreadUse { cpu, wake_ups: wake_ups.trim().parse().ok()? })
    };
    let mut threads = BTreeMap::new();
    for pid in pids {
        for entry in fs::read_dir(format!("/proc/{pid}/task")).context("is the server process still there?")? {
            let id = entry?.file_name().to_string_lossy().into_owned();
            threads.extend(of_thread(*pid, &id).map(|used| (id, used)));
        }
    }
    Ok(threads)
}

/// The processor on which this process has run last.
pub fn own_processor() -> anyhow::Result<u32> {
    let stat = read(std::process::id(), "stat")?;
    // Field 39. The fields after the program's name begin with the third.
    let field = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_ascii_whitespace().nth(39 - 3));
    field.and_then(|number| number.parse().ok()).context("/proc/self/stat is not as expected")
}

/// The bytes that the processes have passed to files on a disk so far.
pub fn written_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    let of_one = |pid: &u32| {
        let bytes = read(*pid, "io")?.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<u64>().ok());
        bytes.ok_or_else(|| anyhow!("/proc/{pid}/io has no write_bytes"))
    };
    pids.iter().map(of_one).sum()
}

fn memory(pid: u32) -> anyhow::Result<Memory> {
    let status = read(pid, "status")?;
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB")).and_then(|kib| kib.parse::<u64>().ok());
        kib.map(|kib| kib * 1024).ok_or_else(|| anyhow!("/proc/{pid}/status has no {name}: has the process ended?"))
    };
    Ok(Memory { anonymous_peak_bytes: bytes("RssAnon")?, resident_peak_bytes: bytes("VmHWM")? })
}

fn read(pid: u32, file: &str) -> anyhow::Result<String> {
    let path = format!("/proc/{pid}/{file}");
    fs::read_to_string(&path).with_context(|| format!("cannot read {path}: is the server process still there?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_cpu_and_memory() {
        let meter = UsageMeter::start(&[std::process::id()]).unwrap();
        let mut sum = 0u64;
        let block = vec![1u8; 32 << 20];
        let before = std::time::Instant::now();
        while before.elapsed() < Duration::from_millis(60) {
            sum += block.iter().map(|byte| u64::from(*byte)).sum::<u64>();
        }
        let (cpu, memory) = meter.finish().unwrap();
        assert!(sum > 0);
        assert!(cpu >= Duration::from_millis(20), "{cpu:?}");
        assert!(memory.anonymous_peak_bytes >= 32 << 20, "{memory:?}");
        assert!(memory.resident_peak_bytes >= memory.anonymous_peak_bytes);
    }
}
