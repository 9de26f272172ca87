//! Finds out whether a plan fits into the quotas. A write at the cluster's quota would raise the alarm, which stops all tenants.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_types::usage::{Usage, UsageQuery};
use quorate_types::{HumanBytes, escaped_key};

use crate::client::GrpcClient;
use crate::commands::endpoint::status_of;
use crate::text::quoted;

/// A server checks each put of a transaction as if it took up to three times its room. That makes at most this much.
const RESERVE_BYTES_MAX: u64 = 32 << 10;

/// Names a quota that lacks the room for `bytes` more under `prefix`. What a plan removes makes no room before a compaction.
/// Not every user can read the quotas, and not every server tells them.
pub(super) async fn lack_of_room(client: &GrpcClient, prefix: &[u8], bytes: u64) -> Option<String> {
    if bytes == 0 {
        return None;
    }
    let status = status_of(client).await.ok().filter(|status| status.db_size_quota > 0);
    let room = status.map(|status| u64::try_from(status.db_size_quota - status.db_size_in_use).unwrap_or(0));
    let reserve = bytes.saturating_mul(2).min(RESERVE_BYTES_MAX);
    let mut rooms = Vec::from_iter(room.map(|room| (room.saturating_sub(reserve), "the cluster".to_owned())));
    let (encoded, limit) = (URL_SAFE_NO_PAD.encode(prefix), UsageQuery::LIMIT_MAX);
    if let Ok(page) = client.visit(&format!("/debug/usage?prefix={encoded}&depth=1&limit={limit}")).await.page
        && let Ok(Usage { limits, .. }) = serde_json::from_str(&page.body)
    {
        let own = escaped_key(prefix);
        let around = limits.into_iter().filter(|it| it.prefix.ends_with('/') && own.starts_with(&it.prefix));
        rooms.extend(around.map(|it| (it.limit_bytes.saturating_sub(it.bytes), quoted(it.prefix.as_bytes()))));
    }
    let (room, owner) = rooms.into_iter().min().filter(|(room, _)| *room < bytes)?;
    Some(format!("this needs {}, and the quota of {owner} has room for {}", HumanBytes(bytes), HumanBytes(room)))
}

/// True if this user may not see the quotas of prefixes.
pub(super) async fn hides_quotas(client: &GrpcClient) -> bool {
    let page = client.visit("/debug/usage?prefix=AA&depth=1&limit=1").await.page;
    page.is_ok_and(|page| matches!(page.status(), 401 | 403))
}
