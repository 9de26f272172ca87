//! The error for a write that a limit of its prefix refuses.

use quorate_http_server::grpc::status;
use quorate_member::NotAdmitted;
use quorate_types::Error;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// The trailer of a refusal that has the prefix. The text of the error cannot have it, because clients compare the text.
pub const LIMITED_PREFIX: &str = "quorate-limited-prefix-bin";

/// Long trailers end the connections of some clients.
const TRAILER_BYTES_MAX: usize = 1000;

/// Both refusals have the code of etcd's client library, after which clients do not try another member.
pub(crate) fn refusal(reason: NotAdmitted) -> Status {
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
