//! Ensures that a watch shows only keys that its user may read, even if the user's rights change later.

use std::collections::BTreeSet;

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_runtime::bug;
use quorate_store::watch::HubResponse;
use quorate_store::{Auth, AuthInfo};
use quorate_types::Error;

use crate::state::Api;

/// The first key. A watch without a key begins with it.
const FIRST_KEY: &[u8] = &[0];

/// The user of a Watch call, and the state of the checks of that user's rights.
#[derive(Default)]
pub struct WatchRights {
    /// The user who has logged in for this stream. Empty if authentication was off each time that a watch was created.
    username: String,
    /// Whether authentication was on, and the auth revision, when the first watch was created. While neither has
    /// changed, events need no check.
    allowed_at: Option<(bool, u64)>,
    /// Watches that are being cancelled because the user has lost a right.
    forbidden: BTreeSet<i64>,
    /// Those whose cancellation is among the responses that were reviewed last.
    ended: BTreeSet<i64>,
}

impl WatchRights {
    /// Returns an error unless the caller may read all keys of a new watch.
    pub async fn check(&mut self, api: &Api, create: &WatchCreateRequest) -> Result<(), Error> {
        let caller = api.identify().await?.unwrap_or_default();
        // `identify` may wait until this member has applied the caller's login, so the rights are read after it.
        let auth = api.member.auth();
        let key = if create.key.is_empty() { FIRST_KEY } else { &create.key };
        auth.check_range(&caller, key, &create.range_end)?;
        // While authentication is off, the caller has no name. But the stream still belongs to its user.
        let username = api.user_of_stream(&caller.username);
        if !username.is_empty() {
            username.clone_into(&mut self.username);
        }
        self.allowed_at.get_or_insert((auth.is_enabled(), auth.revision()));
        Ok(())
    }

    /// Removes responses with keys that the user may not read any more, and calls `cancel` for their watches.
    ///
    /// Until such a watch is cancelled, no progress may be told: its client would resume behind the removed events.
    /// Returns how many requests for progress must be made again.
    pub fn review(&mut self, auth: &Auth, responses: &mut Vec<HubResponse>, cancel: impl Fn(i64)) -> usize {
        let has_changed =
            auth.is_enabled() && !bug!("watch-outlives-its-right") && self.allowed_at != Some((true, auth.revision()));
        if !has_changed && self.forbidden.is_empty() {
            return 0;
        }
        let user = AuthInfo { username: self.username.clone(), revision: auth.revision() };
        let mut pending = 0;
        responses.retain(|response| match response {
            HubResponse::Events { watch_id, .. } | HubResponse::Progress { watch_id: Some(watch_id), .. }
                if self.forbidden.contains(watch_id) =>
            {
                false
            }
            HubResponse::Events { watch_id, events, .. }
                if has_changed && events.iter().any(|event| auth.check_range(&user, event.key(), &[]).is_err()) =>
            {
                tracing::warn!(user_name = user.username, watch_id, "cancelled a watch whose user has lost a right");
                self.forbidden.insert(*watch_id);
                cancel(*watch_id);
                false
            }
            HubResponse::Progress { watch_id: None, .. } if !self.forbidden.is_empty() => {
                pending += 1;
                false
            }
            HubResponse::Canceled { watch_id, .. } => {
                self.ended.extend(self.forbidden.take(watch_id));
                true
            }
            _ => true,
        });
        pending
    }

    /// Forgets a cancelled watch, so that its id can be used again. Returns true if it was cancelled because the user
    /// had lost a right.
    pub fn forget(&mut self, watch_id: i64) -> bool {
        self.ended.remove(&watch_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_progress_passes_a_forbidden_watch_before_it_is_cancelled() {
        let mut rights = WatchRights { forbidden: BTreeSet::from([1]), ..Default::default() };
        let progress = |watch_id| HubResponse::Progress { watch_id, revision: 9 };
        let cancelled = HubResponse::Canceled { watch_id: 1, revision: 9 };
        let mut responses = vec![progress(Some(1)), progress(Some(2)), progress(None), cancelled, progress(None)];
        assert_eq!(rights.review(&Auth::default(), &mut responses, |_| unreachable!("there are no events")), 1);
        assert!(matches!(
            responses[..],
            [
                HubResponse::Progress { watch_id: Some(2), .. },
                HubResponse::Canceled { .. },
                HubResponse::Progress { watch_id: None, .. }
            ]
        ));
    }
}
