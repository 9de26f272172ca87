//! The command `check perf`: puts keys at a fixed rate for a minute, and judges throughput and latency.

use std::time::Duration;

use quorate_command_line::flag::Flag;
use quorate_runtime::select;

use super::{compact, defragment, delete_keys, load, require_empty, workload};
use crate::cli::{Command, Invocation, command};
use crate::client::with_client;
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::screen::say;
use crate::signals::Interrupt;

/// Puts per second and number of clients of each workload.
const WORKLOADS: [(u32, usize); 4] = [(150, 50), (1000, 200), (8000, 500), (15000, 1000)];

const DURATION: Duration = Duration::from_secs(60);

/// To pass, a cluster must exceed this share of the workload's puts per second. The next two limits are in seconds.
const THROUGHPUT_MIN: f64 = 0.9;
const SLOWEST_MAX: f64 = 0.5;
const DEVIATION_MAX: f64 = 0.1;

pub(super) static AUTO_COMPACT: Flag<bool> =
    Flag::switch("auto-compact", "Compact storage with last revision after test is finished.");
pub(super) static AUTO_DEFRAG: Flag<bool> = Flag::switch("auto-defrag", "Defragment storage after test is finished.");
static LOAD: Flag<String> = Flag::text("load", "s", "The performance check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge). Different workload models use different configurations in terms of number of clients and expected throughput.")
    .choices(&["small", "medium", "large", "xLarge"]);
static PREFIX: Flag<String> =
    Flag::text("prefix", "/etcdctl-check-perf/", "The prefix for writing the performance check's keys.");

/// `check perf`
pub static PERF: Command = Command {
    flags: &[&AUTO_COMPACT.definition, &AUTO_DEFRAG.definition, &LOAD.definition, &PREFIX.definition],
    ..command("perf", "[options] [flags]", "Check the performance of the etcd cluster", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (per_second, clients) = WORKLOADS[workload(&invocation.flag(&LOAD))?];
    let prefix = invocation.flag(&PREFIX);
    let options = GlobalOptions::read(invocation)?;
    let interrupt = Interrupt::catch().map_err(|error| Failure::error(error.to_string()))?;
    with_client(&options, async |client| {
        require_empty(&client, &prefix, &invocation.program).await?;
        let clients = load::clients(&client, &options, clients).await?;
        let bar = load::bar(DURATION.as_secs());
        let puts = load::Puts { prefix: &prefix, key_bytes: 256, value_bytes: 1024 };
        let pace = load::Pace::new(&client, per_second, DURATION);
        let started = client.rt().mono_now();
        let elapsed = || client.rt().mono_now().since(started);
        let show = || bar.set_position(elapsed().as_secs());
        let measured = select! {
            measured = load::run(&clients, &puts, async || pace.next().await, show) => Some(measured),
            () = interrupt.came() => None,
        };
        let count = measured.as_ref().map_or(0, |measured| measured.seconds.len());
        let throughput = count as f64 / elapsed().as_secs_f64();
        bar.finish_and_clear();
        let client = client.within(Some(load::CLEAN_UP));
        let deleted = delete_keys(&client, &prefix).await;
        match &deleted {
            Err(failure) => say!("FAIL: Cleanup failed during key deletion: ERROR({})", failure.text()),
            Ok(revision) if invocation.flag(&AUTO_COMPACT) => compact(&client, *revision).await?,
            Ok(_) => {}
        }
        let Some(measured) = measured else { return Err(Failure::error("interrupted")) };
        if invocation.flag(&AUTO_DEFRAG) {
            defragment(&client, &options).await?;
        }
        judge(&measured, throughput, per_second, deleted.is_ok())
    })
}

fn judge(measured: &load::PutMeasurements, throughput: f64, expected: u32, is_clean: bool) -> Result<(), Failure> {
    let mut passes = is_clean && measured.errors.is_empty();
    if !measured.errors.is_empty() {
        say!("FAIL: too many errors");
        measured.errors.iter().for_each(|(error, count)| say!("FAIL: ERROR({error}) -> {count}"));
    }
    let mut check = |is_good: bool, good: String, bad: String| {
        say!("{}", if is_good { good } else { bad });
        passes &= is_good;
    };
    let per_second = throughput as u64 + 1;
    check(
        throughput / f64::from(expected) > THROUGHPUT_MIN,
        format!("PASS: Throughput is {per_second} writes/s"),
        format!("FAIL: Throughput too low: {per_second} writes/s"),
    );
    let slowest = measured.slowest();
    check(
        slowest <= SLOWEST_MAX,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    let deviation = measured.deviation();
    check(
        deviation <= DEVIATION_MAX,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    say!("{}", if passes { "PASS" } else { "FAIL" });
    if passes { Ok(()) } else { Err(Failure::Printed(Exit::Error as u8)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_has_left_its_keys_behind_fails() {
        let measured = load::PutMeasurements::default();
        assert_eq!([true, false].map(|is_clean| judge(&measured, 150.0, 150, is_clean).is_ok()), [true, false]);
    }
}
