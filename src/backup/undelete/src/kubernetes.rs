//! What must be known of the objects of Kubernetes, so that it keeps them when they are written back.
//!
//! - It marks an object with a `deletionTimestamp` before it deletes it, and deletes a marked value again.
//! - Its garbage collector remembers which owners were deleted. If it sees an object before that object's owner, it looks at
//!   the owner, and deletes it if the owner's owner is among those. So each generation must be seen before the next one.
//! - An *opaque* value, such as one that is encrypted at rest, shows neither the mark nor the owners.

use std::collections::BTreeMap;

use cbor4ii::core::Value;
use cbor4ii::core::dec::Decode as _;
use cbor4ii::core::utils::SliceReader;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use serde::Deserialize;

/// The first bytes of an object in protobuf.
const PROTOBUF: &[u8] = b"k8s\0";
/// The first bytes of an object in CBOR: the tag "self-described CBOR".
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// True if `value` begins as the API server's values do, but cannot be read. Usually it is encrypted (`k8s:enc:`).
pub(crate) fn is_opaque(value: &[u8]) -> bool {
    [b"k8s:", PROTOBUF, CBOR].iter().any(|start| value.starts_with(start)) && metadata(value).is_none()
}

/// True if `value` is an object of Kubernetes.
pub(crate) fn is_object(value: &[u8]) -> bool {
    is_opaque(value) || metadata(value).is_some_and(|metadata| !metadata.uid.is_empty())
}

/// True if `value` is an object of Kubernetes with a `deletionTimestamp`.
pub(crate) fn is_terminating(value: &[u8]) -> bool {
    metadata(value).is_some_and(|metadata| metadata.deletion_timestamp.is_some() || metadata.deletion_time.is_some())
}

/// True if `value` is an object of Kubernetes that shows an owner.
pub(crate) fn has_owner(value: &[u8]) -> bool {
    metadata(value).is_some_and(|metadata| !metadata.owners.is_empty())
}

/// True for the key that a running kube-apiserver renews every ten seconds, and that expires 15 seconds after its end.
pub(crate) fn is_sign_of_api_server(key: &[u8], lease: i64) -> bool {
    lease != 0 && key.rsplit(|byte| *byte == b'/').nth(1) == Some(b"masterleases")
}

/// The resource of a key, such as `pods` or `example.com/widgets`. Without a `root`, that is the key's first segment.
pub(crate) fn resource<'a>(key: &'a [u8], root: Option<&[u8]>) -> Option<&'a [u8]> {
    let rest = match root {
        Some(root) => key.strip_prefix(root)?,
        None => key.splitn(3, |byte| *byte == b'/').nth(2)?,
    };
    let mut slashes = (0..rest.len()).filter(|at| rest[*at] == b'/');
    let first = slashes.next()?;
    // The name of a group has a dot. Services and their endpoints share a folder.
    let has_group = rest[..first].contains(&b'.') || &rest[..first] == b"services";
    Some(&rest[..if has_group { slashes.next()? } else { first }])
}

/// True if Kubernetes never deletes this object without a mark, and then deletes other objects with it.
pub(crate) fn is_container(key: &[u8]) -> bool {
    matches!(resource(key, None), Some(b"namespaces" | b"apiextensions.k8s.io/customresourcedefinitions"))
}

/// For each of `pairs` its generation, which is higher than those of its owners, and whether it is an owner.
///
/// Opaque values hide their owners, so the resources give the first order: custom resources, which operators make the
/// owners of all else; workloads; what those own; and the rest.
pub(crate) fn generations(pairs: &[&KeyValue], root: Option<&[u8]>) -> (Vec<usize>, Vec<bool>) {
    /// Leaves room for chains of owners between two classes of resources.
    const CLASS: usize = 1000;
    let mut by_age: Vec<_> = (0..pairs.len()).collect();
    by_age.sort_by_key(|at| pairs[*at].create_revision);
    let (mut generations, mut custom) = (vec![0; pairs.len()], BTreeMap::new());
    for at in by_age {
        generations[at] = match resource(&pairs[at].key, root).unwrap_or_default() {
            // A dependent names the uid of its owner, so it is nearly always the younger one.
            name if name.contains(&b'.') && is_opaque(&pairs[at].value) => {
                let next = custom.len();
                *custom.entry(name).or_insert(next)
            }
            name if name.contains(&b'.') || name == b"namespaces" => 0,
            b"deployments" | b"statefulsets" | b"daemonsets" | b"cronjobs" | b"services/specs" | b"serviceaccounts" => {
                CLASS
            }
            b"replicasets" | b"jobs" | b"controllers" => 2 * CLASS,
            _ => 3 * CLASS,
        };
    }
    let all: Vec<_> = pairs.iter().map(|pair| metadata(&pair.value).unwrap_or_default()).collect();
    let by_uid: BTreeMap<_, _> = all.iter().enumerate().map(|(at, metadata)| (&metadata.uid, at)).collect();
    let owners = |at: usize| all[at].owners.iter().filter_map(|owner| by_uid.get(&owner.uid).copied());
    let (mut is_seen, mut is_owner) = (vec![false; pairs.len()], vec![false; pairs.len()]);
    let mut left: Vec<_> = (0..pairs.len()).map(|at| (at, false)).collect();
    while let Some((at, are_owners_done)) = left.pop() {
        if are_owners_done {
            generations[at] = owners(at).map(|owner| generations[owner] + 1).fold(generations[at], usize::max);
        } else if !std::mem::replace(&mut is_seen[at], true) {
            left.push((at, true));
            for owner in owners(at) {
                is_owner[owner] = true;
                left.push((owner, false));
            }
        }
    }
    (generations, is_owner)
}

fn metadata(value: &[u8]) -> Option<Metadata> {
    if let Some(envelope) = value.strip_prefix(PROTOBUF) {
        Envelope::decode(envelope).ok()?.object?.metadata
    } else if let Some(object) = value.strip_prefix(CBOR) {
        Some(cbor_metadata(&Value::decode(&mut SliceReader::new(object)).ok()?).unwrap_or_default())
    } else {
        serde_json::from_slice::<Object>(value).ok()?.metadata
    }
}

/// Kubernetes writes names and texts as byte strings, which serde's derived code would refuse.
fn cbor_metadata(object: &Value) -> Option<Metadata> {
    fn text(value: &Value) -> Option<&str> {
        match value {
            Value::Text(text) => Some(text),
            Value::Bytes(bytes) => str::from_utf8(bytes).ok(),
            Value::Tag(_, tagged) => text(tagged),
            _ => None,
        }
    }
    fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
        let Value::Map(fields) = map else { return None };
        fields.iter().find(|(key, value)| text(key) == Some(name) && *value != Value::Null).map(|(_, value)| value)
    }
    let metadata = field(object, "metadata")?;
    let uid = |of: &Value| field(of, "uid").and_then(text).unwrap_or_default().to_owned();
    let owners = match field(metadata, "ownerReferences") {
        Some(Value::Array(owners)) => owners.iter().map(|owner| OwnerReference { uid: uid(owner) }).collect(),
        _ => Vec::new(),
    };
    let deletion_time = field(metadata, "deletionTimestamp").map(|time| text(time).unwrap_or_default().to_owned());
    Some(Metadata { uid: uid(metadata), deletion_timestamp: None, deletion_time, owners })
}

/// `runtime.Unknown`, in which built-in objects are stored.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "2")]
    object: Option<Object>,
}

#[derive(Message, Deserialize)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

/// `ObjectMeta`. The time is a message in protobuf, and a text in JSON.
#[derive(Message, Deserialize)]
#[serde(default)]
struct Metadata {
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(bytes = "vec", optional, tag = "9")]
    #[serde(skip)]
    deletion_timestamp: Option<Vec<u8>>,
    #[prost(string, optional, tag = "1000")]
    #[serde(rename = "deletionTimestamp")]
    deletion_time: Option<String>,
    #[prost(message, repeated, tag = "13")]
    #[serde(rename = "ownerReferences")]
    owners: Vec<OwnerReference>,
}

#[derive(Message, Deserialize)]
struct OwnerReference {
    #[prost(string, tag = "4")]
    uid: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_timestamp_is_found_in_json_and_protobuf() {
        assert!(is_terminating(br#"{"kind":"X","metadata":{"name":"a","deletionTimestamp":"2026-01-01T00:00:00Z"}}"#));
        assert!(is_terminating(b"k8s\0\x0a\0\x12\x09\x0a\x07\x0a\x01a\x4a\x02\x08\x01"));
        for other in
            [&br#"{"metadata":{"deletionTimestamp":null}}"#[..], b"k8s\0\x12\x05\x0a\x03\x0a\x01a", b"text", b""]
        {
            assert!(!is_terminating(other));
        }
    }

    #[test]
    fn cbor_shows_its_mark_and_its_owners_in_byte_strings_and_in_text_strings() {
        let in_bytes = b"\xd9\xd9\xf7\xa1\x48metadata\xa3\x43uid\x41a\x4fownerReferences\x81\xa1\x43uid\x41b\x51deletionTimestamp\x43now";
        assert!(is_terminating(in_bytes) && has_owner(in_bytes) && is_object(in_bytes) && !is_opaque(in_bytes));
        assert!(is_terminating(b"\xd9\xd9\xf7\xa1\x68metadata\xa1\x71deletionTimestamp\x63now"));
        assert!(!is_terminating(b"\xd9\xd9\xf7\xa1\x48metadata\xa1\x51deletionTimestamp\xf6"));
    }

    #[test]
    fn only_a_value_of_kubernetes_that_cannot_be_read_is_opaque() {
        for value in [&b"k8s:enc:aescbc:v1:a:x"[..], b"k8s:zip:x", b"k8s\0\x12\x02{}", b"\xd9\xd9\xf7\xa1"] {
            assert!(is_opaque(value), "{value:?}");
        }
        for value in [&b"k8s\0\x12\x05\x0a\x03\x0a\x01a"[..], b"\xd9\xd9\xf7\x01", b"{}", b"text"] {
            assert!(!is_opaque(value), "{value:?}");
        }
    }

    #[test]
    fn a_resource_has_two_segments_if_it_has_a_group() {
        for (key, name) in [
            ("/registry/pods/shop/a", Some("pods")),
            ("/kubernetes.io/services/specs/shop/a", Some("services/specs")),
            ("/registry/example.com/shop/a", Some("example.com/shop")),
            ("/registry/health", None),
        ] {
            assert_eq!(resource(key.as_bytes(), None), name.map(str::as_bytes));
        }
    }

    #[test]
    fn owners_that_can_be_seen_overrule_the_order_of_resources() {
        let pair = |resource: &str, uid: &str, owner: &str| KeyValue {
            key: format!("/registry/{resource}/shop/{uid}").into(),
            value: format!(r#"{{"metadata":{{"uid":"{uid}","ownerReferences":[{{"uid":"{owner}"}}]}}}}"#).into(),
            ..KeyValue::default()
        };
        let pairs = [
            pair("pods", "pod", "job"),
            pair("a.io/as", "a", "pod"),
            pair("jobs", "job", "none"),
            pair("b.io/bs", "b", "b"),
        ];
        assert_eq!(generations(&pairs.each_ref(), None), (vec![3000, 3001, 2000, 1], vec![true, false, true, true]));
    }
}
