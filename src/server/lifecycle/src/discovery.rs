//! Finds the initial members before the member starts, if the flags do not name them: by DNS, by a token or by a URL.
//! `quorate-discovery` has the protocols.
//!
//! A member that already has a log skips discovery. Nothing is written to the data directory before the initial members
//! are known.

use quorate_discovery::srv::{self, SrvDomain};
use quorate_discovery::token::{self, TokenSettings};
use quorate_discovery::{InitialCluster, InitialMember, JoinError, url};
use quorate_member::{ClusterState, MemberConfig, ids};
use quorate_raft::wal;
use quorate_runtime::Rt;

use crate::failure::StartFailure;
use crate::tls::ListenerTls;

/// How to find the initial members.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// By DNS (`--discovery-srv`).
    Srv(SrvDomain),
    /// By a token in another cluster (`--discovery-endpoints`).
    Token(Box<TokenSettings>),
    /// By a URL (`--discovery`).
    Url {
        /// The URL.
        url: String,
        /// The HTTP proxy for it (`--discovery-proxy`); may be empty.
        proxy: String,
    },
}

impl Discovery {
    /// The token from which the new cluster's ids are computed. `None` if `--initial-cluster-token` gives the token.
    pub fn token(&self) -> Option<&str> {
        match self {
            Discovery::Srv(_) => None,
            Discovery::Token(settings) => Some(&settings.token),
            Discovery::Url { url, .. } => Some(url),
        }
    }

    /// Looks up the initial members by DNS, if the flags ask for that. Errors have etcd's texts.
    pub(crate) async fn look_up(&self, rt: &Rt, member: &mut MemberConfig, tls: &ListenerTls) -> Result<(), String> {
        let Discovery::Srv(place) = self else { return Ok(()) };
        if has_log(rt, member)? {
            return Ok(());
        }
        let found = srv::initial_cluster(&**rt, place, &member.name, &member.advertise_peer_urls).await;
        member.initial_cluster = found.map_err(|error| format!("error setting up initial cluster: {error}"))?;
        if member.initial_cluster.iter().flat_map(|(_, urls)| urls).any(|url| url.starts_with("https://")) {
            tls.expect_peers_of(&place.domain);
        }
        Ok(())
    }

    /// Registers the member, and waits for the other initial members, if the flags ask for that.
    pub(crate) async fn join(&self, rt: &Rt, member: &mut MemberConfig) -> Result<(), StartFailure> {
        let Some(token) = self.token() else { return Ok(()) };
        if has_log(rt, member).map_err(StartFailure::Discovery)? {
            tracing::warn!(
                wal_dir = %member.wal_path().display(),
                "discovery token is ignored since cluster already initialized; valid logs are found"
            );
            return Ok(());
        }
        if member.initial_cluster_state == ClusterState::Existing {
            let error = "discovery URL should not be set when joining existing initial cluster";
            return Err(StartFailure::Discovery(error.into()));
        }
        token.clone_into(&mut member.initial_cluster_token);
        let initial_member = InitialMember {
            id: ids::initial_member_id(&member.advertise_peer_urls, token),
            name: member.name.clone(),
            peer_urls: member.advertise_peer_urls.clone(),
        };
        let joined = match self {
            Discovery::Srv(_) => return Ok(()),
            Discovery::Token(settings) => {
                tracing::info!("Bootstrapping cluster using v3 discovery.");
                token::join(rt, settings, &initial_member).await
            }
            Discovery::Url { url, proxy } => url::join(rt, url, proxy, &initial_member).await,
        };
        member.initial_cluster = joined.map_err(StartFailure::NotInitialMember)?;
        Ok(())
    }

    /// Waits until all initial members are known, and returns them. A proxy calls this: it is no member, so it does not
    /// register. Errors have etcd's texts.
    pub async fn all_members(&self, rt: &Rt) -> Result<InitialCluster, String> {
        let found = match self {
            Discovery::Srv(place) => {
                let found = srv::all_members(&**rt, place).await;
                return found.map_err(|error| format!("error setting up initial cluster: {error}"));
            }
            Discovery::Token(settings) => token::all_members(rt, settings).await,
            Discovery::Url { url, proxy } => url::all_members(rt, url, proxy).await,
        };
        found.map_err(|error| error.to_string())
    }
}

fn has_log(rt: &Rt, member: &MemberConfig) -> Result<bool, String> {
    wal::exists(rt, &member.wal_path()).map_err(|error| error.to_string())
}

/// Logs what etcd logs when a member could not join the initial members.
pub fn log_failure(error: &JoinError, discovery: Option<&Discovery>, member: &MemberConfig) {
    let discovery_token = discovery.and_then(Discovery::token).unwrap_or_default();
    match error {
        JoinError::DuplicateId => {
            tracing::warn!(
                name = member.name,
                discovery_token,
                %error,
                "member has been registered with discovery service"
            );
            tracing::warn!(
                data_dir = %member.data_dir.display(),
                "but could not find valid cluster configuration"
            );
            tracing::warn!("check data dir if previous bootstrap succeeded");
            tracing::warn!("or use a new discovery token if previous bootstrap failed");
        }
        JoinError::DuplicateName => {
            tracing::warn!(discovery_token, %error, "member with duplicated name has already been registered");
            tracing::warn!("cURL the discovery token URL for details");
            tracing::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
        }
        error => {
            let error = format!("failed to join discovery cluster ({error})");
            tracing::warn!(discovery_token, error, "failed to bootstrap; discovery token was already used");
            tracing::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
        }
    }
}
