//! The v2 API's part of [`crate::fuzzing`].

use http::request::Parts;
use quorate_runtime::clock::WallTime;

use super::auth::role::Role;
use super::auth::user::User;
use super::form::{RequestParameters, has_form};
use super::json::Json;
use super::path::{self, KEYS, V2Path};
use super::{key_request, members};

/// Reads a request for keys: its path, its query and its form. It must not reach beyond the keys of clients.
pub fn v2_keys(parts: &Parts, body: &[u8]) {
    let path = match V2Path::of(&parts.uri) {
        Some(V2Path::Clean(path)) if path::is_below(&path, "/v2/keys") => path,
        Some(V2Path::Elsewhere(path)) => return drop(path::redirect(&parts.method, &path, &parts.uri)),
        _ => return,
    };
    let form = has_form(parts).and_then(|has_form| RequestParameters::read(parts, if has_form { body } else { &[] }));
    let Ok(form) = form else { return };
    let now = WallTime::from_unix_nanos(1_800_000_000_000_000_000);
    if let Ok(parsed) = key_request::parse(&parts.method, &path["/v2/keys".len()..], &form, now) {
        assert!(path::is_below(&parsed.request.path, KEYS), "{path} leads to {}", parsed.request.path);
    }
}

/// Reads a member's URLs.
pub fn v2_member(text: &[u8]) {
    let _ = members::peer_urls(text);
}

/// Reads `text` as a user and as a role. Each must be the same once it is stored and read again.
pub fn v2_account(text: &[u8]) {
    if let Ok(user) = User::read(text) {
        let (user, mut json) = (User { grant: None, revoke: None, ..user }, Json::default());
        user.write(&mut json);
        assert_eq!(User::read(json.into_text().as_bytes()), Ok(user));
    }
    if let Ok(role) = Role::read(text) {
        let mut json = Json::default();
        role.write(&mut json);
        assert_eq!(Role::read(json.into_text().as_bytes()), Ok(role));
    }
}
