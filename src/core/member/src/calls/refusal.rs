//! Keeps large requests out of the log while a NOSPACE alarm stands.
//!
//! The store refuses such a request when it applies it. But by then every member has written it to its log, so clients
//! that repeat their puts would fill the rest of a small volume.

use std::sync::Arc;

use quorate_proto::etcdserverpb::InternalRaftRequest;
use quorate_store::StoreReader;

use crate::calls::linearizer::Linearizer;

/// Smaller requests go through the log, as in etcd. For them a look at the alarms would cost a noticeable part of a
/// put.
pub const LARGE_REQUEST_BYTES: usize = 16 << 10;

/// Predicts the store's refusal.
pub struct EarlyRefusal {
    pub reader: StoreReader,
    pub linearizer: Arc<Linearizer>,
}

impl EarlyRefusal {
    /// True if, at some moment during this call, the store would refuse `request` because of a NOSPACE alarm. A
    /// linearizable read confirms the alarm, because this member may not yet have applied the entry that takes it back.
    /// If that read fails, returns false: the request is proposed, and the store decides when it applies the entry.
    pub async fn is_due(&self, request: &InternalRaftRequest) -> bool {
        let is_refused = || self.reader.view().refuses_for_space(request);
        is_refused() && self.linearizer.linearize().await.is_ok() && is_refused()
    }
}
