//! Converts etcd's errors to gRPC statuses, with etcd's codes and texts.
//!
//! The gRPC handlers call it for each error of the member or the store.

use quorate_member::Member;
use quorate_store::ReadError;
use quorate_types::Error;
use tonic::{Code, Status};

/// The gRPC status for `error`.
pub fn status(error: Error) -> Status {
    Status::new(Code::from_i32(error.code() as i32), error.message())
}

/// The gRPC status for a failed read. If the read found damaged data, the member is told, and the status describes the
/// damage, because none of etcd's errors could name the damaged file.
pub fn read_failed(member: &Member, failure: ReadError) -> Status {
    match failure {
        ReadError::Refused(error) => status(error),
        ReadError::Closed(_) => status(Error::Stopped),
        ReadError::Damaged(damage) => {
            member.fail_in("a read", &damage);
            // With this code a client repeats its read at another member.
            let has_copies = damage.is_damage() && member.view().members().len() > 1;
            Status::new(if has_copies { Code::Unavailable } else { Code::DataLoss }, damage.to_string())
        }
    }
}

/// The gRPC status if the answer to an applied write cannot be read. It leaves open whether the write was applied.
pub fn read_after_write_failed(member: &Member, failure: ReadError) -> Status {
    read_failed(member, failure);
    status(Error::Stopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_etcds_code_and_text() {
        for error in Error::ALL {
            let status = status(*error);
            assert_eq!(status.code() as i32, error.code() as i32, "{error:?}");
            assert_eq!(status.message(), error.message(), "{error:?}");
            assert_ne!(status.code(), Code::Ok, "{error:?}");
        }
    }

    #[test]
    fn errors_that_clients_compare_have_the_expected_text() {
        let golden = [
            (Error::EmptyKey, Code::InvalidArgument, "etcdserver: key is not provided"),
            (Error::RequestTooLarge, Code::InvalidArgument, "etcdserver: request is too large"),
            (Error::TooManyOps, Code::InvalidArgument, "etcdserver: too many operations in txn request"),
            (Error::DuplicateKey, Code::InvalidArgument, "etcdserver: duplicate key given in txn request"),
            (Error::Compacted, Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
            (Error::FutureRev, Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision"),
            (Error::LeaseNotFound, Code::NotFound, "etcdserver: requested lease not found"),
            (Error::NoSpace, Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            // etcd itself loses the codes of these two before they reach a client.
            (Error::TooManyRequests, Code::Unknown, "etcdserver: too many requests"),
            (
                Error::MemberNotEnoughStarted,
                Code::Unknown,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
        ];
        for (error, code, text) in golden {
            let status = status(error);
            assert_eq!((status.code(), status.message()), (code, text));
        }
    }
}
