//! Recorded calls about v2 keys, for the checker `v2`.

use std::fmt::Write as _;

use quorate_proto::etcdserverpb as pb;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::MachineId;
use quorate_store::v2;

use super::{Operation, RecordedHistory, Service};

/// A request about v2 keys.
#[derive(Clone, Debug, PartialEq)]
pub enum V2Request {
    /// A write or a quorum read. Before the member gets the request, `ttl_secs` is turned into an expiration time by
    /// the wall clock of the member's machine.
    Do {
        /// The request without an expiration.
        request: pb::Request,
        /// The time to live, in seconds.
        ttl_secs: Option<u64>,
    },
    /// A read of the member's own state.
    Get {
        /// The key.
        path: String,
        /// Also read everything below it.
        is_recursive: bool,
    },
    /// A watch, for some time.
    Watch {
        /// The key.
        path: String,
        /// Also watch everything below it.
        is_recursive: bool,
        /// Go on after the first event.
        is_stream: bool,
        /// The first index to watch. 0 starts at the next change.
        since: u64,
    },
}

/// A response about v2 keys, and the process that gave it.
#[derive(Clone, Debug, PartialEq)]
pub struct V2Response {
    /// The machine of the member and the number of its process.
    pub process: (MachineId, u64),
    /// The content of the response.
    pub told: V2Told,
}

/// The content of a response about v2 keys.
#[derive(Clone, Debug, PartialEq)]
pub enum V2Told {
    /// The request was served.
    Event(Box<v2::Event>),
    /// The v2 store has refused the request.
    Refused(v2::Error),
    /// A watch got these events.
    Watched {
        /// The index at which the watch began.
        index: u64,
        /// The events, each with the time at which the client got it.
        events: Vec<(SimTime, v2::Event)>,
        /// True if the member has ended the watch.
        has_ended: bool,
    },
}

/// A call about v2 keys with its outcome.
pub type V2Call = Operation<V2Request, V2Response>;

impl V2Response {
    /// The index of the store that the client was told, and when. For a watch this is the last event.
    pub fn seen(&self, end: SimTime) -> Option<(u64, SimTime)> {
        match &self.told {
            V2Told::Event(event) => Some((event.index, end)),
            V2Told::Refused(error) => Some((error.index, end)),
            V2Told::Watched { events, .. } => events.last().map(|(at, event)| (event.node.modified_index, *at)),
        }
    }
}

impl V2Request {
    /// True if the response must show everything that was acknowledged before the call.
    pub(crate) fn is_linearizable(&self) -> bool {
        matches!(self, Self::Do { .. })
    }
}

impl Service for V2Request {
    type Response = V2Response;
    const NUMBER: u64 = 9;

    fn calls(recorded: &mut RecordedHistory) -> &mut Vec<V2Call> {
        &mut recorded.v2
    }

    fn encoded(response: &V2Response) -> Vec<u8> {
        let mut text = String::new();
        write!(text, "{:?}", response.told).expect("a string takes any text");
        text.into_bytes()
    }
}
