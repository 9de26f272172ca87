//! Makes the calls of a timeline: a client's puts and gets, and an operator's changes of members.
//!
//! Calls to a member outside the cluster are not recorded, because its responses belong to another history.

mod members;
mod reclaim;
mod watches;
mod writes;

pub use watches::{OpenWatch, ToldEvents};

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::mvccpb::KeyValue;
use quorate_runtime::Rt;
use quorate_sim_oracle::history::access::KeyRange;
use quorate_sim_oracle::history::auth::AuthRequest;
use quorate_sim_oracle::history::{KvRequest, KvResponse, Outcome, accounts};
use quorate_sim_world::clock;
use quorate_sim_world::net::MachineId;
use quorate_types::Error;

use super::processes::Processes;
use super::simulated::Simulated;
use crate::cluster::backup::KeptBackup;
use crate::faults::Stage;
use crate::log::LogCollector;
use crate::timeline::{PermissionKind, TimelineCall, UserChange};
use crate::workloads::calling::connection::Connection;
use crate::workloads::calling::users::UserLogin;
use crate::workloads::{SimClient, tap};

/// A call that must succeed is tried again for this long.
const TRIED_FOR: Duration = Duration::from_secs(30);

/// The pause before the next attempt.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Errors that mean that a change of users or roles was made already.
const IS_DONE: [Error; 6] = [
    Error::UserAlreadyExist,
    Error::UserNotFound,
    Error::RoleAlreadyExist,
    Error::RoleNotFound,
    Error::RoleNotGranted,
    Error::PermissionNotGranted,
];

/// The numbers of the clients that call beside the timeline. Workloads and operators have lower ones.
const HELPERS: std::ops::Range<u64> = 60..250;

/// Separates the value in the scenario from the suffix that makes each written value unique.
const UNIQUE: &str = " #";

/// Makes the calls of a timeline.
pub struct TimelineCaller {
    stage: Arc<Stage>,
    pub(super) processes: Arc<dyn Processes>,
    rt: Rt,
    /// A client whose calls are recorded.
    client: SimClient,
    /// A client whose calls are not recorded.
    outsider: SimClient,
    /// The users whom the timeline has added, with their passwords and tokens.
    users: BTreeMap<String, UserLogin>,
    last_backup: Option<KeptBackup>,
    /// For each lock that this caller has got, its key in the queue.
    locks: BTreeMap<String, Bytes>,
    helpers: std::ops::Range<u64>,
    /// The member that gets all requests of a retry. `None` in a call's first try.
    turn: Option<MachineId>,
}

impl TimelineCaller {
    /// Makes a caller whose operator works on the machine of `rt`. `client` and `outsider` make the calls to the KV
    /// service; only those of `client` are recorded.
    pub fn new(stage: &Arc<Stage>, rt: Rt, client: SimClient, outsider: SimClient) -> Self {
        let processes = Arc::new(Simulated { stage: Arc::clone(stage), log: LogCollector::default() });
        let (stage, users, locks) = (Arc::clone(stage), BTreeMap::new(), BTreeMap::new());
        Self { stage, processes, rt, client, outsider, users, last_backup: None, locks, helpers: HELPERS, turn: None }
    }

    /// Makes a caller on a new machine, which can call while this one does.
    pub(crate) fn helper(&mut self) -> Result<Self, String> {
        let too_many = || format!("a run has at most {} lines with `meanwhile`", HELPERS.count());
        let number = self.helpers.next().ok_or_else(too_many)?;
        let rt = self.processes.client_runtime(number);
        let like = |client: &SimClient| {
            let (stage, knowledge) = (Arc::clone(&self.stage), Arc::clone(&client.knowledge));
            SimClient::new(number, rt.clone(), stage, client.recorder.clone(), knowledge, client.options.clone())
        };
        let (client, outsider) = (like(&self.client), like(&self.outsider));
        Ok(Self {
            users: self.users.clone(),
            processes: Arc::clone(&self.processes),
            ..Self::new(&self.stage, rt, client, outsider)
        })
    }

    /// The last backup that the timeline has made.
    pub(crate) fn last_backup(&self) -> Option<KeptBackup> {
        self.last_backup.clone()
    }

    /// Makes a call as `user`, or as `root`. See [`TimelineCaller::call`].
    pub(crate) async fn call_as(
        &mut self,
        user: Option<&str>,
        call: &TimelineCall,
        about: Option<MachineId>,
        at: Option<MachineId>,
        must_work: bool,
    ) -> Result<(), String> {
        let root = self.become_user(user)?;
        let result = self.call(call, about, at, must_work).await;
        self.become_root(root);
        result
    }

    /// Lets the client call as `user`. Returns the client's previous user.
    fn become_user(&mut self, user: Option<&str>) -> Result<Option<UserLogin>, String> {
        let Some(user) = user else { return Ok(None) };
        let login = self.users.get(user).ok_or_else(|| format!("the timeline has not added the user {user}"))?;
        Ok(Some(self.client.act_as(login.clone())))
    }

    fn become_root(&mut self, root: Option<UserLogin>) {
        if let Some(root) = root {
            let login = self.client.act_as(root);
            self.users.insert(login.user.to_string(), login);
        }
    }

    /// True if the member on `machine` accepts the last token of `user`. The user must have logged in before.
    pub(crate) async fn is_token_valid(&mut self, user: &str, machine: MachineId) -> Result<bool, String> {
        let login = self.users.get(user).filter(|login| login.token().is_some());
        let login = login.ok_or_else(|| format!("{user} has not logged in"))?.clone();
        let root = self.client.act_as(login);
        // Any response shows that the token is valid, even "permission denied".
        let get = TimelineCall::Get { key: "k000".to_owned(), local: true, is: None };
        let result = self.call_once(&get, None, Some(machine)).await;
        // The token is kept, because other members may still accept it.
        self.client.act_as(root);
        match result {
            Err(why) if why == Error::InvalidAuthToken.message() => Ok(false),
            Err(why) if why != Error::PermissionDenied.message() => Err(why),
            _ => Ok(true),
        }
    }

    /// Makes a call to the member `at`, or to any member. `about` is the machine that the call refers to, such as that
    /// of the member to add, remove, promote or make the leader. With `must_work` a failed call is tried again for a
    /// while. The error is the reason of the last failure.
    pub async fn call(
        &mut self,
        call: &TimelineCall,
        about: Option<MachineId>,
        mut at: Option<MachineId>,
        must_work: bool,
    ) -> Result<(), String> {
        let deadline = clock::now().plus(TRIED_FOR);
        loop {
            match self.call_once(call, about, at).await {
                Err(why) if (must_work || needs_new_token(&why)) && clock::now() < deadline => {
                    self.client.hear(&why);
                    self.client.call_in_turn();
                    let members = Vec::from_iter(self.stage.cluster.members().iter().map(|of| of.machine));
                    self.turn = members.iter().find(|next| Some(**next) > self.turn).or(members.first()).copied();
                    clock::sleep(RETRY_AFTER).await;
                    // A member that removes itself may leave before it responds. Then only the others can tell.
                    if let (TimelineCall::Remove(_), Some(asked)) = (call, at)
                        && at == about
                        && self.processes.raft(asked).await.is_none()
                    {
                        at = None;
                    }
                }
                result => {
                    self.turn = None;
                    return result;
                }
            }
        }
    }

    async fn call_once(
        &mut self,
        call: &TimelineCall,
        about: Option<MachineId>,
        at: Option<MachineId>,
    ) -> Result<(), String> {
        let limit = if matches!(call, TimelineCall::Reclaim(_)) { reclaim::LIMIT } else { self.client.options.timeout };
        let tried = clock::by(clock::now().plus(limit), Box::pin(self.attempt(call, about, at))).await;
        tried.ok_or("no response in time")?
    }

    async fn attempt(
        &mut self,
        call: &TimelineCall,
        about: Option<MachineId>,
        at: Option<MachineId>,
    ) -> Result<(), String> {
        let about = about.map(|machine| Arc::clone(self.stage.cluster.machine(machine)));
        match call {
            TimelineCall::Put(key, value) => self.put(key, value, None, at).await,
            TimelineCall::PutWith(key, value, extra) => self.put(key, value, Some(extra), at).await,
            TimelineCall::Lock(name, secs) => self.lock(name, *secs, at).await,
            TimelineCall::ListAlarms => self.alarm(pb::AlarmRequest::default(), at).await.map(drop),
            TimelineCall::DisarmAlarms => {
                for pb::AlarmMember { member_id, alarm } in self.alarm(pb::AlarmRequest::default(), at).await? {
                    let action = AlarmAction::Deactivate.into();
                    self.alarm(pb::AlarmRequest { action, member_id, alarm }, at).await?;
                }
                Ok(())
            }
            TimelineCall::Reclaim(is_interrupted) => self.reclaim(*is_interrupted).await,
            TimelineCall::PutMany(count) => {
                for _ in 0..*count {
                    let key = self.client.key();
                    let mark = self.client.mark();
                    let value = self.client.value(&mark, 0);
                    self.kv(KvRequest::Put(pb::PutRequest { key, value, ..Default::default() }), at).await?;
                }
                Ok(())
            }
            TimelineCall::Grant(count, secs) => {
                for _ in 0..*count {
                    self.grant(*secs, at).await?;
                }
                Ok(())
            }
            TimelineCall::Get { key, local, is } => {
                let range =
                    pb::RangeRequest { key: Bytes::from(key.clone()), serializable: *local, ..Default::default() };
                let KvResponse::Range(response) = self.kv(KvRequest::Range(range), at).await? else {
                    unreachable!("the response to a range is a range")
                };
                let row = response.kvs.first().map(|row| KeyValue::decode(row.clone())).transpose();
                let row = row.map_err(|error| format!("the response holds no row: {error}"))?;
                let found = row.map(|row| bare(&row.value));
                match is {
                    Some(wanted) if *wanted != found => {
                        Err(format!("it is {}", found.as_deref().unwrap_or("not there")))
                    }
                    _ => Ok(()),
                }
            }
            TimelineCall::Delete(key) => {
                let delete = pb::DeleteRangeRequest { key: Bytes::from(key.clone()), ..Default::default() };
                self.kv(KvRequest::Delete(delete), at).await.map(drop)
            }
            TimelineCall::Compact => {
                let revision = self.client_for(at).newest_revision();
                // The compaction hides what writes without a response have changed, which the checkers must know.
                tap::explain(self.client_for(at), revision).await;
                let compact = pb::CompactionRequest { revision, physical: true };
                self.kv(KvRequest::Compact(compact), at).await.map(drop)
            }
            TimelineCall::Defragment(times) => {
                let mut maintenance = self.maintenance(at).await?;
                for _ in 0..*times {
                    checked(maintenance.defragment(pb::DefragmentRequest {}).await)?;
                }
                Ok(())
            }
            TimelineCall::Add(_, is_learner) => self.add(&about.expect("it is about a member"), *is_learner, at).await,
            TimelineCall::Remove(_) => self.remove(&about.expect("it is about a member"), at).await,
            TimelineCall::Promote(_) => {
                let id = self.id_of(&about.expect("it is about a member"), at).await?;
                let mut cluster = self.cluster(at).await?;
                checked(cluster.member_promote(pb::MemberPromoteRequest { id }).await).map(drop)
            }
            TimelineCall::UpdatePeerUrl(_) => {
                let about = about.expect("it is about a member");
                let view = self.processes.raft(about.machine).await;
                let id = view.ok_or_else(|| format!("{} does not run", about.name))?.id;
                let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![about.peer_url.clone()] };
                checked(self.cluster(at).await?.member_update(request).await).map(drop)
            }
            TimelineCall::BackUp(_) => {
                self.last_backup = Some(self.processes.back_up(about.expect("it is about a member").machine).await?);
                Ok(())
            }
            TimelineCall::MoveLeader(_) => self.move_leader(&about.expect("it is about a member"), at).await,
            TimelineCall::Users(change) => self.change_users(change, at).await,
            TimelineCall::Start(..) => unreachable!("the player starts members"),
        }
    }

    async fn change_users(&mut self, change: &UserChange, at: Option<MachineId>) -> Result<(), String> {
        let mark = self.client.mark();
        let requests = match change {
            UserChange::Enable => accounts::auth_setup(),
            UserChange::Disable => vec![AuthRequest::Disable],
            UserChange::AddUser(user) => vec![accounts::add_user(user, user)],
            UserChange::DeleteUser(user) => vec![accounts::delete_user(user)],
            UserChange::ChangePassword(user) => vec![accounts::change_password(user, &mark)],
            UserChange::AddRole(role) => vec![accounts::add_role(role)],
            UserChange::DeleteRole(role) => vec![accounts::delete_role(role)],
            UserChange::GrantRole { role, user } => vec![accounts::grant_role(user, role)],
            UserChange::RevokeRole { role, user } => vec![accounts::revoke_role(user, role)],
            UserChange::Allow { role, kind, keys } => {
                vec![accounts::grant_permission(role, permission(*kind), range(keys))]
            }
            UserChange::Forbid { role, keys } => vec![accounts::revoke_permission(role, range(keys))],
        };
        for request in requests {
            let client = self.client_for(at);
            match client.auth(request).await {
                Outcome::Served(_) => {}
                // An earlier attempt may have succeeded, if its response was lost.
                Outcome::Refused { message, .. } if IS_DONE.iter().any(|error| error.message() == message) => {}
                _ => return Err(client.last_error.clone()),
            }
        }
        let login = match change {
            UserChange::AddUser(user) => UserLogin::new(user, user),
            UserChange::ChangePassword(user) => UserLogin::new(user, &mark),
            _ => return Ok(()),
        };
        self.users.insert(login.user.to_string(), login);
        Ok(())
    }

    /// Returns the client for calls to the member `at`. For a member outside the cluster this is `outsider`, whose
    /// calls are not recorded.
    fn client_for(&mut self, at: Option<MachineId>) -> &mut SimClient {
        let machine = at.map(|machine| self.stage.cluster.machine(machine));
        let client = match machine {
            Some(machine) if machine.is_spare() => &mut self.outsider,
            _ => &mut self.client,
        };
        client.pin(machine.map(|machine| machine.client_address()));
        client
    }

    async fn kv(&mut self, request: KvRequest, at: Option<MachineId>) -> Result<KvResponse, String> {
        let client = self.client_for(at);
        if !client.has_logged_in().await {
            return Err(client.last_error.clone());
        }
        match client.call(request).await {
            Outcome::Served(response) => Ok(response),
            Outcome::Refused { message, .. } => Err(message),
            Outcome::Unknown => Err(client.last_error.clone()),
        }
    }

    async fn alarm(
        &mut self,
        request: pb::AlarmRequest,
        at: Option<MachineId>,
    ) -> Result<Vec<pb::AlarmMember>, String> {
        let client = self.client_for(at);
        match client.alarm(request).await {
            Outcome::Served(response) => Ok(response.alarms),
            _ => Err(client.last_error.clone()),
        }
    }

    /// A connection to the member `at`, or to a random one.
    async fn connect(&mut self, at: Option<MachineId>) -> Result<Connection, String> {
        let machine = match at.or(self.turn) {
            Some(machine) => Arc::clone(self.stage.cluster.machine(machine)),
            None => Arc::clone(self.client.rng.pick(&self.stage.cluster.members())),
        };
        if !self.client.has_logged_in().await {
            return Err(self.client.last_error.clone());
        }
        let connecting = Box::pin(quorate_client::Connection::connect(&self.rt, machine.client_address()));
        let connected = clock::by(clock::now().plus(Duration::from_secs(1)), connecting).await;
        let connection = connected.ok_or("no connection in time")?.map_err(|error| error.to_string())?;
        Ok(Connection::new(connection, self.client.token()))
    }

    async fn maintenance(&mut self, at: Option<MachineId>) -> Result<MaintenanceClient<Connection>, String> {
        let connection = self.connect(at).await?;
        Ok(MaintenanceClient::with_origin(connection.clone(), connection.origin()))
    }
}

/// True if a call failed only because users or roles have changed since its client logged in.
fn needs_new_token(message: &str) -> bool {
    [Error::InvalidAuthToken, Error::AuthOldRevision].iter().any(|error| error.message() == message)
}

/// Parses the keys in a line of the timeline: a key, a range such as `b..d`, or everything from a key on, as in `b..`.
fn range(keys: &str) -> KeyRange {
    let bytes = |text: &str| Bytes::from(text.to_owned());
    match keys.split_once("..") {
        None => KeyRange::single(&bytes(keys)),
        Some((key, "")) => KeyRange { key: bytes(key), range_end: bytes("\0") },
        Some((key, range_end)) => KeyRange { key: bytes(key), range_end: bytes(range_end) },
    }
}

fn permission(kind: PermissionKind) -> PermissionType {
    match kind {
        PermissionKind::Read => PermissionType::Read,
        PermissionKind::Write => PermissionType::Write,
        PermissionKind::ReadAndWrite => PermissionType::Readwrite,
    }
}

fn checked<T>(result: Result<tonic::Response<T>, tonic::Status>) -> Result<T, String> {
    result.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
}

/// The value without its unique suffix.
fn bare(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(value);
    text.split(UNIQUE).next().unwrap_or_default().to_owned()
}
