//! The command `check datascale`: puts many keys, and measures how much memory the server needs for them.

use std::cell::Cell;

use quorate_command_line::flag::Flag;

use super::perf::{AUTO_COMPACT, AUTO_DEFRAG};
use super::{compact, defragment, delete_keys, load, require_empty, workload};
use crate::cli::{Body, Command, Invocation};
use crate::client::{GrpcClient, with_client};
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::screen::say;

/// Number of keys and of clients of each workload.
const WORKLOADS: [(u64, usize); 4] = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)];

/// The size of a key with its value. Half of these bytes belong to the key.
const PAIR_BYTES: usize = 1024;

const MEMORY: &str = "process_resident_memory_bytes";

static LOAD: Flag<String> = Flag::text(
    "load",
    "s",
    "The datascale check's workload model. Accepted workloads: s(small), m(medium), l(large), xl(xLarge)",
)
.choices(&["small", "medium", "large", "xLarge"]);
static PREFIX: Flag<String> =
    Flag::text("prefix", "/etcdctl-check-datascale/", "The prefix for writing the datascale check's keys.");

/// `check datascale`
pub static DATASCALE: Command = Command {
    name: "datascale",
    usage: "[options] [flags]",
    short: "Check the memory usage of holding data for different workloads on a given server endpoint.",
    long: "If no endpoint is provided, localhost will be used. If multiple endpoints are provided, first endpoint will be used.",
    flags: &[&AUTO_COMPACT.definition, &AUTO_DEFRAG.definition, &LOAD.definition, &PREFIX.definition],
    body: Body::Run(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (keys, client_count) = WORKLOADS[workload(&invocation.flag(&LOAD))?];
    let prefix = invocation.flag(&PREFIX);
    let options = GlobalOptions::read(invocation)?;
    with_client(&options, async |client| {
        require_empty(&client, &prefix, &invocation.program).await?;
        let clients = load::clients(&client, &options, client_count).await?;
        let before = memory(&client, "before").await?;
        say!(
            "Start data scale check for work load [{keys} key-value pairs, {PAIR_BYTES} bytes per key-value, \
             {client_count} concurrent clients]."
        );
        let bar = load::bar(keys);
        let puts = load::Puts { prefix: &prefix, key_bytes: PAIR_BYTES / 2, value_bytes: PAIR_BYTES / 2 };
        let left = Cell::new(keys);
        let next = async || left.replace(left.get().saturating_sub(1)) > 0;
        let measured = load::run(&clients, &puts, next, || bar.inc(1)).await;
        bar.finish_and_clear();
        let after = memory(&client, "after").await?;
        let client = client.within(None);
        let revision = delete_keys(&client, &prefix).await?;
        if invocation.flag(&AUTO_COMPACT) {
            compact(&client, revision).await?;
        }
        if invocation.flag(&AUTO_DEFRAG) {
            defragment(&client, &options).await?;
        }
        if !measured.errors.is_empty() {
            say!("FAIL: too many errors");
            measured.errors.iter().for_each(|(error, count)| say!("FAIL: ERROR({error}) -> {count}"));
            return Err(Failure::Printed(Exit::Error as u8));
        }
        say!("PASS: Approximate system memory used : {:.2} MB.", (after - before) / f64::from(1 << 20));
        Ok(())
    })
}

/// The resident memory of the first endpoint's process, in bytes.
async fn memory(client: &GrpcClient, when: &str) -> Result<f64, Failure> {
    let found = client.page("/metrics").await.and_then(|page| {
        let value = page.lines().find_map(|line| line.strip_prefix(MEMORY)?.trim().parse().ok());
        value.ok_or_else(|| format!("could not find: {MEMORY}"))
    });
    found.map_err(|error| {
        say!("{error}\nFAIL: Could not read {MEMORY} {when} the put operations.");
        Failure::Printed(Exit::Error as u8)
    })
}
