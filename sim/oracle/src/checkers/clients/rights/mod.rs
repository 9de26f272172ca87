//! The checker `rights`: while authentication is on, each user can do exactly what its roles allow. The calls of the
//! Auth service tell which user had which rights at which time (see [`facts`]).
//!
//! - A call is served only if its user had the right to it at some moment of the call. A call has no rights if it has
//!   no token, or if an earlier change of users has invalidated its token.
//! - No call is refused with "permission denied" if its user had the right to it during the whole call.
//! - A watch gets no event of a key that its user could not read at any moment since the event's revision. It is
//!   neither refused nor cancelled if its user could read all its keys.
//! - A write carries the auth revision of the member that proposed it. It takes effect only if no user or role has
//!   changed since. So auth revisions never decrease in the order of the writes.
//! - The Auth service tells the truth about users, roles and permissions, accepts no wrong password, and raises the
//!   auth revision once for each change.
//!
//! Some calls are served from the member's own state, however far behind that is. They are judged by the revision in
//! their response: the member knew all changes that were made before that revision. Without a revision, they are judged
//! by the token: a member accepts it only once it knows of the login, and so of all changes before that.

mod facts;
mod ranges;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use prost::Message as _;
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_types::Error;

use self::facts::{Fact, Rights};
use self::ranges::KeyInterval;
use crate::checkers::case::Truth;
use crate::checkers::replay::RevisionMaker;
use crate::checkers::{Case, Evidence, decode_row, judges};
use crate::history::access::{Access, Caller, KeyRange, Need, Verdict, is_about_rights};
use crate::history::auth::{AuthCall, AuthRequest, AuthResponse};
use crate::history::watch::{WatchHistory, ZERO};
use crate::history::{Operation, Outcome, revision_of};

/// Checks that users can do what their roles allow, and nothing else.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.auth.is_empty() {
        let is_refused =
            |call: &&Operation| matches!(&call.outcome, Outcome::Refused { message, .. } if is_about_rights(message));
        return match evidence.operations.iter().find(is_refused) {
            Some(call) => Err(format!("there are no users, and a call was refused: {}", call.describe())),
            None => Ok(()),
        };
    }
    let enabling = evidence.auth.iter().filter(|call| call.request == AuthRequest::Enable);
    let judge = RightsJudge {
        evidence,
        rights: Rights::of(&evidence.auth),
        truth: case.truth().ok(),
        first_enabled: enabling.map(|call| call.start).min().unwrap_or(SimTime::NEVER),
    };
    evidence
        .auth
        .iter()
        .try_for_each(|call| judge.check_auth_call(call).map_err(|what| format!("{what}: {}", call.describe())))?;
    judge.check_auth_revisions()?;
    evidence.accesses.iter().try_for_each(|access| judge.check_access(access))?;
    evidence.watches.iter().try_for_each(|watch| judge.check_watch(watch))?;
    judge.check_writes()
}

struct RightsJudge<'a> {
    evidence: &'a Evidence,
    rights: Rights<'a>,
    /// The history of the keys. `None` if the writes have no valid order.
    truth: Option<&'a Truth<'a>>,
    /// Before this time, no member had authentication on.
    first_enabled: SimTime,
}

impl RightsJudge<'_> {
    fn check_access(&self, access: &Access) -> Result<(), String> {
        let user = access.caller.as_ref().map_or("a caller without a token", |caller| &caller.user);
        let wrong = |what: &str| Err(format!("{user} {what}: {}\n{}", access.describe(), self.tell(user, access.end)));
        match &access.verdict {
            _ if access.needs.is_empty() => Ok(()),
            Verdict::Unknown => Ok(()),
            Verdict::Allowed(revision) => {
                let Some(from) = self.decided_after(access, *revision) else { return Ok(()) };
                if !self.rights.enabled.must_hold(from, access.end) {
                    return Ok(());
                }
                let Some(caller) = &access.caller else { return wrong("was served") };
                if let Some(change) = self.withdrawal(caller, from) {
                    return wrong(&format!("was served with a token that was withdrawn by {}", change.describe()));
                }
                let missing = access.needs.iter().find(|need| !self.may(caller, need, from, access.end));
                missing.map_or(Ok(()), |need| wrong(&format!("was served without a right to {need:?}")))
            }
            Verdict::Refused(message) => {
                if self.first_enabled >= access.end {
                    return wrong("was refused although authentication was never on");
                }
                let from = if access.is_local { self.first_enabled } else { access.start };
                let is_allowed =
                    |caller: &Caller| access.needs.iter().all(|need| self.must(caller, need, from, access.end));
                match &access.caller {
                    Some(caller) if is_denied(message) && is_allowed(caller) => wrong("was refused despite its rights"),
                    _ => Ok(()),
                }
            }
        }
    }

    /// The member that responded knew all changes of users from before the returned time. `None` if the response
    /// implies no such time.
    fn decided_after(&self, access: &Access, revision: i64) -> Option<SimTime> {
        // The history has only the second revision of that number, which began after the response.
        let is_discarded = || self.evidence.losses.iter().any(|loss| loss.may_have_lost(access.start, revision));
        match self.truth {
            _ if !access.is_local && !self.may_revoke_nothing(access) => Some(access.start),
            Some(truth) if revision > 0 && judges!("rights: dates of revisions", !is_discarded()) => {
                Some(truth.existence.begun(revision))
            }
            _ => access.caller.as_ref().and_then(|caller| self.login_began(caller)),
        }
    }

    /// True if the call revokes a lease that may have had no keys. As in etcd, applying a revocation checks only the
    /// rights to its keys. The login is checked by the called member, whose state may be stale.
    fn may_revoke_nothing(&self, access: &Access) -> bool {
        let (Some(truth), [Need::WriteLeased(lease)]) = (self.truth, &access.needs[..]) else { return false };
        let ends = |revision: i64| match truth.replay.at(revision).map(|made| made.by) {
            Some(RevisionMaker::LeaseEnd { lease: ended, .. }) => ended == *lease,
            _ => false,
        };
        let mut before_its_end = truth
            .replay
            .among(truth.existence.window(access.start, access.end))
            .take_while(|revision| !ends(*revision));
        before_its_end.any(|revision| truth.replay.model.keys_of_lease(*lease, revision).is_empty())
    }

    /// When the caller asked for its token.
    fn login_began(&self, caller: &Caller) -> Option<SimTime> {
        let is_its = |call: &&AuthCall| match &call.request {
            AuthRequest::Authenticate(asked) => {
                *asked.name == *caller.user && call.response().is_some() && call.end <= caller.since
            }
            _ => false,
        };
        self.evidence.auth.iter().filter(is_its).map(|call| call.start).max()
    }

    /// A change from before `by` after which all members refuse the caller's token.
    fn withdrawal(&self, caller: &Caller, by: SimTime) -> Option<&AuthCall> {
        self.evidence.auth.iter().find(|call| {
            let withdraws = match &call.request {
                // As in etcd, no member keeps a list of signed tokens that it could clear.
                AuthRequest::Disable => !self.evidence.are_tokens_signed,
                AuthRequest::UserDelete(asked) => *asked.name == *caller.user,
                AuthRequest::ChangePassword(asked) => *asked.name == *caller.user,
                _ => false,
            };
            withdraws && call.response().is_some() && call.start >= caller.since && call.end <= by
        })
    }

    /// False if the caller certainly lacked this right all the time between `from` and `to`.
    fn may(&self, caller: &Caller, need: &Need, from: SimTime, to: SimTime) -> bool {
        let holds = |fact: &Fact| fact.may_hold(from, to);
        let covers = |writes, keys: &KeyRange| is_empty(keys) || self.rights.covers(&caller.user, writes, keys, holds);
        match need {
            Need::User => true,
            Need::Root => self.rights.is_root(&caller.user, holds),
            Need::Read(keys) => covers(false, keys),
            Need::Write(keys) => covers(true, keys),
            Need::WriteLeased(lease) => {
                let Some(truth) = self.truth else { return true };
                // If the lease ends during the call, its keys are those from before its end.
                let ends = |revision: &i64| match truth.replay.at(*revision).map(|made| made.by) {
                    Some(RevisionMaker::LeaseEnd { lease: ended, .. }) => ended == *lease,
                    _ => false,
                };
                let window = truth.existence.window(from, to);
                // Nobody knows which keys the lease had in revisions that a forced start has given up.
                let meets = |loss: &DeclaredLoss| from < loss.at && *window.end() >= loss.revision;
                if !judges!("rights: keys of leases", !self.evidence.losses.iter().any(meets)) {
                    return true;
                }
                let last = truth.replay.among(window.clone()).find(ends).map_or(*window.end(), |end| end - 1);
                covers(true, &everything())
                    || truth.replay.among(*window.start()..=last).any(|revision| {
                        let keys = truth.replay.model.keys_of_lease(*lease, revision);
                        keys.iter().all(|key| covers(true, &KeyRange::single(key)))
                    })
            }
        }
    }

    /// True if the caller certainly had this right all the time between `from` and `to`.
    fn must(&self, caller: &Caller, need: &Need, from: SimTime, to: SimTime) -> bool {
        let holds = |fact: &Fact| fact.must_hold(from, to);
        let covers = |writes, keys: &KeyRange| !is_empty(keys) && self.rights.covers(&caller.user, writes, keys, holds);
        match need {
            Need::User => true,
            Need::Root => self.rights.is_root(&caller.user, holds),
            Need::Read(keys) => covers(false, keys),
            Need::Write(keys) => covers(true, keys),
            // Other keys may be attached at any moment.
            Need::WriteLeased(_) => covers(true, &everything()),
        }
    }

    fn check_watch(&self, watch: &WatchHistory) -> Result<(), String> {
        let (Some(caller), Some(truth)) = (self.evidence.watchers.get(&watch.stream), self.truth) else {
            return Ok(());
        };
        let Some((created_at, created)) = watch.responses.first() else { return Ok(()) };
        let user = &caller.user;
        let wrong = |what: String| Err(format!("{user} {what}: {}\n{}", watch.describe(), self.tell(user, watch.end)));
        let decided_after = truth.existence.begun(revision_of(created.header.as_ref()));
        let first_key = if watch.request.key.is_empty() { ZERO.into() } else { watch.request.key.clone() };
        let watched = Need::Read(KeyRange::new(&first_key, &watch.request.range_end));
        // A watch belongs to no user if authentication was off when it was created. Such a watch may end when
        // authentication is switched on.
        let has_user = created.canceled || self.rights.enabled.must_hold(decided_after, *created_at);
        for (at, response) in watch.responses.iter().filter(|(_, response)| response.canceled) {
            if has_user && is_denied(&response.cancel_reason) && self.must(caller, &watched, decided_after, *at) {
                return wrong("was refused a watch despite its rights".to_owned());
            }
        }
        if created.canceled || !has_user {
            return Ok(());
        }
        if let Some(change) = self.withdrawal(caller, decided_after) {
            return wrong(format!("got a watch with a token that was withdrawn by {}", change.describe()));
        }
        for (at, event) in watch.events() {
            let row = decode_row(&event.kv)?;
            let from = truth.existence.begun(row.mod_revision);
            let read = Need::Read(KeyRange::single(&row.key));
            if self.rights.enabled.must_hold(from, at) && !self.may(caller, &read, from, at) {
                return wrong(format!(
                    "was told of {:?} at revision {} without a right to it",
                    row.key, row.mod_revision
                ));
            }
        }
        Ok(())
    }

    /// Checks the user and the auth revision that each write carried in the log.
    fn check_writes(&self) -> Result<(), String> {
        let Some(truth) = self.truth else { return Ok(()) };
        let mut newest = 0;
        for (&revision, encoded) in &self.evidence.committed {
            let Ok(request) = InternalRaftRequest::decode(&encoded[..]) else { continue };
            // Members end leases by themselves. And a revision that was lost is not in the history.
            if request.lease_revoke.is_some() || truth.replay.at(revision).is_none() {
                continue;
            }
            let header = request.header.unwrap_or_default();
            let is_enabled =
                self.rights.enabled.must_hold(truth.existence.begun(revision), truth.existence.by(revision));
            if is_enabled && header.username.is_empty() {
                return Err(format!("revision {revision} was made by a request without a user"));
            }
            if is_enabled && header.auth_revision < newest {
                return Err(format!(
                    "revision {revision} was made with the auth revision {} of {}, after a write with the auth revision {newest}",
                    header.auth_revision, header.username
                ));
            }
            if judges!("rights: writes", !self.may_use_a_lost_login(truth, &header.username, revision)) {
                newest = newest.max(header.auth_revision);
            }
        }
        Ok(())
    }

    /// True if `user` may have made `revision` with a signed token from before a forced start. Such a token stays valid,
    /// with an auth revision that the survivor may not have reached yet.
    fn may_use_a_lost_login(&self, truth: &Truth, user: &str, revision: i64) -> bool {
        let may_be_its = |loss: &DeclaredLoss, access: &Access| {
            let made_after = if access.verdict == Verdict::Unknown { loss.at } else { truth.existence.begun(revision) };
            let is_old = |caller: &Caller| *caller.user == *user && self.login_began(caller) < Some(loss.at);
            access.start <= truth.existence.by(revision)
                && access.end >= made_after
                && access.caller.as_ref().is_some_and(is_old)
        };
        let mut losses = self.evidence.losses.iter().filter(|loss| revision > loss.revision);
        self.evidence.are_tokens_signed
            && losses.any(|loss| self.evidence.accesses.iter().any(|access| may_be_its(loss, access)))
    }

    fn check_auth_call(&self, call: &AuthCall) -> Result<(), String> {
        let rights = &self.rights;
        let may = |fact: Option<&Fact>| fact.is_some_and(|fact| fact.may_hold(call.start, call.end));
        let must = |fact: Option<&Fact>| fact.is_some_and(|fact| fact.must_hold(call.start, call.end));
        let response = match &call.outcome {
            Outcome::Unknown => return Ok(()),
            Outcome::Refused { message, .. } => {
                return if self.is_groundless(call, message) {
                    Err("refused without a reason".to_owned())
                } else {
                    Ok(())
                };
            }
            Outcome::Served(response) => response,
        };
        let is_listed = |names: &BTreeSet<&str>, name: &str, fact: &Fact| {
            let listed = names.contains(name);
            if listed && !may(Some(fact)) {
                return Err(format!("it should not list {name}"));
            }
            if !listed && must(Some(fact)) { Err(format!("it should list {name}")) } else { Ok(()) }
        };
        match (&call.request, response) {
            (AuthRequest::Status, AuthResponse::Status { is_enabled, .. }) => {
                let is_wrong = if *is_enabled { !may(Some(&rights.enabled)) } else { must(Some(&rights.enabled)) };
                if is_wrong { Err("authentication is not as it says".to_owned()) } else { Ok(()) }
            }
            (AuthRequest::Authenticate(asked), _) => {
                let is_right = may(rights.passwords.get(&(asked.name.as_str(), asked.password.as_str())));
                if is_right { Ok(()) } else { Err("a wrong password was taken".to_owned()) }
            }
            (AuthRequest::UserList, AuthResponse::Names(names)) => {
                let names = names.iter().map(String::as_str).collect();
                rights.users.iter().try_for_each(|(user, fact)| is_listed(&names, user, fact))
            }
            (AuthRequest::RoleList, AuthResponse::Names(names)) => {
                let names = names.iter().map(String::as_str).collect();
                rights.roles.iter().try_for_each(|(role, fact)| is_listed(&names, role, fact))
            }
            (AuthRequest::UserGet(asked), AuthResponse::Names(names)) => {
                let names = names.iter().map(String::as_str).collect();
                let mut granted = rights.granted.iter().filter(|((user, _), _)| *user == asked.name);
                granted.try_for_each(|((_, role), fact)| is_listed(&names, role, fact))
            }
            (AuthRequest::RoleGet(asked), AuthResponse::Permissions(listed)) => {
                let permissions = rights.permissions.get(asked.role.as_str()).into_iter().flatten();
                for ((key, range_end, kind), fact) in permissions {
                    let permission =
                        Permission { perm_type: *kind, key: (*key).clone(), range_end: (*range_end).clone() };
                    if listed.contains(&permission) && !may(Some(fact)) {
                        return Err(format!("it should not list {permission:?}"));
                    }
                    if !listed.contains(&permission) && must(Some(fact)) {
                        return Err(format!("it should list {permission:?}"));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// True if the Auth service refused the call for a reason that was false during the whole call.
    fn is_groundless(&self, call: &AuthCall, message: &str) -> bool {
        let rights = &self.rights;
        let may = |fact: Option<&Fact>| fact.is_some_and(|fact| fact.may_hold(call.start, call.end));
        let must = |fact: Option<&Fact>| fact.is_some_and(|fact| fact.must_hold(call.start, call.end));
        let is = |error: Error| message == error.message();
        let (user, role) = names(&call.request);
        match &call.request {
            AuthRequest::UserAdd(_) if is(Error::UserAlreadyExist) => !may(rights.users.get(user)),
            AuthRequest::RoleAdd(_) if is(Error::RoleAlreadyExist) => !may(rights.roles.get(role)),
            AuthRequest::RevokeRole(_) if is(Error::RoleNotGranted) => must(rights.granted.get(&(user, role))),
            AuthRequest::Authenticate(asked) if is(Error::AuthFailed) => {
                must(rights.passwords.get(&(user, asked.password.as_str())))
            }
            AuthRequest::Authenticate(_) if is(Error::AuthNotEnabled) => must(Some(&rights.enabled)),
            AuthRequest::RevokePermission(asked) if is(Error::PermissionNotGranted) => {
                let permissions = rights.permissions.get(role).into_iter().flatten();
                let mut same =
                    permissions.filter(|((key, range_end, _), _)| (*key, *range_end) == (&asked.key, &asked.range_end));
                same.any(|(_, fact)| must(Some(fact)))
            }
            _ if is(Error::UserNotFound) => must(rights.users.get(user)),
            _ if is(Error::RoleNotFound) => must(rights.roles.get(role)),
            _ => false,
        }
    }

    /// Checks that the auth revision rises by one with each change, and never without one.
    fn check_auth_revisions(&self) -> Result<(), String> {
        let status = |call: &'_ AuthCall| match call.response() {
            Some(AuthResponse::Status { revision, .. }) => Some(*revision),
            _ => None,
        };
        let mut before: Option<(&AuthCall, u64)> = None;
        for (call, revision) in self.evidence.auth.iter().filter_map(|call| Some((call, status(call)?))) {
            let Some((earlier, known)) = before.filter(|(earlier, _)| earlier.end <= call.start) else {
                before = before.or(Some((call, revision)));
                continue;
            };
            let between = self.evidence.auth.iter().filter(|change| {
                change.start < call.end && change.effective_end() > earlier.start && may_count(change)
            });
            let certain = between.clone().filter(|change| {
                change.response().is_some() && change.start >= earlier.end && change.end <= call.start && counts(change)
            });
            let (least, most) = (certain.count() as u64, between.count() as u64);
            if !(known + least..=known + most).contains(&revision) {
                return Err(format!(
                    "the auth revision went from {known} to {revision}, with {least} to {most} changes between {} and {}",
                    earlier.describe(),
                    call.describe()
                ));
            }
            before = Some((call, revision));
        }
        Ok(())
    }

    /// The newest changes before `by` that concern the user or its roles, for a report.
    fn tell(&self, user: &str, by: SimTime) -> String {
        const SHOWN_MAX: usize = 12;
        let roles: BTreeSet<&str> =
            self.rights.granted.keys().filter(|(other, _)| *other == user).map(|(_, role)| *role).collect();
        let concerns = |call: &&AuthCall| {
            let (other, role) = names(&call.request);
            let is_change = may_count(call) || call.request == AuthRequest::Enable;
            is_change && call.start < by && (other == user || roles.contains(role) || (other, role) == ("", ""))
        };
        let changes: Vec<_> = self.evidence.auth.iter().filter(concerns).map(AuthCall::describe).collect();
        let shown = &changes[changes.len().saturating_sub(SHOWN_MAX)..];
        shown.iter().map(|change| format!("    {change}\n")).collect()
    }
}

/// The user and the role that a request names, or empty names.
fn names(request: &AuthRequest) -> (&str, &str) {
    match request {
        AuthRequest::Authenticate(asked) => (&asked.name, ""),
        AuthRequest::UserAdd(asked) => (&asked.name, ""),
        AuthRequest::UserGet(asked) => (&asked.name, ""),
        AuthRequest::UserDelete(asked) => (&asked.name, ""),
        AuthRequest::ChangePassword(asked) => (&asked.name, ""),
        AuthRequest::GrantRole(asked) => (&asked.user, &asked.role),
        AuthRequest::RevokeRole(asked) => (&asked.name, &asked.role),
        AuthRequest::RoleAdd(asked) => ("", &asked.name),
        AuthRequest::RoleGet(asked) => ("", &asked.role),
        AuthRequest::RoleDelete(asked) => ("", &asked.role),
        AuthRequest::GrantPermission(asked) => ("", &asked.name),
        AuthRequest::RevokePermission(asked) => ("", &asked.role),
        AuthRequest::Enable
        | AuthRequest::Disable
        | AuthRequest::Status
        | AuthRequest::UserList
        | AuthRequest::RoleList => ("", ""),
    }
}

/// True if the call may have raised the auth revision.
fn may_count(call: &AuthCall) -> bool {
    let changes = match &call.request {
        // These calls raise the auth revision only if they change something.
        AuthRequest::Disable | AuthRequest::GrantRole(_) => true,
        _ => counts(call),
    };
    changes && !matches!(call.outcome, Outcome::Refused { .. })
}

/// True if a call of this kind always raises the auth revision when it is served.
fn counts(call: &AuthCall) -> bool {
    matches!(
        call.request,
        AuthRequest::UserAdd(_)
            | AuthRequest::UserDelete(_)
            | AuthRequest::ChangePassword(_)
            | AuthRequest::RevokeRole(_)
            | AuthRequest::RoleAdd(_)
            | AuthRequest::RoleDelete(_)
            | AuthRequest::GrantPermission(_)
            | AuthRequest::RevokePermission(_)
    )
}

/// True if the refusal says that the user lacks a right.
fn is_denied(message: &str) -> bool {
    is_about_rights(message) && message.ends_with(Error::PermissionDenied.message())
}

fn is_empty(keys: &KeyRange) -> bool {
    KeyInterval::new(&keys.key, &keys.range_end).is_empty()
}

fn everything() -> KeyRange {
    KeyRange { key: ZERO.into(), range_end: ZERO.into() }
}
