//! Ends the span of a gRPC call with the call's status.

use quorate_traces::{Span, text};
use tonic::{Code, Status};

/// The names of gRPC's status codes in spans, by number.
const CODE_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The span of a call in flight. If this is dropped before [`end`](Self::end), the client has cancelled the call.
pub struct CallSpan(pub Span);

impl CallSpan {
    /// Ends the span. Only the first call counts. `error` is `None` if the call has succeeded.
    pub fn end(&self, error: Option<&Status>) {
        use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
        let (code, message) = error.map_or((Code::Ok, ""), |status| (status.code(), status.message()));
        // The other codes are mistakes of the client.
        if matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss) {
            self.0.fail(message);
        }
        self.0.describe([text("rpc.response.status_code", CODE_NAMES[code as usize])]);
        self.0.end();
    }
}

impl Drop for CallSpan {
    fn drop(&mut self) {
        self.end(Some(&Status::cancelled("")));
    }
}
