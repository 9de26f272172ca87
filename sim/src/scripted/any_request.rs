//! The scripted test `any_request` draws requests from the protobuf descriptors, so each field of each method gets values
//! that no client would combine.
//!
//! A member must serve or refuse each of them, and never blame itself. The run's checkers then judge what they have changed.

use std::time::Duration;

use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value};
use quorate_http_server::Method;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_sim_oracle::history::lease::LeaseRequest;
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;
use serde_json::json;
use tonic::Code;

use super::bench::Bench;
use super::verdict::{Refusal, Verdict, patiently, wait};
use super::wire::{decoded, described, encoded};
use crate::preset::CLIENT;

const REQUESTS: usize = 300;
const LEVELS: u32 = 5;

const BYTES: [&[u8]; 7] = [b"\0", b"a", b"a", b"b", b"b/1", b"b0", b"\xff"];
/// None is a peer URL, a version or `root`. These would change who may call, and who must respond.
const STRINGS: [&str; 5] = ["a", "a", "b", "http://", "\0"];
const NUMBERS: [i64; 9] = [i64::MIN, -1, 1, 1, 2, 3, 60, 1 << 33, i64::MAX];

/// Draws a message that has about `percent` of its fields, and at most `levels` of messages inside.
fn draw(kind: &MessageDescriptor, rng: &mut Rng, percent: u64, levels: u32) -> DynamicMessage {
    let (mut message, mut fields) = (DynamicMessage::new(kind.clone()), Vec::from_iter(kind.fields()));
    fields.retain(|field| field.containing_oneof().is_none() && rng.percent(percent));
    for choice in kind.oneofs() {
        fields.extend(rng.percent(95).then(|| rng.pick(&Vec::from_iter(choice.fields())).clone()));
    }
    for field in fields.into_iter().filter(|field| levels > 0 || field.kind().as_message().is_none()) {
        let count = if field.is_list() { rng.between(1, 3) } else { 1 };
        let mut values = Vec::from_iter((0..count).map(|_| match field.kind() {
            Kind::Message(inner) => Value::Message(draw(&inner, rng, percent, levels - 1)),
            // The last number has no name.
            Kind::Enum(names) => Value::EnumNumber(rng.between(0, names.values().len() as u64) as i32),
            Kind::Bool => Value::Bool(true),
            Kind::Bytes => Value::Bytes((*rng.pick(&BYTES)).into()),
            Kind::String => Value::String((*rng.pick(&STRINGS)).into()),
            Kind::Int64 => Value::I64(*rng.pick(&NUMBERS)),
            Kind::Uint64 => Value::U64(rng.pick(&NUMBERS).cast_unsigned()),
            other => unreachable!("no request has a field of the type {other:?}"),
        }));
        message.set_field(&field, if field.is_list() { Value::List(values) } else { values.remove(0) });
    }
    message
}

/// A request to any of etcd's methods. Those with many fields come more often.
fn draw_request(rng: &mut Rng) -> (Method, DynamicMessage) {
    let mut methods = Vec::from_iter(Method::ALL.iter().filter(|method| !method.service().starts_with("grpc.")));
    methods.extend([&Method::Range, &Method::Put, &Method::Txn, &Method::Txn, &Method::Watch].repeat(6));
    let (method, percent) = (**rng.pick(&methods), *rng.pick(&[30, 60, 90]));
    (method, draw(&described(method).input(), rng, percent, LEVELS))
}

/// Sends requests to the members of a healthy cluster without authentication.
pub async fn run(bench: Bench) -> Verdict {
    bench.bootstrap().await?;
    // For five seconds a new cluster is unavailable for changes of its members.
    wait(6000).await;
    let testers = Vec::from_iter(bench.initial_hosts().map(|host| bench.tester(host)));
    let mut rng = bench.world.rng("any request");
    for _ in 0..REQUESTS {
        let ((method, request), tester) = (draw_request(&mut rng), rng.pick(&testers));
        let mut call = tester.begin_with(method, request.encode_to_vec().into()).await?;
        let response = match method {
            Method::Lock | Method::Campaign | Method::Observe | Method::Watch
                if !request.has_field_by_name("create_request") =>
            {
                clock::within(Duration::from_millis(200), call.next()).await.unwrap_or(Ok(None))
            }
            _ => patiently(call.next()).await?,
        };
        match (method, response) {
            (_, Err(Refusal(code @ (Code::Internal | Code::DataLoss | Code::Aborted | Code::Unavailable), what))) => {
                return Err(format!("{} {request} fails with {code:?}: {what}", method.name()));
            }
            // The checkers must be told of each use of an id.
            (Method::LeaseGrant, Ok(Some(response))) => {
                let pb::LeaseGrantResponse { id, ttl, .. } = decoded(response)?;
                bench.recorder.begin(CLIENT, LeaseRequest::Grant(pb::LeaseGrantRequest { id, ttl }));
                bench.recorder.begin(CLIENT, LeaseRequest::Revoke(pb::LeaseRevokeRequest { id }));
            }
            (Method::LeaseRevoke, Ok(_)) => {
                bench.recorder.begin(CLIENT, LeaseRequest::Revoke(decoded(request.encode_to_vec().into())?));
            }
            (Method::Alarm, _) => {
                let raised: pb::AlarmResponse = tester.call(Method::Alarm, &json!({})).await?;
                for pb::AlarmMember { member_id, alarm } in raised.alarms {
                    let disarm = pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
                    tester.response(Method::Alarm, encoded(&disarm)).await?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_runtime::mark;

    use super::*;
    use crate::workloads::calling::fields;
    use quorate_sim_world::in_world;

    #[test]
    fn the_requests_of_ten_scripted_tests_set_every_field() {
        let unset = in_world(0, |world| async move {
            let mut rng = world.rng("any request");
            for (method, request) in (0..10 * REQUESTS).map(|_| draw_request(&mut rng)) {
                fields::note(Some(described(method).input()), &request.encode_to_vec()[..]);
            }
            Vec::from_iter(fields::ALL.iter().filter(|field| mark::count(field) == 0).cloned())
        });
        assert_eq!(unset, [""; 0]);
    }
}
