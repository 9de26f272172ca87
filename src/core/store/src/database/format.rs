//! The bytes in the database: rows, their narrow copies, leases, and the records of the table `meta`.
//!
//! Each value begins with a CRC-32C (little-endian) over the table name, the key and the rest of the value, because
//! redb does not verify what it reads. Numbers in keys are big-endian, so that the byte order is the order of the
//! numbers.
//!
//! | table | key | value |
//! |---|---|---|
//! | `key` | main i64, sub u32 | crc, flags, encoded `mvccpb.KeyValue` or [`PackedRow`] |
//! | `block`, `part` | main i64, sub u32, offset u32 | crc, a piece of a packed row (`pieces`); from format 4 on |
//! | `base` | main i64, sub u32 | crc, number of rows u64, [`PackedRow`]; from format 4 on |
//! | `narrow` | main i64, sub u32 | crc, flags, varint create revision, varint version, varint lease, key |
//! | `lease` | id u64 | crc, encoded `leasepb.Lease` |
//! | `meta` | `state` | crc, [`StateRecord`] |
//! | `meta` | `conf_state` | crc, encoded `raftpb.ConfState` |
//! | `meta` | `membership` | crc, JSON of members, removed ids and cluster version |
//! | `meta` | `alarms` | crc, encoded `AlarmResponse` |
//! | `meta` | `auth` | crc, users and roles (`auth/record.rs`); from format 2 on |
//! | `meta` | `carried` | crc, a key of the table `key` (`carry_over`); may be missing |
//! | `meta` | `request` | crc, index u64 and id u64 of a request that the file contains; may be missing |
//! | `meta` | `history`, `comparison` | crc, text (`notes`); may be missing |
//! | `meta`, `v2_…` | | the keys of the v2 API (`v2/tables.rs`); from format 3 on |
//!
//! A narrow row has everything that the index needs, but no value. A tombstone has bit 0 of its flags set. Its
//! `KeyValue` and its narrow row contain only the key.

use prost::encoding::{decode_varint, encode_varint};
use quorate_types::{LeaseId, LogIndex, Term};

use crate::mvcc::encode::KeyValueRef;
use crate::mvcc::index::KeyMetadata;
use crate::mvcc::revision::RowRevision;
use crate::rows::packing::{PackedRow, PreparedRow};
use crate::rows::pending::KeyValueRow;

pub(crate) const KEY_TABLE: &str = "key";
pub(crate) const NARROW_TABLE: &str = "narrow";
pub(crate) const BLOCK_TABLE: &str = "block";
pub(crate) const PART_TABLE: &str = "part";
pub(crate) const BASE_TABLE: &str = "base";
pub(crate) const LEASE_TABLE: &str = "lease";
pub(crate) const META_TABLE: &str = "meta";
pub(crate) const V2_NODE_TABLE: &str = "v2_node";
pub(crate) const V2_EXPIRATION_TABLE: &str = "v2_expiration";
pub(crate) const V2_EVENT_TABLE: &str = "v2_event";

pub(crate) const STATE: &str = "state";
pub(crate) const CONF_STATE: &str = "conf_state";
pub(crate) const MEMBERSHIP: &str = "membership";
pub(crate) const ALARMS: &str = "alarms";
pub(crate) const AUTH: &str = "auth";
pub(crate) const V2: &str = "v2";
pub(crate) const CARRIED: &str = "carried";
pub(crate) const REQUEST: &str = "request";
pub(crate) const LINEAGE: &str = "history";
pub(crate) const COMPARISON: &str = "comparison";

/// The newest version of this format. It must be raised when the layout changes.
///
/// A file gets the oldest version that can describe it, so that older programs can open it.
pub(crate) const FORMAT: u32 = FORMAT_WITH_PACKED_ROWS;

/// The first version. It is written as long as the cluster never had a user or a role.
const FORMAT_FIRST: u32 = 1;

/// The version with the record [`AUTH`].
const FORMAT_WITH_AUTH: u32 = 2;

/// The version with v2 keys, and always with the record [`AUTH`]. It is written once the cluster has had a v2 key.
const FORMAT_WITH_V2: u32 = 3;

/// The version with packed rows. Its state record ends with the version that the file would have without them.
const FORMAT_WITH_PACKED_ROWS: u32 = 4;

const CRC_BYTES: usize = 4;
const TOMBSTONE: u8 = 1;
const PACKED: u8 = 2;

/// The bytes that a row adds to the reported database size, besides its encoded value. This is the overhead of a row in
/// etcd's file (a leaf element and a revision key), so that a quota means the same here.
pub(crate) const ROW_OVERHEAD_BYTES: u64 = 16 + 17;

/// The key of a row in the tables `key` and `narrow`.
pub(crate) type RowKey = [u8; 12];

/// The key under which the row with this revision is stored.
pub(crate) fn row_key(revision: RowRevision) -> RowKey {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&revision.main.to_be_bytes());
    key[8..].copy_from_slice(&revision.sub.to_be_bytes());
    key
}

/// The revision of the row that is stored under `key`.
pub(crate) fn row_revision(key: &RowKey) -> RowRevision {
    let [m0, m1, m2, m3, m4, m5, m6, m7, s0, s1, s2, s3] = *key;
    RowRevision::new(i64::from_be_bytes([m0, m1, m2, m3, m4, m5, m6, m7]), u32::from_be_bytes([s0, s1, s2, s3]))
}

fn crc(table: &str, key: &[u8], rest: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(table.as_bytes()), key), rest)
}

/// Writes the checksum of `value[4..]` into the first four bytes of `value`.
fn seal(table: &str, key: &[u8], value: &mut [u8]) {
    let sum = crc(table, key, &value[CRC_BYTES..]);
    value[..CRC_BYTES].copy_from_slice(&sum.to_le_bytes());
}

/// The value without its checksum. `None` if the checksum does not match.
fn open<'a>(table: &str, key: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let (sum, rest) = value.split_first_chunk::<CRC_BYTES>()?;
    (u32::from_le_bytes(*sum) == crc(table, key, rest)).then_some(rest)
}

/// Adds the checksum to the value of a lease or of a record of `meta`.
pub(crate) fn sealed(table: &str, key: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(CRC_BYTES + payload.len());
    write_sealed(table, key, payload, &mut value);
    value
}

/// As [`sealed`], into `value`, which is cleared first.
pub(crate) fn write_sealed(table: &str, key: &[u8], payload: &[u8], value: &mut Vec<u8>) {
    value.clear();
    value.extend_from_slice(&crc(table, key, payload).to_le_bytes());
    value.extend_from_slice(payload);
}

/// Verifies a value that [`sealed`] made, and returns its payload. `None` if it is damaged.
pub(crate) fn opened<'a>(table: &str, key: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    open(table, key, value)
}

/// The content of a value of the table `key`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StoredRow<'a> {
    /// An encoded `KeyValue`.
    Plain { tombstone: bool, encoded: &'a [u8] },
    /// A large row. It is never a tombstone.
    Packed(PackedRow<'a>),
}

impl StoredRow<'_> {
    /// The length of the encoded `KeyValue`.
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Self::Plain { encoded, .. } => encoded.len(),
            Self::Packed(packed) => packed.encoded_len,
        }
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(self, Self::Plain { tombstone: true, .. })
    }
}

/// Writes a row's value for the table `key` into `value`, which is cleared first.
pub(crate) fn write_row(prepared: &PreparedRow<'_>, key: &RowKey, value: &mut Vec<u8>) {
    value.clear();
    value.extend_from_slice(&[0; CRC_BYTES]);
    if let Some(packed) = prepared.packed() {
        value.push(PACKED);
        packed.encode(value);
    } else {
        value.push(if prepared.row.tombstone { TOMBSTONE } else { 0 });
        value.extend_from_slice(&prepared.row.encoded);
    }
    seal(KEY_TABLE, key, value);
}

/// Verifies and parses a value of the table `key`. `None` if it is damaged.
pub(crate) fn read_row<'a>(key: &RowKey, value: &'a [u8]) -> Option<StoredRow<'a>> {
    match open(KEY_TABLE, key, value)?.split_first()? {
        (0, encoded) => Some(StoredRow::Plain { tombstone: false, encoded }),
        (&TOMBSTONE, encoded) => Some(StoredRow::Plain { tombstone: true, encoded }),
        (&PACKED, record) => PackedRow::decode(record).map(StoredRow::Packed),
        _ => None,
    }
}

/// The content of a narrow row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NarrowRow<'a> {
    pub(crate) key: &'a [u8],
    /// `None` for a tombstone.
    pub(crate) live: Option<KeyMetadata>,
}

/// Writes a row's value for the table `narrow` into `value`, which is cleared first. `fields` are those of the row.
pub(crate) fn write_narrow(row: &KeyValueRow, fields: &KeyValueRef<'_>, key: &RowKey, value: &mut Vec<u8>) {
    value.clear();
    value.extend_from_slice(&[0; CRC_BYTES]);
    value.push(if row.tombstone { TOMBSTONE } else { 0 });
    if !row.tombstone {
        for number in [fields.create_revision, fields.version, fields.lease] {
            encode_varint(number as u64, value);
        }
    }
    value.extend_from_slice(fields.key);
    seal(NARROW_TABLE, key, value);
}

/// Verifies and parses a value of the table `narrow`. `None` if it is damaged.
pub(crate) fn read_narrow<'a>(key: &RowKey, value: &'a [u8]) -> Option<NarrowRow<'a>> {
    let (flags, mut rest) = open(NARROW_TABLE, key, value)?.split_first()?;
    let live = match *flags {
        TOMBSTONE => None,
        0 => {
            let mut number = || decode_varint(&mut rest).ok().map(|number| number as i64);
            Some(KeyMetadata { create: number()?, version: number()?, lease: LeaseId(number()?) })
        }
        _ => return None,
    };
    Some(NarrowRow { key: rest, live })
}

/// The payload of the record [`REQUEST`].
pub(crate) fn write_request((index, id): (LogIndex, u64)) -> [u8; 16] {
    (u128::from(index.0) << 64 | u128::from(id)).to_be_bytes()
}

pub(crate) fn read_request(payload: &[u8]) -> Option<(LogIndex, u64)> {
    let both = u128::from_be_bytes(payload.try_into().ok()?);
    Some((LogIndex((both >> 64) as u64), both as u64))
}

/// The record that every transaction writes. It names the last entry that the file contains, the current and the
/// compacted revisions, and the rows and records that the file must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateRecord {
    pub(crate) applied_index: LogIndex,
    pub(crate) applied_term: Term,
    /// The current revision. It is stored because the newest rows may have been compacted.
    pub(crate) revision: i64,
    /// Reads below this revision are refused; -1 if there was no compaction.
    pub(crate) compact_scheduled: i64,
    /// The rows of compactions up to this revision are deleted; -1 if none is complete.
    pub(crate) compact_finished: i64,
    /// The number of rows in `key`, and also in `narrow`.
    pub(crate) row_count: u64,
    /// The size of all rows: their encoded values, and [`ROW_OVERHEAD_BYTES`] for each.
    pub(crate) row_bytes: u64,
    /// The largest value of `row_bytes` since the last defragmentation.
    pub(crate) row_bytes_high: u64,
    /// The file has the record [`AUTH`]. Always true if the file has v2 keys.
    pub(crate) has_auth: bool,
    /// The file has the tables for v2 keys.
    pub(crate) has_v2: bool,
    /// The file has the tables for packed rows.
    pub(crate) has_packed: bool,
}

impl StateRecord {
    /// The record of an empty store: no entry applied, revision 1.
    pub(crate) const EMPTY: Self = Self {
        applied_index: LogIndex(0),
        applied_term: Term(0),
        revision: 1,
        compact_scheduled: -1,
        compact_finished: -1,
        row_count: 0,
        row_bytes: 0,
        row_bytes_high: 0,
        has_auth: false,
        has_v2: false,
        has_packed: false,
    };

    /// Encodes the record, with the oldest format number that can describe the file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::with_capacity(72);
        let format = match (self.has_auth, self.has_v2) {
            (false, false) => FORMAT_FIRST,
            (true, false) => FORMAT_WITH_AUTH,
            (true, true) => FORMAT_WITH_V2,
            (false, true) => unreachable!("a file with v2 keys has the record of users"),
        };
        payload.extend_from_slice(&if self.has_packed { FORMAT_WITH_PACKED_ROWS } else { format }.to_be_bytes());
        for number in [
            self.applied_index.0,
            self.applied_term.0,
            self.revision as u64,
            self.compact_scheduled as u64,
            self.compact_finished as u64,
            self.row_count,
            self.row_bytes,
            self.row_bytes_high,
        ] {
            payload.extend_from_slice(&number.to_be_bytes());
        }
        if self.has_packed {
            payload.extend_from_slice(&format.to_be_bytes());
        }
        payload
    }

    /// Parses a record. Returns its format number, and the record itself if this version knows that format.
    pub(crate) fn decode(payload: &[u8]) -> Option<(u32, Option<Self>)> {
        let (format, rest) = payload.split_first_chunk()?;
        let format = u32::from_be_bytes(*format);
        if !(FORMAT_FIRST..=FORMAT).contains(&format) {
            return Some((format, None));
        }
        let has_packed = format == FORMAT_WITH_PACKED_ROWS;
        let (chunks, rest) = rest.as_chunks::<8>();
        let others = match has_packed {
            true => Some(u32::from_be_bytes(rest.try_into().ok()?))
                .filter(|others| (FORMAT_FIRST..format).contains(others))?,
            false => rest.is_empty().then_some(format)?,
        };
        let mut numbers = chunks.iter().map(|chunk| u64::from_be_bytes(*chunk));
        let mut next = || numbers.next();
        let record = Self {
            applied_index: LogIndex(next()?),
            applied_term: Term(next()?),
            revision: next()? as i64,
            compact_scheduled: next()? as i64,
            compact_finished: next()? as i64,
            row_count: next()?,
            row_bytes: next()?,
            row_bytes_high: next()?,
            has_auth: others >= FORMAT_WITH_AUTH,
            has_v2: others >= FORMAT_WITH_V2,
            has_packed,
        };
        numbers.next().is_none().then_some((format, Some(record)))
    }
}
