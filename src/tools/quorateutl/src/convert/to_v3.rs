//! `--to-v3`: turns the keys of the v2 API into keys of the v3 API.
//!
//! The new log gets entries that put these keys, as if a client had done so after the last entry. The member applies
//! them when it starts. Before that they are applied here, in memory only (`overlay`), to see whether all of them
//! succeed.
//!
//! Other members would not have these entries. So a member of a larger cluster must then start with
//! `--force-new-cluster`, and becomes the first member of a new cluster.

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message as _;
use quorate_proto::etcdserverpb::request_op::Request as Operation;
use quorate_proto::etcdserverpb::{
    InternalRaftRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestHeader, RequestOp, TxnRequest,
};
use quorate_proto::raftpb;
use quorate_runtime::Rt;
use quorate_store::v2::V2File;
use quorate_store::{ApplyOutcome, ApplyProgress, Command, Store, StoreOptions};
use quorate_types::{LeaseId, LogIndex, Term};

use super::v2_keys;
use crate::disks::overlay;
use crate::failure::{Failure, Outcome};

/// The limits for one transaction: the number of keys, and the bytes of keys and values.
const KEYS_MAX: usize = 1000;
const BYTES_MAX: usize = 1 << 20;

/// Returns the entries that put `files`, for the end of the log. `entries` are those that the database lacks.
pub fn entries(
    rt: &Rt,
    database: &Path,
    entries: &[raftpb::Entry],
    files: &[V2File],
    term: Term,
) -> Outcome<Vec<raftpb::Entry>> {
    let store = Store::open(&overlay::read_only(rt), database, StoreOptions::default())?;
    let mut log = NewEntries { store, term, entries: Vec::new() };
    for entry in entries {
        apply(&mut log.store, entry)?;
    }
    log.store.publish();
    let view = log.store.reader().view();
    for V2File { key, .. } in files {
        let request = RangeRequest { key: key.clone().into(), count_only: true, ..RangeRequest::default() };
        if view.range(&request)?.count > 0 {
            return Err(Failure::new(format!("the key {key} exists in the v2 API and in the v3 API"))
                .advise("Delete one of them while etcd runs, or convert without --to-v3. Nothing was changed"));
        }
    }

    let mut by_ttl: BTreeMap<Option<i64>, Vec<&V2File>> = BTreeMap::new();
    for file in files {
        by_ttl.entry(file.ttl_secs).or_default().push(file);
    }
    let (auth, mut free_lease) = (view.auth().clone(), (1..).filter(|id| !view.lease_exists(LeaseId(*id))));
    let header = RequestHeader {
        username: if auth.is_enabled() { "root".into() } else { String::new() },
        auth_revision: auth.revision(),
        ..RequestHeader::default()
    };
    for (ttl, files) in by_ttl {
        let lease = match ttl {
            Some(ttl) => {
                let id = free_lease.next().expect("there are more ids than leases");
                let lease_grant = Some(LeaseGrantRequest { id, ttl });
                log.push(InternalRaftRequest { lease_grant, ..request(&header) })?;
                id
            }
            None => 0,
        };
        let mut rest = &files[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |file: &&&V2File| {
                bytes += file.key.len() + file.value.len();
                bytes <= BYTES_MAX
            };
            let (batch, after) = rest.split_at(rest.iter().take(KEYS_MAX).take_while(fits).count().max(1));
            let success = batch.iter().map(|file| put(file, lease)).collect();
            let txn = Some(TxnRequest { success, ..TxnRequest::default() });
            log.push(InternalRaftRequest { txn, ..request(&header) })?;
            rest = after;
        }
    }
    Ok(log.entries)
}

fn request(header: &RequestHeader) -> InternalRaftRequest {
    InternalRaftRequest { header: Some(header.clone()), ..InternalRaftRequest::default() }
}

fn put(file: &V2File, lease: i64) -> RequestOp {
    let (key, value) = (file.key.clone().into(), file.value.clone().into());
    RequestOp { request: Some(Operation::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })) }
}

/// The new end of the log, and the state after it.
struct NewEntries {
    store: Store,
    term: Term,
    entries: Vec<raftpb::Entry>,
}

impl NewEntries {
    fn push(&mut self, request: InternalRaftRequest) -> Outcome {
        let entry = raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryNormal as i32),
            term: Some(self.term.0),
            index: Some(self.store.applied().0.next().0),
            data: Some(request.encode_to_vec().into()),
        };
        match apply(&mut self.store, &entry)? {
            // A write that exceeds the quota takes effect all the same.
            ApplyOutcome { result: Err(error), over_quota: false } => {
                let advice = "Remove the cause while etcd runs, or convert without --to-v3. Nothing was changed";
                Err(Failure::new(format!("the keys of the v2 API cannot be put: {error}")).advise(advice))
            }
            _ => {
                self.entries.push(entry);
                Ok(())
            }
        }
    }
}

/// Applies an entry, as the member will do.
pub fn apply(store: &mut Store, entry: &raftpb::Entry) -> Outcome<ApplyOutcome> {
    let command = match v2_keys::command(entry)? {
        Command::ConfChange { change, .. } => match store.check_conf_change(&change) {
            // Raft's configuration does not matter for this trial run, so the old one is passed on.
            Ok(()) => Command::ConfChange { change, conf_state: raftpb::ConfState::clone(&store.conf_state()) },
            Err(error) => Command::RefusedConfChange(error),
        },
        command => command,
    };
    let mut progress = store.start(LogIndex(entry.index()), Term(entry.term()), command)?;
    loop {
        match progress {
            ApplyProgress::Done(outcome) => return Ok(outcome),
            ApplyProgress::More => progress = store.resume()?,
        }
    }
}
