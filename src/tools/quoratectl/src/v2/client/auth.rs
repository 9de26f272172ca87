//! The v2 client's calls for users, roles and authentication.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use super::V2HttpClient;
use super::error::V2CallError;
use super::exchange::V2HttpResponse;
use super::json::read;
use super::request::{PASSWORD, Request};
use crate::output::json::quoted;

const AUTH: &str = "/v2/auth";

/// A user, with the names of the user's roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct User {
    /// The name.
    pub user: String,
    /// The names of the roles. A server sends either the names alone, or whole roles with their permissions.
    #[serde(deserialize_with = "names")]
    pub roles: Vec<String>,
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Role {
    /// The name.
    pub role: String,
    /// The permissions of the role.
    pub permissions: Permissions,
}

/// The permissions of a role, by the kind of resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Permissions {
    /// The permissions for keys.
    pub kv: Paths,
}

/// Paths of keys. A `*` at the end of a path matches any suffix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Paths {
    /// The paths that may be read.
    pub read: Option<Vec<String>>,
    /// The paths that may be written.
    pub write: Option<Vec<String>>,
}

impl Paths {
    fn json(&self) -> String {
        format!("{{\"kv\":{{\"read\":{},\"write\":{}}}}}", list(self.read.as_deref()), list(self.write.as_deref()))
    }
}

/// Whether a request grants or revokes the permissions of a role, or the roles of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// The permissions or roles are added.
    Grant,
    /// The permissions or roles are removed.
    Revoke,
}

impl AuthChange {
    fn name(self) -> &'static str {
        match self {
            AuthChange::Grant => "grant",
            AuthChange::Revoke => "revoke",
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum NameOrRole {
    Name(String),
    Role { role: String },
}

fn names<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let roles = Option::<Vec<NameOrRole>>::deserialize(deserializer)?.unwrap_or_default();
    let name = |role| match role {
        NameOrRole::Name(name) | NameOrRole::Role { role: name } => name,
    };
    Ok(roles.into_iter().map(name).collect())
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Users {
    users: Option<Vec<User>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Roles {
    roles: Option<Vec<Role>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthErrorBody {
    message: String,
}

/// A list of texts in JSON.
fn list(texts: Option<&[String]>) -> String {
    texts.map_or("null".into(), |texts| {
        format!("[{}]", texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(","))
    })
}

impl V2HttpClient {
    async fn auth(&mut self, request: Request) -> Result<V2HttpResponse, V2CallError> {
        let response = self.send(&request).await?;
        match response.status {
            200 | 201 => Ok(response),
            _ => Err(V2CallError::Response(read::<AuthErrorBody>(&response.body)?.message)),
        }
    }

    async fn read_auth<T: DeserializeOwned>(&mut self, request: Request) -> Result<T, V2CallError> {
        read(&self.auth(request).await?.body)
    }

    /// Turns authentication on (`PUT`) or off (`DELETE`).
    pub async fn switch_auth(&mut self, method: &'static str) -> Result<(), V2CallError> {
        self.auth(Request::new(method, format!("{AUTH}/enable"))).await.map(drop)
    }

    /// The names of all users.
    pub async fn users(&mut self) -> Result<Vec<String>, V2CallError> {
        let users: Users = self.read_auth(Request::new("GET", format!("{AUTH}/users"))).await?;
        Ok(users.users.into_iter().flatten().map(|user| user.user).collect())
    }

    /// Reads the user with this name.
    pub async fn user(&mut self, name: &str) -> Result<User, V2CallError> {
        self.read_auth(Request::new("GET", user_path(name))).await
    }

    /// Changes the password of a user, who is created if necessary. Returns whether the user is new.
    pub async fn set_user(&mut self, name: &str, password: &str) -> Result<bool, V2CallError> {
        let mut fields = vec![("user", quoted(name))];
        if !password.is_empty() {
            fields.push((PASSWORD, quoted(password)));
        }
        fields.push(("roles", "null".into()));
        let response = self.auth(Request::new("PUT", user_path(name)).with_json(fields)).await?;
        Ok(response.status == 201)
    }

    /// Deletes a user.
    pub async fn remove_user(&mut self, name: &str) -> Result<(), V2CallError> {
        self.auth(Request::new("DELETE", user_path(name))).await.map(drop)
    }

    /// Gives roles to a user, or takes them away.
    pub async fn change_user(&mut self, name: &str, change: AuthChange, roles: &[String]) -> Result<(), V2CallError> {
        let fields = vec![("user", quoted(name)), ("roles", "null".into()), (change.name(), list(Some(roles)))];
        self.auth(Request::new("PUT", user_path(name)).with_json(fields)).await.map(drop)
    }

    /// The names of all roles.
    pub async fn roles(&mut self) -> Result<Vec<String>, V2CallError> {
        let response = self.send(&Request::new("GET", format!("{AUTH}/roles"))).await?;
        let roles: Roles = read(&super::members::expect(response, &[200])?.body)?;
        Ok(roles.roles.into_iter().flatten().map(|role| role.role).collect())
    }

    /// Reads the role with this name.
    pub async fn role(&mut self, name: &str) -> Result<Role, V2CallError> {
        self.read_auth(Request::new("GET", role_path(name))).await
    }

    /// Creates a role that permits nothing.
    pub async fn add_role(&mut self, name: &str) -> Result<(), V2CallError> {
        let fields = vec![("role", quoted(name)), ("permissions", Paths::default().json())];
        self.auth(Request::new("PUT", role_path(name)).with_json(fields)).await.map(drop)
    }

    /// Deletes a role.
    pub async fn remove_role(&mut self, name: &str) -> Result<(), V2CallError> {
        self.auth(Request::new("DELETE", role_path(name))).await.map(drop)
    }

    /// Adds permissions to a role, or removes them. Returns the role afterwards.
    pub async fn change_role(&mut self, name: &str, change: AuthChange, paths: &Paths) -> Result<Role, V2CallError> {
        let none = Paths::default().json();
        let fields = vec![("role", quoted(name)), ("permissions", none), (change.name(), paths.json())];
        self.read_auth(Request::new("PUT", role_path(name)).with_json(fields)).await
    }
}

fn user_path(name: &str) -> String {
    format!("{AUTH}/users/{}", name.trim_end_matches('/'))
}

fn role_path(name: &str) -> String {
    format!("{AUTH}/roles/{}", name.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_of_a_user_come_as_names_or_in_full() {
        let permissions = r#"{"kv":{"read":["/*"],"write":["/*"]}}"#;
        for (body, roles) in [
            (r#"{"user":"ann"}"#.to_owned(), vec![]),
            (r#"{"user":"ann","roles":null}"#.to_owned(), vec![]),
            (r#"{"user":"ann","roles":["a","b"]}"#.to_owned(), vec!["a", "b"]),
            (format!(r#"{{"user":"ann","roles":[{{"role":"root","permissions":{permissions}}}]}}"#), vec!["root"]),
        ] {
            assert_eq!(read::<User>(body.as_bytes()).unwrap().roles, roles, "{body}");
        }
    }
}
