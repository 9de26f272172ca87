//! The *guest*: the user's own program, which uses the real cluster while a scenario is played.
//!
//! The members advertise a third port, the *tap*. It passes all bytes on unchanged, and reads a copy of them (`wire`) into
//! a `journal`, in which `mistakes` looks for what clients of etcd usually get wrong, and
//! `recovery` for the evidence that the program has survived.

pub mod journal;
pub mod mistakes;
pub mod recovery;
pub mod visit;
mod wire;

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_sim_world::lock;
use quorate_sim_world::net::MachineId;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::journal::{End, Journal, Streams};
use self::visit::Invitation;
use self::wire::{Side, Wire};
use super::links::{self, Port};
use super::process::Process;

/// The variables that have the endpoints, as URLs with commas between them.
const VARIABLES: [&str; 2] = ["ETCD_ENDPOINTS", "ETCDCTL_ENDPOINTS"];

/// The program has started once it has made no new kind of call for this long, and for as long as it took until the last
/// new one. It gets at most `STARTS_WITHIN` for that.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
const STARTS_WITHIN: Duration = Duration::from_secs(120);

/// The time between SIGTERM and SIGKILL.
const STOPS_WITHIN: Duration = Duration::from_secs(10);

/// The pause between two looks at the journal.
pub const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The taps of a run, and what they have seen.
pub struct Guest {
    zero: Instant,
    journal: Mutex<Journal>,
    is_connected: watch::Sender<bool>,
    pub notes: Mutex<Vec<String>>,
}

/// One connection of the program. The wire is `None` once it cannot be read.
struct Tapped {
    wire: Option<Wire>,
    streams: Streams,
    /// The side that has closed the connection first.
    closed_by: Option<Side>,
}

impl Guest {
    pub fn new() -> Arc<Self> {
        let (journal, notes) = Default::default();
        Arc::new(Self { zero: Instant::now(), journal, is_connected: watch::Sender::new(true), notes })
    }

    pub fn now(&self) -> Duration {
        self.zero.elapsed()
    }

    pub fn journal(&self) -> MutexGuard<'_, Journal> {
        lock(&self.journal)
    }

    pub fn set_connected(&self, is_connected: bool) {
        self.journal().disconnections.extend((!is_connected).then(|| self.now()));
        self.is_connected.send_replace(is_connected);
    }

    /// Starts the program. Its output goes to `log`.
    pub fn start(invitation: &Invitation, taps: &[SocketAddr], log: &Path) -> io::Result<Process> {
        let endpoints = taps.iter().map(|tap| format!("http://{tap}")).collect::<Vec<_>>().join(",");
        let (mut command, log) = (Command::new(&invitation.command[0]), std::fs::File::create(log)?);
        command.args(&invitation.command[1..]).envs(VARIABLES.map(|name| (name, &endpoints)));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let failed = |error| io::Error::other(format!("cannot run {}: {error}", invitation.command[0].display()));
        Process::start(command, None).map_err(failed)
    }

    /// Starts a shell that kills the group of `process` when its input closes. So the program's children end even if this
    /// process is killed.
    pub fn guard(process: &Process) -> io::Result<Child> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "trap '' TERM; read _; kill -KILL 0"]).process_group(process.id() as i32);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
    }

    /// Waits until the program has opened its watches and leases. Without a cluster it cannot.
    pub async fn settles(&self, has_cluster: bool) {
        let (mut kinds, mut read) = (std::collections::BTreeSet::new(), 0);
        let (began, mut news_at) = (self.now(), None);
        while has_cluster
            && self.now() < began + STARTS_WITHIN
            && news_at.is_none_or(|at| self.now() < at + SETTLED_AFTER.max(at - began))
        {
            sleep(LOOK_EVERY).await;
            let journal = self.journal();
            news_at = news_at.or(journal.gap.as_ref().map(|_| self.now()));
            for call in &journal.calls[std::mem::replace(&mut read, journal.calls.len())..] {
                if kinds.insert((call.method.clone(), call.watched.clone())) {
                    news_at = Some(self.now());
                }
            }
        }
    }

    /// Closes the journal, and ends the program and its children. Returns its status, unless these signals have ended it.
    pub async fn dismiss(&self, process: &Process) -> (Option<u8>, Journal) {
        // What it does while it shuts down is not judged.
        let journal = Journal { ended_at: self.now(), ..self.journal().clone() };
        let status = process.status();
        process.signal_group(Signal::TERM);
        drop(timeout(STOPS_WITHIN, process.ended()).await);
        // A program may check its data when it is told to stop.
        let status = status.or(process.status().filter(|code| i32::from(*code) != 128 + Signal::TERM.as_raw()));
        process.signal_group(Signal::KILL);
        (status, journal)
    }

    /// Serves the tap of `member`, until the future is dropped.
    pub async fn serve(self: &Arc<Self>, member: MachineId, port: Port) -> io::Error {
        links::accept(port, |program| drop(tokio::spawn(Arc::clone(self).carry(program, member, port)))).await
    }

    async fn carry(self: Arc<Self>, mut program: TcpStream, member: MachineId, port: Port) -> io::Result<()> {
        let mut is_connected = self.is_connected.subscribe();
        let mut target = TcpStream::connect(port.listening).await?;
        program.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let tapped = Mutex::new(Tapped { wire: Some(Wire::default()), streams: Streams::to(member), closed_by: None });
        let ((requests, to_program), (responses, to_target)) = (program.split(), target.split());
        let there = self.pump(Side::Program, requests, to_target, &tapped);
        let back = self.pump(Side::Member, responses, to_program, &tapped);
        quorate_runtime::select! {
            biased;
            () = async { drop(is_connected.wait_for(|is_connected| !is_connected).await) } => {}
            _ = futures_util::future::try_join(there, back) => {}
        }
        let Tapped { streams, closed_by, .. } = &mut *lock(&tapped);
        let broken = End::Failed(journal::BROKE.to_owned());
        let end = if *closed_by == Some(Side::Program) { End::Abandoned } else { broken };
        self.journal().close_all(streams, &end, self.now());
        Ok(())
    }

    /// Copies one direction. An error ends the whole connection.
    async fn pump(
        &self,
        side: Side,
        mut source: ReadHalf<'_>,
        mut sink: WriteHalf<'_>,
        tapped: &Mutex<Tapped>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 32 << 10];
        loop {
            let read = source.read(&mut buffer).await;
            let Ok(count @ 1..) = read else {
                lock(tapped).closed_by.get_or_insert(side);
                read?;
                sink.shutdown().await?;
                // Nothing is served after the member's end.
                return if side == Side::Member { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) };
            };
            if !self.may_pass(side, &buffer[..count], &mut lock(tapped)) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if let Err(error) = sink.write_all(&buffer[..count]).await {
                lock(tapped).closed_by.get_or_insert(if side == Side::Member { Side::Program } else { Side::Member });
                return Err(error);
            }
        }
    }

    fn may_pass(&self, side: Side, bytes: &[u8], tapped: &mut Tapped) -> bool {
        let Some(wire) = &mut tapped.wire else { return true };
        let (steps, mut journal) = (wire.feed(side, bytes), self.journal());
        match steps {
            Ok(steps) => steps.into_iter().all(|step| journal.note(&mut tapped.streams, step, self.now())),
            Err(why) => {
                journal.gap.get_or_insert(format!("a connection could not be read: {why}"));
                tapped.wire = None;
                true
            }
        }
    }
}
