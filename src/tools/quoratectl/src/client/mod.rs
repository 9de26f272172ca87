//! A gRPC client for one cluster. It finds a server that responds, logs in, repeats calls where that is safe, and
//! enforces time limits.
//!
//! The rules are those of etcd's Go client:
//!
//! - While no server can be reached, a call waits until its time limit has passed.
//! - A call that changes nothing is repeated at another server if the current server is unavailable. A call that
//!   changes something is sent once, because it may have been executed although its response was lost.
//! - A call that a learner has refused goes to another endpoint, whether it changes something or not.
//! - If the server has forgotten the token of a user, the client logs in again.
//!
//! Beyond these rules, the client asks its server after a timeout why the call took so long (`slow`).

pub mod dialer;
mod error;
pub mod page;
mod slow;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prost::Message;
use quorate_client::{Connection, Endpoint};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_runtime::Rt;
use quorate_runtime::clock::timeout;
use quorate_runtime_tokio::TokioRuntime;
use quorate_types::Error;
use tonic::{Code, Response, Status};

use crate::failure::{Exit, Failure};
use crate::options::{ClientLimits, GlobalOptions, LoginMethod, TlsOptions};
use dialer::{Dialer, NO_RESPONSE, PageVisit};
pub use error::{CallError, status_text};
use page::PageRequest;
use slow::Slowness;

/// The first pause after no server could be reached. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause before a call is repeated.
const REPEAT_PAUSE: Duration = Duration::from_millis(25);

/// Runs `work` with a client for the servers in `options`, on a runtime of its own.
pub fn with_client<T>(
    options: &GlobalOptions,
    work: impl AsyncFnOnce(GrpcClient) -> Result<T, Failure>,
) -> Result<T, Failure> {
    with_runtime(async |rt| work(GrpcClient::start(&rt, options, &options.endpoints).await?).await)
}

/// Runs `work` on a runtime of its own.
pub fn with_runtime<T>(work: impl AsyncFnOnce(Rt) -> Result<T, Failure>) -> Result<T, Failure> {
    TokioRuntime::run(1, async move |rt| work(rt).await)
}

/// A client for one cluster. Clones share its connection.
#[derive(Clone)]
pub struct GrpcClient {
    shared: Arc<ClientInner>,
    /// How long a call may take.
    limit: Option<Duration>,
}

struct ClientInner {
    rt: Rt,
    dialer: Dialer,
    login: LoginMethod,
    limits: ClientLimits,
    state: Mutex<ConnectionState>,
}

#[derive(Default)]
struct ConnectionState {
    /// The current connection, with the position of its endpoint.
    connection: Option<(usize, Connection)>,
    /// The user's token.
    token: Option<String>,
    /// The last endpoint that has failed and the reason, as a text for the user.
    failed: Option<String>,
    /// The position of the endpoint that has accepted a connection last, even if no login has succeeded there.
    reached: Option<usize>,
    /// The position of the endpoint whose connection was given up last. The next attempt tries the others first.
    avoided: Option<usize>,
    /// The positions of the endpoints that have refused a call because they are learners. They are avoided too.
    learners: Vec<usize>,
    /// True once the client has connected, or has told the user that it cannot. It prints that message at most once.
    is_settled: bool,
}

impl GrpcClient {
    /// Prepares a client for some of the servers in `options`, and logs in.
    pub async fn start(rt: &Rt, options: &GlobalOptions, endpoints: &[String]) -> Result<Self, Failure> {
        Self::with(rt, endpoints, &options.security, &options.login, &options.limits).await
    }

    /// Prepares a client and logs in.
    pub async fn with(
        rt: &Rt,
        endpoints: &[String],
        security: &TlsOptions,
        login: &LoginMethod,
        limits: &ClientLimits,
    ) -> Result<Self, Failure> {
        let client = Self::without_login(rt, endpoints, security, login, limits)?;
        client.first_login().await.map_err(|error| Failure::from(error).with_exit(Exit::BadConnection))?;
        Ok(client)
    }

    /// Prepares a client, and does not connect yet.
    pub fn without_login(
        rt: &Rt,
        endpoints: &[String],
        security: &TlsOptions,
        login: &LoginMethod,
        limits: &ClientLimits,
    ) -> Result<Self, Failure> {
        let dialer = Dialer::new(rt, endpoints, security, limits)?;
        let state = Mutex::new(ConnectionState::default());
        let shared = ClientInner { rt: rt.clone(), dialer, login: login.clone(), limits: *limits, state };
        Ok(Self { shared: Arc::new(shared), limit: Some(limits.command) })
    }

    /// Gets the user's token, within the time limit for connecting.
    pub async fn first_login(&self) -> Result<(), CallError> {
        match &self.shared.login {
            LoginMethod::Anonymous => {}
            LoginMethod::Token(token) => self.state().token = Some(token.clone()),
            LoginMethod::Password { .. } => drop(self.limited(Some(self.shared.limits.dial), self.link()).await?),
        }
        Ok(())
    }

    /// The runtime on which the client runs.
    pub fn rt(&self) -> &Rt {
        &self.shared.rt
    }

    /// Returns a clone whose calls have the time limit `limit` (`None`: no limit). The clone shares the connection.
    pub fn within(&self, limit: Option<Duration>) -> Self {
        Self { limit, ..self.clone() }
    }

    /// Makes a call that changes nothing, or that is safe to execute twice. If the server is not available, the call is
    /// repeated.
    pub async fn read<T>(&self, call: impl AsyncFn(GrpcLink) -> Result<Response<T>, Status>) -> Result<T, CallError> {
        self.limited(self.limit, Box::pin(self.call(true, call))).await
    }

    /// Makes a call that may change something. If the server is not available, the call is not repeated.
    pub async fn write<T>(&self, call: impl AsyncFn(GrpcLink) -> Result<Response<T>, Status>) -> Result<T, CallError> {
        self.limited(self.limit, Box::pin(self.call(false, call))).await
    }

    /// Gives up the current connection. The next call tries another server first.
    pub fn reconnect(&self) {
        let mut state = self.state();
        state.avoided = state.connection.take().map(|(endpoint, _)| endpoint);
    }

    /// Reads a page of the first endpoint over HTTP.
    pub async fn page(&self, path: &str) -> Result<String, String> {
        self.shared.dialer.page(&self.shared.dialer.endpoints()[0], path).await
    }

    /// Asks for a page in the user's name, at the endpoint of the last connection.
    pub async fn visit(&self, path: &str) -> PageVisit {
        let (dialer, token) = (&self.shared.dialer, self.token());
        let endpoint = &dialer.endpoints()[self.state().reached.unwrap_or(0)];
        dialer.visit(endpoint, PageRequest { path, token: token.as_deref(), body: "" }, self.limit).await
    }

    /// The user's token, if the client has logged in.
    pub fn token(&self) -> Option<String> {
        self.state().token.clone()
    }

    /// The endpoint of the current connection.
    pub fn endpoint(&self) -> Option<&Endpoint> {
        let at = self.state().connection.as_ref()?.0;
        Some(&self.shared.dialer.endpoints()[at])
    }

    async fn limited<T>(
        &self,
        limit: Option<Duration>,
        work: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let Some(limit) = limit else { return work.await };
        match timeout(&*self.shared.rt, limit, work).await {
            Ok(done) => done,
            Err(_) => Err(CallError::TimedOut(Box::pin(self.why_slow()).await)),
        }
    }

    /// Why a call has not ended in time, with the endpoint before it.
    async fn why_slow(&self) -> Option<String> {
        let (failed, reached, token) = {
            let mut state = self.state();
            (state.failed.take(), state.reached, state.token.clone())
        };
        if reached.is_none() && failed.as_ref().is_some_and(|reason| !reason.ends_with(NO_RESPONSE)) {
            return failed;
        }
        let endpoint = &self.shared.dialer.endpoints()[reached.unwrap_or(0)];
        let connecting = async {
            let connection = self.shared.dialer.connect_to(endpoint).await?;
            Ok(token.and_then(|token| connection.clone().with_token(&token).ok()).unwrap_or(connection))
        };
        let cause = match (slow::examine(&self.shared.rt, connecting).await, failed) {
            (Slowness::Cause(cause), _) => cause,
            (_, Some(failed)) => return Some(failed),
            (Slowness::Well, None) => "the member has a leader, but the call needs more than --command-timeout".into(),
            (Slowness::Unknown, None) => "no connection in time".into(),
        };
        Some(format!("{}: {cause}; `quoratectl doctor` tells more", endpoint.text))
    }

    async fn call<T>(
        &self,
        repeats: bool,
        call: impl AsyncFn(GrpcLink) -> Result<Response<T>, Status>,
    ) -> Result<T, CallError> {
        loop {
            let link = self.link().await?;
            let at = link.endpoint;
            let status = match call(link).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => self.explained(at, status).await,
            };
            let outdated = [Error::InvalidAuthToken, Error::AuthOldRevision];
            let is_forgotten = outdated.iter().any(|error| error.message() == status.message());
            if is_forgotten && matches!(self.shared.login, LoginMethod::Password { .. }) {
                self.state().token = None;
                self.reconnect();
            } else if self.leaves_learner(at, &status) {
                self.reconnect();
            } else if repeats && status.code() == Code::Unavailable {
                self.reconnect();
                self.note(&status);
                self.shared.rt.sleep(REPEAT_PAUSE).await;
            } else {
                // With a long `--command-timeout`, the member gives up first.
                if status.message() == Error::ContextDeadlineExceeded.message()
                    && let Some(reason) = Box::pin(self.why_slow()).await
                {
                    eprintln!("{reason}");
                }
                return Err(status.into());
            }
        }
    }

    /// Replaces the error of a broken connection to the endpoint `at` by its cause, if that can be found.
    async fn explained(&self, at: usize, status: Status) -> Status {
        let dialer = &self.shared.dialer;
        if status.code() != Code::Unavailable || !status.message().starts_with("connection failed") {
            return status;
        }
        dialer.why_closed(&dialer.endpoints()[at]).await.map_or(status, Status::unavailable)
    }

    /// True if the endpoint `at` has refused a call because it is a learner, and another endpoint may be a voter.
    fn leaves_learner(&self, at: usize, status: &Status) -> bool {
        if status.message() != Error::NotSupportedForLearner.message() {
            return false;
        }
        let mut state = self.state();
        if !state.learners.contains(&at) {
            state.learners.push(at);
        }
        let has_other = state.learners.len() < self.shared.dialer.endpoints().len();
        if !has_other {
            // One of them may be promoted before the next call.
            state.learners.clear();
        }
        has_other
    }

    /// Records why the avoided endpoint has failed, for the message after a timeout.
    fn note(&self, status: &Status) {
        let mut state = self.state();
        let endpoint = state.avoided.map(|at| self.shared.dialer.endpoints()[at].text.as_str()).unwrap_or_default();
        state.failed = Some(format!("{endpoint}: {}", status.message()));
    }

    /// The current connection, or a new one.
    async fn link(&self) -> Result<GrpcLink, CallError> {
        let mut pause = PAUSE;
        loop {
            if let Some((endpoint, connection)) = self.open_connection() {
                return Ok(self.link_over(endpoint, connection));
            }
            let avoided: Vec<usize> = {
                let state = self.state();
                state.learners.iter().copied().chain(state.avoided).collect()
            };
            let connected = self.shared.dialer.connect(&avoided).await;
            self.state().reached = connected.as_ref().ok().map(|(endpoint, _)| *endpoint);
            match connected {
                Ok((endpoint, connection)) => match self.log_in(endpoint, connection).await {
                    Ok(connection) => {
                        self.state().connection = Some((endpoint, connection));
                        self.state().is_settled = true;
                    }
                    Err(status) if self.leaves_learner(endpoint, &status) => {}
                    Err(status) => return Err(self.explained(endpoint, status).await.into()),
                },
                Err(reason) => {
                    // Without a time limit, no timeout error would ever tell the user that the endpoint may be wrong.
                    if self.limit.is_none() && !std::mem::replace(&mut self.state().is_settled, true) {
                        eprintln!("{reason}; trying again");
                    }
                    self.state().failed = Some(reason);
                    self.state().avoided = None;
                    self.state().learners.clear();
                    self.shared.rt.sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    }

    fn open_connection(&self) -> Option<(usize, Connection)> {
        self.state().connection.clone().filter(|(_, connection)| !connection.is_closed())
    }

    /// Gives a new connection the user's token.
    async fn log_in(&self, endpoint: usize, connection: Connection) -> Result<Connection, Status> {
        let known = self.state().token.clone();
        let token = match (known, &self.shared.login) {
            (Some(token), _) => token,
            (None, LoginMethod::Password { name, password }) => {
                let request =
                    quorate_proto::etcdserverpb::AuthenticateRequest { name: name.clone(), password: password.clone() };
                match self.link_over(endpoint, connection.clone()).auth().authenticate(request).await {
                    Ok(response) => response.into_inner().token,
                    Err(status) if status.message() == Error::AuthNotEnabled.message() => return Ok(connection),
                    Err(status) => return Err(status),
                }
            }
            (None, _) => return Ok(connection),
        };
        let connection = connection.with_token(&token)?;
        self.state().token = Some(token);
        Ok(connection)
    }

    fn link_over(&self, endpoint: usize, connection: Connection) -> GrpcLink {
        let ClientLimits { request_bytes, response_bytes, .. } = self.shared.limits;
        GrpcLink { endpoint, connection, request_bytes, response_bytes }
    }

    fn state(&self) -> MutexGuard<'_, ConnectionState> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection, with the size limits for its requests and responses.
pub struct GrpcLink {
    /// The position of its endpoint.
    endpoint: usize,
    connection: Connection,
    request_bytes: usize,
    response_bytes: usize,
}

impl GrpcLink {
    /// The connection, for streams.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Refuses a request that is larger than the user allows, with the text of Go's gRPC library.
    pub fn check_size(&self, request: &impl Message) -> Result<(), Status> {
        let (bytes, max) = (request.encoded_len(), self.request_bytes);
        if bytes <= max {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!("trying to send message larger than max ({bytes} vs. {max})")))
    }
}

macro_rules! services {
    ($($(#[$doc:meta])* $name:ident: $client:ident;)*) => {
        impl GrpcLink {
            $($(#[$doc])*
            pub fn $name(&self) -> $client<Connection> {
                $client::with_origin(self.connection.clone(), self.connection.origin())
                    .max_encoding_message_size(self.request_bytes)
                    .max_decoding_message_size(self.response_bytes)
            })*
        }
    };
}

services! {
    /// The gRPC client for keys and values.
    kv: KvClient;
    /// The gRPC client for leases.
    lease: LeaseClient;
    /// The gRPC client for the members of the cluster.
    cluster: ClusterClient;
    /// The gRPC client for maintenance: status, alarms, snapshots and defragmentation.
    maintenance: MaintenanceClient;
    /// The gRPC client for users and roles.
    auth: AuthClient;
}
