//! The rows about work on all data: lists, hashes, snapshots, a restart, a defragmentation and a compaction.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::{self as pb, RangeRequest};
use quorate_proto::mvccpb::KeyValue;

use super::heavy::{PATIENCE, ask, everything, watch_from_the_start};
use super::table_row::TableRows;
use crate::calls;
use crate::driver::Trial;
use crate::driver::figure::{Better, Outcome};
use crate::generator::grpc::Rpc;
use crate::generator::values::Values;
use crate::generator::{LoadSpec, run_accepted};
use crate::process::UsageMeter;

/// etcd counts all remaining keys for each page, so many pages would only measure that.
const PAGES: u64 = 40;

/// A request of the fill has about this size, and at most as many puts as a transaction may have.
const FILL_BYTES: usize = 100_000;
const FILL_PUTS_MAX: usize = 128;

/// Measures each kind of work on `keys` values, which were written in random order.
pub fn measure(trial: &mut Trial<'_>, keys: u64, values: &Values) -> anyhow::Result<Outcome> {
    let fill = LoadSpec { clients: 4, ..trial.load(trial.count(keys), values) };
    run_accepted(&fill.in_batches((FILL_BYTES / values.bytes()).clamp(1, FILL_PUTS_MAX) as u64, 0))?;
    trial.until_still()?;
    let bytes = fill.keys.count * values.bytes() as u64;
    let (dir, mut rows) = (trial.setup.data_dir(trial.kind), TableRows::default());
    let (snapshot, restored) = (dir.join("snapshot.db"), dir.join("restored"));

    rows.of_server(trial, "list", || ask(trial, Rpc::Range, &everything(), bytes))?;
    rows.of_server(trial, "list in 40 pages", || list_in_pages(trial, fill.keys.count.div_ceil(PAGES)))?;
    rows.of_server(trial, "`RangeStream`", || ask(trial, Rpc::RangeStream, &everything(), bytes))?;
    rows.of_server(trial, "watch from revision 1", || ask(trial, Rpc::Watch, &watch_from_the_start(), bytes))?;
    rows.of_server(trial, "`hashkv`", || ask(trial, Rpc::HashKv, &pb::HashKvRequest::default(), 1))?;
    rows.of_tool("`snapshot save`", 1, &trial.server.pids(), trial.ctl().args(["snapshot", "save"]).arg(&snapshot))?;
    rows.of_tool("`snapshot status`", 1, &[], trial.utl().args(["snapshot", "status"]).arg(&snapshot))?;
    let mut restore = trial.utl();
    restore.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(&restored);
    rows.of_tool("`snapshot restore`", 1, &[], &mut restore)?;
    let floor_ms = read_and_checksum(&snapshot)?;
    fs::remove_file(&snapshot).and_then(|()| fs::remove_dir_all(&restored))?;
    rows.of_server(trial, "`defrag`", || ask(trial, Rpc::Defragment, &pb::DefragmentRequest {}, 1))?;

    trial.server.stop()?;
    let waited = trial.server.start_members(trial.setup, Some(&fill.keys.name(0)))?;
    let (cpu, memory) = UsageMeter::since_birth(&trial.server.pids()).finish()?;
    rows.add("restart", cpu, waited);

    rows.of_server(trial, "delete all, and compact", || {
        let RangeRequest { key, range_end, .. } = everything();
        ask(trial, Rpc::DeleteRange, &pb::DeleteRangeRequest { key, range_end, prev_kv: false }, 1)?;
        // A compaction keeps the deletions at its own revision.
        ask(trial, Rpc::Put, &pb::PutRequest { key: "last".into(), ..Default::default() }, 1)?;
        calls::compact(trial.address(), calls::revision(trial.address())?, true)
    })?;
    let outcome =
        rows.outcome.with("anonymous memory after the restart, MB", memory.anonymous_peak_bytes as f64 / 1e6, None);
    Ok(outcome.with_figure("floor: read and checksum the snapshot, ms", floor_ms, Better::Neither, []))
}

fn list_in_pages(trial: &Trial<'_>, page_keys: u64) -> anyhow::Result<()> {
    let mut request = RangeRequest { limit: page_keys.cast_signed(), ..everything() };
    loop {
        let mut page: pb::RangeResponse = calls::call(trial.address(), Rpc::Range, &request, PATIENCE)?;
        if !page.more {
            return Ok(());
        }
        let last = KeyValue::decode(page.kvs.pop().context("an empty page")?)?;
        request.key = Bytes::from([&last.key[..], b"\0"].concat());
        request.revision = request.revision.max(page.header.unwrap_or_default().revision);
    }
}

/// The least that any work on all bytes of a file can take, in ms.
fn read_and_checksum(path: &Path) -> anyhow::Result<f64> {
    let (started, mut file) = (Instant::now(), File::open(path)?);
    let (mut buffer, mut sum, mut total_bytes) = (vec![0; 128 << 10], 0, 0);
    while let len @ 1.. = file.read(&mut buffer)? {
        (sum, total_bytes) = (crc32c::crc32c_append(sum, &buffer[..len]), total_bytes + len);
    }
    ensure!(std::hint::black_box((sum, total_bytes)).1 > 0, "{} is empty", path.display());
    Ok(started.elapsed().as_secs_f64() * 1e3)
}
