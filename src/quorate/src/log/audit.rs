//! Writes the audit log to outputs like those of the log. `main` starts it, and the member hands it finished lines.
//!
//! A call only appends to a buffer, and a thread writes the buffer out. A line that finds no room there, or that an output
//! refuses, is counted. So a slow or full disk delays no client.

use std::io::Write as _;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;
use std::{fs, thread};

use jiff::Timestamp;
use prometheus::{IntCounter, Registry};
use quorate_member::audit::{AuditLog, AuditOutput};
use quorate_server::ServerConfig;
use quorate_types::literal;

use super::{JOURNAL, LogConfig, Outputs};
use crate::flags::Settings;

/// The most bytes of lines that may wait. As many may be on their way to the outputs.
const WAITING_BYTES_MAX: usize = 8 << 20;

/// Lines gather for this time. A write and a wake-up for each would cost half as much as a put.
const GATHER: Duration = Duration::from_millis(20);

/// A file is rotated between two writes, so a write has about this size at most.
const WRITE_BYTES: usize = 64 << 10;

/// The end of the process waits this long for an output that hangs.
const CLOSE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Queue {
    waiting: Mutex<Waiting>,
    news: Condvar,
    dropped: IntCounter,
}

#[derive(Debug, Default)]
struct Waiting {
    lines: Vec<u8>,
    is_closed: bool,
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AuditOutput for Queue {
    fn write(&self, line: &[u8]) {
        let mut waiting = self.waiting();
        if waiting.lines.len() + line.len() > WAITING_BYTES_MAX {
            return self.dropped.inc();
        }
        if waiting.lines.is_empty() {
            self.news.notify_one();
        }
        waiting.lines.extend_from_slice(line);
    }
}

/// The running audit log. Dropping it writes all waiting lines.
pub struct RunningAuditLog {
    queue: Arc<Queue>,
    ended: mpsc::Receiver<()>,
}

impl RunningAuditLog {
    /// Checks the settings, opens the outputs, and tells `server` of them. `None` if no audit log is asked for.
    pub fn start(settings: &Settings, server: &mut ServerConfig) -> Result<Option<Self>, String> {
        let (names, prefixes) = (settings.words("audit-log-outputs"), settings.words("audit-read-prefixes"));
        if names.is_empty() && prefixes.is_empty() {
            return Ok(None);
        }
        if names.is_empty() || names.iter().any(|name| name.is_empty() || name == "default") {
            return Err("--audit-log-outputs must name a file, stderr, stdout or systemd/journal".into());
        }
        if settings.text("proxy") != "off" {
            return Err("a proxy writes no audit log: give --audit-log-outputs to the members".into());
        }
        let prefix = |text: &String| match text.as_str() {
            "" => Err("--audit-read-prefixes has an empty prefix: remove it, or its comma".to_owned()),
            text => literal::prefix(text).map_err(|why| format!("--audit-read-prefixes {text:?}: {why}")),
        };
        let read_prefixes = prefixes.iter().map(prefix).collect::<Result<_, _>>()?;
        let log = LogConfig::from_settings(settings)?;
        let file = |name: &String| fs::canonicalize(name).ok().filter(|_| Path::new(name).is_file());
        if let Some(name) = names
            .iter()
            .find(|name| file(name).is_some_and(|it| log.outputs.iter().filter_map(file).any(|other| other == it)))
        {
            return Err(format!(
                "--audit-log-outputs and --log-outputs both name {name:?}: give each log a file of its own"
            ));
        }
        let outputs = Outputs::open("audit-log-outputs", names, log.rotation.as_ref(), 0o600)?;
        // The journal takes each write for one entry.
        let running = Self::of(outputs, if names.iter().any(|name| name == JOURNAL) { 0 } else { WRITE_BYTES })?;
        let registry = Registry::new();
        registry.register(Box::new(running.queue.dropped.clone())).expect("the registry is empty");
        server.api.registries.push(registry);
        server.member.audit = Some(AuditLog { output: running.queue.clone(), read_prefixes });
        Ok(Some(running))
    }

    fn of(outputs: Outputs, write_bytes: usize) -> Result<Self, String> {
        let dropped = IntCounter::new("quorate_audit_dropped_total", "Lines that the audit log has lost.");
        let dropped = dropped.expect("the name is valid");
        let queue = Arc::new(Queue { waiting: Mutex::default(), news: Condvar::new(), dropped });
        let (ends, ended) = mpsc::channel();
        let writer =
            Writer { queue: Arc::clone(&queue), outputs, write_bytes, told: 0, has_failed: false, _ends: ends };
        let thread = thread::Builder::new().name("audit-log".to_owned()).spawn(|| writer.run());
        thread.map(|_| Self { queue, ended }).map_err(|error| format!("cannot start the audit log: {error}"))
    }
}

impl Drop for RunningAuditLog {
    fn drop(&mut self) {
        self.queue.waiting().is_closed = true;
        self.queue.news.notify_one();
        if self.ended.recv_timeout(CLOSE_LIMIT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::error!("the output of the audit log hangs; its last lines are lost");
        }
    }
}

struct Writer {
    queue: Arc<Queue>,
    outputs: Outputs,
    write_bytes: usize,
    /// The number of dropped lines that the audit log has told of.
    told: u64,
    /// The last write has failed, perhaps in the middle of a line.
    has_failed: bool,
    _ends: mpsc::Sender<()>,
}

impl Writer {
    fn run(mut self) {
        let (queue, mut lines) = (Arc::clone(&self.queue), Vec::new());
        loop {
            drop(queue.news.wait_while(queue.waiting(), |waiting| waiting.lines.is_empty() && !waiting.is_closed));
            thread::sleep(GATHER);
            let is_closed = {
                let mut waiting = queue.waiting();
                std::mem::swap(&mut waiting.lines, &mut lines);
                waiting.is_closed
            };
            let mut rest = &lines[..];
            while !rest.is_empty() {
                let least = self.write_bytes.min(rest.len() - 1);
                let end = rest[least..].iter().position(|byte| *byte == b'\n').expect("each line has its end");
                let piece = rest.split_off(..=least + end).expect("the end is inside");
                if !self.write(piece) {
                    queue.dropped.inc_by(piece.iter().filter(|byte| **byte == b'\n').count() as u64);
                }
            }
            lines.clear();
            self.tell_of_dropped();
            if is_closed {
                return;
            }
        }
    }

    /// A reader of the audit log must see that it has a gap.
    fn tell_of_dropped(&mut self) {
        let (dropped, now) = (self.queue.dropped.get(), Timestamp::now());
        let line = |count| format!("{{\"ts\":\"{now:.6}\",\"operation\":\"Dropped\",\"count\":{count}}}\n");
        if dropped > self.told && self.write(line(dropped - self.told).as_bytes()) {
            self.told = dropped;
        }
    }

    /// False if an output lacks some of the lines.
    fn write(&mut self, lines: &[u8]) -> bool {
        let mut failure = None;
        for output in &mut self.outputs.0 {
            let begun = if self.has_failed { output.write_all(b"\n") } else { Ok(()) };
            failure = begun.and_then(|()| output.write_all(lines)).and_then(|()| output.flush()).err().or(failure);
        }
        if let Some(error) = failure.as_ref().filter(|_| !self.has_failed) {
            tracing::error!(%error, "cannot write the audit log; its lines are dropped");
        }
        self.has_failed = failure.is_some();
        !self.has_failed
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read as _};

    use super::*;

    #[test]
    fn an_output_that_hangs_delays_nobody_and_each_line_is_written_or_counted() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let log = RunningAuditLog::of(Outputs(vec![Box::new(pipe)]), WRITE_BYTES).unwrap();
        let (line, count) = (format!("{:>1023}\n", "{}"), 3 * WAITING_BYTES_MAX / 1024);
        (0..count).for_each(|_| log.queue.write(line.as_bytes()));
        let dropped = log.queue.dropped.get();
        assert!(dropped as usize >= count / 3);
        let reading = thread::spawn(move || {
            let mut text = String::new();
            reader.read_to_string(&mut text).map(|_| text).unwrap()
        });
        drop(log);
        let text = reading.join().unwrap();
        let counts =
            text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["count"].as_u64());
        assert_eq!(counts.clone().flatten().sum::<u64>(), dropped);
        assert_eq!(counts.filter(Option::is_none).count() as u64 + dropped, count as u64);
    }

    #[test]
    fn lines_that_a_full_disk_refuses_are_counted() {
        let full = Outputs::open("audit-log-outputs", &["/dev/full".to_owned()], None, 0o600).unwrap();
        let log = RunningAuditLog::of(full, WRITE_BYTES).unwrap();
        let queue = Arc::clone(&log.queue);
        (0..5).for_each(|_| queue.write(b"{}\n"));
        drop(log);
        assert_eq!(queue.dropped.get(), 5);
    }
}
