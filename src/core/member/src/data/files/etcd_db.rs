//! Keeps the name of etcd's database, `member/snap/db`, as a hard link to this member's database.
//!
//! - Scripts take a directory without that name for a lost volume, and remove its member.
//! - Guides copy the file as the last resort. The copy is then the real database, which `quorateutl snapshot restore`
//!   accepts.
//! - An etcd that is started on the directory cannot open the file, and ends before it has changed anything.
//!
//! On a file system without hard links it is a symbolic link, and without any links a short text that says what to do.

use std::io;
use std::path::Path;

use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file, remove_all};
use quorate_store::second_name;

/// The name of Quorate's database in `member/snap`.
pub const DATABASE: &str = "quorate.redb";

/// The content of `db` on a file system without links.
pub const NO_DATABASE: &str = "This file has no data. The directory belongs to Quorate, whose database is quorate.redb \
                               beside this file. Copy that one instead, or use `quoratectl snapshot save`.\n";

/// The name under which a database of etcd is kept that was found beside Quorate's.
const LEFT_BY_ETCD: &str = "db.left-by-etcd";

/// The number at offset 16 of the first two pages of a bbolt file.
const BBOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
/// Where those pages may begin. bbolt uses the page size of the machine that has created the file.
const BBOLT_PAGES: [u64; 6] = [0, 4096, 8192, 16384, 32768, 65536];

/// What the file `db` is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DbFile {
    /// There is none.
    #[default]
    Missing,
    /// A database of Quorate.
    Redb,
    /// A database of etcd, or a file that is too short to tell.
    Bolt,
    /// A database of etcd with the checksum of a saved snapshot.
    Snapshot,
    /// Anything else, such as [`NO_DATABASE`].
    Other,
}

impl DbFile {
    /// `has_database` says that `quorate.redb` is beside the file, which is then most likely its second name.
    pub(super) fn read(rt: &Rt, path: &Path, has_database: bool) -> io::Result<Self> {
        if !rt.exists(path)? {
            return Ok(Self::Missing);
        }
        let file = rt.open(path, OpenMode::ReadOnly)?;
        let len_bytes = file.len_bytes()?;
        let has_at = |offset: u64, magic: [u8; 4]| -> io::Result<bool> {
            let mut found = [0; 4];
            Ok(offset + 4 <= len_bytes && file.read_exact_at(&mut found, offset).map(|()| found == magic)?)
        };
        if has_at(0, *b"redb")? {
            return Ok(Self::Redb);
        }
        // A database consists of whole sectors, and a saved snapshot has its SHA-256 after them.
        let kind = if len_bytes % 512 == 32 { Self::Snapshot } else { Self::Bolt };
        // The first page may be damaged. But a damaged second name may have any value at the place of the second page.
        for page in if has_database && kind == Self::Bolt { &BBOLT_PAGES[..1] } else { &BBOLT_PAGES } {
            if len_bytes < 20 || has_at(page + 16, BBOLT_MAGIC)? {
                return Ok(kind);
            }
        }
        Ok(Self::Other)
    }

    /// True if etcd has written the file.
    pub fn is_etcds(self) -> bool {
        matches!(self, Self::Bolt | Self::Snapshot)
    }
}

/// True if an etcd has left its database beside Quorate's.
fn is_left_by_etcd(rt: &Rt, snap_dir: &Path) -> io::Result<bool> {
    DbFile::read(rt, &snap_dir.join("db"), true).map(DbFile::is_etcds)
}

/// True if `db` is another database of Quorate than the one beside it.
pub fn is_other_database(rt: &Rt, snap_dir: &Path) -> io::Result<bool> {
    Ok(second_name::is_foreign(&**rt, &snap_dir.join(DATABASE))? && !is_left_by_etcd(rt, snap_dir)?)
}

/// Makes `db` a link again if it is an equal file, as in a copy of the directory. Opening the database would make the two
/// differ.
pub fn link_equal_copy(rt: &Rt, snap_dir: &Path) -> io::Result<()> {
    let is_equal = second_name::is_database(&**rt, &snap_dir.join("db"))
        && !second_name::is_foreign(&**rt, &snap_dir.join(DATABASE))?;
    if is_equal { link(rt, snap_dir) } else { Ok(()) }
}

/// Gives the database in `snap_dir` its second name, durably. A database that an etcd has left there is renamed. Call
/// it only after the member's own files were found whole.
pub fn link(rt: &Rt, snap_dir: &Path) -> io::Result<()> {
    let path = snap_dir.join("db");
    if is_left_by_etcd(rt, snap_dir)? {
        let kept = second_name::keep_as(&**rt, &path, LEFT_BY_ETCD)?;
        tracing::warn!(
            file = %kept.display(),
            "an etcd was started on this data directory, and has left a database that is not needed; remove it"
        );
    }
    // This replaces the symbolic link of an older release, and the second file in a copy of the directory.
    match second_name::give(&**rt, &snap_dir.join(DATABASE)) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
        given => return given.and_then(|()| rt.sync_dir(snap_dir)),
    }
    if rt.exists(&path)? {
        let is_text = || -> io::Result<bool> {
            let is_as_long = rt.metadata(&path)?.len_bytes == NO_DATABASE.len() as u64;
            Ok(is_as_long && read_file(&**rt, &path)? == NO_DATABASE.as_bytes())
        };
        if rt.real_path(&path)? == rt.real_path(&snap_dir.join(DATABASE))? || is_text()? {
            return Ok(());
        }
    }
    let new = snap_dir.join("db.new");
    remove_all(&**rt, &new)?;
    match rt.symlink(Path::new(DATABASE), &new) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            let file = rt.open(&new, OpenMode::CreateNew)?;
            file.write_all_at(NO_DATABASE.as_bytes(), 0)?;
            file.sync_all()?;
        }
        linked => linked?,
    }
    rt.rename(&new, &path)?;
    rt.sync_dir(snap_dir)
}
