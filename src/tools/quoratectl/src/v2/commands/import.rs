//! The command `import`: writes the keys of a snapshot of etcd 0.4 to a cluster.
//!
//! etcd 0.4 had snapshots of its whole tree. Such a file has a checksum in its first line, and then an object whose
//! field `state` is the tree in base64. A file with the tree alone works too.

use std::collections::BTreeMap;
use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::try_join_all;
use jiff::Timestamp;
use quorate_runtime::Rt;
use serde::Deserialize;

use super::checked;
use crate::client::with_runtime;
use crate::failure::Failure;
use crate::screen::say;
use crate::v2::cli::flag::Flag;
use crate::v2::cli::{Call, Command, command};
use crate::v2::client::V2HttpClient;
use crate::v2::client::keys::request;
use crate::v2::failure::{V2Exit, failed};
use crate::v2::options::V2GlobalOptions;

static SNAP: Flag = Flag::text(&["snap"], "Path to the valid etcd 0.4.x snapshot.");
static HIDDEN: Flag = Flag::texts(&["hidden"], "Hidden key spaces to import from snapshot");
static CLIENTS: Flag = Flag { default: "10", ..Flag::int(&["c"], "Number of concurrent clients to import the data") };

/// `import`
pub static IMPORT: Command =
    Command { flags: &[&SNAP, &HIDDEN, &CLIENTS], ..command("import", " ", "import a snapshot to a cluster", import) };

/// The shortest time to live of an imported key. A key that would expire earlier gets this time, so that its owner can
/// renew it at the new cluster.
const TTL_SECS_MIN: i64 = 300;

/// A key or a directory in a snapshot.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    path: String,
    /// When the key expires; a time in the year 1 if it never does.
    expire_time: String,
    value: String,
    /// The content of a directory; `None` for a key.
    children: Option<BTreeMap<String, Node>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tree {
    root: Node,
}

#[derive(Deserialize)]
struct Snapshot {
    state: String,
}

/// A key that the import writes to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Key {
    key: String,
    value: String,
    /// The time to live; 0 if the key never expires.
    ttl_secs: i64,
}

fn import(call: &Call) -> Result<(), Failure> {
    let path = call.flags.text(&SNAP);
    let refused = |text: String| {
        say!("{text}");
        Failure::Printed(V2Exit::Arguments as u8)
    };
    if path.is_empty() {
        return Err(refused("no snapshot file provided (use --snap)".into()));
    }
    let file = fs::read(path).map_err(|_| refused(format!("cannot read snapshot file {path}")))?;
    let root = tree(&file).map_err(|reason| refused(format!("cannot recover the snapshot file: {reason}")))?;
    let now = Timestamp::now();
    let mut keys = Vec::new();
    collect(&root, now, &mut keys);
    for hidden in call.flags.texts(&HIDDEN) {
        let node = find(&root, &hidden);
        let node = node.ok_or_else(|| failed(V2Exit::Server, format!("100: Key not found ({hidden}) [0]")))?;
        collect(node, now, &mut keys);
    }
    let clients = usize::try_from(call.flags.int(&CLIENTS)).unwrap_or_default().max(1);
    say!("starting to import snapshot {path} with {clients} clients");
    with_runtime(async |rt: Rt| {
        let options = V2GlobalOptions::read(&rt, call).await?;
        let parts = keys.chunks(keys.len().div_ceil(clients).max(1));
        try_join_all(parts.map(|part| write(&rt, options.clone(), part))).await
    })?;
    say!("finished importing {} keys", keys.len());
    Ok(())
}

async fn write(rt: &Rt, options: V2GlobalOptions, keys: &[Key]) -> Result<(), Failure> {
    let mut client = V2HttpClient::connect(rt, options).await?;
    for Key { key, value, ttl_secs } in keys {
        client.start_clock();
        let request = request("PUT", &Bytes::copy_from_slice(key.as_bytes()));
        let request = request.with_value(Some(value.clone().into()), *ttl_secs);
        checked(client.event(&request).await)?;
    }
    Ok(())
}

fn tree(file: &[u8]) -> Result<Node, String> {
    let begin = file.iter().position(|byte| *byte == b'{').ok_or("it has no JSON object")?;
    let file = &file[begin..];
    let state = match serde_json::from_slice::<Snapshot>(file) {
        Ok(Snapshot { state }) => STANDARD.decode(state).map_err(|error| error.to_string())?,
        Err(_) => file.to_owned(),
    };
    serde_json::from_slice::<Tree>(&state).map(|tree| tree.root).map_err(|error| error.to_string())
}

fn find<'a>(root: &'a Node, path: &str) -> Option<&'a Node> {
    path.split('/').filter(|part| !part.is_empty()).try_fold(root, |node, part| node.children.as_ref()?.get(part))
}

/// Collects all keys in a directory, except those whose names begin with an underscore: they are hidden.
fn collect(node: &Node, now: Timestamp, keys: &mut Vec<Key>) {
    let Some(children) = &node.children else {
        let ttl_secs = match node.expire_time.parse::<Timestamp>() {
            Ok(time) if time.as_second() > 0 => time.as_second().saturating_sub(now.as_second()).max(TTL_SECS_MIN),
            _ => 0,
        };
        keys.push(Key { key: node.path.clone(), value: node.value.clone(), ttl_secs });
        return;
    };
    let shown = children.iter().filter(|(name, _)| !name.starts_with('_'));
    shown.for_each(|(_, node)| collect(node, now, keys));
}

#[cfg(test)]
mod tests {
    use super::*;

    const TREE: &str = r#"{"Root":{"Path":"/","ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
        "a":{"Path":"/a","ExpireTime":"0001-01-01T00:00:00Z","Value":"1","Children":null},
        "d":{"Path":"/d","ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
            "soon":{"Path":"/d/soon","ExpireTime":"2026-01-01T00:00:10.5Z","Value":"2"},
            "late":{"Path":"/d/late","ExpireTime":"2026-01-01T01:00:00Z","Value":"3"}}},
        "_etcd":{"Path":"/_etcd","ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
            "x":{"Path":"/_etcd/x","ExpireTime":"0001-01-01T00:00:00Z","Value":"4"}}}}},"CurrentIndex":9}"#;

    #[test]
    fn hidden_keys_are_imported_only_if_they_are_named() {
        let envelope = format!("0b4c51fa\n{{\"lastIndex\":9,\"state\":\"{}\"}}", STANDARD.encode(TREE));
        let key = |key: &str, value: &str, ttl_secs| Key { key: key.into(), value: value.into(), ttl_secs };
        for file in [TREE, &envelope] {
            let (root, mut keys) = (tree(file.as_bytes()).unwrap(), Vec::new());
            collect(&root, "2026-01-01T00:00:00Z".parse().unwrap(), &mut keys);
            assert_eq!(keys, [key("/a", "1", 0), key("/d/late", "3", 3600), key("/d/soon", "2", TTL_SECS_MIN)]);
            let hidden = find(&root, "/_etcd/").unwrap();
            collect(hidden, Timestamp::UNIX_EPOCH, &mut keys);
            assert_eq!(keys[3..], [key("/_etcd/x", "4", 0)]);
            assert!(find(&root, "/_etcd/y").is_none());
        }
        assert_eq!(tree(b"").err().unwrap(), "it has no JSON object");
        assert!(tree(b"{}").err().unwrap().contains("missing field `Root`"));
    }
}
