//! Converts etcd's errors to gRPC statuses, with etcd's codes and texts.
//!
//! The gRPC handlers call it for each error of the member or the store.

use quorate_types::Error;
use tonic::{Code, Status};

/// The gRPC status for `error`.
pub fn status(error: Error) -> Status {
    Status::new(Code::from_i32(error.code() as i32), error.message())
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
