//! Reads a snapshot file, and checks each of its records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use quorate_bolt::{Bucket, Reader};
use quorate_proto::authpb::{Role, User};
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::raftpb::{ConfState, SnapshotMetadata};
use quorate_proto::{leasepb, lenient};
use quorate_runtime::disk::{Disk, OpenMode};
use quorate_types::{LeaseId, LogIndex, Term};

use super::packed_rows::PackedImport;
use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, BUCKETS, CONF_STATE, CONSISTENT_INDEX,
    ConfStateJson, FINISHED_COMPACT, KEY, LEASE, META, PACKED_ROWS, SCHEDULED_COMPACT, STORAGE_VERSION, SnapshotRowKey,
    TERM, V2,
};
use crate::auth::{self, Auth};
use crate::error::StoreError;
use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::revision::RowRevision;
use crate::rows::packing::Packing;
use crate::rows::pending::KeyValueRow;
use crate::state::alarm::ActiveAlarms;
use crate::state::lease::{Grant, TTL_MAX_SECS};
use crate::state::membership::Membership;

fn failed(error: quorate_bolt::ReadError) -> StoreError {
    match error {
        quorate_bolt::ReadError::Io { file, page: _, source } => {
            StoreError::Io { file, action: "reading the snapshot", source }
        }
        quorate_bolt::ReadError::Invalid { file, page, what } => {
            StoreError::Snapshot { file, what: format!("page {page}: {what}") }
        }
    }
}

/// The snapshot file.
pub(super) struct SnapshotFile<'a> {
    file: &'a Path,
    pub(super) reader: Reader,
}

pub(super) struct MetaBucket {
    /// `None` if the file has none, or 0.
    pub(super) index: Option<LogIndex>,
    pub(super) term: Option<Term>,
    conf_state: Option<ConfState>,
    pub(super) compact_scheduled: i64,
    pub(super) compact_finished: i64,
    pub(super) has_storage_version: bool,
}

fn u64_of(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}

/// Raft's configuration for these members.
pub(super) fn conf_state_of(membership: &Membership) -> ConfState {
    let ids = |learners: bool| {
        let members = membership.members().iter().filter(move |member| member.is_learner == learners);
        members.map(|member| member.id.0).collect()
    };
    ConfState { voters: ids(false), learners: ids(true), auto_leave: Some(false), ..ConfState::default() }
}

/// True if both configurations have the same members, in any order.
fn is_same(left: &ConfState, right: &ConfState) -> bool {
    let sorted = |state: &ConfState| {
        let lists = [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next];
        lists.map(|ids| ids.iter().copied().collect::<BTreeSet<u64>>())
    };
    sorted(left) == sorted(right)
}

/// A key for an error message: as text if it is printable, else in hexadecimal.
fn shown(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => key.iter().map(|byte| format!("{byte:02x}")).collect(),
    }
}

/// A user or a role.
trait UserOrRole: Message + Default {
    const MESSAGE: &str;

    fn name_mut(&mut self) -> &mut Bytes;
}

impl UserOrRole for User {
    const MESSAGE: &str = ".authpb.User";

    fn name_mut(&mut self) -> &mut Bytes {
        &mut self.name
    }
}

impl UserOrRole for Role {
    const MESSAGE: &str = ".authpb.Role";

    fn name_mut(&mut self) -> &mut Bytes {
        &mut self.name
    }
}

impl<'a> SnapshotFile<'a> {
    /// Opens a snapshot file. Fails if it lacks the bucket `key` or the bucket `meta`.
    pub(super) fn open(disk: &(dyn Disk + '_), file: &'a Path) -> Result<Self, StoreError> {
        let opened =
            disk.open(file, OpenMode::ReadOnly).map_err(|error| StoreError::io(file, "opening the snapshot", error))?;
        let from = Self { file, reader: Reader::open(opened, file).map_err(failed)? };
        from.check_buckets()?;
        Ok(from)
    }

    /// The index of the last entry in the file. Fails if the file has none.
    pub(super) fn index(&self, meta: &MetaBucket) -> Result<LogIndex, StoreError> {
        meta.index.ok_or_else(|| self.invalid_key(META, CONSISTENT_INDEX.as_bytes(), "missing"))
    }

    pub(super) fn invalid(&self, bucket: &str, what: impl std::fmt::Display) -> StoreError {
        StoreError::Snapshot { file: self.file.to_path_buf(), what: format!("bucket {bucket}: {what}") }
    }

    pub(super) fn invalid_key(&self, bucket: &str, key: &[u8], what: impl std::fmt::Display) -> StoreError {
        self.invalid(bucket, format!("key {}: {what}", shown(key)))
    }

    fn check_buckets(&self) -> Result<(), StoreError> {
        // Every file of etcd has these two buckets. A member creates the others when it starts, so a file that was
        // restored and never used lacks them.
        for name in [KEY, META] {
            if self.reader.bucket(name.as_bytes()).is_none() {
                return Err(self.invalid(name, "missing"));
            }
        }
        if self.is_packed() && self.pairs(KEY).next().is_some() {
            return Err(self.invalid(PACKED_ROWS, "the bucket key has rows too"));
        }
        for (name, _) in self.reader.buckets() {
            if !BUCKETS.iter().chain([&PACKED_ROWS, &V2]).any(|known| known.as_bytes() == name) {
                tracing::warn!(file = %self.file.display(), bucket = shown(name), "ignored a bucket that etcd 3.7 does not have");
            }
        }
        Ok(())
    }

    fn is_packed(&self) -> bool {
        self.reader.bucket(PACKED_ROWS.as_bytes()).is_some()
    }

    /// The pairs of a bucket. Empty if the bucket is missing.
    pub(super) fn pairs(&self, bucket: &str) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        let entries = self.reader.bucket(bucket.as_bytes()).map(Bucket::entries);
        entries.into_iter().flatten().map(|pair| pair.map_err(failed))
    }

    pub(super) fn left_out(&self, bucket: &str, key: &[u8]) {
        tracing::warn!(file = %self.file.display(), bucket, key = shown(key), "ignored a key that etcd 3.7 does not have");
    }

    /// Reads and checks the bucket `meta`: the position in the log, Raft's configuration and the compacted revisions.
    pub(super) fn meta(&self) -> Result<MetaBucket, StoreError> {
        let (mut index, mut term, mut conf_state) = (None, None, None);
        let (mut compact_scheduled, mut compact_finished, mut has_storage_version) = (None, None, false);
        for pair in self.pairs(META) {
            let (key, value) = pair?;
            let invalid = |what: &str| self.invalid_key(META, &key, what);
            let number = || u64_of(&value).ok_or_else(|| invalid("not a positive u64"));
            let revision = || match SnapshotRowKey::parse(&value) {
                Some((RowRevision { main, sub: 0 }, false)) => Ok(main),
                _ => Err(invalid("not a revision")),
            };
            match std::str::from_utf8(&key) {
                // An etcd that has not applied anything yet writes 0.
                Ok(CONSISTENT_INDEX) => index = Some(number()?).filter(|index| *index > 0),
                Ok(TERM) => match number()? {
                    0 => return Err(invalid("not a positive u64")),
                    found => term = Some(found),
                },
                Ok(SCHEDULED_COMPACT) => compact_scheduled = Some(revision()?),
                Ok(FINISHED_COMPACT) => compact_finished = Some(revision()?),
                Ok(CONF_STATE) => {
                    let json: ConfStateJson =
                        serde_json::from_slice(&value).map_err(|error| invalid(&error.to_string()))?;
                    conf_state = Some(ConfState::from(json));
                }
                Ok(STORAGE_VERSION) => has_storage_version = true,
                _ => self.left_out(META, &key),
            }
        }
        let compact_finished = compact_finished.unwrap_or(-1);
        let compact_scheduled = compact_scheduled.unwrap_or(-1).max(compact_finished);
        Ok(MetaBucket {
            index: index.map(LogIndex),
            term: term.map(Term),
            conf_state,
            compact_scheduled,
            compact_finished,
            has_storage_version,
        })
    }

    /// The term of the last entry in the file, and Raft's configuration after it.
    ///
    /// If the Raft message `sent` names the same entry, term and configuration come from the message. If the message
    /// names an earlier entry, its configuration may be outdated. `confState` in the file may be outdated too: an etcd
    /// 3.6 that replays its log writes old configurations there, and a restored file still has the configuration of its
    /// former cluster. So then the configuration follows from the members in the file, as when an etcd 3.7 starts.
    pub(super) fn place(
        &self,
        meta: &MetaBucket,
        membership: &Membership,
        sent: Option<&SnapshotMetadata>,
    ) -> Result<(Term, ConfState), StoreError> {
        let sent_term = sent.map_or(Term(1), |sent| Term(sent.term()));
        if let Some(sent) = sent {
            let file_index = self.index(meta)?;
            let (sent_index, file_term) = (LogIndex(sent.index()), meta.term.unwrap_or(sent_term));
            let is_later = file_index > sent_index && meta.term.is_some() && file_term >= sent_term;
            if !is_later && (file_index, file_term) != (sent_index, sent_term) {
                let what = format!(
                    "the database ends with entry {file_index} of term {file_term}, but the message names entry \
                     {sent_index} of term {sent_term}"
                );
                return Err(self.invalid(META, what));
            }
            if let Some(conf_state) = sent.conf_state.as_ref().filter(|_| !is_later) {
                return Ok((file_term, conf_state.clone()));
            }
        }
        let of_members = conf_state_of(membership);
        let knows_none = membership.members().is_empty();
        let conf_state = meta.conf_state.clone().filter(|found| knows_none || is_same(found, &of_members));
        Ok((meta.term.unwrap_or(sent_term), conf_state.unwrap_or(of_members)))
    }

    pub(super) fn alarms(&self) -> Result<ActiveAlarms, StoreError> {
        let mut alarms = Vec::new();
        for pair in self.pairs(ALARM) {
            let (key, value) = pair?;
            let alarm = AlarmMember::decode(&key[..]).map_err(|error| self.invalid_key(ALARM, &key, error))?;
            if alarm.encode_to_vec() != key || !value.is_empty() {
                return Err(self.invalid_key(ALARM, &key, "not an alarm"));
            }
            alarms.push(alarm);
        }
        Ok(ActiveAlarms::restore(alarms))
    }

    pub(super) fn auth(&self) -> Result<Auth, StoreError> {
        // A file that was restored and never used has no auth revision. The first etcd to start with it would set
        // `REVISION_FIRST`.
        let (mut enabled, mut revision) = (None, auth::REVISION_FIRST);
        for pair in self.pairs(AUTH) {
            let (key, value) = pair?;
            let invalid = |what: &str| self.invalid_key(AUTH, &key, what);
            match std::str::from_utf8(&key) {
                Ok(AUTH_ENABLED) => match value[..] {
                    [flag @ (0 | 1)] => enabled = Some(flag == 1),
                    _ => return Err(invalid("neither 0 nor 1")),
                },
                Ok(AUTH_REVISION) => {
                    let found = u64_of(&value).ok_or_else(|| invalid("not a u64"))?;
                    revision = found.max(auth::REVISION_FIRST);
                }
                _ => self.left_out(AUTH, &key),
            }
        }
        Ok(Auth::restore(enabled, revision, self.named(AUTH_USERS)?, self.named(AUTH_ROLES)?))
    }

    /// The users or the roles, by their names.
    fn named<T: UserOrRole>(&self, bucket: &str) -> Result<BTreeMap<String, T>, StoreError> {
        let mut all = BTreeMap::new();
        for pair in self.pairs(bucket) {
            let (key, value) = pair?;
            let invalid = |what: String| self.invalid_key(bucket, &key, what);
            let mut one: T = lenient::decode(T::MESSAGE, value).map_err(|error| invalid(error.to_string()))?;
            if *one.name_mut() != key {
                return Err(invalid(format!("holds {}", shown(one.name_mut()))));
            }
            let name = Bytes::from(lenient::text(&key));
            one.name_mut().clone_from(&name);
            Auth::insert_named(&mut all, name, one).map_err(|error| invalid(error.to_string()))?;
        }
        Ok(all)
    }

    pub(super) fn lease(&self, key: &[u8], value: &[u8]) -> Result<(LeaseId, Grant), StoreError> {
        let invalid = |what: String| self.invalid_key(LEASE, key, what);
        let record = leasepb::Lease::decode(value).map_err(|error| invalid(error.to_string()))?;
        let (id, grant) = Grant::from_record(&record);
        if id == LeaseId::NONE || id.0.to_be_bytes() != key {
            return Err(invalid(format!("holds lease {id}")));
        }
        if grant.ttl_secs > TTL_MAX_SECS {
            return Err(invalid(format!("a time to live of {} seconds", grant.ttl_secs)));
        }
        Ok((id, grant))
    }

    /// All rows in order, checked.
    pub(super) fn rows(&self) -> impl Iterator<Item = Result<KeyValueRow, StoreError>> {
        self.rows_as_stored().map(|row| Ok(row?.0))
    }

    /// As [`rows`](Self::rows). If the file is packed, a row may also tell how its sender has stored it.
    pub(super) fn rows_as_stored(&self) -> impl Iterator<Item = Result<(KeyValueRow, Option<Packing>), StoreError>> {
        let mut packed = self.is_packed().then(PackedImport::default);
        let (mut pairs, mut last) = (self.pairs(if packed.is_some() { PACKED_ROWS } else { KEY }), None);
        std::iter::from_fn(move || {
            let Some(pair) = pairs.next() else {
                let base = packed.as_mut()?.unfinished()?;
                return Some(Err(self.invalid(PACKED_ROWS, format!("row {base}: a follower is missing"))));
            };
            Some(pair.and_then(|(key, value)| {
                let parsed = SnapshotRowKey::parse(&key).filter(|(revision, _)| revision.main >= 1);
                let (revision, tombstone) = parsed.ok_or_else(|| self.invalid_key(KEY, &key, "not a revision"))?;
                let read = packed.as_mut().map(|packed| packed.read(revision, &value)).transpose();
                let read = read.map_err(|what| self.invalid(PACKED_ROWS, format!("row {revision}: {what}")))?;
                let (encoded, packing) = read.unwrap_or((value, None));
                if tombstone && packing.is_some() {
                    return Err(self.invalid(PACKED_ROWS, format!("row {revision}: a packed deletion")));
                }
                let row = self.row(revision, tombstone, encoded)?;
                // A deletion has another key in the file than a put of the same revision.
                if last.replace(revision) == Some(revision) {
                    return Err(self.invalid(KEY, format!("row {revision}: both a put and a deletion")));
                }
                Ok((row, packing))
            }))
        })
    }

    /// Parses a row and checks everything that does not depend on other rows.
    fn row(&self, revision: RowRevision, tombstone: bool, encoded: Bytes) -> Result<KeyValueRow, StoreError> {
        let invalid = |what: &str| self.invalid(KEY, format!("row {revision}: {what}"));
        // Members compare hashes over the bytes of a row. So these must be exactly the bytes that every member would
        // write.
        let fields = KeyValueRef::parse(&encoded)
            .filter(|fields| fields.encoded_len() == encoded.len())
            .ok_or_else(|| invalid("not a KeyValue as etcd writes it"))?;
        let is_sane = if tombstone {
            fields == KeyValueRef { key: fields.key, ..KeyValueRef::default() }
        } else {
            // `etcdutl snapshot restore --bump-revision` adds a row without any bytes at the new revision. For etcd
            // this is a live key without a name. No request can refer to it, but every hash counts it.
            let is_bump = encoded.is_empty();
            is_bump
                || fields.mod_revision == revision.main
                    && (1..=revision.main).contains(&fields.create_revision)
                    && fields.version >= 1
        };
        if !is_sane {
            return Err(invalid("its KeyValue contradicts its key"));
        }
        Ok(KeyValueRow { revision, tombstone, encoded })
    }
}
