//! Derives from the calls of the Auth service which user had which rights at which time.
//!
//! A right consists of facts: the user has a role, and the role has a permission. Some calls make a fact true, and
//! others end it. The outcome of a call may be unknown, and a call takes effect at some moment between its beginning
//! and its end. So at a given time a fact certainly holds, possibly holds, or certainly does not hold.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_sim_world::clock::SimTime;

use super::ranges::{self, KeyInterval};
use crate::history::Outcome;
use crate::history::access::{KeyRange, ROOT};
use crate::history::auth::{AuthCall, AuthRequest};

/// A statement about users or roles that is true from one call until another. Refused calls are left out.
#[derive(Default)]
pub struct Fact<'a> {
    made: Vec<&'a AuthCall>,
    ended: Vec<&'a AuthCall>,
    /// Calls that may have ended the fact, or may not.
    doubted: Vec<&'a AuthCall>,
}

impl Fact<'_> {
    /// True if the fact may have been true at some moment between `from` and `to`.
    pub(crate) fn may_hold(&self, from: SimTime, to: SimTime) -> bool {
        let is_over = |made: &AuthCall| {
            self.ended
                .iter()
                .any(|end| end.response().is_some() && end.start >= made.effective_end() && end.end <= from)
        };
        self.made.iter().any(|made| made.start < to && !is_over(made))
    }

    /// True if the fact must have been true all the time between `from` and `to`.
    pub(crate) fn must_hold(&self, from: SimTime, to: SimTime) -> bool {
        let may_be_over = |made: &AuthCall| {
            self.ended.iter().chain(&self.doubted).any(|end| end.start < to && end.effective_end() > made.start)
        };
        self.made.iter().any(|made| made.response().is_some() && made.end <= from && !may_be_over(made))
    }
}

/// A range of a permission and its kind, as numbered in the API.
type Permission<'a> = (&'a Bytes, &'a Bytes, i32);

/// All facts about users, roles and permissions.
#[derive(Default)]
pub struct Rights<'a> {
    /// The fact that authentication is on.
    pub enabled: Fact<'a>,
    /// For each user, the fact that it exists.
    pub users: BTreeMap<&'a str, Fact<'a>>,
    /// For each user and password, the fact that the user has this password.
    pub passwords: BTreeMap<(&'a str, &'a str), Fact<'a>>,
    /// For each role, the fact that it exists.
    pub roles: BTreeMap<&'a str, Fact<'a>>,
    /// For each user and role, the fact that the user has this role.
    pub granted: BTreeMap<(&'a str, &'a str), Fact<'a>>,
    /// For each role and permission, the fact that the role has this permission.
    pub permissions: BTreeMap<&'a str, BTreeMap<Permission<'a>, Fact<'a>>>,
}

impl<'a> Rights<'a> {
    /// The facts that follow from these calls.
    pub fn of(calls: &'a [AuthCall]) -> Self {
        let mut rights = Self::default();
        let effective = || calls.iter().filter(|call| !matches!(call.outcome, Outcome::Refused { .. }));
        effective().for_each(|call| rights.note_beginning(call));
        effective().for_each(|call| rights.note_end(call));
        rights
    }

    /// Adds `call` to the facts that it makes.
    fn note_beginning(&mut self, call: &'a AuthCall) {
        let fact = match &call.request {
            AuthRequest::Enable => &mut self.enabled,
            AuthRequest::UserAdd(asked) => {
                self.passwords.entry((&asked.name, &asked.password)).or_default().made.push(call);
                self.users.entry(&asked.name).or_default()
            }
            AuthRequest::ChangePassword(asked) => self.passwords.entry((&asked.name, &asked.password)).or_default(),
            AuthRequest::RoleAdd(asked) => self.roles.entry(&asked.name).or_default(),
            AuthRequest::GrantRole(asked) => self.granted.entry((&asked.user, &asked.role)).or_default(),
            AuthRequest::GrantPermission(asked) => {
                let Some(perm) = &asked.perm else { return };
                let permissions = self.permissions.entry(&asked.name).or_default();
                permissions.entry((&perm.key, &perm.range_end, perm.perm_type)).or_default()
            }
            _ => return,
        };
        fact.made.push(call);
    }

    /// Adds `call` to the facts that it ends. All calls must have been passed to `note_beginning` first.
    fn note_end(&mut self, call: &'a AuthCall) {
        match &call.request {
            AuthRequest::Disable => self.enabled.ended.push(call),
            AuthRequest::UserDelete(asked) => {
                let of_user = |user: &str| user == asked.name;
                let users = self.users.iter_mut().filter(|(user, _)| of_user(user)).map(|(_, fact)| fact);
                let passwords = self.passwords.iter_mut().filter(|((user, _), _)| of_user(user)).map(|(_, fact)| fact);
                let granted = self.granted.iter_mut().filter(|((user, _), _)| of_user(user)).map(|(_, fact)| fact);
                users.chain(passwords).chain(granted).for_each(|fact| fact.ended.push(call));
            }
            AuthRequest::ChangePassword(asked) => {
                let others = self.passwords.iter_mut();
                let others = others.filter(|((user, word), _)| *user == asked.name && *word != asked.password);
                others.for_each(|(_, fact)| fact.ended.push(call));
            }
            AuthRequest::RevokeRole(asked) => {
                if let Some(fact) = self.granted.get_mut(&(asked.name.as_str(), asked.role.as_str())) {
                    fact.ended.push(call);
                }
            }
            AuthRequest::RoleDelete(asked) => {
                let roles = self.roles.get_mut(asked.role.as_str()).into_iter();
                let granted =
                    self.granted.iter_mut().filter(|((_, role), _)| *role == asked.role).map(|(_, fact)| fact);
                let permissions = self.permissions.get_mut(asked.role.as_str()).into_iter();
                let permissions = permissions.flat_map(|permissions| permissions.values_mut());
                roles.chain(granted).chain(permissions).for_each(|fact| fact.ended.push(call));
            }
            AuthRequest::GrantPermission(asked) => {
                let Some(perm) = &asked.perm else { return };
                let permissions = self.permissions.get_mut(asked.name.as_str()).into_iter().flatten();
                // etcd changes the kind of an existing permission only if it is the role's first permission for that
                // key. Otherwise the role has both kinds afterwards.
                let others = permissions.filter(|((key, range_end, kind), _)| {
                    (*key, *range_end) == (&perm.key, &perm.range_end) && *kind != perm.perm_type
                });
                others.for_each(|(_, fact)| fact.doubted.push(call));
            }
            AuthRequest::RevokePermission(asked) => {
                let permissions = self.permissions.get_mut(asked.role.as_str()).into_iter().flatten();
                let same =
                    permissions.filter(|((key, range_end, _), _)| (*key, *range_end) == (&asked.key, &asked.range_end));
                same.for_each(|(_, fact)| fact.ended.push(call));
            }
            _ => {}
        }
    }

    /// True if the user has the role `root`. `holds` decides which facts count.
    pub fn is_root(&self, user: &str, holds: impl Fn(&Fact) -> bool) -> bool {
        self.granted.get(&(user, ROOT)).is_some_and(holds)
    }

    /// True if the user may read all `keys`, or write them if `writes`. `holds` decides which facts count.
    pub(crate) fn covers(&self, user: &str, writes: bool, keys: &KeyRange, holds: impl Fn(&Fact) -> bool) -> bool {
        if self.is_root(user, &holds) {
            return true;
        }
        let roles = self.granted.range((user, "")..).take_while(|((other, _), _)| *other == user);
        let roles = roles.filter(|(_, fact)| holds(fact)).filter_map(|((_, role), _)| self.permissions.get(role));
        let other_kind = if writes { PermissionType::Read } else { PermissionType::Write };
        let permissions = roles.flatten().filter(|((.., kind), _)| *kind != other_kind as i32);
        let permissions = permissions.filter(|(_, fact)| holds(fact));
        let granted = permissions.map(|((key, range_end, _), _)| KeyInterval::new(key, range_end)).collect();
        ranges::cover(granted, &KeyInterval::new(&keys.key, &keys.range_end))
    }
}
