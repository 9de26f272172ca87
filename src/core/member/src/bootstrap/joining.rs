//! Plans how a member joins a running cluster (`--initial-cluster-state existing`).
//!
//! 1. An operator has added this member to the cluster by its peer URLs. The cluster has made an id for it, which this
//!    member does not know.
//! 2. This member asks the others, one after the other, for the list of members. It matches that list against
//!    `--initial-cluster` by the peer URLs, and so finds its own id.
//! 3. It checks that it speaks the cluster's version.
//! 4. It starts with an empty log, an empty configuration and the cluster's id. Everything else comes from the leader.
//!    Until the log arrives, the list says where the other members are.
//!
//! If the cluster knows this member's name, the member has been running before. With an empty directory it would be a
//! voter that has forgotten its votes and the entries that it acknowledged. So the start is refused, unless another
//! member's list shows that the member with these URLs was removed, and a new one added.
//!
//! Differences from etcd: if one member's list does not match, the others are asked as well, because a follower that
//! lags behind may have an old list. And the oldest cluster that can be joined has version 3.5, not 3.0. Members of
//! older versions stop when they read this member's entries.
//!
//! Source: etcd `server/etcdserver/bootstrap.go` (`bootstrapExistingClusterNoWAL`), `cluster_util.go`,
//! `api/membership/cluster.go` (`ValidateClusterAndAssignIDs`).

use std::time::Duration;

use futures_util::future::join_all;
use quorate_raft::transport::{EtcdVersion, OLDEST_PEER};
use quorate_runtime::{Rt, bug};
use quorate_store::Member as StoredMember;
use quorate_types::lineage::Lineage;
use quorate_types::{ClusterId, MemberId};

use super::initial_cluster;
use super::others::{self, ClusterListing};
use super::peer_urls::{self, RESOLVE_LIMIT};
use crate::config::MemberConfig;
use crate::config::version::Version;
use crate::data::files::start_error::StartError;
use crate::ids;
use crate::services::membership::standbys;
use crate::services::versions::cluster_version::OLDEST;

/// The time that each other member has to list the members.
const ASK_LIMIT: Duration = Duration::from_secs(10);

/// The time for the question about a downgrade, if the others have no quorum without this member. etcd responds to it
/// only with a quorum.
const ASK_WITHOUT_QUORUM_LIMIT: Duration = Duration::from_millis(300);

/// The ids and the other members of the cluster that this member joins.
pub struct JoinPlan {
    /// This member's id.
    pub own: MemberId,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The other members, as the list had them.
    pub others: Vec<StoredMember>,
    /// The ids of the cluster's lineage, if they are known.
    pub lineage: Lineage,
}

/// Checks the flags, asks the other members, and finds this member's id.
pub async fn plan(rt: &Rt, config: &MemberConfig) -> Result<JoinPlan, StartError> {
    initial_cluster::own_urls(config)?;
    initial_cluster::check_no_duplicates(config)?;
    let (cluster, own) = find_cluster(rt, config).await?;
    let others: Vec<StoredMember> = cluster.members.iter().filter(|member| member.id != own).cloned().collect();
    if !is_compatible(rt, config, &others, cluster.get(own)).await {
        return Err(StartError::Incompatible);
    }
    let learners = cluster.members.iter().filter(|member| member.is_learner).count();
    if learners > config.max_learners && learners - standbys::among(rt, config, &others).await > config.max_learners {
        return Err(StartError::TooManyLearners);
    }
    Ok(JoinPlan { own, cluster_id: cluster.id, others, lineage: Lineage::default() })
}

/// Finds the first list of members that matches the flags, and this member's id in it.
async fn find_cluster(rt: &Rt, config: &MemberConfig) -> Result<(ClusterListing, MemberId), StartError> {
    let deadline = rt.mono_now() + RESOLVE_LIMIT;
    let mut mismatch = None;
    for url in initial_cluster::urls_of_others(config) {
        match others::members(rt, url, ASK_LIMIT).await {
            Ok(cluster) => match find_own(rt, config, &cluster, deadline).await {
                Ok(own) if has_been_running(&cluster, own) => {
                    tracing::warn!(address = url, cluster = %cluster, %own, "the cluster's member with this member's URLs has been running before");
                    mismatch.get_or_insert(StartError::AlreadyBootstrapped { id: own });
                }
                Ok(own) => return Ok((cluster, own)),
                Err(why) => {
                    tracing::warn!(address = url, cluster = %cluster, reason = why, "the members do not match --initial-cluster");
                    mismatch.get_or_insert(StartError::MembersDiffer { cluster: cluster.to_string(), why });
                }
            },
            Err(error) => tracing::warn!(address = format!("{url}/members"), error, "failed to get cluster response"),
        }
    }
    let nobody = "could not retrieve cluster information from the given URLs";
    Err(mismatch.unwrap_or_else(|| StartError::NoClusterInfo(nobody.to_owned())))
}

fn has_been_running(cluster: &ClusterListing, own: MemberId) -> bool {
    let ran = cluster.get(own).is_some_and(|member| !member.name.is_empty() || !member.client_urls.is_empty());
    ran && !bug!("empty-directory-taken-back")
}

/// Matches every member of the cluster with a member in `--initial-cluster`. Returns this member's id. The error is
/// etcd's reason.
async fn find_own(
    rt: &Rt,
    config: &MemberConfig,
    cluster: &ClusterListing,
    deadline: quorate_runtime::clock::MonoTime,
) -> Result<MemberId, String> {
    let mut listed: Vec<&(String, Vec<String>)> = config.initial_cluster.iter().collect();
    if listed.len() != cluster.members.len() {
        return Err("member count is unequal".to_owned());
    }
    listed.sort_by_key(|(_, urls)| ids::initial_member_id(urls, &config.initial_cluster_token));
    let mut own = None;
    for member in &cluster.members {
        let (mut found, mut last_error) = (None, String::new());
        for (place, (_, urls)) in listed.iter().enumerate() {
            match peer_urls::compare(rt, &member.peer_urls, urls, deadline).await {
                Ok(()) => {
                    found = Some(place);
                    break;
                }
                Err(error) => last_error = error,
            }
        }
        let Some(place) = found else {
            return Err(format!(
                "PeerURLs: no match found for existing member ({}, [{}]), last resolver error ({last_error})",
                member.id,
                member.peer_urls.join(" ")
            ));
        };
        let (name, _) = listed.remove(place);
        if *name == config.name {
            own = Some(member.id);
        }
    }
    Ok(own.expect("as many members as names, and each name was taken once"))
}

/// True if at least one other member reports the cluster's version, and this member supports every reported version.
/// `added` is this member, if the cluster has it already; `others` are then all other members.
pub async fn is_compatible(
    rt: &Rt,
    config: &MemberConfig,
    others: &[StoredMember],
    added: Option<&StoredMember>,
) -> bool {
    let is_voter = added.is_some_and(|own| !own.is_learner);
    let limit = config.request_timeout();
    let asked = others.iter().map(|member| others::versions(rt, member, limit));
    let responses = join_all(asked).await;
    let own = EtcdVersion::parse(config.server_version).expect("a release has a version");
    let (mut oldest, mut newest) = (OLDEST_PEER, own);
    let voters = others.iter().zip(&responses).filter(|(member, _)| !member.is_learner);
    let (all, running) = (voters.clone().count() + 1, voters.filter(|(_, version)| version.is_some()).count());
    let limit = if is_voter && running <= all / 2 { ASK_WITHOUT_QUORUM_LIMIT } else { limit };
    if ask_about_downgrade(rt, others, limit).await {
        // During a downgrade, a member that joins must already have the version that the others will get.
        (oldest, newest) = (own, own.next_minor());
        tracing::info!("the cluster is being downgraded; if this member is refused, run `quoratectl downgrade cancel`");
    }
    let mut is_known = false;
    // A new cluster keeps its first version until all members have responded. If only members are missing that have never
    // run, they would wait for each other, so the members' own versions count.
    let is_awaited = |(member, told): (&StoredMember, &Option<_>)| told.is_none() && !member.name.is_empty();
    let is_last = added.is_some() && !others.iter().zip(&responses).any(is_awaited);
    for (member, told) in others.iter().zip(responses).filter_map(|(member, told)| Some((member, told?))) {
        let version =
            if is_last && Version::parse(&told.cluster) == Some(OLDEST) { told.release } else { told.cluster };
        let remote_member_id = member.id;
        let Some(parsed) = EtcdVersion::parse(&version) else {
            tracing::warn!(
                %remote_member_id,
                remote_member_cluster_version = version,
                "failed to parse cluster version of remote member"
            );
            continue;
        };
        if parsed < oldest {
            tracing::warn!(
                %remote_member_id,
                remote_member_cluster_version = version,
                minimum_cluster_version_supported = %oldest,
                "cluster version of remote member is not compatible; too low"
            );
            return false;
        }
        if parsed > newest {
            tracing::warn!(
                %remote_member_id,
                remote_member_cluster_version = version,
                maximum_cluster_version_supported = %newest,
                "cluster version of remote member is not compatible; too high"
            );
            return false;
        }
        is_known = true;
    }
    is_known
}

/// Whether the cluster is being downgraded, as the first member that responds says. One response is enough, because
/// that state is replicated.
async fn ask_about_downgrade(rt: &Rt, others: &[StoredMember], limit: Duration) -> bool {
    for member in others {
        if let Some(response) = others::is_downgrading(rt, member, limit).await {
            return response;
        }
    }
    false
}
