//! A running member: one Raft node, one store, and the two loops between them.
//!
//! Follow a put from the socket to disk and back. Each place where it can **wait** or be **refused** is marked.
//!
//! 1. The API receives the request. A large one **waits** for memory (`quorate_api::limits`). The API decodes and checks
//!    it, **refuses** it beyond a quota or a prefix's rate (`prefix_limits`), and calls [`Member::propose`] in the
//!    connection's task. There (`proposer`) the request gets an id that is unique in the cluster, and is encoded once. As
//!    in etcd, it is **refused** while 5,000 committed entries are not applied. It **waits** for its share of the bound on
//!    writes (`admission`), and goes into the raft loop's queue with a channel for the outcome.
//! 2. There it **waits** for the end of the log's last write. The raft loop (`raft_loop`) takes everything that has
//!    gathered, and proposes it as one message. The batch **waits** (`held`) while there is no leader, while the leader's
//!    memory for unapplied entries is full (`queues`), and up to `--max-write-batch-delay`. Raft makes entries of it. The
//!    log writes them on a worker thread, and syncs once (`log_writer`).
//! 3. When a quorum has the entries on disk, Raft commits them, and they go to the apply loop (`apply_loop`), where they
//!    **wait** behind earlier entries, and for a flush if too many rows are pending. The loop decodes each entry, applies
//!    it to the store in memory, publishes one view for the whole batch, and then wakes the callers that wait for these
//!    entries.
//! 4. The connection's task gets the response and writes it out. About a hundred milliseconds later the store's rows go
//!    to the database in one large transaction. After that the log up to there may be deleted.
//!
//! A linearizable read calls [`Member::linearize`] (`linearizer`), and then reads [`Member::view`]: in the
//! connection's own task if it needs a few rows that are in memory, and otherwise on a worker (`readers`).
//!
//! Watchers are served by hubs (`watches`). The apply loop wakes them when a batch is visible, and they read the new
//! rows themselves.
//!
//! `start` opens the data (`bootstrap`), connects the parts, and runs the loops. After a crash, `bootstrap` finds out
//! how far the database got, and the log is replayed from there. `background` lists the tasks that run beside the
//! loops. `messages` has everything that the handles and the loops send each other. `quorate_reconciler` decides whether a member may start, and uses `inner`. The tools for a stopped member
//! use `offline`; they copy a running member with `backup`.

mod admission;
mod apply_loop;
mod archiving;
pub mod audit;
pub mod backup;
mod bootstrap;
mod calls;
mod config;
mod data;
mod handle;
pub mod ids;
pub mod inner;
mod metrics;
pub mod offline;
mod peers;
mod raft_loop;
mod services;
mod shared;
mod start;
mod status;
mod stopping;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_proto::etcdserverpb::{InternalRaftRequest, Request};
use quorate_raft::transport::Transport;
use quorate_runtime::{BoxFuture, Rt};
use quorate_store::v2::V2Watcher;
use quorate_store::{Auth, AuthInfo, HashKv, KeyAccess, Member as StoredMember, ReadError, Response, StoreError, View};
use quorate_types::usage::{Usage, UsageQuery};
use quorate_types::{ClusterId, Error, LeaseId, MemberId, Revision};

pub use admission::queue::{Permit, Queue, Ticket};
pub use admission::shares;
pub use calls::readers::ReadLength;
pub use calls::trace;
pub use config::desired::{Access, DesiredSource, DesiredState, Restore};
pub use config::version::{CLUSTER_VERSION, SERVER_VERSION};
pub use config::{AutoRepair, ClusterState, MemberConfig, PeerSecret, REVISION_INTERVAL};
pub use data::files::data_dir::DataDirError;
pub use data::files::start_error::StartError;
pub use handle::lobby::Lobby;
pub use handle::reporter::report_without_data;
pub use handle::self_healing::{JOIN_PATH, REPAIR_PATH, STANDING_PATH, SelfHealing};
pub use metrics::{Metrics, Operation, RequestTimes};
pub use peers::peer_http;
pub use peers::peer_statistics::{FollowerStatistics, PeerStatistics};
pub use services::auth::Credentials;
#[cfg(feature = "testing")]
pub use services::auth::{SimpleTokens, TokenChange, simple_token};
pub use services::leases::{HAND_OVER_PATH, LeaseRefusal, TimeToLive};
pub use services::maintenance::save::{SavedSnapshot, SnapshotPiece};
pub use services::membership::promotion::UNKNOWN_TOKEN;
pub use services::membership::promotion::refusal_text;
pub use services::prefix_limits::{Admitted, NotAdmitted, PrefixLimits, PrefixRules, PrefixRulesSource};
pub use services::v2::V2Error;
pub use services::watches::WatchStream;
pub use shared::messages::DefragmentError;
pub use shared::messages::REQUEST_BYTES_MAX;
pub use status::RaftStatus;
pub use status::append_traffic::AppendRate;
pub use status::disk_use::{DiskUse, SPOOL_FILE, SharedDiskUse};
pub use stopping::StopReason;

use config::version::Version;
use services::maintenance::{quota, save};
use services::parts::MemberParts;
use status::health::Health;

/// A handle on a running member. Cheap to clone.
///
/// Its methods only pass calls on to the part of the member that does the work; see the module of that part.
#[derive(Clone)]
pub struct Member {
    parts: Arc<MemberParts>,
}

impl From<Arc<MemberParts>> for Member {
    fn from(parts: Arc<MemberParts>) -> Self {
        Self { parts }
    }
}

/// Starting and stopping.
impl Member {
    /// Bootstraps or recovers the member, or has it join a cluster, and starts its loops on the reactor that calls this.
    /// Returns once they run; a leader may come later (see [`Member::ready`]). Such a member has no reconciler, so it is for tests.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(rt: Rt, config: MemberConfig) -> BoxFuture<'static, Result<Member, StartError>> {
        Box::pin(async move {
            let config = start::fit_to_volumes(&rt, config, &rt.worker("flush")).await;
            let plan = match config.initial_cluster_state {
                _ if data::files::data_dir::has_member(&rt, &config)? => bootstrap::Plan::Restart,
                ClusterState::New => bootstrap::Plan::Bootstrap(bootstrap::plan_bootstrap(&rt, &config).await?),
                ClusterState::Existing => bootstrap::Plan::Join(bootstrap::plan_joining(&rt, &config).await?),
            };
            let opened = start::open(rt, config, plan, Vec::new()).await?;
            Ok(Member { parts: start::run(opened, None).await?.parts })
        })
    }

    /// The member's parts, for its reconciler.
    pub fn parts(&self) -> &MemberParts {
        &self.parts
    }

    /// Waits until the member belongs to a working cluster, which is when it has applied its own name. Also returns
    /// when the member stops.
    pub async fn ready(&self) {
        status::until_ready(self.parts.ready.clone()).await;
    }

    /// True once the member belongs to a working cluster; see [`Member::ready`].
    pub fn is_ready(&self) -> bool {
        *self.parts.ready.borrow()
    }

    /// Waits until the member is ready or stops, or until an election would have ended and it still has no leader.
    /// From then on it should respond to operators, who need its status to find out what is wrong.
    pub async fn ready_or_without_quorum(&self) {
        start::waiting::until_ready_or_without_quorum(&self.parts.core, self.parts.ready.clone()).await;
    }

    /// Asks the member to stop. Everything acknowledged is in the log already. Before the member ends, it also writes
    /// the applied state to the database.
    pub fn stop(&self) {
        self.parts.core.stopping.ask(StopReason::Asked);
    }

    /// Stops the member with a failure. Call it when a read has found damaged data: the member must not go on.
    pub fn fail(&self, reason: String) {
        self.parts.core.stopping.fail(reason);
    }

    /// Reports that `doing` has met `error` in the database. The member stops: at once, or, if peers can repair the damage,
    /// when they are ready to.
    pub fn fail_in(&self, doing: &str, error: &StoreError) {
        self.parts.core.stopping.read_failed(doing, error);
    }

    /// True if the member has stopped for something that its next start repairs. The caller should start it again.
    pub fn starts_again(&self) -> bool {
        self.parts.core.stopping.starts_again()
    }

    /// True once the member is stopping.
    pub fn is_stopping(&self) -> bool {
        self.parts.core.stopping.is_asked()
    }

    /// Waits until the member begins to stop.
    pub async fn stopping(&self) {
        self.parts.core.stopping.asked().await;
    }

    /// Waits until the member has applied its removal from the cluster, or leaves for a repair. It should take no new
    /// calls then, and stops in a moment.
    pub async fn leaving(&self) {
        self.parts.core.stopping.leaving().await;
    }

    /// Waits until the member's loops have ended and its files are closed. Returns why it stopped.
    pub async fn stopped(&self) -> StopReason {
        self.parts.core.stopping.ended().await
    }
}

/// Reading and writing.
impl Member {
    /// Puts `request` into the log and waits until it is applied here and visible in [`Member::view`]. Its header gets
    /// an id.
    ///
    /// # Errors
    /// The store's error, if the entry was applied and failed. After one of the three timeouts or `Stopped`, the
    /// outcome is unknown. Nothing has changed after `ContextDeadlineExceeded` (there was no leader for as long as a
    /// request may take), `RequestTooLarge` or `TooManyRequests`.
    pub fn propose(&self, request: Box<InternalRaftRequest>) -> impl Future<Output = Result<Response, Error>> + Send {
        self.parts.proposer.propose_decided(None, request)
    }

    /// As [`Member::propose`], but leaves it to the caller to read the rows that the response lacks. Under overload the
    /// writes of one `caller` take turns with those of others.
    pub fn propose_unread(
        &self,
        caller: Option<u64>,
        request: Box<InternalRaftRequest>,
    ) -> impl Future<Output = Result<(Response, Option<Box<quorate_store::UnreadResponse>>), Error>> + Send {
        self.parts.proposer.propose_unread(caller, None, request)
    }

    /// Waits until [`Member::view`] shows every write that any member acknowledged before the call.
    ///
    /// # Errors
    /// Without the fast failover, `LeaderChanged` if another leader was elected meanwhile; `Timeout`;
    /// `Stopped`.
    pub async fn linearize(&self) -> Result<(), Error> {
        self.parts.linearizer.linearize().await
    }

    /// The newest consistent view of the store.
    pub fn view(&self) -> Arc<View> {
        self.parts.core.reader.view()
    }

    /// Runs `read`, which may block on the disk or take long, on a worker.
    ///
    /// # Errors
    /// `Stopped`.
    pub async fn on_reader<T: Send + 'static>(
        &self,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.parts.readers.run(length, read).await
    }

    /// As [`Member::on_reader`], for a client's work. If all workers are busy, it waits as `ticket` says.
    pub async fn on_reader_for<T: Send + 'static>(
        &self,
        ticket: Ticket,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.parts.readers.run_for(ticket, length, read).await
    }

    /// The handle through which the store is read.
    pub fn store_reader(&self) -> &quorate_store::StoreReader {
        &self.parts.core.reader
    }

    /// What reads of old states may cost the disk.
    pub fn disk_use(&self) -> &Arc<SharedDiskUse> {
        &self.parts.core.status.disk_use
    }

    /// True if a client that resumes at `position` remembers what a recent recovery has given up: the cluster has not come
    /// that far. `current` gives the revision or the v2 index. Waits for a quorum if this member may only be behind.
    pub async fn is_given_up(&self, position: i64, current: impl Fn(&View) -> i64) -> bool {
        let core = &self.parts.core;
        let is_ahead =
            || !core.status.recovery().guard_left(core.rt.mono_now()).is_zero() && position > current(&self.view()) + 1;
        while position > 0 && is_ahead() {
            match self.linearize().await {
                Ok(()) => return is_ahead(),
                Err(_) => core.rt.sleep(core.config.election_timeout()).await,
            }
        }
        false
    }

    /// Opens a stream of watches on the reactor that calls this.
    pub fn open_watch_stream(&self) -> WatchStream {
        self.parts.watches.open(&self.parts.core.rt, self.parts.core.reader.clone())
    }

    /// Whether a request fits the quota. Callers ask before they propose.
    pub fn check_quota(&self, request: &InternalRaftRequest) -> bool {
        self.parts.core.reader.check_quota(request)
    }

    /// The limits by prefix, if the member has any. Callers ask them before they propose.
    pub fn prefix_limits(&self) -> Option<&PrefixLimits> {
        self.parts.prefix_limits.as_deref()
    }

    /// Checks the quota before `request` is proposed. If the request does not fit, and no compaction makes room for it,
    /// this member raises the NOSPACE alarm.
    ///
    /// # Errors
    /// `NoSpace`.
    pub async fn admit_to_quota(&self, request: &InternalRaftRequest) -> Result<(), Error> {
        if self.parts.core.reader.check_quota(request) {
            return Ok(());
        }
        // Boxed, because each write copies this future.
        Box::pin(quota::when_full(&self.parts.core, &self.parts.proposer, &self.parts.full_quotas, request)).await
    }
}

/// Keys of the v2 API. Paths are complete: clients' keys are below `/1`, and the users of the v2 API below `/2`.
impl Member {
    /// Responds to a request linearizably: `PUT`, `POST`, `DELETE`, or `QGET` for a read. Only a write that is not
    /// refused beforehand enters the log, and gets an id. Its `expiration` is a date by this member's wall
    /// clock, at the moment of the call.
    ///
    /// # Errors
    /// See [`V2Error`].
    pub async fn v2_do(&self, request: Request) -> Result<quorate_store::v2::Event, V2Error> {
        self.parts.v2.apply(request).await
    }

    /// Reads a key from this member's own state, which may be old. The content of a directory is always sorted, also if
    /// `is_sorted` is false.
    ///
    /// # Errors
    /// The key does not exist.
    pub fn v2_get(
        &self,
        path: &str,
        is_recursive: bool,
        is_sorted: bool,
    ) -> Result<quorate_store::v2::Event, quorate_store::v2::Error> {
        let _ = is_sorted;
        self.parts.v2.get(path, is_recursive)
    }

    /// As [`Member::v2_get`], but leaves the content of a directory to the returned walk.
    ///
    /// # Errors
    /// The key does not exist.
    pub fn v2_begin_get(
        &self,
        path: &str,
        is_recursive: bool,
    ) -> Result<(quorate_store::v2::Event, Option<quorate_store::v2::V2Listing>), quorate_store::v2::Error> {
        self.parts.v2.begin_get(path, is_recursive)
    }

    /// Reports that a walk through a directory has failed. Returns the error for the client.
    pub fn v2_walk_failed(&self, error: StoreError) -> quorate_store::v2::Error {
        self.parts.v2.refusal(quorate_store::v2::V2ReadError::Store(error))
    }

    /// True if clients of the v2 API have to log in, by this member's own state. It is cheaper than a read of the v2
    /// key that holds this setting.
    pub fn v2_needs_login(&self) -> bool {
        self.parts.core.reader.v2_needs_login()
    }

    /// True if clients of the v2 API have to log in. The statistics do not count this as a read.
    pub fn v2_has_logins(&self) -> bool {
        self.parts.core.reader.v2_has_logins()
    }

    /// Watches a key, and with `is_recursive` everything below it. `since` is the first index that the watcher wants; 0
    /// for the next one. A watch ends after its first event unless it is a stream.
    ///
    /// # Errors
    /// The history does not reach back to `since`, or there are too many watchers.
    pub fn v2_watch(
        &self,
        path: &str,
        is_recursive: bool,
        is_stream: bool,
        since: u64,
    ) -> Result<V2Watcher, quorate_store::v2::Error> {
        self.parts.v2.watch(path, is_recursive, is_stream, since)
    }

    /// The numbers of requests about v2 keys since this member started.
    pub fn v2_statistics(&self) -> quorate_store::v2::Statistics {
        self.parts.core.reader.v2_statistics()
    }

    /// The index of the last change of a v2 key, as this member knows it.
    pub fn v2_index(&self) -> u64 {
        self.view().v2_index()
    }
}

/// Logins.
impl Member {
    /// Users and roles, and whether clients must log in.
    pub fn auth(&self) -> Arc<Auth> {
        self.parts.core.reader.auth()
    }

    /// Finds out in whose name a request is made. `None` if clients need not log in, or if this client has not logged
    /// in.
    ///
    /// # Errors
    /// `InvalidAuthToken`.
    pub async fn auth_info(&self, credentials: &Credentials) -> Result<Option<AuthInfo>, Error> {
        self.parts.logins.info(credentials).await
    }

    /// Gives a client a token if its password is right.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed`, `NoPasswordUser`, `TokenVerifyOnly`, and those of [`Member::linearize`] and
    /// [`Member::propose`].
    pub async fn log_in(&self, name: String, password: String) -> Result<String, Error> {
        self.parts.logins.log_in(name, password).await
    }

    /// Checks a user's password without making a token. It is for clients that send their password with each request.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed`, `NoPasswordUser`, and those of [`Member::linearize`].
    pub async fn check_password(&self, name: &str, password: String) -> Result<AuthInfo, Error> {
        self.parts.logins.check_password(name, password).await
    }

    /// True if `hash` is a bcrypt hash of `password`. The hash is computed on a worker.
    pub async fn fits_password(&self, password: String, hash: &str) -> bool {
        self.parts.logins.fits_password(password, hash).await
    }

    /// Hashes a new password into the form that requests about users contain.
    ///
    /// # Errors
    /// `PasswordTooLong`, `Stopped`.
    pub async fn hash_password(&self, password: String) -> Result<String, Error> {
        self.parts.logins.hash_password(password).await
    }

    /// Returns an error unless the user has the right `access` to all keys that are attached to a lease, or to any
    /// lease if `id` is `None`.
    ///
    /// # Errors
    /// `PermissionDenied`, `AuthOldRevision`, `UserEmpty`, `Stopped`.
    pub async fn check_lease_keys(&self, info: AuthInfo, access: KeyAccess, id: Option<LeaseId>) -> Result<(), Error> {
        self.parts.logins.check_lease_keys(info, access, id).await
    }
}

/// Leases.
impl Member {
    /// Gives a lease its whole time again, here or at the leader. Returns that time, in seconds.
    ///
    /// # Errors
    /// `LeaseNotFound` if there is no such lease, or if it has ended; `NotPrimary` if this member led and reached no
    /// quorum; `TimeoutWaitAppliedIndex` if it leads and is far behind with applying; `Timeout` or `NoLeader` if no
    /// leader responded; `Stopped`.
    pub async fn renew_lease(&self, id: LeaseId) -> Result<i64, Error> {
        self.parts.leases.renew(id).await
    }

    /// Renews the leases that a peer names in `body` without forwarding, and returns the body of the response.
    /// `None` if the request is invalid.
    pub async fn renew_for_peer(&self, body: bytes::Bytes, limit: Duration) -> Option<Result<Vec<u8>, Error>> {
        self.parts.leases.renew_for_peer(body, limit).await
    }

    /// Returns the time that a lease has left, here or at the leader.
    ///
    /// # Errors
    /// `LeaderChanged` if this member led and reached no quorum; otherwise as [`Member::renew_lease`].
    pub async fn lease_time_to_live(&self, id: LeaseId, with_keys: bool) -> Result<TimeToLive, Error> {
        self.parts.leases.time_to_live(id, with_keys).await
    }

    /// Returns the time that a lease has left, like [`Member::lease_time_to_live`], but only if this member leads.
    ///
    /// # Errors
    /// `NotPrimary` if this member does not lead; otherwise as [`Member::lease_time_to_live`].
    pub async fn lease_time_to_live_here(
        &self,
        id: LeaseId,
        with_keys: bool,
        limit: Duration,
    ) -> Result<TimeToLive, Error> {
        self.parts.leases.time_to_live_here(id, with_keys, limit).await
    }

    /// Takes over the remaining times of leases from the leader that has transferred leadership to this member. `body` is that of a
    /// request to [`HAND_OVER_PATH`]. False if it is invalid, or if this member is not that leader's successor.
    pub async fn take_over_leases(&self, body: bytes::Bytes) -> bool {
        self.parts.leases.take_over(body).await
    }

    /// An id that no lease has.
    pub fn new_lease_id(&self) -> LeaseId {
        self.parts.leases.new_id()
    }

    /// All leases that exist, as far as this member knows. If this member counts their time, they are sorted by their
    /// end, the earliest first.
    pub fn leases(&self) -> Vec<LeaseId> {
        self.parts.leases.ids()
    }
}

/// The cluster: its members, its leader, its version.
impl Member {
    /// Adds a member that is reached at `peer_urls` (sorted; the caller has checked them). Returns it, and all members.
    ///
    /// # Errors
    /// The change would endanger the quorum, or the membership refuses it: then nothing has changed. After a timeout or
    /// `Stopped` the outcome is unknown.
    pub async fn add_member(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<(StoredMember, Vec<StoredMember>), Error> {
        self.parts.members.add(peer_urls, is_learner).await
    }

    /// Removes a member for good. Returns the members that are left.
    ///
    /// # Errors
    /// As [`Member::add_member`].
    pub async fn remove_member(&self, id: MemberId) -> Result<Vec<StoredMember>, Error> {
        self.parts.members.remove(id).await
    }

    /// Gives a member other peer URLs. Returns all members.
    ///
    /// # Errors
    /// As [`Member::add_member`].
    pub async fn update_member(&self, id: MemberId, peer_urls: Vec<String>) -> Result<Vec<StoredMember>, Error> {
        self.parts.members.update(id, peer_urls).await
    }

    /// Makes a voter of a learner that has caught up. Returns all members.
    ///
    /// The caller has checked the client's rights. If another member leads, the leader checks `credentials` again.
    ///
    /// # Errors
    /// `MemberNotLearner`, `LearnerNotReady`; otherwise as [`Member::add_member`].
    pub async fn promote_member(&self, credentials: &Credentials, id: MemberId) -> Result<Vec<StoredMember>, Error> {
        self.parts.members.promote(credentials.token.as_deref(), id).await
    }

    /// Hands leadership to `to`, and waits until `to` leads. Waits for at most `limit`, and never longer than the
    /// request timeout.
    ///
    /// # Errors
    /// `NotLeader` if this member does not lead; `BadLeaderTransferee` if `to` is no voter; `TimeoutLeaderTransfer` if
    /// `to` did not take over in time.
    pub async fn move_leader(&self, to: MemberId, limit: Option<Duration>) -> Result<(), Error> {
        self.parts.leadership.move_leader(to, limit).await
    }

    /// Hands leadership over before a clean stop, while this member still serves. Does nothing unless this member leads
    /// and there are other voters. Takes at most four election timeouts and a heartbeat.
    pub async fn transfer_leadership(&self) {
        self.parts.leadership.transfer_leadership().await;
    }

    /// The version that the cluster speaks, as `major.minor`, once that is known.
    pub fn cluster_version(&self) -> Option<String> {
        self.view().cluster_version().and_then(Version::parse).map(|version| version.to_string())
    }

    /// Checks whether the cluster may be downgraded to the version `to`.
    ///
    /// # Errors
    /// `WrongDowngradeVersionFormat`, `ClusterVersionUnavailable`, `InvalidDowngradeTargetVersion`,
    /// `DowngradeInProcess`, and those of [`Member::linearize`].
    pub async fn check_downgrade(&self, to: &str) -> Result<(), Error> {
        self.parts.downgrades.check(to).await
    }

    /// Begins a downgrade of the cluster to the version `to`.
    ///
    /// # Errors
    /// As [`Member::check_downgrade`] and [`Member::propose`].
    pub async fn enable_downgrade(&self, to: &str) -> Result<(), Error> {
        self.parts.downgrades.enable(to).await
    }

    /// Ends a downgrade: the cluster's version rises to the lowest version of all members.
    ///
    /// # Errors
    /// `NoInflightDowngrade`, and those of [`Member::linearize`] and [`Member::propose`].
    pub async fn cancel_downgrade(&self) -> Result<(), Error> {
        self.parts.downgrades.cancel().await
    }
}

/// The database.
impl Member {
    /// Waits until compaction has removed all rows below `revision` from the database.
    ///
    /// # Errors
    /// `Stopped`.
    pub async fn compacted(&self, revision: Revision) -> Result<(), Error> {
        let mut compacted = self.parts.compacted.clone();
        match compacted.wait_for(|done| *done >= revision).await {
            Ok(_) => Ok(()),
            Err(_gone) => Err(Error::Stopped),
        }
    }

    /// The hash over the rows up to `revision`, or up to the newest if that is 0; see [`View::hash_kv`].
    pub async fn hash_kv(&self, revision: Revision) -> Result<HashKv, ReadError> {
        self.parts.hasher.hash_kv(revision).await
    }

    /// The hash over everything, and the revision that was hashed; see [`View::hash`].
    pub async fn hash(&self) -> Result<(u32, Revision), ReadError> {
        self.parts.hasher.hash().await
    }

    /// Counts keys, living bytes and history by prefix; see [`View::usage`].
    pub async fn usage(&self, query: UsageQuery) -> Result<Usage, ReadError> {
        let reader = self.parts.core.reader.clone();
        let limits = self.parts.prefix_limits.clone();
        let counting = move || {
            let limits =
                limits.map_or_else(Vec::new, |it| it.fullest(&query.prefix, query.limit.min(UsageQuery::LIMIT_MAX)));
            Ok(Usage { limits, ..reader.view().usage(query)?.finish() })
        };
        let counted = quorate_runtime::spawn::run_on(&*self.parts.hasher.worker, counting).await;
        counted.unwrap_or_else(|_gone| Err(Error::Stopped.into()))
    }

    /// Makes a snapshot of the state after the newest entry that is applied here. Reads every row once before it
    /// returns.
    ///
    /// # Errors
    /// `Stopped`, or the error of a read from the disk.
    pub async fn save(&self) -> Result<SavedSnapshot, ReadError> {
        let parts = &self.parts;
        save::save(&parts.core.rt, self.view(), &parts.core.metrics.database, &parts.core.stopping).await
    }

    /// Copies the database into a new file without its unused pages, and continues with that file. Requests are served
    /// meanwhile.
    ///
    /// # Errors
    /// See [`DefragmentError`]. The database is as it was then.
    pub async fn defragment(&self) -> Result<(), DefragmentError> {
        self.parts.defragmenter.defragment().await
    }

    /// Defragments, and removes the log's present segments. Then no file of this member has a compacted value. A member
    /// that is behind may need a snapshot afterwards.
    ///
    /// # Errors
    /// Those of [`Member::defragment`], and those of a write.
    pub async fn erase(&self) -> Result<(), DefragmentError> {
        self.parts.eraser.erase().await
    }
}

/// Damage.
impl Member {
    /// Notes `error` if it is damage that no client has met. The member goes on until a majority can repair it.
    pub fn note_damage(&self, error: &StoreError) {
        self.parts.core.stopping.note_damage(error);
    }

    /// The damage with which this member goes on; `None` if none is known.
    pub fn damage(&self) -> Option<String> {
        self.parts.core.stopping.damage()
    }
}

/// The member's ids, status, settings and statistics.
impl Member {
    /// This member's id.
    pub fn id(&self) -> MemberId {
        self.parts.core.own
    }

    /// The id of this member's cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.parts.core.cluster_id
    }

    /// The id of the last bootstrap, restore or forced start; 0 while it is unknown.
    pub fn lineage_id(&self) -> u64 {
        self.parts.core.lineage.lock().id()
    }

    /// Raft's state, as this member knows it.
    pub fn raft_status(&self) -> RaftStatus {
        self.parts.core.status.raft()
    }

    /// The newest term and entry that `peer` has promised to this process.
    pub fn promise_of(&self, peer: MemberId) -> Option<(u64, u64)> {
        self.parts.core.status.promises.borrow().get(&peer.0).copied()
    }

    /// Raft's state for clients: no crash takes its term back.
    pub fn durable_raft_status(&self) -> RaftStatus {
        self.parts.core.status.durable_raft()
    }

    /// How stale [`Member::view`] can be: roughly the time since the view was last known to have all committed entries.
    /// `None` if this member has not heard from a leader yet.
    pub fn read_age(&self) -> Option<Duration> {
        let status = &self.parts.core.status;
        if status.reads_need_no_round.load(Ordering::Acquire) {
            return Some(Duration::ZERO);
        }
        status.read_age.age(self.parts.core.rt.mono_now(), status.raft().applied)
    }

    /// Why this member takes no part in its cluster for now; `None` if it does.
    pub fn stepped_aside(&self) -> Option<&'static str> {
        let is_aside = self.parts.core.status.health.get() == Health::Aside;
        // `quoratectl doctor` recognises the words before the colon.
        is_aside.then_some("this member has stepped aside: its volume is nearly full")
    }

    /// Why the database is not written for now; `None` if it is. No compaction begins meanwhile.
    pub fn unwritable(&self) -> Option<String> {
        let lacking = quorate_types::HumanBytes(self.parts.core.status.flush_lacks_bytes.load(Ordering::Relaxed));
        (lacking.0 > 0).then(|| format!("the database cannot be written: free another {lacking} on its volume"))
    }

    /// Statistics of the messages between this member and its peers.
    pub fn peer_statistics(&self) -> PeerStatistics {
        PeerStatistics::of(&self.parts.core, &self.parts.transport)
    }

    /// The member's settings. Sizes that are too large for its volumes were lowered at the start.
    pub fn config(&self) -> &MemberConfig {
        &self.parts.core.config
    }

    /// The runtime on which the member runs.
    pub fn runtime(&self) -> &Rt {
        &self.parts.core.rt
    }

    /// The member's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.parts.core.metrics
    }

    /// The transport, which carries messages between this member and its peers. The peer port hands requests under
    /// `/raft` to it.
    pub fn transport(&self) -> &Arc<Transport> {
        &self.parts.transport
    }
}
