//! `dump wal`: prints the entries of a log in the order in which they were written. An entry that was replaced by a
//! later leader is printed too, before the one that replaced it. `execute` in `lib.rs` runs the command.

use std::path::{Path, PathBuf};

use prost::Message as _;
use quorate_member::offline::LoggedRequest;
use quorate_proto::raftpb::{ConfChange, Entry, EntryType};
use quorate_raft::wal::{LoggedRecord, visit_records};
use quorate_runtime::Rt;
use serde_json::{Value, json};

use super::message::ShownRequest;
use super::{DumpLine, DumpPrinter, text_of};
use crate::failure::Outcome;
use crate::output::{Format, Out};

/// Which entries are printed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryFilter {
    pub from_index: Option<u64>,
    pub to_index: Option<u64>,
    /// The type of the entries; empty for all types.
    pub kind: String,
    /// The beginning of the keys.
    pub prefix: Vec<u8>,
}

impl EntryFilter {
    fn has_index(&self, index: u64) -> bool {
        self.from_index.is_none_or(|from| from <= index) && self.to_index.is_none_or(|to| index <= to)
    }

    fn matches(&self, shown: &ShownEntry) -> bool {
        (self.kind.is_empty() || self.kind == shown.kind)
            && (self.prefix.is_empty() || shown.keys.iter().any(|key| key.starts_with(&self.prefix)))
    }
}

/// An entry that can be printed.
struct ShownEntry {
    kind: String,
    content: Value,
    keys: Vec<Vec<u8>>,
}

/// Prints the log of a member. The member may be running, and the log may be one of etcd's: the files are only read.
pub fn run(
    rt: &Rt,
    data_dir: &Path,
    wal_dir: Option<PathBuf>,
    filter: &EntryFilter,
    format: Format,
    out: Out<'_>,
) -> Outcome {
    let dir = wal_dir.unwrap_or_else(|| data_dir.join("member/wal"));
    let mut printer = DumpPrinter::new(format, out)?;
    let mut ids = None;
    let torn = visit_records(rt, &dir, |record| match record {
        // Each segment repeats the ids.
        LoggedRecord::Metadata(metadata) if ids != Some(metadata) => {
            ids = Some(metadata);
            if *filter == EntryFilter::default() {
                let shown = |id: u64| json!(format!("{id:x}"));
                let values = vec![("member", shown(metadata.node_id())), ("cluster", shown(metadata.cluster_id()))];
                printer.print(DumpLine { kind: "log", values });
            }
        }
        LoggedRecord::Entry(entry) if filter.has_index(entry.index()) => {
            let shown = ShownEntry::of(&entry);
            if filter.matches(&shown) {
                printer.print(DumpLine {
                    kind: "entry",
                    values: vec![
                        ("index", entry.index().into()),
                        ("term", entry.term().into()),
                        ("request", shown.kind.into()),
                        ("content", shown.content),
                    ],
                });
            }
        }
        _ => {}
    });
    printer.finish()?;
    if let Some(torn) = torn? {
        tracing::warn!(
            file = %torn.file.display(),
            offset = torn.offset_bytes,
            "the log ends with a write that was never acknowledged"
        );
    }
    Ok(())
}

impl ShownEntry {
    fn of(entry: &Entry) -> Self {
        let data = entry.data.clone().unwrap_or_default();
        if entry.r#type() == EntryType::EntryConfChange {
            let change = ConfChange::decode(data).unwrap_or_default();
            let content = json!({
                "change": change.r#type().as_str_name(),
                "member": format!("{:x}", change.node_id()),
                "context": serde_json::from_slice::<Value>(change.context()).unwrap_or_default(),
            });
            return Self { kind: "conf-change".to_owned(), content, keys: Vec::new() };
        }
        if data.is_empty() {
            return Self { kind: "empty".to_owned(), content: Value::Null, keys: Vec::new() };
        }
        let ShownRequest { kind, content, keys } = match LoggedRequest::decode(data.clone()) {
            Ok(LoggedRequest::V3(request)) => ShownRequest::of(&request),
            Ok(LoggedRequest::V2(request)) => ShownRequest::of_v2(&request),
            Err(_) => ShownRequest { kind: "unknown".to_owned(), content: text_of(&data), keys: Vec::new() },
        };
        Self { kind, content, keys }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{
        AuthUserAddRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest, request_op::Request as Op,
    };

    use super::*;

    fn shown(request: &InternalRaftRequest) -> ShownEntry {
        ShownEntry::of(&Entry { r#type: Some(0), data: Some(request.encode_to_vec().into()), ..Entry::default() })
    }

    fn put(key: &str) -> PutRequest {
        PutRequest { key: key.to_owned().into(), value: vec![b'a', 0xff].into(), lease: 7, ..Default::default() }
    }

    #[test]
    fn requests_are_shown_with_their_fields() {
        let shown = shown(&InternalRaftRequest { put: Some(put("k")), ..Default::default() });
        assert_eq!((shown.kind.as_str(), shown.content), ("put", json!({"key": "k", "value": "a\\xff", "lease": 7})));
        let empty = ShownEntry::of(&Entry::default());
        assert_eq!((empty.kind.as_str(), empty.content), ("empty", Value::Null));
    }

    #[test]
    fn a_prefix_finds_the_keys_in_a_transaction() {
        let op = RequestOp { request: Some(Op::RequestPut(put("inside"))) };
        let txn = TxnRequest { success: vec![op], ..Default::default() };
        let shown = shown(&InternalRaftRequest { txn: Some(txn), ..Default::default() });
        let by_prefix = |prefix: &str| EntryFilter { prefix: prefix.into(), ..EntryFilter::default() };
        assert!(by_prefix("in").matches(&shown));
        assert!(!by_prefix("out").matches(&shown));
        assert!(!EntryFilter { kind: "put".to_owned(), ..by_prefix("in") }.matches(&shown));
    }

    #[test]
    fn passwords_are_not_shown() {
        let user = AuthUserAddRequest {
            name: "root".to_owned(),
            password: "secret".to_owned(),
            hashed_password: "secret hash".to_owned(),
            options: None,
        };
        let shown = shown(&InternalRaftRequest { auth_user_add: Some(user), ..Default::default() });
        let text = shown.content.to_string();
        assert!(text.contains("root") && !text.contains("secret"), "{text}");
    }

    #[test]
    fn requests_of_old_members_are_translated() {
        let mut data = vec![0x08, 0x07];
        for (tag, text) in [(0x12, "PUT"), (0x1a, "/0/version"), (0x22, "3.4.0")] {
            data.extend([tag, text.len() as u8]);
            data.extend(text.as_bytes());
        }
        let shown = ShownEntry::of(&Entry { r#type: Some(0), data: Some(data.into()), ..Entry::default() });
        assert_eq!((shown.kind.as_str(), shown.content), ("cluster-version-set", json!({"ver": "3.4.0"})));
    }
}
