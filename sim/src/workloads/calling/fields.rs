//! Marks the fields that requests have set, so that a soak can demand every field of the protobuf descriptors.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, Value};
use quorate_runtime::mark;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the crate has made it itself"));

/// The full names of all fields of etcd's requests, at any depth.
pub(crate) static ALL: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let methods = POOL
        .services()
        .filter(|service| !service.package_name().starts_with("grpc"))
        .flat_map(|service| Vec::from_iter(service.methods()));
    let (mut open, mut names) = (Vec::from_iter(methods.map(|method| method.input())), BTreeSet::new());
    while let Some(message) = open.pop() {
        let new = message.fields().filter(|field| names.insert(field.full_name().to_owned()));
        open.extend(new.filter_map(|field| field.kind().as_message().cloned()));
    }
    names
});

/// The type of the requests to the gRPC method at `path`.
pub(in crate::workloads) fn request_of(path: &str) -> Option<MessageDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    POOL.get_service_by_name(service)?.methods().find(|method| method.name() == name).map(|method| method.input())
}

/// Marks the fields of a message that is sent on a stream. `name` is its type in the package `etcdserverpb`.
pub(in crate::workloads) fn note_streamed(name: &str, message: &impl prost::Message) {
    note(POOL.get_message_by_name(&format!("etcdserverpb.{name}")), &message.encode_to_vec()[..]);
}

/// Marks each field of an encoded message that does not have its default value.
pub(crate) fn note(kind: Option<MessageDescriptor>, encoded: impl bytes::Buf) {
    fn walk(value: &Value) {
        value.as_list().into_iter().flatten().for_each(walk);
        for (field, value) in value.as_message().into_iter().flat_map(DynamicMessage::fields) {
            ALL.get(field.full_name()).into_iter().for_each(|name| mark::fired(name));
            walk(value);
        }
    }
    kind.and_then(|kind| DynamicMessage::decode(kind, encoded).ok()).map(Value::Message).iter().for_each(walk);
}
