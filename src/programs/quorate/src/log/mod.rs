//! The log: one JSON object per line, in the format of etcd's logger (zap). It receives the `tracing` events of all
//! crates.
//!
//! ```text
//! {"level":"info","ts":"2026-11-21T00:18:00.505000Z","caller":"quorate/run.rs:80","msg":"saved snapshot"}
//! ```
//!
//! `level`, `ts`, `caller` and `msg` come first, then the event's fields in their order. An underscore in a field's
//! name becomes a dash, as in etcd's log. If a field's `Debug` text is a JSON array, it is written as an array, so a
//! list of URLs needs no special type. Lines never contain colour codes, not even on a terminal.
//!
//! The thread that logs formats the line, and `output` writes it, or counts it as dropped. Dropping the [`RunningLog`]
//! writes all waiting lines.
//!
//! With `GODEBUG=http2debug=2` in the environment, the log also has a line of plain text with the authority of each
//! HTTP/2 request. Some tools look for it.

use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::panic;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use jiff::Zoned;
use prometheus::{IntCounter, Registry};
use quorate_http_server::SetLogLevel;
use quorate_http_server::server::AUTHORITIES;
use quorate_types::secrets::{shown_value, without_url_passwords};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::flags::Settings;

pub mod audit;
mod file;
mod journal;
mod output;
mod rotation;
mod shares;

use output::{Gap, JOURNAL, Output, OutputConfig, Queue};
use rotation::RotationConfig;
use shares::Owner;

/// The target of events that end the program. Their level is shown as `fatal`.
pub const FATAL: &str = "fatal";
/// The target of panics.
const PANIC: &str = "panic";
/// A field whose JSON value is inserted into the line as further fields. tracing allows only 32 fields per event.
const SPREAD: &str = "spread";

/// Logs an error that ends the program.
macro_rules! fatal {
    ($($event:tt)*) => { tracing::error!(target: $crate::log::FATAL, $($event)*) };
}
pub(crate) use fatal;

/// The severity of an event, with zap's levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Details for developers.
    Debug,
    /// Normal operation.
    Info,
    /// Something that an operator should look at.
    Warn,
    /// An operation failed.
    Error,
    /// A thread panicked.
    Panic,
    /// The program ends.
    Fatal,
}

impl Severity {
    fn parse(text: &str) -> Option<Self> {
        // Like zap, this accepts lower and upper case, and an empty text for `info`.
        Some(match text {
            "debug" | "DEBUG" => Severity::Debug,
            "info" | "INFO" | "" => Severity::Info,
            "warn" | "WARN" | "warning" | "WARNING" => Severity::Warn,
            "error" | "ERROR" => Severity::Error,
            "panic" | "PANIC" | "dpanic" | "DPANIC" => Severity::Panic,
            "fatal" | "FATAL" => Severity::Fatal,
            _ => return None,
        })
    }

    fn of(metadata: &Metadata<'_>) -> Self {
        match (metadata.target(), *metadata.level()) {
            (FATAL, _) => Severity::Fatal,
            (PANIC, _) => Severity::Panic,
            (_, Level::ERROR) => Severity::Error,
            (_, Level::WARN) => Severity::Warn,
            (_, Level::INFO) => Severity::Info,
            (_, Level::DEBUG | Level::TRACE) => Severity::Debug,
        }
    }

    /// The name in log lines.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Debug => "debug",
            Severity::Info => "info",
            Severity::Warn => "warn",
            Severity::Error => "error",
            Severity::Panic => "panic",
            Severity::Fatal => "fatal",
        }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LineFormat {
    Json,
    /// For people: parts separated by tabs, with the fields as JSON at the end.
    Console,
}

/// The configuration of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    least: Severity,
    form: LineFormat,
    /// Outputs, sorted and without duplicates.
    outputs: Vec<String>,
    /// If given, the log file is rotated.
    rotation: Option<RotationConfig>,
    /// The folders of the member's data, whose volumes a log must not fill.
    data: Vec<PathBuf>,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            least: Severity::Info,
            form: LineFormat::Json,
            outputs: vec!["stderr".into()],
            rotation: None,
            data: vec![PathBuf::new()],
        }
    }
}

impl LogConfig {
    /// Returns the configuration with the level `debug`.
    #[cfg(feature = "tools")]
    pub fn with_details(self) -> LogConfig {
        LogConfig { least: Severity::Debug, ..self }
    }

    /// Reads the configuration from the settings. Errors have etcd's texts where etcd has the same check.
    pub fn from_settings(settings: &Settings) -> Result<LogConfig, String> {
        match settings.text("logger") {
            "zap" | "capnslog" => {}
            other => return Err(format!("unknown logger option {other:?}")),
        }
        let level = settings.log_level();
        let Some(least) = Severity::parse(level) else {
            return Err(format!(
                "unrecognized level: {level:?}: --log-level takes debug, info, warn, error, panic or fatal"
            ));
        };
        let form = match settings.text("log-format") {
            "json" | "" => LineFormat::Json,
            "console" => LineFormat::Console,
            other => return Err(format!("unknown log format: {other}, supported values json, console")),
        };
        let given = settings.words("log-outputs");
        if given.len() > 1 && given.iter().any(|output| output == "default") {
            return Err("multi logoutput for \"default\" is not supported yet".into());
        }
        let mut outputs: Vec<String> =
            given.iter().map(|output| if output == "default" { "stderr" } else { output }.to_owned()).collect();
        if outputs.iter().any(|output| output == "/dev/null") {
            outputs = vec!["/dev/null".into()];
        }
        let rotation = match settings.bool("enable-log-rotation") {
            false => None,
            true => {
                let files = outputs.iter().filter(|output| !matches!(output.as_str(), "stderr" | "stdout")).count();
                let has_audit_log = !settings.words("audit-log-outputs").is_empty();
                if files > 1 || (files == 0 && outputs.len() == 1 && !has_audit_log) {
                    return Err(
                        "--log-outputs requires a single file path when --log-rotate-config-json is defined".into()
                    );
                }
                Some(RotationConfig::parse(settings.text("log-rotation-config-json"))?)
            }
        };
        if given.len() > 1 && given.iter().any(|output| output == JOURNAL) {
            let shown: Vec<String> = given.iter().map(|output| format!("{output:?}")).collect();
            return Err(format!(
                "running with systemd/journal but other '--log-outputs' values ([{}]) are configured with 'default'; override \
                 'default' value with something else",
                shown.join(" ")
            ));
        }
        // Without --data-dir, the data is in the working directory.
        let wal_dir = Some(settings.text("wal-dir")).filter(|dir| !dir.is_empty());
        let data = [settings.text("data-dir")].into_iter().chain(wal_dir).map(PathBuf::from).collect();
        Ok(LogConfig { least, form, outputs, rotation, data })
    }
}

/// Decides which events are logged.
#[derive(Debug)]
struct LogFilter {
    /// The lowest severity that is logged. It can change at run time.
    least: AtomicU8,
    /// Whether to log the authority of each HTTP/2 request.
    authorities: bool,
}

impl LogFilter {
    fn new(least: Severity) -> Self {
        let wants_authorities = |settings: String| settings.split(',').any(|setting| setting == "http2debug=2");
        let authorities = std::env::var("GODEBUG").is_ok_and(wants_authorities);
        Self { least: AtomicU8::new(least as u8), authorities }
    }

    fn shows(&self, metadata: &Metadata<'_>) -> bool {
        let severity = Severity::of(metadata);
        let target = metadata.target();
        if target == AUTHORITIES {
            return self.authorities;
        }
        let is_ours = target.starts_with("quorate") || matches!(target, FATAL | PANIC | "raft");
        // Events of libraries are logged only from `warn` up: the lower levels are of no use to operators.
        severity as u8 >= self.least.load(Ordering::Relaxed) && (is_ours || severity >= Severity::Warn)
    }

    /// Changes the lowest severity. Returns false if `level` is not a valid level.
    fn set(&self, level: &str) -> bool {
        // An empty level means `info` on the command line; at run time it is rejected.
        let Some(severity) = Severity::parse(level).filter(|_| !level.is_empty()) else { return false };
        let set = || {
            self.least.store(severity as u8, Ordering::Relaxed);
            // tracing caches for each event whether it is enabled.
            tracing::callsite::rebuild_interest_cache();
        };
        // The change is logged as a warning, while the more verbose of the two levels is active.
        let is_quieter = severity as u8 > self.least.load(Ordering::Relaxed);
        if !is_quieter {
            set();
        }
        tracing::warn!(least = severity.name(), "the log's level was changed");
        if is_quieter {
            set();
        }
        true
    }
}

/// The running log. Dropping it writes all waiting lines.
pub struct RunningLog {
    dropped: IntCounter,
    shown: Arc<LogFilter>,
    _outputs: Vec<Output>,
}

impl RunningLog {
    /// Opens the outputs. From then on, all events and panics of the process are logged.
    pub fn start(config: LogConfig) -> Result<RunningLog, String> {
        let form = config.form;
        let outputs = OutputConfig {
            flag: "log-outputs",
            mode: 0o666,
            rotation: config.rotation.clone(),
            data: config.data,
            gather: Duration::ZERO,
            write_bytes: 0,
            describe: Arc::new(move |gap| describe(form, gap)),
            dropped: IntCounter::new("quorate_log_dropped_total", "Lines that the log output has lost.")
                .expect("the name is valid"),
        };
        let (dropped, outputs) = (outputs.dropped.clone(), Output::open_all(&config.outputs, &outputs)?);
        let writer = Queues(outputs.iter().map(|output| Arc::clone(&output.queue)).collect());
        let shown = Arc::new(LogFilter::new(config.least));
        let filter = Arc::clone(&shown);
        let lines =
            tracing_subscriber::fmt::layer().event_format(LineFormatter { form }).with_ansi(false).with_writer(writer);
        tracing_subscriber::registry()
            .with(filter_fn(move |metadata| filter.shows(metadata)))
            .with(lines)
            .try_init()
            .map_err(|error| format!("the log is already running: {error}"))?;
        panic::set_hook(Box::new(log_panic));
        for name in config.rotation.iter().flat_map(|rotation| &rotation.unknown) {
            tracing::warn!(name, "--log-rotation-config-json has an unknown name; it is ignored");
        }
        Ok(RunningLog { dropped, shown, _outputs: outputs })
    }

    /// The metrics of the log.
    pub fn registry(&self) -> Registry {
        let registry = Registry::new();
        registry.register(Box::new(self.dropped.clone())).expect("the registry is empty");
        registry
    }

    /// Returns a function that changes the lowest severity.
    pub fn level_setter(&self) -> SetLogLevel {
        let shown = Arc::clone(&self.shown);
        Arc::new(move |level| shown.set(level))
    }
}

fn log_panic(info: &panic::PanicHookInfo<'_>) {
    let payload = info.payload();
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("panic");
    let at = info.location().map(ToString::to_string).unwrap_or_default();
    let thread = std::thread::current();
    let stacktrace = std::backtrace::Backtrace::capture();
    let stacktrace = match stacktrace.status() {
        std::backtrace::BacktraceStatus::Captured => stacktrace.to_string(),
        _ => "set RUST_BACKTRACE=1 to see it".to_owned(),
    };
    tracing::error!(target: PANIC, at, thread = thread.name().unwrap_or("unnamed"), stacktrace, "{text}");
}

/// Hands each line to all outputs. Its owner is the place in the code that logs it.
struct Queues(Vec<Arc<Queue>>);

struct LineWriter<'a> {
    queues: &'a Queues,
    owner: Owner,
    /// Clients can cause warnings at any rate, for example by failed logins.
    is_warning: bool,
}

impl<'a> MakeWriter<'a> for Queues {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter { queues: self, owner: Owner::Others, is_warning: false }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LineWriter<'a> {
        let owner = Owner::Source(SourceLocation::of(metadata).to_string());
        LineWriter { queues: self, owner, is_warning: Severity::of(metadata) == Severity::Warn }
    }
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queues.0.iter().for_each(|queue| queue.push(line, &self.owner, self.is_warning));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The warning of a gap. It is no event, because it belongs into only one output.
fn describe(form: LineFormat, gap: Gap<'_>) -> String {
    let mut fields = EventFields::new(form);
    match gap {
        Gap::Truncated => fields.message = "another program has truncated this log".to_owned(),
        Gap::Dropped(owner, lines) => {
            fields.message =
                "log lines were dropped, because they were too many, or the output was slow or full".to_owned();
            fields.push("lines", format_args!("{lines}"));
            if let Owner::Source(caller) = owner {
                fields.push("of-caller", format_args!("{}", json(caller)));
            }
        }
    }
    let mut line = String::new();
    // Writing to a string cannot fail.
    let _ = fields.write_line(&mut line, Severity::Warn, &SourceLocation { file: file!(), line: line!() });
    line
}

/// Formats an event as a line.
struct LineFormatter {
    form: LineFormat,
}

impl<S, N> FormatEvent<S, N> for LineFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut line: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = EventFields::new(self.form);
        event.record(&mut fields);
        let metadata = event.metadata();
        if metadata.target() == AUTHORITIES {
            return writeln!(line, "{} {}", Zoned::now().strftime("%Y/%m/%d %H:%M:%S"), fields.message);
        }
        fields.write_line(&mut line, Severity::of(metadata), &SourceLocation::of(metadata))
    }
}

/// Formats a time as RFC 3339 with six decimals and the zone as `Z` or `+0200`.
fn timestamp(now: &Zoned) -> String {
    let zone = if now.offset().is_zero() { "Z" } else { "%z" };
    now.strftime(&format!("%Y-%m-%dT%H:%M:%S%.6f{zone}")).to_string()
}

/// The place that logged an event: the last two meaningful parts of the source file's path (`src` is left out), and the
/// line.
struct SourceLocation<'a> {
    file: &'a str,
    line: u32,
}

impl<'a> SourceLocation<'a> {
    fn of(metadata: &'a Metadata<'_>) -> Self {
        Self { file: metadata.file().unwrap_or("?"), line: metadata.line().unwrap_or(0) }
    }
}

impl fmt::Display for SourceLocation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Path::new(self.file).components().rev().filter_map(|part| part.as_os_str().to_str());
        let file = parts.next().unwrap_or("?");
        match parts.find(|part| *part != "src") {
            Some(dir) => write!(f, "{dir}/{file}:{}", self.line),
            None => write!(f, "{file}:{}", self.line),
        }
    }
}

/// Collects the fields of an event as JSON.
struct EventFields {
    form: LineFormat,
    message: String,
    /// All fields but the message, each with a leading separator.
    rest: String,
}

impl EventFields {
    fn new(form: LineFormat) -> Self {
        EventFields { form, message: String::new(), rest: String::new() }
    }

    fn write_line(self, line: &mut impl fmt::Write, severity: Severity, caller: &SourceLocation<'_>) -> fmt::Result {
        let (level, ts) = (severity.name(), timestamp(&Zoned::now()));
        let EventFields { form, message, rest } = self;
        match form {
            LineFormat::Json => {
                let message = json(&message);
                writeln!(line, r#"{{"level":"{level}","ts":"{ts}","caller":"{caller}","msg":{message}{rest}}}"#)
            }
            LineFormat::Console => {
                write!(line, "{ts}\t{level}\t{caller}\t{}", message.replace('\n', "\\n"))?;
                match rest.strip_prefix(", ") {
                    Some(fields) => writeln!(line, "\t{{{fields}}}"),
                    None => writeln!(line),
                }
            }
        }
    }

    fn push(&mut self, name: &str, value: fmt::Arguments<'_>) {
        let (comma, colon) = match self.form {
            LineFormat::Json => (",", ":"),
            LineFormat::Console => (", ", ": "),
        };
        let name = json(&name.replace('_', "-"));
        let _ = write!(self.rest, "{comma}{name}{colon}{value}");
    }
}

fn json(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = without_url_passwords(&format!("{value:?}")).into_owned();
        match field.name() {
            "message" => self.message = text,
            SPREAD => self.rest.push_str(&text),
            name => match json_array(&text) {
                Some(array) => self.push(name, format_args!("{array}")),
                None => self.push(name, format_args!("{}", json(&text))),
            },
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let value = &*without_url_passwords(value);
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            // It may have a login without a scheme.
            "address" => self.push("address", format_args!("{}", json(&shown_value("", value)))),
            name => self.push(name, format_args!("{}", json(value))),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field.name(), format_args!("{value}"));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field.name(), format_args!("{value}"));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field.name(), format_args!("{value}"));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field.name(), format_args!("{}", serde_json::Value::from(value)));
    }
}

/// Returns the text as JSON if it is a JSON array. Rust's debug format of a list of numbers or simple strings is one.
fn json_array(text: &str) -> Option<serde_json::Value> {
    text.starts_with('[').then(|| serde_json::from_str(text).ok()).flatten().filter(serde_json::Value::is_array)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use quorate_settings::launch::ExtraFields;

    use super::*;
    use crate::flags::{self, ServerAction};

    fn config(line: &[&str]) -> Result<LogConfig, String> {
        let words: Vec<String> = line.iter().map(|word| (*word).to_owned()).collect();
        match flags::read(&words) {
            Ok(ServerAction::Run(settings)) => LogConfig::from_settings(&settings),
            other => panic!("{other:?}"),
        }
    }

    #[derive(Clone, Default)]
    struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

    impl Write for SharedBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn logged(line: &[&str], events: impl FnOnce()) -> String {
        let config = config(line).unwrap();
        let shared = SharedBuffer::default();
        let writer = shared.clone();
        let lines = tracing_subscriber::fmt::layer()
            .event_format(LineFormatter { form: config.form })
            .with_writer(move || writer.clone());
        let shown = LogFilter::new(config.least);
        let subscriber =
            tracing_subscriber::registry().with(filter_fn(move |metadata| shown.shows(metadata))).with(lines);
        tracing::subscriber::with_default(subscriber, events);
        let bytes = shared.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn a_line_is_one_json_object_with_its_fields_in_order() {
        let urls = vec!["http://a:1".to_owned(), "http://b:1".to_owned()];
        let text = logged(&[], || {
            tracing::info!(name = "n\"1\n", local_member_id = %"8e9e", urls = ?urls, count = 3_u64, on = true, "ready\tnow");
        });
        assert_eq!(text.matches('\n').count(), 1);
        let (head, fields) = text.split_once(r#","msg":"#).unwrap();
        assert_eq!(
            fields,
            "\"ready\\tnow\",\"name\":\"n\\\"1\\n\",\"local-member-id\":\"8e9e\",\"urls\":[\"http://a:1\",\"http://b:1\"],\"count\":3,\"on\":true}\n"
        );
        let line: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(line["level"], "info");
        assert!(line["caller"].as_str().unwrap().starts_with("log/mod.rs:"), "{head}");
        assert!(head.starts_with(r#"{"level":"info","ts":"2"#), "{head}");
        assert!(!text.contains('\x1b'));
    }

    #[test]
    fn each_level_shows_the_same_events_as_in_zap() {
        let events = || {
            tracing::debug!("d");
            tracing::info!("i");
            tracing::warn!("w");
            tracing::error!("e");
            fatal!("f");
            tracing::info!(target: "h2", "library");
        };
        let shown = |level: &str| -> String {
            let text = logged(&["--log-level", level], events);
            text.lines()
                .map(|line| {
                    serde_json::from_str::<serde_json::Value>(line).unwrap()["msg"].as_str().unwrap().to_owned()
                })
                .collect()
        };
        for (level, messages) in
            [("debug", "diwef"), ("info", "iwef"), ("warn", "wef"), ("error", "ef"), ("panic", "f"), ("fatal", "f")]
        {
            assert_eq!(shown(level), messages, "{level}");
        }
        assert!(logged(&[], || fatal!(error = %"x", "end")).contains(r#"{"level":"fatal","#));
    }

    #[test]
    fn the_console_format_has_tabs_and_fields_at_the_end() {
        let text = logged(&["--log-format=console"], || tracing::warn!(a = 1_u64, b = "x", "hello"));
        let parts: Vec<&str> = text.trim_end().split('\t').collect();
        assert_eq!((parts[1], parts[3], parts[4]), ("warn", "hello", r#"{"a": 1, "b": "x"}"#));
    }

    #[test]
    fn an_event_can_have_any_number_of_extra_fields() {
        let text = logged(&[], || {
            tracing::info!(spread = ?ExtraFields::default().with("etcd-version", "3.7.1").with("list", vec!["a"]).with("n", 1), "start");
        });
        assert!(text.ends_with("\"msg\":\"start\",\"etcd-version\":\"3.7.1\",\"list\":[\"a\"],\"n\":1}\n"), "{text}");
    }

    #[test]
    fn times_have_six_decimals_and_a_zone() {
        let at = |time: &str, hours: i8| {
            let zone = jiff::tz::TimeZone::fixed(jiff::tz::offset(hours));
            timestamp(&time.parse::<jiff::Timestamp>().unwrap().to_zoned(zone))
        };
        assert_eq!(at("2026-11-21T00:18:00.505Z", 0), "2026-11-21T00:18:00.505000Z");
        assert_eq!(at("2026-11-21T00:18:00.0000019Z", 2), "2026-11-21T02:18:00.000001+0200");
        assert_eq!(at("2026-11-21T00:18:00Z", -5), "2026-11-20T19:18:00.000000-0500");
    }

    #[test]
    fn a_caller_is_the_last_two_parts_of_its_path() {
        let caller = |file| SourceLocation { file, line: 7 }.to_string();
        assert_eq!(caller("src/core/member/src/stopping.rs"), "member/stopping.rs:7");
        assert_eq!(caller("src/core/store/src/mvcc/index.rs"), "mvcc/index.rs:7");
        assert_eq!(caller("main.rs"), "main.rs:7");
    }

    #[test]
    fn settings_are_checked() {
        assert_eq!(config(&[]), Ok(LogConfig::default()));
        let outputs = |given: &str| config(&["--log-outputs", given]).map(|config| config.outputs);
        assert_eq!(outputs("stdout,stderr,stdout"), Ok(vec!["stderr".into(), "stdout".into()]));
        assert_eq!(outputs("/tmp/x,/dev/null"), Ok(vec!["/dev/null".into()]));
        assert!(outputs("default,stderr").unwrap_err().contains("multi logoutput"));
        assert_eq!(outputs("systemd/journal"), Ok(vec!["systemd/journal".into()]));
        assert!(outputs("systemd/journal,stderr").unwrap_err().contains("values ([\"stderr\" \"systemd/journal\"])"));
        assert!(outputs("systemd/journal,default").unwrap_err().contains("multi logoutput"));
        assert!(config(&["--log-level=loud"]).unwrap_err().contains("\"loud\""));
        assert_eq!(
            config(&["--log-format=xml"]),
            Err("unknown log format: xml, supported values json, console".to_owned())
        );
        assert_eq!(config(&["--logger=capnslog"]), Ok(LogConfig::default()));
    }

    #[test]
    fn rotation_needs_exactly_one_file() {
        let rotating = |outputs: &str| config(&["--enable-log-rotation", "--log-outputs", outputs]);
        assert_eq!(rotating("/tmp/x").unwrap().rotation, Some(RotationConfig::parse("{\"maxsize\": 100}").unwrap()));
        assert!(rotating("stderr,/tmp/x").unwrap().rotation.is_some());
        let refused = "--log-outputs requires a single file path when --log-rotate-config-json is defined";
        assert_eq!(rotating("stderr"), Err(refused.to_owned()));
        assert_eq!(rotating("/tmp/x,/tmp/y"), Err(refused.to_owned()));
        let bad = config(&["--enable-log-rotation", "--log-outputs=/tmp/x", "--log-rotation-config-json={maxsize}"]);
        assert!(bad.unwrap_err().contains("improperly formatted"));
    }
}
