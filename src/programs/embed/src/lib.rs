//! Quorate, a consensus store that is compatible with etcd, inside your own program or test: etcd's `embed` for Rust.
//! **Linux only.** Build with `AWS_LC_SYS_NO_JITTER_ENTROPY=1`, or the first TLS handshake stops a thread for 150 ms.
//!
//! [`Server::start`] runs the same server as the program `quorate`, and any client of etcd can talk to it. One member on
//! free ports is `Server::start(Settings::new(data_dir))`. This test starts three, and goes on without one:
//!
//! ```toml
//! [dev-dependencies]
//! quorate-embed = { git = "URL of this repository" }  # its library is called `quorate`
//! etcd-client = "0.21"                                # needs protoc in PATH; raft-rs refuses a PROTOC that is not version 3
//! tempfile = "3"
//! tokio = { version = "1", features = ["macros", "rt"] }
//! ```
//!
#![doc = concat!("```ignore\n", include_str!("../example.rs"), "```")]
//!
//! # Features
//!
//! All are on by default. `default-features = false` saves a hundred dependencies, and [`Server::start`] then refuses these flags:
//!
//! | feature | flag |
//! |---|---|
//! | `encryption` | `archive-recipients` |
//! | `s3` | `archive` with `s3://…` |
//! | `traces` | `enable-distributed-tracing` |
//!
//! # What stays yours
//!
//! - **Your runtime.** Each server has threads of its own, so it cannot block your tasks, nor they its heartbeats.
//! - **Signals and the allocator.** To stop on a signal, call [`Server::stop`].
//! - **The log.** Events go to your global subscriber of [`tracing`](https://docs.rs/tracing), if you have one.
//! - **The environment and the limit of open files.** `ETCD_*` variables are not read. A server lets its connections take
//!   most of the descriptors that are free when it starts.

mod settings;

use std::thread::{self, JoinHandle};

use quorate_lifecycle::StartFailure;
use quorate_member::{StartError, StopReason};
use quorate_runtime::sync::{oneshot, watch};
use quorate_runtime::{Rt, pin, select};
use quorate_runtime_tokio::TokioRuntime;
use quorate_settings::config::Config;
use quorate_settings::launch::{self, DataDirContent};

pub use settings::Settings;

/// Why a server did not start, or has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A flag is unknown, or its value is wrong. Nothing was started.
    #[error("wrong settings: {0}")]
    Settings(String),
    /// The server did not start. The text says why, and what to do.
    #[error("{0}")]
    Start(String),
    /// The member could not go on. The text says why, and what to do.
    #[error("the member cannot go on: {0}")]
    Failed(String),
    /// The member was removed from its cluster. Its data directory cannot be used again.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
}

impl From<StartFailure> for Error {
    fn from(failure: StartFailure) -> Self {
        if matches!(failure, StartFailure::Member(StartError::Removed { .. })) {
            return Error::Removed;
        }
        let advice = failure.advice().map(|advice| format!("; {advice}")).unwrap_or_default();
        Error::Start(format!("{}: {failure}{advice}", failure.heading()))
    }
}

/// A running member of a cluster. A process may have several.
///
/// Dropping it stops the member as [`Server::stop`] does, but blocks the thread until then.
#[derive(Debug)]
pub struct Server {
    urls: Urls,
    progress: watch::Receiver<Progress>,
    /// Dropping it asks the server to stop.
    running: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Debug, Default)]
struct Urls {
    clients: Vec<String>,
    peers: Vec<String>,
}

/// What the server's thread has reached.
#[derive(Debug, Default)]
struct Progress {
    started: Option<Urls>,
    is_ready: bool,
    /// Set when all files, listeners and other threads are closed.
    end: Option<Result<(), Error>>,
}

impl Server {
    /// Binds the listeners, and creates or recovers the member's data. It does not wait for other members: see
    /// [`Server::ready`]. If another server has the data directory, it waits until that one has ended. It also waits
    /// while the member repairs its database, and with `auto-join` until it is accepted or all initial members are there.
    pub async fn start(settings: Settings) -> Result<Server, Error> {
        let config = settings.check().map_err(Error::Settings)?;
        let ((running, asked), (tell, progress)) = (oneshot::channel(), watch::channel(Progress::default()));
        let thread = thread::Builder::new().name("quorate".into()).spawn(move || {
            let end = run(config, asked, &tell);
            tell.send_modify(|progress| progress.end = Some(end));
        });
        let thread = thread.map_err(|error| Error::Start(format!("cannot start a thread: {error}")))?;
        let mut server = Server { urls: Urls::default(), progress, running: Some(running), thread: Some(thread) };
        server.reach(|progress| progress.started.is_some()).await?;
        server.urls = server.progress.borrow().started.clone().unwrap_or_default();
        Ok(server)
    }

    /// The URLs of the listeners for clients, with the ports that they really have.
    pub fn client_urls(&self) -> &[String] {
        &self.urls.clients
    }

    /// The URLs of the listeners for other members.
    pub fn peer_urls(&self) -> &[String] {
        &self.urls.peers
    }

    /// Waits until the member has become part of a working cluster. That needs a majority of the members, and has no
    /// time limit. Until then the calls of clients wait, too.
    pub async fn ready(&self) -> Result<(), Error> {
        self.reach(|progress| progress.is_ready).await
    }

    /// Waits until the member ends by itself, because it has failed or was removed.
    pub async fn ended(&self) -> Error {
        self.reach(|_| false).await.expect_err("only `stop` and `drop` end a server without an error")
    }

    /// Transfers leadership, gives calls in flight a second, and closes all files and listeners. The data directory
    /// and the ports are free afterwards. Returns an error if the member had ended by itself, or failed to close.
    pub async fn stop(mut self) -> Result<(), Error> {
        self.running = None;
        self.reach(|_| false).await
    }

    /// Waits until `is_reached` holds, or the server has ended. Then it returns how.
    async fn reach(&self, is_reached: fn(&Progress) -> bool) -> Result<(), Error> {
        match self.progress.clone().wait_for(|progress| progress.end.is_some() || is_reached(progress)).await {
            Ok(progress) => progress.end.clone().unwrap_or(Ok(())),
            Err(_) => Err(Error::Failed("its thread has panicked".into())),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.running = None;
        // The panic hook has reported a panic of the thread.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The whole life of a server's thread.
fn run(mut config: Config, mut asked: oneshot::Receiver<()>, tell: &watch::Sender<Progress>) -> Result<(), Error> {
    loop {
        let found =
            launch::prepare_data_dir(&config).map_err(|(step, error)| Error::Start(format!("{step}: {error}")))?;
        if found == DataDirContent::Proxy {
            let dir = config.data_dir().display();
            return Err(Error::Start(format!("{dir} is the data directory of a proxy; choose another one")));
        }
        let served =
            TokioRuntime::try_run(launch::runtime_options(&config), |rt| serve(rt, &config, found, &mut asked, tell));
        let Some(urls) = served.map_err(|error| Error::Start(format!("cannot start the runtime: {error}")))?? else {
            return Ok(());
        };
        settings::keep_ports(&mut config.server, &urls);
    }
}

/// Returns the URLs of the listeners if the member is to start again, to heal itself.
async fn serve(
    rt: Rt,
    config: &Config,
    found: DataDirContent,
    asked: &mut oneshot::Receiver<()>,
    tell: &watch::Sender<Progress>,
) -> Result<Option<Urls>, Error> {
    let asked = async { drop(asked.await) };
    pin!(asked);
    let starting = async {
        let mut listening = launch::listen(&rt, config, found).await?;
        let urls = Urls { clients: listening.client_urls(), peers: listening.peer_urls() };
        settings::advertise(&mut listening.config.member, &urls);
        Ok::<_, Error>((launch::start(listening).await?, urls))
    };
    let (server, urls) = select! {
        biased;
        () = &mut asked => return Ok(None),
        started = starting => started?,
    };
    tell.send_modify(|progress| progress.started = Some(urls.clone()));
    let member = server.member().clone();
    let (has_joined, mut joined) = watch::channel(false);
    let announcing = async {
        drop(joined.wait_for(|joined| *joined).await);
        // A free port is another one after each start, and the cluster still has that of the last.
        let is_outdated =
            || member.view().members().iter().any(|known| known.id == member.id() && known.peer_urls != urls.peers);
        while settings::has_free_peer_port(config) && is_outdated() {
            if member.update_member(member.id(), urls.peers.clone()).await.is_err() {
                rt.sleep(config.server.member.election_timeout()).await;
            }
        }
        tell.send_modify(|progress| progress.is_ready = true);
        std::future::pending().await
    };
    let reason = select! {
        biased;
        reason = server.serve(Box::pin(asked), Box::new(|| _ = has_joined.send_replace(true))) => reason,
        never = announcing => never,
    };
    match reason {
        StopReason::Asked => Ok(None),
        _ if member.starts_again() => Ok(Some(urls)),
        StopReason::Removed => Err(Error::Removed),
        StopReason::Failed(reason) => Err(Error::Failed(reason)),
    }
}
