//! Checks that a data directory belongs at this place, before its member talks to peers. A clone has the id and the history
//! of its original, so only the peer URLs tell the two apart.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_runtime::bug;
use quorate_store::Member as StoredMember;
use quorate_types::Revision;
use quorate_types::history::History;

use super::start_error::StartError;
use crate::bootstrap::{others, peer_urls};
use crate::history::CHOOSE;
use crate::history::monitor::rival;
use crate::maintenance::corruption::{ask, initial_check};
use crate::maintenance::hasher::Hasher;
use crate::mending::record::Record;
use crate::mending::wire;
use crate::parts::Core;

/// Fails if the files are those of a member elsewhere, or if the cluster to which this member has yielded still serves.
pub async fn check(core: &Core, record: &Record, members: &[StoredMember], hasher: &Hasher) -> Result<(), StartError> {
    if core.config.force_new_cluster {
        return Ok(());
    }
    let what = match rival(core, &record.rivals).await {
        Some((_, reason)) => Some(reason),
        None => elsewhere(core, members).await.filter(|_| !bug!("clone-taken-for-its-original")),
    };
    let what = if what.is_none() { beside_a_later_bootstrap(core, hasher).await } else { what };
    what.map_or(Ok(()), |what| Err(StartError::Mismatch { path: core.config.data_dir.clone(), what }))
}

/// Fails if serving peers of this member's history have other data. It is for a database that names no request, such as
/// that of a conversion, because the WAL cannot vouch for it.
pub async fn compare_database(core: &Core, hasher: &Hasher) -> Result<(), StartError> {
    let (own, view, limit) = (core.history.get(), core.reader.view(), core.config.election_timeout() / 2);
    if own.id() == 0 || view.revision() <= Revision(1) || core.config.force_new_cluster {
        return Ok(());
    }
    let urls = Vec::from_iter(ask::peers_of(&view, core.own).into_iter().flat_map(|peer| peer.urls));
    let running = wire::running(&core.rt, &urls, limit).await;
    let are_all_related =
        running.iter().filter_map(|(_, its)| its.history()).all(|theirs| own.conflict(&theirs).is_none());
    if !are_all_related || running.iter().all(|(_, its)| its.serves_with.is_empty()) {
        return Ok(());
    }
    // Damage is left to the repair.
    let Ok(hash) = hasher.hash_kv(Revision(0)).await else { return Ok(()) };
    let compared =
        initial_check(&core.rt, (core.own, core.cluster_id), &view, hasher, &hash, core.config.request_timeout()).await;
    compared.map_err(|_| StartError::other_database(&core.config, "the peers have other data at its revision"))
}

/// A directory of release 0.3.0 may have lost the start of its WAL, and with it all that tells it from a later bootstrap. So its
/// data are compared with peers that have an id and no request in common with it.
async fn beside_a_later_bootstrap(core: &Core, hasher: &Hasher) -> Option<String> {
    let (own, view) = (core.history.get(), core.reader.view());
    if own.id() != 0 || view.revision() <= Revision(1) {
        return None;
    }
    // No bootstrap has learners, and one stays behind for as long as its only voter waits here.
    let votes = |peer: &ask::HashSource| {
        view.members().iter().any(|member| member.id == peer.id && !member.is_learner)
            || bug!("learner-taken-for-a-later-bootstrap")
    };
    let urls = Vec::from_iter(ask::peers_of(&view, core.own).into_iter().filter(votes).flat_map(|peer| peer.urls));
    let running = wire::running(&core.rt, &urls, core.config.election_timeout() / 2).await;
    let serving = running.iter().filter(|(_, its)| !its.serves_with.is_empty()).filter_map(|(_, its)| its.history());
    let is_in_doubt =
        |theirs: &History| theirs.id() != 0 && own.common_end(theirs).is_none() && own.conflict(theirs).is_none();
    let doubted = Vec::from_iter(serving.filter(is_in_doubt));
    let theirs = doubted.first()?;
    let are_all_behind = doubted.len() == urls.len()
        && doubted.iter().all(|theirs| theirs.end() < own.end())
        && stay_behind(core, &urls, &own).await;
    let (hash, limit) = (hasher.hash_kv(Revision(0)).await.ok()?, core.config.request_timeout());
    let differs = are_all_behind
        || initial_check(&core.rt, (core.own, core.cluster_id), &view, hasher, &hash, limit).await.is_err();
    differs
        .then(|| format!("the peers serve another history: they have {theirs}, and lack this member's data. {CHOOSE}"))
}

/// False if a peer reaches the end of `own` soon. After the loss of a leader, one member may know of a commit before all others.
/// Also false if no peer has a leader in the end: the second of two voters cannot learn of a commit without the first.
async fn stay_behind(core: &Core, urls: &[String], own: &History) -> bool {
    let (pause, until) = (core.config.election_timeout() / 2, core.rt.mono_now() + core.config.request_timeout());
    let mut lack_a_leader = false;
    while core.rt.mono_now() < until && !bug!("late-peers-taken-for-another-history") {
        core.rt.sleep(pause).await;
        let running = wire::running(&core.rt, urls, pause).await;
        let has_caught_up = |theirs: History| theirs.end() >= own.end() && own.conflict(&theirs).is_none();
        if running.iter().filter_map(|(_, its)| its.history()).any(has_caught_up) {
            return false;
        }
        lack_a_leader = running.len() == urls.len() && running.iter().all(|(_, its)| its.serves_with.is_empty());
    }
    !lack_a_leader || bug!("leaderless-peer-taken-for-another-history")
}

async fn elsewhere(core: &Core, members: &[StoredMember]) -> Option<String> {
    let (config, limit) = (&core.config, core.config.election_timeout() / 2);
    // `--initial-cluster` alone proves nothing: a restart ignores it, so a clone often keeps that of its original.
    let is_here = |member: &StoredMember| member.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url));
    let own = members.iter().find(|member| member.id == core.own).filter(|own| !is_here(own) && members.len() > 1)?;
    // `member update` may have moved it while it was stopped.
    let peers = members.iter().filter(|member| member.id != core.own).flat_map(|peer| &peer.peer_urls);
    let listings = join_all(peers.map(|url| others::members(&core.rt, url, limit))).await;
    if listings.iter().flatten().any(|listing| listing.get(core.own).is_some_and(is_here)) {
        return None;
    }
    // A founder may be listed by its host's name and advertise its address. Only `--auto-join` waits for DNS to tell.
    let is_listed = config
        .initial_cluster
        .iter()
        .any(|(name, urls)| *name == config.name && urls.iter().any(|url| own.peer_urls.contains(url)));
    let deadline = core.rt.mono_now() + if config.auto_join { config.request_timeout() } else { Duration::ZERO };
    if is_listed && peer_urls::compare(&core.rt, &own.peer_urls, &config.advertise_peer_urls, deadline).await.is_ok() {
        return None;
    }
    let is_original = |(_, running): &(_, wire::Running)| running.id == core.own.0;
    // As in etcd, a member without `--auto-join` may run with outdated flags.
    (config.auto_join || wire::running(&core.rt, &own.peer_urls, limit).await.iter().any(is_original)).then(|| {
        format!(
            "these files belong to the member at {}, and this process advertises {}. Attach the right volume. To make a \
             separate cluster from a clone, start it once with --force-new-cluster, and run `quoratectl member update` \
             against it. If the member {} has really moved, update its peer URLs in its cluster",
            own.peer_urls.join(","),
            config.advertise_peer_urls.join(","),
            core.own
        )
    })
}
