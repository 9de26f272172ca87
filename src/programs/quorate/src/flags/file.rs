//! Reads the configuration file: YAML or JSON, with etcd's keys.
//!
//! If there is a file, flags and variables are ignored (etcd `server/etcdmain/config.go`). Most keys are the names of
//! flags; `FILE_KEYS` has the others. Values have the types of etcd's structures (`server/embed/config.go`), which
//! differ from those of the flags: durations are numbers of nanoseconds, and some lists are YAML lists. Durations that
//! etcd lacks can have a unit. [`yaml`] parses the text.
//!
//! etcd ignores unknown keys, and reads some texts as other values: the name `007` becomes `7`. Here a text is used as
//! written. The log has a [`FileWarning`] for everything that the author of the file probably did not intend.
//! `protections` decides which of these mistakes stop the start.

use std::collections::BTreeMap;
use std::fs;

use quorate_types::{GoDuration, Quoted, io_error_text};

use super::table::{self, Flag};
use super::value::{FlagType, FlagValue};
use super::yaml::{self, Scalar, ScalarValue, YamlNode, YamlWarning};
use super::{Origin, Settings};

/// Flags whose key in the file differs from their name, as pairs of name and key.
const FILE_KEYS: &[(&str, &str)] = &[
    ("socket-reuse-port", "socket-options.reuse-port"),
    ("socket-reuse-address", "socket-options.reuse-address"),
    ("discovery-endpoints", "discovery-config.client.endpoints"),
    ("discovery-token", "discovery-config.token"),
    ("discovery-dial-timeout", "discovery-config.client.dial-timeout"),
    ("discovery-request-timeout", "discovery-config.client.request-timeout"),
    ("discovery-keepalive-time", "discovery-config.client.keepalive-time"),
    ("discovery-keepalive-timeout", "discovery-config.client.keepalive-timeout"),
    ("discovery-insecure-transport", "discovery-config.client.secure.insecure-transport"),
    ("discovery-insecure-skip-tls-verify", "discovery-config.client.secure.insecure-skip-tls-verify"),
    ("discovery-cert", "discovery-config.client.secure.cert"),
    ("discovery-key", "discovery-config.client.secure.key"),
    ("discovery-cacert", "discovery-config.client.secure.cacert"),
    ("discovery-user", "discovery-config.client.auth.username"),
    ("discovery-password", "discovery-config.client.auth.password"),
    ("cert-file", "client-transport-security.cert-file"),
    ("key-file", "client-transport-security.key-file"),
    ("client-cert-file", "client-transport-security.client-cert-file"),
    ("client-key-file", "client-transport-security.client-key-file"),
    ("client-cert-auth", "client-transport-security.client-cert-auth"),
    ("client-cert-allowed-hostname", "client-transport-security.allowed-hostname"),
    ("client-cert-allowed-cn", "client-transport-security.allowed-cn"),
    ("client-crl-file", "client-transport-security.crl-file"),
    ("trusted-ca-file", "client-transport-security.trusted-ca-file"),
    ("auto-tls", "client-transport-security.auto-tls"),
    ("peer-cert-file", "peer-transport-security.cert-file"),
    ("peer-key-file", "peer-transport-security.key-file"),
    ("peer-client-cert-file", "peer-transport-security.client-cert-file"),
    ("peer-client-key-file", "peer-transport-security.client-key-file"),
    ("peer-client-cert-auth", "peer-transport-security.client-cert-auth"),
    ("peer-trusted-ca-file", "peer-transport-security.trusted-ca-file"),
    ("peer-cert-allowed-cn", "peer-transport-security.allowed-cn"),
    ("peer-cert-allowed-hostname", "peer-transport-security.allowed-hostname"),
    ("peer-crl-file", "peer-transport-security.crl-file"),
    ("peer-auto-tls", "peer-transport-security.auto-tls"),
    ("peer-skip-client-san-verification", "peer-transport-security.skip-client-san-verification"),
    ("ca-file", "client-transport-security.ca-file"),
    ("peer-ca-file", "peer-transport-security.ca-file"),
    ("experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries"),
];

/// Flags that a file cannot set.
const NOT_IN_FILES: &[&str] = &["config-file", "raft-read-timeout", "raft-write-timeout", "discovery-fallback"];

/// Flags whose values are YAML lists in the file. Other lists are texts with commas.
const LISTS: &[&str] = &[
    "log-outputs",
    "audit-log-outputs",
    "audit-read-prefixes",
    "cipher-suites",
    "discovery-endpoints",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

const MILLISECOND_NANOS: i64 = 1_000_000;

/// The durations that etcd lacks, each with the least number that is taken for nanoseconds. A smaller number was meant
/// in another unit, and is refused.
const OWN_DURATIONS: &[(&str, i64)] = &[
    ("scrub-interval", 1000 * MILLISECOND_NANOS),
    ("archive-interval", 10 * MILLISECOND_NANOS),
    ("archive-snapshot-interval", 1000 * MILLISECOND_NANOS),
    ("archive-retention", 1000 * MILLISECOND_NANOS),
];

/// A longer unknown key gets one warning, however many keys are below it.
const KEY_BYTES_MAX: usize = 256;

/// Only this many warnings name a similar key. The search is slow, and aliases can make 100,000 keys from a few lines.
const HINTS_MAX: usize = 100;

/// The content of a configuration file.
#[derive(Debug)]
pub struct ConfigFile {
    /// The settings. Flags and variables do not count.
    pub settings: Settings,
    /// Probable mistakes in the file, in the order of its keys.
    pub warnings: Vec<FileWarning>,
}

/// A probable mistake in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileWarning {
    /// An unknown key, which is ignored.
    Unknown {
        /// The path of the key: the keys of the enclosing mappings and the key itself, separated by dots.
        key: String,
        /// The most similar known key.
        nearest: Option<&'static str>,
        /// False if its value is empty or `false`.
        is_set: bool,
    },
    /// A known key that is written with upper-case letters. It is accepted, as in etcd.
    OtherCase {
        /// The key in the file.
        key: String,
        /// The known key.
        known: &'static str,
    },
    /// A text that etcd would change, because it reads it as a number or a boolean. Here it is used as written.
    ReadOtherwise {
        /// The key.
        key: &'static str,
        /// The text in the file.
        value: String,
        /// The text that etcd would use.
        in_etcd: String,
    },
    /// A number that begins with 0, and is read as octal.
    Octal {
        /// The key.
        key: &'static str,
        /// The text in the file.
        value: String,
        /// The number that is used.
        read: i128,
    },
    /// A number for one of etcd's durations that gives less than a millisecond.
    Nanoseconds {
        /// The key.
        key: &'static str,
        /// The duration that is used.
        read: GoDuration,
    },
    /// A mistake in the YAML itself: a duplicate key or a second document.
    Yaml(YamlWarning),
}

impl FileWarning {
    fn log(&self, path: &str) {
        match self {
            FileWarning::Unknown { key, nearest, .. } => {
                let nearest = nearest.unwrap_or_default();
                tracing::warn!(path, key, nearest, "the configuration file has an unknown key; it is ignored");
            }
            FileWarning::OtherCase { key, known } => {
                tracing::warn!(
                    path,
                    key,
                    read_as = known,
                    "the configuration file has a key with upper-case letters; it is accepted, as in etcd"
                );
            }
            FileWarning::ReadOtherwise { key, value, in_etcd } => tracing::warn!(
                path,
                key,
                value,
                in_etcd,
                "the configuration file has a text that etcd would read as another one; here it is used as written. Put it in quotes"
            ),
            FileWarning::Octal { key, value, read } => {
                let read = read.to_string();
                tracing::warn!(
                    path,
                    key,
                    value,
                    read,
                    "the configuration file has a number that begins with 0; it is read as octal"
                );
            }
            FileWarning::Nanoseconds { key, read } => tracing::warn!(
                path,
                key,
                %read,
                "the configuration file has a very short duration; its number is read as nanoseconds, as in etcd"
            ),
            FileWarning::Yaml(YamlWarning::Twice { key, line }) => {
                tracing::warn!(path, key, line, "the configuration file has a key twice; the last value is used");
            }
            // `protections` refuses such a file.
            FileWarning::Yaml(YamlWarning::FurtherDocument { .. }) => {}
        }
    }
}

impl ConfigFile {
    /// Logs that the file was loaded, and the warnings.
    pub fn log(&self, path: &str) {
        tracing::info!(
            path,
            "loaded server configuration, other configuration command line flags and environment variables will be ignored if \
             provided"
        );
        self.warnings.iter().for_each(|warning| warning.log(path));
    }
}

/// Reads the file at `path`.
pub fn load(path: &str) -> Result<ConfigFile, String> {
    let file = fs::read(path).map_err(|error| format!("open {path}: {}", io_error_text(&error)))?;
    read(&file).map_err(|why| format!("{path}: {why}"))
}

/// Reads the content of a file.
pub fn read(file: &[u8]) -> Result<ConfigFile, String> {
    let explained = |why: String| match yaml::no_break_space(file) {
        Some(line) => format!("{why}; line {line} has a no-break space where YAML needs a normal space"),
        None => why,
    };
    let (root, warnings) = yaml::read(file).map_err(explained)?;
    let mut builder = SettingsBuilder {
        settings: Settings::defaults(),
        warnings: warnings.into_iter().map(FileWarning::Yaml).collect(),
    };
    match &root {
        // An empty file changes no setting.
        YamlNode::Scalar(Scalar { resolved: ScalarValue::Null, .. }) => {}
        YamlNode::Mapping(members) => builder.take_all("", members)?,
        YamlNode::Scalar(_) | YamlNode::List(_) => {
            return Err(explained("the file must be a mapping of keys to values".to_owned()));
        }
    }
    Ok(ConfigFile { settings: builder.settings, warnings: builder.warnings })
}

/// The settings and warnings so far, while a file is read.
struct SettingsBuilder {
    settings: Settings,
    warnings: Vec<FileWarning>,
}

impl SettingsBuilder {
    /// Reads the keys of a mapping in the order in which Go sorts them. If two keys differ only in case, the last one
    /// counts.
    fn take_all(&mut self, around: &str, members: &BTreeMap<String, YamlNode>) -> Result<(), String> {
        for (key, value) in members {
            let full = if around.is_empty() { key.clone() } else { format!("{around}.{key}") };
            match KnownKey::find(&full).filter(|_| !key.contains('.')) {
                Some(KnownKey::Flag(flag)) => self.take(flag, &full, value).map_err(|why| format!("{full}: {why}"))?,
                Some(KnownKey::Group(group)) => {
                    self.note_case(&full, group);
                    match value {
                        YamlNode::Mapping(members) => self.take_all(group, members)?,
                        value if is_null(value) => {}
                        value => return Err(format!("{full}: cannot unmarshal {} into a mapping", shown(value))),
                    }
                }
                None => self.pass_over(full, value),
            }
        }
        Ok(())
    }

    fn take(&mut self, flag: &'static Flag, key: &str, value: &YamlNode) -> Result<(), String> {
        let known = file_key(flag);
        self.note_case(key, known);
        if is_null(value) {
            // A template with an unset variable must not switch the encryption off.
            if flag.name == "archive-recipients" {
                self.settings.set(flag, flag.kind.parse("")?, Origin::File);
            }
            return Ok(());
        }
        let parsed = parse(flag, value)?;
        if let FlagValue::Duration(read) = parsed
            && (1..MILLISECOND_NANOS).contains(&read.nanos)
            && parts(value).all(|scalar| whole(scalar).is_some())
        {
            self.warnings.push(FileWarning::Nanoseconds { key: known, read });
        }
        for scalar in parts(value) {
            if !matches!(parsed, FlagValue::Text(_) | FlagValue::Words(_) | FlagValue::Urls(_) | FlagValue::Gates(_)) {
                if let ScalarValue::Int(read) = scalar.resolved
                    && read != 0
                    && scalar.text.trim_start_matches(['+', '-']).starts_with('0')
                    && scalar.text.bytes().all(|byte| !byte.is_ascii_alphabetic())
                {
                    self.warnings.push(FileWarning::Octal { key: known, value: scalar.text.clone(), read });
                }
            } else if let Some(in_etcd) = scalar.misread_as() {
                self.warnings.push(FileWarning::ReadOtherwise { key: known, value: scalar.text.clone(), in_etcd });
            }
        }
        self.settings.set(flag, parsed, Origin::File);
        Ok(())
    }

    fn note_case(&mut self, key: &str, known: &'static str) {
        if key != known {
            self.warnings.push(FileWarning::OtherCase { key: key.to_owned(), known });
        }
    }

    /// Adds a warning for an unknown key, or for each key below it.
    fn pass_over(&mut self, key: String, value: &YamlNode) {
        let is_short = key.len() <= KEY_BYTES_MAX;
        match value {
            YamlNode::Mapping(members) if !members.is_empty() && is_short => {
                members.iter().for_each(|(inner, value)| self.pass_over(format!("{key}.{inner}"), value));
            }
            _ => {
                let nearest = if is_short && self.warnings.len() < HINTS_MAX { nearest(&key) } else { None };
                let is_set = parts(value).any(|scalar| {
                    !scalar.text.is_empty() && !matches!(scalar.resolved, ScalarValue::Null | ScalarValue::Bool(false))
                });
                self.warnings.push(FileWarning::Unknown { key, nearest, is_set });
            }
        }
    }
}

/// The meaning of a key.
enum KnownKey {
    Flag(&'static Flag),
    /// The key of a group of keys, in its known spelling.
    Group(&'static str),
}

impl KnownKey {
    /// Finds the meaning of `key`. Like Go, this ignores case.
    fn find(key: &str) -> Option<KnownKey> {
        let mut known = table::all().filter(|flag| is_in_files(flag)).map(|flag| (flag, file_key(flag)));
        known.find_map(|(flag, file_key)| {
            if file_key.eq_ignore_ascii_case(key) {
                return Some(KnownKey::Flag(flag));
            }
            let group = file_key.get(..key.len()).filter(|group| group.eq_ignore_ascii_case(key))?;
            file_key[key.len()..].starts_with('.').then_some(KnownKey::Group(group))
        })
    }
}

fn is_in_files(flag: &Flag) -> bool {
    flag.kind != FlagType::Dropped && !NOT_IN_FILES.contains(&flag.name)
}

/// The path of a flag's key in the file.
pub(super) fn file_key(flag: &Flag) -> &'static str {
    FILE_KEYS.iter().find(|(name, _)| *name == flag.name).map_or(flag.name, |(_, file_key)| file_key)
}

/// Returns the most similar known key, if one is similar enough.
fn nearest(key: &str) -> Option<&'static str> {
    let known = table::all().filter(|flag| is_in_files(flag)).map(file_key);
    let rated = known.map(|known| (strsim::jaro_winkler(known, key), known));
    let best = rated.max_by(|left, right| left.0.total_cmp(&right.0));
    best.filter(|(likeness, _)| *likeness > 0.8).map(|(_, known)| known)
}

fn is_null(value: &YamlNode) -> bool {
    matches!(value, YamlNode::Scalar(Scalar { resolved: ScalarValue::Null, .. }))
}

/// Returns the scalars of a value: itself, or the items of a list.
fn parts(value: &YamlNode) -> impl Iterator<Item = &Scalar> {
    let several = match value {
        YamlNode::List(list) => list.as_slice(),
        one => std::slice::from_ref(one),
    };
    several.iter().filter_map(|part| match part {
        YamlNode::Scalar(scalar) => Some(scalar),
        YamlNode::List(_) | YamlNode::Mapping(_) => None,
    })
}

/// Formats a value for an error message.
fn shown(value: &YamlNode) -> String {
    match value {
        YamlNode::Scalar(Scalar { text, resolved: ScalarValue::Text }) => Quoted(text).to_string(),
        YamlNode::Scalar(Scalar { text, .. }) => text.clone(),
        YamlNode::List(_) => "a list".to_owned(),
        YamlNode::Mapping(_) => "a mapping".to_owned(),
    }
}

/// Converts a value of the file, which must have the type of etcd's structure.
fn parse(flag: &Flag, value: &YamlNode) -> Result<FlagValue, String> {
    let wrong = |wanted: &str| format!("cannot unmarshal {} into {wanted}", shown(value));
    let scalar = match value {
        // `log-output` is a text in etcd 3.3, and a list in 3.4.
        YamlNode::List(words) if LISTS.contains(&flag.name) || flag.name == "log-output" => {
            let words = words.iter().map(|word| match word {
                YamlNode::Scalar(Scalar { resolved: ScalarValue::Null, .. }) => Some(""),
                YamlNode::Scalar(Scalar { text, .. }) => Some(text.as_str()),
                YamlNode::List(_) | YamlNode::Mapping(_) => None,
            });
            return match words.collect::<Option<Vec<_>>>().ok_or_else(|| wrong("a list of strings"))?.as_slice() {
                [] => Ok(FlagValue::Words(Vec::new())),
                words => flag.kind.parse(&words.join(",")),
            };
        }
        YamlNode::Scalar(scalar) if !LISTS.contains(&flag.name) => scalar,
        _ if LISTS.contains(&flag.name) => return Err(wrong("a list of strings")),
        _ => return Err(wrong("a string")),
    };
    let text = match (flag.kind, scalar.resolved) {
        (FlagType::Duration, _) => {
            let nanos = whole(scalar).and_then(|nanos| i64::try_from(nanos).ok());
            let duration = match (nanos, OWN_DURATIONS.iter().find(|(name, _)| *name == flag.name)) {
                (Some(nanos), Some((_, least))) if (1..*least).contains(&nanos) => {
                    Err(format!("{nanos} would mean {}: add a unit, as in {nanos}s or {nanos}h", GoDuration { nanos }))
                }
                (Some(nanos), _) => Ok(GoDuration { nanos }),
                (None, Some(_)) => GoDuration::parse(&scalar.text).map_err(|_| wrong("a duration such as 90s or 72h")),
                (None, None) => Err(wrong("a number of nanoseconds")),
            };
            return duration.map(FlagValue::Duration);
        }
        (FlagType::Bool, ScalarValue::Bool(on)) => on.to_string(),
        (FlagType::Bool, _) => return Err(wrong("a boolean")),
        (FlagType::Int | FlagType::Uint | FlagType::Uint32, _) => {
            whole(scalar).ok_or_else(|| wrong("a whole number"))?.to_string()
        }
        // A text is used as written, even if YAML reads it as a number or a boolean.
        _ => scalar.text.clone(),
    };
    // For every type but `Text`, an empty text means that the flag is not set.
    if text.is_empty() && !matches!(flag.kind, FlagType::Text) {
        return Ok(FlagValue::Nothing);
    }
    flag.kind.parse(&text).map_err(|why| format!("invalid value {}: {why}", shown(value)))
}

/// Returns a whole number in any notation, such as `1e4`.
fn whole(scalar: &Scalar) -> Option<i128> {
    match scalar.resolved {
        ScalarValue::Int(number) => Some(number),
        // Go formats larger numbers in a way that it does not parse as a whole number.
        ScalarValue::Float(number) if number.fract() == 0.0 && number.abs() < 1e21 => Some(number as i128),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> Settings {
        read(text.as_bytes()).unwrap_or_else(|why| panic!("{why}\n{text}")).settings
    }

    #[test]
    fn warnings_stay_in_proportion_to_the_file() {
        let keys: String = (0..1000).map(|number| format!("name{number}: 1,")).collect();
        assert_eq!(read(format!("{}: {{{keys}}}", "x".repeat(1000)).as_bytes()).unwrap().warnings.len(), 1);
        let warnings = read(format!("{{{keys}}}").as_bytes()).unwrap().warnings;
        let hints = warnings.iter().filter(|warning| matches!(warning, FileWarning::Unknown { nearest: Some(_), .. }));
        assert_eq!((warnings.len(), hints.count()), (1000, HINTS_MAX));
    }

    #[test]
    fn the_file_of_etcds_documentation_is_accepted() {
        let settings = settings(
            "# This is the configuration file\n\
             name: 'm1'\n\
             data-dir: /var/lib/etcd\n\
             snapshot-count: 5000\n\
             heartbeat-interval: 100\n\
             quota-backend-bytes: 0\n\
             listen-peer-urls: http://127.0.0.1:2380,http://127.0.0.1:7001\n\
             listen-client-urls: http://localhost:2379\n\
             cors:\n\
             initial-cluster-state: 'new'\n\
             strict-reconfig-check: false\n\
             enable-pprof: false\n\
             auto-compaction-retention: 1\n\
             auto-compaction-mode: periodic\n\
             grpc-keepalive-interval: 7200000000000\n\
             log-outputs: [stderr, /tmp/log]\n\
             feature-gates: LeaseCheckpoint=true\n\
             socket-options:\n  reuse-port: true\n\
             client-transport-security:\n  cert-file: /c\n  client-cert-auth: true\n\
             peer-transport-security:\n  cert-file: /p\n  allowed-cn: [a, b]\n",
        );
        assert_eq!((settings.text("name"), settings.uint("snapshot-count")), ("m1", 5000));
        assert_eq!(settings.urls("listen-peer-urls").len(), 2);
        assert!(!settings.is_given("cors"), "an empty value keeps the default");
        assert!(!settings.bool("strict-reconfig-check") && settings.bool("socket-reuse-port"));
        assert_eq!(settings.text("auto-compaction-retention"), "1");
        assert_eq!(settings.duration("grpc-keepalive-interval").to_string(), "2h0m0s");
        assert_eq!(settings.words("log-outputs"), ["/tmp/log", "stderr"]);
        assert_eq!(settings.gates(), [("LeaseCheckpoint", true)]);
        assert_eq!((settings.text("cert-file"), settings.text("peer-cert-file")), ("/c", "/p"));
        assert!(settings.bool("client-cert-auth"));
        assert_eq!(settings.words("peer-cert-allowed-cn"), ["a", "b"]);
        assert_eq!(settings.origin("name"), Origin::File);
        assert!(!settings.is_given("wal-dir"));
    }

    #[test]
    fn the_keys_of_older_releases_are_accepted() {
        for output in ["stdout", "[stdout]"] {
            let text = format!(
                "log-output: {output}\ndebug: false\nlog-package-levels:\nexperimental-initial-corrupt-check: true\n\
                 experimental-snapshot-catch-up-entries: 7\npeer-transport-security: {{ca-file: /ca, trusted-ca-file: ''}}\n"
            );
            let ConfigFile { mut settings, warnings } = read(text.as_bytes()).unwrap();
            settings.adopt_old_names();
            assert_eq!((warnings, settings.words("log-outputs")), (vec![], ["stdout".to_owned()].as_slice()));
            assert_eq!((settings.uint("snapshot-catchup-entries"), settings.text("peer-trusted-ca-file")), (7, "/ca"));
            assert!(settings.gate("InitialCorruptCheck"));
        }
    }

    #[test]
    fn json_and_an_empty_file_are_accepted() {
        assert_eq!(settings(r#"{"name": "j", "max-txn-ops": 7}"#).uint("max-txn-ops"), 7);
        assert_eq!(settings("").text("name"), "default");
        assert_eq!(settings("# nothing\n").text("name"), "default");
    }

    #[test]
    fn a_text_is_used_as_written() {
        let loaded = read(
            b"name: 007\ninitial-cluster-token: 76e704\ndata-dir: n\nwal-dir: 1.10\nlog-level: ~\n\
              auto-compaction-retention: 12\npeer-transport-security: {allowed-cn: [010, yes, a]}\nhost-whitelist: 0x1f\n",
        )
        .unwrap();
        let settings = &loaded.settings;
        let texts = ["name", "initial-cluster-token", "data-dir", "wal-dir", "log-level", "auto-compaction-retention"];
        assert_eq!(texts.map(|name| settings.text(name)), ["007", "76e704", "n", "1.10", "info", "12"]);
        assert_eq!(settings.words("peer-cert-allowed-cn"), ["010", "a", "yes"]);
        assert_eq!(settings.words("host-whitelist"), ["0x1f"]);
        let otherwise = [
            ("data-dir", "n", "false"),
            ("host-whitelist", "0x1f", "31"),
            ("name", "007", "7"),
            ("peer-transport-security.allowed-cn", "010", "8"),
            ("peer-transport-security.allowed-cn", "yes", "true"),
            ("wal-dir", "1.10", "1.1"),
        ];
        let told = |(key, value, in_etcd): (_, &str, &str)| FileWarning::ReadOtherwise {
            key,
            value: value.to_owned(),
            in_etcd: in_etcd.to_owned(),
        };
        assert_eq!(loaded.warnings, otherwise.map(told));
    }

    #[test]
    fn numbers_and_booleans_are_read_as_in_etcd() {
        let loaded = read(
            b"snapshot-count: 0x10\nheartbeat-interval: 1e2\nelection-timeout: 01000\nmax-txn-ops: 1_000\n\
              corrupt-check-time: 6e10\npre-vote: no\nstrict-reconfig-check: Off\nenable-pprof: y\nmax-wals: 08\n",
        )
        .unwrap();
        let settings = &loaded.settings;
        let numbers = ["snapshot-count", "heartbeat-interval", "election-timeout", "max-txn-ops", "max-wals"];
        assert_eq!(numbers.map(|name| settings.uint(name)), [16, 100, 512, 1000, 8]);
        assert_eq!(settings.duration("corrupt-check-time").to_string(), "1m0s");
        let booleans = ["pre-vote", "strict-reconfig-check", "enable-pprof"];
        assert_eq!(booleans.map(|name| settings.bool(name)), [false, false, true]);
        assert_eq!(
            loaded.warnings,
            [FileWarning::Octal { key: "election-timeout", value: "01000".to_owned(), read: 512 }]
        );
    }

    #[test]
    fn keys_may_have_upper_case_letters_and_the_last_value_counts() {
        let loaded = read(
            b"Name: m1\nPeer-Transport-Security: {Allowed-CN: [a]}\nname: m2\nNAME: m3\nmax-wals: 1\nmax-wals: 2\n",
        )
        .unwrap();
        let settings = &loaded.settings;
        assert_eq!((settings.text("name"), settings.uint("max-wals")), ("m2", 2), "m2 comes last as Go sorts them");
        assert_eq!(settings.words("peer-cert-allowed-cn"), ["a"]);
        let other_case = [
            ("NAME", "name"),
            ("Name", "name"),
            ("Peer-Transport-Security", "peer-transport-security"),
            ("peer-transport-security.Allowed-CN", "peer-transport-security.allowed-cn"),
        ];
        let mut expected = vec![FileWarning::Yaml(YamlWarning::Twice { key: "max-wals".to_owned(), line: 6 })];
        expected.extend(other_case.map(|(key, known)| FileWarning::OtherCase { key: key.to_owned(), known }));
        assert_eq!(loaded.warnings, expected);
        assert_eq!(read(b"Name: m1\n").unwrap().settings.text("name"), "m1");
    }

    #[test]
    fn values_have_the_types_of_etcds_structures() {
        for (text, key) in [
            ("heartbeat-interval: '100'", "heartbeat-interval"),
            ("heartbeat-interval: 1.5", "heartbeat-interval"),
            ("heartbeat-interval: -1", "heartbeat-interval"),
            ("corrupt-check-time: 5s", "corrupt-check-time"),
            ("pre-vote: 'true'", "pre-vote"),
            ("log-outputs: stderr", "log-outputs"),
            ("name: [a]", "name"),
            ("name: {a: b}", "name"),
            ("Name: [a]\nname: b", "Name"),
            ("log-outputs: [[a]]", "log-outputs"),
            ("corrupt-check-time: 1e30", "corrupt-check-time"),
            ("peer-transport-security: x", "peer-transport-security"),
            ("listen-peer-urls: foo", "listen-peer-urls"),
            ("peer-transport-security:\n  auto-tls: 1", "peer-transport-security.auto-tls"),
        ] {
            let why = read(text.as_bytes()).unwrap_err();
            assert!(why.starts_with(&format!("{key}: ")), "{text}: {why}");
        }
        let why = read("name: a\ndata-dir:\u{a0}b\n".as_bytes()).unwrap_err();
        assert!(why.ends_with("; line 2 has a no-break space where YAML needs a normal space"), "{why}");
        for text in ["- a", "7"] {
            assert_eq!(read(text.as_bytes()).unwrap_err(), "the file must be a mapping of keys to values", "{text}");
        }
        assert_eq!(read(b"name: [").unwrap_err(), "line 1: unclosed bracket '['");
    }

    #[test]
    fn an_unknown_key_gets_a_warning_with_the_most_similar_known_key() {
        let loaded = read(
            b"heartbeat-intervall: 5\nname: x\nfoo:\n  bar: 1\npeer-transport-security:\n  certfile: x\n\
              socket-options.reuse-port: true\n",
        )
        .unwrap();
        let expected = [
            ("foo.bar", None),
            ("heartbeat-intervall", Some("heartbeat-interval")),
            ("peer-transport-security.certfile", Some("peer-transport-security.cert-file")),
            // A key with a dot does not address a key inside a mapping.
            ("socket-options.reuse-port", Some("socket-options.reuse-port")),
        ];
        let unknown = |(key, nearest): (&str, _)| FileWarning::Unknown { key: key.to_owned(), nearest, is_set: true };
        assert_eq!(loaded.warnings, expected.map(unknown));
        assert!(!loaded.settings.bool("socket-reuse-port"));
        assert_eq!(loaded.settings.text("name"), "x");
    }

    #[test]
    fn every_name_in_the_lists_is_a_flag() {
        for (name, _) in FILE_KEYS {
            assert!(table::find(name).is_some(), "{name}");
        }
        for name in LISTS.iter().chain(NOT_IN_FILES).chain(OWN_DURATIONS.iter().map(|(name, _)| name)) {
            assert!(table::find(name).is_some(), "{name}");
        }
    }

    #[test]
    fn a_duration_is_never_silently_read_in_another_unit() {
        for (key, value, meant) in [
            ("archive-retention", "72h", "72h0m0s"),
            ("archive-interval", "500000000", "500ms"),
            ("scrub-interval", "3600000000000", "1h0m0s"),
            ("scrub-interval", "0", "0s"),
        ] {
            assert_eq!(settings(&format!("{key}: {value}")).duration(key).to_string(), meant);
        }
        for text in
            ["scrub-interval: 3600", "scrub-interval: '3600'", "scrub-interval: ''", "archive-retention: 31536000"]
        {
            assert!(read(text.as_bytes()).is_err(), "{text}");
        }
        let warning = FileWarning::Nanoseconds { key: "corrupt-check-time", read: GoDuration { nanos: 3600 } };
        assert_eq!(read(b"corrupt-check-time: 3600").unwrap().warnings, [warning]);
    }
}
