//! Plain HTTP on a client's connection: pages, and calls of the KV service through the JSON gateway.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use quorate_http_server::Method;
use quorate_sim_oracle::history::{KvRequest, KvResponse};
use serde_json::Value;
use tonic::{Code, Status};
use tower_service::Service as _;

use crate::workloads::calling::connection::Connection;
use crate::workloads::calling::json;

/// Gets the page at `target`, or posts `body` to it.
pub async fn page(
    connection: &Connection,
    target: &str,
    body: Option<Vec<u8>>,
) -> Result<http::Response<Bytes>, Status> {
    let uri = format!("{}{target}", connection.origin().to_string().trim_end_matches('/'));
    let mut request = if body.is_some() { http::Request::post(uri) } else { http::Request::get(uri) };
    if let Some(token) = connection.token.get() {
        request = request.header("authorization", &*token);
    }
    let body = tonic::body::Body::new(Full::new(Bytes::from(body.unwrap_or_default())));
    let request = request.version(http::Version::HTTP_2).body(body).expect("the parts are right");
    let (head, body) = connection.signed().call(request).await?.into_parts();
    Ok(http::Response::from_parts(head, body.collect().await?.to_bytes()))
}

/// Calls the KV service in JSON. A response that etcd's gateway would not write is an internal error.
pub async fn kv(connection: &Connection, request: KvRequest) -> Result<KvResponse, Status> {
    let (method, message) = match &request {
        KvRequest::Range(range) => (Method::Range, range.encode_to_vec()),
        KvRequest::Put(put) => (Method::Put, put.encode_to_vec()),
        KvRequest::Delete(delete) => (Method::DeleteRange, delete.encode_to_vec()),
        KvRequest::Txn(txn) => (Method::Txn, txn.encode_to_vec()),
        KvRequest::Compact(compact) => (Method::Compact, compact.encode_to_vec()),
    };
    let body = json::request(method, message.into()).map_err(Status::internal)?;
    let page = page(connection, &json::path(method).expect("the gateway has it"), Some(body)).await?;
    let unusable = || Status::internal(format!("the gateway responds with {page:?}"));
    let told: Value = serde_json::from_slice(page.body()).map_err(|_| unusable())?;
    if !page.status().is_success() {
        let (code, message) = told["code"].as_i64().zip(told["message"].as_str()).ok_or_else(unusable)?;
        return Err(Status::new(Code::from_i32(code as i32), message));
    }
    let response = json::response(method, &told).map_err(Status::internal)?;
    match request {
        KvRequest::Range(_) => Message::decode(response).map(KvResponse::Range),
        KvRequest::Put(_) => Message::decode(response).map(KvResponse::Put),
        KvRequest::Delete(_) => Message::decode(response).map(KvResponse::Delete),
        KvRequest::Txn(_) => Message::decode(response).map(KvResponse::Txn),
        KvRequest::Compact(_) => Message::decode(response).map(KvResponse::Compact),
    }
    .map_err(|_| unusable())
}
