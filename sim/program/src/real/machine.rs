//! The machine of a real member: its addresses, its files and its process.

use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_runtime::Rt;
use quorate_sim::cluster::backup::KeptBackup;
use quorate_sim::scenario::processes::RaftView;
use quorate_sim_world::lock;
use quorate_sim_world::loss::DeclaredLoss;
use tokio::time::{sleep, timeout};

use super::disk::DiskFaults;
use super::links::Ports;
use super::observer::Observer;
use super::process::Process;

/// How long a timeline waits for a start, and how often it asks.
const STARTS_WITHIN: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(20);

/// A machine. It outlives its processes.
pub struct Machine {
    pub name: String,
    pub ports: Ports,
    pub data_dir: PathBuf,
    /// The output of all its processes.
    pub log: PathBuf,
    pub disk: Arc<DiskFaults>,
    pub observer: Observer,
    pub state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    /// The last process, unless the timeline has ended it.
    pub process: Option<Arc<Process>>,
    /// The last process, if the timeline has killed it. The kernel may still be closing its files.
    pub killed: Option<Arc<Process>>,
    /// The length of the log when the last process started.
    pub log_bytes_before: u64,
    /// True if the last process has ended by itself.
    pub has_ended: bool,
    /// While the process is paused: what it knew before.
    pub paused: Option<Option<RaftView>>,
    pub clock_offset_ns: i64,
    /// What the next start restores first.
    pub backup: Option<KeptBackup>,
    pub kept_when_forced: Option<DeclaredLoss>,
}

impl Machine {
    /// A machine whose log is in `folder`, and whose data is below it.
    pub fn new(rt: &Rt, name: &str, ports: Ports, folder: &Path) -> Self {
        Self {
            name: name.to_owned(),
            ports,
            data_dir: folder.join(DATA).join(name),
            log: folder.join(format!("{name}.log")),
            disk: Arc::default(),
            observer: Observer::new(rt.clone(), ports),
            state: Mutex::default(),
        }
    }

    /// The process, if it runs or is paused.
    pub fn process(&self) -> Option<Arc<Process>> {
        lock(&self.state).process.clone().filter(|process| process.end().is_none())
    }

    /// Waits until a killed process has given up its files and ports.
    pub async fn is_free(&self) {
        let killed = lock(&self.state).killed.take();
        if let Some(killed) = killed {
            killed.ended().await;
        }
    }

    /// Waits until the process responds to its peers or has ended, but not for ever. A simulated start takes next to no
    /// time, so the times of a timeline leave none for a real one.
    pub async fn has_started(&self) {
        let Some(process) = self.process() else { return };
        let responses = async {
            while self.observer.members().await.is_err() {
                sleep(ASK_EVERY).await;
            }
        };
        quorate_runtime::select! {
            biased;
            _ = process.ended() => {}
            _ = timeout(STARTS_WITHIN, responses) => {}
        }
    }

    /// Opens the log for a new process.
    pub fn open_log(&self) -> io::Result<fs::File> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        lock(&self.state).log_bytes_before = log.metadata()?.len();
        Ok(log)
    }

    /// The log from the byte `start` on. It is empty if no process has run.
    pub fn log_from(&self, start: u64) -> String {
        let mut bytes = Vec::new();
        if let Ok(mut log) = fs::File::open(&self.log) {
            drop(log.seek(SeekFrom::Start(start)).and_then(|_| log.read_to_end(&mut bytes)));
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The last line of the last process that has `wanted`. Otherwise the line that probably says why it has ended.
    pub fn last_words(&self, wanted: Option<&str>) -> String {
        let start = lock(&self.state).log_bytes_before;
        let log = self.log_from(start);
        let last_with = |words: &str| log.lines().rfind(|line| line.contains(words));
        // A panic of Go ends with its stack.
        let line = wanted
            .and_then(last_with)
            .or_else(|| last_with("panic: "))
            .or_else(|| log.lines().rfind(|line| !line.is_empty()));
        line.unwrap_or_default().to_owned()
    }

    /// The number of files below the data directory.
    pub fn files(&self) -> io::Result<u64> {
        let (mut count, mut left) = (0, vec![self.data_dir.clone()]);
        while let Some(path) = left.pop() {
            if path.is_dir() {
                left.extend(fs::read_dir(path)?.flatten().map(|entry| entry.path()));
            } else if path.exists() {
                count += 1;
            }
        }
        Ok(count)
    }
}

/// The directory of all data directories, in the folder of a run.
pub const DATA: &str = "data";
