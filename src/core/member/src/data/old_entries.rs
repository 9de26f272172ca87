//! Decodes the request in a log entry, also if it has the old form of etcd's v2 requests, or bytes that only etcd accepts
//! ([`lenient`]).
//!
//! Requests of the v2 API have this form. Members of etcd up to 3.5 also publish their name and client URLs, and the
//! cluster's version, as such requests; these are translated. An entry has this form if it cannot be decoded as an
//! `InternalRaftRequest`. A v2 request never decodes as that type: its field 5 is always present and is a number,
//! whereas field 5 of an `InternalRaftRequest` is a message.
//!
//! Source: etcd `server/etcdserver/api/v2store`; `v2ToV3Request` in etcd 3.6.

use bytes::Bytes;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost::{DecodeError, Message as _};
use quorate_proto::etcdserverpb::{InternalRaftRequest, Request, RequestHeader};
use quorate_proto::lenient;
use quorate_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use serde::Deserialize;

const CLUSTER_VERSION_PATH: &str = "/0/version";

/// The methods of requests that enter the log.
const METHODS: [&str; 5] = ["PUT", "POST", "DELETE", "QGET", "SYNC"];

/// The request in a normal entry.
#[derive(Debug, PartialEq)]
pub enum LoggedRequest {
    /// A request of the v3 API, or one about members.
    V3(Box<InternalRaftRequest>),
    /// A request about v2 keys.
    V2(Box<Request>),
}

impl LoggedRequest {
    /// The id that the proposer has given the request.
    pub(crate) fn id(&self) -> u64 {
        match self {
            Self::V3(request) => request.header.as_ref().map_or(request.id, |header| header.id),
            Self::V2(request) => request.id,
        }
    }

    /// Decodes the data of an entry.
    ///
    /// # Errors
    /// The data have neither form.
    pub fn decode(data: Bytes) -> Result<Self, DecodeError> {
        // etcd 2.2 and 2.3 can put the old form into field 2, which no later release has.
        if data.first() == Some(&0x12)
            && let Some(request) = Enclosing::decode(data.clone()).ok().and_then(|enclosing| read(enclosing.request))
        {
            return Ok(request);
        }
        let error = match InternalRaftRequest::decode(data.clone()) {
            Ok(request) => return Ok(Self::V3(Box::new(request))),
            Err(error) => error,
        };
        read(data.clone()).or_else(|| Some(Self::V3(Box::new(lenient::request(data)?)))).ok_or(error)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct Enclosing {
    #[prost(bytes = "bytes", tag = "2")]
    request: Bytes,
}

/// The texts of a request as bytes. Go's strings can have any bytes, and etcd writes them as they are.
#[derive(Clone, PartialEq, prost::Message)]
struct RawTexts {
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    prev_value: Bytes,
}

#[derive(Deserialize)]
struct OldAttributes {
    #[serde(default)]
    name: String,
    #[serde(default, rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
}

/// Reads an entry in the old form. Returns `None` if `data` is not a v2 request.
fn read(data: Bytes) -> Option<LoggedRequest> {
    let request = Request::decode(data.clone()).ok().or_else(|| decode_any_text(data))?;
    if !METHODS.contains(&request.method.as_str()) {
        return None;
    }
    let about_members = translate(&request);
    Some(
        about_members
            .map_or_else(|| LoggedRequest::V2(Box::new(request)), |request| LoggedRequest::V3(Box::new(request))),
    )
}

/// Decodes a request whose texts are not valid UTF-8. Invalid bytes become U+FFFD, as etcd shows them to clients.
fn decode_any_text(data: Bytes) -> Option<Request> {
    let RawTexts { path, value, prev_value } = RawTexts::decode(data.clone()).ok()?;
    let (mut data, mut others) = (data, Vec::new());
    while !data.is_empty() {
        let field = data.clone();
        let (tag, wire_type) = decode_key(&mut data).ok()?;
        skip_field(wire_type, tag, &mut data, DecodeContext::default()).ok()?;
        if !matches!(tag, 3 | 4 | 6) {
            others.extend_from_slice(&field[..field.len() - data.len()]);
        }
    }
    let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
    let request = Request::decode(&others[..]).ok()?;
    Some(Request { path: text(path), val: text(value), prev_value: text(prev_value), ..request })
}

/// Translates a request about members into an `InternalRaftRequest`. `None` if it is about something else.
fn translate(request: &Request) -> Option<InternalRaftRequest> {
    let Request { id, method, path, val, prev_exist, prev_index, prev_value, .. } = request;
    let header = Some(RequestHeader { id: *id, ..RequestHeader::default() });
    let request = InternalRaftRequest { header, ..InternalRaftRequest::default() };
    if method != "PUT" || prev_exist.is_some() || *prev_index > 0 || !prev_value.is_empty() {
        return None;
    }
    if path == CLUSTER_VERSION_PATH {
        return Some(InternalRaftRequest {
            cluster_version_set: Some(ClusterVersionSetRequest { ver: val.clone() }),
            ..request
        });
    }
    let member_id = path.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
    let member_id = u64::from_str_radix(member_id, 16).ok()?;
    let OldAttributes { name, client_urls } = serde_json::from_str(val).ok()?;
    let member_attributes = Some(Attributes { name, client_urls: client_urls.unwrap_or_default() });
    let cluster_member_attr_set = Some(ClusterMemberAttrSetRequest { member_id, member_attributes });
    Some(InternalRaftRequest { cluster_member_attr_set, ..request })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a request as etcd 3.5 does, which writes all fields, also empty ones.
    fn old(method: &str, path: &str, value: &str) -> Bytes {
        let mut data = vec![0x08, 0x07];
        for (tag, text) in [(0x12, method), (0x1a, path), (0x22, value)] {
            data.extend([tag, text.len() as u8]);
            data.extend(text.as_bytes());
        }
        data.extend([0x28, 0, 0x32, 0, 0x38, 0, 0x48, 0, 0x50, 0, 0x58, 0, 0x60, 0, 0x68, 0, 0x70, 0, 0x78, 0]);
        data.extend([0x80, 1, 0]);
        data.into()
    }

    /// Checks that the type of a field shows that the data is no request of the v3 API.
    fn assert_no_v3_request(data: &Bytes) {
        let error = InternalRaftRequest::decode(data.clone()).unwrap_err().to_string();
        assert!(error.contains("invalid wire type"), "{error}");
    }

    #[test]
    fn member_attributes_and_cluster_version_of_etcd_3_5_are_translated() {
        let json = r#"{"name":"m1","clientURLs":["http://m1:2379"]}"#;
        let attributes = old("PUT", "/0/members/8e9e05c52164694d/attributes", json);
        assert_no_v3_request(&attributes);
        let request = about_members(attributes);
        assert_eq!(request.header.expect("a header").id, 7);
        let set = request.cluster_member_attr_set.expect("attributes");
        assert_eq!(set.member_id, 0x8e9e_05c5_2164_694d);
        let expected = Attributes { name: "m1".to_owned(), client_urls: vec!["http://m1:2379".to_owned()] };
        assert_eq!(set.member_attributes, Some(expected));

        let version = old("PUT", "/0/version", "3.5.0");
        assert_no_v3_request(&version);
        let request = about_members(version);
        assert_eq!(request.cluster_version_set, Some(ClusterVersionSetRequest { ver: "3.5.0".to_owned() }));
    }

    fn about_members(data: Bytes) -> InternalRaftRequest {
        match read(data) {
            Some(LoggedRequest::V3(request)) => *request,
            other => panic!("not about members: {other:?}"),
        }
    }

    #[test]
    fn requests_about_v2_keys_are_read_and_written_as_etcd_writes_them() {
        for data in [old("PUT", "/1/key", "value"), old("DELETE", "/0/version", ""), old("SYNC", "", "")] {
            assert_no_v3_request(&data);
            let Some(LoggedRequest::V2(request)) = read(data.clone()) else { panic!("not about keys") };
            assert_eq!((request.id, request.prev_exist, request.refresh), (7, None, None));
            assert_eq!(request.encode_to_vec(), data);
        }
        assert_eq!(read(old("GET", "/1/key", "")), None);
        assert_eq!(read(Bytes::from_static(b"\x1a\x01/")), None);
    }

    #[test]
    fn the_old_form_is_also_read_inside_the_new_one() {
        let data = old("PUT", "/1/key", "value");
        let enclosed = Enclosing { request: data.clone() }.encode_to_vec();
        assert_eq!(LoggedRequest::decode(enclosed.into()), LoggedRequest::decode(data));
    }

    #[test]
    fn texts_that_are_no_utf_8_become_what_etcd_shows() {
        let mut data = old("PUT", "/1/key", "v?").to_vec();
        let place = data.iter().position(|byte| *byte == b'?').unwrap();
        data[place] = 0xff;
        let Some(LoggedRequest::V2(request)) = read(data.into()) else { panic!("not about keys") };
        assert_eq!((request.path.as_str(), request.val.as_str()), ("/1/key", "v\u{fffd}"));
    }
}
