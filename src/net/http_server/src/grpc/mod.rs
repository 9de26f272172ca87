//! gRPC's wire protocol over HTTP.
//!
//! `reader` reads messages from request bodies, and `frame` encodes and decodes them, deep transactions with `nested`.
//! `compression` handles gzip, and `respond` makes HTTP responses. `method` lists the methods, `descriptors` describes
//! their messages, and `message_text` shows those in logs.

pub mod compression;
pub mod descriptors;
pub mod frame;
pub mod message_text;
pub(crate) mod method;
pub mod nested;
pub mod reader;
pub mod respond;

use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use quorate_types::Error;
use tonic::{Code, Status};

/// The content type of gRPC requests and responses.
pub const CONTENT_TYPE_GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// The gRPC status for `error`, with etcd's code and text.
pub fn status(error: Error) -> Status {
    Status::new(Code::from_i32(error.code() as i32), error.message())
}

/// True if the content type of a request is gRPC.
#[inline]
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| {
        let value = value.as_bytes();
        value.starts_with(b"application/grpc") && matches!(value.get(16), None | Some(b'+' | b';'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_grpc_content_types_are_recognized() {
        for (value, expected) in [
            ("application/grpc", true),
            ("application/grpc+proto", true),
            ("application/grpc;x", true),
            ("application/grpc-web", false),
            ("application/json", false),
        ] {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(value))]);
            assert_eq!(is_grpc(&headers), expected, "{value}");
        }
        assert!(!is_grpc(&HeaderMap::new()));
    }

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
