//! `/metrics`: every metric of the process, in Prometheus' text format.
//!
//! `router` calls it on the client port and on the metrics listeners.

use bytes::Bytes;
use http::{Response, StatusCode};
use prometheus::TextEncoder;

use crate::body::ApiBody;
use crate::response::{error, respond};
use crate::state::Api;

const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Answers `/metrics`.
pub fn answer(api: &Api) -> Response<ApiBody> {
    let text = api.metrics.scrapes.count(|| {
        let mut families: Vec<_> = api.registries.iter().flat_map(prometheus::Registry::gather).collect();
        families.sort_by(|left, right| left.name().cmp(right.name()));
        TextEncoder::new().encode_to_string(&families)
    });
    match text {
        Ok(text) => respond(StatusCode::OK, PROMETHEUS, Bytes::from(text)),
        Err(failure) => {
            tracing::error!(error = %failure, "failed to print the metrics");
            error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to print the metrics: {failure}"))
        }
    }
}
