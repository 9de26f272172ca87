//! The workload `auth`: an operator adds and deletes users and roles, grants and revokes them, and changes passwords,
//! while users with narrow rights make both permitted and forbidden calls. The checker `rights` judges the calls.
//!
//! One client plays both parts: it calls as `root` for the changes, and then as one of the users that it has made. Now
//! and then it uses the token of a user who was deleted or has a new password, or turns authentication off for a
//! moment.
//!
//! If the outcome of a change is unknown, the client leaves that user or role alone and makes a new one. So most rights
//! are known for certain. The other clients of the run call as the shared users of [`super::calling::users`], which stay as they
//! are.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::{authpb, etcdserverpb as pb};
use quorate_sim_oracle::history::access::{KeyRange, ROOT};
use quorate_sim_oracle::history::accounts::PASSWORD;
use quorate_sim_oracle::history::auth::AuthRequest;
use quorate_sim_oracle::history::lease::LeaseRequest;
use quorate_sim_oracle::history::operator::OperatorRequest;
use quorate_sim_oracle::history::{KvRequest, Outcome, accounts, queue};
use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;
use quorate_types::Error;

use super::calling::requests::draw_bounds;
use super::calling::users::UserLogin;
use super::watch::{self, Watch};
use super::{SimClient, Workload};

/// The name of the workload in [`super::ALL`].
pub(crate) const NAME: &str = "auth";

/// The pause before a failed request of `found` is sent again.
const AGAIN: Duration = Duration::from_millis(200);

/// A client remembers this many tokens that members must refuse.
const FORMER_MAX: usize = 5;

/// A client has at most this many leases whose keys some users may not write.
const LEASES_MAX: usize = 4;

/// A client has at most this many watch streams of users.
const STREAMS_MAX: usize = 3;

/// Odds, in percent, that the client closes a user's watch stream after a step.
const STREAM_ENDS: u64 = 5;

/// Makes the shared users and enables authentication. Retries each request until it succeeds or the faults have ended.
pub async fn set_up(client: &mut SimClient) {
    let exists = [Error::UserAlreadyExist, Error::RoleAlreadyExist];
    let (requests, mut done, mut losses) = (accounts::auth_setup(), 0, client.recorder.losses().len());
    while done < requests.len() && client.goes_on() {
        match client.auth(requests[done].clone()).await {
            Outcome::Served(_) => done += 1,
            Outcome::Refused { message, .. } if exists.iter().any(|error| error.message() == message) => done += 1,
            _ => clock::sleep(AGAIN).await,
        }
        // A forced start may have lost the users, without whom nobody could log in.
        if std::mem::replace(&mut losses, client.recorder.losses().len()) != losses {
            done = 0;
        }
    }
}

/// Chooses at random between changes of rights and calls that need them. The fields without a comment are percentages
/// of the steps; the rest are calls of users.
pub struct Auth {
    changes: u64,
    questions: u64,
    /// Odds, in percent, that authentication is turned off for a moment in a step.
    toggles: u64,
    /// The highest number of users that a client has made and still uses.
    users_max: usize,
    watch: Watch,
}

/// What a client knows of the users and roles that it has made.
#[derive(Default)]
struct UsersAndRoles {
    users: Vec<UserLogin>,
    /// Users who were deleted or have a new password, with their old tokens.
    former: Vec<UserLogin>,
    roles: Vec<String>,
    /// Each role with a range for which it got a permission.
    permissions: Vec<(String, KeyRange)>,
    /// Leases with keys.
    leases: Vec<i64>,
    /// Open watch streams of users.
    streams: Vec<watch::OpenStream>,
    /// The number of users, roles, passwords and streams so far.
    made: u64,
}

impl Workload for Auth {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self {
            changes: rng.between(15, 50),
            questions: rng.below(15),
            toggles: *rng.pick(&[0, 0, 0, 1]),
            users_max: rng.between(1, 5) as usize,
            watch: Watch::draw(rng),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        let mut staff = UsersAndRoles::default();
        while client.goes_on() {
            self.step(client, &mut staff).await;
            client.think().await;
            staff.listen(client).await;
        }
        client.pin(None);
        for open in staff.streams {
            open.close(client);
        }
    }
}

impl Auth {
    async fn step(&self, client: &mut SimClient, staff: &mut UsersAndRoles) {
        // Members differ for a moment after each change, so the client does not stay with one of them.
        if client.rng.percent(30) {
            let addresses = client.addresses();
            let address = client.rng.pick(&addresses).clone();
            client.prefer(address);
        }
        if client.rng.percent(self.toggles) {
            turn_off_for_a_moment(client).await;
        }
        let drawn = client.rng.below(100);
        if staff.users.is_empty() || staff.roles.is_empty() || drawn < self.changes {
            self.change(client, staff).await;
        } else if drawn < self.changes + self.questions {
            let request = staff.question(client);
            client.auth(request).await;
        } else {
            self.call_as_user(client, staff).await;
        }
    }

    async fn change(&self, client: &mut SimClient, staff: &mut UsersAndRoles) {
        match client.rng.below(20) {
            _ if staff.roles.is_empty() => staff.add_role(client).await,
            _ if staff.users.is_empty() => staff.add_user(client).await,
            0 => staff.add_role(client).await,
            1..4 if staff.users.len() < self.users_max => staff.add_user(client).await,
            4..7 => staff.grant_permission(client).await,
            7..10 => staff.revoke_permission(client).await,
            10..12 => staff.grant_role(client).await,
            12..14 => staff.revoke_role(client).await,
            14..16 => staff.change_password(client).await,
            16 => staff.delete_user(client).await,
            17 => staff.delete_role(client).await,
            _ => staff.grant_lease(client).await,
        }
    }

    /// Makes some calls as one of the users, or with a token that must be refused.
    async fn call_as_user(&self, client: &mut SimClient, staff: &mut UsersAndRoles) {
        let is_former = !staff.former.is_empty() && client.rng.percent(15);
        let among = if is_former { &mut staff.former } else { &mut staff.users };
        let index = client.rng.below(among.len() as u64) as usize;
        let login = among.swap_remove(index);
        let has_token = login.token().is_some();
        let root = client.act_as(login);
        // The password of a former user must be refused, too.
        if has_token || client.log_in().await {
            for _ in 0..client.rng.between(1, 4) {
                self.attempt(client, staff).await;
                client.think().await;
            }
        }
        let login = client.act_as(root);
        if !is_former {
            staff.users.push(login);
        } else if login.token().is_some() {
            staff.former.push(login);
        }
    }

    /// Makes a random call, for which the client's user may lack the rights.
    async fn attempt(&self, client: &mut SimClient, staff: &mut UsersAndRoles) {
        let (mark, serializable) = (client.mark(), client.rng.percent(30));
        let lease = match staff.leases.is_empty() {
            true => 0,
            false => *client.rng.pick(&staff.leases),
        };
        match client.rng.below(20) {
            0..4 => {
                let (key, range_end) = draw_bounds(client);
                let range = pb::RangeRequest { key, range_end, serializable, ..Default::default() };
                client.call(KvRequest::Range(range)).await;
            }
            4..14 => {
                let request = draw_request(client, &mark);
                client.call(request).await;
            }
            14 => {
                let (key, value) = (client.key(), client.value(&mark, 0));
                client.call(KvRequest::Put(pb::PutRequest { key, value, lease, ..Default::default() })).await;
            }
            15 if lease != 0 => {
                let revoked = client.lease(LeaseRequest::Revoke(pb::LeaseRevokeRequest { id: lease })).await;
                if matches!(revoked, Outcome::Served(_)) {
                    staff.leases.retain(|other| *other != lease);
                }
            }
            16 => {
                client.auth(accounts::add_role(&mark)).await;
            }
            18 if lease != 0 => {
                client.lease(LeaseRequest::TimeToLive(pb::LeaseTimeToLiveRequest { id: lease, keys: true })).await;
            }
            // Only administrators may ask for this.
            19 if client.rng.percent(30) => {
                client.operate(OperatorRequest::HashKv(pb::HashKvRequest { revision: 0 })).await;
            }
            17 => {
                let request = staff.question(client);
                client.auth(request).await;
            }
            _ if staff.streams.len() < STREAMS_MAX => {
                let Some(stream) = client.watch_stream(false).await else { return };
                staff.made += 1;
                let mut open = watch::OpenStream::new(client, stream, client.number << 32 | staff.made);
                for _ in 0..client.rng.between(1, 4) {
                    let request = self.watch.request(client);
                    open.ask(client, request);
                }
                staff.streams.push(open);
            }
            _ => {}
        }
    }
}

/// Draws a put, a delete or a read of few keys, often inside nested transactions with a compare.
fn draw_request(client: &mut SimClient, mark: &str) -> KvRequest {
    let (key, prev_kv) = (client.key(), client.rng.percent(40));
    let mut op = match client.rng.below(10) {
        0..5 => {
            let value = client.value(mark, 0);
            Op::RequestPut(pb::PutRequest { key, value, prev_kv, ..Default::default() })
        }
        5 => {
            // The end is a key of this workload too, so the keys of locks and lists stay.
            let range_end = if client.rng.percent(50) { client.key() } else { Bytes::new() };
            Op::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv })
        }
        _ => {
            let (key, range_end) = draw_bounds(client);
            Op::RequestRange(pb::RangeRequest { key, range_end, ..Default::default() })
        }
    };
    for _ in 0..client.rng.below(4) {
        let compare = if client.rng.percent(30) {
            vec![queue::created(&client.key(), pb::compare::CompareResult::Greater, 0)]
        } else {
            Vec::new()
        };
        let ops = vec![pb::RequestOp { request: Some(op) }];
        let (success, failure) = if client.rng.percent(70) { (ops, Vec::new()) } else { (Vec::new(), ops) };
        op = Op::RequestTxn(pb::TxnRequest { compare, success, failure });
    }
    match op {
        Op::RequestPut(put) => KvRequest::Put(put),
        Op::RequestDeleteRange(delete) => KvRequest::Delete(delete),
        Op::RequestRange(range) => KvRequest::Range(range),
        Op::RequestTxn(txn) => KvRequest::Txn(txn),
    }
}

/// Disables authentication and enables it again a moment later.
async fn turn_off_for_a_moment(client: &mut SimClient) {
    client.auth(AuthRequest::Disable).await;
    for _ in 0..client.rng.below(5) {
        let key = client.key();
        client.put(key).await;
        client.think().await;
    }
    while client.goes_on() && !matches!(client.auth(AuthRequest::Enable).await, Outcome::Served(_)) {
        client.think().await;
    }
}

impl UsersAndRoles {
    /// A name or a password that this client has not used before.
    fn new_name(&mut self, client: &SimClient, kind: &str) -> String {
        self.made += 1;
        format!("{kind}{}.{}", client.number, self.made)
    }

    /// Adds a user, sometimes with the name of a former one, and grants it a role.
    async fn add_user(&mut self, client: &mut SimClient) {
        let mut name = self.new_name(client, "user");
        if !self.former.is_empty() && client.rng.percent(50) {
            name = client.rng.pick(&self.former).user.to_string();
        }
        let password = self.new_name(client, PASSWORD);
        let (hashed_password, no_password) = (draw_hash(client), client.rng.percent(5));
        let options = (no_password || client.rng.percent(20)).then_some(authpb::UserAddOptions { no_password });
        if no_password {
            let name = self.new_name(client, "certified");
            client.auth(AuthRequest::UserAdd(pb::AuthUserAddRequest { name, options, ..Default::default() })).await;
            return;
        }
        let request =
            pb::AuthUserAddRequest { name: name.clone(), password: password.clone(), options, hashed_password };
        if matches!(client.auth(AuthRequest::UserAdd(request)).await, Outcome::Served(_)) {
            self.users.push(UserLogin::new(&name, &password));
            let role = client.rng.pick(&self.roles).clone();
            client.auth(accounts::grant_role(&name, &role)).await;
        }
    }

    async fn delete_user(&mut self, client: &mut SimClient) {
        let login = self.take_user(client);
        client.auth(accounts::delete_user(&login.user)).await;
        self.part_with(login);
    }

    async fn change_password(&mut self, client: &mut SimClient) {
        let login = self.take_user(client);
        let password = self.new_name(client, PASSWORD);
        let (name, hashed_password) = (login.user.to_string(), draw_hash(client));
        let request = pb::AuthUserChangePasswordRequest { name, password: password.clone(), hashed_password };
        if matches!(client.auth(AuthRequest::ChangePassword(request)).await, Outcome::Served(_)) {
            self.users.push(UserLogin::new(&login.user, &password));
        }
        self.part_with(login);
    }

    fn take_user(&mut self, client: &mut SimClient) -> UserLogin {
        let index = client.rng.below(self.users.len() as u64) as usize;
        self.users.swap_remove(index)
    }

    /// Remembers a former login. From now on, members must refuse its token and its password.
    fn part_with(&mut self, login: UserLogin) {
        self.former.push(login);
        if self.former.len() > FORMER_MAX {
            self.former.remove(0);
        }
    }

    /// Adds a role with a permission.
    async fn add_role(&mut self, client: &mut SimClient) {
        let name = self.new_name(client, "role");
        if matches!(client.auth(accounts::add_role(&name)).await, Outcome::Served(_)) {
            self.roles.push(name);
            self.grant_permission(client).await;
        }
    }

    async fn delete_role(&mut self, client: &mut SimClient) {
        let index = client.rng.below(self.roles.len() as u64) as usize;
        let role = self.roles.swap_remove(index);
        self.permissions.retain(|(other, _)| *other != role);
        client.auth(accounts::delete_role(&role)).await;
    }

    async fn grant_role(&mut self, client: &mut SimClient) {
        let (user, role) = self.draw_pair(client);
        if client.auth(accounts::grant_role(&user, &role)).await == Outcome::Unknown {
            self.users.retain(|login| *login.user != *user);
        }
    }

    async fn revoke_role(&mut self, client: &mut SimClient) {
        let (user, role) = self.draw_pair(client);
        if client.auth(accounts::revoke_role(&user, &role)).await == Outcome::Unknown {
            self.users.retain(|login| *login.user != *user);
        }
    }

    /// Draws a user and a role.
    fn draw_pair(&self, client: &mut SimClient) -> (String, String) {
        (client.rng.pick(&self.users).user.to_string(), client.rng.pick(&self.roles).clone())
    }

    async fn grant_permission(&mut self, client: &mut SimClient) {
        let role = client.rng.pick(&self.roles).clone();
        let (key, range_end) = draw_bounds(client);
        let keys = KeyRange { key, range_end };
        let kind = *client.rng.pick(&[PermissionType::Read, PermissionType::Write, PermissionType::Readwrite]);
        match client.auth(accounts::grant_permission(&role, kind, keys.clone())).await {
            Outcome::Served(_) => self.permissions.push((role, keys)),
            // The range may be invalid.
            Outcome::Refused { .. } => {}
            Outcome::Unknown => self.leave(&role),
        }
    }

    async fn revoke_permission(&mut self, client: &mut SimClient) {
        if self.permissions.is_empty() {
            return self.grant_permission(client).await;
        }
        let index = client.rng.below(self.permissions.len() as u64) as usize;
        let (role, keys) = self.permissions.swap_remove(index);
        if client.auth(accounts::revoke_permission(&role, keys)).await == Outcome::Unknown {
            self.leave(&role);
        }
    }

    /// Forgets a role whose permissions are not certain any more.
    fn leave(&mut self, role: &str) {
        self.roles.retain(|other| other != role);
        self.permissions.retain(|(other, _)| other != role);
    }

    /// Grants a lease and attaches a key to it.
    async fn grant_lease(&mut self, client: &mut SimClient) {
        if self.leases.len() == LEASES_MAX {
            self.leases.remove(0);
        }
        let Some(lease) = client.grant(20).await else { return };
        let mark = client.mark();
        let (key, value) = (client.key(), client.value(&mark, 0));
        client.call(KvRequest::Put(pb::PutRequest { key, value, lease, ..Default::default() })).await;
        self.leases.push(lease);
    }

    /// Draws a question about users and roles.
    fn question(&self, client: &mut SimClient) -> AuthRequest {
        let user = || self.users.first().map_or_else(|| accounts::EVERYONE.to_owned(), |login| login.user.to_string());
        let role = || self.roles.last().cloned().unwrap_or_else(|| ROOT.to_owned());
        match client.rng.below(6) {
            0 => AuthRequest::UserList,
            1 => AuthRequest::RoleList,
            2 => AuthRequest::UserGet(pb::AuthUserGetRequest { name: user() }),
            3 => AuthRequest::RoleGet(pb::AuthRoleGetRequest { role: role() }),
            _ => AuthRequest::Status,
        }
    }

    /// Reads the responses on the users' watch streams. Closes the broken streams, and a few others at random.
    async fn listen(&mut self, client: &mut SimClient) {
        for mut open in std::mem::take(&mut self.streams) {
            let goes_on = open.listen(client, Duration::from_millis(1)).await;
            if goes_on && !client.rng.percent(STREAM_ENDS) {
                self.streams.push(open);
            } else {
                open.close(client);
            }
        }
    }
}

/// Sometimes a hash of the client's own. Beside a password it must have no effect.
fn draw_hash(client: &mut SimClient) -> String {
    if client.rng.percent(20) { "Zm9yZ2Vk".to_owned() } else { String::new() }
}
