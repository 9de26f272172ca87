//! Decides whether a client may make a request to the v2 API. The handlers for keys, members and `/v2/auth` ask it
//! before they act.
//!
//! The v2 API has users of its own, and the rules for them are etcd's: a client logs in with each request, by name and
//! password (HTTP Basic) or by its certificate. A client without a login has the role `guest`.
//!
//! The cluster's members are managed through both APIs. So while v3 authentication is on, some v2 requests also need a
//! v3 user with the role `root`: all requests for members, and all writes other than those of keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method};
use quorate_member::Credentials;

use super::directory::{Directory, Freshness};
use super::role::{GUEST, KeyUse, ROOT};
use super::user::User;
use crate::login::TOKEN;
use crate::state::Api;
use crate::v2::request_head::RequestHead;

/// True if the client may read or write a key, as the request's method demands. `key` is the path after `/v2/keys`.
pub async fn may_use_key(api: &Api, head: &RequestHead, key: &str, is_recursive: bool) -> bool {
    // The box keeps this future small, which helps when authentication is off.
    !Directory(api).is_enabled() || Box::pin(has_role_for_key(api, head, key, is_recursive)).await
}

async fn has_role_for_key(api: &Api, head: &RequestHead, key: &str, is_recursive: bool) -> bool {
    let directory = Directory(api);
    let wanted = KeyUse { key, is_write: !is_read(&head.parts.method), is_recursive };
    let user = if head.parts.headers.contains_key(AUTHORIZATION) {
        match user_of_password(api, &head.parts.headers).await {
            Some(user) => Some(user),
            None => return false,
        }
    } else {
        user_of_certificate(api, head).await
    };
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
    tracing::warn!(user_name = user.name, key, "invalid access for user on key");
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
        user_of_password(api, &head.parts.headers).await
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

/// True if the client is a v3 user with the role `root`, or if v3 authentication is off. The client identifies itself
/// by a token (in the header `token`), by name and password, or by a certificate.
async fn is_v3_root(api: &Api, head: &RequestHead) -> bool {
    let auth = api.member.auth();
    if !auth.is_enabled() {
        return true;
    }
    let headers = &head.parts.headers;
    let token = headers.get(TOKEN).map(|token| String::from_utf8_lossy(token.as_bytes()).into_owned());
    let caller = match basic(headers) {
        Some((name, password)) if token.is_none() => api.member.check_password(&name, password).await.ok(),
        _ => {
            let credentials = Credentials { token, common_name: head.common_name.clone() };
            api.member.auth_info(&credentials).await.ok().flatten()
        }
    };
    caller.is_some_and(|caller| auth.check_admin(&caller).is_ok())
}

/// The v2 user whose name and password are in the headers.
async fn user_of_password(api: &Api, headers: &HeaderMap) -> Option<User> {
    let Some((name, password)) = basic(headers) else {
        tracing::warn!("malformed basic auth encoding");
        return None;
    };
    let user = Directory(api).user(&name, Freshness::Local).await.ok()?;
    let fits = api.member.fits_password(password, &user.password).await;
    if !fits {
        tracing::warn!(user_name = name, "incorrect password");
    }
    fits.then_some(user)
}

/// The v2 user whom the client's certificate names.
async fn user_of_certificate(api: &Api, head: &RequestHead) -> Option<User> {
    Directory(api).user(head.common_name.as_ref()?, Freshness::Local).await.ok()
}

/// The name and the password in the headers.
fn basic(headers: &HeaderMap) -> Option<(String, String)> {
    let given = headers.get(AUTHORIZATION)?.as_bytes();
    let (scheme, encoded) = given.split_at_checked("Basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn name_and_password_are_read_from_the_header() {
        let basic =
            |value: &'static str| basic(&HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]));
        let pair = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(basic("Basic cm9vdDphOmI="), pair("root", "a:b"));
        assert_eq!(basic("basic Og=="), pair("", ""));
        for wrong in ["", "Basic", "Basic !!", "Basic cm9vdA==", "Bearer cm9vdDphOmI="] {
            assert_eq!(basic(wrong), None, "{wrong}");
        }
    }
}
