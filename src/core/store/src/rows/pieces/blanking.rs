//! Removes the value of a compacted row from the table `base`, where it stays as the dictionary of its followers.
//!
//! Each byte that no follower copies becomes zero. What remains is a part of rows that still exist. The followers are
//! not written again, so a compaction writes at most one base for a deleted row, and older programs read the result.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_runtime::{mark, work};
use redb::{ReadableTable, WriteTransaction};

use super::{BASE, BLOCK, BaseRecord, PART, Piece, PieceKey, cut};
use crate::database::dense;
use crate::database::format::{self, RowKey, StoredRow};
use crate::mvcc::revision::RowRevision;
use crate::rows::KEY;
use crate::rows::packing::{self, PackedRow};

/// A compacted base while its followers are looked for.
struct Blanking {
    rows: u64,
    rows_found: u64,
    bytes_in_pieces: usize,
    old: Vec<u8>,
    new: Vec<u8>,
}

/// Blanks those of `bases` whose own row is deleted. `bases` rise, and all have rows left. The inner error says
/// what is damaged.
pub(super) fn run(transaction: &WriteTransaction, bases: &[RowRevision]) -> Result<Result<(), String>, redb::Error> {
    let keys = transaction.open_table(KEY)?;
    let mut waiting = Vec::new();
    for base in bases.iter().rev() {
        if keys.get(&format::row_key(*base))?.is_none() {
            waiting.push(*base);
        }
    }
    // The followers of several bases are mingled, so one scan serves all bases that it passes.
    let mut open = BTreeMap::new();
    while let Some(&first) = waiting.last() {
        for entry in keys.range::<&RowKey>(&format::row_key(first)..)? {
            let (key, value) = entry?;
            let row = format::row_revision(key.value());
            work::on_bytes(value.value().len());
            let damaged = || Ok(Err(format!("table key, row {row}: checksum mismatch, or it cannot be decompressed")));
            while let Some(base) = waiting.pop_if(|base| *base < row) {
                let Some(blanking) = read_base(transaction, base)? else {
                    return Ok(Err(format!("table base, row {base}: missing, or checksum mismatch")));
                };
                open.insert(base, blanking);
            }
            let Some(stored) = format::read_row(key.value(), value.value()) else { return damaged() };
            let StoredRow::Packed(packed @ PackedRow { base: Some(base), .. }) = stored else { continue };
            let Some(blanking) = open.get_mut(&base) else { continue };
            let stored = stored_bytes(transaction, row, &packed)?;
            if stored.and_then(|stored| packed.keep_copied(&stored, &blanking.old, &mut blanking.new)).is_none() {
                return damaged();
            }
            blanking.rows_found += 1;
            if blanking.rows_found == blanking.rows {
                write_base(transaction, base, blanking)?;
                open.remove(&base);
                if open.is_empty() {
                    break;
                }
            }
        }
        if let Some(base) = open.keys().next().or(waiting.last().filter(|next| **next == first)) {
            return Ok(Err(format!("table base, row {base}: counts more rows than name it")));
        }
    }
    Ok(Ok(()))
}

/// `None` if the base is damaged.
fn read_base(transaction: &WriteTransaction, base: RowRevision) -> Result<Option<Blanking>, redb::Error> {
    let key = format::row_key(base);
    let value = transaction.open_table(BASE)?.get(&key)?.map(|value| value.value().to_vec()).unwrap_or_default();
    let Some(BaseRecord { rows, packed }) = BaseRecord::read(&key, &value) else { return Ok(None) };
    let old = stored_bytes(transaction, base, &packed)?.and_then(|stored| packed.unpack(stored, &[]));
    let bytes_in_pieces = packed.bytes_in_pieces();
    Ok(old.map(|old| Blanking { rows, rows_found: 0, bytes_in_pieces, new: vec![0; old.len()], old }))
}

/// `None` if a piece is missing or damaged.
fn stored_bytes<'a>(
    transaction: &WriteTransaction,
    row: RowRevision,
    packed: &PackedRow<'a>,
) -> Result<Option<Cow<'a, [u8]>>, redb::Error> {
    if packed.bytes_in_pieces() == 0 {
        return Ok(Some(Cow::Borrowed(packed.inline)));
    }
    work::on_bytes(packed.stored_len);
    let (blocks, parts, mut stored) = (transaction.open_table(BLOCK)?, transaction.open_table(PART)?, Vec::new());
    for piece in cut(packed.bytes_in_pieces()) {
        let key = piece.key(row);
        let value = if piece.is_block { &blocks } else { &parts }.get(&key)?;
        match value.as_ref().and_then(|value| format::opened(piece.table(), &key, value.value())) {
            Some(bytes) if bytes.len() == piece.bytes.len() => stored.extend_from_slice(bytes),
            _ => return Ok(None),
        }
    }
    Ok(Some(Cow::Owned(stored)))
}

/// Replaces the record and the pieces of a base, unless its followers copy all that it has.
fn write_base(transaction: &WriteTransaction, base: RowRevision, blanking: &Blanking) -> Result<(), redb::Error> {
    if blanking.new == blanking.old {
        return Ok(());
    }
    mark!("base_blanked");
    let (mut blocks, mut parts) = (transaction.open_table(BLOCK)?, transaction.open_table(PART)?);
    let mut old_parts: Vec<PieceKey> = Vec::new();
    for piece in cut(blanking.bytes_in_pieces) {
        if piece.is_block { drop(blocks.remove(&piece.key(base))?) } else { old_parts.push(piece.key(base)) }
    }
    assert_eq!(dense::remove(&mut parts, &old_parts, |_, _| {})?, None, "this transaction has read the parts");

    let stored = packing::compress(&blanking.new, &[]).map_or(Cow::Borrowed(&blanking.new[..]), Cow::Owned);
    let inline = if stored.len() <= packing::inline_bytes_max() { &stored[..] } else { &[] };
    let packed = PackedRow { encoded_len: blanking.new.len(), stored_len: stored.len(), base: None, inline };
    let mut parts = dense::Inserter::new(&mut parts, &Piece { is_block: false, bytes: 0..0 }.key(base))?;
    super::put_pieces(&mut blocks, &mut parts, base, &stored[..packed.bytes_in_pieces()])?;
    parts.finish()?;
    let key = format::row_key(base);
    transaction.open_table(BASE)?.insert(&key, &BaseRecord { rows: blanking.rows, packed }.sealed(&key)[..])?;
    Ok(())
}
