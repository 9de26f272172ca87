//! Discovery by a token in another cluster of etcd or Quorate (`--discovery-endpoints`, `--discovery-token`).
//!
//! | key in that cluster | value |
//! |---|---|
//! | `/_etcd/registry/TOKEN/_config/size` | the number of initial members. The operator puts it there |
//! | `/_etcd/registry/TOKEN/members/ID` | `name=url,name=url`. Each member puts its own |
//!
//! The first `size` members that register become the initial members. A member reads the list, registers, and then
//! reads the list again after each change, until all initial members are in it. If the other cluster cannot be reached,
//! the member tries again and again.
//!
//! Source: etcd `server/etcdserver/api/v3discovery/discovery.go`.

mod service;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use quorate_runtime::Rt;
use quorate_tls::TlsSettings;
use quorate_types::GoDuration;

use crate::backoff::Backoff;
use crate::members::{has_place, initial_cluster};
use crate::{InitialCluster, InitialMember, JoinError};
use service::{ServiceClient, ServiceError};

/// The settings for reaching the cluster that serves discovery.
#[derive(Clone, Debug)]
pub struct TokenSettings {
    /// The servers of the other cluster.
    pub endpoints: Vec<String>,
    /// The token of the cluster that is bootstrapped.
    pub token: String,
    /// The user; `None` for an anonymous client.
    pub login: Option<Login>,
    /// Whether endpoints without a scheme use TLS.
    pub is_secure: bool,
    /// Certificates and trust.
    pub tls: TlsSettings,
    /// How long connecting to a server may take.
    pub dial_timeout: Duration,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// After this time without data, the member checks that the server is still there.
    pub keepalive_time: Duration,
    /// How long the server may take to respond to that check.
    pub keepalive_timeout: Duration,
}

/// A user of the cluster that serves discovery.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The user's name.
    pub name: String,
    /// The password. It appears in no debug output.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The common key prefix of all tokens.
const REGISTRIES: &str = "/_etcd/registry";

/// The pause after a watch that ended without reporting a change.
const WATCH_PAUSE: Duration = Duration::from_secs(1);

/// Registers `member`, waits until all initial members have come, and returns them.
///
/// # Errors
/// The member cannot become an initial member. A service that cannot be reached is no error: the member waits for it.
pub async fn join(rt: &Rt, settings: &TokenSettings, member: &InitialMember) -> Result<InitialCluster, JoinError> {
    let own_key = join_path(&[REGISTRIES, &settings.token, "members", &member.id.to_string()]);
    let mut joining = TokenDiscovery::new(rt, settings, Some(own_key.clone()))?;
    let (token, endpoints) = (settings.token.clone(), settings.endpoints.join(","));
    let joined = joining.join(&own_key, &member.registration()).await;
    match &joined {
        Ok(cluster) => tracing::info!(
            discovery_token = token,
            discovery_endpoints = endpoints,
            cluster = ?cluster,
            "discovery joined cluster successfully"
        ),
        Err(error) => tracing::error!(
            discovery_token = token,
            discovery_endpoints = endpoints,
            %error,
            "discovery failed to join cluster"
        ),
    }
    joined
}

/// Waits until all initial members have registered, and returns them. A proxy calls this, because it is no member.
///
/// # Errors
/// Returns the errors of [`join`], except that a full cluster is no error.
pub async fn all_members(rt: &Rt, settings: &TokenSettings) -> Result<InitialCluster, JoinError> {
    TokenDiscovery::new(rt, settings, None)?.all_members().await
}

/// Go's `path.Join`, with which etcd makes the keys. A token may contain any number of slashes.
fn join_path(parts: &[&str]) -> String {
    let mut names: Vec<&str> = Vec::new();
    for name in parts.iter().flat_map(|part| part.split('/')) {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

struct TokenDiscovery {
    rt: Rt,
    service: ServiceClient,
    size_key: String,
    members_key: String,
    /// The key of this member's registration. `None` for a proxy.
    own_key: Option<String>,
    backoff: Backoff,
    /// The keys of the members that were logged already.
    seen: BTreeSet<String>,
}

/// The list of members at one revision.
struct TokenMembers {
    size: usize,
    /// The key and the registration of each member, in the order in which they came.
    members: Vec<(String, String)>,
    revision: i64,
}

impl TokenDiscovery {
    fn new(rt: &Rt, settings: &TokenSettings, own_key: Option<String>) -> Result<Self, JoinError> {
        let service = ServiceClient::new(rt, settings).map_err(JoinError::Other)?;
        Ok(Self {
            rt: rt.clone(),
            service,
            size_key: join_path(&[REGISTRIES, &settings.token, "_config/size"]),
            members_key: join_path(&[REGISTRIES, &settings.token, "members"]),
            own_key,
            backoff: Backoff::default(),
            seen: BTreeSet::new(),
        })
    }

    async fn join(&mut self, own_key: &str, registration: &str) -> Result<InitialCluster, JoinError> {
        self.registry().await?;
        self.register(own_key, registration).await?;
        self.all_members().await
    }

    async fn all_members(&mut self) -> Result<InitialCluster, JoinError> {
        loop {
            let TokenMembers { size, mut members, revision } = self.registry().await?;
            let found_peers = members.len();
            if found_peers >= size {
                tracing::info!(cluster_size = size, found_peers, "found all needed peers from discovery service");
                members.truncate(size);
                let registrations: Vec<String> = members.into_iter().map(|(_, registration)| registration).collect();
                return initial_cluster(&registrations, size);
            }
            tracing::info!(cluster_size = size, found_peers, "waiting for peers from discovery service");
            if let Err(error) = self.service.wait_for_change(&self.members_key, revision + 1).await {
                tracing::debug!(error, "the watch at the discovery service has ended");
                self.rt.sleep(WATCH_PAUSE).await;
            }
        }
    }

    /// Reads the list of members. Fails if the cluster is full without this member.
    async fn registry(&mut self) -> Result<TokenMembers, JoinError> {
        let registry = loop {
            match self.read().await {
                Ok(read) => break read?,
                Err(error) => self.wait_after(error, "cluster status check").await?,
            }
        };
        self.backoff.reset();
        for (key, registration) in &registry.members {
            if self.seen.insert(key.clone()) {
                tracing::info!(member_key = key, member_info = registration, "found peer from discovery service");
            }
        }
        let members = registry.members.iter().map(|(key, _)| key.as_str());
        match self.own_key.as_ref().is_none_or(|own| has_place(members, own, registry.size)) {
            true => Ok(registry),
            false => Err(JoinError::Full),
        }
    }

    /// Reads the size and the members once. The outer error means that the service gave no response.
    async fn read(&mut self) -> Result<Result<TokenMembers, JoinError>, ServiceError> {
        let (found, _) = self.service.get(&self.size_key, false).await.inspect_err(|error| {
            tracing::warn!(
                cluster_size_key = self.size_key,
                %error,
                "failed to get cluster size from discovery service"
            );
        })?;
        let Some(size) = found.first() else { return Ok(Err(JoinError::SizeNotFound)) };
        let size = std::str::from_utf8(&size.value).ok().and_then(|size| size.parse::<usize>().ok());
        let Some(size) = size.filter(|size| *size > 0) else { return Ok(Err(JoinError::BadSize)) };

        let (mut found, revision) = self.service.get(&self.members_key, true).await.inspect_err(|error| {
            tracing::warn!(
                members_key_prefix = self.members_key,
                %error,
                "failed to get cluster members from discovery service"
            );
        })?;
        found.sort_by_key(|pair| pair.create_revision);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let mut members: Vec<_> = found.iter().map(|pair| (text(&pair.key), text(&pair.value))).collect();
        members.retain(|(key, registration)| {
            let is_valid = registration.contains('=');
            if !is_valid {
                tracing::warn!(
                    member_key = key,
                    member_info = registration,
                    "invalid peer info returned from discovery service"
                );
            }
            is_valid
        });
        Ok(Ok(TokenMembers { size, members, revision }))
    }

    async fn register(&mut self, own_key: &str, registration: &str) -> Result<(), JoinError> {
        while let Err(error) = self.service.put(own_key, registration).await {
            tracing::warn!(
                member_key = own_key,
                %error,
                "failed to register members itself to the discovery service"
            );
            self.wait_after(error, "register member itself").await?;
        }
        self.backoff.reset();
        tracing::info!(member_key = own_key, member_info = registration, "register member itself successfully");
        Ok(())
    }

    /// Waits before the next attempt. Fails if the login was refused, because another attempt would fail too.
    async fn wait_after(&mut self, error: ServiceError, step: &'static str) -> Result<(), JoinError> {
        if let ServiceError::LoginRefused(text) = error {
            return Err(JoinError::Other(text));
        }
        let wait = self.backoff.next_wait();
        tracing::warn!(reason = step, backoff = %GoDuration::from(wait), "retry connecting to discovery service");
        self.rt.sleep(wait).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_joined_like_paths_in_go() {
        assert_eq!(join_path(&["/_etcd/registry", "t", "_config/size"]), "/_etcd/registry/t/_config/size");
        assert_eq!(join_path(&["/_etcd/registry", "/a//b/./"]), "/_etcd/registry/a/b");
        assert_eq!(join_path(&["/_etcd/registry", "../x"]), "/_etcd/x");
    }
}
