//! Calls of the Auth service, valid and invalid.

use bytes::Bytes;
use quorate_proto::authpb::permission::Type as PermissionType;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_serve::Method;
use serde_json::json;

use super::Session;
use super::accounts::{Identity, PASSWORD_BYTES_MAX, TOKEN_TTL, Token};
use crate::exams::verdict::{Verdict, same};
use crate::exams::wire::encoded;
use crate::history::access::{KeyRange, ROOT};
use crate::history::auth::{AuthAnswer, AuthRequest};
use crate::workloads::users;
use crate::world::clock;

/// The users that begin with narrow rights.
pub const NARROW: [&str; 2] = ["ann", "bob"];
const USERS: [&str; 8] = ["ann", "ann", "bob", "bob", "cy", "cy", ROOT, ""];
const ROLES: [&str; 8] = ["r1", "r1", "r2", "r2", "r3", "r3", ROOT, ""];

/// A role gets no more permissions than this. Beyond twelve, etcd's order of equal keys depends on Go's sort.
const PERMISSIONS_MAX: usize = 8;

impl Session {
    /// Makes the narrow users and their roles, and enables authentication.
    pub(super) async fn make_users(&mut self) -> Verdict {
        for role in ["r1", "r2"] {
            self.auth(users::add_role(role)).await?;
            for _ in 0..self.dice.between(2, 4) {
                let kinds = [PermissionType::Read, PermissionType::Write, PermissionType::Readwrite];
                let (kind, keys) = (*self.dice.pick(&[kinds[0], kinds[1], kinds[2], kinds[2]]), self.draw_range());
                self.auth(users::grant_permission(role, kind, keys)).await?;
            }
        }
        for request in [
            users::add_user("ann", "one"),
            users::add_user("bob", "two"),
            users::grant_role("ann", "r1"),
            users::grant_role("bob", "r2"),
            users::grant_role("bob", "r1"),
        ] {
            self.auth(request).await?;
        }
        self.enable().await
    }

    /// Enables authentication. Each step before the last may be missing, and then the attempt must fail.
    pub(super) async fn enable(&mut self) -> Verdict {
        self.examiner.token = None;
        for request in [users::add_user(ROOT, "secret"), users::grant_role(ROOT, ROOT)] {
            self.auth(AuthRequest::Enable).await?;
            self.auth(request).await?;
        }
        self.auth(AuthRequest::Enable).await
    }

    /// Calls as `user` from now on, or without a token if the user cannot log in.
    pub(super) async fn act_as(&mut self, user: &str) -> Verdict {
        let password = self.accounts.users.get(user).and_then(|user| user.password.clone());
        if let Some(password) =
            password.filter(|_| self.accounts.is_enabled && self.accounts.good_token(user).is_none())
        {
            self.log_in(user, &password).await?;
        }
        self.examiner.token = self.accounts.good_token(user);
        Ok(())
    }

    async fn log_in(&mut self, user: &str, password: &str) -> Verdict {
        let request = json!({"name": user, "password": password});
        if let Err(error) = self.accounts.check_password(user, password) {
            return self.examiner.refuses(Method::Authenticate, &request, error).await;
        }
        let answer: pb::AuthenticateResponse = self.examiner.call(Method::Authenticate, &request).await?;
        self.count_success("Authenticate");
        let (who, ends) =
            (Identity { name: user.to_owned(), revision: self.accounts.revision }, clock::now().plus(TOKEN_TTL));
        self.accounts.tokens.retain(|token| token.text != answer.token);
        self.accounts.tokens.push(Token { text: answer.token, who, ends, ends_unused: ends, is_withdrawn: false });
        same("the header", answer.header, self.header())
    }

    pub(super) async fn manage_users(&mut self) -> Verdict {
        let (user, role) = (*self.dice.pick(&USERS), *self.dice.pick(&ROLES));
        let password = match self.dice.below(10) {
            0 => "p".repeat(PASSWORD_BYTES_MAX + self.dice.below(2) as usize),
            _ => (*self.dice.pick(&["one", "two"])).to_owned(),
        };
        let granted = self.accounts.roles.get(role).cloned().unwrap_or_default();
        let keys = match granted.is_empty() || self.dice.percent(40) {
            true => self.draw_range(),
            false => {
                let old = self.dice.pick(&granted);
                KeyRange::new(&old.key, &old.range_end)
            }
        };
        let request = match self.dice.below(40) {
            // bcrypt ignores the rest of a long password, as in etcd.
            0..3 => return self.log_in(user, &password[..password.len().min(PASSWORD_BYTES_MAX)]).await,
            3 if user != ROOT => {
                let options = Some(UserAddOptions { no_password: true });
                AuthRequest::UserAdd(pb::AuthUserAddRequest { name: user.to_owned(), options, ..Default::default() })
            }
            3..7 => users::add_user(user, &password),
            7..9 => users::delete_user(user),
            9..11 => users::change_password(user, &password),
            11..16 => users::grant_role(user, role),
            16..19 => users::revoke_role(user, role),
            19..22 => users::add_role(role),
            22..24 => users::delete_role(role),
            24..29 if granted.len() < PERMISSIONS_MAX => self.draw_grant(role, keys),
            24..32 => users::revoke_permission(role, keys),
            32 if self.dice.percent(50) => AuthRequest::Disable,
            32 if self.alarms.is_empty() => AuthRequest::Enable,
            32 | 33 => AuthRequest::Status,
            34 => AuthRequest::UserList,
            35 => AuthRequest::RoleList,
            drawn => {
                // Users may ask about themselves and about their own roles.
                let caller = *self.dice.pick(&["ann", "bob", ROOT]);
                self.act_as(caller).await?;
                match drawn {
                    36 | 37 => AuthRequest::UserGet(pb::AuthUserGetRequest { name: user.to_owned() }),
                    _ => AuthRequest::RoleGet(pb::AuthRoleGetRequest { role: role.to_owned() }),
                }
            }
        };
        self.auth(request).await
    }

    /// Gives a role so many permissions that Go sorts them in another way. They must still be in the order of keys.
    pub(super) async fn grant_many(&mut self) -> Verdict {
        self.act_as(ROOT).await?;
        self.auth(users::add_role("many")).await?;
        for number in 0..self.dice.between(13, 56) {
            let key = Bytes::from(format!("{}.{number}", self.dice.below(100)));
            self.auth(users::grant_permission("many", PermissionType::Read, KeyRange::single(&key))).await?;
        }
        self.auth(AuthRequest::RoleGet(pb::AuthRoleGetRequest { role: "many".to_owned() })).await
    }

    /// Draws a grant. It may be invalid, or of an unknown type, which allows nothing.
    fn draw_grant(&mut self, role: &str, KeyRange { key, range_end }: KeyRange) -> AuthRequest {
        let perm = Permission { perm_type: *self.dice.pick(&[0, 0, 1, 1, 2, 2, 2, 9]), key, range_end };
        let perm = match self.dice.below(20) {
            0 => None,
            1 => Some(Permission { key: Bytes::new(), ..perm }),
            2 => Some(Permission { range_end: perm.key.clone(), ..perm }),
            3 => Some(Permission { range_end: "A".into(), ..perm }),
            _ => Some(perm),
        };
        AuthRequest::GrantPermission(pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm })
    }

    /// Makes a call other than a login.
    pub(super) async fn auth(&mut self, request: AuthRequest) -> Verdict {
        let wanted = self.accounts.answer(self.examiner.token.as_deref(), &request);
        let (method, request) = on_the_wire(&request);
        if wanted.is_ok() {
            self.count_success(&format!("Auth{}", method.name().trim_start_matches("Auth")));
        }
        let header = self.header();
        let wanted = wanted.map(|answer| match answer {
            AuthAnswer::Status { is_enabled, revision } => {
                encoded(&pb::AuthStatusResponse { header, enabled: is_enabled, auth_revision: revision })
            }
            // All lists of names are encoded in the same way.
            AuthAnswer::Names(users) => encoded(&pb::AuthUserListResponse { header, users }),
            AuthAnswer::Permissions(perm) => encoded(&pb::AuthRoleGetResponse { header, perm }),
            AuthAnswer::Changed | AuthAnswer::Token(_) => encoded(&pb::AuthEnableResponse { header }),
        });
        self.examiner.expect(method, request, wanted.map_err(Into::into)).await
    }
}

fn on_the_wire(request: &AuthRequest) -> (Method, Bytes) {
    match request {
        AuthRequest::Enable => (Method::AuthEnable, Bytes::new()),
        AuthRequest::Disable => (Method::AuthDisable, Bytes::new()),
        AuthRequest::Status => (Method::AuthStatus, Bytes::new()),
        AuthRequest::UserList => (Method::UserList, Bytes::new()),
        AuthRequest::RoleList => (Method::RoleList, Bytes::new()),
        AuthRequest::Authenticate(asked) => (Method::Authenticate, encoded(asked)),
        AuthRequest::UserAdd(asked) => (Method::UserAdd, encoded(asked)),
        AuthRequest::UserGet(asked) => (Method::UserGet, encoded(asked)),
        AuthRequest::UserDelete(asked) => (Method::UserDelete, encoded(asked)),
        AuthRequest::ChangePassword(asked) => (Method::UserChangePassword, encoded(asked)),
        AuthRequest::GrantRole(asked) => (Method::UserGrantRole, encoded(asked)),
        AuthRequest::RevokeRole(asked) => (Method::UserRevokeRole, encoded(asked)),
        AuthRequest::RoleAdd(asked) => (Method::RoleAdd, encoded(asked)),
        AuthRequest::RoleGet(asked) => (Method::RoleGet, encoded(asked)),
        AuthRequest::RoleDelete(asked) => (Method::RoleDelete, encoded(asked)),
        AuthRequest::GrantPermission(asked) => (Method::RoleGrantPermission, encoded(asked)),
        AuthRequest::RevokePermission(asked) => (Method::RoleRevokePermission, encoded(asked)),
    }
}
