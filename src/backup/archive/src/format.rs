//! The bytes of an archive's objects. All numbers are big-endian. Nothing that is read is trusted.

use bytes::{Buf as _, BufMut as _, Bytes};

use crate::names::PieceName;

const MAGIC: &[u8; 4] = b"QRAR";
const HEAD_BYTES: usize = MAGIC.len() + size_of::<u32>();
/// Term, revision, time, kind and length.
const RECORD_HEAD_BYTES: usize = 8 + 8 + 8 + 1 + 4;

/// The version of an object's format. An object has the oldest one that can describe it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Nothing is encrypted.
    One = 1,
    /// The body of a piece or a part is a file of `age`, and a manifest ends with its public keys. Heads have this version.
    Two = 2,
    /// The owner record.
    Three = 3,
    /// The record of a turn.
    Four = 4,
}

/// Makes an object of the first version: see [`seal_versioned`].
pub fn seal(name: &str, body: &[Bytes]) -> Bytes {
    seal_versioned(name, Version::One, body)
}

/// Puts a frame with a checksum around the parts of a body. The checksum covers `name`, the object's path in the archive.
pub fn seal_versioned(name: &str, version: Version, body: &[Bytes]) -> Bytes {
    let mut object = Vec::with_capacity(HEAD_BYTES + body.iter().map(Bytes::len).sum::<usize>() + size_of::<u32>());
    object.put_slice(MAGIC);
    object.put_u32(version as u32);
    body.iter().for_each(|part| object.put_slice(part));
    object.put_u32(checksum(name, &object));
    object.into()
}

/// Checks an object, and returns its body.
///
/// # Errors
/// The rest of a sentence that begins with the object's name.
pub fn open(name: &str, object: Bytes) -> Result<Bytes, String> {
    open_versioned(name, object).map(|(_, body)| body)
}

/// Checks an object, and returns its version and its body.
///
/// # Errors
/// As [`open`].
pub(crate) fn open_versioned(name: &str, mut object: Bytes) -> Result<(Version, Bytes), String> {
    let Some(end) = object.len().checked_sub(size_of::<u32>()).filter(|end| *end >= HEAD_BYTES) else {
        return Err(format!("is cut off after {} bytes", object.len()));
    };
    if object.split_off(end).get_u32() != checksum(name, &object) || !object.starts_with(MAGIC) {
        return Err("has a wrong checksum: it is cut off, changed or renamed".to_owned());
    }
    object.advance(MAGIC.len());
    match object.get_u32() {
        1 => Ok((Version::One, object)),
        2 => Ok((Version::Two, object)),
        3 => Ok((Version::Three, object)),
        4 => Ok((Version::Four, object)),
        other => Err(format!("has format {other}, and this program reads formats 1 to 4: use a newer quorate")),
    }
}

fn checksum(name: &str, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), bytes)
}

/// Stands for a log up to one entry.
///
/// A request has an id that no other request has, and two logs with the same request at the same index are equal up to
/// there. So the fingerprint begins anew at each request, and a member knows it without its earlier entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub u32);

impl Fingerprint {
    /// The fingerprint at `record`, if this is the one at the entry before.
    pub fn then(self, record: &Record) -> Self {
        let start = if record.kind == RecordKind::Request { 0 } else { self.0 };
        let position = u128::from(record.index) << 64 | u128::from(record.term);
        Self(crc32c::crc32c_append(crc32c::crc32c_append(start, &position.to_be_bytes()), &record.data))
    }
}

/// What an entry holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// Nothing, or a membership change that was refused.
    Empty = 0,
    /// A request, with the bytes that it has in the log.
    Request = 1,
    /// A `raftpb.ConfChange` that was accepted.
    ConfChange = 2,
}

/// An applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The entry's index.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// The revision after the entry.
    pub revision: i64,
    /// When the writing member applied the entry, in milliseconds since 1970.
    pub time_ms: u64,
    /// What `data` is.
    pub kind: RecordKind,
    /// The entry's content.
    pub data: Bytes,
}

impl Record {
    /// Replaces the request by the protobuf message `data`, and keeps the record's fingerprint. For that, the message
    /// gets a field that no reader knows, with four bytes that restore the CRC of the old request.
    pub fn replace_keeping_fingerprint(&mut self, mut data: Vec<u8>) {
        /// The key of field 2047, of the type `fixed32`.
        const FILLER: [u8; 2] = [0xfd, 0x7f];
        const CASTAGNOLI: u32 = 0x82f6_3b78;
        let wanted = Fingerprint::default().then(self).0;
        data.put_slice(&FILLER);
        self.data = data.clone().into();
        let step_back = |crc: u32, _| if crc >> 31 == 1 { (crc ^ CASTAGNOLI) << 1 | 1 } else { crc << 1 };
        data.put_u32_le((0..32).fold(!wanted, step_back) ^ !Fingerprint::default().then(self).0);
        self.data = data.into();
    }

    /// Appends the record's bytes. They lack the index, which follows from the position in a piece.
    pub fn encode(&self, to: &mut Vec<u8>) {
        to.put_u64(self.term);
        to.put_i64(self.revision);
        to.put_u64(self.time_ms);
        to.put_u8(self.kind as u8);
        to.put_u32(u32::try_from(self.data.len()).expect("a request has less than 4 GiB"));
        to.put_slice(&self.data);
    }

    /// Takes the record of entry `index` from the front of `bytes`.
    pub(crate) fn decode(index: u64, bytes: &mut Bytes) -> Option<Self> {
        if bytes.len() < RECORD_HEAD_BYTES {
            return None;
        }
        let (term, revision, time_ms) = (bytes.get_u64(), bytes.get_i64(), bytes.get_u64());
        let kind =
            *[RecordKind::Empty, RecordKind::Request, RecordKind::ConfChange].get(usize::from(bytes.get_u8()))?;
        let len_bytes = usize::try_from(bytes.get_u32()).ok().filter(|len_bytes| *len_bytes <= bytes.len())?;
        Some(Self { index, term, revision, time_ms, kind, data: bytes.split_to(len_bytes) })
    }
}

/// The content of a piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The fingerprint at the entry before the first one. Of no meaning in the first piece of a series.
    pub before: Fingerprint,
    /// The entries in order, each with the fingerprint at it.
    pub records: Vec<(Record, Fingerprint)>,
}

impl Piece {
    /// Reads the body of a piece, and checks it against its name.
    ///
    /// # Errors
    /// As [`open`].
    pub fn decode(name: &PieceName, mut body: Bytes) -> Result<Self, String> {
        let before = Fingerprint(body.try_get_u32().map_err(|_| "has no entries")?);
        let (mut records, mut fingerprint) = (Vec::new(), before);
        for index in name.first..=name.last.index {
            let record = Record::decode(index, &mut body).ok_or_else(|| format!("has no valid entry {index}"))?;
            fingerprint = fingerprint.then(&record);
            records.push((record, fingerprint));
        }
        let end = records.last().map(|(last, _)| (fingerprint, last.revision, last.time_ms));
        if !body.is_empty() || end != Some((name.last.fingerprint, name.last.revision, name.last.time_ms)) {
            return Err("does not end as its name says".to_owned());
        }
        Ok(Self { before, records })
    }
}

/// The content of the object that says that a snapshot is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The number of parts.
    pub parts: u32,
    /// The length of all parts' bodies.
    pub len_bytes: u64,
    /// The cluster's shortest time to live of a lease. The effect of a grant depends on it.
    pub lease_ttl_min_secs: i64,
}

impl Manifest {
    /// The length of its encoding.
    pub(crate) const BYTES: usize = 4 + 8 + 8;

    /// The body of the object.
    pub fn encode(&self) -> Bytes {
        let mut body = Vec::new();
        body.put_u32(self.parts);
        body.put_u64(self.len_bytes);
        body.put_i64(self.lease_ttl_min_secs);
        body.into()
    }

    /// Reads the body of the object.
    ///
    /// # Errors
    /// As [`open`].
    pub fn decode(mut body: Bytes) -> Result<Self, String> {
        if body.len() != Self::BYTES {
            return Err("does not describe a snapshot".to_owned());
        }
        Ok(Self { parts: body.get_u32(), len_bytes: body.get_u64(), lease_ttl_min_secs: body.get_i64() })
    }
}
