//! Single calls to a member, beside the load. They block, and Ctrl-C ends them.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use prost::Message;
use quorate_proto::etcdserverpb::{CompactionRequest, CompactionResponse, StatusRequest, StatusResponse};

use crate::generator::grpc::{Channel, DialTarget, Rpc};
use crate::interrupt;

/// Longest time for a call that has little to do.
pub const SHORT: Duration = Duration::from_secs(10);

/// Longest time for a compaction.
const COMPACTION_MAX: Duration = Duration::from_secs(1800);

/// Runs `work` on a reactor of its own. Fails after the time `patience`, or after a signal.
pub fn block_on<T>(patience: Duration, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let started = Instant::now();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut work = pin!(work);
        loop {
            let result = tokio::time::timeout(Duration::from_millis(100), &mut work).await;
            // Ctrl-C also reaches the server, and the error that follows from that is of no interest.
            interrupt::check()?;
            if let Ok(result) = result {
                return result;
            }
            ensure!(started.elapsed() < patience, "no response within {} s", patience.as_secs());
        }
    })
}

/// Makes one call on a new connection.
pub fn call<A: Message + Default>(
    address: SocketAddr,
    method: Rpc,
    request: &impl Message,
    patience: Duration,
) -> anyhow::Result<A> {
    let calling = async {
        let mut channel = Channel::connect(DialTarget { address, tls: None }).await?;
        Ok(A::decode(channel.call(method, request).await?)?)
    };
    block_on(patience, calling).with_context(|| format!("calling {method:?} at {address}"))
}

/// The status of a member.
pub fn status(address: SocketAddr) -> anyhow::Result<StatusResponse> {
    call(address, Rpc::Status, &StatusRequest::default(), SHORT)
}

/// The newest revision of a member.
pub fn revision(address: SocketAddr) -> anyhow::Result<i64> {
    Ok(status(address)?.header.context("a status without a header")?.revision)
}

/// Compacts the history before `revision`. If `physical` is true, waits until the member has removed it.
pub fn compact(address: SocketAddr, revision: i64, physical: bool) -> anyhow::Result<()> {
    let request = CompactionRequest { revision, physical };
    call::<CompactionResponse>(address, Rpc::Compact, &request, COMPACTION_MAX).map(drop)
}

/// Waits until `follower` lacks at most `lag_entries` of the leader's log, and returns the time that this took. Calls
/// `meanwhile` about twenty times a second.
pub fn until_caught_up(
    (leader, follower): (SocketAddr, SocketAddr),
    lag_entries: u64,
    patience: Duration,
    mut meanwhile: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    let started = Instant::now();
    while started.elapsed() < patience {
        let wanted = status(leader)?.raft_index;
        // The follower gives no response while it is starting.
        if status(follower).is_ok_and(|status| status.raft_applied_index + lag_entries >= wanted) {
            return Ok(started.elapsed());
        }
        meanwhile()?;
        interrupt::sleep(Duration::from_millis(50))?;
    }
    bail!("the member at {follower} has not caught up within {} s", patience.as_secs())
}
