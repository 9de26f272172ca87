//! Finds members whose data differs from the rest. That should never happen; bit rot that no checksum finds, a bug, or
//! changed files could cause it. `start` runs the comparison at the start, and `background` spawns the task for the
//! other comparisons.
//!
//! Members compare hashes over their rows ([`View::hash_kv`](quorate_store::View::hash_kv)). Each member responds for
//! any revision at `/members/hashkv` on its peer port (`ask`). There are three comparisons, as in etcd. All are off by
//! default:
//!
//! - *At the start* ([`initial_check`]): before a member starts again, it asks all others for the hash at its own
//!   revision. If any hash differs from its own, the member refuses to start.
//! - *Periodic* ([`CorruptionMonitor`]): the leader hashes its newest revision, asks all others for the same, waits
//!   until it has applied what was committed meanwhile, and hashes again.
//! - *At compactions* ([`CorruptionMonitor`]): each member keeps the hashes that its compactions have left. The leader
//!   goes through its own hashes, newest first, until it finds a compaction at which all members can be compared.
//!
//! A member that has not reached the revision is compared at its own newest one. etcd leaves such a member out, so it
//! never finds one that lacks writes for good.
//!
//! `judge` decides from the responses which members are wrong. The leader proposes a CORRUPT alarm for them. From then
//! on no member takes writes, until an operator has replaced the wrong member and disarmed the alarm.
//!
//! Source: etcd `server/etcdserver/corrupt.go`.

pub mod ask;
mod judge;

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::etcdserverpb::AlarmType;
use quorate_runtime::{Rt, bug, select, spawn};
use quorate_store::{HashKv, ReadError, StoreReader, View};
use quorate_types::{ClusterId, Error, MemberId, Revision};

use crate::calls::linearizer::Linearizer;
use crate::calls::proposer::Proposer;
use crate::services::maintenance::hasher::Hasher;
use crate::status::PublishedStatus;
use crate::stopping::StopSignal;
use ask::{HashError, HashSource, PeerHash};
use judge::{CompactionVerdict, Finding};

/// Compares this member's rows with all other members', at this member's newest revision. An error means that the rows
/// differ, and that this member must not start.
pub async fn initial_check(
    rt: &Rt,
    (own, cluster): (MemberId, ClusterId),
    view: &Arc<View>,
    hasher: &Hasher,
    own_hash: &HashKv,
    limit: Duration,
) -> Result<(), String> {
    tracing::info!(local_member_id = %own, timeout = ?limit, "starting initial corruption check");
    let peers = ask_at_newest(rt, (own, cluster), (Arc::clone(view), hasher), own_hash, limit).await;
    let mut differ = 0;
    for peer in &peers {
        let told = |what: &'static str| {
            tracing::warn!(
                local_member_id = %own,
                local_member_revision = own_hash.hash_revision.0,
                local_member_compact_revision = own_hash.compact_revision.0,
                local_member_hash = own_hash.hash,
                remote_peer_id = %peer.id,
                remote_peer_endpoints = ?peer.urls,
                remote_peer = ?peer.response,
                "{what}"
            );
        };
        match &peer.response {
            Ok(response) if response.hash == own_hash.hash => {}
            Ok(response) if response.compact_revision == own_hash.compact_revision.0 => {
                told("found different hash values from remote peer");
                differ += 1;
            }
            Ok(_) => told("found different compact revision values from remote peer"),
            Err(HashError::FutureRevision) if differs_earlier(rt, cluster, hasher, peer, limit).await => {
                told("found different hash values from remote peer");
                differ += 1;
            }
            Err(HashError::FutureRevision) => told("cannot fetch hash from slow remote peer"),
            Err(HashError::Compacted) => told("cannot fetch hash from remote peer; local member is behind"),
            Err(HashError::ClusterIdMismatch) => told("cluster ID mismatch"),
            // `ask` has logged this error already.
            Err(HashError::Failed(_)) => {}
        }
    }
    if differ > 0 {
        return Err(format!("{own} found data inconsistency with peers"));
    }
    tracing::info!(local_member_id = %own, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Asks the peers for their hashes at the revision of `view`, whose own hash is `own_hash`.
///
/// A peer that has compacted at this revision responds with the hash of that compaction. As in etcd, that hash counts
/// other rows if the revision has deleted the last key. If it is the right one, it is reported as `own_hash`.
async fn ask_at_newest(
    rt: &Rt,
    (own, cluster): (MemberId, ClusterId),
    (view, hasher): (Arc<View>, &Hasher),
    own_hash: &HashKv,
    limit: Duration,
) -> Vec<PeerHash> {
    let asked = ask::peers_of(&view, own);
    let empty = Some(view).filter(|view| view.key_count() == 0);
    let mut peers = ask::ask_all(rt, cluster, &asked, own_hash.hash_revision, limit).await;
    let differs = |peer: &PeerHash| peer.response.as_ref().is_ok_and(|response| response.hash != own_hash.hash);
    if let Some(view) = empty.filter(|_| peers.iter().any(differs)) {
        let other = spawn::run_on(&*hasher.worker, move || view.hash_if_compacted().ok()).await.ok().flatten();
        if other.is_none() {
            tracing::warn!("cannot read the rows a second time, so peers with another hash are not compared");
            peers.retain(|peer| !differs(peer));
        }
        let responses = peers.iter_mut().filter_map(|peer| peer.response.as_mut().ok());
        responses.filter(|response| Some(response.hash) == other).for_each(|response| response.hash = own_hash.hash);
    }
    peers
}

/// True if `peer` was too far behind to give a hash, and differs from this member at its own newest revision.
async fn differs_earlier(rt: &Rt, cluster: ClusterId, hasher: &Hasher, peer: &PeerHash, limit: Duration) -> bool {
    if peer.response != Err(HashError::FutureRevision) || bug!("member-behind-is-not-compared") {
        return false;
    }
    let source = HashSource { id: peer.id, urls: peer.urls.clone() };
    let asked = ask::ask_all(rt, cluster, &[source], Revision(0), limit).await.pop();
    let Some(Ok(theirs)) = asked.map(|asked| asked.response) else { return false };
    let revision = Revision(theirs.current_revision());
    let own = hasher.hash_kv(revision).await;
    // The hash of a compaction may count other rows: see `ask_at_newest`.
    own.ok().filter(|_| hasher.compact_revision() < revision).is_some_and(|own| {
        (own.hash_revision, own.compact_revision.0) == (revision, theirs.compact_revision) && own.hash != theirs.hash
    })
}

/// The task that compares members while this member leads.
pub struct CorruptionMonitor {
    pub rt: Rt,
    pub own: MemberId,
    pub cluster_id: ClusterId,
    /// Time between comparisons at the newest revision; `None` for never.
    pub check_newest_every: Option<Duration>,
    /// Time between comparisons at compactions; `None` for never.
    pub check_compactions_every: Option<Duration>,
    /// How long another member may take to hash its rows.
    pub request_timeout: Duration,
    pub status: Arc<PublishedStatus>,
    pub reader: StoreReader,
    pub hasher: Hasher,
    pub linearizer: Arc<Linearizer>,
    pub proposer: Arc<Proposer>,
    pub stopping: Arc<StopSignal>,
}

impl CorruptionMonitor {
    /// Runs the comparisons that the settings ask for until the member stops.
    pub async fn run(self) {
        let both = async {
            quorate_runtime::join!(
                async {
                    if let Some(interval) = self.check_newest_every {
                        self.compare_newest(interval).await;
                    }
                },
                async {
                    if let Some(interval) = self.check_compactions_every {
                        self.compare_compactions(interval).await;
                    }
                },
            );
        };
        select! {
            biased;
            () = self.stopping.asked() => {}
            () = both => {}
        }
    }

    async fn compare_newest(&self, interval: Duration) {
        tracing::info!(local_member_id = %self.own, interval = ?interval, "enabled corruption checking");
        loop {
            self.rt.sleep(interval).await;
            if self.status.is_leader()
                && let Err(error) = self.check_newest().await
            {
                tracing::warn!(error = %error, "failed to check hash KV");
            }
        }
    }

    async fn compare_compactions(&self, interval: Duration) {
        tracing::info!(local_member_id = %self.own, interval = ?interval, "enabled compact hash checking");
        self.reader.view().want_compaction_hashes();
        let mut checked = Revision(0);
        loop {
            self.rt.sleep(interval).await;
            if self.status.is_leader() {
                checked = self.check_compactions(checked).await;
            }
        }
    }

    async fn ask_peers(&self, revision: Revision) -> Vec<PeerHash> {
        let asked = ask::peers_of(&self.reader.view(), self.own);
        ask::ask_all(&self.rt, self.cluster_id, &asked, revision, self.request_timeout).await
    }

    /// Compares all members once, at this member's newest revision.
    async fn check_newest(&self) -> Result<(), Error> {
        let view = self.reader.view();
        let first = self.hash(Arc::clone(&view)).await?;
        let peers =
            ask_at_newest(&self.rt, (self.own, self.cluster_id), (view, &self.hasher), &first, self.request_timeout)
                .await;
        self.linearizer.linearize().await?;
        let second = self.hash(self.reader.view()).await?;
        let mut verdict = judge::newest(self.own, &first, &second, &peers);
        for peer in &peers {
            if differs_earlier(&self.rt, self.cluster_id, &self.hasher, peer, self.request_timeout).await {
                verdict.findings.push(Finding { accused: peer.id, what: judge::HASHES_DIFFER });
            }
        }
        for finding in &verdict.findings {
            tracing::warn!(accused = %finding.accused, "{}", finding.what);
        }
        // One alarm is enough: with the first, every member refuses writes.
        if let Some(finding) = verdict.findings.first() {
            self.raise_alarm(finding.accused);
        }
        tracing::info!(number_of_peers_checked = verdict.peers_compared, "finished peer corruption check");
        Ok(())
    }

    /// The hash at the revision of `view`. Stops the member if that finds damage.
    async fn hash(&self, view: Arc<View>) -> Result<HashKv, Error> {
        match self.hasher.hash_view(view, Revision(0)).await {
            Ok(hash) => Ok(hash),
            Err(ReadError::Refused(error)) => Err(error),
            Err(ReadError::Closed(_)) => Err(Error::Stopped),
            Err(ReadError::Damaged(damage)) => {
                self.stopping.read_failed("a hash", &damage);
                Err(Error::Stopped)
            }
        }
    }

    /// Compares at the newest compaction where all members can be compared. All members are known to agree up to
    /// `checked`; returns the revision up to which they are known to agree now.
    async fn check_compactions(&self, checked: Revision) -> Revision {
        let own = self.reader.view().compaction_hashes().to_vec();
        tracing::info!(local_member_id = %self.own, "starting compact hash check");
        let mut looked_at = 0;
        let mut agreed = checked;
        for own in own.iter().rev().take_while(|own| own.hash_revision > checked) {
            looked_at += 1;
            let peers = self.ask_peers(own.hash_revision).await;
            match judge::compaction(self.own, own, &peers) {
                CompactionVerdict::Alone => {}
                CompactionVerdict::Agree => {
                    tracing::info!(
                        number_of_peers_checked = peers.len(),
                        revision = own.hash_revision.0,
                        compact_revision = own.compact_revision.0,
                        "successfully checked hash on whole cluster"
                    );
                    agreed = own.hash_revision;
                    break;
                }
                CompactionVerdict::Incomplete { skipped } => tracing::warn!(
                    number_of_peers_skipped = skipped,
                    number_of_peers = peers.len(),
                    revision = own.hash_revision.0,
                    "skipped revision in compaction hash check; was not able to check all peers"
                ),
                CompactionVerdict::Differ { accused, groups } => {
                    tracing::error!(
                        revision = own.hash_revision.0,
                        compact_revision = own.compact_revision.0,
                        hashes = ?groups,
                        "Detected compaction hash mismatch"
                    );
                    for accused in accused {
                        self.raise_alarm(accused);
                    }
                    break;
                }
            }
        }
        tracing::info!(number_of_hashes_checked = looked_at, "finished compaction hash check");
        agreed
    }

    fn raise_alarm(&self, accused: MemberId) {
        tracing::error!(accused = %accused, "raising a CORRUPT alarm: replace this member, then disarm the alarm");
        self.proposer.raise_alarm(AlarmType::Corrupt, accused);
    }
}
