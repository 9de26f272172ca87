//! The users and roles of the v2 API: `/v2/auth`.
//!
//! - `directory` keeps them in the store.
//! - `user` and `role` define their JSON, and `fields` helps to read it.
//! - `access` decides who may make which request.

pub mod access;
mod directory;
mod fields;
pub mod role;
pub mod user;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response, StatusCode};
use quorate_http_server::pages::response::{JSON, respond};

use self::directory::{Directory, Freshness};
use self::role::Role;
use self::user::User;
use super::error::ApiError;
use super::json::Json;
use super::request_head::{RequestHead, refuse_method, with_cluster_id};
use crate::body::ApiBody;
use crate::calls::request_body::RequestBody;
use crate::limits::arrival;
use crate::state::Api;

/// The largest request body with a user or a role.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Responds to a request for `path`, which is the part after `/v2/auth`. `None` if there is no such page.
pub async fn handle(api: &Api, head: &RequestHead, path: &str, body: RequestBody) -> Option<Response<ApiBody>> {
    if path == "/enable" {
        return Some(enable(api, head).await);
    }
    let mut parts = path.strip_suffix('/').unwrap_or(path).split('/').skip(1);
    Some(match (parts.next()?, parts.next(), parts.next()) {
        ("users", None, _) => list(api, head, users(api)).await,
        ("roles", None, _) => list(api, head, roles(api)).await,
        ("users", Some(name), None) => user(api, head, name, body).await,
        ("roles", Some(name), None) => role(api, head, name, body).await,
        ("users" | "roles", ..) => ApiError::Refused(StatusCode::BAD_REQUEST, "Invalid path".to_owned()).response(),
        _ => return None,
    })
}

/// Responds to `/v2/auth/enable`.
async fn enable(api: &Api, head: &RequestHead) -> Response<ApiBody> {
    let method = &head.parts.method;
    if let Some(refused) = refuse_method(method, &[Method::GET, Method::PUT, Method::DELETE]) {
        return refused;
    }
    if !access::may_write(api, head).await {
        return ApiError::unauthorized().response();
    }
    let directory = Directory(api);
    let response = match *method {
        Method::PUT => directory.enable().await.map(|()| String::new()),
        Method::DELETE => directory.disable().await.map(|()| String::new()),
        _ => Ok(format!("{{\"enabled\":{}}}\n", directory.is_enabled())),
    };
    show(api, StatusCode::OK, response)
}

/// Responds to a request for all users or all roles.
async fn list(api: &Api, head: &RequestHead, all: impl Future<Output = Result<String, ApiError>>) -> Response<ApiBody> {
    if let Some(refused) = refuse_method(&head.parts.method, &[Method::GET]) {
        return refused;
    }
    if !access::may_use_accounts(api, head).await {
        return ApiError::unauthorized().response();
    }
    show(api, StatusCode::OK, all.await)
}

/// All users with the rights of their roles.
async fn users(api: &Api) -> Result<String, ApiError> {
    let directory = Directory(api);
    let mut users = Vec::new();
    for name in directory.user_names().await? {
        let user = directory.user(&name, Freshness::Local).await?;
        let mut roles = Vec::new();
        for role in user.roles.iter().flatten() {
            // A role may be deleted while users still have it.
            roles.extend(directory.role(role, Freshness::Local).await.ok());
        }
        users.push((user.name, roles));
    }
    let mut json = Json::default();
    json.raw("{\"users\":");
    if users.is_empty() {
        json.raw("null");
    } else {
        json.list(&users, |json, (name, roles)| write_user(json, name, roles));
    }
    json.raw("}\n");
    Ok(json.into_text())
}

/// All roles.
async fn roles(api: &Api) -> Result<String, ApiError> {
    let directory = Directory(api);
    let mut roles = Vec::new();
    for name in directory.role_names().await? {
        roles.push(directory.role(&name, Freshness::Local).await?);
    }
    let mut json = Json::default();
    json.raw("{\"roles\":").list(&roles, |json, role| role.write(json)).raw("}\n");
    Ok(json.into_text())
}

fn write_user(json: &mut Json, name: &str, roles: &[Role]) {
    json.raw("{\"user\":").string(name);
    if !roles.is_empty() {
        json.raw(",\"roles\":").list(roles, |json, role| role.write(json));
    }
    json.raw("}");
}

/// Responds to a request for one user.
async fn user(api: &Api, head: &RequestHead, name: &str, body: RequestBody) -> Response<ApiBody> {
    if let Some(refused) = refuse_method(&head.parts.method, &[Method::GET, Method::PUT, Method::DELETE]) {
        return refused;
    }
    if !access::may_use_accounts(api, head).await {
        return ApiError::unauthorized().response();
    }
    let directory = Directory(api);
    match head.parts.method {
        Method::PUT => match put_user(&directory, name, body).await {
            Ok((mut user, is_new)) => {
                user.password.clear();
                let mut json = Json::default();
                user.write(&mut json);
                json.raw("\n");
                let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
                show(api, status, Ok(json.into_text()))
            }
            Err(error) => show(api, StatusCode::OK, Err(error)),
        },
        Method::DELETE => show(api, StatusCode::OK, directory.delete_user(name).await.map(|()| String::new())),
        _ => show(api, StatusCode::OK, one_user(&directory, name).await),
    }
}

async fn one_user(directory: &Directory<'_>, name: &str) -> Result<String, ApiError> {
    let user = directory.user(name, Freshness::Local).await?;
    let mut roles = Vec::new();
    for role in user.roles.iter().flatten() {
        roles.push(directory.role(role, Freshness::Local).await?);
    }
    let mut json = Json::default();
    write_user(&mut json, &user.name, &roles);
    json.raw("\n");
    Ok(json.into_text())
}

/// Creates or changes a user. Returns true if the user is new.
async fn put_user(directory: &Directory<'_>, name: &str, body: RequestBody) -> Result<(User, bool), ApiError> {
    let user = User::read(&read(directory.0, body).await?).map_err(|_| invalid_json())?;
    if user.name != name {
        return Err(bad_request("User JSON name does not match the name in the URL"));
    }
    let has_roles = user.roles.iter().any(|roles| !roles.is_empty());
    let is_change = user.grant.iter().chain(&user.revoke).any(|roles| !roles.is_empty());
    match (is_change, has_roles) {
        (true, true) => Err(bad_request("User JSON contains both roles and grant/revoke")),
        (true, false) => Ok((directory.update_user(&user).await?, false)),
        // As in etcd, the status does not tell that this user is new.
        (false, true) => Ok((directory.create_user(user).await?, false)),
        (false, false) => directory.create_or_update_user(user).await,
    }
}

/// Responds to a request for one role.
async fn role(api: &Api, head: &RequestHead, name: &str, body: RequestBody) -> Response<ApiBody> {
    if let Some(refused) = refuse_method(&head.parts.method, &[Method::GET, Method::PUT, Method::DELETE]) {
        return refused;
    }
    if !access::may_use_accounts(api, head).await {
        return ApiError::unauthorized().response();
    }
    let directory = Directory(api);
    let text = |role: &Role| {
        let mut json = Json::default();
        role.write(&mut json);
        json.raw("\n");
        json.into_text()
    };
    match head.parts.method {
        Method::PUT => match put_role(&directory, name, body).await {
            Ok((role, is_new)) => {
                let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
                show(api, status, Ok(text(&role)))
            }
            Err(error) => show(api, StatusCode::OK, Err(error)),
        },
        Method::DELETE => show(api, StatusCode::OK, directory.delete_role(name).await.map(|()| String::new())),
        _ => show(api, StatusCode::OK, directory.role(name, Freshness::Local).await.map(|role| text(&role))),
    }
}

/// Creates or changes a role. Returns true if the role is new.
async fn put_role(directory: &Directory<'_>, name: &str, body: RequestBody) -> Result<(Role, bool), ApiError> {
    let role = Role::read(&read(directory.0, body).await?).map_err(|_| invalid_json())?;
    if role.name != name {
        return Err(bad_request("Role JSON name does not match the name in the URL"));
    }
    if role.grant.iter().chain(&role.revoke).all(role::Permissions::is_empty) {
        directory.create_role(&role).await?;
        return Ok((role, true));
    }
    if !role.permissions.is_empty() {
        return Err(bad_request("Role JSON contains both permissions and grant/revoke"));
    }
    Ok((directory.update_role(&role).await?, false))
}

async fn read(api: &Api, body: RequestBody) -> Result<Bytes, ApiError> {
    arrival::whole(&api.requests, body, BODY_BYTES_MAX).await.map(|(text, _)| text).map_err(|_| invalid_json())
}

fn invalid_json() -> ApiError {
    bad_request("Invalid JSON in request body.")
}

fn bad_request(text: &str) -> ApiError {
    ApiError::Refused(StatusCode::BAD_REQUEST, text.to_owned())
}

/// The response with a text, which may be empty, or with an error.
fn show(api: &Api, status: StatusCode, response: Result<String, ApiError>) -> Response<ApiBody> {
    let response = match response {
        Ok(text) if text.is_empty() => {
            let mut response = Response::new(ApiBody::Empty);
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
            response
        }
        Ok(text) => respond(status, JSON, Bytes::from(text)),
        Err(error) => error.response(),
    };
    with_cluster_id(api, response)
}
