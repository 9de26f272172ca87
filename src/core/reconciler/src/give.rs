//! Gives this member's state to a peer that repairs its database (`repair`), and its hashes to one that compares (`divergence`).
//!
//! The member verifies all its data, and a majority of the voters must have the same hashes at one index. Voters that know
//! of their own damage have no opinion. If they are too many for such a majority, all other voters must agree.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_member::inner::ask::{self, HashError, HashSource};
use quorate_member::inner::save::{self, SavedSnapshot, SnapshotPiece};
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_runtime::sync::{mpsc, oneshot};
use quorate_runtime::{clock, invariant_in_tests, pin, select, spawn, tunable};
use quorate_store::{ReadError, SnapshotSource, StateHashes, StoreError, View};
use quorate_types::{Error, HumanBytes, MemberId, Revision};

use super::repair::PeerResponse;
use super::trust;
use super::wire::{self, Confirmation, Refusal, RepairRequest, Standing};
use crate::parts::Parts;

/// An empty line at this interval tells the peer that this member still works for it.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);

/// A member is expected to hash at least this fast.
const HASHED_BYTES_PER_SEC: u64 = 10 << 20;

/// Rows are hashed in slices of this size, so that other work on the same worker need not wait for all of them.
const SLICE_BYTES: usize = 4 << 20;

/// How often, and after which pause, a follower is asked again that has not applied the state yet.
const LAGGING_TRIES: u32 = 10;
const LAGGING_PAUSE: Duration = Duration::from_millis(100);

/// The time that a member may need to hash `view`.
pub fn hashing_time(view: &View) -> Duration {
    Duration::from_secs(view.db_size_in_use_bytes() / HASHED_BYTES_PER_SEC)
}

/// Responds to the request in `body`. The work ends when the receiver is dropped.
pub fn handle(parts: &Arc<Parts>, body: Bytes) -> mpsc::Receiver<Bytes> {
    let ((sender, pieces), parts) = (mpsc::channel(1), Arc::clone(parts));
    let request = wire::decode::<RepairRequest>(&body);
    let fetcher = request.as_ref().ok().filter(|request| request.wants_state && request.barrier.is_none());
    let fetcher = fetcher.map(|request| MemberId(request.id));
    let request = match request {
        // Hashes are as open as those of etcd's `/members/hashkv`.
        Ok(RepairRequest { barrier: Some(_), is_routine: true, .. }) => request,
        _ => trust::check(&parts, request.as_ref().ok().and_then(|request| request.proof)).and(request),
    };
    let barrier = request.as_ref().ok().and_then(|request| Some(parts.core.barriers.expect(request.barrier?)));
    parts.core.rt.clone().spawn(Box::pin(async move {
        let preparing = async {
            let prepared = async { prepare(&parts, request?, barrier).await }.await;
            if let Some(id) = fetcher {
                let refused = prepared.as_ref().err().map(|refusal| ("Failed", refusal));
                parts.core.config.audit_outcome(&parts.core.rt, "PeerRepair", format_args!("ID:{id}"), refused);
            }
            prepared
        };
        send(&parts, Box::pin(preparing), &sender).await;
    }));
    pieces
}

type Prepared = Result<(Confirmation, Option<SavedSnapshot>), Refusal>;
type Barrier = oneshot::Receiver<Arc<View>>;

async fn send(parts: &Parts, preparing: impl Future<Output = Prepared>, sender: &mpsc::Sender<Bytes>) -> Option<()> {
    pin!(preparing);
    let prepared = loop {
        select! {
            biased;
            prepared = &mut preparing => break prepared,
            () = parts.core.rt.sleep(SIGN_OF_LIFE) => sender.send(Bytes::from_static(b"\n")).await.ok()?,
        }
    };
    let line = wire::encode(&prepared.as_ref().map(|(confirmation, _)| confirmation));
    sender.send([&line[..], b"\n"].concat().into()).await.ok()?;
    let mut snapshot = prepared.ok()?.1?;
    while let Some(piece) = snapshot.next().await {
        let (SnapshotPiece::Data(bytes) | SnapshotPiece::Digest(bytes)) = piece.ok()?;
        sender.send(bytes).await.ok()?;
    }
    Some(())
}

async fn prepare(parts: &Parts, request: RepairRequest, barrier: Option<Barrier>) -> Prepared {
    let core = &parts.core;
    if request.cluster != core.cluster_id.0 {
        return Err(Refusal::NotHere("it belongs to another cluster".to_owned()));
    }
    if core.stopping.damage().is_some() {
        return Err(Refusal::NotNow("it is damaged itself".to_owned()));
    }
    if let Some(barrier) = barrier {
        let own = hashes(parts, &view_at(parts, barrier).await?, request).await?;
        core.barriers.was_compared.fetch_or(request.is_routine, Ordering::Relaxed);
        return Ok((own, None));
    }
    let find_caller = || core.reader.view().members().iter().find(|member| member.id.0 == request.id).cloned();
    if find_caller().is_none() {
        parts.linearizer.linearize().await.map_err(Refusal::no_majority)?;
    }
    let caller = find_caller().ok_or(Refusal::Removed)?;
    if request.wants_state {
        let is_it = |standing: &Standing| *standing == Standing::Repairing { id: request.id };
        wire::call_back(&core.rt, &caller.peer_urls, core.config.peer_dial_timeout(), is_it).await?;
    }
    let (view, mut confirmation) = agreed_state(parts, request).await?;
    invariant_in_tests!(
        confirmation.revision == view.revision().0,
        "the state that is given is the one that was confirmed"
    );
    trust::check(parts, request.proof)?;
    confirmation.lineage = core.lineage.lock().up_to(view.applied().0.0).encode();
    if !request.wants_state {
        return Ok((confirmation, None));
    }
    let export = SnapshotSource::export_packed;
    let saved = save::save_with(&core.rt, view, export, &core.metrics.database, &core.stopping).await;
    let saved = saved.map_err(|error| unreadable(parts, error))?;
    core.metrics.healing.count("state_given");
    tracing::info!(to = %caller.id, size = %HumanBytes(saved.len_bytes), "giving this member's state to a peer for its repair");
    Ok((Confirmation { len_bytes: saved.len_bytes, ..confirmation }, Some(saved)))
}

fn unreadable(parts: &Parts, error: ReadError) -> Refusal {
    if let ReadError::Damaged(damage) = &error {
        parts.core.stopping.note_damage(damage);
    }
    Refusal::NotNow(error.to_string())
}

async fn view_at(parts: &Parts, barrier: Barrier) -> Result<Arc<View>, Refusal> {
    let view = clock::timeout(&*parts.core.rt, parts.core.config.request_timeout(), barrier).await;
    view.ok().and_then(Result::ok).ok_or_else(|| Refusal::no_majority(Error::Timeout))
}

/// Reads and verifies all data of `view`.
async fn hashes(parts: &Parts, view: &Arc<View>, request: RepairRequest) -> Result<Confirmation, Refusal> {
    let (rt, worker, mut hasher) = (&parts.core.rt, &*parts.hasher.worker, view.row_hasher());
    let (failed, gone) = (|error: StoreError| unreadable(parts, error.into()), |_| Refusal::from(Error::Stopped));
    let hash = loop {
        let began_at = rt.mono_now();
        let slice = spawn::run_on(worker, move || hasher.step(SLICE_BYTES).map(|hash| (hash, hasher)));
        match slice.await.map_err(gone)?.map_err(failed)? {
            (Some(hash), _) => break hash,
            (None, unfinished) => hasher = unfinished,
        }
        if request.is_routine {
            // Half of the disk's time stays free. A longer pause would keep the view's pages from being used again.
            rt.sleep(rt.mono_now() - began_at).await;
        }
    };
    let (revision, compact_revision, view) = (view.revision().0, view.compact_revision().0, Arc::clone(view));
    let hash_of_rest = spawn::run_on(worker, move || view.hash_beside_kv()).await.map_err(gone)?.map_err(failed)?;
    Ok(Confirmation { revision, compact_revision, hash, hash_of_rest, lineage: String::new(), len_bytes: 0 })
}

/// The hashes in a confirmation.
pub(super) fn hashes_in(of: &Confirmation) -> StateHashes {
    StateHashes { keys: (of.revision, of.compact_revision, of.hash), rest: Some(of.hash_of_rest) }
}

/// This member's state at a barrier, and the responses of the peers that expect it. An etcd's is [`Refusal::NotHere`].
type AtBarrier<'a> = (Arc<View>, Confirmation, Vec<Result<PeerResponse<'a>, Refusal>>);

/// Has `peers` and this member hash their states at one index.
pub(super) async fn pass_barrier<'a>(
    parts: &'a Parts,
    request: RepairRequest,
    peers: &[HashSource],
) -> Result<AtBarrier<'a>, Refusal> {
    let (core, number) = (&parts.core, parts.core.rt.random_u64() | 1);
    let (barrier, question) = (core.barriers.expect(number), RepairRequest { barrier: Some(number), ..request });
    let begin = async |peer: &HashSource| {
        let mut response = Err(Refusal::NotNow("it has no peer URL".to_owned()));
        for url in &peer.urls {
            let proof = trust::proof_of_running(parts, url).filter(|_| !request.is_routine);
            let asking = PeerResponse::begin(&core.rt, &core.config, url, RepairRequest { proof, ..question });
            // The others wait for the barrier for one request timeout.
            let asked = clock::timeout(&*core.rt, core.config.request_timeout() / 2, asking).await;
            response = asked.unwrap_or_else(|clock::Elapsed| Err(Error::Timeout.into()));
            if matches!(response, Ok(_) | Err(Refusal::NotHere(_))) {
                break;
            }
        }
        response
    };
    let responses = join_all(peers.iter().map(begin)).await;
    propose_barrier(parts, number).await.map_err(Refusal::no_majority)?;
    let view = view_at(parts, barrier).await?;
    let own = hashes(parts, &view, request).await?;
    Ok((view, own, responses))
}

/// Puts the barrier `number` into the log.
pub(super) async fn propose_barrier(parts: &Parts, number: u64) -> Result<(), Error> {
    parts.proposer.propose_alarm(AlarmAction::Get, AlarmType::None, MemberId(number)).await
}

/// The other voters that are not known to be damaged, and how many of them must agree.
async fn witnesses(parts: &Parts, request: RepairRequest) -> Result<(Vec<HashSource>, usize), Refusal> {
    let core = &parts.core;
    let mut voters = Vec::from_iter(core.reader.view().members().iter().filter(|member| !member.is_learner).cloned());
    let needed = voters.len() / 2 + 1 - voters.iter().filter(|voter| voter.id == core.own).count();
    voters.retain(|voter| voter.id != core.own && voter.id.0 != request.id);
    if voters.len() < needed {
        return Err(Refusal::Never("the other voters are too few for a majority".to_owned()));
    }
    let ask = |url| wire::standing(&core.rt, url, core.config.election_timeout());
    let mut asking = Vec::new();
    for voter in &voters {
        asking.push(join_all(voter.peer_urls.iter().map(String::as_str).map(ask)));
    }
    let (mut witnesses, mut is_first) = (Vec::new(), true);
    for (voter, responses) in voters.iter().zip(join_all(asking).await) {
        let witness = |urls| HashSource { id: voter.id, urls };
        match voter.peer_urls.iter().zip(responses).find_map(|(url, response)| Some((url, response.ok()?))) {
            Some((_, Standing::Repairing { id })) if id == voter.id.0 => is_first = false,
            Some((_, Standing::Running(its))) if its.is_damaged && its.id == voter.id.0 => {
                is_first &= its.leaves_after(request.id, request.is_spent)
            }
            Some((url, _)) => witnesses.push(witness(vec![url.clone()])),
            None => witnesses.push(witness(voter.peer_urls.clone())),
        }
    }
    invariant_in_tests!(
        witnesses.iter().all(|witness| ![core.own.0, request.id].contains(&witness.id.0)),
        "neither the giver nor the taker of a state is its witness"
    );
    // Damaged voters that are needed for the quorum leave one at a time.
    let may_lower = request.is_damaged && (is_first || request.wants_state);
    if witnesses.len() < needed && !may_lower {
        return Err(Refusal::NotNow("another damaged member is repaired first".to_owned()));
    }
    let needed = needed.min(witnesses.len());
    Ok((witnesses, needed))
}

/// A verified state on which enough voters agree.
async fn agreed_state(parts: &Parts, request: RepairRequest) -> Result<(Arc<View>, Confirmation), Refusal> {
    let (witnesses, needed) = witnesses(parts, request).await?;
    if needed == 0 {
        // Any committed state will do, and a quorum may need the repair first.
        let view = parts.core.reader.view();
        return hashes(parts, &view, request).await.map(|own| (view, own));
    }
    let (view, own, responses) = pass_barrier(parts, request, &witnesses).await?;
    let (mut asked, mut agreeing) = (FuturesUnordered::new(), 0);
    for (witness, response) in witnesses.iter().zip(responses) {
        asked.push(Box::pin(async {
            match response {
                Err(Refusal::NotHere(_)) => Some(keys_of_etcd(parts, &view, witness).await? == hashes_in(&own).keys),
                response => Some(hashes_in(&response.ok()?.confirmation().await.ok()?.0) == hashes_in(&own)),
            }
        }));
    }
    while agreeing < needed {
        let too_few = || {
            Refusal::NotNow(format!("only {agreeing} of the {needed} other voters that are needed confirm its state"))
        };
        let agrees = asked.next().await.ok_or_else(too_few)?;
        agreeing += usize::from(agrees == Some(true));
    }
    drop(asked);
    Ok((view, own))
}

/// The [`StateHashes::keys`] that `etcd` has at the revision of `view`. It tells nothing about its other data.
pub(super) async fn keys_of_etcd(parts: &Parts, view: &View, etcd: &HashSource) -> Option<(i64, i64, u32)> {
    let core = &parts.core;
    let (source, limit) = ([etcd.clone()], core.config.request_timeout() + hashing_time(view));
    // For the revision of a compaction a member may serve an older hash from its memory.
    let revision = if view.revision() == view.compact_revision() { Revision(0) } else { view.revision() };
    let asking = async {
        for _ in 0..LAGGING_TRIES {
            match ask::ask_all(&core.rt, core.cluster_id, &source, revision, limit).await.pop()?.response {
                Ok(response) if response.compact_revision >= view.compact_revision().0 => return Some(response),
                Ok(_) | Err(HashError::FutureRevision) => {
                    core.rt.sleep(tunable!("give-lagging-pause", LAGGING_PAUSE, ms = 10..=300)).await
                }
                Err(_) => return None,
            }
        }
        None
    };
    let response = clock::timeout(&*core.rt, 2 * limit, asking).await.ok()??;
    Some((view.revision().0, response.compact_revision, response.hash))
}
