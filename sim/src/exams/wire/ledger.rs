//! What a member's metrics must show, as it follows from the calls of its only client.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quorate_serve::Method;
use tonic::Code;

use super::json;
use crate::exams::verdict::{Verdict, demand, same};

/// The page `/metrics`: the value of each series. A series is named as on the page, with its labels.
#[derive(Clone, Debug, Default)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Reads the page. Series with the value 0 and the buckets of histograms are left out.
    pub fn read(text: &str) -> Verdict<Self> {
        let is_kept = |line: &&str| !line.ends_with(" 0") && !line.starts_with('#') && !line.contains("_bucket{");
        let series = |line: &str| {
            let series = line.rsplit_once(' ').and_then(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
            series.ok_or_else(|| format!("this is no metric: {line}"))
        };
        text.lines().filter(is_kept).map(series).collect::<Verdict<_>>().map(Self)
    }

    pub fn get(&self, series: &str) -> f64 {
        self.0.get(series).copied().unwrap_or(0.0)
    }

    /// Fails unless `series` has this value.
    pub fn is(&self, series: &str, wanted: i64) -> Verdict {
        same(series, self.get(series), wanted as f64)
    }

    /// Fails unless each of these series is above 0.
    pub fn has(&self, series: &[&str]) -> Verdict {
        series.iter().try_for_each(|series| demand(self.get(series) > 0.0, &format!("{series} has counted nothing")))
    }
}

/// The counters of one member. Clones share them.
#[derive(Clone, Default)]
pub struct Ledger(Rc<RefCell<Counts>>);

#[derive(Default)]
struct Counts {
    /// The metrics when the ledger began.
    before: Metrics,
    added: BTreeMap<String, i64>,
    /// Series that may have counted more than the client knows.
    at_least: BTreeSet<String>,
}

fn of_method(name: &str, method: Method, code: &str) -> String {
    let described = json::described(method);
    let kind = match (described.is_client_streaming(), described.is_server_streaming()) {
        (true, _) => "bidi_stream",
        (false, true) => "server_stream",
        (false, false) => "unary",
    };
    let (service, method) = (method.service(), method.name());
    format!(r#"grpc_server_{name}_total{{{code}grpc_method="{method}",grpc_service="{service}",grpc_type="{kind}"}}"#)
}

impl Ledger {
    /// Forgets all counts. From now on they are added to `metrics`.
    pub fn begin_at(&self, metrics: Metrics) {
        self.0.replace(Counts { before: metrics, ..Counts::default() });
    }

    /// Notes that `series` has grown by `count`. With 0, it only makes sure that the series is compared.
    pub fn add(&self, series: &str, count: usize) {
        *self.0.borrow_mut().added.entry(series.to_owned()).or_default() += count as i64;
    }

    /// Notes that `series` has grown by an unknown amount.
    pub fn add_some(&self, series: &str) {
        self.0.borrow_mut().at_least.insert(series.to_owned());
    }

    pub(super) fn call_begins(&self, method: Method, version: &str) {
        self.add(&of_method("started", method, ""), 1);
        let kind = if json::described(method).is_server_streaming() { "stream" } else { "unary" };
        self.add(&format!(r#"etcd_server_client_requests_total{{client_api_version="{version}",type="{kind}"}}"#), 1);
    }

    pub(super) fn request(&self, method: Method, bytes: usize) {
        self.add(&of_method("msg_received", method, ""), 1);
        self.add("etcd_network_client_grpc_received_bytes_total", bytes);
    }

    pub(super) fn answer(&self, method: Method, bytes: usize) {
        self.add(&of_method("msg_sent", method, ""), 1);
        self.add("etcd_network_client_grpc_sent_bytes_total", bytes);
    }

    pub(super) fn call_ends(&self, method: Method, code: Code) {
        let code = match code {
            Code::Ok => "OK".to_owned(),
            Code::Cancelled => "Canceled".to_owned(),
            code => format!("{code:?}"),
        };
        self.add(&of_method("handled", method, &format!(r#"grpc_code="{code}","#)), 1);
    }

    /// Fails unless `metrics` has counted exactly the same, and no other calls.
    pub fn check(&self, metrics: &Metrics) -> Verdict {
        let counts = self.0.borrow();
        let of_calls =
            metrics.0.keys().filter(|series| series.starts_with("grpc_server_") && series.contains("_total{"));
        for series in counts.added.keys().chain(of_calls) {
            let wanted = counts.before.get(series) + counts.added.get(series).copied().unwrap_or(0) as f64;
            let got = metrics.get(series);
            same(series, if counts.at_least.contains(series) { got.min(wanted) } else { got }, wanted)?;
        }
        Ok(())
    }
}
