//! Verifies the SHA-256 at the end of a saved snapshot.

use std::path::Path;

use indicatif::ProgressBar;
use quorate_runtime::Rt;
use quorate_runtime::disk::{File, OpenMode};
use sha2::{Digest as _, Sha256};

use crate::disks::progress;
use crate::failure::{Failure, Outcome};

const SHA_BYTES: usize = 32;
const CHUNK_BYTES: usize = 128 << 10;
/// The size of a database is a multiple of this. So the length of a file shows whether a checksum follows.
const SECTOR_BYTES: u64 = 512;

/// What is said of a file without a checksum.
pub const UNCHECKED: &str = "WARNING: the file has no SHA-256, so damage would not show. It is a copy of a member's database, \
                             or a snapshot whose end is cut off.";

/// The result of a successful `verify`. A wrong checksum is an error instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    Right,
    /// The file has no checksum. It was copied from a data directory, or is not a whole snapshot.
    Missing,
}

/// Compares a file with the checksum at its end. A wrong one is an error, with etcdutl's text.
pub fn verify(rt: &Rt, path: &Path) -> Outcome<Checksum> {
    verify_with(rt, path, |bytes| progress::bar("verifying", bytes))
}

/// As [`verify`]. `bar` makes the bar for its progress.
pub fn verify_with(rt: &Rt, path: &Path, bar: fn(u64) -> ProgressBar) -> Outcome<Checksum> {
    let file = rt.open(path, OpenMode::ReadOnly).map_err(Failure::io("open", path))?;
    let len_bytes = file.len_bytes().map_err(Failure::io("stat", path))?;
    if len_bytes % SECTOR_BYTES != SHA_BYTES as u64 {
        return Ok(Checksum::Missing);
    }
    let content_bytes = len_bytes - SHA_BYTES as u64;
    let mut expected = [0; SHA_BYTES];
    file.read_exact_at(&mut expected, content_bytes).map_err(Failure::io("read", path))?;
    let found = sha_of(&*file, path, content_bytes, &bar(content_bytes))?;
    if found == expected {
        return Ok(Checksum::Right);
    }
    let shown = |sum: &[u8]| sum.iter().map(u8::to_string).collect::<Vec<_>>().join(" ");
    Err(Failure::new(format!("expected sha256 [{}], got [{}]", shown(&expected), shown(&found)))
        .advise(format!("{} is damaged, or was not copied completely: use another snapshot", path.display())))
}

/// True if a checksum follows the database. Fails for a length that neither a snapshot nor a database can have.
pub fn is_there(rt: &Rt, path: &Path) -> Outcome<bool> {
    match rt.metadata(path).map_err(Failure::io("stat", path))?.len_bytes % SECTOR_BYTES {
        0 => Ok(false),
        rest if rest == SHA_BYTES as u64 => Ok(true),
        _ => Err(Failure::new(format!("{} does not end with a whole SHA-256", path.display()))
            .advise("It is cut off or damaged: use another snapshot")),
    }
}

fn sha_of(file: &dyn File, path: &Path, content_bytes: u64, bar: &ProgressBar) -> Outcome<[u8; SHA_BYTES]> {
    let mut sum = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut at = 0;
    while at < content_bytes {
        let chunk = &mut buffer[..(content_bytes - at).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(chunk, at).map_err(Failure::io("read", path))?;
        sum.update(&*chunk);
        at += chunk.len() as u64;
        bar.set_position(at);
    }
    Ok(sum.finalize().into())
}
