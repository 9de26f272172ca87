//! The state that is checked before each request of the v2 API is served: whether clients must log in, and which
//! members can read v2 entries. [`StoreReader`](crate::StoreReader) responds from it.
//!
//! The store publishes this state separately from views, and only when it changes. So a request neither waits for the
//! writer's lock nor makes a view.

use std::sync::Arc;

use quorate_types::MemberId;

use super::state::V2State;
use super::statistics::{Counters, count};
use crate::state::membership::{Member, Membership};

/// Whether clients have to log in, and which members can read entries about v2 keys.
pub(crate) struct V2Admission {
    needs_login: Option<bool>,
    membership: Arc<Membership>,
    readers: Arc<[MemberId]>,
    counters: Arc<Counters>,
}

impl V2Admission {
    /// Extracts the admission state from the writer's state.
    pub(crate) fn of(state: &V2State, membership: &Arc<Membership>) -> Self {
        Self {
            needs_login: state.needs_login,
            membership: Arc::clone(membership),
            readers: Arc::clone(&state.readers),
            counters: Arc::clone(&state.counters),
        }
    }

    /// True if [`V2Admission::of`] would return an equal value for this state.
    pub(crate) fn is_current(&self, state: &V2State, membership: &Arc<Membership>) -> bool {
        self.needs_login == state.needs_login
            && Arc::ptr_eq(&self.membership, membership)
            && self.readers == state.readers
    }

    /// True if clients have to log in. Counts as a read, as in etcd.
    pub(crate) fn needs_login(&self) -> bool {
        count(if self.needs_login.is_some() { &self.counters.gets_success } else { &self.counters.gets_fail });
        self.has_logins()
    }

    /// True if clients have to log in. Does not count as a read.
    pub(crate) fn has_logins(&self) -> bool {
        self.needs_login == Some(true)
    }

    /// The members, other than `own`, that are not yet recorded as able to read entries about v2 keys.
    pub(crate) fn unproven(&self, own: MemberId) -> Vec<Member> {
        let members = self.membership.members().iter();
        members.filter(|member| member.id != own && !self.readers.contains(&member.id)).cloned().collect()
    }
}
