//! Requests of the v2 API. Writes go through the log. Reads, and writes that would be refused, are served from this
//! member's own state: after a quorum has confirmed it, unless the read does not ask for that.
//!
//! The store defines what the requests do (`quorate_store::v2`). A member adds two things:
//!
//! - the time by which keys expire, which the leader writes to the log (`clock`, `expiry`)
//! - a check that all members can apply v2 entries (`readers`)

mod clock;
mod expiry;
mod readers;

use std::sync::Arc;

use quorate_proto::etcdserverpb::Request;
use quorate_runtime::clock::{MonoTime, WallTime};
use quorate_runtime::{Rt, bug};
use quorate_store::StoreReader;
use quorate_store::v2::{self, ErrorCode, V2Outcome, V2ReadError, V2Watcher};
use quorate_types::Error;

use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;

pub use clock::V2Clock;
pub use expiry::ExpiryProposer;
pub use readers::V2Readers;

/// Why a request of the v2 API has failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum V2Error {
    /// The v2 store has refused the request, or a member cannot read v2 keys. Nothing has changed.
    #[error(transparent)]
    Store(#[from] v2::Error),
    /// The cluster has not responded, or has refused the request. After a timeout the outcome is unknown.
    #[error(transparent)]
    Server(#[from] Error),
}

/// Serves requests of the v2 API. [`Member`](crate::Member) passes its calls on to this type.
pub struct V2Handler {
    pub rt: Rt,
    pub reader: StoreReader,
    pub status: Arc<PublishedStatus>,
    pub proposer: Arc<Proposer>,
    pub linearizer: Arc<Linearizer>,
    pub clock: Arc<V2Clock>,
    pub readers: Arc<V2Readers>,
    pub stopping: Arc<StopSignal>,
}

impl V2Handler {
    /// Responds to a write or a quorum read; see [`Member::v2_do`](crate::Member::v2_do).
    pub async fn apply(&self, request: Request) -> Result<v2::Event, V2Error> {
        let is_read = match request.method.as_str() {
            "PUT" | "POST" | "DELETE" => false,
            "QGET" => true,
            method => {
                let cause = format!("etcdserver: unknown method {method}");
                return Err(v2::Error { code: ErrorCode::RaftInternal, cause, index: 0 }.into());
            }
        };
        if !v2::is_in_reach(&request.path) {
            let index = self.reader.view().v2_index();
            return Err(v2::Error { code: ErrorCode::RootReadOnly, cause: "/".to_owned(), index }.into());
        }
        if is_read {
            if !bug!("v2-quorum-read-without-quorum") {
                self.linearize().await?;
            }
            return Ok(self.get(&request.path, request.recursive)?);
        }
        let called = (self.rt.wall_now(), self.rt.mono_now());
        if self.reader.v2_may_refuse(&request) {
            if !bug!("v2-write-refused-without-quorum") {
                self.linearize().await?;
            }
            self.reader.view().v2_check_write(&request).map_err(|error| self.refusal(error))?;
        }
        self.readers.check().await?;
        let response = loop {
            if request.expiration != 0 {
                self.learn_time().await?;
            }
            match self.proposer.propose_v2(self.timed(request.clone(), called)).await {
                // The cluster's time may have begun to run while this member did not hear of it.
                Err(Error::LeaderChanged) => self.linearize().await?,
                response => break response?,
            }
        };
        match response {
            V2Outcome::Event(event) => {
                self.readers.remember(&self.proposer);
                Ok(*event)
            }
            V2Outcome::Refused(error) => Err(error.into()),
            V2Outcome::Done => unreachable!("a write has an event"),
        }
    }

    /// Waits until the present leader has told the time. The last entry of a former one is as old as the outage after it,
    /// and a key that was timed by it would expire as much too early.
    async fn learn_time(&self) -> Result<(), Error> {
        let raft = self.status.raft();
        // A member that has just caught up cannot tell how old the last entry is, even if it is of this term.
        let may_be_old = || !self.clock.is_current() && self.status.leads_in().is_none();
        if may_be_old() || raft.leader.is_none() || self.reader.view().applied().1 < raft.term {
            self.linearize().await?;
        } else {
            // It may lack entries that have stopped the time. But if it cannot apply them, a refresh must still go on.
            let _ = quorate_runtime::clock::timeout(&*self.rt, 2 * expiry::INTERVAL, self.linearize()).await;
        }
        // A leader tells no time while it doubts that all members can read it. No key expires meanwhile.
        let told = async {
            if may_be_old() {
                self.clock.become_current().await;
            }
            self.clock.told_in(self.status.raft().term).await;
        };
        let _ = quorate_runtime::clock::timeout(&*self.rt, 2 * expiry::INTERVAL, told).await;
        Ok(())
    }

    /// Gives a write the cluster's time. `called` is what the clocks showed when it came.
    fn timed(&self, mut request: Request, called: (WallTime, MonoTime)) -> Request {
        let (now, date) = (self.clock.now(&self.rt), self.rt.wall_now().unix_nanos());
        if request.expiration != 0 {
            // Converts the caller's date into the cluster's time, so that setting a wall clock cannot change the time
            // to live. The wall clock may have been set while the write waited.
            let waited = self.rt.mono_now().since(called.1).as_nanos().cast_signed();
            let present = i128::from(called.0.unix_nanos()) + waited;
            let left = i128::from(request.expiration) - present;
            let expiration = (i128::from(now) + left).clamp(1, i64::MAX.into());
            request.expiration = i64::try_from(expiration).expect("it was limited");
        }
        (request.time, request.since) = (now, date);
        request
    }

    /// Waits until the view shows every acknowledged write. The v2 API has no error for a change of the leader.
    async fn linearize(&self) -> Result<(), Error> {
        loop {
            match self.linearizer.linearize().await {
                Err(Error::LeaderChanged) => {}
                linearized => return linearized,
            }
        }
    }

    /// Reads a key from this member's own state.
    pub fn get(&self, path: &str, is_recursive: bool) -> Result<v2::Event, v2::Error> {
        self.reader.view().v2_get(path, is_recursive, self.clock.now(&self.rt)).map_err(|error| self.refusal(error))
    }

    /// As [`Self::get`], but leaves the content of a directory to the returned walk.
    pub fn begin_get(&self, path: &str, is_recursive: bool) -> Result<(v2::Event, Option<v2::V2Listing>), v2::Error> {
        self.reader
            .view()
            .v2_begin_get(path, is_recursive, self.clock.now(&self.rt))
            .map_err(|error| self.refusal(error))
    }

    /// The error for the client. Stops the member if its database is damaged.
    pub fn refusal(&self, error: V2ReadError) -> v2::Error {
        match error {
            V2ReadError::Refused(error) => error,
            V2ReadError::Store(error) => {
                if !self.stopping.is_asked() {
                    self.stopping.read_failed("a read of a v2 key", &error);
                }
                v2::Error { code: ErrorCode::RaftInternal, cause: Error::Stopped.to_string(), index: 0 }
            }
        }
    }

    /// Watches a key; see [`Member::v2_watch`](crate::Member::v2_watch).
    pub fn watch(&self, path: &str, is_recursive: bool, is_stream: bool, since: u64) -> Result<V2Watcher, v2::Error> {
        self.reader.v2_watch(path, is_recursive, is_stream, since)
    }
}
