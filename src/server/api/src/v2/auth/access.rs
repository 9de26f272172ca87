//! Decides whether a client may make a request to the v2 API.
//!
//! The v2 API has users of its own, and the rules for them are etcd's: a client logs in with each request, by name and
//! password (HTTP Basic) or by its certificate. A client without a login has the role `guest`.
//!
//! The cluster's members are managed through both APIs. So while v3 authentication is on, some v2 requests also need a
//! v3 user with the role `root`: all requests for members, and all writes other than those of keys. All other requests
//! then need that user or a v2 user, unless the operator has set `--v2-allow-anonymous`.

use http::Method;
use http::header::AUTHORIZATION;

use super::directory::{Directory, Freshness};
use super::role::{GUEST, KeyUse, ROOT};
use super::user::User;
use crate::calls::login::basic;
use crate::state::Api;
use crate::v2::request_head::RequestHead;

/// The text for a client that [`log_in`] refuses.
pub const NO_LOGIN: &str = "Insufficient credentials: while v3 authentication is on, /v2 needs a v3 user with the role \
    root, or a v2 user if v2 authentication is on too. To serve clients without a login, start the members with \
    --v2-allow-anonymous";

/// True if no page below `/v2` serves a client without a login.
pub fn needs_login(api: &Api) -> bool {
    api.member.auth().is_enabled() && !api.v2_allows_anonymous
}

/// Notes in `head` who the client is. False unless it is a v2 user while v2 authentication is on, or v3's root.
pub async fn log_in(api: &Api, head: &mut RequestHead) -> bool {
    if api.member.v2_has_logins() {
        head.v2_user = match basic(&head.parts.headers) {
            Some(_) => user_of_password(api, head).await,
            None => user_of_certificate(api, head).await,
        };
    }
    if head.v2_user.is_none() {
        head.v3_root = api.root_of_page(&head.parts.headers, head.common_name.clone()).await;
    }
    head.v2_user.is_some() || head.v3_root.is_some()
}

/// The client of a watch, whose rights are checked again before each event.
pub struct Viewer {
    /// The client's name, if it has logged in as a v3 user with the role `root`.
    pub v3_root: Option<String>,
    /// The client's name as a v2 user. Empty for a guest.
    pub v2_user: String,
    /// The path after `/v2/keys`.
    pub key: String,
    pub is_recursive: bool,
}

impl Viewer {
    /// True if the client could begin the same watch now.
    pub async fn may_still_read(&self, api: &Api) -> bool {
        let has_v2_logins = api.member.v2_has_logins();
        let is_v2_user = has_v2_logins && !self.v2_user.is_empty();
        let is_v3_root = || self.v3_root.as_ref().is_some_and(|name| api.require_still_admin(name).is_ok());
        if needs_login(api) && !is_v2_user && !is_v3_root() {
            return false;
        }
        if !has_v2_logins {
            return true;
        }
        let user = match self.v2_user.as_str() {
            "" => None,
            name => match Directory(api).user(name, Freshness::Local).await {
                Ok(user) => Some(user),
                Err(_) => return false,
            },
        };
        allows(api, user.as_ref(), KeyUse { key: &self.key, is_write: false, is_recursive: self.is_recursive }).await
    }
}

/// The client's name as a v2 user, if the client may read or write a key, as the request's method demands. The name is
/// empty for a guest. `key` is the path after `/v2/keys`.
pub async fn user_for_key(api: &Api, head: &RequestHead, key: &str, is_recursive: bool) -> Option<String> {
    if !Directory(api).is_enabled() {
        return Some(String::new());
    }
    let wanted = KeyUse { key, is_write: !is_read(&head.parts.method), is_recursive };
    let checked = async {
        let user = match head.parts.headers.contains_key(AUTHORIZATION) {
            true => Some(user_of_password(api, head).await?),
            false => user_of_certificate(api, head).await,
        };
        allows(api, user.as_ref(), wanted).await.then(|| user.map(|user| user.name).unwrap_or_default())
    };
    // The box keeps this future small, which helps when authentication is off.
    Box::pin(checked).await
}

/// True if a role of `user` allows a use of a key. `None` is a guest.
async fn allows(api: &Api, user: Option<&User>, wanted: KeyUse<'_>) -> bool {
    let directory = Directory(api);
    let Some(user) = user else {
        // As in etcd, a guest's right to a key also covers recursive requests, and so the keys below it.
        let wanted = KeyUse { is_recursive: false, ..wanted };
        return directory.role(GUEST, Freshness::Local).await.is_ok_and(|guest| guest.allows(wanted));
    };
    for role in user.roles.iter().flatten() {
        if directory.role(role, Freshness::Local).await.is_ok_and(|role| role.allows(wanted)) {
            return true;
        }
    }
    tracing::warn!(user_name = user.name, key = wanted.key, "invalid access for user on key");
    false
}

/// True if the request is a read, or if the client has the role `root` in each API (v2, v3) that requires logins.
/// Guards `/v2/auth/enable`.
pub async fn may_write(api: &Api, head: &RequestHead) -> bool {
    is_read(&head.parts.method) || (is_root(api, head).await && is_v3_root(api, head).await)
}

/// True if the client may see members, and change them if the request is a write.
pub async fn may_use_members(api: &Api, head: &RequestHead) -> bool {
    (is_read(&head.parts.method) || is_root(api, head).await) && is_v3_root(api, head).await
}

/// True if the client may see users and roles, and change them if the request is a write.
pub async fn may_use_accounts(api: &Api, head: &RequestHead) -> bool {
    is_root(api, head).await && (is_read(&head.parts.method) || is_v3_root(api, head).await)
}

fn is_read(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

/// True if the client has the v2 API's role `root`, or if v2 authentication is off.
async fn is_root(api: &Api, head: &RequestHead) -> bool {
    if !Directory(api).is_enabled() {
        return true;
    }
    let user = if !head.parts.headers.contains_key(AUTHORIZATION) && api.has_certificate_users {
        user_of_certificate(api, head).await
    } else {
        user_of_password(api, head).await
    };
    let Some(user) = user else { return false };
    let is_root = user.roles.iter().flatten().any(|role| role == ROOT);
    if !is_root {
        tracing::warn!(
            user_name = user.name,
            resource_path = head.parts.uri.path(),
            "a user does not have root role for resource"
        );
    }
    is_root
}

/// True if the client is a v3 user with the role `root`, or if v3 authentication is off.
async fn is_v3_root(api: &Api, head: &RequestHead) -> bool {
    head.v3_root.is_some() || api.root_of_page(&head.parts.headers, head.common_name.clone()).await.is_some()
}

/// The v2 user whose name and password are in the headers.
async fn user_of_password(api: &Api, head: &RequestHead) -> Option<User> {
    let Some((name, password)) = basic(&head.parts.headers) else {
        tracing::warn!("malformed basic auth encoding");
        return None;
    };
    // bcrypt is slow, and `log_in` has checked this password.
    if head.v2_user.is_some() {
        return head.v2_user.clone();
    }
    let error = match Directory(api).user(&name, Freshness::Local).await {
        Ok(user) => match api.member.fits_password(password, &user.password).await {
            true => {
                api.note_user(&user.name);
                return Some(user);
            }
            false => "incorrect password",
        },
        Err(_) => "no such user",
    };
    tracing::warn!(user_name = name, error, "invalid authentication was requested");
    None
}

/// The v2 user whom the client's certificate names.
async fn user_of_certificate(api: &Api, head: &RequestHead) -> Option<User> {
    Directory(api).user(head.common_name.as_ref()?, Freshness::Local).await.ok()
}
