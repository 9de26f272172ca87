//! Raises the cluster's revision to that of the file, before the keys are written. Otherwise a watch that resumes from a
//! revision of the old cluster would wait in silence for that revision, and miss all changes up to there.
//!
//! Only a write makes a revision. So one key of the file is put again and again, with the value that it has. That works on etcd
//! and with a tenant's permissions, compacts no one's history, and shows a watcher no key or value that the file lacks.

use std::cell::Cell;

use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_proto::etcdserverpb::PutRequest;

use crate::export::Progress;
use crate::live::{Live, Server, kv};
use crate::past::UndeleteError;

/// The most history that a raise may make: about three million revisions of a small key.
const RAISE_BYTES_MAX: u64 = 256_000_000;
const PUTS_AT_ONCE: usize = 64;

/// How an import raises the revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Raise {
    /// By how much.
    pub revisions: u64,
    /// The key that is put; `None` if the file has none to write.
    pub key: Option<Bytes>,
    /// What each put takes of a quota.
    pub(crate) put_bytes: u64,
}

impl Raise {
    /// What all puts take of a quota, until the next compaction.
    pub fn bytes(&self) -> u64 {
        self.revisions.saturating_mul(self.put_bytes)
    }

    pub(crate) fn is_possible(&self) -> bool {
        self.key.is_some() && self.bytes() <= RAISE_BYTES_MAX
    }

    /// Puts the key, which must exist, until it has the revision `wanted` or a later one.
    pub(crate) async fn carry_out<S: Server>(
        &self,
        cluster: &Live<S>,
        wanted: i64,
        progress: &dyn Progress,
    ) -> Result<(), UndeleteError> {
        let key = self.key.clone().expect("the caller refuses a raise that is not possible");
        let put = PutRequest { key, ignore_value: true, ignore_lease: true, ..PutRequest::default() };
        // The highest revision that a put has made, and the puts under way.
        let (reached, pending) = (Cell::new(wanted - self.revisions.cast_signed()), Cell::new(0));
        let repeat = async || {
            while reached.get() + pending.get() < wanted {
                pending.update(|count| count + 1);
                let response = cluster.call(async |connection| kv(connection).put(put.clone()).await).await?;
                pending.update(|count| count - 1);
                let revision = response.header.unwrap_or_default().revision.max(reached.get());
                progress.advance(revision.abs_diff(reached.replace(revision)));
            }
            Ok::<_, UndeleteError>(())
        };
        try_join_all((0..PUTS_AT_ONCE).map(|_| Box::pin(repeat()))).await.map(drop)
    }
}
