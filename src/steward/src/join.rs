//! Asks a cluster for a new ID (`admit`), and makes room for the member that has it.

use std::io;
use std::time::Duration;

use quorate_member::MemberConfig;
use quorate_member::inner::{Finding, JoinPlan, is_compatible};
use quorate_runtime::{Rt, witness};
use quorate_types::history::History;
use quorate_types::{ClusterId, MemberId};

use crate::look::{Own, overlap};
use crate::waiting::Mender;
use crate::wire::{self, Admission, JoinRequest, Refusal};
use crate::{aside, holdings, trust};

/// Asks the member at `url` for admission. A member that `is_unwanted` was removed. It returns only if the cluster has a
/// successor at its URLs, which shows that its volume has gone back; otherwise the result is `None`.
pub async fn ask(
    mender: &Mender<'_>,
    own: Own<'_>,
    url: &str,
    has_files: bool,
    is_unwanted: bool,
) -> Result<Option<Admission>, Refusal> {
    let (rt, config, volume) = (mender.rt, own.config, own.record.volume.expect("it was drawn"));
    let (name, peer_urls) = (config.name.clone(), config.advertise_peer_urls.clone());
    let cluster_token = config.initial_cluster_token.clone();
    let (wants_vote, proof) = (config.auto_promote, trust::proof_of_starting(config, own.desired, url));
    let trial = JoinRequest { name, peer_urls, cluster_token, volume, is_trial: true, wants_vote, proof };
    let limit: Duration = 2 * config.request_timeout();
    // Another process may answer now than the one that `decide` has seen.
    let prove = |admission: &Admission| {
        let theirs = History::decode(&admission.history).unwrap_or_default();
        let is_given_up = admission.continued.supersedes(&own.record.continued, own.desired);
        if is_given_up && !theirs.is_unrelated_to(own.history) { Ok(()) } else { holdings::prove(own.history, &theirs) }
    };
    let offer = wire::join(rt, url, &trial, limit).await?;
    let lists = |urls: &[String]| offer.members.iter().any(|member| overlap(&member.peer_urls, urls));
    if is_unwanted && !lists(&trial.peer_urls) {
        return Ok(None);
    }
    // Files that do not open may be those of a clone, which name the peers of their original.
    if has_files && !lists(&trial.peer_urls) && !config.initial_cluster.iter().any(|(_, urls)| lists(urls)) {
        return Err(Refusal::NotHere("its cluster is not the one in --initial-cluster".to_owned()));
    }
    prove(&offer)?;
    if is_unwanted {
        // The successor that shows it is about to be removed.
        let found =
            Some((Finding::LostLog, "its volume has gone back to the files of a member that was replaced".to_owned()));
        mender.change(|record| record.finding = found).await.map_err(Refusal::Never)?;
    }
    let asked: Vec<_> =
        offer.members.into_iter().filter(|member| member.peer_urls.iter().any(|of| of == url)).collect();
    if !asked.is_empty() && !is_compatible(rt, config, &asked, None).await {
        return Err(Refusal::NotNow("the cluster has no version yet, or one that this program does not speak".into()));
    }
    let admission = wire::join(rt, url, &JoinRequest { is_trial: false, ..trial }, limit).await?;
    prove(&admission).map(|()| Some(admission))
}

/// Makes the directory empty for the new member.
pub async fn enter(mender: &Mender<'_>, admission: Admission, held: Option<&History>) -> Result<JoinPlan, Refusal> {
    let Admission { cluster, id, mut members, history, continued } = admission;
    if let Some(held) = held {
        let is_proven = History::decode(&history).unwrap_or_default().contains(held);
        let cleared = mender.on_disk(move |rt, config| clear(rt, config, is_proven)).await;
        cleared.map_err(|error| Refusal::Never(format!("the old files cannot be moved aside: {error}")))?;
        let now_secs = mender.rt.wall_now().unix_secs();
        mender.change(move |record| record.finish(now_secs)).await.map_err(Refusal::Never)?;
    }
    mender.change(|record| record.continued = continued).await.map_err(Refusal::Never)?;
    witness::recovers(id, 0, 0, 0);
    tracing::info!(local_member_id = %MemberId(id), "joining the cluster as a learner with a new id");
    members.retain(|member| member.id.0 != id);
    let history = History::decode(&history).filter(|history| history.id() != 0).unwrap_or_default().up_to(0);
    Ok(JoinPlan { own: MemberId(id), cluster_id: ClusterId(cluster), others: members, history })
}

fn clear(rt: &Rt, config: &MemberConfig, is_proven: bool) -> io::Result<()> {
    // A snapshot and the new database will be about this large, if the values are not compressed.
    let old_bytes = rt.metadata(&config.database_path()).map_or(0, |file| file.len_bytes);
    aside::move_member(rt, config)?;
    if is_proven { aside::make_room(rt, config, 2 * old_bytes) } else { Ok(()) }
}
