//! Tests the v2 API on a real member. `interop/groups/api/v2` compares its responses with those of etcd.

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use quorate_api::{ApiBody, ApiOptions};
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::{self as pb, InternalRaftRequest};
use quorate_runtime::net::ClientCertificate;
use quorate_store::v2::LEVELS_MAX;
use tower_service::Service as _;

use super::auth::{cheap, enable};
use super::served::{ServedMember, plain, with_member};

impl ServedMember {
    /// Makes a request for a client with this certificate.
    async fn ask(&self, certificate: &ClientCertificate, method: Method, path: &str, body: &str) -> Response<ApiBody> {
        let kind = if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
        let request = Request::builder().method(method).uri(path).header("content-type", kind);
        let request = request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).unwrap();
        let Ok(response) = self.service.for_client(&self.address, certificate.clone()).call(request).await;
        response
    }

    /// Writes a key past the checks of the API.
    async fn write_unchecked(&self, path: &str) {
        let put = pb::Request { method: "PUT".to_owned(), path: path.to_owned(), ..Default::default() };
        self.member.v2_do(put).await.unwrap();
    }

    async fn v2(&self, method: Method, path: &str, body: &str) -> (u16, String) {
        text(self.ask(&ClientCertificate::default(), method, path, body).await).await
    }
}

async fn text(response: Response<ApiBody>) -> (u16, String) {
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap();
    (status, String::from_utf8(body.to_bytes().to_vec()).unwrap())
}

#[test]
fn a_key_is_written_and_read() {
    with_member(plain, 2, async |served| {
        let (status, written) = served.v2(Method::PUT, "/v2/keys/a%20b", "value=1+2").await;
        assert_eq!(status, 201, "{written}");
        assert!(
            written.starts_with(r#"{"action":"set","node":{"key":"/a b","value":"1 2","modifiedIndex":"#),
            "{written}"
        );
        let read = served.ask(&ClientCertificate::default(), Method::GET, "/v2/keys/a%20b", "").await;
        assert_eq!(read.headers()["x-quorate-read-age"], "0.000", "a single member always has the newest state");
        assert_eq!(read.headers()["x-etcd-cluster-id"], served.member.cluster_id().to_string());
        assert_eq!(text(read).await, (200, written.replace("set", "get")));
        let (status, read) = served.v2(Method::GET, "/v2/keys/a%20b?quorum=true", "").await;
        assert_eq!((status, read), (200, written.replace("set", "get")));
    });
}

#[test]
fn a_watcher_gets_the_next_change_and_ends_with_the_server() {
    with_member(plain, 2, async |served| {
        let watch = async |path: &str| served.ask(&ClientCertificate::default(), Method::GET, path, "").await;
        let one = watch("/v2/keys/a?wait=true").await;
        let mut all = watch("/v2/keys/?wait=true&recursive=true&stream=true").await.into_body();
        served.v2(Method::PUT, "/v2/keys/b", "value=1").await;
        served.v2(Method::PUT, "/v2/keys/a", "value=2").await;
        let (_, event) = served.within("the event", text(one)).await;
        assert!(event.starts_with(r#"{"action":"set","node":{"key":"/a","value":"2","#), "{event}");
        for key in ["/b", "/a"] {
            let line = served.within("a line", all.frame()).await.unwrap().unwrap();
            let line = String::from_utf8(line.into_data().unwrap().to_vec()).unwrap();
            assert!(line.contains(&format!("\"key\":\"{key}\"")) && line.ends_with("}\n"), "{line}");
        }
        assert!(served.v2(Method::GET, "/v2/stats/store", "").await.1.ends_with("\"watchers\":1}"));
        served.service.drain();
        assert!(served.within("the end", all.frame()).await.is_none());
        drop(all);
        let is_gone = async || served.v2(Method::GET, "/v2/stats/store", "").await.1.ends_with("\"watchers\":0}");
        served.until("the watcher is gone", is_gone).await;
    });
}

#[test]
fn users_log_in_by_password_or_certificate() {
    let change = |config: &mut MemberConfig, options: &mut ApiOptions| {
        config.bcrypt_cost = 4;
        options.has_certificate_users = true;
    };
    with_member(change, 2, async |served| {
        for (path, body) in [
            ("/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#),
            ("/v2/auth/users/alice", r#"{"user":"alice","password":"p","roles":["r"]}"#),
            ("/v2/auth/roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/a/*"],"write":["/a/*"]}}}"#),
            ("/v2/auth/enable", ""),
        ] {
            let (status, response) = served.v2(Method::PUT, path, body).await;
            assert!(status < 300 && !response.contains("$2a$"), "{path}: {status} {response}");
        }
        let of = |name: &str| {
            let certificate = ClientCertificate::awaited();
            certificate.set(Some(name.to_owned()));
            certificate
        };
        for (name, path, expected) in [
            ("alice", "/v2/keys/a/x", 201),
            ("alice", "/v2/keys/b", 401),
            ("root", "/v2/keys/b", 201),
            // Unknown users are guests, who may use all keys until an operator changes that.
            ("nobody", "/v2/keys/c", 201),
        ] {
            let response = served.ask(&of(name), Method::PUT, path, "value=1").await;
            assert_eq!(response.status(), expected, "{name} {path}");
        }
        for (name, expected) in [("alice", 401), ("nobody", 401), ("root", 200)] {
            let response = served.ask(&of(name), Method::GET, "/v2/auth/users", "").await;
            assert_eq!(response.status(), expected, "{name}");
        }
    });
}

#[test]
fn the_deepest_tree_is_listed() {
    with_member(plain, 2, async |served| {
        let deep = "/v2/keys".to_owned() + &"/x".repeat(LEVELS_MAX - 1);
        assert_eq!(served.v2(Method::PUT, &deep, "value=1").await.0, 201);
        assert_eq!(served.v2(Method::PUT, &format!("{deep}/x"), "value=1").await.0, 400);
        let (status, tree) = served.v2(Method::GET, "/v2/keys?recursive=true", "").await;
        assert_eq!((status, tree.matches("\"nodes\"").count()), (200, LEVELS_MAX - 1));
        assert_eq!(served.v2(Method::DELETE, "/v2/keys/x?recursive=true", "").await.0, 200);
    });
}

#[test]
fn the_api_can_be_switched_off() {
    with_member(
        |_, options| options.has_v2 = false,
        1,
        async |served| {
            for path in ["/v2/keys/a", "/v2/members", "/v2/machines"] {
                assert_eq!(served.v2(Method::GET, path, "").await, (404, "404 page not found\n".to_owned()), "{path}");
            }
            assert_eq!(served.v2(Method::GET, "/health", "").await.0, 200);
        },
    );
}

#[test]
fn a_key_whose_new_directories_are_out_of_proportion_is_refused() {
    with_member(plain, 1, async |served| {
        let path = |levels| "/v2/keys".to_owned() + &format!("/{}", "x".repeat(60)).repeat(levels);
        let before = served.member.view().db_size_bytes();
        for method in [Method::PUT, Method::POST] {
            let (status, response) = served.v2(method, &path(498), "value=1").await;
            assert!(status == 400 && response.contains("directories"), "{status}");
        }
        assert_eq!(served.member.view().db_size_bytes(), before);
        // Directories that exist do not count.
        assert_eq!(served.v2(Method::PUT, &path(80), "dir=true").await.0, 201);
        assert_eq!(served.v2(Method::PUT, &path(110), "value=1").await.0, 201);
    });
}

#[test]
fn a_stream_of_a_client_without_a_login_ends_when_clients_must_log_in() {
    with_member(cheap, 1, async |served| {
        served.write_unchecked("/1/a").await;
        let stream = "/v2/keys/a?wait=true&stream=true";
        let mut lines = served.ask(&ClientCertificate::default(), Method::GET, stream, "").await.into_body();
        enable(served).await;
        served.write_unchecked("/1/a").await;
        assert!(served.within("the end", lines.frame()).await.is_none());
    });
}

#[test]
fn a_stream_ends_when_its_v2_user_is_deleted() {
    let change = |config: &mut MemberConfig, options: &mut ApiOptions| {
        config.bcrypt_cost = 4;
        options.has_certificate_users = true;
    };
    with_member(change, 1, async |served| {
        for (path, body) in [
            ("/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#),
            ("/v2/auth/users/alice", r#"{"user":"alice","password":"p","roles":["root"]}"#),
            ("/v2/auth/roles/guest", r#"{"role":"guest"}"#),
            ("/v2/auth/enable", ""),
        ] {
            assert!(served.v2(Method::PUT, path, body).await.0 < 300, "{path}");
        }
        let alice = ClientCertificate::awaited();
        alice.set(Some("alice".to_owned()));
        let mut lines = served.ask(&alice, Method::GET, "/v2/keys/a?wait=true&stream=true", "").await.into_body();
        served.write_unchecked("/1/a").await;
        assert!(served.within("a line", lines.frame()).await.is_some());
        assert_eq!(served.ask(&alice, Method::DELETE, "/v2/auth/users/alice", "").await.status(), 200);
        served.write_unchecked("/1/a").await;
        assert!(served.within("the end", lines.frame()).await.is_none());
    });
}

#[test]
fn keys_from_before_authentication_need_a_login_too() {
    for allows_anonymous in [false, true] {
        let change = move |config: &mut MemberConfig, options: &mut ApiOptions| {
            cheap(config, options);
            options.v2_allows_anonymous = allows_anonymous;
        };
        with_member(change, 1, async |served| {
            let root = enable(served).await;
            root.auth().auth_disable(pb::AuthDisableRequest {}).await.unwrap();
            served.write_unchecked("/1/a").await;
            // The desired state, and a member that runs etcd, make this entry and no other.
            let switch_on = InternalRaftRequest { auth_enable: Some(pb::AuthEnableRequest {}), ..Default::default() };
            served.member.propose(Box::new(switch_on)).await.unwrap();
            let (status, text) = served.v2(Method::GET, "/v2/keys/a", "").await;
            assert_eq!(status, if allows_anonymous { 200 } else { 401 });
            assert_eq!(text.contains("--v2-allow-anonymous"), !allows_anonymous, "{text}");
        });
    }
}

#[test]
fn v2_authentication_admits_its_users_and_no_guest_while_v3_authentication_is_on() {
    let change = |config: &mut MemberConfig, options: &mut ApiOptions| {
        cheap(config, options);
        options.has_certificate_users = true;
    };
    with_member(change, 1, async |served| {
        for (path, body) in [
            ("/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#),
            ("/v2/auth/users/vera", r#"{"user":"vera","password":"p","roles":["guest"]}"#),
            ("/v2/auth/enable", ""),
            ("/v2/keys/a", "value=1"),
        ] {
            assert!(served.v2(Method::PUT, path, body).await.0 < 300, "{path}");
        }
        let stream = "/v2/keys/a?wait=true&stream=true";
        let mut of_guest = served.ask(&ClientCertificate::default(), Method::GET, stream, "").await.into_body();
        enable(served).await;
        for path in ["/v2/keys/a", "/v2/stats/self", "/v2/auth/enable"] {
            assert_eq!(served.v2(Method::GET, path, "").await.0, 401, "{path}");
            for (name, expected) in [("vera", 200), ("nobody", 401)] {
                let certificate = ClientCertificate::awaited();
                certificate.set(Some(name.to_owned()));
                assert_eq!(served.ask(&certificate, Method::GET, path, "").await.status(), expected, "{name} {path}");
            }
        }
        served.write_unchecked("/1/a").await;
        assert!(served.within("the end", of_guest.frame()).await.is_none());
    });
}

#[test]
fn a_form_has_at_most_ten_mebibytes() {
    with_member(plain, 1, async |served| {
        let (status, response) = served.v2(Method::POST, "/v2/keys/a", &"b".repeat((10 << 20) + 1)).await;
        assert!(status == 400 && response.contains("http: POST too large"), "{status} {response}");
    });
}
