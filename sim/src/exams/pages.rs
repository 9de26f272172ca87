//! The exam `pages`: the pages of plain HTTP on all ports, under random options of the server.

use std::io::Read as _;
use std::sync::{Arc, OnceLock};

use quorate_api::ApiOptions;
use quorate_proto::etcdserverpb as pb;
use quorate_serve::pages::access::Access;
use quorate_serve::{CpuSamples, Method, Process, Profiler};
use serde_json::json;

use super::bench::{Bench, GRPC_PORT, HTTP_PORT, METRICS_PORT, PEER_PORT};
use super::verdict::{Verdict, demand, same, took, wait};
use super::wire::{Ask, Examiner, Metrics};
use crate::world::dice::Dice;
use crate::world::{World, clock};

const NOT_FOUND: &str = "404 page not found\n";
const NOT_ALLOWED: &str = "Method Not Allowed\n";
const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

/// A request, its status, its body, and one of its headers.
type Row<'a> = (&'a str, u16, &'a str, (&'a str, &'a str));

const TEXT: (&str, &str) = ("content-type", "text/plain; charset=utf-8");
const JSON: (&str, &str) = ("content-type", "application/json");
const NO_SNIFF: (&str, &str) = ("x-content-type-options", "nosniff");

/// The pages of every listener for HTTP, also of one for metrics.
const MONITORING: &[Row] = &[
    ("GET /health", 200, HEALTHY, TEXT),
    ("GET /health?serializable=true", 200, HEALTHY, TEXT),
    ("POST /health", 405, NOT_ALLOWED, ("allow", "GET")),
    ("GET /livez", 200, "ok\n", NO_SNIFF),
    ("GET /livez?verbos%65", 200, "[+]serializable_read ok\nok\n", TEXT),
    (
        "GET /readyz?verbose=&exclude=data%5Fcorruption&exclude=x&exclude=serializable_read",
        200,
        "[+]linearizable_read ok\n[+]non_learner ok\nok\n",
        TEXT,
    ),
    ("GET /readyz/non_learner?verbose&exclude=non_learner", 200, "[+]non_learner ok\nok\n", TEXT),
    ("GET /readyz?quiet", 200, "ok\n", TEXT),
    ("PUT /readyz", 405, NOT_ALLOWED, ("allow", "GET")),
    ("GET /livez/non_learner", 404, NOT_FOUND, NO_SNIFF),
    ("GET /readyz/non_learner/x", 404, NOT_FOUND, TEXT),
    ("GET /", 404, NOT_FOUND, TEXT),
    (
        "GET //health?a=b&c",
        307,
        "<a href=\"/health?a=b&amp;c\">Temporary Redirect</a>.\n\n",
        ("location", "/health?a=b&c"),
    ),
    ("POST /a/../b/./c%20*/?", 307, "", ("location", "/b/c%2520%2A/")),
    ("POST /a/..", 307, "", ("content-type", "")),
    ("HEAD /a/../", 307, "", ("content-type", "text/html; charset=utf-8")),
    ("HEAD /a/../", 307, "", ("location", "/")),
];

const OF_CLIENTS: &[Row] = &[
    ("PUT /version", 405, NOT_ALLOWED, ("allow", "GET")),
    ("PUT /debug/vars", 405, NOT_ALLOWED, ("allow", "GET")),
    ("OPTIONS /anything", 200, "", ("content-type", "")),
];

const OF_V2: &[Row] = &[
    (
        "GET /v2//keys/a%20b?x=1",
        301,
        "<a href=\"/v2/keys/a%20b?x=1\">Moved Permanently</a>.\n\n",
        ("location", "/v2/keys/a%20b?x=1"),
    ),
    ("PUT /x/../v2/keys", 301, "", ("location", "/v2/keys")),
    ("GET /v2/keys/%zz", 400, "400 Bad Request", ("connection", "close")),
    ("GET /x/%zz", 404, NOT_FOUND, TEXT),
    ("GET /x/%ff", 404, NOT_FOUND, TEXT),
    ("GET /v2x/keys", 404, NOT_FOUND, TEXT),
    ("GET /v2/keysx", 404, NOT_FOUND, TEXT),
    ("GET /v2/stats", 404, NOT_FOUND, TEXT),
    ("GET /v2/auth/others", 404, NOT_FOUND, TEXT),
    ("PATCH /v2/keys/a", 405, NOT_ALLOWED, ("allow", "HEAD,GET,PUT,POST,DELETE")),
    ("PATCH /v2/members", 405, NOT_ALLOWED, ("allow", "GET,POST,DELETE,PUT")),
    ("DELETE /v2/members", 405, NOT_ALLOWED, ("allow", "")),
    ("POST /v2/machines", 405, NOT_ALLOWED, ("allow", "GET,HEAD")),
    ("POST /v2/stats/self", 405, NOT_ALLOWED, ("allow", "GET")),
    ("POST /v2/auth/enable", 405, NOT_ALLOWED, ("allow", "GET,PUT,DELETE")),
    ("POST /v2/auth/users", 405, NOT_ALLOWED, ("allow", "GET")),
    ("POST /v2/auth/users/a", 405, NOT_ALLOWED, ("allow", "GET,PUT,DELETE")),
    ("POST /v2/auth/roles/a", 405, NOT_ALLOWED, ("allow", "GET,PUT,DELETE")),
    ("GET /v2/auth/roles/a/b", 400, r#"{"message":"Invalid path"}"#, JSON),
    ("GET /v2/members/1", 404, r#"{"message":"Not found"}"#, JSON),
    ("DELETE /v2/members/+1", 404, r#"{"message":"No such member: +1"}"#, JSON),
    ("POST /v2/members", 415, r#"{"message":"Bad Content-Type , accept application/json"}"#, JSON),
];

const OF_PROFILES: &[Row] = &[
    ("GET /debug/pprof/cmdline", 200, "quorate\0--name", NO_SNIFF),
    ("GET /debug/pprof/heap?debug=0", 200, "heap", ("content-disposition", "attachment; filename=\"heap\"")),
    ("GET /debug/pprof/heap?debug=", 200, "heap", ("content-type", "application/octet-stream")),
    ("GET /debug/pprof/heap?debug=1", 400, "the heap profile has no text form (debug=1)\n", ("x-go-pprof", "1")),
    ("GET /debug/pprof/symbol?0x10+17+16+x", 200, "num_symbols: 1\n0x10 main\n0x10 main\n", TEXT),
    ("POST /debug/pprof/symbol?16", 200, "num_symbols: 1\n", TEXT),
    ("GET /debug/pprof/x", 404, "Unknown profile x; /debug/pprof/ lists the profiles\n", TEXT),
    ("POST /debug/pprof", 307, "", ("location", "/debug/pprof/")),
];

const OF_PEERS: &[Row] = &[
    ("GET /health", 200, HEALTHY, ("x-quorate-reads-v2", "")),
    ("GET /downgrade/enabled", 200, "false", ("content-type", "text/plain")),
    ("GET /metrics", 404, NOT_FOUND, TEXT),
    ("POST /v3/kv/range", 404, NOT_FOUND, TEXT),
    ("GET /raft/x", 404, NOT_FOUND, NO_SNIFF),
    ("POST /members", 405, NOT_ALLOWED, ("allow", "GET")),
    ("GET /members/promote/1", 405, NOT_ALLOWED, ("allow", "POST")),
    ("POST /members/promote", 307, "", ("location", "/members/promote/")),
    ("POST /members/promote/+1", 404, "member +1 not found in cluster\n", TEXT),
    ("POST /members/promote/1", 404, "membership: ID not found\n", TEXT),
    ("GET /members/hashkv", 400, "error unmarshalling request\n", TEXT),
    ("GET /leases", 405, NOT_ALLOWED, TEXT),
    ("POST /leases", 404, "lease not found\n", TEXT),
    ("POST /leases/internal", 404, "lease not found\n", TEXT),
    ("GET /raft", 405, NOT_ALLOWED, ("allow", "POST")),
    ("GET /raft/snapshot", 405, NOT_ALLOWED, ("allow", "POST")),
    ("POST /raft/stream/message/1", 405, NOT_ALLOWED, ("allow", "GET")),
    ("POST /raft", 412, "incompatible version\n", TEXT),
    ("POST /raft/snapshot", 412, "incompatible version\n", TEXT),
];

struct FixedProfiles;

impl Profiler for FixedProfiles {
    fn start_cpu(&self) -> Result<Box<dyn CpuSamples>, String> {
        Ok(Box::new(Self))
    }

    fn heap(&self) -> Result<Vec<u8>, String> {
        Ok("heap".into())
    }

    fn function(&self, address: usize) -> Option<String> {
        (address == 16).then(|| "main".to_owned())
    }
}

impl CpuSamples for FixedProfiles {
    fn finish(self: Box<Self>) -> Result<Vec<u8>, String> {
        Ok("cpu".into())
    }
}

/// Asks for each row. Unless `exist`, there must be no such pages.
async fn check(examiner: &Examiner, rows: &[Row<'_>], exist: bool) -> Verdict {
    for (line, status, body, (name, value)) in rows {
        let page = examiner.page(&Ask::new(line)).await?;
        if exist {
            page.is(*status, body).and_then(|()| page.has(name, value))?;
        } else if ![301, 307].contains(status) {
            page.is(404, NOT_FOUND)?;
        }
    }
    Ok(())
}

pub async fn sit(world: &Arc<World>) -> Verdict {
    let mut bench = Bench::new(world, 1);
    let (dice, level) = (&mut bench.dice, Arc::new(OnceLock::new()));
    let set_level = Arc::clone(&level);
    let list = |dice: &mut Dice, name: &str| match dice.below(4) {
        0 => Vec::new(),
        1 => vec!["other".to_owned(), "*".to_owned()],
        _ => vec![name.to_owned(), "::1".to_owned()],
    };
    let api = ApiOptions {
        has_gateway: dice.percent(70),
        has_v2: dice.percent(70),
        has_latencies: dice.percent(60),
        has_recent_calls: dice.percent(70),
        access: Access { origins: list(dice, "http://page"), hosts: list(dice, "member") },
        process: Process {
            variables: Some(Arc::new(|| [("own".to_owned(), json!(1))].into_iter().collect())),
            set_log_level: Some(Arc::new(move |level| level == "warn" && set_level.set(level.to_owned()).is_ok())),
            profiler: dice.percent(70).then(|| Arc::new(FixedProfiles) as _),
            command_line: vec!["quorate".to_owned(), "--name".to_owned()],
        },
        ..ApiOptions::default()
    };
    bench.configure(|settings| settings.api = api.clone());
    bench.found().await?;
    let (grpc, status) = (bench.examiner(0), bench.status(0).await?);
    let examiner = if bench.dice.percent(50) { grpc.at_port(HTTP_PORT) } else { grpc.clone() };
    let (version, minor) = (&status.version, &status.version[..3]);
    let versions = format!(r#"{{"etcdserver":"{version}","etcdcluster":"{minor}.0","storage":"{minor}.0"}}"#);
    let version: &[Row] = &[("GET /version", 200, &versions, JSON)];
    for (examiner, rows, exist) in [
        (&examiner, MONITORING, true),
        (&examiner, OF_CLIENTS, true),
        (&examiner, version, true),
        (&examiner, OF_V2, api.has_v2),
        (&examiner, OF_PROFILES, api.process.profiler.is_some()),
        (&examiner.at_port(METRICS_PORT), MONITORING, true),
        (&examiner.at_port(METRICS_PORT), version, false),
        (&examiner.at_port(PEER_PORT), version, true),
        (&examiner.at_port(PEER_PORT), OF_PEERS, true),
    ] {
        check(examiner, rows, exist).await?;
    }
    same("the status of HTTP on a port for gRPC", examiner.at_port(GRPC_PORT).get("/version").await?.status, 415)?;
    grpc.at_port(GRPC_PORT).ask(Method::MemberList, &json!({})).await?;
    demand(grpc.at_port(HTTP_PORT).ask(Method::MemberList, &json!({})).await.is_err(), "a port for HTTP serves gRPC")?;
    check_access(&examiner, &api.access).await?;
    check_gateway(&examiner, api.has_gateway).await?;
    check_debugging(&examiner, &bench.status(0).await?, &level).await?;
    check_peers(&grpc, &status).await?;
    if api.process.profiler.is_some() {
        let (began, secs) = (clock::now(), bench.dice.between(1, 2));
        examiner.get(&format!("/debug/pprof/profile?seconds={secs}")).await?.is(200, "cpu")?;
        took("the profile", began, u128::from(secs) * 1000..=u128::from(secs) * 1000 + 100)?;
    }
    check_calls(&grpc, &api).await
}

async fn check_access(examiner: &Examiner, access: &Access) -> Verdict {
    let is_limited = |list: &[String]| list.len() == 2 && list[1] != "*";
    for (host, is_listed) in
        [("member:2379", true), ("[::1]:2379", true), ("[::1]", false), ("member.evil", false), ("::1:2", false)]
    {
        let page = examiner.page(&Ask::new("GET /livez").with("host", host)).await?;
        same("the status", page.status, if is_listed || !is_limited(&access.hosts) { 200 } else { 421 })?;
    }
    for origin in ["http://page", "http://page.evil"] {
        let ask = Ask::new("GET /livez").with("origin", origin);
        let page = examiner.page(&ask).await?;
        let is_listed = |origin| access.origins.iter().any(|known| known == origin);
        let allowed = ["*", origin].into_iter().find(|origin| is_listed(*origin)).unwrap_or_default();
        same("the status for a web page", page.status, if allowed.is_empty() { 403 } else { 200 })?;
        for port in [METRICS_PORT, PEER_PORT] {
            let status = examiner.at_port(port).page(&ask).await?.status;
            same("whether another port refuses a web page", status == 403, allowed.is_empty())?;
        }
        page.has("access-control-allow-origin", allowed)?;
        let told = |text| if allowed.is_empty() { "" } else { text };
        page.has("access-control-allow-methods", told("POST, GET, OPTIONS, PUT, DELETE"))?;
        page.has("access-control-allow-headers", told("accept, content-type, authorization"))?;
    }
    let rebound = Ask::new("GET /livez").with("host", "member:2379").with("accept-language", "en");
    let is_open = access.origins.iter().any(|known| known == "*");
    same(
        "the status for a browser at a host name",
        examiner.page(&rebound).await?.status,
        if is_open { 200 } else { 403 },
    )?;
    Ok(())
}

async fn check_gateway(examiner: &Examiner, exists: bool) -> Verdict {
    let rows = [
        ("POST /v3/kv/x", 404, r#"{"code":5,"message":"Not Found"}"#, JSON),
        ("GET /v3beta/kv/range?a", 501, r#"{"code":12,"message":"Method Not Allowed"}"#, JSON),
        ("POST /v3", 307, "", ("location", "/v3/")),
        ("POST /v3/kv/lease/revoke", 404, r#"{"code":5,"message":"etcdserver: requested lease not found"}"#, JSON),
    ];
    check(examiner, &rows, exists).await?;
    let page = examiner.get("/openapi.json").await?;
    if !exists {
        return page.is(404, NOT_FOUND);
    }
    let document = page.json()?;
    let at = |pointer: &str| document.pointer(pointer).cloned().unwrap_or_default();
    let answer = "post/responses/200/content/application~1json/schema";
    let reference = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    for (pointer, wanted) in [
        ("/paths/~1v3~1lease~1revoke/post/operationId".to_owned(), json!("Lease_LeaseRevoke")),
        ("/paths/~1v3~1kv~1lease~1revoke/post/operationId".to_owned(), json!("Lease_LeaseRevoke_2")),
        (format!("/paths/~1v3~1kv~1put/{answer}"), reference("etcdserverpb.PutResponse")),
        (format!("/paths/~1v3~1watch/{answer}/properties/result"), reference("etcdserverpb.WatchResponse")),
        (
            "/components/schemas/etcdserverpb.RangeResponse/properties/kvs/items".to_owned(),
            reference("mvccpb.KeyValue"),
        ),
        ("/components/schemas/mvccpb.KeyValue/properties/key/format".to_owned(), json!("byte")),
        ("/components/schemas/Error/type".to_owned(), json!("object")),
    ] {
        same(&pointer, at(&pointer), wanted)?;
    }
    Ok(())
}

async fn check_debugging(examiner: &Examiner, status: &pb::StatusResponse, level: &OnceLock<String>) -> Verdict {
    let (id, index) = (format!("{:x}", status.leader), status.raft_index);
    let raft = json!({"id": id, "term": status.raft_term, "commit": index, "lead": id, "raftState": "StateLeader", "applied": index});
    same("the variables", examiner.get("/debug/vars").await?.json()?, json!({"own": 1, "raft.status": raft}))?;
    let set = async |body| examiner.page(&Ask::new("PUT /config/local/log").body(body)).await;
    set("{").await?.is(400, r#"{"message":"Invalid json body"}"#)?;
    set(r#"{"Level":"loud"}"#).await?.is(400, r#"{"message":"Invalid log level loud"}"#)?;
    set(r#"{"level":"warn"}"#).await?.is(204, "")?;
    same("the level of the log", level.get().map(String::as_str), Some("warn"))?;
    examiner.get("/config/local/log").await?.is(405, NOT_ALLOWED)
}

/// The peer port tells the same hash as the client port, and refuses other clusters.
async fn check_peers(examiner: &Examiner, status: &pb::StatusResponse) -> Verdict {
    let (peer, cluster) = (examiner.at_port(PEER_PORT), format!("{:x}", status.header.unwrap_or_default().cluster_id));
    let hash = |revision: i64| Ask::new("GET /members/hashkv").body(&json!({"revision": revision}).to_string());
    let told: pb::HashKvResponse = examiner.call(Method::HashKv, &json!({})).await?;
    let page = peer.page(&hash(0).with("x-etcd-cluster-id", &cluster)).await?;
    same(
        "the hash",
        page.json()?,
        json!({"header": {"revision": 1}, "hash": told.hash, "compact_revision": -1, "hash_revision": 1}),
    )?;
    peer.page(&hash(2)).await?.is(400, "mvcc: required revision is a future revision\n")?;
    peer.page(&hash(0).with("x-etcd-cluster-id", "1")).await?.is(412, "cluster ID mismatch\n")?;
    for line in [
        "GET /members",
        "GET /downgrade/enabled",
        "POST /members/promote/1",
        "POST /raft",
        "GET /raft/stream/message/1",
    ] {
        peer.page(&Ask::new(line)).await?.has("x-etcd-cluster-id", &cluster)?;
    }
    page.has("x-etcd-cluster-id", &cluster)?;
    peer.page(&Ask::new("POST /leases").body("x")).await?.is(400, "error unmarshalling request\n")?;
    let from = |line, version: &str, oldest, cluster| {
        let versions = Ask::new(line).with("x-server-version", version).with("x-min-cluster-version", oldest);
        versions.with("x-etcd-cluster-id", cluster).body("x")
    };
    for (ask, status, body) in [
        (from("POST /raft", "3.4.37", "3.0.0", &cluster), 412, "incompatible version"),
        (from("POST /raft", "9.0.0", "8.0.0", &cluster), 412, "incompatible version"),
        (from("POST /raft", "3.5.x", "3.0.0", &cluster), 412, "incompatible version"),
        (from("POST /raft", "3.5.0", "3.x", &cluster), 412, "incompatible version"),
        (from("POST /raft", "3.5.0", "3.0.0", "1"), 412, "cluster ID mismatch"),
        (from("POST /raft", "v3.5.0-rc.1", &status.version, &cluster), 400, "error unmarshalling raft message"),
        (from("GET /raft/stream/x/1", "3.5", "3", &cluster), 404, "invalid path"),
        (from("GET /raft/stream/message/1/2", "3.5", "3", &cluster), 404, "invalid path"),
        (from("GET /raft/stream/message/+1", "3.5", "3", &cluster), 404, "invalid from"),
        (from("GET /raft/stream/msgapp/1", "3.5", "3", &cluster), 404, "error sender not found"),
    ] {
        peer.page(&ask).await?.is(status, &format!("{body}\n"))?;
    }
    Ok(())
}

/// Makes calls, and looks for them in the metrics and on the page of recent calls.
async fn check_calls(examiner: &Examiner, api: &ApiOptions) -> Verdict {
    examiner.ledger.begin_at(examiner.metrics().await?);
    for version in ["3.5", "3.6", "3.5"].repeat(4) {
        examiner.with("client-api-version", version).ask(Method::Range, &json!({"key": "YQ=="})).await?;
    }
    examiner.refuses(Method::Put, &json!({}), quorate_types::Error::EmptyKey).await?;
    let mut watch = examiner.begin(Method::Watch, &json!({"create_request": {}})).await?;
    watch.more().await?;
    wait(60).await;
    let recent = async |family: &str, column: i64| {
        let page = examiner.get(&format!("/debug/requests?fam=grpc.Recv.etcdserverpb.{family}&b={column}")).await?;
        Ok::<_, String>((page.status, page.text().matches(&format!("<td>/etcdserverpb.{family}/")).count()))
    };
    let shown = |count| if api.has_recent_calls { (200, count) } else { (404, 0) };
    for (family, column, count) in
        [("KV", 0, 10), ("KV", 3, 0), ("KV", 8, 1), ("KV", -1, 0), ("Watch", -1, 1), ("Watch", 0, 0)]
    {
        same("the recent calls", recent(family, column).await?, shown(count))?;
    }
    drop(watch);
    wait(10).await;
    same("the recent calls", [recent("Watch", 1).await?, recent("Watch", -1).await?], [shown(1), shown(0)])?;
    if api.has_recent_calls {
        let table = examiner.get("/debug/requests").await?.text();
        let cells = ["<td>[0 active]</td>", "<td>[≥100s]</td>", "KV&amp;b=8\">[errors]</a>", "</html>"];
        demand(cells.iter().all(|cell| table.contains(cell)), &format!("the table of recent calls is wrong: {table}"))?;
    }
    for (accepted, is_packed) in [("br, GZIP;q=0.5", true), ("gzip; q=0", false), ("br", false)] {
        let page = examiner.page(&Ask::new("HEAD /metrics").with("accept-encoding", accepted)).await?;
        page.has("content-encoding", if is_packed { "gzip" } else { "" })?;
    }
    let (page, mut text) =
        (examiner.page(&Ask::new("GET /metrics").with("accept-encoding", "gzip")).await?, String::new());
    flate2::read::GzDecoder::new(&page.body[..])
        .read_to_string(&mut text)
        .map_err(|error| format!("no gzip: {error}"))?;
    let metrics = Metrics::read(&text)?;
    let latencies =
        r#"grpc_server_handling_seconds_count{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    metrics.is(latencies, if api.has_latencies { 12 } else { 0 })?;
    metrics.is(r#"etcd_server_healthcheck{name="non_learner",type="readyz"}"#, 1)?;
    examiner.ledger.check(&metrics)
}
