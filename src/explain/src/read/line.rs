//! Takes a line apart: what other programs have put in front of it, its times, its message and its fields.

use std::borrow::Cow;

use super::fields::{Fields, unescaped};
use super::stamp::{self, Stamp};

/// Prefixes and times are searched only in this many bytes.
const HEAD_BYTES: usize = 256;

/// The first parts of the `caller` in etcd's lines.
const CALLERS: [&str; 12] = [
    "etcdserver/",
    "etcdmain/",
    "embed/",
    "rafthttp/",
    "raft",
    "mvcc/",
    "membership/",
    "wal/",
    "v3rpc/",
    "traceutil/",
    "etcdhttp/",
    "fileutil/",
];

/// The parts of a line.
#[derive(Default)]
pub struct Line<'a> {
    /// The host, container or pod in front of the line. `None` if the line has no form that shows where a prefix ends.
    pub source: Option<&'a str>,
    /// The process, as syslog names it.
    pub process: &'a str,
    /// The first time in the line.
    pub first: Option<Stamp>,
    /// If a prefix has the first time: the time that the program itself wrote.
    pub second: Option<Stamp>,
    pub message: &'a str,
    pub fields: Fields<'a>,
    pub writer: Writer,
    /// True if the program ends after this line.
    pub is_fatal: bool,
}

/// What the form of a line says about the program that wrote it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writer {
    #[default]
    Unknown,
    /// A program with etcd's logger, or Go's runtime.
    Alike,
    Member,
    /// A part of Kubernetes.
    Other,
}

/// Calls `take` with the parts of `text`.
pub fn parse(text: &str, take: &mut dyn FnMut(&Line<'_>)) {
    let text = without_colours(text);
    let line = Line::of(&text);
    // Docker, journald and collectors of logs wrap the line in JSON of their own.
    let wrapped = line.fields.get("msg").is_none().then(|| line.fields.any(&["log", "MESSAGE", "message", "line"]));
    let inner = match wrapped.flatten() {
        Some(inner) => unescaped(inner),
        None if line.writer != Writer::Unknown => return take(&line),
        // The line as a value in CSV, or in a quoted string.
        None if text.contains("\"\"msg\"\"") => return take(&Line::of(&text.replace("\"\"", "\""))),
        None if text.contains("\\\"msg\\\"") => return take(&Line::of(&text.replace("\\\"", "\""))),
        None => return take(&line),
    };
    let inner = without_colours(&inner);
    let mut inner = Line::of(inner.trim());
    if line.first.is_some() {
        (inner.first, inner.second) = (line.second.or(line.first), inner.second.or(inner.first));
    }
    let host = line.fields.any(&["_HOSTNAME", "pod_name", "pod", "hostname", "host", "container_name"]);
    inner.source = host.or(inner.source.filter(|source| !source.is_empty())).or(line.source);
    inner.process = line.fields.get("_PID").unwrap_or(inner.process);
    if inner.writer == Writer::Unknown && line.fields.get("SYSLOG_IDENTIFIER").is_some_and(is_member_program) {
        inner.writer = Writer::Member;
    }
    if line.fields.get("caller").is_some() {
        (inner.fields, inner.writer, inner.is_fatal) = (line.fields, line.writer, line.is_fatal);
    }
    take(&inner);
}

fn without_colours(text: &str) -> Cow<'_, str> {
    if memchr::memchr(0x1b, text.as_bytes()).is_none() {
        return text.into();
    }
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap_or_default().to_owned();
    let is_argument = |letter: char| letter.is_ascii_digit() || letter == ';';
    parts.fold(first, |all, part| all + part.trim_start_matches(is_argument).get(1..).unwrap_or_default()).into()
}

fn is_member_program(name: &str) -> bool {
    name.contains("etcd") || name.contains("quorate")
}

impl<'a> Line<'a> {
    fn of(text: &'a str) -> Self {
        let bytes = text.as_bytes();
        let is_object = |brace: &usize| matches!(bytes[brace + 1..], [b'"', ..] | [b' ', b'"', ..]);
        // The beginning of a file's first line may have been cut off.
        let object = memchr::memchr_iter(b'{', bytes).find(is_object);
        let object = object.or_else(|| text.ends_with('}').then(|| text.find("\"msg\":")).flatten());
        let (plain, object) = text.split_at(object.unwrap_or(text.len()));
        let mut line = Self { message: plain, ..Self::default() };
        line.take_prefix();
        if object.is_empty() {
            return line;
        }
        line.fields = Fields::of(object);
        let time = line.fields.any(&["ts", "time", "timestamp", "@timestamp", "__REALTIME_TIMESTAMP"]);
        let time = time.and_then(|time| stamp::find(time, 0).map(|found| found.0).or_else(|| stamp::of_number(time)));
        match line.first {
            None => line.first = time,
            Some(_) => line.second = time.or(line.second),
        }
        if line.source.is_none() && object.starts_with('{') && (time.is_some() || plain.is_empty()) {
            line.source = Some(source_in(plain));
        }
        if let Some(caller) = line.fields.get("caller") {
            line.writer = writer_by(caller);
        }
        line.is_fatal |= matches!(line.fields.get("level"), Some("fatal" | "panic" | "dpanic"));
        line.message = line.fields.get("msg").unwrap_or(line.message);
        line
    }

    /// Takes everything off the message that stands before its own words.
    fn take_prefix(&mut self) {
        let text = self.message;
        let head = &text[..text.floor_char_boundary(HEAD_BYTES)];
        let mut rest = text;
        // A later time is a part of the message.
        let is_prefix = |before: &str| before.split_ascii_whitespace().nth(5).is_none();
        if let Some((first, place)) = stamp::find(head, 0).filter(|(_, place)| is_prefix(&head[..place.start])) {
            self.first = Some(first);
            self.source = Some(source_in(&head[..place.start]));
            rest = self.after_syslog(text[place.end..].trim_start(), first);
            let from = text.len() - rest.len();
            let is_next =
                |start: usize| head.get(from..start).is_some_and(|between| between.split(' ').nth(3).is_none());
            if let Some((second, place)) = stamp::find(head, from).filter(|(_, place)| is_next(place.start)) {
                self.second = Some(second);
                rest = &text[place.end..];
            }
        } else if let Some((first, after)) = head.split_once(' ') {
            let after_bar = after.trim_start().strip_prefix('|').filter(|_| first.len() > 1);
            if let Some(after) = after_bar.or(first.starts_with("[pod/").then_some(after)) {
                self.source = Some(source_in(first));
                rest = &text[head.len() - after.len()..];
            }
        }
        rest = rest.trim_start();
        if rest.starts_with("stderr ") || rest.starts_with("stdout ") {
            rest = rest.get("stderr F ".len()..).unwrap_or_default();
        }
        self.message = self.after_level(rest);
    }

    /// Takes `host program[process]: `.
    fn after_syslog(&mut self, text: &'a str, time: Stamp) -> &'a str {
        let mut words = text.splitn(3, ' ');
        let (Some(host), Some(program)) = (words.next(), words.next().and_then(|word| word.strip_suffix(':'))) else {
            return text;
        };
        let (name, process) = program.split_once('[').unwrap_or((program, ""));
        let is_tag = !name.is_empty() && (process.is_empty() || process.ends_with(']'));
        if !is_tag
            || host.contains('\t')
            || host.ends_with(':')
            || (process.is_empty() && time.has_year && !is_member_program(name) && name != "kernel")
        {
            return text;
        }
        (self.source, self.process) = (Some(host), process);
        if is_member_program(name) {
            self.writer = Writer::Member;
        }
        words.next().unwrap_or_default()
    }

    /// Takes the level, in the forms of capnslog, Raft's own logger, zap's console and klog.
    fn after_level(&mut self, text: &'a str) -> &'a str {
        let mut columns = text.splitn(3, ['\t', ' ']);
        match (text.as_bytes(), columns.next(), columns.next(), columns.next()) {
            ([level @ (b'C' | b'E' | b'W' | b'N' | b'I' | b'D'), b' ', b'|', b' ', ..], ..) => {
                let package = text[4..].split(':').next().unwrap_or_default();
                let is_known = CALLERS.iter().any(|caller| package.starts_with(caller.trim_end_matches('/')));
                self.writer = if is_known { Writer::Member } else { Writer::Alike };
                self.is_fatal = *level == b'C';
                return &text[4..];
            }
            ([b'I' | b'W' | b'E' | b'F', day @ ..], Some(word), ..)
                if word.len() == 5 && day[..4].iter().all(u8::is_ascii_digit) =>
            {
                self.writer = Writer::Other;
            }
            (
                _,
                Some(level @ ("debug" | "info" | "warn" | "error" | "panic" | "fatal")),
                Some(caller),
                Some(message),
            ) if caller.contains('/') || caller == "raft" => {
                self.writer = writer_by(caller);
                self.is_fatal = matches!(level, "panic" | "fatal");
                return message;
            }
            (_, Some("etcdserver:" | "etcdmain:" | "rafthttp:" | "raft:" | "wal:"), ..) if self.first.is_some() => {
                self.writer = Writer::Member;
            }
            (_, Some("INFO:" | "WARN:"), ..) => return text[5..].trim_start(),
            _ if text.starts_with("panic: ") || text.starts_with("fatal error: ") => {
                self.writer = if self.writer == Writer::Member { Writer::Member } else { Writer::Alike };
                self.is_fatal = true;
            }
            _ => {}
        }
        text
    }
}

fn writer_by(caller: &str) -> Writer {
    if CALLERS.iter().any(|known| caller.starts_with(known)) { Writer::Member } else { Writer::Alike }
}

/// The name in a prefix such as `etcd-1  | `, `[pod/etcd-1/etcd] ` or `etcd-1.log:17:`. It is empty if there is none.
fn source_in(prefix: &str) -> &str {
    let prefix = prefix.strip_suffix("raft").unwrap_or(prefix);
    let words = prefix.split([' ', '\t', '|', ':', ',']).map(|word| word.trim_matches(|c: char| !c.is_alphanumeric()));
    let is_name = |word: &&str| {
        const NO_NAMES: [&str; 12] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun", "AM", "PM", "time", "ts", ""];
        let is_address = word.matches('.').count() == 3;
        !NO_NAMES.contains(word) && (is_address || word.contains(char::is_alphabetic))
    };
    let name = words.into_iter().find(is_name).unwrap_or_default();
    name.strip_prefix("pod/").and_then(|pod| pod.split('/').next()).unwrap_or(name)
}
