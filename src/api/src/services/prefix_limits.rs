//! Proposes a write if the limits of its prefixes admit it. gRPC, the JSON gateway, locks and elections all write this way.

use quorate_member::{NotAdmitted, PrefixLimits};
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_store::Response;
use quorate_types::Error;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::errors::status;
use crate::state::Api;

/// The trailer of a refusal that has the prefix. The text of the error cannot have it, because clients compare the text.
pub const LIMITED_PREFIX: &str = "quorate-limited-prefix-bin";

/// Long trailers end the connections of some clients.
const TRAILER_BYTES_MAX: usize = 1000;

impl Api {
    pub(crate) async fn propose_within(
        &self,
        limits: &PrefixLimits,
        request: Box<InternalRaftRequest>,
    ) -> Result<Response, Status> {
        let admitted = limits.admit(&request).await.map_err(refusal)?;
        let response = self.propose_in_span(request).await?;
        admitted.applied();
        Ok(response)
    }
}

/// Both refusals have the code of etcd's client library, after which clients do not try another member.
fn refusal(reason: NotAdmitted) -> Status {
    let (error, prefix) = match reason {
        NotAdmitted::Full(prefix) => (Error::NoSpace, prefix),
        NotAdmitted::TooFast(prefix) => (Error::TooManyRequests, prefix),
        NotAdmitted::Failed(error) => return status(error),
    };
    let mut status = Status::resource_exhausted(error.message());
    let prefix = MetadataValue::from_bytes(&prefix[..prefix.len().min(TRAILER_BYTES_MAX)]);
    status.metadata_mut().insert_bin(LIMITED_PREFIX, prefix);
    status
}
