//! One output of the log or of the audit log.
//!
//! The thread that logs only appends to a buffer, and a thread of this output writes the buffer out. So a slow or full disk
//! delays neither a client nor another output. A line that gets no share (`shares`), or that the output refuses, is counted,
//! and the output is told of the gap.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use prometheus::IntCounter;
use quorate_types::io_error_text;

use super::file::{self, LogFile};
use super::journal::{self, Journal};
use super::rotation::RotationConfig;
use super::shares::{Owner, Shares};

/// The name of systemd's journal among the outputs.
pub const JOURNAL: &str = "systemd/journal";

/// The time between two looks at a file and its volume.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The least time between two reports of dropped lines, which take room too.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

const MINUTE: Duration = Duration::from_secs(60);

/// The end of the process waits this long for an output that hangs.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);

/// What an output lacks.
pub enum Gap<'a> {
    /// So many lines of this owner.
    Dropped(&'a Owner, u64),
    /// Perhaps those that came between another program's copy of the file and its truncation.
    Truncated,
}

/// How a log uses its outputs.
#[derive(Clone)]
pub struct OutputConfig {
    /// The flag that names the outputs.
    pub flag: &'static str,
    /// The permissions of a new file that is not rotated.
    pub mode: u32,
    pub rotation: Option<RotationConfig>,
    /// The folders of the member's data.
    pub data: Vec<PathBuf>,
    /// Lines gather for this time.
    pub gather: Duration,
    /// A write ends with the first line that passes this size. A file is rotated between two writes.
    pub write_bytes: usize,
    /// Makes the line that tells of a gap.
    pub describe: Arc<dyn Fn(Gap<'_>) -> String + Send + Sync>,
    pub dropped: IntCounter,
}

enum Sink {
    File(Box<LogFile>),
    Stream(Box<dyn Write + Send>),
}

impl Sink {
    fn open(name: &str, config: &OutputConfig) -> Result<Self, String> {
        let inherited = |descriptor: BorrowedFd<'_>| {
            let file = File::from(descriptor.try_clone_to_owned()?);
            let is_file = file.metadata()?.is_file();
            Ok(if is_file { Self::File(Box::new(LogFile::inherited(file))) } else { Self::Stream(Box::new(file)) })
        };
        let path = Path::new(name);
        let opened = match name {
            "stderr" => inherited(io::stderr().as_fd()),
            "stdout" => inherited(io::stdout().as_fd()),
            JOURNAL => {
                let journal = Journal::open(Path::new(journal::SOCKET), &program());
                return journal.map(|journal| Self::Stream(Box::new(journal))).map_err(|error| {
                    format!(
                        "can't find journal (dial unixgram {}: connect: {})",
                        journal::SOCKET,
                        io_error_text(&error)
                    )
                });
            }
            _ if fs::metadata(path).is_ok_and(|about| !about.is_file()) => {
                file::append(path, config.mode).map(|device| Self::Stream(Box::new(device)))
            }
            _ => LogFile::open(path, config.mode, config.rotation.as_ref()).map(|file| Self::File(Box::new(file))),
        };
        opened.map_err(|error: io::Error| format!("--{}: cannot open {name:?}: {error}", config.flag))
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        match self {
            Self::File(file) => file.write(lines),
            Self::Stream(stream) => stream.write_all(lines),
        }
    }
}

/// The name under which this program was started.
fn program() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    Path::new(&path).file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}

/// The lines that wait for one output.
#[derive(Debug)]
pub struct Queue {
    waiting: Mutex<Waiting>,
    news: Condvar,
    dropped: IntCounter,
}

#[derive(Debug, Default)]
struct Waiting {
    lines: Vec<u8>,
    shares: Shares,
    is_closed: bool,
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes one line with its end, or drops it.
    pub fn push(&self, line: &[u8], owner: &Owner, is_refusal: bool) {
        let mut waiting = self.waiting();
        if !waiting.shares.take(owner, line.len() as u64, is_refusal) {
            return self.dropped.inc();
        }
        if waiting.lines.is_empty() {
            self.news.notify_one();
        }
        waiting.lines.extend_from_slice(line);
    }
}

/// A running output. Dropping it writes all waiting lines.
pub struct Output {
    pub queue: Arc<Queue>,
    name: String,
    ended: mpsc::Receiver<()>,
}

impl Output {
    /// Opens the outputs with these `names`.
    pub fn open_all(names: &[String], config: &OutputConfig) -> Result<Vec<Self>, String> {
        names.iter().map(|name| Self::start(name, Sink::open(name, config)?, config.clone())).collect()
    }

    fn start(name: &str, sink: Sink, mut config: OutputConfig) -> Result<Self, String> {
        if name == JOURNAL {
            // It takes each write for one entry.
            config.write_bytes = 0;
        }
        let queue = Queue { waiting: Mutex::default(), news: Condvar::new(), dropped: config.dropped.clone() };
        let (queue, name, (ends, ended)) = (Arc::new(queue), name.to_owned(), mpsc::channel());
        let mut writer = Writer { queue: Arc::clone(&queue), name: name.clone(), sink, config, has_failed: false };
        writer.look();
        let thread = thread::Builder::new().name("log".to_owned()).spawn(|| {
            writer.run();
            drop(ends);
        });
        thread.map(|_| Self { queue, name, ended }).map_err(|error| format!("cannot start a thread: {error}"))
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.queue.waiting().is_closed = true;
        self.queue.news.notify_one();
        if self.ended.recv_timeout(CLOSE_LIMIT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::error!(output = self.name, "an output of a log hangs; its last lines are lost");
        }
    }
}

struct Writer {
    queue: Arc<Queue>,
    name: String,
    sink: Sink,
    config: OutputConfig,
    /// The last write has failed, perhaps in the middle of a line.
    has_failed: bool,
}

impl Writer {
    fn run(mut self) {
        let (queue, mut lines) = (Arc::clone(&self.queue), Vec::new());
        let [mut look_at, mut report_at, mut renew_at] = [Instant::now(); 3];
        loop {
            let is_idle = |waiting: &mut Waiting| waiting.lines.is_empty() && !waiting.is_closed;
            drop(queue.news.wait_timeout_while(queue.waiting(), LOOK_INTERVAL, is_idle));
            thread::sleep(self.config.gather);
            let (now, mut waiting) = (Instant::now(), queue.waiting());
            std::mem::swap(&mut waiting.lines, &mut lines);
            waiting.shares.end_wait();
            if now >= renew_at {
                renew_at = now + MINUTE;
                waiting.shares.renew();
            }
            let is_closed = waiting.is_closed;
            drop(waiting);
            self.write_all(&lines);
            lines.clear();
            if now >= look_at {
                look_at = now + LOOK_INTERVAL;
                self.look();
            }
            if (now >= report_at || is_closed) && self.report_dropped(is_closed) {
                report_at = now + REPORT_INTERVAL;
            }
            if is_closed {
                return;
            }
        }
    }

    fn write_all(&mut self, mut rest: &[u8]) {
        while !rest.is_empty() {
            let least = self.config.write_bytes.min(rest.len() - 1);
            let end = rest[least..].iter().position(|byte| *byte == b'\n').expect("each line has its end");
            let piece = rest.split_off(..=least + end).expect("the end is inside");
            if !self.write(piece) {
                let count = piece.iter().filter(|byte| **byte == b'\n').count() as u64;
                self.queue.dropped.inc_by(count);
                self.queue.waiting().shares.lose(&Owner::Others, count);
            }
        }
    }

    /// Measures the room of a file. If that fails, the last figures stay.
    fn look(&mut self) {
        let Sink::File(file) = &mut self.sink else { return };
        if let Ok((bytes, bytes_max)) = file.space(&self.config.data) {
            self.queue.waiting().shares.measure(bytes, bytes_max);
        }
        if std::mem::take(&mut file.was_truncated) {
            self.write((self.config.describe)(Gap::Truncated).as_bytes());
        }
    }

    /// A reader of the log must see that it has a gap, and whose. False if there was nothing to tell.
    fn report_dropped(&mut self, is_last: bool) -> bool {
        let (dropped, reports) = (self.queue.waiting().shares.take_dropped(), Owner::Source(String::new()));
        let has_gap = !dropped.is_empty();
        for (owner, count) in dropped {
            let line = (self.config.describe)(Gap::Dropped(&owner, count));
            let has_room = is_last || self.queue.waiting().shares.store(&reports, line.len() as u64);
            if !(has_room && self.write(line.as_bytes())) {
                self.queue.waiting().shares.lose(&owner, count);
            }
        }
        has_gap
    }

    /// False if the output lacks some of the lines.
    fn write(&mut self, lines: &[u8]) -> bool {
        let begun = if self.has_failed { self.sink.write(b"\n") } else { Ok(()) };
        let failure = begun.and_then(|()| self.sink.write(lines)).err();
        if let Some(error) = failure.as_ref().filter(|_| !self.has_failed) {
            tracing::error!(flag = self.config.flag, output = self.name, %error, "cannot write a log; its lines are dropped");
        }
        self.has_failed = failure.is_some();
        !self.has_failed
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::super::shares::WAITING_BYTES_MAX;
    use super::*;

    fn config() -> OutputConfig {
        let describe = |gap: Gap<'_>| match gap {
            Gap::Dropped(_, count) => format!("{count}\n"),
            Gap::Truncated => "truncated\n".to_owned(),
        };
        OutputConfig {
            flag: "log-outputs",
            mode: 0o600,
            rotation: None,
            data: Vec::new(),
            gather: Duration::ZERO,
            write_bytes: 1 << 16,
            describe: Arc::new(describe),
            dropped: IntCounter::new("dropped", "Lines.").unwrap(),
        }
    }

    #[test]
    fn an_output_that_hangs_delays_nobody_and_each_line_is_written_or_counted() {
        let ((mut reader, pipe), config) = (io::pipe().unwrap(), config());
        let output = Output::start("pipe", Sink::Stream(Box::new(pipe)), config.clone()).unwrap();
        let (line, count) = (format!("{:>1023}\n", "busy"), 3 * WAITING_BYTES_MAX / 1024);
        (0..count).for_each(|_| output.queue.push(line.as_bytes(), &Owner::User("busy".into()), false));
        output.queue.push(format!("{:>1023}\n", "quiet").as_bytes(), &Owner::User("quiet".into()), false);
        let dropped = config.dropped.get();
        assert!(dropped >= count / 3);
        let reading = thread::spawn(move || {
            let mut text = String::new();
            reader.read_to_string(&mut text).map(|_| text).unwrap()
        });
        drop(output);
        let text = reading.join().unwrap();
        assert_eq!(text.lines().filter_map(|line| line.parse::<u64>().ok()).sum::<u64>(), dropped);
        assert_eq!(text.matches("busy").count() as u64 + dropped, count);
        assert!(text.contains("quiet"));
    }

    #[test]
    fn lines_that_a_full_disk_refuses_are_counted() {
        let config = config();
        let full = Output::open_all(&["/dev/full".to_owned()], &config).unwrap();
        (0..5).for_each(|_| full[0].queue.push(b"{}\n", &Owner::Others, false));
        drop(full);
        assert_eq!(config.dropped.get(), 5);
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_named() {
        let error = Output::open_all(&["/nonexistent/dir/log".to_owned()], &config()).err().unwrap();
        assert!(error.contains("/nonexistent/dir/log"), "{error}");
    }
}
