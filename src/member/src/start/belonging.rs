//! Checks that a data directory belongs at this place, before its member talks to peers. A clone has the id and the history
//! of its original, so only the peer URLs tell the two apart.

use futures_util::future::join_all;
use quorate_runtime::bug;
use quorate_store::Member as StoredMember;

use super::start_error::StartError;
use crate::bootstrap::others;
use crate::history::monitor::rival;
use crate::mending::record::Record;
use crate::mending::wire;
use crate::parts::Core;

/// Fails if the files are those of a member elsewhere, or if the cluster to which this member has yielded still serves.
pub async fn check(core: &Core, record: &Record, members: &[StoredMember]) -> Result<(), StartError> {
    if core.config.force_new_cluster {
        return Ok(());
    }
    let what = match rival(core, &record.rivals).await {
        Some((_, reason)) => Some(reason),
        None => elsewhere(core, members).await.filter(|_| !bug!("clone-taken-for-its-original")),
    };
    what.map_or(Ok(()), |what| Err(StartError::Mismatch { path: core.config.data_dir.clone(), what }))
}

async fn elsewhere(core: &Core, members: &[StoredMember]) -> Option<String> {
    let (config, limit) = (&core.config, core.config.election_timeout() / 2);
    let listed = config.initial_cluster.iter().filter(|(name, _)| *name == config.name).flat_map(|(_, urls)| urls);
    let own_urls = Vec::from_iter(listed.chain(&config.advertise_peer_urls));
    let is_here = |member: &StoredMember| member.peer_urls.iter().any(|url| own_urls.contains(&url));
    let own = members.iter().find(|member| member.id == core.own).filter(|own| !is_here(own) && members.len() > 1)?;
    // `member update` may have moved it while it was stopped.
    let peers = members.iter().filter(|member| member.id != core.own).flat_map(|peer| &peer.peer_urls);
    let listings = join_all(peers.map(|url| others::members(&core.rt, url, limit))).await;
    if listings.iter().flatten().any(|listing| listing.get(core.own).is_some_and(is_here)) {
        return None;
    }
    // Release 0.3.0 does not tell its id.
    let is_original = |(_, running): &(_, wire::Running)| [0, core.own.0].contains(&running.id);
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
