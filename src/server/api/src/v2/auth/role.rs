//! A role of the v2 API: the keys that its users may read and write, and its JSON.

use std::collections::BTreeSet;

use http::StatusCode;

use super::fields::{Fields, WrongForm};
use crate::v2::error::ApiError;
use crate::v2::json::Json;

/// The role with all rights.
pub const ROOT: &str = "root";
/// The role of clients that have not logged in.
pub const GUEST: &str = "guest";

/// A role, as it is stored and as clients send it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    pub permissions: Permissions,
    /// The permissions that a change adds.
    pub grant: Option<Permissions>,
    /// The permissions that a change takes away.
    pub revoke: Option<Permissions>,
}

/// The patterns of the keys that a role may read and write. A pattern is a key, or a prefix followed by `*`. As in Go,
/// a missing list (`null`) is not equal to an empty one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub read: Option<Vec<String>>,
    pub write: Option<Vec<String>>,
}

/// The access to a key that a request needs.
#[derive(Clone, Copy, Debug)]
pub struct KeyUse<'a> {
    pub key: &'a str,
    pub is_write: bool,
    pub is_recursive: bool,
}

impl Role {
    /// A role that may read and write all keys. `root` is such a role, and so is `guest` until an operator changes it.
    pub fn with_all_keys(name: &str) -> Self {
        let all = || Some(vec!["/*".to_owned()]);
        Self { name: name.to_owned(), permissions: Permissions { read: all(), write: all() }, ..Self::default() }
    }

    /// Reads a role from JSON.
    pub fn read(text: &[u8]) -> Result<Self, WrongForm> {
        let mut fields = Fields::read(text)?;
        Ok(Self {
            name: fields.text("role")?,
            permissions: Permissions::take(&mut fields, "permissions")?.unwrap_or_default(),
            grant: Permissions::take(&mut fields, "grant")?,
            revoke: Permissions::take(&mut fields, "revoke")?,
        })
    }

    /// Writes the role as JSON.
    pub fn write(&self, json: &mut Json) {
        json.raw("{\"role\":").string(&self.name).raw(",\"permissions\":");
        self.permissions.write_to(json);
        for (name, change) in [("grant", &self.grant), ("revoke", &self.revoke)] {
            if let Some(change) = change {
                json.raw(",\"").raw(name).raw("\":");
                change.write_to(json);
            }
        }
        json.raw("}");
    }

    /// True if the role allows the access `wanted`.
    pub fn allows(&self, wanted: KeyUse<'_>) -> bool {
        let patterns = if wanted.is_write { &self.permissions.write } else { &self.permissions.read };
        let fits = |pattern: &String| match pattern.strip_suffix('*') {
            Some(beginning) => wanted.key.starts_with(beginning),
            None => !wanted.is_recursive && !pattern.is_empty() && pattern == wanted.key,
        };
        self.name == ROOT || patterns.iter().flatten().any(fits)
    }

    /// The role after `change`.
    ///
    /// # Errors
    /// If a permission to grant is there already.
    pub fn changed(&self, change: &Role) -> Result<Role, ApiError> {
        let mut permissions = self.permissions.clone();
        if let Some(grant) = &change.grant {
            permissions.read = Some(granted(permissions.read, grant.read.as_deref(), "read")?);
            permissions.write = Some(granted(permissions.write, grant.write.as_deref(), "write")?);
        }
        if let Some(revoke) = &change.revoke {
            permissions.read = Some(revoked(permissions.read, revoke.read.as_deref()));
            permissions.write = Some(revoked(permissions.write, revoke.write.as_deref()));
        }
        Ok(Role { name: self.name.clone(), permissions, grant: None, revoke: None })
    }
}

impl Permissions {
    fn take(fields: &mut Fields, name: &str) -> Result<Option<Self>, WrongForm> {
        let Some(mut permissions) = fields.fields(name)? else { return Ok(None) };
        let Some(mut keys) = permissions.fields("kv")? else { return Ok(Some(Self::default())) };
        Ok(Some(Self { read: keys.texts("read")?, write: keys.texts("write")? }))
    }

    fn write_to(&self, json: &mut Json) {
        json.raw("{\"kv\":{\"read\":").strings(self.read.as_deref());
        json.raw(",\"write\":").strings(self.write.as_deref()).raw("}}");
    }

    /// True if there is no pattern.
    pub fn is_empty(&self) -> bool {
        self.read.iter().chain(&self.write).all(Vec::is_empty)
    }
}

fn granted(old: Option<Vec<String>>, new: Option<&[String]>, what: &str) -> Result<Vec<String>, ApiError> {
    let mut all = BTreeSet::from_iter(old.unwrap_or_default());
    for pattern in new.unwrap_or_default() {
        if !all.insert(pattern.clone()) {
            return Err(ApiError::about_users(
                StatusCode::CONFLICT,
                format!("Granting duplicate {what} permission {pattern}"),
            ));
        }
    }
    Ok(all.into_iter().collect())
}

fn revoked(old: Option<Vec<String>>, gone: Option<&[String]>) -> Vec<String> {
    let mut all = BTreeSet::from_iter(old.unwrap_or_default());
    for pattern in gone.unwrap_or_default() {
        all.remove(pattern);
    }
    all.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(text: &str) -> Role {
        Role::read(text.as_bytes()).unwrap()
    }

    fn shown(role: &Role) -> String {
        let mut json = Json::default();
        role.write(&mut json);
        json.into_text()
    }

    #[test]
    fn a_role_is_written_as_it_was_read() {
        for text in [
            r#"{"role":"r","permissions":{"kv":{"read":["/a"],"write":null}}}"#,
            r#"{"role":"r","permissions":{"kv":{"read":[],"write":null}},"grant":{"kv":{"read":null,"write":["/b/*"]}}}"#,
            r#"{"role":"r","permissions":{"kv":{"read":null,"write":null}},"revoke":{"kv":{"read":null,"write":null}}}"#,
        ] {
            assert_eq!(shown(&role(text)), text);
        }
    }

    #[test]
    fn a_role_allows_only_keys_that_match_its_patterns() {
        let role = role(r#"{"role":"r","permissions":{"kv":{"read":["/a","/b/*",""],"write":["/a/*"]}}}"#);
        let allows = |key, is_write, is_recursive| role.allows(KeyUse { key, is_write, is_recursive });
        assert!(allows("/a", false, false) && allows("/b/c", false, false) && allows("/b/c", false, true));
        assert!(!allows("/a", false, true) && !allows("/a/b", false, false) && !allows("/b", false, false));
        assert!(allows("/a/b", true, false) && !allows("/a", true, false) && !allows("/b/c", true, false));
        assert!(Role::with_all_keys(ROOT).allows(KeyUse { key: "", is_write: true, is_recursive: true }));
        assert!(!Role::with_all_keys(GUEST).allows(KeyUse { key: "", is_write: false, is_recursive: false }));
    }

    #[test]
    fn a_change_grants_and_revokes_permissions() {
        let old = role(r#"{"role":"r","permissions":{"kv":{"read":["/b"],"write":null}}}"#);
        let change = role(r#"{"role":"r","grant":{"kv":{"read":["/a"]}},"revoke":{"kv":{"read":["/b","/x"]}}}"#);
        assert_eq!(
            shown(&old.changed(&change).unwrap()),
            r#"{"role":"r","permissions":{"kv":{"read":["/a"],"write":[]}}}"#
        );
        let again = role(r#"{"role":"r","grant":{"kv":{"read":["/b"]}}}"#);
        let expected = ApiError::about_users(StatusCode::CONFLICT, "Granting duplicate read permission /b".to_owned());
        assert_eq!(old.changed(&again), Err(expected));
        assert_eq!(old.changed(&role("{}")).unwrap(), old);
    }
}
