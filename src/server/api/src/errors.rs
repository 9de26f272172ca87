//! Converts failed reads of the store to gRPC statuses.

use quorate_http_server::grpc::status;
use quorate_member::Member;
use quorate_store::ReadError;
use quorate_types::Error;
use tonic::{Code, Status};

/// The gRPC status for a failed read. If the read found damaged data, the member is told, and the status describes the
/// damage, because none of etcd's errors could name the damaged file.
pub fn read_failed(member: &Member, failure: ReadError) -> Status {
    match failure {
        ReadError::Refused(error) => status(error),
        ReadError::Closed(_) => status(Error::Stopped),
        ReadError::Damaged(damage) => {
            member.fail_in("a read", &damage);
            // With this code a client repeats its read at another member.
            let has_copies = (damage.is_damage() || damage.follows_another()) && member.view().members().len() > 1;
            Status::new(if has_copies { Code::Unavailable } else { Code::DataLoss }, damage.to_string())
        }
    }
}

/// The gRPC status if the response to an applied write cannot be read. It leaves open whether the write was applied.
pub fn read_after_write_failed(member: &Member, failure: ReadError) -> Status {
    read_failed(member, failure);
    status(Error::Stopped)
}
