//! Tells a client of plain HTTP that this member does not serve, in the form that its protocol has for that.

use http::{Response, StatusCode, Uri};
use quorate_http_server::pages::response;
use quorate_store::v2::ErrorCode;
use tonic::Status;

use crate::body::ApiBody;
use crate::gateway;
use crate::v2::{self, V2Path};

/// The refusal of a request for `uri`. For the gateway, that is grpc-gateway's response to a call that it cannot begin: also
/// a stream or a WebSocket gets the code 14 at the top level, by which clients know to ask another member.
pub fn refusal(uri: &Uri, why: &str) -> Response<ApiBody> {
    if gateway::is_or_was_its_path(uri.path()) {
        gateway::refuse(&Status::unavailable(why))
    } else if V2Path::of(uri).is_some() {
        v2::invalid(ErrorCode::RaftInternal, why).response()
    } else {
        response::error(StatusCode::SERVICE_UNAVAILABLE, why)
    }
}
