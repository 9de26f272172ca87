//! Statistics of this member, of the leader's connections, and of the store: `/v2/stats`.
//!
//! The users of the v2 API do not guard these pages.

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use quorate_http_server::pages::response::{JSON, respond};
use quorate_member::AppendRate;
use quorate_runtime::clock::WallTime;
use quorate_types::{GoDuration, MemberId};

use super::error::ApiError;
use super::json::{Json, time};
use super::request_head::refuse_method;
use crate::body::ApiBody;
use crate::state::Api;

const NANOS_PER_MILLI: f64 = 1e6;

/// Responds to a request for a page below `/v2/stats`. `None` if there is no such page.
pub fn handle(api: &Api, method: &Method, page: &str) -> Option<Response<ApiBody>> {
    let text = match page {
        "/self" | "/leader" | "/store" if method != Method::GET => return refuse_method(method, &[Method::GET]),
        "/self" => own(api),
        "/leader" if api.member.raft_status().leader != Some(api.member.id()) => {
            return Some(ApiError::Refused(StatusCode::FORBIDDEN, "not current leader".to_owned()).response());
        }
        "/leader" => followers(api),
        "/store" => store(api),
        _ => return None,
    };
    Some(respond(StatusCode::OK, JSON, Bytes::from(text)))
}

/// The page `/v2/stats/self`: this member, its leader, and the appends between them.
fn own(api: &Api) -> String {
    let (id, leader, statistics) = (api.member.id(), api.member.raft_status().leader, api.member.peer_statistics());
    let view = api.member.view();
    let name = view.members().iter().find(|member| member.id == id).map_or("", |member| member.name.as_str());
    let state = if leader == Some(id) { "StateLeader" } else { "StateFollower" };
    let leader_since = statistics.leader_since.unwrap_or(api.started);
    let led_for = api.rt.wall_now().unix_nanos().saturating_sub(leader_since.unix_nanos());
    let led_for = GoDuration { nanos: i64::try_from(led_for).unwrap_or(i64::MAX) };
    let mut json = Json::default();
    json.raw("{\"name\":").string(name).raw(",\"id\":").string(&id.to_string()).raw(",\"state\":").string(state);
    json.raw(",\"startTime\":").string(&at(api.started)).raw(",\"leaderInfo\":{\"leader\":");
    json.string(&leader.as_ref().map_or_else(String::new, MemberId::to_string));
    json.raw(",\"uptime\":").string(&led_for.to_string());
    json.raw(",\"startTime\":").string(&at(leader_since)).raw("}");
    write_rate(&mut json, "recv", statistics.received);
    write_rate(&mut json, "send", statistics.sent);
    json.raw("}");
    json.into_text()
}

fn at(moment: WallTime) -> String {
    time(moment.unix_nanos().cast_signed())
}

/// Writes the count and the rates of appends in one direction. Rates of 0 are left out.
fn write_rate(json: &mut Json, direction: &str, rate: AppendRate) {
    json.raw(",\"").raw(direction).raw("AppendRequestCnt\":").number(rate.count);
    if rate.per_sec > 0.0 {
        json.raw(",\"").raw(direction).raw("PkgRate\":").number(rate.per_sec);
        json.raw(",\"").raw(direction).raw("BandwidthRate\":").number(rate.bytes_per_sec);
    }
}

/// The page `/v2/stats/leader`: the leader's connections to its followers. The latencies are the round-trip times of
/// probes, in milliseconds.
fn followers(api: &Api) -> String {
    let followers: Vec<_> = api.member.peer_statistics().followers.into_iter().collect();
    let mut json = Json::default();
    json.raw("{\"leader\":").string(&api.member.id().to_string()).raw(",\"followers\":{");
    for (number, (id, follower)) in followers.iter().enumerate() {
        let times = follower.round_trips;
        let (average, deviation) = times.average_and_deviation_ns();
        let in_millis = |time: std::time::Duration| time.as_nanos() as f64 / NANOS_PER_MILLI;
        json.raw(if number > 0 { "," } else { "" }).string(&id.to_string()).raw(":{\"latency\":{\"current\":");
        json.number(in_millis(times.last)).raw(",\"average\":").number(average / NANOS_PER_MILLI);
        json.raw(",\"standardDeviation\":").number(deviation / NANOS_PER_MILLI);
        json.raw(",\"minimum\":").number(in_millis(times.shortest));
        json.raw(",\"maximum\":").number(in_millis(times.longest));
        json.raw("},\"counts\":{\"fail\":").number(follower.failures);
        json.raw(",\"success\":").number(follower.appends).raw("}}");
    }
    json.raw("}}");
    json.into_text()
}

/// The page `/v2/stats/store`: the counts of requests to the store.
fn store(api: &Api) -> String {
    let all = api.member.v2_statistics();
    let counts = [
        ("getsSuccess", all.gets_success),
        ("getsFail", all.gets_fail),
        ("setsSuccess", all.sets_success),
        ("setsFail", all.sets_fail),
        ("deleteSuccess", all.delete_success),
        ("deleteFail", all.delete_fail),
        ("updateSuccess", all.update_success),
        ("updateFail", all.update_fail),
        ("createSuccess", all.create_success),
        ("createFail", all.create_fail),
        ("compareAndSwapSuccess", all.compare_and_swap_success),
        ("compareAndSwapFail", all.compare_and_swap_fail),
        ("compareAndDeleteSuccess", all.compare_and_delete_success),
        ("compareAndDeleteFail", all.compare_and_delete_fail),
        ("expireCount", all.expire_count),
        ("watchers", all.watchers),
    ];
    let mut json = Json::default();
    for (number, (name, count)) in counts.into_iter().enumerate() {
        json.raw(if number == 0 { "{" } else { "," }).string(name).raw(":").number(count);
    }
    json.raw("}");
    json.into_text()
}
