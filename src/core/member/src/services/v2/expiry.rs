//! Lets v2 keys expire while this member leads. `background` spawns the task.
//!
//! The leader writes the time into the log every 500 ms, as in etcd, but only while there are keys that expire. All
//! members remove expired keys when they apply that entry.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use quorate_proto::etcdserverpb::Request;
use quorate_runtime::sync::mpsc;
use quorate_runtime::{Rt, clock, select, tunable};

use super::{V2Clock, V2Readers};
use crate::calls::proposer::Proposer;
use crate::shared::messages::RaftCommand;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

/// The time between two entries (etcd `server/etcdserver/server.go`, `v2 syncer`).
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// The task that writes the time into the log.
pub struct ExpiryProposer {
    pub rt: Rt,
    pub status: Arc<PublishedStatus>,
    pub proposer: Arc<Proposer>,
    pub raft_commands: mpsc::UnboundedSender<RaftCommand>,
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
                let _ =
                    clock::timeout(&*self.rt, tunable!("v2-expiry-interval", INTERVAL, ms = 100..=500), news.changed())
                        .await;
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
            id: self.proposer.request_ids.next(),
            method: "SYNC".to_owned(),
            time: self.clock.now(&self.rt),
            since: self.rt.wall_now().unix_nanos(),
            ..Request::default()
        };
        // After an outage this time is a leap ahead. If the last expiring key were deleted before it is in the log, the next one
        // could be timed by a clock that stands still, overtake it, and expire at once. A lost entry is made up for by the next.
        let _ = self.raft_commands.send(RaftCommand::ProposeAtOnce(term, request.encode_to_vec().into()));
    }
}
