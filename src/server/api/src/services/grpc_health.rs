//! gRPC's health service. As in etcd, it knows only the server as a whole, which has the empty name.
//!
//! If the feature gate `StopGRPCServiceOnDefrag` is on, `maintenance` makes the service report "not serving" during a
//! defragmentation.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream;
use quorate_http_server::grpc::status;
use quorate_proto::grpc::health::health_check_response::ServingStatus;
use quorate_proto::grpc::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use quorate_runtime::select;
use quorate_runtime::sync::watch;
use quorate_types::Error;
use tonic::Status;

use crate::calls::messages::{Chunk, Messages};
use crate::state::Api;

/// The name of the server as a whole.
const SERVER: &str = "";

impl Api {
    /// Health.Check.
    pub(crate) async fn health_check(
        self: Arc<Self>,
        request: HealthCheckRequest,
    ) -> Result<HealthCheckResponse, Status> {
        if request.service != SERVER {
            return Err(Status::not_found("unknown service"));
        }
        Ok(HealthCheckResponse { status: status_of(*self.unwell.borrow()) as i32 })
    }

    /// Health.List.
    pub(crate) async fn health_list(self: Arc<Self>, _: HealthListRequest) -> Result<HealthListResponse, Status> {
        let server = HealthCheckResponse { status: status_of(*self.unwell.borrow()) as i32 };
        Ok(HealthListResponse { statuses: BTreeMap::from([(SERVER.to_owned(), server)]) })
    }

    /// Health.Watch. Sends the current status, and then each change.
    pub(crate) fn health_watch(self: Arc<Self>, request: HealthCheckRequest) -> Result<Messages, Status> {
        let is_known = request.service == SERVER;
        let state = HealthWatch { unwell: self.unwell.subscribe(), is_known, last: None, api: self };
        Ok(Box::pin(stream::try_unfold(state, |mut state| async move {
            let last = state.next().await?;
            let response = HealthCheckResponse { status: last as i32 };
            Ok(Some((Chunk::encode(&response)?, state)))
        })))
    }
}

fn status_of(unwell: usize) -> ServingStatus {
    if unwell == 0 { ServingStatus::Serving } else { ServingStatus::NotServing }
}

/// While this exists, the health service reports that the server does not serve.
pub struct NotServing(Arc<watch::Sender<usize>>);

impl NotServing {
    /// Reports from now on that the server does not serve. `unwell` counts the `NotServing` guards that exist.
    pub fn begin(unwell: &Arc<watch::Sender<usize>>) -> Self {
        unwell.send_modify(|count| *count += 1);
        Self(Arc::clone(unwell))
    }
}

impl Drop for NotServing {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

struct HealthWatch {
    api: Arc<Api>,
    unwell: watch::Receiver<usize>,
    is_known: bool,
    last: Option<ServingStatus>,
}

impl HealthWatch {
    async fn next(&mut self) -> Result<ServingStatus, Status> {
        loop {
            let now = match self.is_known {
                true => status_of(*self.unwell.borrow_and_update()),
                false => ServingStatus::ServiceUnknown,
            };
            if self.last != Some(now) {
                self.last = Some(now);
                return Ok(now);
            }
            select! {
                biased;
                () = self.api.stopped() => return Err(status(Error::Stopped)),
                // The sender lives as long as `api`.
                _ = self.unwell.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_reports_serving_when_the_last_reason_against_it_has_ended() {
        let unwell = Arc::new(watch::Sender::new(0));
        let status = || status_of(*unwell.borrow());
        let (first, second) = (NotServing::begin(&unwell), NotServing::begin(&unwell));
        drop(first);
        assert_eq!(status(), ServingStatus::NotServing);
        drop(second);
        assert_eq!(status(), ServingStatus::Serving);
    }
}
