//! `/metrics`: every metric of the process, in Prometheus' text format.

use http::{HeaderMap, Response, StatusCode};
use prometheus::TextEncoder;
use quorate_serve::pages::metrics::metrics_response;
use quorate_serve::pages::response::error;

use crate::body::ApiBody;
use crate::state::Api;

/// Answers `/metrics`.
pub fn answer(api: &Api, headers: &HeaderMap) -> Response<ApiBody> {
    let text = api.metrics.scrapes.count(|| {
        let mut families: Vec<_> = api.registries.iter().flat_map(prometheus::Registry::gather).collect();
        families.sort_by(|left, right| left.name().cmp(right.name()));
        TextEncoder::new().encode_to_string(&families)
    });
    match text {
        Ok(text) => metrics_response(text.into(), headers),
        Err(failure) => {
            tracing::error!(error = %failure, "failed to print the metrics");
            error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to print the metrics: {failure}"))
        }
    }
}
