//! `/metrics`: every metric of the process, in Prometheus' text format.
//!
//! The names of limited prefixes are parts of keys. Whoever may not see them gets the figures that an alert needs, without
//! the names.

use std::collections::BTreeMap;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use prometheus::TextEncoder;
use prometheus::proto::{Counter, Metric, MetricFamily};
use quorate_http_server::pages::metrics::metrics_response;
use quorate_http_server::pages::response::error;
use quorate_runtime::clock::timeout;
use quorate_runtime::net::ClientCertificate;
use quorate_types::secrets::without_url_passwords;

use crate::audit::pages::AuditedPage;
use crate::body::ApiBody;
use crate::calls::login::basic;
use crate::state::{Api, ClientAddress};

pub const PATH: &str = "/metrics";

/// Stands in the place of a name.
const HIDDEN: &str = "(hidden)";

/// The check of a password needs a quorum, and the metrics must come without one.
const LOGIN_LIMIT: Duration = Duration::from_secs(3);

/// Whether the page has the names of prefixes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Names {
    Shown,
    Hidden,
}

/// Responds to `/metrics` at the client port, where only root sees names.
pub async fn handle_client(
    api: &Api,
    remote: &ClientAddress,
    certificate: &ClientCertificate,
    parts: &Parts,
) -> Response<ApiBody> {
    if api.member.prefix_limits().is_none() {
        return handle(api, &parts.headers, Names::Hidden);
    }
    // A scraper's certificate need not name a user, and is then no failed login.
    let name = api.name_in(certificate).filter(|name| api.member.auth().users().contains_key(name));
    // The handlers of a connection serve all its callers, so this one gets its own.
    let own = api.with_credentials(Default::default());
    let root = timeout(&*api.rt, LOGIN_LIMIT, own.root_of_page(&parts.headers, name)).await;
    let is_root = matches!(root, Ok(Some(_)));
    let has_failed = matches!(root, Ok(None)) && own.audited_user.get().is_none();
    if has_failed && api.audit_log().is_some() && basic(&parts.headers).is_some() {
        AuditedPage::begin(api, remote, certificate, parts, PATH).end(&error::<ApiBody>(StatusCode::UNAUTHORIZED, ""));
    }
    handle(api, &parts.headers, if is_root { Names::Shown } else { Names::Hidden })
}

/// Responds to `/metrics`.
pub fn handle(api: &Api, headers: &HeaderMap, names: Names) -> Response<ApiBody> {
    let text = api.metrics.scrapes.count(|| {
        let mut families: Vec<_> = api.registries.iter().flat_map(prometheus::Registry::gather).collect();
        families.sort_by(|left, right| left.name().cmp(right.name()));
        if names == Names::Hidden {
            hide_names(&mut families);
        }
        TextEncoder::new().encode_to_string(&families)
    });
    match text {
        Ok(text) => metrics_response(without_url_passwords(&text).into_owned().into(), headers),
        Err(failure) => {
            tracing::error!(error = %failure, "failed to print the metrics");
            error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to print the metrics: {failure}"))
        }
    }
}

/// Keeps only the fullest prefix, and adds up the refusals of all rules.
fn hide_names(families: &mut Vec<MetricFamily>) {
    let by_prefix = |name: &str| {
        let series = families.iter().filter(|family| family.name() == name).flat_map(MetricFamily::get_metric);
        BTreeMap::from_iter(series.map(|metric| (label(metric, "prefix"), metric.get_gauge().get_value())))
    };
    let (used, limits) = (by_prefix("quorate_prefix_bytes"), by_prefix("quorate_prefix_limit_bytes"));
    let shares = used.iter().filter_map(|(prefix, bytes)| Some((prefix, bytes / limits.get(prefix)?)));
    let fullest = shares.max_by(|left, right| left.1.total_cmp(&right.1)).map(|(prefix, _)| prefix.clone());
    for family in families.iter_mut().filter(|family| family.name().starts_with("quorate_prefix_")) {
        let mut kept = BTreeMap::<Option<String>, Metric>::new();
        for mut metric in family.take_metric() {
            if label(&metric, "prefix").is_some_and(|prefix| Some(Some(prefix)) != fullest) {
                continue;
            }
            let mut labels = metric.take_label();
            for pair in labels.iter_mut().filter(|pair| matches!(pair.name(), "prefix" | "rule")) {
                pair.set_value(HIDDEN.to_owned());
            }
            metric.set_label(labels);
            if let Some(other) = kept.remove(&label(&metric, "limit")) {
                let mut sum = Counter::default();
                sum.set_value(metric.get_counter().get_value() + other.get_counter().get_value());
                metric.set_counter(sum);
            }
            kept.insert(label(&metric, "limit"), metric);
        }
        family.set_metric(kept.into_values().collect());
    }
    families.retain(|family| !family.get_metric().is_empty());
}

fn label(metric: &Metric, name: &str) -> Option<String> {
    metric.get_label().iter().find(|pair| pair.name() == name).map(|pair| pair.value().to_owned())
}
