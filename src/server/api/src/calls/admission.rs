//! The one place that every gRPC call passes before its handler runs: [`admit`].
//!
//! `call` counts a call and then passes it here, whether it comes from a listener, from the JSON gateway or over a
//! WebSocket. Callers that use the handlers of [`Api`] without HTTP, such as the simulator, must ask
//! [`Api::admit_call`] first.
//!
//! Two kinds of requests do not pass here: pages of plain HTTP, which `access` checks, and requests of other members
//! (`peer`). Locks and elections call the handlers of KV and Lease directly; only the original call is admitted.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use quorate_http_server::grpc;
use quorate_types::Error;
use tonic::Status;

use crate::calls::elsewhere;
use crate::metrics::MeteredCall;
use crate::state::Api;

/// A client sends this header with the value `true` if it wants an error instead of waiting for a leader.
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
/// The header with the version of the client library. Any valid UTF-8 is accepted.
pub const CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// How often a call that waits for a fast failover looks for the new leader. Calls wait so only for one election timeout.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Succeeds if this member may serve `call` now. Otherwise counts it as failed and returns the error for the client.
///
/// `headers` are those of the call. `learner_may` says whether a learner may serve it.
pub async fn admit(api: &Api, call: &mut MeteredCall, headers: &HeaderMap, learner_may: bool) -> Result<(), Status> {
    loop {
        match check(api, headers, learner_may) {
            Ok(()) => return Ok(()),
            // etcd's client ends a watch for good at this error, and it comes here from the dead leader at just this moment.
            Err(Error::NoLeader) if has_just_lost_its_leader(api) => api.rt.sleep(LOOK_EVERY).await,
            Err(error) => {
                // Behind a load balancer the client would come back for ever.
                if error == Error::NoLeader && api.member.is_bypassed() {
                    Box::pin(elsewhere::turn_away(api)).await;
                }
                let status = grpc::status(error);
                call.finish(status.code());
                return Err(status);
            }
        }
    }
}

/// True while an etcd would still believe in the leader that this member has lost.
fn has_just_lost_its_leader(api: &Api) -> bool {
    api.member.read_age().is_some_and(|age| age < api.member.config().election_timeout())
}

fn check(api: &Api, headers: &HeaderMap, learner_may: bool) -> Result<(), Error> {
    if !learner_may && api.member.raft_status().is_learner {
        return Err(Error::NotSupportedForLearner);
    }
    if headers.get(&CLIENT_API_VERSION).is_some_and(|version| std::str::from_utf8(version.as_bytes()).is_err()) {
        return Err(Error::InvalidClientApiVersion);
    }
    if wants_leader(headers) && api.member.raft_status().leader.is_none() {
        return Err(Error::NoLeader);
    }
    Ok(())
}

/// True if the client wants an error instead of waiting for a leader.
pub fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get(&HAS_LEADER).is_some_and(|value| value == "true")
}

impl Api {
    /// Returns an error if this member must not serve a call now. For callers that use the handlers without HTTP.
    ///
    /// `learner_may` says whether a learner may serve the call.
    pub fn admit_call(&self, learner_may: bool) -> Result<(), Status> {
        check(self, &HeaderMap::new(), learner_may).map_err(grpc::status)
    }
}
