//! Takes a line apart: what other programs have put in front of it, its times, its message and its fields.

use std::borrow::Cow;

use super::export;
use super::fields::{Fields, unescaped};
use super::stamp::{self, Stamp};

/// Prefixes and times are searched only in this many bytes.
const HEAD_BYTES: usize = 256;

/// The first parts of the `caller` in etcd's lines.
const CALLERS: [&str; 21] = [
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
    "osutil/interrupt",
    "netutil/netutil",
    "txn/util",
    "auth/store",
    "backend/backend",
    "v3compactor/",
    "pkg/osutil",
    "pkg/netutil",
    "pkg/flags",
];

/// The fields in which collectors have the time.
const TIMES: [&str; 5] = ["time", "timestamp", "@timestamp", "__REALTIME_TIMESTAMP", "date"];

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
    /// Whether its level is that of a warning or an error. journald does not show the level.
    pub warns: Option<bool>,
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
    unwrap(text, None, 0, take);
}

/// Docker, journald and collectors wrap a line in JSON of their own, and may wrap each other's. `outer` is that around `text`.
fn unwrap(text: &str, outer: Option<&Line<'_>>, depth: usize, take: &mut dyn FnMut(&Line<'_>)) {
    let text = without_colours(text);
    let mut line = Line::of(text.trim());
    if let Some(outer) = outer {
        line.inherit(outer);
    }
    if line.fields.get("msg").is_some() || depth == 3 {
        return take(&line);
    }
    // Google takes a line in JSON apart.
    let payload = line.fields.get("jsonPayload").filter(|payload| payload.contains("\"caller\""));
    let inner = match payload.map(Cow::from).or_else(|| export::text(&line.fields).map(unescaped)) {
        Some(inner) => inner,
        None if line.writer != Writer::Unknown => return take(&line),
        // The line as a value in CSV without a header, or in a quoted string.
        None if text.contains("\"\"msg\"\"") => return take(&Line::of(&text.replace("\"\"", "\""))),
        None if text.contains("\\\"msg\\\"") => return take(&Line::of(&text.replace("\\\"", "\""))),
        None => return take(&line),
    };
    // Some collectors only rename the message.
    if line.fields.get("caller").is_some() && !inner.starts_with('{') {
        let source = export::added_source(&line.fields).or(line.source);
        return take(&Line { message: &inner, source, ..line });
    }
    unwrap(&inner, Some(&line), depth + 1, take);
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
    let is_tool = ["ctl", "utl", "backup", "defrag"].iter().any(|tool| name.contains(tool));
    (name.contains("etcd") || name.contains("quorate")) && !is_tool
}

/// True for syslog's `etcd[17]:`, which stands first if the time and the host were cut off.
fn is_member_tag(word: &str) -> bool {
    let parts = word.strip_suffix("]:").and_then(|tag| tag.split_once('['));
    parts.is_some_and(|(name, process)| is_member_program(name) && process.parse::<u32>().is_ok())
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
        let time = line.fields.get("ts").or_else(|| TIMES.iter().find_map(|name| line.fields.text_at(name)));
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
        if let Some(level) = line.fields.any(&["level", "severity"]) {
            let is = |levels: &[&str]| levels.iter().any(|known| known.eq_ignore_ascii_case(level));
            line.is_fatal |= is(&["fatal", "panic", "dpanic"]);
            line.warns = Some(!is(&["info", "debug"]));
        }
        if line.fields.get("msg").is_some() {
            line.source = export::added_source(&line.fields).or(line.source);
        }
        line.message = line.fields.get("msg").unwrap_or(line.message);
        line
    }

    /// Takes the time and the writer from the record that wraps this line.
    fn inherit(&mut self, outer: &Line<'a>) {
        if outer.first.is_some() {
            (self.first, self.second) = (outer.second.or(outer.first), self.second.or(self.first));
        }
        self.source = export::source(&outer.fields).or(self.source.filter(|name| !name.is_empty())).or(outer.source);
        self.process = outer.fields.get("_PID").unwrap_or(self.process);
        if self.writer == Writer::Unknown && outer.fields.get("SYSLOG_IDENTIFIER").is_some_and(is_member_program) {
            self.writer = Writer::Member;
        }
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
            rest = text[place.end..].trim_start();
            let has_version = head[..place.start].ends_with(">1 ");
            rest = self.after_rfc5424(rest, has_version).unwrap_or_else(|| self.after_syslog(rest, first));
            if self.source == Some("") {
                rest = self.after_stream(rest);
            }
            let from = text.len() - rest.len();
            let head = &text[..text.floor_char_boundary(from + HEAD_BYTES)];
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
            } else if is_member_tag(first) {
                self.writer = Writer::Member;
                rest = &text[first.len()..];
            }
        }
        rest = rest.trim_start();
        if rest.starts_with("stderr ") || rest.starts_with("stdout ") {
            rest = rest.get("stderr F ".len()..).unwrap_or_default();
        }
        self.message = self.after_level(rest);
    }

    /// Takes the labels of `logcli`, or the name of a stream of `aws logs tail`, if a whole line follows.
    fn after_stream(&mut self, text: &'a str) -> &'a str {
        let (name, rest) = match text.strip_prefix('{').and_then(|labels| labels.split_once('}')) {
            Some((labels, rest)) => {
                let label = |name| labels.split(", ").find_map(|label| label.strip_prefix(name)?.strip_prefix('='));
                (["pod", "instance", "host", "container"].into_iter().find_map(label).unwrap_or_default(), rest)
            }
            None => text.split_once(' ').unwrap_or((text, "")),
        };
        let rest = rest.trim_start();
        let is_whole = rest.is_empty() || stamp::find(rest, 0).is_some_and(|(_, place)| place.start <= "raft".len());
        if !is_whole || name.contains(['\t', ':']) || ["stderr", "stdout"].contains(&name) {
            return text;
        }
        self.source = Some(name.trim_matches('"'));
        rest
    }

    /// Takes `host program process message-id [structured data] `. Some relays drop the `<priority>1` before the time.
    fn after_rfc5424(&mut self, text: &'a str, has_version: bool) -> Option<&'a str> {
        let mut words = text.splitn(5, ' ');
        let (host, program, process, mut rest) = (words.next()?, words.next()?, words.next()?, words.nth(1)?);
        let is_plain = is_member_program(program) && (process == "-" || process.parse::<u32>().is_ok());
        if !(has_version || is_plain) || !rest.starts_with(['-', '[']) {
            return None;
        }
        rest = rest.strip_prefix('-').unwrap_or(rest);
        while rest.starts_with('[') {
            let end = rest.match_indices(']').find(|(at, _)| !rest[..*at].ends_with('\\'))?.0;
            rest = &rest[end + 1..];
        }
        (self.source, self.process) = (Some(host).filter(|host| *host != "-").or(self.source), process);
        if is_member_program(program) {
            self.writer = Writer::Member;
        }
        // In the grammar of RFC 5424, this mark in the middle of the line begins a message in UTF-8.
        Some(rest.trim_start_matches([' ', '\u{feff}']))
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
                (self.is_fatal, self.warns) = (*level == b'C', Some(b"CEW".contains(level)));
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
                self.warns = Some(!matches!(level, "debug" | "info"));
                return message;
            }
            (_, Some("etcd:" | "etcdserver:" | "etcdmain:" | "etcdhttp:" | "rafthttp:" | "raft:" | "wal:"), ..)
                if self.first.is_some() =>
            {
                self.writer = Writer::Member;
            }
            (_, Some("INFO:" | "WARN:"), ..) => return text[5..].trim_start(),
            _ if super::phrases::DUMPS.contains(&text) => (self.writer, self.is_fatal) = (Writer::Alike, true),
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
        const NO_NAMES: [&str; 14] =
            ["MESSAGE", "message", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun", "AM", "PM", "time", "ts", ""];
        let is_address = word.matches('.').count() == 3;
        !NO_NAMES.contains(word) && !word.contains('[') && (is_address || word.contains(char::is_alphabetic))
    };
    let name = match words.filter(is_name).take(4).collect::<Vec<_>>()[..] {
        // stern has the namespace, the pod and the container.
        [_, pod, container] if is_member_program(container) => pod,
        [first, ..] => first,
        [] => "",
    };
    name.strip_prefix("pod/").and_then(|pod| pod.split('/').next()).unwrap_or(name)
}
