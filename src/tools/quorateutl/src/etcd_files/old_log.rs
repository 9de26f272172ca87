//! Adds padding to the log of etcd 2, whose records have none. Since etcd 3.0 each record begins at a multiple of eight
//! bytes. `convert` and `backup` call `pad` on a read-only overlay before they open a log of etcd.
//!
//! An etcd 3 goes on writing in the file that an etcd 2 has begun. So one file can have records of both kinds.

use std::path::Path;

use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;

use crate::failure::{Failure, Outcome};

/// The length of the field before each record.
const LENGTH_BYTES: u64 = 8;

/// Adds the missing padding to all files of a log. Checksums cover the records only, and stay valid. `rt` must be
/// read-only, so that the files on the disk do not change.
pub fn pad(rt: &Rt, wal_dir: &Path) -> Outcome {
    let names = rt.list_dir(wal_dir).map_err(Failure::io("open", wal_dir))?;
    for path in names.iter().filter(|name| name.ends_with(".wal")).map(|name| wal_dir.join(name)) {
        let padded = || -> std::io::Result<()> {
            let file = rt.open(&path, OpenMode::ReadWrite)?;
            let mut old = vec![0; usize::try_from(file.len_bytes()?).map_err(std::io::Error::other)?];
            file.read_exact_at(&mut old, 0)?;
            if let Some(new) = padded(&old) {
                file.set_len(0)?;
                file.write_all_at(&new, 0)?;
            }
            Ok(())
        };
        padded().map_err(Failure::io("read", &path))?;
    }
    Ok(())
}

/// Returns the file with padding. `None` if no padding is missing. A record that is cut off at the end of the file was
/// never acknowledged, and is left out, as in etcd 2.
fn padded(file: &[u8]) -> Option<Vec<u8>> {
    let (mut new, mut rest, mut is_changed) = (Vec::new(), file, false);
    while let Some((field, after)) = rest.split_first_chunk() {
        let field = u64::from_le_bytes(*field);
        let (record_bytes, top) = ((field & (u64::MAX >> 8)) as usize, field >> 56);
        let padding = if top & 0x80 == 0 { 0 } else { (top & 7) as usize };
        if field == 0 || after.len() < record_bytes + padding {
            break;
        }
        let missing = (record_bytes + padding).wrapping_neg() % LENGTH_BYTES as usize;
        is_changed |= missing > 0;
        let top = match padding + missing {
            0 => 0,
            padding => 0x80 | padding as u64,
        };
        new.extend((top << 56 | record_bytes as u64).to_le_bytes());
        new.extend(&after[..record_bytes + padding]);
        new.extend(&[0; 8][..missing]);
        rest = &after[record_bytes + padding..];
    }
    is_changed.then_some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(length: u64, data: &[u8], padding: usize) -> Vec<u8> {
        [&length.to_le_bytes(), data, &[0; 8][..padding]].concat()
    }

    #[test]
    fn missing_padding_is_added_and_a_torn_end_is_left_out() {
        let (old, new) = (record(4, b"abcd", 0), record(0x84 << 56 | 4, b"abcd", 4));
        let (full, late) = (record(8, b"12345678", 0), record(0x83 << 56 | 5, b"later", 3));
        let file = [&old[..], &full, &late, &old[..10]].concat();
        assert_eq!(padded(&file).unwrap(), [&new[..], &full, &late].concat());
        assert_eq!(padded(&[&new[..], &full, &late, &[0; 64]].concat()), None);
    }
}
