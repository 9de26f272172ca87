//! Keeps users and roles in the store, below `/2`, as etcd does. Each user and each role is one JSON text. The key
//! `enabled` tells whether clients must log in.
//!
//! Reads before a change go through the log, so that they see all earlier changes. Other reads use this member's state.

use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use quorate_member::V2Error;
use quorate_proto::etcdserverpb::Request;
use quorate_store::v2::{ErrorCode, Event};
use quorate_types::Error;

use super::role::{GUEST, ROOT, Role};
use super::user::User;
use crate::state::Api;
use crate::v2::error::ApiError;
use crate::v2::json::Json;
use crate::v2::path::join;

/// The directory of the store with users and roles.
const DIRECTORY: &str = "/2";
const ENABLED: &str = "enabled";
const USERS: &str = "users";
const ROLES: &str = "roles";

/// Which state a read shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// The state that this member has applied. It may be outdated.
    Local,
    /// The state after all earlier changes. The read goes through the log.
    Quorum,
}

/// Users and roles of the v2 API.
pub struct Directory<'a>(pub &'a Api);

impl Directory<'_> {
    /// True if clients must log in.
    pub fn is_enabled(&self) -> bool {
        self.0.member.v2_needs_login()
    }

    /// Requires clients to log in from now on. There must be a user `root`. Clients without a login have the role
    /// `guest`. If that role does not exist, it is created with all rights.
    pub async fn enable(&self) -> Result<(), ApiError> {
        if self.is_enabled() {
            return Err(ApiError::about_users(StatusCode::CONFLICT, "already enabled"));
        }
        if self.user(ROOT, Freshness::Quorum).await.is_err() {
            return Err(ApiError::about_users(StatusCode::CONFLICT, "No root user available, please create one"));
        }
        if self.role(GUEST, Freshness::Quorum).await.is_err() {
            tracing::info!(role_name = GUEST, "no guest role access found; creating default");
            self.create_role(&Role::with_all_keys(GUEST)).await?;
        }
        self.write(ENABLED, "true".to_owned(), true).await?;
        tracing::info!("enabled auth");
        Ok(())
    }

    /// Lets clients do everything without a login.
    pub async fn disable(&self) -> Result<(), ApiError> {
        if !self.is_enabled() {
            return Err(ApiError::about_users(StatusCode::CONFLICT, "already disabled"));
        }
        self.write(ENABLED, "false".to_owned(), true).await?;
        tracing::info!("disabled auth");
        Ok(())
    }

    /// The names of all users, sorted.
    pub async fn user_names(&self) -> Result<Vec<String>, ApiError> {
        self.names(USERS).await
    }

    /// A user with the password's hash.
    pub async fn user(&self, name: &str, freshness: Freshness) -> Result<User, ApiError> {
        let event = self.read(&format!("{USERS}/{name}"), freshness).await;
        let event = event.map_err(|error| not_found(error, format!("User {name} does not exist.")))?;
        let user =
            User::read(value(&event).as_bytes()).map_err(|_| ApiError::internal("a stored user is not valid JSON"))?;
        Ok(user.with_own_role())
    }

    /// Creates a user, or changes the password of an existing one. Returns true if the user is new.
    pub async fn create_or_update_user(&self, user: User) -> Result<(User, bool), ApiError> {
        if self.user(&user.name, Freshness::Quorum).await.is_ok() {
            return Ok((self.update_user(&user).await?, false));
        }
        Ok((self.create_user(user).await?, true))
    }

    /// Creates a user.
    pub async fn create_user(&self, user: User) -> Result<User, ApiError> {
        let mut user = user.with_own_role();
        if user.password.is_empty() {
            let text = format!("Cannot create user {} with an empty password", user.name);
            return Err(ApiError::about_users(StatusCode::BAD_REQUEST, text));
        }
        user.password = self.hash(std::mem::take(&mut user.password)).await?;
        let created = self.write(&format!("{USERS}/{}", user.name), text_of(&user), false).await;
        created.map_err(|error| exists(error, format!("User {} already exists.", user.name)))?;
        tracing::info!(user_name = user.name, "created a user");
        Ok(user)
    }

    /// Changes a user's password or roles.
    pub async fn update_user(&self, change: &User) -> Result<User, ApiError> {
        let old = self.user(&change.name, Freshness::Quorum).await?;
        let hash = match change.password.as_str() {
            "" => None,
            password => Some(self.hash(password.to_owned()).await?),
        };
        let new = old.changed(change, hash)?;
        if new == old {
            let text = "User not updated. Use grant/revoke/password to update the user.";
            return Err(ApiError::about_users(StatusCode::BAD_REQUEST, text));
        }
        self.write(&format!("{USERS}/{}", new.name), text_of(&new), true).await?;
        tracing::info!(user_name = new.name, "updated a user");
        Ok(new)
    }

    /// Deletes a user.
    pub async fn delete_user(&self, name: &str) -> Result<(), ApiError> {
        if self.is_enabled() && name == ROOT {
            return Err(ApiError::about_users(StatusCode::FORBIDDEN, "Cannot delete root user while auth is enabled."));
        }
        let deleted = self.delete(&format!("{USERS}/{name}")).await;
        deleted.map_err(|error| not_found(error, format!("User {name} does not exist")))?;
        tracing::info!(user_name = name, "deleted a user");
        Ok(())
    }

    /// The names of all roles, sorted. `root` always exists.
    pub async fn role_names(&self) -> Result<Vec<String>, ApiError> {
        let mut names = self.names(ROLES).await?;
        names.push(ROOT.to_owned());
        names.sort_unstable();
        Ok(names)
    }

    /// A role.
    pub async fn role(&self, name: &str, freshness: Freshness) -> Result<Role, ApiError> {
        if name == ROOT {
            return Ok(Role::with_all_keys(ROOT));
        }
        let event = self.read(&format!("{ROLES}/{name}"), freshness).await;
        let event = event.map_err(|error| not_found(error, format!("Role {name} does not exist.")))?;
        Role::read(value(&event).as_bytes()).map_err(|_| ApiError::internal("a stored role is not valid JSON"))
    }

    /// Creates a role.
    pub async fn create_role(&self, role: &Role) -> Result<(), ApiError> {
        refuse_root(&role.name)?;
        let mut json = Json::default();
        role.write(&mut json);
        let created = self.write(&format!("{ROLES}/{}", role.name), json.into_text(), false).await;
        created.map_err(|error| exists(error, format!("Role {} already exists.", role.name)))?;
        tracing::info!(role_name = role.name, "created a new role");
        Ok(())
    }

    /// Grants and revokes permissions of a role.
    pub async fn update_role(&self, change: &Role) -> Result<Role, ApiError> {
        refuse_root(&change.name)?;
        let old = self.role(&change.name, Freshness::Quorum).await?;
        let new = old.changed(change)?;
        if new == old {
            return Err(ApiError::about_users(
                StatusCode::BAD_REQUEST,
                "Role not updated. Use grant/revoke to update the role.",
            ));
        }
        let mut json = Json::default();
        new.write(&mut json);
        self.write(&format!("{ROLES}/{}", new.name), json.into_text(), true).await?;
        tracing::info!(role_name = new.name, "updated a role");
        Ok(new)
    }

    /// Deletes a role. Users that have the role still list its name, but get no rights from it.
    pub async fn delete_role(&self, name: &str) -> Result<(), ApiError> {
        refuse_root(name)?;
        let deleted = self.delete(&format!("{ROLES}/{name}")).await;
        deleted.map_err(|error| not_found(error, format!("Role {name} doesn't exist.")))?;
        tracing::info!(role_name = name, "deleted a role");
        Ok(())
    }

    /// The bcrypt hash of a new password.
    async fn hash(&self, password: String) -> Result<String, ApiError> {
        let hash = self.0.member.hash_password(password).await.map_err(|error| match error {
            Error::PasswordTooLong => ApiError::about_users(StatusCode::BAD_REQUEST, error),
            other => ApiError::internal(other),
        })?;
        let hash = STANDARD.decode(hash).ok().and_then(|hash| String::from_utf8(hash).ok());
        hash.ok_or_else(|| ApiError::internal("a password hash is not valid UTF-8"))
    }

    async fn names(&self, what: &str) -> Result<Vec<String>, ApiError> {
        let event = match self.read(what, Freshness::Local).await {
            Ok(event) => event,
            Err(V2Error::Store(error)) if error.code == ErrorCode::KeyNotFound => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        };
        let names = event.node.nodes.iter().flatten().filter_map(|node| Some(node.key.rsplit_once('/')?.1.to_owned()));
        let mut names: Vec<_> = names.collect();
        names.sort_unstable();
        Ok(names)
    }

    async fn read(&self, path: &str, freshness: Freshness) -> Result<Event, V2Error> {
        let path = join(DIRECTORY, path);
        match freshness {
            Freshness::Local => self.0.member.v2_get(&path, false, false).map_err(V2Error::Store),
            Freshness::Quorum => {
                self.0.member.v2_do(Request { method: "QGET".to_owned(), path, ..Request::default() }).await
            }
        }
    }

    /// Writes a value. If `is_there`, the key must exist already; otherwise it must not exist.
    async fn write(&self, path: &str, value: String, is_there: bool) -> Result<(), V2Error> {
        self.make_directories().await?;
        self.put(join(DIRECTORY, path), Some(value), is_there).await
    }

    async fn delete(&self, path: &str) -> Result<(), V2Error> {
        self.make_directories().await?;
        let request = Request {
            method: "DELETE".to_owned(),
            path: join(DIRECTORY, path),
            prev_exist: Some(true),
            ..Request::default()
        };
        self.0.member.v2_do(request).await.map(drop)
    }

    /// Writes a file, or creates a directory if there is no value.
    async fn put(&self, path: String, value: Option<String>, is_there: bool) -> Result<(), V2Error> {
        let request = Request {
            method: "PUT".to_owned(),
            path,
            dir: value.is_none(),
            val: value.unwrap_or_default(),
            prev_exist: Some(is_there),
            ..Request::default()
        };
        self.0.member.v2_do(request).await.map(drop)
    }

    /// Creates the directories and the key `enabled`, which every other write needs. Once is enough, because no client
    /// can delete them.
    async fn make_directories(&self) -> Result<(), V2Error> {
        let is_done = &self.0.v2_directories_made;
        if is_done.load(Ordering::Acquire) {
            return Ok(());
        }
        for (path, value) in [("", None), (USERS, None), (ROLES, None), (ENABLED, Some("false".to_owned()))] {
            match self.put(join(DIRECTORY, path), value, false).await {
                Err(V2Error::Store(error)) if error.code == ErrorCode::NodeExist => {}
                made => made?,
            }
        }
        is_done.store(true, Ordering::Release);
        Ok(())
    }
}

/// The role `root` cannot be changed.
fn refuse_root(role: &str) -> Result<(), ApiError> {
    match role {
        ROOT => Err(ApiError::about_users(StatusCode::FORBIDDEN, "Cannot modify role root: is root role.")),
        _ => Ok(()),
    }
}

fn not_found(error: V2Error, text: String) -> ApiError {
    match error {
        V2Error::Store(error) if error.code == ErrorCode::KeyNotFound => {
            ApiError::about_users(StatusCode::NOT_FOUND, text)
        }
        other => other.into(),
    }
}

fn exists(error: V2Error, text: String) -> ApiError {
    match error {
        V2Error::Store(error) if error.code == ErrorCode::NodeExist => {
            ApiError::about_users(StatusCode::CONFLICT, text)
        }
        other => other.into(),
    }
}

fn value(event: &Event) -> &str {
    event.node.value.as_deref().unwrap_or_default()
}

fn text_of(user: &User) -> String {
    let mut json = Json::default();
    user.write(&mut json);
    json.into_text()
}
