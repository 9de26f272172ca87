//! Converts messages to the JSON of etcd's gateway and back, and knows the gateway's paths.

use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use quorate_http_server::Method;
use serde_json::Value;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build has made them"));

/// Each method that the gateway has, with its path below `/v3/`. Source: etcd's `google.api.http` annotations.
const PATHS: &str = "Range kv/range, Put kv/put, DeleteRange kv/deleterange, Txn kv/txn, Compact kv/compaction, \
    Watch watch, LeaseGrant lease/grant, LeaseRevoke lease/revoke, LeaseKeepAlive lease/keepalive, \
    LeaseTimeToLive lease/timetolive, LeaseLeases lease/leases, MemberAdd cluster/member/add, \
    MemberRemove cluster/member/remove, MemberUpdate cluster/member/update, MemberList cluster/member/list, \
    MemberPromote cluster/member/promote, Alarm maintenance/alarm, Status maintenance/status, \
    Defragment maintenance/defragment, Hash maintenance/hash, HashKV maintenance/hashkv, Snapshot maintenance/snapshot, \
    MoveLeader maintenance/transfer-leadership, Downgrade maintenance/downgrade, AuthEnable auth/enable, \
    AuthDisable auth/disable, AuthStatus auth/status, Authenticate auth/authenticate, UserAdd auth/user/add, \
    UserGet auth/user/get, UserList auth/user/list, UserDelete auth/user/delete, UserChangePassword auth/user/changepw, \
    UserGrantRole auth/user/grant, UserRevokeRole auth/user/revoke, RoleAdd auth/role/add, RoleGet auth/role/get, \
    RoleList auth/role/list, RoleDelete auth/role/delete, RoleGrantPermission auth/role/grant, \
    RoleRevokePermission auth/role/revoke, Lock lock/lock, Unlock lock/unlock, Campaign election/campaign, \
    Proclaim election/proclaim, Leader election/leader, Observe election/observe, Resign election/resign";

/// The story shows requests of up to this size.
const SHOWN_BYTES_MAX: usize = 500;

/// The path of `method` in the gateway, if it has one.
pub fn path(method: Method) -> Option<String> {
    let mut paths = PATHS.split(", ").filter_map(|line| line.split_once(' '));
    let is_etcds = !method.service().starts_with("grpc.");
    paths.find(|(name, _)| is_etcds && *name == method.name()).map(|(_, path)| format!("/v3/{path}"))
}

pub fn described(method: Method) -> MethodDescriptor {
    // Both versions of reflection have the same messages.
    let service = POOL.get_service_by_name(&method.service().replace("v1alpha", "v1"));
    let described = service.and_then(|service| service.methods().find(|known| known.name() == method.name()));
    described.expect("every method is described")
}

/// Encodes a request of `method` that a test has written in JSON.
pub fn message(method: Method, request: &Value) -> Bytes {
    let message = DynamicMessage::deserialize(described(method).input(), request);
    message.unwrap_or_else(|error| panic!("{request} is no request of {method:?}: {error}")).encode_to_vec().into()
}

fn to_json(kind: MessageDescriptor, message: Bytes, has_proto_names: bool) -> Result<Value, String> {
    let message = DynamicMessage::decode(kind, message).map_err(|error| error.to_string())?;
    let options = SerializeOptions::new().use_proto_field_name(has_proto_names);
    message.serialize_with_options(serde_json::value::Serializer, &options).map_err(|error| error.to_string())
}

/// A request in JSON. The gateway must take both spellings of names, so the request's length chooses one.
pub fn request(method: Method, request: Bytes) -> Result<Vec<u8>, String> {
    let has_proto_names = request.len().is_multiple_of(2);
    Ok(to_json(described(method).input(), request, has_proto_names)?.to_string().into())
}

/// Encodes a response of the gateway. Fails unless etcd would write it the same way.
pub fn response(method: Method, response: &Value) -> Result<Bytes, String> {
    let kind = described(method).output();
    let message =
        DynamicMessage::deserialize(kind.clone(), response).map_err(|error| format!("{error} in {response}"))?;
    let message = Bytes::from(message.encode_to_vec());
    let wanted = to_json(kind, message.clone(), true)?;
    if *response == wanted { Ok(message) } else { Err(format!("the JSON is {response}, and etcd's would be {wanted}")) }
}

pub fn request_for_story(method: Method, request: &Bytes) -> String {
    let shown =
        (request.len() <= SHOWN_BYTES_MAX).then(|| DynamicMessage::decode(described(method).input(), &request[..]));
    shown.and_then(Result::ok).map_or_else(|| format!("of {} bytes", request.len()), |request| format!("{{{request}}}"))
}

pub fn response_for_report(method: Method, response: Bytes) -> String {
    let response = DynamicMessage::decode(described(method).output(), response);
    response.map_or_else(|error| error.to_string(), |response| response.to_string())
}
