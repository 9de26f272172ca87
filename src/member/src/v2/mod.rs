//! Requests of the v2 API: writes and quorum reads go through the log, and all other reads are answered from this
//! member's own state. The API's v2 endpoints call this module through `Member`.
//!
//! The store defines what the requests do (`quorate_store::v2`). A member adds three things:
//!
//! - the time by which keys expire, which the leader writes to the log (`clock`, `expiry`)
//! - a check that all members can read v2 entries. Members of etcd 3.6 and later stop when they find one (`readers`)
//! - a quorum read: an entry that changes nothing. Once it is applied here, the caller reads the published state.

mod clock;
mod expiry;
mod readers;

use std::sync::Arc;

use quorate_proto::etcdserverpb::Request;
use quorate_runtime::{Rt, bug};
use quorate_store::StoreReader;
use quorate_store::v2::{self, ErrorCode, V2Answer, V2ReadError, V2Watcher};
use quorate_types::Error;

use crate::proposer::Proposer;
use crate::stopping::StopSignal;

pub use clock::V2Clock;
pub use expiry::ExpiryProposer;
pub use readers::{READS_V2, V2Readers};

/// Why a request of the v2 API has failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum V2Error {
    /// The v2 store has refused the request, or a member cannot read v2 keys. Nothing has changed.
    #[error(transparent)]
    Store(#[from] v2::Error),
    /// The cluster has not answered, or has refused the request. After a timeout the outcome is unknown.
    #[error(transparent)]
    Server(#[from] Error),
}

/// Answers requests of the v2 API. [`Member`](crate::Member) passes its calls on to this type.
pub struct V2Handler {
    pub rt: Rt,
    pub reader: StoreReader,
    pub proposer: Arc<Proposer>,
    pub clock: Arc<V2Clock>,
    pub readers: Arc<V2Readers>,
    pub stopping: Arc<StopSignal>,
}

impl V2Handler {
    /// Puts a request into the log and waits for its answer; see [`Member::v2_do`](crate::Member::v2_do).
    pub async fn apply(&self, mut request: Request) -> Result<v2::Event, V2Error> {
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
        if is_read && bug!("v2-quorum-read-without-quorum") {
            return Ok(self.get(&request.path, request.recursive)?);
        }
        self.readers.check().await?;
        let (now, date) = (self.clock.now(&self.rt), self.rt.wall_now().unix_nanos());
        if request.expiration != 0 {
            // Converts the caller's date into the cluster's time, so that setting a wall clock cannot change the time
            // to live.
            let left = i128::from(request.expiration) - i128::from(date);
            let expiration = (i128::from(now) + left).clamp(1, i64::MAX.into());
            request.expiration = i64::try_from(expiration).expect("it was limited");
        }
        (request.time, request.since) = (now, date);
        let path = is_read.then(|| (request.path.clone(), request.recursive));
        let answer = self.proposer.propose_v2(None, request).await?;
        match (answer, path) {
            (V2Answer::Event(event), _) => {
                self.readers.remember(&self.proposer);
                Ok(*event)
            }
            (V2Answer::Refused(error), _) => Err(error.into()),
            // The entry is applied and published, so this read sees every write that was acknowledged before.
            (V2Answer::Done, Some((path, is_recursive))) => Ok(self.get(&path, is_recursive)?),
            (V2Answer::Done, None) => unreachable!("a write has an event"),
        }
    }

    /// Reads a key from this member's own state.
    pub fn get(&self, path: &str, is_recursive: bool) -> Result<v2::Event, v2::Error> {
        let view = self.reader.view();
        match view.v2_get(path, is_recursive, self.clock.now(&self.rt)) {
            Ok(event) => Ok(event),
            Err(V2ReadError::Refused(error)) => Err(error),
            Err(V2ReadError::Store(error)) => {
                if !self.stopping.is_asked() {
                    self.stopping.fail(format!("a read of a v2 key found damage: {error}"));
                }
                let cause = Error::Stopped.to_string();
                Err(v2::Error { code: ErrorCode::RaftInternal, cause, index: 0 })
            }
        }
    }

    /// Watches a key; see [`Member::v2_watch`](crate::Member::v2_watch).
    pub fn watch(&self, path: &str, is_recursive: bool, is_stream: bool, since: u64) -> Result<V2Watcher, v2::Error> {
        self.reader.v2_watch(path, is_recursive, is_stream, since)
    }
}
