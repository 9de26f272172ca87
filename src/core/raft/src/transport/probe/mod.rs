//! Probes a peer: whether it responds, how long a round trip takes, and how far the two clocks differ.
//!
//! `Transport` starts a task for each other member. The task sends a GET of `/raft/probing` at least every 4 s on a
//! connection that it keeps. The interval is below 5 s, after which the peer's listener closes an idle connection. The
//! round-trip time is smoothed as in TCP.
//!
//! The difference of the clocks (this member's minus the peer's) is computed as if the response had taken half a round
//! trip. If this member's clock is more than a second ahead, a warning is logged. So if the clocks of two members
//! differ by that much, exactly one of them warns. The results serve only logs and metrics.

pub(super) mod probe_results;

use std::str::FromStr as _;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use http::StatusCode;
use quorate_runtime::clock::WallTime;
use quorate_runtime::{Rt, clock, tunable};
use quorate_types::GoDuration;

use super::connection::{CallError, Connection};
use super::peer::Peer;
use super::peer_response::read_text;
use super::settings::PATH_PROBING;

/// Time between two probes.
const INTERVAL: Duration = Duration::from_secs(4);
/// Time until the first report, and between reports while the peer does not respond.
const LOOK_SOON: Duration = Duration::from_secs(5);
/// Time between reports while the peer responds.
const LOOK_LATER: Duration = Duration::from_secs(30);
/// A larger difference of the clocks gives a warning.
const DIFFERENCE_MAX_NS: i128 = 1_000_000_000;

/// A round trip gives a warning if it takes longer than this, or than a quarter of the election timeout. The next probe
/// then follows after this time, so that the warnings show how long the network was slow.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Probes `peer`. Runs until it is dropped.
pub async fn probe(peer: Arc<Peer>) {
    let mut connection = None;
    let rt = peer.rt().clone();
    let interval = tunable!("probe-interval", INTERVAL, ms = 500..=4_000);
    let mut next_probe = rt.mono_now() + interval;
    let mut next_look = rt.mono_now() + LOOK_SOON;
    loop {
        rt.sleep_until(next_probe.min(next_look)).await;
        let now = rt.mono_now();
        if now >= next_look {
            next_look = now + look(&peer);
        }
        if now >= next_probe {
            next_probe = now + interval;
            let heard = peer.heard();
            let result = ask(&peer, &mut connection).await;
            // If the peer's stream arrives meanwhile, a probe that is given up shows a slow link and no dead one.
            let round_trip = match &result {
                Ok(response) => response.round_trip,
                Err(error) if error.is_timeout() && peer.heard() != heard => rt.mono_now() - now,
                Err(_) => Duration::ZERO,
            };
            if round_trip > ROUND_TRIP_MAX.min(peer.local().config.election_timeout / 4) {
                next_probe = if result.is_ok() { next_probe.min(now + ROUND_TRIP_MAX) } else { next_probe };
                let (rtt, timed_out) = (GoDuration::from(round_trip), result.is_err().then_some(true));
                tracing::warn!(remote_peer_id = %peer.id(), %rtt, timed_out, "prober found high round-trip time");
            }
            let mut probed = peer.probed.lock().unwrap_or_else(PoisonError::into_inner);
            match result {
                Ok(response) => probed.record(response.round_trip, response.theirs_ns, response.received),
                Err(error) => {
                    connection = None;
                    probed.fail(error.to_string());
                }
            }
        }
    }
}

struct ProbeResponse {
    round_trip: Duration,
    theirs_ns: i128,
    received: WallTime,
}

async fn ask(peer: &Peer, kept: &mut Option<Connection>) -> Result<ProbeResponse, CallError> {
    let rt = peer.rt();
    let url = peer.urls.pick().map_err(CallError::Unusable)?;
    let usable = match kept {
        Some(connection) => *connection.url() == url && connection.ready().await,
        None => false,
    };
    if !usable {
        *kept = None;
    }
    let connection = match kept {
        Some(connection) => connection,
        None => {
            let dialed = Connection::dial(rt, url.clone(), peer.local().dial_limit()).await;
            kept.insert(dialed.inspect_err(|_| peer.urls.failed(&url))?)
        }
    };
    let request = peer.local().headers.probe_request(&url, PATH_PROBING);
    let (started, limit) = (rt.mono_now(), peer.local().read_limit());
    let (head, body) = connection.call(rt, request, limit).await?.into_parts();
    let text = connection.drive(clock::timeout(&**rt, limit, read_text(body))).await;
    let text = text.map_err(|_| CallError::Timeout(limit))??;
    let (received, round_trip) = (rt.wall_now(), rt.mono_now().since(started));
    match (head.status, parse_response(&text)) {
        (StatusCode::OK, Some(theirs_ns)) => Ok(ProbeResponse { round_trip, theirs_ns, received }),
        (status, _) => Err(CallError::Refused(format!("responded with {status}: {text}"))),
    }
}

/// Reports the results to the member and warns the operator if something is wrong. Returns the time until the next
/// report.
fn look(peer: &Peer) -> Duration {
    let probed = peer.probed.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(smoothed) = probed.smoothed() {
        peer.local().inbox.probed(peer.id(), smoothed);
    }
    let peer = peer.id();
    let round_trip = GoDuration::from(probed.smoothed().unwrap_or_default()).to_string();
    if let Some(warning) = clock_warning(peer, probed.clock_difference_ns()) {
        tracing::warn!(%peer, round_trip, "{warning}");
    }
    if probed.is_ok() {
        return LOOK_LATER;
    }
    let error = probed.error().unwrap_or("no answer yet");
    tracing::warn!(%peer, round_trip, error, "prober detected unhealthy status");
    LOOK_SOON
}

/// The warning of etcd 3.4 about clocks. Later releases log the same facts as structured fields.
fn clock_warning(peer: quorate_types::MemberId, difference_ns: Option<i128>) -> Option<String> {
    let difference_ns = difference_ns.filter(|difference| *difference > DIFFERENCE_MAX_NS)?;
    let shown = GoDuration { nanos: i64::try_from(difference_ns).unwrap_or(i64::MAX) };
    Some(format!("the clock difference against peer {peer} is too high [{shown} > 1s]"))
}

/// Makes this member's response to a probe: JSON with the time on its wall clock.
pub fn response(rt: &Rt) -> String {
    let now = i128::from(rt.wall_now().unix_nanos());
    // The conversion cannot fail: nanoseconds in a u64 end in the year 2554, and jiff can represent years up to 9999.
    let now = jiff::Timestamp::from_nanosecond(now).unwrap_or(jiff::Timestamp::MAX);
    format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n")
}

/// Reads the peer's clock from its response, in nanoseconds since 1970. `None` if the response is malformed, or its
/// field `OK` is not true.
fn parse_response(text: &str) -> Option<i128> {
    let response: serde_json::Value = serde_json::from_str(text).ok()?;
    if response.get("OK")?.as_bool()? {
        let now = jiff::Timestamp::from_str(response.get("Now")?.as_str()?).ok()?;
        return Some(now.as_nanosecond());
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_of_etcd_are_read() {
        let text = "{\"OK\":true,\"Now\":\"2026-11-21T04:12:29.974321956Z\"}\n";
        assert_eq!(parse_response(text), Some(1_795_234_349_974_321_956));
        let zoned = "{\"OK\":true,\"Now\":\"2026-11-21T05:12:29.974321956+01:00\"}";
        assert_eq!(parse_response(zoned), parse_response(text));
        for bad in ["", "{}", "{\"OK\":false,\"Now\":\"2026-11-21T04:12:29Z\"}", "{\"OK\":true,\"Now\":\"now\"}", "[1]"]
        {
            assert_eq!(parse_response(bad), None, "{bad}");
        }
    }

    #[test]
    fn only_the_member_ahead_warns() {
        let peer = quorate_types::MemberId(0xc922_d397_2831_acef);
        assert_eq!(
            clock_warning(peer, Some(28_802_595_609_129)).as_deref(),
            Some("the clock difference against peer c922d3972831acef is too high [8h0m2.595609129s > 1s]")
        );
        assert_eq!(clock_warning(peer, Some(1_000_000_000)), None);
        assert_eq!(clock_warning(peer, Some(-28_802_595_609_129)), None);
        assert_eq!(clock_warning(peer, None), None);
    }
}
