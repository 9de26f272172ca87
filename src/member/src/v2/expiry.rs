//! Lets v2 keys expire while this member leads. `background` spawns the task.
//!
//! The leader writes the time into the log every 500 ms, as in etcd, but only while there are keys that expire. All
//! members remove expired keys when they apply that entry.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb::Request;
use quorate_runtime::{Rt, clock, select};
use quorate_types::Error;

use super::{V2Clock, V2Readers};
use crate::calls::proposer::Proposer;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// The time between two entries (etcd `server/etcdserver/server.go`, `v2 syncer`).
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// The task that writes the time into the log.
pub struct ExpiryProposer {
    pub rt: Rt,
    pub status: Arc<PublishedStatus>,
    pub proposer: Arc<Proposer>,
    pub clock: Arc<V2Clock>,
    pub readers: Arc<V2Readers>,
    pub stopping: Arc<StopSignal>,
}

impl ExpiryProposer {
    /// Runs until the member stops.
    pub async fn run(self) {
        let looking = async {
            let mut news = self.status.version_news.subscribe();
            loop {
                self.clock.running().await;
                // An election is such news. Writes with a time to live wait for the new leader's first entry.
                let _ = clock::timeout(&*self.rt, INTERVAL, news.changed()).await;
                self.look().await;
            }
        };
        select! {
            biased;
            () = self.stopping.asked() => {}
            () = looking => {}
        }
    }

    async fn look(&self) {
        let Some(term) = self.status.leads_in() else { return };
        if let Err(error) = self.readers.check().await {
            tracing::warn!(%error, "v2 keys do not expire now");
            return;
        }
        let request = Request {
            method: "SYNC".to_owned(),
            time: self.clock.now(&self.rt),
            since: self.rt.wall_now().unix_nanos(),
            ..Request::default()
        };
        // Wait for one interval only, not until the proposal times out. The entry may get lost while this member is cut
        // off, and this member may lead again before that timeout.
        let proposed = select! {
            biased;
            proposed = self.proposer.propose_v2(Some(term), request) => proposed,
            () = self.rt.sleep(INTERVAL) => return,
        };
        match proposed {
            Ok(_) | Err(Error::NotLeader | Error::Stopped) => {}
            // The next round tries again.
            Err(error) => tracing::debug!(%error, "could not write the time of v2 keys to the log"),
        }
    }
}
