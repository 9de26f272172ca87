//! `/health`: reports alarms, a missing leader, and a failed read.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::{Response, StatusCode, Uri};
use quorate_http_server::grpc::status;
use quorate_http_server::pages::{query, response};
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, RangeRequest};
use tonic::Status;

use crate::body::ApiBody;
use crate::calls::elsewhere::{self, STALE};
use crate::state::Api;

/// Responds to `/health`. `exclude=NOSPACE` or `exclude=CORRUPT` ignores that alarm. With `serializable=true` only this
/// member is checked, not the cluster.
pub async fn handle(api: &Api, uri: &Uri) -> Response<ApiBody> {
    let excluded: BTreeSet<String> = query::values(uri, "exclude").collect();
    let serializable = query::values(uri, "serializable").next().as_deref() == Some("true");
    match check(api, &excluded, serializable).await {
        Ok(()) => {
            api.metrics.health_success.inc();
            tracing::debug!(status_code = 200, "/health OK");
            response::respond(StatusCode::OK, response::TEXT, Bytes::from(json("true", "")))
        }
        Err(reason) => {
            api.metrics.health_failures.inc();
            let output = json("false", &reason);
            tracing::warn!(output, status_code = 503, "/health error");
            response::error(StatusCode::SERVICE_UNAVAILABLE, &output)
        }
    }
}

async fn check(api: &Api, excluded: &BTreeSet<String>, serializable: bool) -> Result<(), String> {
    if let Some(reason) = alarm_reason(api.member.view().alarms(), excluded) {
        return Err(reason.to_owned());
    }
    if !serializable && api.member.raft_status().leader.is_none() {
        return Err("RAFT NO LEADER".to_owned());
    }
    read(api, serializable).await.map_err(|failure| format!("RANGE ERROR:{}", failure.message()))
}

/// Reads one key, to check that reads work.
pub async fn read(api: &Api, serializable: bool) -> Result<(), Status> {
    if !serializable {
        // The read would wait for the request timeout, and the prober would not learn why.
        if elsewhere::is_long_out_of_touch(api) && api.member.stepped_aside().is_none() {
            return Err(Status::unavailable(STALE));
        }
        api.member.linearize().await.map_err(status)?;
    }
    let first_key = RangeRequest { key: Bytes::from_static(b"\0"), limit: 1, keys_only: true, ..Default::default() };
    api.member.view().range(&first_key).map(drop).map_err(|failure| api.read_failed(failure))
}

/// The text that `/health` reports for the first alarm that is not excluded.
fn alarm_reason(alarms: &[AlarmMember], excluded: &BTreeSet<String>) -> Option<&'static str> {
    alarms.iter().find_map(|raised| match AlarmType::try_from(raised.alarm) {
        Ok(known) if excluded.contains(known.as_str_name()) => None,
        Ok(AlarmType::Nospace) => Some("ALARM NOSPACE"),
        Ok(AlarmType::Corrupt) => Some("ALARM CORRUPT"),
        Ok(AlarmType::None) | Err(_) => Some("ALARM UNKNOWN"),
    })
}

fn json(health: &str, reason: &str) -> String {
    format!("{{\"health\":{},\"reason\":{}}}", serde_json::Value::from(health), serde_json::Value::from(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_has_etcds_json() {
        assert_eq!(json("true", ""), r#"{"health":"true","reason":""}"#);
        assert_eq!(json("false", "ALARM NOSPACE"), r#"{"health":"false","reason":"ALARM NOSPACE"}"#);
        assert_eq!(json("false", "a \"b\""), r#"{"health":"false","reason":"a \"b\""}"#);
    }

    #[test]
    fn an_excluded_alarm_is_ignored() {
        let raised = |alarm: i32| AlarmMember { member_id: 1, alarm };
        let alarms = [raised(1), raised(2), raised(9)];
        let excluded = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(alarm_reason(&[], &excluded(&[])), None);
        assert_eq!(alarm_reason(&alarms, &excluded(&[])), Some("ALARM NOSPACE"));
        assert_eq!(alarm_reason(&alarms, &excluded(&["NOSPACE"])), Some("ALARM CORRUPT"));
        assert_eq!(alarm_reason(&alarms, &excluded(&["NOSPACE", "CORRUPT"])), Some("ALARM UNKNOWN"));
        assert_eq!(alarm_reason(&alarms[..2], &excluded(&["NOSPACE", "CORRUPT"])), None);
    }
}
