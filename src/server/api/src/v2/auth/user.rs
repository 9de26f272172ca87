//! A user of the v2 API: the password hash, the roles, and the user's JSON.

use std::collections::BTreeSet;
use std::fmt;

use http::StatusCode;

use super::fields::{Fields, WrongForm};
use super::role::ROOT;
use crate::v2::error::ApiError;
use crate::v2::json::Json;

/// A user, as it is stored and as clients send it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The bcrypt hash if the user is stored, and the password itself if a client sends the user. Empty in responses.
    pub password: String,
    pub roles: Option<Vec<String>>,
    /// The roles that a change adds.
    pub grant: Option<Vec<String>>,
    /// The roles that a change takes away.
    pub revoke: Option<Vec<String>>,
}

impl fmt::Debug for User {
    /// Shows no password and no hash.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).field("roles", &self.roles).finish_non_exhaustive()
    }
}

impl User {
    /// Reads a user from JSON.
    pub fn read(text: &[u8]) -> Result<Self, WrongForm> {
        let mut fields = Fields::read(text)?;
        Ok(Self {
            name: fields.text("user")?,
            password: fields.text("password")?,
            roles: fields.texts("roles")?,
            grant: fields.texts("grant")?,
            revoke: fields.texts("revoke")?,
        })
    }

    /// Writes the user as JSON.
    pub fn write(&self, json: &mut Json) {
        json.raw("{\"user\":").string(&self.name);
        if !self.password.is_empty() {
            json.raw(",\"password\":").string(&self.password);
        }
        json.raw(",\"roles\":").strings(self.roles.as_deref());
        for (name, roles) in [("grant", &self.grant), ("revoke", &self.revoke)] {
            if let Some(roles) = roles.as_deref().filter(|roles| !roles.is_empty()) {
                json.raw(",\"").raw(name).raw("\":").strings(Some(roles));
            }
        }
        json.raw("}");
    }

    /// Adds the role `root` if this is the user `root`, who always has it.
    pub fn with_own_role(mut self) -> Self {
        if self.name == ROOT && !self.roles.iter().flatten().any(|role| role == ROOT) {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }

    /// The user after `change`. `hash` is the new password hash; with `None` the password stays the same.
    ///
    /// # Errors
    /// If the user already has a role that `change` grants, or lacks a role that it revokes.
    pub fn changed(&self, change: &User, hash: Option<String>) -> Result<User, ApiError> {
        let mut roles: BTreeSet<&String> = self.roles.iter().flatten().collect();
        let conflict = |what: &str, role: &str, to: &str| {
            ApiError::about_users(StatusCode::CONFLICT, format!("{what} role {role} for user {to}"))
        };
        for role in change.grant.iter().flatten() {
            if !roles.insert(role) {
                return Err(conflict("Granting duplicate", role, &change.name));
            }
        }
        for role in change.revoke.iter().flatten() {
            if !roles.remove(role) {
                return Err(conflict("Revoking ungranted", role, &change.name));
            }
        }
        let password = hash.unwrap_or_else(|| self.password.clone());
        Ok(User {
            name: self.name.clone(),
            password,
            roles: Some(roles.into_iter().cloned().collect()),
            grant: None,
            revoke: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(text: &str) -> User {
        User::read(text.as_bytes()).unwrap()
    }

    #[test]
    fn a_user_is_written_as_it_was_read() {
        for text in [
            r#"{"user":"u","roles":null}"#,
            r#"{"user":"u","password":"p","roles":[]}"#,
            r#"{"user":"u","roles":["a"],"grant":["b"],"revoke":["c"]}"#,
        ] {
            let mut json = Json::default();
            user(text).write(&mut json);
            assert_eq!(json.into_text(), text);
        }
    }

    #[test]
    fn a_user_never_shows_the_password() {
        let shown = format!("{:?}", user(r#"{"user":"u","password":"secret","roles":null}"#));
        assert!(shown.contains('u') && !shown.contains("secret"), "{shown}");
    }

    #[test]
    fn changes_grant_and_revoke_roles() {
        let old = user(r#"{"user":"u","password":"h","roles":["b","a"]}"#);
        let changed = old.changed(&user(r#"{"user":"u","grant":["c"],"revoke":["a"]}"#), None).unwrap();
        assert_eq!(changed, user(r#"{"user":"u","password":"h","roles":["b","c"]}"#));
        let refused = |change: &str| old.changed(&user(change), None).unwrap_err();
        let conflict = |text: &str| ApiError::about_users(StatusCode::CONFLICT, text.to_owned());
        assert_eq!(refused(r#"{"user":"u","grant":["a"]}"#), conflict("Granting duplicate role a for user u"));
        assert_eq!(refused(r#"{"user":"u","revoke":["x"]}"#), conflict("Revoking ungranted role x for user u"));
        assert_eq!(user(r#"{"user":"root"}"#).with_own_role().roles, Some(vec!["root".to_owned()]));
        assert_eq!(user(r#"{"user":"u"}"#).with_own_role().roles, None);
    }
}
