//! Reads logs into events.

mod export;
mod fields;
mod found;
pub mod heap;
mod input;
mod line;
pub mod phrases;
pub mod stamp;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use heap::{Heap, Stream};
use input::Content;
use line::{Line, Writer};

use crate::event::{Kind, Note};
use crate::window::{When, Window};
use crate::words::harmless;

/// With more streams than this, all further prefixes of a file share one.
const STREAMS_MAX: usize = 4096;

/// A panic's stack is searched in this many lines.
const STACK_LINES: u64 = 60;

/// Why logs cannot be explained.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file that was named cannot be opened.
    #[error("cannot read {path}: {source}")]
    Open {
        /// The file.
        path: String,
        /// The system's error.
        source: io::Error,
    },
    /// No line is a member's. The text says what the files have instead.
    #[error("{0}. Give the logs of the members of an etcd or Quorate cluster")]
    NoLog(String),
    /// The cluster that was asked for is not there. The text lists those that are.
    #[error("these logs have no such cluster; they have: {0}")]
    NoSuchCluster(String),
}

/// A file that was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogFile {
    /// Its path, without control characters.
    pub name: String,
    /// The number of its lines that are not empty.
    pub lines: u64,
    /// How many of them were not recognised as a member's.
    pub unplaced: u64,
    /// Why it could not be read to its end.
    pub error: Option<String>,
}

/// Takes the file, the number and the text of a line that could not be placed. The text has no control characters.
pub type Unplaced<'a> = &'a mut dyn FnMut(&str, u64, &str);

/// Reads one log after the other, and then explains them together.
#[derive(Default)]
pub struct Reader<'a> {
    heap: Heap,
    files: Vec<LogFile>,
    unplaced: Option<Unplaced<'a>>,
}

/// The streams of the file that is being read.
#[derive(Default)]
struct FileStreams {
    by_prefix: BTreeMap<(String, String), usize>,
    /// The prefix of the previous line, and its stream if it has one yet.
    prefix: (String, String),
    current: Option<usize>,
    /// The name in the last heading of `tail` or `head`.
    heading: String,
    /// The number and the text of a panic whose stack may follow, and whether it was taken for a member's.
    panic: Option<(u64, String, bool)>,
}

impl<'a> Reader<'a> {
    /// A reader that gives each line that it cannot place to `unplaced`.
    pub fn listing(unplaced: Unplaced<'a>) -> Self {
        Self { unplaced: Some(unplaced), ..Self::default() }
    }

    /// Explains only this time. Call it before anything is read. The lines before `since` still tell who is who.
    pub fn limit(&mut self, since: Option<When>, until: Option<When>) {
        self.heap.window = Window { since, until };
    }

    /// Reads files, and all files below directories; `-` is the standard input. `progress` gets the bytes that were
    /// read so far, and those of all files.
    ///
    /// # Errors
    /// A file cannot be opened.
    pub fn read_paths(&mut self, paths: &[PathBuf], progress: &mut dyn FnMut(u64, u64)) -> Result<(), Error> {
        let failed = |path: &Path, source| Error::Open { path: harmless(&path.to_string_lossy(), 4096), source };
        let mut files = Vec::new();
        for path in paths {
            if path.as_os_str() == "-" {
                files.push((path.clone(), 0));
            } else {
                input::list(path, 0, &mut files).map_err(|error| failed(path, error))?;
            }
        }
        let (total, mut done) = (files.iter().map(|(_, bytes)| bytes).sum(), 0);
        for (path, _) in files {
            let source: Box<dyn Read> = match path.to_str() {
                Some("-") => Box::new(io::stdin()),
                _ => Box::new(std::fs::File::open(&path).map_err(|error| failed(&path, error))?),
            };
            let mut count = |bytes| {
                done += bytes;
                progress(done, total);
            };
            self.read(&path.to_string_lossy(), &mut Counted { source, count: &mut count });
        }
        Ok(())
    }

    /// Reads one log, or a tar archive of logs. If `source` fails, the lines before the error count, and the explanation
    /// names the error.
    pub fn read(&mut self, name: &str, source: &mut dyn Read) {
        self.unpack(name, source, 0);
    }

    fn unpack(&mut self, name: &str, source: &mut dyn Read, depth: usize) {
        let read = input::open(source).and_then(|content| match content {
            Content::Text(mut text) => {
                self.read_text(name, &mut text);
                Ok(())
            }
            Content::Archive(_) if depth == 3 => Err(io::Error::other("it lies in three archives: unpack them first")),
            Content::Archive(mut archive) => archive.entries()?.try_for_each(|entry| {
                let mut entry = entry?;
                if entry.header().entry_type().is_file() {
                    let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
                    self.unpack(&format!("{name}/{}", path.trim_start_matches("./")), &mut entry, depth + 1);
                }
                Ok(())
            }),
        });
        if let Err(error) = read {
            self.files.push(LogFile { name: harmless(name, 4096), error: Some(reason(&error)), ..LogFile::default() });
        }
    }

    fn read_text(&mut self, name: &str, source: &mut dyn Read) {
        let mut file = LogFile { name: harmless(name, 4096), ..LogFile::default() };
        let mut streams = FileStreams::default();
        self.heap.begin_file();
        let read = input::each_line(source, &mut |number, text| {
            let mut is_placed = false;
            if let Some(heading) = text.strip_prefix("==> ").and_then(|rest| rest.strip_suffix(" <==")) {
                streams.heading = harmless(heading, 100);
            }
            line::parse(text, &mut |line| is_placed = self.place(&mut streams, number, line));
            file.lines += 1;
            file.unplaced += u64::from(!is_placed);
            if let Some(unplaced) = self.unplaced.as_mut().filter(|_| !is_placed) {
                unplaced(&file.name, number, &harmless(text, 1000));
            }
        });
        file.error = read.err().as_ref().map(reason);
        self.files.push(file);
    }

    /// Keeps what a line says. Returns false if it is not a member's.
    fn place(&mut self, streams: &mut FileStreams, number: u64, line: &Line<'_>) -> bool {
        if let Some(source) = line.source {
            let source = if source.is_empty() { &streams.heading } else { source };
            if streams.prefix.0 != source || streams.prefix.1 != line.process {
                streams.prefix = (harmless(source, 100), harmless(line.process, 20));
                streams.current = streams.by_prefix.get(&streams.prefix).copied();
            }
        }
        let is_members = line.writer == Writer::Member || (line.writer == Writer::Alike && streams.current.is_some());
        if let Some(frame) = phrases::frame(line.message) {
            self.add_frame(streams, number, frame);
        }
        let fact = phrases::fact_of(line, is_members);
        if line.is_fatal && phrases::is_panic(line.message) {
            streams.panic = Some((number, harmless(line.message, 300), fact.is_some()));
        }
        let Some(fact) = fact.filter(|fact| fact.kind != Kind::Hole || streams.current.is_some()) else { return false };
        let stream = *streams.current.get_or_insert_with(|| {
            let is_full = self.heap.streams.len() >= STREAMS_MAX;
            *streams.by_prefix.entry(if is_full { Default::default() } else { streams.prefix.clone() }).or_insert_with(
                || {
                    self.heap.streams.push(Stream::new(self.files.len() as u32, streams.prefix.0.clone()));
                    self.heap.streams.len() - 1
                },
            )
        });
        self.heap.add(stream, number, line, fact);
        true
    }

    /// Notes where the last panic was. A frame of etcd also shows that a panic without other lines is a member's.
    fn add_frame(&mut self, streams: &mut FileStreams, number: u64, frame: &str) {
        let is_its = |(at, _, is_placed): &mut (u64, String, bool)| {
            number - *at < STACK_LINES && (*is_placed || frame.contains("/etcd/"))
        };
        let Some((at, message, is_placed)) = streams.panic.take_if(is_its) else { return };
        if !is_placed {
            self.place(
                streams,
                at,
                &Line { message: &message, writer: Writer::Member, is_fatal: true, ..Line::default() },
            );
        }
        let Some(stream) = streams.current else { return };
        let mut last = self.heap.streams[stream].events.iter_mut().rev().take(STACK_LINES as usize);
        if let Some((panic, _)) = last.find(|(event, _)| event.line == at) {
            let function = frame.rsplit('/').next().unwrap_or(frame);
            let library = if frame.contains("bolt/") { "bbolt/" } else { "" };
            panic.fact.notes.push(Note::Frame(harmless(&format!("{library}{function}"), 100)));
        }
    }

    /// The events and the files, if some line is a member's.
    pub(crate) fn finish(self) -> Result<(Heap, Vec<LogFile>), Error> {
        let mut events = self.heap.streams.iter().flat_map(|stream| &stream.events);
        // Some other programs have packages with the names of etcd's, so one such line proves nothing unless it warns.
        let is_enough = self.files.iter().any(|file| file.lines > 2 * file.unplaced);
        if is_enough || events.any(|(event, _)| event.fact.kind != Kind::Alive) {
            return Ok((self.heap, self.files));
        }
        let lines: u64 = self.files.iter().map(|file| file.lines).sum();
        let broken =
            self.files.iter().find_map(|file| Some(format!("cannot read {}: {}", file.name, file.error.as_ref()?)));
        Err(Error::NoLog(broken.unwrap_or_else(|| match (&self.files[..], lines) {
            ([], _) => "there is no file".to_owned(),
            ([file], 0) => format!("{} is empty", file.name),
            (_, 0) => "the files are empty".to_owned(),
            ([file], _) => format!("{} has no line that etcd or Quorate writes ({lines} read)", file.name),
            _ => format!("the files have no line that etcd or Quorate writes ({lines} read)"),
        })))
    }
}

fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "it is cut off".to_owned(),
        _ => harmless(&error.to_string(), 200),
    }
}

/// Tells how many bytes are read.
struct Counted<'a> {
    source: Box<dyn Read>,
    count: &'a mut dyn FnMut(u64),
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.source.read(buffer).inspect(|&bytes| (self.count)(bytes as u64))
    }
}
