//! Tests transactions with many levels, over real connections and so on the stacks of reactors.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use quorate_api::ApiOptions;
use quorate_http_server::grpc::frame::{self, PREFIX_BYTES};
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, TxnResponse};
use quorate_types::Error;
use tonic::Status;
use tower_service::Service as _;

use super::served::{ServedMember, plain, with_member};

impl ServedMember {
    async fn post(&self, path: &str, content_type: &str, body: Bytes) -> Result<Bytes, Status> {
        let request = http::Request::post(format!("http://member{path}")).header("content-type", content_type);
        let request = request.body(tonic::body::Body::new(Full::new(body))).unwrap();
        let response = self.connection.clone().call(request).await?;
        match Status::from_header_map(response.headers()) {
            Some(status) => Err(status),
            None => Ok(response.into_body().collect().await?.to_bytes()),
        }
    }

    /// Puts a key in the innermost of `levels` transactions. Returns the levels of the response.
    async fn put_nested(&self, levels: usize) -> Result<usize, Status> {
        let txn = |request| TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() };
        let put = txn(Request::RequestPut(PutRequest { key: "k".into(), ..Default::default() }));
        let request = frame::encode(&(1..levels).fold(put, |inner, _| txn(Request::RequestTxn(inner))))?;
        let response = self.post("/etcdserverpb.KV/Txn", "application/grpc", request).await?;
        let response: TxnResponse = frame::decode(response.slice(PREFIX_BYTES..))?;
        let levels = std::iter::successors(Some(&response), |txn| match &txn.responses[0].response {
            Some(Response::ResponseTxn(inner)) => Some(inner),
            _ => None,
        });
        Ok(levels.count())
    }

    /// Sends a put inside `levels` transactions to the JSON gateway. Returns the text of the response.
    async fn put_nested_json(&self, levels: usize) -> String {
        let put = r#"{"success":[{"request_put":{"key":"aw=="}}]}"#;
        let text = r#"{"success":[{"request_txn":"#.repeat(levels - 1) + put + &"}]}".repeat(levels - 1);
        String::from_utf8(self.post("/v3/kv/txn", "application/json", text.into()).await.unwrap().into()).unwrap()
    }

    async fn expect_levels_up_to(&self, levels: usize) {
        assert_eq!(self.put_nested(levels).await.unwrap(), levels);
        let response = self.put_nested_json(levels).await;
        assert_eq!(response.matches(r#""succeeded":true"#).count(), levels, "{response}");
        assert!(response.ends_with(&format!(r#"{{"revision":"3"}}}}{}"#, "}]}".repeat(levels))), "{response}");
        assert_eq!(self.put_nested(levels + 1).await.unwrap_err().message(), Error::TooManyOps.message());
        for levels in [levels + 1, 100_000] {
            assert!(self.put_nested_json(levels).await.contains(Error::TooManyOps.message()));
        }
    }
}

#[test]
fn a_transaction_has_as_many_levels_as_it_may_have_operations() {
    with_member(plain, 2, async |served| served.expect_levels_up_to(128).await);
}

#[test]
fn a_transaction_has_at_most_256_levels() {
    let many = |config: &mut MemberConfig, _: &mut ApiOptions| config.max_txn_ops = 1_000_000;
    with_member(many, 2, async |served| served.expect_levels_up_to(256).await);
}

#[test]
fn a_member_that_has_never_dialed_does_not_limit_the_levels() {
    with_member(plain, 2, async |served| {
        let (learner, _) = served.member.add_member(vec!["http://127.0.0.1:1".into()], true).await.unwrap();
        let transport = served.member.transport();
        served.until("the transport knows it", async || transport.status().contains_key(&learner.id)).await;
        assert_eq!(served.put_nested(128).await.unwrap(), 128);
    });
}
