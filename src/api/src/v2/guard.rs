//! Keeps the v2 API from being a way around the logins of the v3 API.
//!
//! The v2 API is on by default, and its keys count for the quota. So while v3's authentication is on and v2's is off,
//! all of `/v2` needs v3's root. It stays open in two cases:
//!
//! - The operator has set `--enable-v2` by name.
//! - The cluster had v2 keys and v3's authentication before it ran a version with this rule.
//!
//! The key [`GUARD_PATH`] tells the second case from others. This version writes it when v2 keys and v3's authentication
//! come together. It is replicated, so it also holds after a restart, on a new member, and after a restore.

use std::sync::atomic::Ordering;

use quorate_member::V2Error;
use quorate_proto::etcdserverpb::Request;
use quorate_runtime::clock::WallTime;
use quorate_store::v2::{ErrorCode, Event, GUARD_PATH};
use tonic::Status;

use crate::state::Api;

/// The text for a client that is not v3's root.
pub const REFUSAL: &str = "Insufficient credentials: while v3 authentication is on, /v2 needs a v3 user with the role \
    root. To open v2 keys to all clients, start the members with --enable-v2";

/// True if all of `/v2` needs v3's root now.
pub fn is_closed(api: &Api) -> bool {
    has_only_v3_logins(api) && !api.is_v2_named && !is_from_before_the_rule(api)
}

fn has_only_v3_logins(api: &Api) -> bool {
    api.member.auth().is_enabled() && !api.member.v2_has_logins()
}

/// True if there are v2 keys without the marker. Stays true for this process when their clients delete the last one.
fn is_from_before_the_rule(api: &Api) -> bool {
    // The marker is written before the first key, so it is read after the keys.
    let had_keys = api.v2_was_open.load(Ordering::Relaxed) || has_keys(api);
    let is_open = had_keys && !is_marked(api);
    if is_open {
        api.v2_was_open.store(true, Ordering::Relaxed);
    }
    is_open
}

fn has_keys(api: &Api) -> bool {
    api.member.view().v2_key_count().is_some_and(|count| count > 0)
}

fn is_marked(api: &Api) -> bool {
    !api.member.v2_get(GUARD_PATH, false, false).is_err_and(|error| error.code == ErrorCode::KeyNotFound)
}

/// Logs a warning if clients must log in, but can use v2 keys without a login.
pub fn warn_if_open(api: &Api) {
    if api.has_v2 && has_only_v3_logins(api) && !is_closed(api) {
        let to_close_it = match api.is_v2_named {
            true => "start without --enable-v2",
            false => "run `etcdctl auth enable` once more, or start with --enable-v2=false",
        };
        tracing::warn!(
            to_close_it,
            "authentication is on, but the v2 API is open: clients without a login can use v2 keys and fill the quota"
        );
    }
}

/// True if `request` can create a key.
pub fn may_create(request: &Request) -> bool {
    let needs_key = request.prev_exist == Some(true) || request.refresh == Some(true);
    let compares = request.prev_exist.is_none() && (request.prev_index != 0 || !request.prev_value.is_empty());
    request.method == "POST" || (request.method == "PUT" && !needs_key && !compares)
}

/// Puts a request into the log, together with the marker if it may create the first key. Its time to live was turned
/// into a date at `parsed_at`.
pub async fn apply(api: &Api, mut request: Request, parsed_at: WallTime) -> Result<Event, V2Error> {
    let (may_create, had_logins) = (may_create(&request), api.member.auth().is_enabled());
    if may_create && had_logins && !api.v2_was_open.load(Ordering::Relaxed) && !has_keys(api) {
        mark(api).await?;
    }
    // The member wants a date by its present wall clock, which may have been set while the request waited.
    if request.expiration != 0 {
        let since = api.rt.wall_now().unix_nanos().wrapping_sub(parsed_at.unix_nanos());
        request.expiration = request.expiration.wrapping_add(since.cast_signed());
    }
    let event = api.member.v2_do(request).await?;
    // Authentication was switched on meanwhile, perhaps before there was a key.
    if may_create && !had_logins && api.member.auth().is_enabled() {
        mark(api).await?;
    }
    Ok(event)
}

/// Puts existing v2 keys under the guard of v3's authentication, which has just been enabled.
pub async fn follow_auth_enable(api: &Api) -> Result<(), Status> {
    if (api.v2_was_open.load(Ordering::Relaxed) || has_keys(api)) && !is_marked(api) {
        mark(api).await.map_err(|error| {
            Status::unavailable(format!(
                "authentication is on, but the v2 API may still be open ({error}); enable authentication again as root"
            ))
        })?;
    }
    warn_if_open(api);
    Ok(())
}

async fn mark(api: &Api) -> Result<(), V2Error> {
    let put = Request { method: "PUT".to_owned(), path: GUARD_PATH.to_owned(), ..Request::default() };
    api.member.v2_do(put).await.map(drop)
}
