//! The exam `protocols`: requests that break the rules of gRPC, JSON or WebSockets, and gRPC's own services.

use std::sync::Arc;

use bytes::Bytes;
use prost_types::FileDescriptorProto;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::grpc::health::{HealthCheckResponse, HealthListResponse};
use quorate_proto::grpc::reflection::ServerReflectionResponse;
use quorate_proto::grpc::reflection::server_reflection_response::MessageResponse;
use quorate_serve::Method;
use quorate_types::Error;
use serde_json::json;
use tonic::Code;

use super::bench::Bench;
use super::verdict::{Refusal, Verdict, demand, same, took};
use super::wire::{Ask, Call, Door, Examiner, Http, base64, decoded, encoded, message};
use crate::world::dice::Dice;
use crate::world::{World, clock};

const REQUEST_BYTES_MAX: usize = 40_000;
/// A gRPC message may be half a MiB larger than a request.
const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (512 << 10);

/// JSON with a mistake, and its error.
const BAD_JSON: [(&str, &str); 6] = [
    ("", "invalid JSON: EOF while parsing a value at line 1 column 0"),
    ("{} x", "invalid JSON: trailing characters at line 1 column 4"),
    (r#"{"peerURLs":1}"#, "invalid JSON: expected an object whose peerURLs is a list of strings"),
    (r#"{"PEERURLS":[true]}"#, "invalid JSON: expected an object whose peerURLs is a list of strings"),
    (r#"{"peerURLs":null}"#, "no valid URLs given"),
    ("null", "no valid URLs given"),
];

pub async fn sit(world: &Arc<World>) -> Verdict {
    let mut bench = Bench::new(world, 1);
    bench.configure(|settings| {
        settings.member.max_request_bytes = REQUEST_BYTES_MAX;
        (settings.api.unwell_in_defragmentation, settings.api.gateway_streams_max) = (true, 2);
    });
    bench.found().await?;
    let examiner = bench.examiner(0);
    check_heads(&examiner).await?;
    check_messages(&examiner, &mut bench.dice).await?;
    check_json(&examiner).await?;
    check_large_answers(&examiner, &mut bench.dice).await?;
    check_websockets(&examiner).await?;
    check_reflection(&examiner, *bench.dice.pick(&[Method::Reflection, Method::ReflectionAlpha])).await?;
    check_health(&examiner).await?;
    for (text, error) in BAD_JSON {
        let ask = Ask::new("POST /v2/members").with("content-type", "Application/JSON ; a=b").body(text);
        let page = examiner.page(&ask).await?;
        same("the refusal", (page.status, page.json()?), (400, json!({"message": error})))?;
    }
    Ok(())
}

async fn check_heads(examiner: &Examiner) -> Verdict {
    let (range, limit) = (Method::Range.path(), |value| examiner.with("grpc-timeout", value));
    let malformed = |why| (400, Refusal(Code::Internal, format!("malformed grpc-timeout: {why}")));
    let refused = |status, code, text: &str| (status, Refusal(code, text.to_owned()));
    let late = refused(200, Code::DeadlineExceeded, "context deadline exceeded");
    for (examiner, method, path, wanted) in [
        (
            examiner,
            "GET",
            range,
            refused(405, Code::Internal, "Received a HEADERS frame with :method \"GET\" which should be POST"),
        ),
        (examiner, "POST", "/x", refused(200, Code::Unimplemented, "malformed method name: \"/x\"")),
        (examiner, "POST", "/x/y", refused(200, Code::Unimplemented, "unknown service x")),
        (
            examiner,
            "POST",
            "/etcdserverpb.KV/y",
            refused(200, Code::Unimplemented, "unknown method y for service etcdserverpb.KV"),
        ),
        (&limit("S"), "POST", range, malformed("transport: timeout string is too short: \"S\"")),
        (&limit("123456789S"), "POST", range, malformed("transport: timeout string is too long: \"123456789S\"")),
        (&limit("12345678s"), "POST", range, malformed("transport: timeout unit is not recognized: \"12345678s\"")),
        (&limit("-1S"), "POST", range, malformed("strconv.ParseUint: parsing \"-1\": invalid syntax")),
        (&limit("0H"), "POST", range, late.clone()),
        (&limit("0n"), "POST", Method::Watch.path(), late.clone()),
        (&limit("0u"), "POST", Method::Snapshot.path(), late),
        (
            &examiner.with("grpc-encoding", "br"),
            "POST",
            range,
            refused(200, Code::Unimplemented, "grpc: Decompressor is not installed for grpc-encoding \"br\""),
        ),
        (
            &limit("99999999H"),
            "POST",
            range,
            refused(
                200,
                Code::Internal,
                "cardinality violation: received no request message from non-client-streaming RPC",
            ),
        ),
    ] {
        same("the refusal", Call::refused(examiner, method, path).await?, wanted)?;
    }
    Ok(())
}

/// Sends `bytes` in random pieces as the whole body of a call, and returns its first answer.
async fn send_in_pieces(
    examiner: &Examiner,
    dice: &mut Dice,
    method: Method,
    bytes: &[u8],
) -> Result<Option<Bytes>, Refusal> {
    let (mut call, mut rest) = (Call::open(examiner, method).await?, Bytes::copy_from_slice(bytes));
    while !rest.is_empty() {
        call.send_bytes(rest.split_to(dice.between(1, rest.len() as u64) as usize), false);
    }
    call.send_bytes(Bytes::new(), true);
    call.next().await
}

async fn check_messages(examiner: &Examiner, dice: &mut Dice) -> Verdict {
    let prefix = |flag: u8, length: usize| [&[flag][..], &(length as u32).to_be_bytes()].concat();
    let beyond = MESSAGE_BYTES_MAX + 1;
    let too_large = format!("grpc: received message larger than max ({beyond} vs. {MESSAGE_BYTES_MAX})");
    for method in [Method::Range, Method::LeaseKeepAlive, Method::Watch] {
        for (bytes, code, text) in [
            (prefix(0, beyond), Code::ResourceExhausted, too_large.as_str()),
            (prefix(0, MESSAGE_BYTES_MAX), Code::Internal, "unexpected EOF"),
            (vec![0, 0], Code::Internal, "unexpected EOF"),
            (prefix(2, 0), Code::Internal, "grpc: received unexpected payload format 2"),
            (prefix(1, 0), Code::Internal, "grpc: compressed flag set with identity or empty encoding"),
            ([prefix(0, 1), vec![0xff]].concat(), Code::Internal, "grpc: error unmarshalling request: "),
        ] {
            let refusal =
                send_in_pieces(examiner, dice, method, &bytes).await.err().ok_or("an invalid message is taken")?;
            same("the refusal", (refusal.0, refusal.1.get(..text.len())), (code, Some(text)))?;
        }
    }
    let metrics = examiner.metrics().await?;
    metrics.is(r#"etcd_network_server_stream_failures_total{API="watch",Type="receive"}"#, 6)?;
    metrics.is(r#"etcd_network_server_stream_failures_total{API="lease-keepalive",Type="receive"}"#, 6)?;
    same("the answer to no renewal", send_in_pieces(examiner, dice, Method::LeaseKeepAlive, &[]).await, Ok(None))?;
    // What follows the only message of a call is ignored.
    let range = message(Method::Range, &json!({"key": base64("a long key")}));
    let followed = [&prefix(0, range.len())[..], &range, b"rest"].concat();
    send_in_pieces(examiner, dice, Method::Range, &followed).await?;

    let packed = examiner.through(Door::Gzip);
    let of_size = |bytes: usize| {
        encoded(&pb::PutRequest { key: "k".into(), value: vec![0; bytes - 7].into(), ..Default::default() })
    };
    let (size, refusal) = match dice.percent(50) {
        true => (MESSAGE_BYTES_MAX, Error::RequestTooLarge.into()),
        false => (
            beyond,
            Refusal(
                Code::ResourceExhausted,
                format!("grpc: received message after decompression larger than max {MESSAGE_BYTES_MAX}"),
            ),
        ),
    };
    packed.expect(Method::Put, of_size(size), Err(refusal)).await?;
    // An empty element of a list takes two bytes. One more than 65,536 is refused before it is decoded.
    let many = |tag: u8, count: usize| Bytes::from([tag << 3 | 2, 0].repeat(count));
    examiner.expect(Method::MemberAdd, many(1, (1 << 16) + 1), Err(Error::RequestTooLarge.into())).await?;
    examiner.expect(Method::MemberAdd, many(1, 100), Err(Error::MemberBadUrls.into())).await?;
    examiner.expect(Method::Txn, many(1, (1 << 16) + 1), Err(Error::TooManyOps.into())).await?;
    let nest = |inner| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(inner)) }],
        ..Default::default()
    };
    let deep = (0..=crate::model::MAX_TXN_OPS).fold(pb::TxnRequest::default(), |inner, _| nest(inner));
    examiner.expect(Method::Txn, encoded(&deep), Err(Error::TooManyOps.into())).await
}

async fn check_json(examiner: &Examiner) -> Verdict {
    let post = async |path: &str, body: &str| examiner.page(&Ask::new(&format!("POST /v3/{path}")).body(body)).await;
    for (path, body, status) in [
        (
            "kv/range",
            "{\"key\":\"YW\\r\\nJj\",\"x\":[{\"y\":1}],\"limit\":1,\"revision\":\"0\",\"sort_order\":2} {",
            200,
        ),
        ("kv/range", r#"{"key":"_-8","keysOnly":true,"range_end":null,"limit":-1,"revision":0.0}"#, 200),
        ("kv/txn", r#"{"compare":null,"success":[{"request_range":{"key":"YQ=="},"request_put":null}]}"#, 200),
        ("maintenance/status", " \n", 200),
        ("kv/range", r#"{"key":"YQ="}"#, 400),
        ("kv/range", r#"{"key":["YQ=="]}"#, 400),
        ("kv/range", r#"{"key":"YQ==","limit":"x"}"#, 400),
        ("kv/range", r#"{"key":"YQ==""#, 400),
        ("kv/range", "[]", 400),
        ("kv/txn", r#"{"success":[{"request_range":{"key":"YQ=="},"request_put":{"key":"YQ=="}}]}"#, 400),
        ("kv/txn", r#"{"success":{}}"#, 400),
        ("lease/keepalive", "x", 400),
        ("lease/keepalive", r#"{"ID":1"#, 400),
    ] {
        let page = post(path, body).await?;
        same(&format!("the status of {}", page.text()), page.status, status)?;
    }
    post("lease/keepalive", " ").await?.is(200, "")?;
    // The objects of a stream need no lines, and their texts may contain brackets.
    let lines = post("lease/keepalive", r#" {"ID":1,"x":["}\"]\\"]}{"ID":2} 3"#).await?.text();
    let lines: Vec<serde_json::Value> = lines.lines().flat_map(serde_json::from_str).collect();
    let told: Vec<_> =
        lines.iter().map(|line| (line["result"]["ID"].as_str(), line["error"]["code"].as_i64())).collect();
    same("the lines", told, [(Some("1"), None), (Some("2"), None), (None, Some(3))])?;
    for (limit, status) in [("", 200), ("0S", 200), ("+5S", 200), ("-1S", 504), ("5", 400), ("xS", 400)] {
        let ask = Ask::new("POST /v3/maintenance/status")
            .with("grpc-timeout", limit)
            .with("grpc-metadata-grpc-encoding", "br");
        same("the status", examiner.page(&ask).await?.status, status)?;
    }
    // Two calls may be in flight. A third waits until one of them ends.
    let (json, mut open) = (examiner.through(Door::Json), Vec::new());
    for _ in 0..2 {
        open.push(examiner.through(Door::WebSocket).begin(Method::LeaseKeepAlive, &json!({"ID": 1})).await?);
        open.last_mut().expect("it was just added").more().await?;
    }
    let began = clock::now();
    json.with("grpc-timeout", "200m").refuses(Method::Status, &json!({}), Error::ContextDeadlineExceeded).await?;
    took("the wait for a place", began, 200..=250)?;
    open.pop();
    json.ask(Method::Status, &json!({})).await?;
    // A client may close its sending side after the request.
    let mut http = examiner.send(&Ask::new("GET /livez")).await?;
    http.half_close().await?;
    http.page().await?.is(200, "ok\n")
}

/// Large answers are converted and sent in pieces. They must be the same through all doors.
async fn check_large_answers(examiner: &Examiner, dice: &mut Dice) -> Verdict {
    for key in ["l1", "l2", "l3"] {
        let mut value = vec![0; dice.between(12_000, 39_000) as usize];
        dice.fill(&mut value);
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        examiner.through(Door::draw(dice)).answer(Method::Put, encoded(&put)).await?;
    }
    let range = |limit| json!({"request_range": {"key": base64("l"), "range_end": base64("m"), "limit": limit}});
    let request = message(Method::Txn, &json!({"success": [range(2), range(0)]}));
    let wanted = examiner.answer(Method::Txn, request.clone()).await?;
    for door in [Door::Gzip, Door::Json, Door::WebSocket] {
        examiner.through(door).expect(Method::Txn, request.clone(), Ok(wanted.clone())).await?;
    }
    Ok(())
}

async fn check_websockets(examiner: &Examiner) -> Verdict {
    let socket = |line: &str| Ask::new(line).websocket();
    for (ask, status) in [
        (socket("POST /v3/watch"), 405),
        (socket("GET /v3/watch").with("sec-websocket-version", "12"), 400),
        (socket("GET /v3/watch").with("sec-websocket-key", "c2hvcnQ="), 400),
        (socket("GET /v3/watch").with("upgrade", "other"), 501),
        (socket("GET /v3/watch").with("connection", "close"), 501),
    ] {
        let page = examiner.page(&ask).await?;
        same("the status", page.status, status)?;
        page.has("sec-websocket-version", if status == 501 { "" } else { "13" })?;
    }
    let open = async || -> Verdict<Http> {
        let mut http = examiner.send(&socket("GET /v3/maintenance/status")).await?;
        http.head().await?.is(101, "").map(|()| http)
    };
    // Text that is no UTF-8, a frame of an unknown kind, and the head of a frame of 4 GiB.
    let mistakes: [(&[u8], u16); 3] =
        [(b"\x81\x81\0\0\0\0\xff", 1007), (b"\x83\x80\0\0\0\0", 1002), (b"\x81\xff\0\0\0\x01\0\0\0\0\0\0\0\0", 1009)];
    for (frame, code) in mistakes {
        let mut http = open().await?;
        http.write(frame).await?;
        same("the end of the WebSocket", http.read_text().await?, Err(code))?;
    }
    let mut http = open().await?;
    http.write_frame(2, b"{}").await?;
    demand(http.read_text().await?.is_ok(), "a binary message is not answered")?;
    same("the end of the WebSocket", http.read_text().await?, Err(1000))?;
    let began = clock::now();
    demand(http.fill().await.is_err(), "bytes follow the end of a WebSocket")?;
    took("the wait for a client that does not close", began, 1900..=2100)
}

async fn check_reflection(examiner: &Examiner, method: Method) -> Verdict {
    let mut call = Call::open(examiner, method).await?;
    // Each request, with the first name in its answer or the code of its error.
    for (request, wanted) in [
        (json!({"list_services": ""}), Ok("etcdserverpb.Auth")),
        (json!({"file_by_filename": "kv.proto"}), Ok("kv.proto")),
        (json!({"file_containing_symbol": "etcdserverpb.KV"}), Ok("kv.proto")),
        (json!({"file_containing_symbol": "etcdserverpb.KV.Put"}), Ok("kv.proto")),
        (json!({"file_containing_symbol": "etcdserverpb.PutRequest.key"}), Ok("kv.proto")),
        (json!({"file_containing_symbol": "etcdserverpb.RangeRequest.SortOrder"}), Ok("kv.proto")),
        (json!({"all_extension_numbers_of_type": "mvccpb.Event"}), Ok("mvccpb.Event")),
        (json!({"file_by_filename": "x"}), Err(Code::NotFound)),
        (json!({"file_containing_symbol": "etcdserverpb.KV.x"}), Err(Code::NotFound)),
        (json!({"file_containing_symbol": "etcdserverpb.PutRequest.x"}), Err(Code::NotFound)),
        (json!({"file_containing_extension": {}}), Err(Code::NotFound)),
        (json!({"host": "h"}), Err(Code::InvalidArgument)),
    ] {
        call.send(message(method, &request)).await?;
        let got = match call.read::<ServerReflectionResponse>().await?.message_response.ok_or("an empty answer")? {
            MessageResponse::ListServicesResponse(list) => Ok(list.service.first().cloned().unwrap_or_default().name),
            MessageResponse::AllExtensionNumbersResponse(numbers) => Ok(numbers.base_type_name),
            MessageResponse::ErrorResponse(error) => Err(Code::from_i32(error.error_code)),
            MessageResponse::FileDescriptorResponse(files) => {
                let files: Vec<FileDescriptorProto> =
                    files.file_descriptor_proto.into_iter().flat_map(decoded).collect();
                let is_sent_once = |name: &String| files.iter().filter(|file| file.name() == name).count() == 1;
                demand(
                    files.iter().flat_map(|file| &file.dependency).all(is_sent_once),
                    "an imported file is not sent once",
                )?;
                Ok(files.first().map(|file| file.name().to_owned()).unwrap_or_default())
            }
        };
        same(&format!("the answer to {request}"), got, wanted.map(str::to_owned))?;
    }
    Ok(())
}

async fn check_health(examiner: &Examiner) -> Verdict {
    let [serving, not_serving, unknown] = [1, 2, 3].map(|status| HealthCheckResponse { status });
    let other = json!({"service": "x"});
    same("the health", examiner.call(Method::HealthCheck, &json!({})).await, Ok(serving))?;
    examiner.refuses(Method::HealthCheck, &other, Refusal(Code::NotFound, "unknown service".to_owned())).await?;
    let list: HealthListResponse = examiner.call(Method::HealthList, &json!({})).await?;
    same("the list", list.statuses.get(""), Some(&serving))?;
    same("the health", examiner.begin(Method::HealthWatch, &other).await?.read().await, Ok(unknown))?;
    let mut watch = examiner.begin(Method::HealthWatch, &json!({})).await?;
    same("the health", watch.read().await, Ok(serving))?;
    examiner.ask(Method::Defragment, &json!({})).await?;
    same(
        "the health around a defragmentation",
        [watch.read().await, watch.read().await],
        [Ok(not_serving), Ok(serving)],
    )
}
