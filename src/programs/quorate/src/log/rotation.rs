//! Rotates the log file.
//!
//! The file names are those of etcd (lumberjack), because operators' scripts know them. `etcd.log` is the current file.
//! When it is full, it is renamed to `etcd-2026-11-23T01-02-03.456.log`, and gets the suffix `.gz` when it is
//! compressed. The age of a file follows from its name, never from its timestamps. Files with other names are left
//! alone.
//!
//! A separate thread removes and compresses old files. That can take seconds for a hundred megabytes, and must not
//! delay log lines. If the process ends meanwhile, the next start finishes the work.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fmt, io, thread};

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Zoned};
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};

const MEGABYTE: u64 = 1024 * 1024;

/// Permissions of a new log file; after a rotation, the new file gets those of the old one.
const MODE: u32 = 0o600;

/// Permissions of a folder that is created for the log.
const FOLDER_MODE: u32 = 0o755;

/// The format of the time in a file name. [`READ_FORM`] parses it.
const WRITE_FORM: &str = "%Y-%m-%dT%H-%M-%S.%3f";
const READ_FORM: &str = "%Y-%m-%dT%H-%M-%S%.f";

/// A log that has no room is not rotated, but its files must still age.
const CLEAN_INTERVAL: Duration = Duration::from_secs(3600);

/// The suffix of compressed files.
const COMPRESSED: &str = ".gz";

/// The value of `--log-rotation-config-json`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RotationConfig {
    /// Largest size of a file in megabytes; 0 means 100.
    maxsize: u32,
    /// Days after which rotated files are removed; 0 keeps them.
    maxage: u32,
    /// Number of rotated files to keep; 0 keeps all.
    maxbackups: u32,
    /// Whether file names have the local time instead of UTC.
    localtime: bool,
    /// Whether rotated files are compressed.
    compress: bool,
    /// Unknown names in the JSON object. They are ignored, with a warning.
    pub unknown: Vec<String>,
}

/// Follows Go's rules for JSON: names in upper or lower case, `null` changes nothing, and the last value of a name
/// counts.
impl<'de> Deserialize<'de> for RotationConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ConfigVisitor;

        impl<'de> Visitor<'de> for ConfigVisitor {
            type Value = RotationConfig;

            fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
                text.write_str("an object such as {\"maxsize\": 100}")
            }

            fn visit_unit<E>(self) -> Result<RotationConfig, E> {
                Ok(RotationConfig::default())
            }

            fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<RotationConfig, A::Error> {
                fn take<'de, A: MapAccess<'de>, T: Deserialize<'de>>(
                    members: &mut A,
                    into: &mut T,
                ) -> Result<(), A::Error> {
                    if let Some(value) = members.next_value::<Option<T>>()? {
                        *into = value;
                    }
                    Ok(())
                }
                let mut config = RotationConfig::default();
                while let Some(name) = members.next_key::<String>()? {
                    match name.to_ascii_lowercase().as_str() {
                        "maxsize" => take(&mut members, &mut config.maxsize)?,
                        "maxage" => take(&mut members, &mut config.maxage)?,
                        "maxbackups" => take(&mut members, &mut config.maxbackups)?,
                        "localtime" => take(&mut members, &mut config.localtime)?,
                        "compress" => take(&mut members, &mut config.compress)?,
                        _ => {
                            members.next_value::<IgnoredAny>()?;
                            config.unknown.push(name);
                        }
                    }
                }
                Ok(config)
            }
        }

        deserializer.deserialize_any(ConfigVisitor)
    }
}

impl RotationConfig {
    /// Parses the value of the flag.
    pub fn parse(json: &str) -> Result<Self, String> {
        serde_json::from_str(json).map_err(|error| match error.classify() {
            serde_json::error::Category::Data => format!("invalid log rotation config: {error}"),
            _ => format!("improperly formatted log rotation config: {error}"),
        })
    }

    fn max_bytes(&self) -> u64 {
        u64::from(if self.maxsize == 0 { 100 } else { self.maxsize }) * MEGABYTE
    }

    fn now(&self) -> DateTime {
        let zone = if self.localtime { TimeZone::system() } else { TimeZone::UTC };
        Zoned::now().with_time_zone(zone).datetime()
    }
}

/// Rotates one log file.
pub struct Rotation {
    names: LogFileNames,
    config: RotationConfig,
    /// The largest size of a file.
    pub max_bytes: u64,
    /// Wakes the thread that removes and compresses rotated files.
    cleaner: mpsc::Sender<()>,
}

impl Rotation {
    /// Begins to clean up the rotated files of `path`, whose folders are created if they are missing.
    pub fn start(path: &Path, config: RotationConfig) -> io::Result<Self> {
        let names = LogFileNames::of(path);
        names.open(MODE)?;
        let (cleaner, wanted) = mpsc::channel();
        let (its_names, its_config) = (names.clone(), config.clone());
        thread::Builder::new().name("log-files".to_owned()).spawn(move || {
            loop {
                if let Err(error) = its_names.clean(&its_config, its_config.now()) {
                    tracing::warn!(%error, "cannot remove or compress rotated log files");
                }
                if wanted.recv_timeout(CLEAN_INTERVAL) == Err(mpsc::RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        })?;
        Ok(Self { names, max_bytes: config.max_bytes(), config, cleaner })
    }

    /// Opens the current file to append to it.
    pub fn open(&self) -> io::Result<File> {
        self.names.open(MODE)
    }

    /// Renames the `current` file, and returns the next one.
    pub fn rotate(&self, current: &File) -> io::Result<File> {
        let mode = current.metadata()?.permissions().mode();
        fs::rename(&self.names.path, self.names.free_name(self.config.now()))?;
        // Cannot fail: the thread runs until this sender is dropped.
        let _ = self.cleaner.send(());
        self.names.open(mode)
    }

    /// The size of all rotated files. One that is removed meanwhile counts as empty.
    pub fn rotated_bytes(&self) -> io::Result<u64> {
        let bytes = |file: RotatedFile| fs::metadata(self.names.folder().join(file.name)).map_or(0, |it| it.len());
        Ok(self.names.rotated_files()?.into_iter().map(bytes).sum())
    }
}

/// The naming scheme of the log's files.
#[derive(Clone)]
struct LogFileNames {
    path: PathBuf,
    /// The parts of a rotated file's name before and after its time.
    prefix: String,
    suffix: String,
}

/// A log file that was rotated.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RotatedFile {
    at: DateTime,
    name: String,
}

impl RotatedFile {
    fn is_compressed(&self) -> bool {
        self.name.ends_with(COMPRESSED)
    }

    /// The name without the suffix of compressed files.
    fn plain_name(&self) -> &str {
        self.name.strip_suffix(COMPRESSED).unwrap_or(&self.name)
    }
}

impl LogFileNames {
    fn of(path: &Path) -> Self {
        let part = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let suffix = path.extension().map_or_else(String::new, |extension| format!(".{}", part(Some(extension))));
        Self { path: path.to_owned(), prefix: format!("{}-", part(path.file_stem())), suffix }
    }

    fn folder(&self) -> &Path {
        self.path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    /// Opens the current file to append to it. `mode` applies if the file is new.
    fn open(&self, mode: u32) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(self.folder())?;
        OpenOptions::new().append(true).create(true).mode(mode).open(&self.path)
    }

    /// Returns an unused name for a file that is rotated at `at`. If the name is taken, the time is advanced by
    /// milliseconds.
    fn free_name(&self, at: DateTime) -> PathBuf {
        let named = |milliseconds| {
            let at = at.saturating_add(Span::new().milliseconds(milliseconds));
            self.folder().join(format!("{}{}{}", self.prefix, at.strftime(WRITE_FORM), self.suffix))
        };
        let taken = |path: &PathBuf| path.exists() || Path::new(&format!("{}{COMPRESSED}", path.display())).exists();
        (0..).map(named).find(|path| !taken(path)).expect("one of the following milliseconds is unused")
    }

    /// The rotated files, newest first.
    fn rotated_files(&self) -> io::Result<Vec<RotatedFile>> {
        let mut rotated_files = Vec::new();
        for entry in fs::read_dir(self.folder())? {
            let Ok(name) = entry?.file_name().into_string() else { continue };
            let plain = name.strip_suffix(COMPRESSED).unwrap_or(&name);
            let time = plain.strip_prefix(&self.prefix).and_then(|rest| rest.strip_suffix(&self.suffix));
            if let Some(Ok(at)) = time.map(|time| DateTime::strptime(READ_FORM, time)) {
                rotated_files.push(RotatedFile { at, name });
            }
        }
        rotated_files.sort_by(|left, right| (right.at, &right.name).cmp(&(left.at, &left.name)));
        Ok(rotated_files)
    }

    /// Removes old rotated files, and compresses the others if configured.
    fn clean(&self, config: &RotationConfig, now: DateTime) -> io::Result<()> {
        let oldest = now.saturating_sub(Span::new().days(i64::from(config.maxage)));
        let mut kept = Vec::<String>::new();
        for aside in self.rotated_files()? {
            // A file and its half-written compressed form count as one.
            if kept.last().is_none_or(|last| last != aside.plain_name()) {
                kept.push(aside.plain_name().to_owned());
            }
            let is_one_too_many = config.maxbackups > 0 && kept.len() > config.maxbackups as usize;
            let is_too_old = config.maxage > 0 && aside.at < oldest;
            let path = self.folder().join(&aside.name);
            if is_one_too_many || is_too_old {
                fs::remove_file(path)?;
            } else if config.compress && !aside.is_compressed() {
                compress(&path)?;
            }
        }
        Ok(())
    }
}

/// Compresses the file at `path`, and then removes it. An unfinished compressed file is overwritten.
fn compress(path: &Path) -> io::Result<()> {
    let mut plain = File::open(path)?;
    let into = format!("{}{COMPRESSED}", path.display());
    let mode = plain.metadata()?.permissions().mode();
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&into)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    let written = io::copy(&mut plain, &mut encoder).and_then(|_| encoder.finish()).and_then(|file| file.sync_all());
    if let Err(error) = written {
        // Only the incomplete `.gz` file is removed. The original file stays, so nothing is lost.
        let _ = fs::remove_file(&into);
        return Err(error);
    }
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::super::file::LogFile;
    use super::*;

    fn rotating(path: &Path, config: &RotationConfig, max_bytes: u64) -> LogFile {
        let mut file = LogFile::open(path, MODE, Some(config)).unwrap();
        file.rotation.as_mut().unwrap().max_bytes = max_bytes;
        file
    }

    fn config(json: &str) -> RotationConfig {
        RotationConfig::parse(json).unwrap()
    }

    fn listed(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn at(hour: i8) -> DateTime {
        jiff::civil::date(2026, 11, 23).at(hour, 2, 3, 456_000_000)
    }

    #[test]
    fn a_full_file_is_rotated_and_no_line_is_lost_or_torn() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("etcd.log");
        fs::write(&path, "from before\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let mut file = rotating(&path, &RotationConfig::default(), 100);
        let lines: Vec<String> = (0..30).map(|number| format!("line number {number:04}\n")).collect();
        for line in &lines {
            file.write(line.as_bytes()).unwrap();
        }
        let names = listed(folder.path());
        assert_eq!(names.len(), 6, "{names:?}: each takes five lines");
        assert_eq!(names.last().unwrap(), "etcd.log");
        let mut whole = String::new();
        for name in &names {
            let file = folder.path().join(name);
            assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
            let text = fs::read_to_string(file).unwrap();
            assert!(text.len() <= 100 && text.ends_with('\n'), "{name}: {text:?}");
            whole += &text;
        }
        assert_eq!(whole, format!("from before\n{}", lines.concat()));
    }

    #[test]
    fn settings_are_read_as_go_reads_json() {
        let all =
            RotationConfig { maxsize: 10, maxage: 2, maxbackups: 3, localtime: true, compress: true, unknown: vec![] };
        for json in [
            r#"{"maxsize": 10, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}"#,
            r#"{"MaxSize":10,"MaxAge":2,"MaxBackups":3,"LocalTime":true,"Compress":true}"#,
            r#"{"MAXSIZE":7,"maxAge":2,"Maxbackups":3,"localTime":true,"COMPRESS":true,"maxsize":10,"MaxSize":null}"#,
        ] {
            assert_eq!(config(json), all, "{json}");
        }
        assert_eq!(config("null"), RotationConfig::default());
        assert_eq!(config("{}").max_bytes(), 100 * MEGABYTE);
        assert_eq!(config(r#"{"max-size": {"x": [1]}, "filename": "y"}"#).unknown, ["max-size", "filename"]);
        for (json, why) in [
            (r#"{"maxsize": true}"#, "invalid"),
            (r#"{"MaxSize": "10"}"#, "invalid"),
            (r#"{"MaxSize": -1}"#, "invalid"),
            (r#"{"MaxSize": 1.5}"#, "invalid"),
            ("[]", "invalid"),
            (r#"{"maxsize": 1"#, "improperly formatted"),
            ("", "improperly formatted"),
            ("{} {}", "improperly formatted"),
        ] {
            let told = RotationConfig::parse(json).unwrap_err();
            assert!(told.starts_with(&format!("{why} log rotation config: ")), "{json}: {told}");
        }
    }

    #[test]
    fn folders_are_made_for_a_new_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("var/log/etcd.log");
        let mut file = rotating(&path, &RotationConfig::default(), 1);
        file.write(b"first\n").unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(path.parent().unwrap()), mode(&path)), (0o755, 0o600));
        // Someone removes the folder with all its files.
        fs::remove_dir_all(folder.path().join("var")).unwrap();
        file.write(b"second\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"second\n");
    }

    #[test]
    fn a_removed_file_is_created_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let mut file = rotating(&path, &RotationConfig::default(), 10);
        file.write(b"123456789\n").unwrap();
        fs::remove_file(&path).unwrap();
        file.write(b"next\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"next\n");
        assert_eq!(listed(folder.path()), ["log"]);
    }

    #[test]
    fn a_line_longer_than_a_file_may_be_is_written_whole() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let mut file = rotating(&path, &RotationConfig::default(), 10);
        file.write(&[b'x'; 50]).unwrap();
        file.write(b"short").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"short");
        assert_eq!(listed(folder.path()).len(), 2);
    }

    #[test]
    fn surplus_and_old_files_are_removed_and_other_files_stay() {
        let folder = tempfile::tempdir().unwrap();
        let names = LogFileNames::of(&folder.path().join("etcd.log"));
        let aside = |hour: i8| names.free_name(at(hour));
        for hour in [1, 5, 3, 7] {
            fs::write(aside(hour), "").unwrap();
        }
        fs::write(folder.path().join("etcd-2026-11-23T07-02-03.456.log.gz"), "half").unwrap();
        for other in
            ["etcd.log", "etcd-yesterday.log", "etcd2-2026-11-23T01-02-03.456.log", "etcd-2026-11-23T01-02-03.456.txt"]
        {
            fs::write(folder.path().join(other), "").unwrap();
        }
        names.clean(&config(r#"{"maxbackups": 3}"#), at(8)).unwrap();
        let left = listed(folder.path());
        assert_eq!(left.len(), 8, "{left:?}: a file and its compressed form count as one");
        assert!(!left.contains(&"etcd-2026-11-23T01-02-03.456.log".to_owned()));
        names.clean(&config(r#"{"maxage": 1}"#), at(4).saturating_add(Span::new().days(1))).unwrap();
        assert_eq!(
            listed(folder.path()),
            [
                "etcd-2026-11-23T01-02-03.456.txt",
                "etcd-2026-11-23T05-02-03.456.log",
                "etcd-2026-11-23T07-02-03.456.log",
                "etcd-2026-11-23T07-02-03.456.log.gz",
                "etcd-yesterday.log",
                "etcd.log",
                "etcd2-2026-11-23T01-02-03.456.log",
            ]
        );
    }

    #[test]
    fn a_file_is_compressed_once_and_can_be_read_again() {
        let folder = tempfile::tempdir().unwrap();
        let names = LogFileNames::of(&folder.path().join("log"));
        fs::write(names.free_name(at(1)), "the lines").unwrap();
        for _ in 0..2 {
            names.clean(&config(r#"{"compress": true}"#), at(2)).unwrap();
            assert_eq!(listed(folder.path()), ["log-2026-11-23T01-02-03.456.gz"]);
        }
        let mut text = String::new();
        let file = File::open(folder.path().join("log-2026-11-23T01-02-03.456.gz")).unwrap();
        GzDecoder::new(file).read_to_string(&mut text).unwrap();
        assert_eq!(text, "the lines");
        assert!(names.free_name(at(1)).ends_with("log-2026-11-23T01-02-03.457"), "the name is taken");
    }

    #[test]
    fn old_files_are_cleaned_up_after_each_rotation_and_at_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("etcd.log");
        for hour in 1..4 {
            fs::write(LogFileNames::of(&path).free_name(at(hour)), "").unwrap();
        }
        let mut file = rotating(&path, &config(r#"{"maxbackups": 1, "compress": true}"#), 10);
        file.write(b"123456789\n").unwrap();
        file.write(b"next\n").unwrap();
        for _ in 0..500 {
            let names = listed(folder.path());
            if names.len() == 2 && names[0].ends_with(".log.gz") {
                return;
            }
            thread::sleep(Duration::from_millis(10));
        }
        panic!("after five seconds: {:?}", listed(folder.path()));
    }
}
