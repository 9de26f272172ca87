//! Linearizable reads: before a caller reads this member's view, a quorum confirms the leader, and this member applies
//! everything that was committed by then.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus::IntCounter;
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{Rt, clock};
use quorate_types::Error;

use crate::shared::messages::ReadWaiter;
use crate::status::PublishedStatus;
use crate::status::health::Health;

/// Asks the raft loop for linearizable reads. Shared by the member's handles and background tasks.
pub struct Linearizer {
    pub rt: Rt,
    pub request_timeout: Duration,
    /// A read whose leader was replaced asks the next leader, instead of failing.
    pub asks_again: bool,
    /// The raft loop's queue.
    pub reads: mpsc::UnboundedSender<ReadWaiter>,
    pub status: Arc<PublishedStatus>,
    pub slow_read_indexes: IntCounter,
}

impl Linearizer {
    /// Waits until this member's view shows every write that was acknowledged, by any member, before the call.
    ///
    /// # Errors
    /// See [`Member::linearize`](crate::Member::linearize).
    pub async fn linearize(&self) -> Result<(), Error> {
        self.linearize_confirming(None).await
    }

    /// Waits like [`Linearizer::linearize`]. `confirmed` gets a signal once a quorum has confirmed the leader, which
    /// may be long before this member has applied everything.
    pub(crate) async fn linearize_confirming(&self, mut confirmed: Option<oneshot::Sender<()>>) -> Result<(), Error> {
        if self.status.reads_need_no_round.load(Ordering::Acquire) {
            return Ok(());
        }
        if self.status.is_removed() {
            return Err(Error::Stopped);
        }
        if self.status.health.get() == Health::Aside {
            return Err(Error::NoLeader);
        }
        // A caller that wants to know whether this member leads gains nothing from another leader's response.
        let asks_again = self.asks_again && confirmed.is_none();
        let responded = async {
            loop {
                let (applied, response) = oneshot::channel();
                self.reads.send(ReadWaiter { confirmed: confirmed.take(), applied }).map_err(|_gone| Error::Stopped)?;
                match response.await.unwrap_or(Err(Error::Stopped)) {
                    Err(Error::LeaderChanged) if asks_again => {}
                    response => return response,
                }
            }
        };
        match clock::timeout(&*self.rt, self.request_timeout, responded).await {
            Ok(response) => response,
            Err(clock::Elapsed) => {
                self.slow_read_indexes.inc();
                Err(Error::Timeout)
            }
        }
    }
}
