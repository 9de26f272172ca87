//! The workload `compaction`: clients compact, logically and physically, while others read at old revisions. Before a
//! compaction the client records the changes of the revisions that it will hide (see [`super::tap`]). The checker
//! `linearizable` judges the calls.
//!
//! Some compactions come right after the client has opened a watch at an older revision. If the member is slow, the
//! watch is still reading the revisions that are being compacted.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::lock;
use quorate_sim_world::rng::Rng;

use super::{SimClient, Workload, tap, watch};

/// Compacts again and again, and keeps some of the newest revisions.
pub struct Compaction {
    /// A compaction keeps at most about this many revisions.
    kept: u64,
    /// The number of pauses (`SimClient::think`) between two compactions.
    rests: u64,
}

impl Workload for Compaction {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self { kept: rng.magnitude(1, 200), rests: rng.between(5, 40) }
    }

    async fn run(&self, client: &mut SimClient) {
        let mut streams = 0;
        while client.goes_on() {
            for _ in 0..self.rests {
                client.think().await;
            }
            let newest = client.newest_revision();
            // Some requests ask for a revision that is compacted already, and some for one in the future.
            let revision = match client.rng.below(10) {
                0 => lock(&client.knowledge).compacted,
                1 => newest + 100_000,
                _ => newest - client.rng.below(self.kept) as i64,
            };
            let explained = revision > newest || tap::explain(client, revision).await;
            if revision < 1 || !explained {
                continue;
            }
            let physical = client.rng.percent(30);
            if client.rng.percent(20)
                && let Some(stream) = client.watch_stream(false).await
            {
                streams += 1;
                let mut open = watch::OpenStream::new(client, stream, client.number << 32 | streams);
                open.ask(client, from_the_oldest_revision(client));
                client.compact(revision, physical).await;
                open.listen(client, Duration::from_secs(1)).await;
                open.close(client);
            } else {
                client.compact(revision, physical).await;
            }
        }
    }
}

/// Watches all keys from the oldest revision that is not compacted.
fn from_the_oldest_revision(client: &SimClient) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision: lock(&client.knowledge).compacted.max(1),
        ..Default::default()
    }
}
