//! The words for the calls of all services but KV.

use prost::Message as _;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3electionpb::LeaderKey;
use quorate_sim_world::net::machine_name;

use super::{Worded, counted, keys, listed, text, value};
use crate::history::auth::{AuthRequest, AuthResponse};
use crate::history::election::{ElectionRequest, ElectionResponse};
use crate::history::lease::{LeaseRequest, LeaseResponse};
use crate::history::lock::{LockCallResponse, LockRequest};
use crate::history::operator::{AddressedRequest, OperatorRequest, OperatorResponse};
use crate::history::v2::{V2Request, V2Response, V2Told};

impl Worded<LeaseResponse> for LeaseRequest {
    fn role(&self) -> Option<&'static str> {
        Some("lease holder")
    }

    fn deed(&self) -> String {
        match self {
            Self::Grant(grant) => format!("asks for a lease of {} s", grant.ttl),
            Self::KeepAlive(renewal) => format!("renews lease {:x}", renewal.id),
            Self::Revoke(revoke) => format!("revokes lease {:x}", revoke.id),
            Self::TimeToLive(asked) => format!("asks about lease {:x}", asked.id),
            Self::Leases(_) => "lists the leases".to_owned(),
        }
    }

    fn result(response: &LeaseResponse) -> String {
        match response {
            LeaseResponse::Grant(grant) => format!("gets lease {:x} for {} s", grant.id, grant.ttl),
            LeaseResponse::KeepAlive(renewal) if renewal.ttl > 0 => format!("keeps it for {} s", renewal.ttl),
            LeaseResponse::TimeToLive(told) if told.ttl >= 0 => format!("hears that {} s are left", told.ttl),
            LeaseResponse::KeepAlive(_) | LeaseResponse::TimeToLive(_) => "hears that it has ended".to_owned(),
            LeaseResponse::Revoke(_) => "succeeds".to_owned(),
            LeaseResponse::Leases(list) => format!("finds {}", counted(list.leases.len(), "lease")),
        }
    }
}

impl Worded<LockCallResponse> for LockRequest {
    fn role(&self) -> Option<&'static str> {
        Some("lock holder")
    }

    fn deed(&self) -> String {
        match self {
            Self::Lock(lock) => format!("waits for the lock {} with lease {:x}", text(&lock.name), lock.lease),
            Self::Unlock(unlock) => format!("gives up the lock with the key {}", text(&unlock.key)),
        }
    }

    fn result(response: &LockCallResponse) -> String {
        match response {
            LockCallResponse::Lock(lock) => format!("gets it with the key {}", text(&lock.key)),
            LockCallResponse::Unlock(_) => "succeeds".to_owned(),
        }
    }
}

impl Worded<ElectionResponse> for ElectionRequest {
    fn role(&self) -> Option<&'static str> {
        Some("campaigner")
    }

    fn deed(&self) -> String {
        let post = |leader: Option<&LeaderKey>| leader.map_or_else(|| "no election".to_owned(), |key| text(&key.name));
        match self {
            Self::Campaign(asked) => format!("campaigns for {} as \"{}\"", text(&asked.name), value(&asked.value)),
            Self::Proclaim(asked) => {
                format!("proclaims \"{}\" in {}", value(&asked.value), post(asked.leader.as_ref()))
            }
            Self::Leader(asked) => format!("asks who leads {}", text(&asked.name)),
            Self::Resign(asked) => format!("resigns from {}", post(asked.leader.as_ref())),
        }
    }

    fn result(response: &ElectionResponse) -> String {
        match response {
            ElectionResponse::Campaign(_) => "is elected".to_owned(),
            ElectionResponse::Leader(told) => {
                format!("hears \"{}\"", value(&KeyValue::decode(told.kv.clone()).unwrap_or_default().value))
            }
            ElectionResponse::Proclaim(_) | ElectionResponse::Resign(_) => "succeeds".to_owned(),
        }
    }
}

impl Worded<AlarmResponse> for AlarmRequest {
    fn role(&self) -> Option<&'static str> {
        Some("operator")
    }

    fn deed(&self) -> String {
        let alarm = format!("the alarm {} of member {:x}", self.alarm().as_str_name(), self.member_id);
        match self.action() {
            AlarmAction::Get => "lists the alarms".to_owned(),
            AlarmAction::Activate => format!("raises {alarm}"),
            AlarmAction::Deactivate => format!("disarms {alarm}"),
        }
    }

    fn result(response: &AlarmResponse) -> String {
        let alarms =
            response.alarms.iter().map(|it| format!("{} of member {:x}", it.alarm().as_str_name(), it.member_id));
        format!("is told of {}", if response.alarms.is_empty() { "none".to_owned() } else { listed(alarms) })
    }
}

impl Worded<OperatorResponse> for AddressedRequest {
    fn role(&self) -> Option<&'static str> {
        Some("operator")
    }

    fn deed(&self) -> String {
        let what = match &self.request {
            OperatorRequest::Status => "for its status".to_owned(),
            OperatorRequest::HashKv(_) => "for the hash of its keys".to_owned(),
            OperatorRequest::MoveLeader(to) => format!("to hand leadership to member {:x}", to.target_id),
            OperatorRequest::Downgrade(asked) => match asked.action() {
                DowngradeAction::Validate => format!("to check a downgrade to {}", asked.version),
                DowngradeAction::Enable => format!("to begin a downgrade to {}", asked.version),
                DowngradeAction::Cancel => "to cancel the downgrade".to_owned(),
            },
            OperatorRequest::List(_) => "for the members".to_owned(),
            OperatorRequest::Add(new) => {
                format!(
                    "to add a {} at {}",
                    if new.is_learner { "learner" } else { "voter" },
                    new.peer_ur_ls.join(", ")
                )
            }
            OperatorRequest::Remove(member) => format!("to remove member {:x}", member.id),
            OperatorRequest::Update(member) => format!("to change the peer URLs of member {:x}", member.id),
            OperatorRequest::Promote(member) => format!("to promote member {:x}", member.id),
        };
        format!("asks {} {what}", machine_name(self.machine))
    }

    fn result(response: &OperatorResponse) -> String {
        match response {
            OperatorResponse::Status(status) if status.leader == 0 => "hears that it has no leader".to_owned(),
            OperatorResponse::Status(status) => {
                format!("hears that member {:x} leads in term {}", status.leader, status.raft_term)
            }
            OperatorResponse::HashKv(told) => format!("gets {} for revision {}", told.hash, told.hash_revision),
            OperatorResponse::MoveLeader(_) | OperatorResponse::Downgrade(_) => "succeeds".to_owned(),
            OperatorResponse::Members(members) => format!("gets a list of {}", counted(members.len(), "member")),
        }
    }
}

impl Worded<AuthResponse> for AuthRequest {
    fn role(&self) -> Option<&'static str> {
        (!matches!(self, Self::Authenticate(_))).then_some("administrator")
    }

    fn deed(&self) -> String {
        match self {
            Self::Enable => "switches authentication on".to_owned(),
            Self::Disable => "switches authentication off".to_owned(),
            Self::Status => "asks about authentication".to_owned(),
            Self::Authenticate(user) => format!("logs in as {}", user.name),
            Self::UserAdd(user) => format!("adds the user {}", user.name),
            Self::UserGet(user) => format!("asks for the roles of {}", user.name),
            Self::UserList => "lists the users".to_owned(),
            Self::UserDelete(user) => format!("deletes the user {}", user.name),
            Self::ChangePassword(user) => format!("changes the password of {}", user.name),
            Self::GrantRole(grant) => format!("gives the role {} to {}", grant.role, grant.user),
            Self::RevokeRole(revoke) => format!("takes the role {} from {}", revoke.role, revoke.name),
            Self::RoleAdd(role) => format!("adds the role {}", role.name),
            Self::RoleGet(role) => format!("asks for the permissions of the role {}", role.role),
            Self::RoleList => "lists the roles".to_owned(),
            Self::RoleDelete(role) => format!("deletes the role {}", role.role),
            Self::GrantPermission(grant) => {
                let what = grant.perm.as_ref().map_or_else(|| "nothing".to_owned(), |it| keys(&it.key, &it.range_end));
                format!("gives the role {} a permission for {what}", grant.name)
            }
            Self::RevokePermission(revoke) => {
                format!(
                    "takes the permission for {} from the role {}",
                    keys(&revoke.key, &revoke.range_end),
                    revoke.role
                )
            }
        }
    }

    fn result(response: &AuthResponse) -> String {
        match response {
            AuthResponse::Changed => "succeeds".to_owned(),
            AuthResponse::Status { is_enabled, .. } => {
                format!("hears that it is {}", if *is_enabled { "on" } else { "off" })
            }
            AuthResponse::Token(_) => "gets a token".to_owned(),
            AuthResponse::Names(names) if names.is_empty() => "finds none".to_owned(),
            AuthResponse::Names(names) => format!("finds {}", listed(names.iter().cloned())),
            AuthResponse::Permissions(permissions) => format!("finds {}", counted(permissions.len(), "permission")),
        }
    }
}

impl Worded<V2Response> for V2Request {
    fn role(&self) -> Option<&'static str> {
        Some("v2 client")
    }

    fn deed(&self) -> String {
        match self {
            Self::Do { request, ttl_secs } => {
                let verb = match request.method.as_str() {
                    "PUT" if request.refresh == Some(true) => "refreshes",
                    "PUT" => "sets",
                    "POST" => "appends to",
                    "DELETE" => "deletes",
                    _ => "reads",
                };
                let time = ttl_secs.map_or_else(String::new, |secs| format!(" for {secs} s"));
                format!("{verb} the v2 key {}{time}", request.path)
            }
            Self::Get { path, .. } => format!("reads the v2 key {path} locally"),
            Self::Watch { path, .. } => format!("watches the v2 key {path}"),
        }
    }

    fn result(response: &V2Response) -> String {
        match &response.told {
            V2Told::Event(event) => match &event.node.value {
                Some(held) => format!("sees \"{}\" at index {}", value(&held.clone().into()), event.index),
                None => format!("succeeds at index {}", event.index),
            },
            V2Told::Refused(error) => format!("is refused: {}", error.code.message()),
            V2Told::Watched { events, .. } => format!("hears of {}", counted(events.len(), "change")),
        }
    }
}
