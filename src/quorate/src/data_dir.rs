//! Inspects the data directory. `main` calls it before it starts a member or a proxy on that directory.
//!
//! A directory that belongs to etcd is refused, with advice on how to migrate. It must stay exactly as it is, so this
//! module only reads, and not even a lock file is created. Later the member itself locks the directory and opens its
//! files.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use quorate_member::{AutoRepair, MemberConfig};

/// The magic number of a bbolt file, little-endian. It follows the header of each of the first two pages.
const BBOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const BBOLT_PAGE_HEADER_BYTES: u64 = 16;
/// The possible page sizes of a bbolt file, which uses the page size of the machine that created it. They locate the
/// second page, which is a copy of the first.
const BBOLT_PAGE_SIZES: [u64; 5] = [4096, 8192, 16384, 32768, 65536];
/// A database consists of whole sectors. A saved snapshot has its SHA-256 after them.
const SECTOR_BYTES: u64 = 512;
const SHA_256_BYTES: u64 = 32;

/// Files that a member of Quorate creates, and etcd does not.
const LOCK_FILE: &str = "quorate.lock";
const DATABASE_FILE: &str = "quorate.redb";

/// A directory that `quorateutl` has not finished writing has this file. `quorateutl convert` keeps the original files
/// in `member.etcd` or `member.quorate`.
const UNFINISHED: &str = quorate_member::offline::UNFINISHED;

/// The content of a usable data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirContent {
    /// There is no member.
    Empty,
    /// There is a member of Quorate.
    Member,
    /// There is a proxy for plain HTTP (`--proxy`).
    Proxy,
}

impl DataDirContent {
    /// The word for this content in etcd's log.
    pub fn name(self) -> &'static str {
        match self {
            DataDirContent::Empty => "empty",
            DataDirContent::Member => "member",
            DataDirContent::Proxy => "proxy",
        }
    }
}

/// The error for a data directory on which no member can start.
#[derive(Debug, PartialEq, Eq)]
pub struct UnusableDataDir {
    /// The problem, and what the operator can do.
    pub why: String,
}

/// Determines the content of the data directory. Logs a warning for unknown files and for directory permissions other
/// than 0700.
pub fn inspect(data_dir: &Path, wal_dir: Option<&Path>) -> Result<DataDirContent, UnusableDataDir> {
    let names = list(data_dir)?;
    warn_if_others_may_read(data_dir);
    let (mut has_member, mut has_proxy, mut is_ours) = (false, false, false);
    for name in names {
        match name.as_str() {
            "member" => has_member = true,
            "proxy" => has_proxy = true,
            // Generated certificates.
            "fixtures" => {}
            LOCK_FILE => is_ours = true,
            // The member refuses an unfinished directory itself.
            UNFINISHED => {}
            name if name.starts_with("member.etcd") || name == "member.quorate" => {}
            _ => tracing::warn!(
                filename = name,
                data_dir = %data_dir.display(),
                "found invalid file under data directory"
            ),
        }
    }
    if has_proxy && has_member {
        return Err(UnusableDataDir { why: "invalid datadir; both member and proxy directories exist".into() });
    }
    if has_proxy {
        return Ok(DataDirContent::Proxy);
    }
    is_ours |= data_dir.join("member").join(LOCK_FILE).exists();
    let snap = data_dir.join("member/snap");
    if snap.join(DATABASE_FILE).exists() {
        check_no_half_restore(data_dir, wal_dir, is_ours)?;
        return Ok(DataDirContent::Member);
    }
    let copy = snap.join("db");
    let has_log = has_log(wal_dir.unwrap_or(&data_dir.join("member/wal")))?;
    if is_quorates(&copy) {
        if has_log {
            // The member repairs its database, if it has peers.
            tracing::warn!(
                file = %copy.display(),
                "{DATABASE_FILE} is missing, but its second name is there; `ln db {DATABASE_FILE}` would bring it back"
            );
            return Ok(DataDirContent::Member);
        }
        let why = format!(
            "{} is a database of Quorate, but {DATABASE_FILE} and the log are missing. Move `member` away, and make a new \
             member from the file: quorateutl snapshot restore FILE --skip-hash-check --data-dir {}",
            copy.display(),
            data_dir.display()
        );
        return Err(UnusableDataDir { why });
    }
    if let Some(sign) = sign_of_etcd(&snap, wal_dir.unwrap_or(&data_dir.join("member/wal")), is_ours)? {
        let log = wal_dir.map(|dir| format!(" --wal-dir {}", dir.display())).unwrap_or_default();
        return Err(UnusableDataDir {
            why: format!(
                "{}: this data directory belongs to etcd and was left untouched. Start with --convert, or run `quorateutl \
                 convert --data-dir {}{log}`, to turn it into one of Quorate with all its keys, also those of the v2 API. \
                 In a cluster of etcd 3.4 or older, stop all members first",
                sign.display(),
                data_dir.display()
            ),
        });
    }
    Ok(if has_member { DataDirContent::Member } else { DataDirContent::Empty })
}

/// True if a directory that [`inspect`] refuses is what a loss has left of a member that can mend itself: only the log
/// on its own volume, or only the second name of the database.
pub(crate) fn is_left_to_mending(member: &MemberConfig) -> bool {
    let has_peers = member.auto_join || member.initial_cluster.len() > 2;
    let is_log_alone = member.wal_dir.is_some() && member.member_dir().try_exists().is_ok_and(|exists| !exists);
    has_peers && member.auto_repair != AutoRepair::Off && is_log_alone
        || member.auto_join && is_quorates(&member.snap_dir().join("db")) && !member.database_path().exists()
}

fn is_quorates(database: &Path) -> bool {
    let mut magic = [0; 4];
    fs::File::open(database).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *b"redb"
}

/// Refuses to found an empty cluster where a restore has probably failed: `member` was moved away, and etcd's tools have
/// refused the directory, because the originals of a conversion are still in it.
pub(crate) fn check_no_failed_restore(data_dir: &Path) -> Result<(), UnusableDataDir> {
    let original = ["member.etcd", "member.quorate"]
        .map(|name| data_dir.join(name))
        .into_iter()
        .find(|dir| dir.join("snap").is_dir());
    match original.filter(|_| !data_dir.join(UNFINISHED).exists()) {
        None => Ok(()),
        Some(original) => Err(UnusableDataDir {
            why: format!(
                "there is no member, but the originals of a conversion are still in {}, and etcdutl restores nothing \
                 beside them. Move them out of the data directory. Then restore again, or start an empty cluster",
                original.display()
            ),
        }),
    }
}

/// Refuses a member's directory in which somebody has meant to restore, but whose start would bring the old state back.
/// `has_run` tells that the directory has a lock file, which a restore does not write.
fn check_no_half_restore(data_dir: &Path, wal_dir: Option<&Path>, has_run: bool) -> Result<(), UnusableDataDir> {
    let copy = data_dir.join("member/snap/db");
    let has_checksum = copy.metadata().is_ok_and(|file| file.len() % SECTOR_BYTES == SHA_256_BYTES);
    if has_checksum && is_bbolt(&copy).map_err(|error| cannot_read(&copy, &error))? {
        let why = format!(
            "{} is a snapshot, but this member's data are in {DATABASE_FILE} and its log. Move the snapshot out of the \
             directory. To restore it, also move `member` away, and run `quorateutl snapshot restore`. If it was copied over \
             that name, it has replaced the database too, which only peers can repair",
            copy.display()
        );
        return Err(UnusableDataDir { why });
    }
    let Some(wal_dir) = wal_dir.filter(|_| !has_run) else { return Ok(()) };
    let usual = data_dir.join("member/wal");
    let identity = |dir: &Path| dir.metadata().ok().map(|dir| (dir.dev(), dir.ino()));
    if has_log(&usual)? && has_log(wal_dir)? && identity(&usual) != identity(wal_dir) {
        let why = format!(
            "{} was restored with its log in member/wal, but --wal-dir {} has another log, which would undo the restore. \
             Move that one away",
            data_dir.display(),
            wal_dir.display()
        );
        return Err(UnusableDataDir { why });
    }
    Ok(())
}

fn has_log(dir: &Path) -> Result<bool, UnusableDataDir> {
    Ok(list(dir)?.iter().any(|name| name.ends_with(".wal")))
}

/// Returns the file that proves that the directory belongs to etcd, if there is one.
fn sign_of_etcd(snap: &Path, wal: &Path, is_ours: bool) -> Result<Option<PathBuf>, UnusableDataDir> {
    let database = snap.join("db");
    if database.exists() && is_bbolt(&database).map_err(|error| cannot_read(&database, &error))? {
        return Ok(Some(database));
    }
    if is_ours {
        return Ok(None);
    }
    // Logs have the same format in Quorate and etcd. The directory has no file that only Quorate creates, so a log or a
    // snapshot in it belongs to etcd.
    let file_of = |dir: &Path, ends: &[&str]| -> Result<Option<PathBuf>, UnusableDataDir> {
        let names = list(dir)?;
        Ok(names.iter().find(|name| ends.iter().any(|end| name.ends_with(end))).map(|name| dir.join(name)))
    };
    match file_of(snap, &[".snap", ".snap.db"])? {
        None => file_of(wal, &[".wal"]),
        found => Ok(found),
    }
}

/// True if the file is a bbolt database. One of its first two pages may be damaged. A file that is too short to tell
/// counts as bbolt.
fn is_bbolt(path: &Path) -> io::Result<bool> {
    let mut file = fs::File::open(path)?;
    let len_bytes = file.metadata()?.len();
    if len_bytes < BBOLT_PAGE_HEADER_BYTES + 4 {
        return Ok(true);
    }
    for page in [0].into_iter().chain(BBOLT_PAGE_SIZES) {
        let at = page + BBOLT_PAGE_HEADER_BYTES;
        if at + 4 > len_bytes {
            break;
        }
        let mut magic = [0; 4];
        file.seek(SeekFrom::Start(at))?;
        file.read_exact(&mut magic)?;
        if magic == BBOLT_MAGIC {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The names in a directory, sorted. A missing directory is empty.
fn list(dir: &Path) -> Result<Vec<String>, UnusableDataDir> {
    let read = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other.map_err(|error| cannot_read(dir, &error)),
    }
}

fn cannot_read(path: &Path, error: &io::Error) -> UnusableDataDir {
    UnusableDataDir { why: format!("failed to list data directory: {}: {error}", path.display()) }
}

fn warn_if_others_may_read(dir: &Path) {
    let Ok(found) = fs::metadata(dir) else { return };
    let mode = found.permissions().mode() & 0o777;
    if found.is_dir() && mode != 0o700 {
        let error = format!(
            "directory {dir:?} exist, but the permission is \"d{}\". The recommended permission is \"-{}\" to prevent \
             possible unprivileged access to the data",
            letters(mode),
            letters(0o700)
        );
        tracing::warn!(error, "check file permission");
    }
}

/// Formats permissions as `ls` does: `rwxr-x---`.
fn letters(mode: u32) -> String {
    (0..9).rev().map(|bit| if mode >> bit & 1 == 1 { ['x', 'w', 'r'][bit as usize % 3] } else { '-' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dir_with(files: &[(&str, &[u8])]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, contents) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, contents).unwrap();
        }
        dir
    }

    fn found(files: &[(&str, &[u8])]) -> Result<DataDirContent, UnusableDataDir> {
        let dir = dir_with(files);
        let before = walk(dir.path());
        let found = inspect(dir.path(), None);
        assert_eq!(walk(dir.path()), before, "the inspection changed a file");
        found
    }

    fn walk(dir: &Path) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                paths.extend(walk(&path));
            }
            paths.push(path);
        }
        paths.sort();
        paths
    }

    fn bbolt(magic_at: usize) -> Vec<u8> {
        let mut file = vec![0; 32768];
        file[magic_at..magic_at + 4].copy_from_slice(&[0xED, 0xDA, 0x0C, 0xED]);
        file
    }

    #[test]
    fn a_directory_is_empty_or_has_a_member() {
        assert_eq!(found(&[]), Ok(DataDirContent::Empty));
        assert_eq!(inspect(Path::new("/nonexistent/data"), None), Ok(DataDirContent::Empty));
        assert_eq!(found(&[("stray", b"x")]), Ok(DataDirContent::Empty));
        assert_eq!(
            found(&[("quorate.lock", b""), ("member/snap/quorate.redb", b"x"), ("member/wal/0-0.wal", b"x")]),
            Ok(DataDirContent::Member)
        );
        // An etcd was started on it once.
        assert_eq!(
            found(&[("member/snap/quorate.redb", b"x"), ("member/snap/db", &bbolt(16))]),
            Ok(DataDirContent::Member)
        );
    }

    #[test]
    fn etcds_directory_is_refused_and_the_error_names_the_file() {
        let refused = |files: &[(&str, &[u8])], name: &str| {
            let why = found(files).unwrap_err().why;
            assert!(why.contains(name) && why.contains("belongs to etcd"), "{why}");
            assert!(why.contains("--convert") && why.contains("quorateutl convert --data-dir"), "{why}");
        };
        refused(&[("member/snap/db", &bbolt(16))], "member/snap/db");
        refused(&[("member/snap/db", &bbolt(4096 + 16))], "member/snap/db");
        refused(&[("member/snap/db", &bbolt(16384 + 16))], "member/snap/db");
        refused(&[("member/snap/db", b"short")], "member/snap/db");
        refused(&[("quorate.lock", b""), ("member/snap/db", &bbolt(16))], "member/snap/db");
        refused(&[("member/snap/0000000000000002-0000000000000005.snap", b"x")], ".snap");
        refused(&[("member/wal/0000000000000000-0000000000000000.wal", b"x")], ".wal");
    }

    #[test]
    fn a_separate_log_directory_is_inspected_too() {
        let wal = dir_with(&[("0000000000000000-0000000000000000.wal", b"x")]);
        let data = dir_with(&[]);
        let why = inspect(data.path(), Some(wal.path())).unwrap_err().why;
        assert!(why.contains(".wal") && why.contains(&format!("--wal-dir {}`", wal.path().display())), "{why}");
    }

    #[test]
    fn a_directory_belongs_to_a_proxy_or_to_a_member() {
        assert_eq!(found(&[("proxy/cluster", b"{}")]), Ok(DataDirContent::Proxy));
        assert_eq!(
            found(&[("proxy/cluster", b"{}"), ("member/x", b"")]).unwrap_err().why,
            "invalid datadir; both member and proxy directories exist"
        );
    }

    #[test]
    fn permissions_are_shown_as_letters() {
        assert_eq!((letters(0o700).as_str(), letters(0o754).as_str()), ("rwx------", "rwxr-xr--"));
    }
}
