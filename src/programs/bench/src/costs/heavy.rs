//! The row about a heavy client: how long small calls on other connections wait beside it.

use std::time::Duration;

use anyhow::ensure;
use prost::Message;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{self as pb, RangeRequest};

use crate::driver::Trial;
use crate::driver::figure::Goal::{self, AtMost, RatioAtMost};
use crate::driver::figure::Outcome;
use crate::generator::grpc::{Channel, DialTarget, Rpc};
use crate::generator::values::Values;
use crate::generator::workload::{KeySpace, Workload};
use crate::generator::{self, LoadSpec, all_accepted, run_accepted};
use crate::{calls, interrupt};

/// The size of each value.
const VALUE_BYTES: usize = 16_000;
const KEYS: u64 = 20_000;
/// The longest time for a heavy call.
pub const PATIENCE: Duration = Duration::from_secs(300);
const SHORT_WAIT: Goal = AtMost(25.0);

/// A request for all keys of a load.
pub fn everything() -> RangeRequest {
    RangeRequest { key: "bench/".into(), range_end: "bench0".into(), ..Default::default() }
}

/// Fills the store, and returns the bytes of its values.
fn fill(trial: &Trial<'_>, values: &Values) -> anyhow::Result<u64> {
    run_accepted(&trial.load(trial.count(KEYS), values))?;
    trial.until_still()?;
    Ok(trial.count(KEYS) * VALUE_BYTES as u64)
}

/// Makes a call whose responses must have at least `least_bytes`. A watch is ended after them.
pub fn ask(trial: &Trial<'_>, method: Rpc, request: &impl Message, least_bytes: u64) -> anyhow::Result<()> {
    let bytes = calls::block_on(PATIENCE, async {
        let mut channel = Channel::connect(DialTarget { address: trial.address(), tls: None }).await?;
        Ok(channel.drain(method, request, if method == Rpc::Watch { least_bytes } else { u64::MAX }).await?)
    })?;
    ensure!(bytes >= least_bytes, "{method:?} has sent {bytes} bytes instead of {least_bytes}");
    Ok(())
}

/// A watch for the whole history of all keys of a load.
pub fn watch_from_the_start() -> pb::WatchRequest {
    let RangeRequest { key, range_end, .. } = everything();
    let create = pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// The worst wait of 200 small gets and 200 small puts a second, during one heavy call after the other.
pub fn waits(trial: &Trial<'_>) -> anyhow::Result<Outcome> {
    let bytes = fill(trial, &Values::random(VALUE_BYTES))?;
    let keys = KeySpace { prefix: "light/".to_owned(), count: 10 };
    let light = LoadSpec { keys, clients: 2, connections: 2, progress: false, ..trial.load(10, &Values::random(32)) };
    run_accepted(&light)?;
    let paced = |workload| LoadSpec { workload, rate_hz: Some(200.0), ..light.clone() };
    let mut outcome = Outcome::default();
    let mut beside = |[get, put]: [&'static str; 2], put_goal, heavy: &dyn Fn() -> anyhow::Result<()>| {
        // The small calls must be under way before the heavy one, and its memory is freed after it.
        let pause = || anyhow::Ok(interrupt::sleep(trial.secs(0.3))?);
        let padded = || pause().and_then(|()| heavy()).and_then(|()| pause());
        let putting = || generator::run_during(&paced(Workload::Put), padded);
        let (gets, (puts, ())) = generator::run_during(&paced(Workload::Get), putting)?;
        [&gets, &puts].into_iter().try_for_each(all_accepted)?;
        let so_far = std::mem::take(&mut outcome);
        outcome =
            so_far.with(get, gets.latency.max_us / 1e3, SHORT_WAIT).with(put, puts.latency.max_us / 1e3, put_goal);
        anyhow::Ok(())
    };
    let RangeRequest { key, range_end, .. } = everything();
    let (sort_order, sort_target) = (SortOrder::Descend as i32, SortTarget::Mod as i32);
    let sorted = RangeRequest { limit: 10, sort_order, sort_target, ..everything() };
    let deletion = pb::DeleteRangeRequest { key, range_end, prev_kv: true };
    beside(["nothing: get, ms", "nothing: put, ms"], SHORT_WAIT, &|| Ok(interrupt::sleep(trial.secs(1.0))?))?;
    beside(["a list: get, ms", "a list: put, ms"], SHORT_WAIT, &|| ask(trial, Rpc::Range, &everything(), bytes))?;
    beside(["a sorted page: get, ms", "a sorted page: put, ms"], SHORT_WAIT, &|| {
        ask(trial, Rpc::Range, &sorted, VALUE_BYTES as u64)
    })?;
    beside(["`hashkv`: get, ms", "`hashkv`: put, ms"], SHORT_WAIT, &|| {
        ask(trial, Rpc::HashKv, &pb::HashKvRequest::default(), 1)
    })?;
    beside(["a snapshot: get, ms", "a snapshot: put, ms"], SHORT_WAIT, &|| {
        ask(trial, Rpc::Snapshot, &pb::SnapshotRequest {}, bytes)
    })?;
    beside(["a watch from revision 1: get, ms", "a watch from revision 1: put, ms"], SHORT_WAIT, &|| {
        ask(trial, Rpc::Watch, &watch_from_the_start(), bytes)
    })?;
    beside(["a deletion with `prev_kv`: get, ms", "a deletion with `prev_kv`: put, ms"], RatioAtMost(0.5), &|| {
        ask(trial, Rpc::DeleteRange, &deletion, bytes)
    })?;
    let compaction = || calls::compact(trial.address(), calls::revision(trial.address())?, true);
    beside(["a compaction: get, ms", "a compaction: put, ms"], SHORT_WAIT, &compaction)?;
    Ok(outcome)
}
