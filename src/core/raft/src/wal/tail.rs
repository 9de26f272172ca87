//! Decides what an unreadable end of the last segment is: a torn tail, or damage to bytes that had been durable.
//!
//! A power failure keeps any subset of the sectors that were written and not synced. So a gap can follow the last
//! intact record, and intact records of the same unsynced batches can follow the gap. That is a torn tail. None of its
//! batches was acknowledged, so recovery cuts it off. A durable sector that has become corrupt looks the same, but
//! cutting there would lose acknowledged entries.
//!
//! State records tell the two cases apart. The state record at the end of each batch gives the position up to which the
//! log was durable when that batch was written. It also states the checksum chain before itself, so it can be verified
//! wherever it is found. If a state record after the bad record says that the log was durable beyond the bad record,
//! then this is damage.
//!
//! Logs that etcd wrote have no such state records. For them etcd's own rule decides: segments are filled with zeros
//! beforehand, so a crash leaves at least one whole sector of zeros in the bad record. A bad record without such a
//! sector is damage.

use bytes::Bytes;

use quorate_runtime::bug;

use super::assemble::{RecordLocation, parse_state};
use super::reader::SegmentReader;
use super::record::{FRAME_BYTES, LengthField, Record, RecordType};
use super::segment::is_zero;
use super::{FilePosition, TornTail, WalError};

/// The unit that a crash keeps or loses as a whole.
const SECTOR_BYTES: u64 = 512;

/// Longer than any state record; a longer record need not be examined.
const STATE_RECORD_BYTES_MAX: usize = 128;

/// The tail is read in pieces of this size. It can be 64 MB, nearly all zeros, so a piece should stay in a processor's
/// cache.
const CHUNK_BYTES: u64 = 128 << 10;

/// How the records of a segment end, as recovery found them.
pub(super) struct SegmentEnd {
    pub(super) segment_seq: u64,
    /// Why the record at the reader's offset is bad. `None` if its length field is zero, or if the file ends.
    pub(super) bad: Option<String>,
    /// True if the last state record before the end has a durable position. Then Quorate wrote that record, not etcd.
    pub(super) states_position: bool,
}

/// Decides whether the end of the log is a torn tail. Returns `None` if the log ends here and only zeros follow.
///
/// # Errors
/// The end is damage, not a torn tail, or the file cannot be read.
pub(super) fn judge(reader: &mut SegmentReader, ending: &SegmentEnd) -> Result<Option<TornTail>, WalError> {
    let offset_bytes = reader.offset_bytes();
    let rest = look_ahead(reader, ending.segment_seq)?;
    let Some(last_nonzero) = rest.last_nonzero else { return Ok(None) };
    let file = reader.path().to_path_buf();
    let at = RecordLocation { file: &file, offset_bytes };
    let what = ending.bad.as_deref().unwrap_or("the log ends, but more follows");
    if let Some(proof) = rest.proof.filter(|_| !bug!("any-damage-is-a-torn-tail")) {
        return Err(at.damaged(format!(
            "{what}; this is no torn write: the state record at offset {} says that everything up to offset {} had been \
             durable",
            proof.state_at, proof.durable_offset_bytes
        )));
    }
    let is_whole = ending.bad.is_some() && !ending.states_position && !has_lost_sector(reader)?;
    if is_whole && !bug!("any-damage-is-a-torn-tail") {
        return Err(at.damaged(format!("{what}; this is no torn write: no sector of the record is missing")));
    }
    Ok(Some(TornTail { file, offset_bytes, lost_bytes: last_nonzero + 1 - offset_bytes }))
}

/// A state record that proves that the log was durable beyond the bad record.
struct DurabilityProof {
    state_at: u64,
    durable_offset_bytes: u64,
}

struct TailScan {
    last_nonzero: Option<u64>,
    proof: Option<DurabilityProof>,
}

fn look_ahead(reader: &SegmentReader, segment_seq: u64) -> Result<TailScan, WalError> {
    let bad_at = reader.offset_bytes();
    let mut rest = TailScan { last_nonzero: None, proof: None };
    let mut buffer = vec![0; CHUNK_BYTES as usize + FRAME_BYTES + STATE_RECORD_BYTES_MAX];
    let (mut at, end) = (bad_at, reader.written_len_bytes()?);
    // The bad record is read in any case.
    while at < end.max(bad_at + 1).min(reader.len_bytes()) {
        let left_bytes = reader.len_bytes() - at;
        // Chunks overlap by the longest state record, so that a record across the border is found.
        let chunk_bytes = left_bytes.min(CHUNK_BYTES);
        let overlap_bytes = (left_bytes - chunk_bytes).min((FRAME_BYTES + STATE_RECORD_BYTES_MAX) as u64);
        let chunk = &mut buffer[..(chunk_bytes + overlap_bytes) as usize];
        reader.read_into(chunk, at)?;
        if !is_zero(chunk) {
            let bytes = Bytes::copy_from_slice(chunk);
            rest.last_nonzero = bytes.iter().rposition(|byte| *byte != 0).map(|position| at + position as u64);
            for start in (0..chunk_bytes as usize).step_by(8) {
                if rest.proof.is_some() {
                    break;
                }
                let Some(durable) = verified_state(&bytes, start) else { continue };
                let state_at = at + start as u64;
                // A state record can vouch only for bytes before itself. A record that claims more proves nothing.
                if durable.segment_seq == segment_seq
                    && durable.offset_bytes > bad_at
                    && durable.offset_bytes <= state_at
                {
                    rest.proof = Some(DurabilityProof { state_at, durable_offset_bytes: durable.offset_bytes });
                }
            }
        }
        at += chunk_bytes;
    }
    Ok(rest)
}

/// Returns the durable position that the state record at `start` states. `None` if there is no state record, or its
/// checksum is wrong.
fn verified_state(bytes: &Bytes, start: usize) -> Option<FilePosition> {
    let record_at = start + FRAME_BYTES;
    let length_field = u64::from_le_bytes(bytes.get(start..record_at)?.try_into().ok()?);
    let frame = LengthField::parse(length_field)?;
    if frame.record_bytes > STATE_RECORD_BYTES_MAX || record_at + frame.record_bytes > bytes.len() {
        return None;
    }
    let record = Record::parse(&bytes.slice(record_at..record_at + frame.record_bytes))?;
    if record.kind != Some(RecordType::State) {
        return None;
    }
    let state = parse_state(record.data.clone())?;
    let intact = crc32c::crc32c_append(state.chain_before?, &record.data) == record.crc;
    intact
        .then_some(FilePosition { segment_seq: state.durable_segment_seq?, offset_bytes: state.durable_offset_bytes? })
}

/// etcd's test for a torn write: the record at the reader's offset reaches beyond the file, or one of its sectors is
/// all zeros.
fn has_lost_sector(reader: &mut SegmentReader) -> Result<bool, WalError> {
    let offset_bytes = reader.offset_bytes();
    let left_bytes = reader.len_bytes() - offset_bytes;
    let length_field = reader.read(offset_bytes, FRAME_BYTES)?;
    let length_field = u64::from_le_bytes(length_field[..].try_into().expect("eight bytes were read"));
    // A length field lies within one sector, so a torn write leaves it whole. An impossible length is therefore damage.
    let Some(frame) = LengthField::parse(length_field) else { return Ok(false) };
    let end = offset_bytes + frame.total_bytes() as u64;
    if frame.total_bytes() as u64 > left_bytes {
        return Ok(true);
    }
    let mut sector_at = offset_bytes + FRAME_BYTES as u64;
    while sector_at < end {
        let sector_end = (sector_at / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let in_record = (sector_end.min(end) - sector_at) as usize;
        if is_zero(&reader.read(sector_at, in_record)?) {
            return Ok(true);
        }
        sector_at = sector_end;
    }
    Ok(false)
}
