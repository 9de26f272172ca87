//! Plans the bootstrap of a cluster: its members' ids, and the first entries of its log.
//!
//! Every initial member derives the same ids from the same flags, and writes the same entries into its own log, exactly
//! as etcd does. So the initial members need not exchange anything. The entries are one `ConfChange` of the kind
//! `AddNode` for each of the N members, with the member's JSON as context, in ascending order of the ids, at index 1 to
//! N and of term
//! 1. The hard state has term 1 and commit index N.
//!
//! An empty directory may belong to a member that has been running before, if its disk was lost. Another bootstrap
//! would bring back a voter that has forgotten its votes and the entries that it acknowledged. So the other members are
//! asked first, and the start is refused if one of them knows this member's client URLs: a member publishes those when
//! it runs. If no other member responds, the bootstrap goes on, because usually none of them runs yet.

use std::time::Duration;

use futures_util::future::join_all;
use prost::Message as _;
use quorate_proto::raftpb;
use quorate_raft::wal::Batch;
use quorate_runtime::{Rt, bug};
use quorate_store::Member as StoredMember;
use quorate_types::{ClusterId, MemberId};
use serde::Serialize;

use super::{initial_cluster, others};
use crate::config::MemberConfig;
use crate::data::files::start_error::StartError;
use crate::ids;

/// The time that each other member has to respond (etcd `server/config/config.go`, `BootstrapTimeoutEffective`).
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// The ids and the members of a cluster that is to be bootstrapped.
pub struct BootstrapPlan {
    /// This member's id.
    pub own: MemberId,
    /// The id of the cluster.
    pub cluster_id: ClusterId,
    /// The initial members, in ascending order of their ids.
    members: Vec<MemberContext>,
}

/// The JSON that etcd puts into an initial ConfChange (etcd `server/etcdserver/api/membership/member.go`).
#[derive(Serialize)]
struct MemberContext {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    name: String,
}

/// Checks the flags of a member that is restored from a snapshot, and derives its ids. Asks no other member.
pub async fn plan_restored(rt: &Rt, config: &MemberConfig) -> Result<BootstrapPlan, StartError> {
    initial_cluster::check_advertised(rt, config).await?;
    BootstrapPlan::of(config)
}

/// Checks the flags, and asks the other members whether this one has been running before.
pub async fn plan(rt: &Rt, config: &MemberConfig) -> Result<BootstrapPlan, StartError> {
    initial_cluster::check_advertised(rt, config).await?;
    let new_cluster = BootstrapPlan::of(config)?;
    let own = new_cluster.own;

    // Unlike in etcd, all are asked at once, so that members that do not respond cost one second together.
    let asked = initial_cluster::urls_of_others(config).into_iter().map(|url| others::members(rt, url, ASK_LIMIT));
    for response in join_all(asked).await {
        match response {
            Ok(cluster)
                if cluster.get(own).is_some_and(|member| !member.client_urls.is_empty())
                    && !bug!("empty-directory-taken-back") =>
            {
                return Err(StartError::AlreadyBootstrapped { id: own });
            }
            Ok(_) => {}
            Err(reason) => tracing::debug!(reason, "asked a member whether this one has been running before"),
        }
    }
    Ok(new_cluster)
}

impl BootstrapPlan {
    /// Derives the ids from the flags.
    pub fn of(config: &MemberConfig) -> Result<Self, StartError> {
        initial_cluster::check_no_duplicates(config)?;
        let token = &config.initial_cluster_token;
        let own = ids::initial_member_id(initial_cluster::own_urls(config)?, token);
        let mut members: Vec<MemberContext> = config
            .initial_cluster
            .iter()
            .map(|(name, peer_urls)| MemberContext {
                id: ids::initial_member_id(peer_urls, token).0,
                peer_urls: peer_urls.clone(),
                name: name.clone(),
            })
            .collect();
        members.sort_unstable_by_key(|member| member.id);
        let ids: Vec<MemberId> = members.iter().map(|member| MemberId(member.id)).collect();
        Ok(Self { own, cluster_id: ids::cluster_id(&ids), members })
    }

    /// The members as the first entries create them.
    pub fn stored_members(&self) -> Vec<StoredMember> {
        let stored = |member: &MemberContext| StoredMember {
            id: MemberId(member.id),
            peer_urls: member.peer_urls.clone(),
            is_learner: false,
            name: member.name.clone(),
            client_urls: Vec::new(),
        };
        self.members.iter().map(stored).collect()
    }

    /// The first entries of the log, and its hard state.
    pub fn batch(&self) -> Batch {
        let entries: Vec<raftpb::Entry> = self
            .members
            .iter()
            .filter(|member| member.id == self.own.0 || !bug!("founder-counts-itself-only"))
            .zip(1..)
            .map(|(member, index)| {
                let change = raftpb::ConfChange {
                    id: None,
                    r#type: Some(raftpb::ConfChangeType::ConfChangeAddNode as i32),
                    node_id: Some(member.id),
                    context: Some(serde_json::to_vec(member).expect("text and numbers can be encoded").into()),
                };
                raftpb::Entry {
                    r#type: Some(raftpb::EntryType::EntryConfChange as i32),
                    term: Some(1),
                    index: Some(index),
                    data: Some(change.encode_to_vec().into()),
                }
            })
            .collect();
        let hard_state = raftpb::HardState { term: Some(1), vote: Some(0), commit: Some(entries.len() as u64) };
        Batch { hard_state: Some(hard_state), entries, sync: true }
    }
}
