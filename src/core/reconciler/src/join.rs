//! Asks a cluster for a new ID (`accept`), and makes room for the member that has it.

use std::io;
use std::time::Duration;

use quorate_member::MemberConfig;
use quorate_member::inner::{Finding, JoinPlan, is_compatible};
use quorate_runtime::{Rt, invariant_in_tests, witness};
use quorate_types::lineage::Lineage;
use quorate_types::{ClusterId, MemberId};

use crate::decide::{self, Declined, Offer, Successor};
use crate::look::{Own, overlap};
use crate::waiting::Starter;
use crate::wire::{self, JoinGrant, JoinRequest, Refusal};
use crate::{aside, holdings, trust};

/// Asks the member at `url` for an ID. `None` if this member stays removed; see [`Offer::is_unwanted`].
pub async fn ask(
    starter: &Starter<'_>,
    own: Own<'_>,
    url: &str,
    has_files: bool,
    is_unwanted: bool,
) -> Result<Option<(JoinGrant, Successor)>, Refusal> {
    let (rt, config, volume) = (starter.rt, own.config, own.record.volume.expect("it was drawn"));
    let (name, peer_urls) = (config.name.clone(), config.advertise_peer_urls.clone());
    let cluster_token = config.initial_cluster_token.clone();
    let (wants_vote, proof) = (config.auto_promote, trust::proof_of_starting(config, own.desired, url));
    let trial = JoinRequest { name, peer_urls, cluster_token, volume, is_trial: true, wants_vote, proof };
    let limit: Duration = 2 * config.request_timeout();
    let lineage = |response: &JoinGrant| Lineage::decode(&response.lineage).unwrap_or_default();
    let unproven = |response: &JoinGrant| holdings::unproven(own.lineage, &lineage(response));
    let facts = |response: &JoinGrant| {
        let lists = |urls: &[String]| response.members.iter().any(|member| overlap(&member.peer_urls, urls));
        Offer {
            has_files,
            is_unwanted,
            lists_address: lists(&config.advertise_peer_urls),
            lists_flags: config.initial_cluster.iter().any(|(_, urls)| lists(urls)),
            contains: holdings::prove(own.lineage, &lineage(response)).is_ok(),
            is_related: !lineage(response).is_unrelated_to(own.lineage),
            supersedes: response.continued.supersedes(&own.record.continued, own.desired),
        }
    };
    let offer = wire::join(rt, url, &trial, limit).await?;
    match decide::on_offer(facts(&offer)) {
        Ok(_) => {}
        Err(Declined::Removed) => return Ok(None),
        Err(Declined::Stranger) => {
            return Err(Refusal::NotHere("its cluster is not the one in --initial-cluster".to_owned()));
        }
        Err(Declined::NotContained) => return Err(unproven(&offer)),
    }
    if is_unwanted {
        // The successor that shows it is about to be removed.
        let found =
            Some((Finding::LostLog, "its volume has gone back to the files of a member that was replaced".to_owned()));
        starter.change(|record| record.finding = found).await.map_err(Refusal::Never)?;
    }
    let asked: Vec<_> =
        offer.members.into_iter().filter(|member| member.peer_urls.iter().any(|of| of == url)).collect();
    if !asked.is_empty() && !is_compatible(rt, config, &asked, None).await {
        return Err(Refusal::NotNow("the cluster has no version yet, or one that this program does not speak".into()));
    }
    let grant = wire::join(rt, url, &JoinRequest { is_trial: false, ..trial }, limit).await?;
    let successor = decide::on_grant(facts(&grant)).ok_or_else(|| unproven(&grant))?;
    Ok(Some((grant, successor)))
}

/// Makes the directory empty for the new member. `successor` is `None` if it has no files.
pub async fn enter(starter: &Starter<'_>, grant: JoinGrant, successor: Option<Successor>) -> Result<JoinPlan, Refusal> {
    let JoinGrant { cluster, id, mut members, lineage, continued } = grant;
    invariant_in_tests!(
        members.iter().any(|member| member.id.0 == id),
        "files are given up only for a seat in the cluster"
    );
    if let Some(successor) = successor {
        let cleared = starter.on_disk(move |rt, config| clear(rt, config, successor)).await;
        cleared.map_err(|error| Refusal::Never(format!("the old files cannot be moved aside: {error}")))?;
        let now_secs = starter.rt.wall_now().unix_secs();
        starter.change(move |record| record.finish(now_secs)).await.map_err(Refusal::Never)?;
    }
    starter.change(|record| record.continued = continued).await.map_err(Refusal::Never)?;
    witness::recovers(id, 0, 0, 0);
    tracing::info!(local_member_id = %MemberId(id), "joining the cluster as a learner with a new id");
    members.retain(|member| member.id.0 != id);
    let lineage = Lineage::decode(&lineage).filter(|lineage| lineage.id() != 0).unwrap_or_default().up_to(0);
    Ok(JoinPlan { own: MemberId(id), cluster_id: ClusterId(cluster), others: members, lineage })
}

fn clear(rt: &Rt, config: &MemberConfig, successor: Successor) -> io::Result<()> {
    // A snapshot and the new database will be about this large, if the values are not compressed.
    let old_bytes = rt.metadata(&config.database_path()).map_or(0, |file| file.len_bytes);
    aside::move_member(rt, config)?;
    if successor == Successor::Proven { aside::make_room(rt, config, 2 * old_bytes) } else { Ok(()) }
}
