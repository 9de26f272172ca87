//! The page `/debug/top`: counts for a while, and then responds with the counts as JSON. docs/top.md describes it.

use std::ops::RangeInclusive;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode, Uri};
use quorate_http_server::pages::{query, response};
use quorate_runtime::net::ClientCertificate;
use quorate_runtime::select;
use serde::Serialize;

use super::prefix::{self, Grouping};
use super::standing::Standing;
use super::tally::{Counts, KEY_BYTES_MAX, KeyScope, Label};
use super::viewers::VIEWERS_MAX;
use crate::body::ApiBody;
use crate::state::Api;

pub const PATH: &str = "/debug/top";

#[derive(Serialize)]
struct Page {
    member_id: u64,
    /// How long the member has counted.
    nanos: u64,
    rows: Vec<PageRow>,
    #[serde(flatten)]
    standing: Standing,
}

#[derive(Default, Serialize)]
struct PageRow {
    /// In base64. Missing if the calls concern no keys, or if the row is folded.
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    folded: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    /// Empty in the row for the rest.
    operation: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<String>,
    user: String,
    calls: u64,
    received_bytes: u64,
    sent_bytes: u64,
    nanos: u64,
    events: u64,
    watchers: u64,
}

/// Responds to a request for the page. Only root may see it, because it shows the keys and names of all users.
pub async fn handle(api: &Api, certificate: &ClientCertificate, parts: &Parts) -> Response<ApiBody> {
    if parts.method != Method::GET {
        return response::refuse_method("GET");
    }
    if api.root_of_page(&parts.headers, api.name_in(certificate)).await.is_none() {
        return response::error(StatusCode::UNAUTHORIZED, "Insufficient credentials: top needs the role root");
    }
    let (length, grouping) = match parameters(&parts.uri) {
        Ok(parameters) => parameters,
        Err(text) => return response::error(StatusCode::BAD_REQUEST, &text),
    };
    // Events from before this moment belong to the viewers that were present then.
    api.watchers.collect(&api.rt, None).await;
    let Some(viewer) = api.top.arrive(&grouping) else {
        let text = format!("this member counts for {VIEWERS_MAX} viewers already; end one of them");
        return response::error(StatusCode::TOO_MANY_REQUESTS, &text);
    };
    let begun_at = api.rt.mono_now();
    select! {
        biased;
        () = api.stopped() => {}
        () = api.rt.sleep(length) => {}
    }
    api.watchers.collect(&api.rt, Some(&viewer)).await;
    let nanos = (api.rt.mono_now() - begun_at).as_nanos() as u64;
    let mut tallies = viewer.leave();
    let mut tally = tallies.pop().expect("a member has a reactor");
    for other in tallies {
        tally.absorb(&other);
        api.rt.yield_now().await;
    }
    let rest = Some(tally.rest()).filter(|rest| *rest != Counts::default());
    let rest = rest.map(|rest| PageRow { folded: true, ..counted(rest) });
    let rows = tally.rows().map(|(label, counts)| row(label, counts)).chain(rest).collect();
    let page =
        Page { member_id: api.member.id().0, nanos, rows, standing: Standing::of(api.member.metrics().registry()) };
    let text = serde_json::to_vec(&page).expect("the page has only texts and numbers");
    response::respond(StatusCode::OK, response::JSON, Bytes::from(text))
}

/// Reads how long and what to count.
pub fn parameters(uri: &Uri) -> Result<(Duration, Grouping), String> {
    let number = |name, default, allowed: RangeInclusive<u16>| {
        let Some(text) = query::values(uri, name).next() else { return Ok(default) };
        let wrong = || format!("{name} must be a number from {} to {}", allowed.start(), allowed.end());
        text.parse().ok().filter(|number| allowed.contains(number)).ok_or_else(wrong)
    };
    let (millis, depth) = (number("ms", 1000, 1..=60_000)?, number("depth", 2, 1..=16)?);
    let below =
        base64::engine::general_purpose::URL_SAFE.decode(query::values(uri, "prefix").next().unwrap_or_default());
    let below = below.ok().filter(|below| below.len() <= KEY_BYTES_MAX);
    let below = below.ok_or_else(|| format!("prefix must be at most {KEY_BYTES_MAX} bytes, in base64 for URLs"))?;
    Ok((Duration::from_millis(millis.into()), Grouping { below, depth: depth.into() }))
}

fn row(label: Label<'_>, counts: Counts) -> PageRow {
    let prefix = if let KeyScope::Prefix(prefix) = label.scope { Some(prefix) } else { None };
    let (resource, namespace) = prefix.and_then(prefix::kubernetes).unzip();
    PageRow {
        prefix: prefix.map(|prefix| STANDARD.encode(prefix)),
        folded: label.scope == KeyScope::Folded,
        resource,
        namespace: namespace.flatten(),
        operation: label.operation,
        client: label.client.map(|client| client.to_string()),
        user: String::from_utf8_lossy(label.user).into_owned(),
        ..counted(counts)
    }
}

fn counted(Counts { calls, received_bytes, sent_bytes, nanos, events, watchers }: Counts) -> PageRow {
    PageRow { calls, received_bytes, sent_bytes, nanos, events, watchers, ..PageRow::default() }
}
