//! Keeps the table of routes in docs/security.md true: calls each route without a login, as a user without rights, and
//! as root. The table must have every gRPC method, and every route that the peer port serves.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use http::Request;
use http_body::Body;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage};
use quorate_api::{ApiOptions, PeerPort};
use quorate_http_server::{CpuSamples, Method, Profiler};
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3electionpb::LeaderKey;
use serde_json::{Value, json};
use tonic::Status;
use tower_service::Service as _;

use super::auth::{User, cheap, enable};
use super::served::{ServedMember, with_member};

const PAGE: &str = include_str!("../../../../docs/security.md");

/// A route of the table. `allowed` is for a client without a login, a user without rights, and root.
struct Route {
    port: &'static str,
    name: &'static str,
    allowed: Vec<bool>,
}

fn table() -> Vec<Route> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("Permissions by route")).unwrap();
    let rows = section.lines().filter(|line| line.starts_with("| ")).skip(1);
    let mut routes = Vec::new();
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let allowed: Vec<bool> = cells[3..6].iter().map(|cell| *cell == "yes").collect();
        let names = cells[2].split('`').skip(1).step_by(2);
        routes.extend(names.map(|name| Route { port: cells[1], name, allowed: allowed.clone() }));
    }
    routes
}

/// The name of a method in the table.
fn name_of(method: Method) -> String {
    format!("{}.{}", method.service().rsplit('.').next().unwrap(), method.name())
}

/// A request that suits every method, because unknown fields are ignored. It uses the key `x`, the queue `xxx` and the
/// lease 1, to which the user `alice` has no right.
fn request(variant: &str, method: Method) -> Value {
    let mut request = json!({
        "key": "eA==", "name": "eHh4", "ID": 1, "lease": 1, "TTL": 600, "keys": variant == "(keys)",
        "compare": [{"key": "eA=="}], "create_request": {"key": "eA=="}, "leader": {"key": "eA==", "lease": 1},
        "peerURLs": ["http://127.0.0.1:1"], "isLearner": true, "list_services": "",
    });
    if method == Method::Alarm && variant != "(list)" {
        request["action"] = "DEACTIVATE".into();
    }
    request
}

/// True if the first part of a response refuses the caller.
async fn is_refusal(response: http::Response<impl Body<Data = Bytes, Error = h2::Error>>) -> bool {
    let (parts, body) = response.into_parts();
    let error = |headers| Status::from_header_map(headers).map(|status| status.message().to_owned());
    let text = match Box::pin(body).frame().await.map(|frame| frame.unwrap().into_data()) {
        Some(Ok(data)) => String::from_utf8_lossy(&data).into_owned(),
        Some(Err(trailers)) => error(trailers.trailers_ref().unwrap()).unwrap(),
        None => error(&parts.headers).unwrap_or_default(),
    };
    assert!(!text.contains("404 page not found") && parts.status != 405, "there is no such route");
    // Observe refuses by ending without a message.
    let is_silent = parts.status == 200 && text.is_empty() && !parts.headers.contains_key("x-etcd-cluster-id");
    // The peer port refuses a promotion with the status 500.
    let is_refused = [401, 403].contains(&parts.status.as_u16()) || text.contains("Internal Server Error");
    is_silent || is_refused || text.contains("user name is empty") || text.contains("permission denied")
}

fn post(path: &str, token: Option<&str>, kind: &str, body: Vec<u8>) -> Request<Full<Bytes>> {
    let request = Request::post(path).header("content-type", kind);
    let request = token.into_iter().fold(request, |request, token| request.header("authorization", token));
    request.body(Full::new(body.into())).unwrap()
}

/// The paths of the gateway, each with the name of its method.
async fn gateway_paths(served: &ServedMember) -> Vec<(String, String)> {
    let Ok(page) = served.service.clone().call(Request::get("/openapi.json").body(Full::default()).unwrap()).await;
    let page = page.into_body().collect().await.unwrap();
    let page: Value = serde_json::from_slice(&page.to_bytes()).unwrap();
    let paths = page["paths"].as_object().unwrap().iter();
    let name = |id: &str| id.trim_end_matches("_2").replace('_', ".");
    paths.map(|(path, item)| (path.clone(), name(item["post"]["operationId"].as_str().unwrap()))).collect()
}

/// One request for each way to call `route`: gRPC and the gateway's paths, or plain HTTP.
fn calls(route: &Route, gateway: &[(String, String)], token: Option<&str>) -> Vec<Request<Full<Bytes>>> {
    if let Some((verb, path)) = route.name.split_once(' ') {
        let path = path.replace("ID", "1").replace("NAME", "x").replace("KEY", "x");
        let body = match route.port {
            "peers" => LeaderKey { key: "x".into(), ..Default::default() }.encode_to_vec(),
            _ => br#"{"Level":"info"}"#.to_vec(),
        };
        let mut request = post(&path, token, "application/json", body);
        *request.method_mut() = verb.parse().unwrap();
        return vec![request];
    }
    let (name, variant) = route.name.split_at(route.name.find('(').unwrap_or(route.name.len()));
    let method = *Method::ALL.iter().find(|method| name_of(**method) == name).expect(name);
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap();
    let kind = pool.get_service_by_name(method.service()).unwrap().methods().find(|it| it.name() == method.name());
    let lenient = DeserializeOptions::new().deny_unknown_fields(false);
    let message = DynamicMessage::deserialize_with_options(kind.unwrap().input(), request(variant, method), &lenient);
    let message = message.expect(name).encode_to_vec();
    let mut framed = vec![0];
    framed.put_u32(message.len() as u32);
    framed.extend(message);
    let paths = gateway.iter().filter(|(_, known)| known == name);
    let json = request(variant, method).to_string().into_bytes();
    let over_json = paths.map(|(path, _)| post(path, token, "application/json", json.clone()));
    over_json.chain([post(method.path(), token, "application/grpc", framed)]).collect()
}

/// Undoes what root's calls may have changed, and logs the callers in.
async fn prepare(served: &ServedMember) -> [Option<String>; 3] {
    if !served.member.auth().is_enabled() {
        User(served.connection.clone()).auth().auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    }
    let root = served.user("root").await;
    if !served.member.view().lease_exists(quorate_types::LeaseId(1)) {
        root.lease().lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.unwrap();
        root.put("xxx/1", 1).await.unwrap();
    }
    let token = async |name: &str| Some(served.member.log_in(name.to_owned(), name.to_owned()).await.unwrap());
    [None, token("alice").await, token("root").await]
}

/// Every string in the sources of `crates` that begins like the path of a URL.
#[expect(clippy::disallowed_methods, reason = "reads the project's sources")]
fn paths_in_sources(crates: &[&str]) -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut left: Vec<PathBuf> = crates.iter().map(|name| root.join(name).join("src")).collect();
    let mut paths = BTreeSet::new();
    while let Some(file) = left.pop() {
        if file.is_dir() {
            left.extend(std::fs::read_dir(file).unwrap().map(|entry| entry.unwrap().path()));
        } else if file.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(file).unwrap();
            let is_end = |letter: char| !letter.is_ascii_alphanumeric() && !"/-_.".contains(letter);
            paths.extend(source.split("\"/").skip(1).map(|rest| format!("/{}", rest.split(is_end).next().unwrap())));
        }
    }
    paths
}

/// The routes that the peer port serves, named as in the table. The port has no list of its routes, so each path that
/// occurs in its crates is tried with each verb.
async fn peer_routes(served: &ServedMember) -> BTreeSet<String> {
    let mut port = PeerPort::new(served.service.clone(), served.member.clone());
    let mut routes = BTreeSet::new();
    for path in paths_in_sources(&["server/api", "net/http_server", "core/member", "core/reconciler", "core/raft"]) {
        let path = if path.ends_with('/') { path + "ID" } else { path };
        for verb in ["GET", "POST", "PUT", "DELETE"] {
            let request = Request::builder().method(verb).uri(&path).body(Full::<Bytes>::default()).unwrap();
            let Ok(response) = served.within(&path, port.call(request)).await;
            let status = response.status();
            // A route may respond with 404 too, for example about an unknown lease.
            let is_unknown = status == 404 && {
                let text = response.into_body().collect().await.unwrap();
                text.to_bytes().starts_with(b"404 page not found")
            };
            if !is_unknown && !status.is_redirection() && status != 405 {
                // The table has one entry for `/raft` and all paths below it.
                routes.insert(if path.starts_with("/raft/") { "POST /raft".into() } else { format!("{verb} {path}") });
            }
        }
    }
    routes
}

#[test]
fn the_manual_lists_exactly_the_routes_of_the_peer_port() {
    with_member(cheap, 1, async |served| {
        let listed = table().into_iter().filter(|route| route.port == "peers").map(|route| route.name.to_owned());
        let (listed, found) = (listed.collect::<BTreeSet<_>>(), peer_routes(served).await);
        let (missing, extra): (Vec<_>, Vec<_>) =
            (found.difference(&listed).collect(), listed.difference(&found).collect());
        assert!(missing.is_empty(), "docs/security.md lacks these routes of the peer port: {missing:?}");
        assert!(extra.is_empty(), "docs/security.md lists routes that the peer port does not serve: {extra:?}");
    });
}

struct NoProfiles;

impl Profiler for NoProfiles {
    fn start_cpu(&self) -> Result<Box<dyn CpuSamples>, String> {
        Err("none".to_owned())
    }

    fn heap(&self) -> Result<Vec<u8>, String> {
        Err("none".to_owned())
    }

    fn function(&self, _: usize) -> Option<String> {
        None
    }
}

#[test]
fn every_route_responds_to_the_callers_that_the_manual_names() {
    let with_all_pages = |config: &mut MemberConfig, options: &mut ApiOptions| {
        cheap(config, options);
        config.unsafe_no_fsync = true;
        options.has_recent_calls = true;
        options.process.profiler = Some(Arc::new(NoProfiles));
        options.process.set_log_level = Some(Arc::new(|_| true));
    };
    with_member(with_all_pages, 1, async |served| {
        enable(served).await;
        let (routes, gateway) = (table(), gateway_paths(served).await);
        let listed: BTreeSet<&str> = routes.iter().map(|route| route.name).collect();
        for name in Method::ALL.iter().map(|method| name_of(*method)).chain(gateway.iter().map(|it| it.1.clone())) {
            assert!(listed.contains(name.as_str()), "docs/security.md lacks {name}");
        }
        let mut peers = PeerPort::new(served.service.clone(), served.member.clone());
        let mut wrong = Vec::new();
        for route in &routes {
            for way in 0..calls(route, &gateway, None).len() {
                for (caller, token) in prepare(served).await.iter().enumerate() {
                    let call = calls(route, &gateway, token.as_deref()).swap_remove(way);
                    let asked = format!("{} {} by caller {caller}", call.method(), call.uri());
                    let is_refused = async {
                        match route.port {
                            "peers" => is_refusal(peers.call(call).await.unwrap()).await,
                            _ => is_refusal(served.service.clone().call(call).await.unwrap()).await,
                        }
                    };
                    if served.within(&asked, is_refused).await == route.allowed[caller] {
                        wrong.push(asked);
                    }
                }
            }
        }
        assert!(wrong.is_empty(), "docs/security.md is wrong about {wrong:#?}");
    });
}
