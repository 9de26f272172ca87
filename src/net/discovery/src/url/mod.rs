//! Discovery by URL (`--discovery`), with the protocol of etcd 2 to 3.5.
//!
//! The URL names a directory of etcd's v2 key API, or a token of a public service with the same requests:
//!
//! | path below the URL | value |
//! |---|---|
//! | `_config/size` | the number of initial members |
//! | `ID` | `name=url,name=url`. Each member creates its own |
//!
//! The first `size` members that register become the initial members. A member reads the directory, registers, and then
//! reads the directory again after each change, until all initial members are in it. If the service cannot be reached,
//! the member tries again and again.
//!
//! Source: etcd 3.4 `etcdserver/api/v2discovery/discovery.go`.

mod keys;
mod requests;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_runtime::Rt;
use quorate_types::GoDuration;

use crate::backoff::Backoff;
use crate::members::{has_place, initial_cluster};
use crate::{InitialCluster, InitialMember, JoinError};
use keys::{KEY_EXISTS, KEY_NOT_FOUND, KeysError, Node, TokenDirectory};
use requests::HttpClient;

/// The subdirectory with the settings. It does not count as a member.
const CONFIG: &str = "_config";

/// The pause after a wait that ended without a new member.
const WAIT_PAUSE: Duration = Duration::from_secs(1);

/// Registers `member` at `url`, waits until all initial members have come, and returns them. `proxy` is the HTTP proxy
/// for all requests; it may be empty.
///
/// # Errors
/// The member cannot become an initial member. A service that cannot be reached is no error: the member waits for it.
pub async fn join(rt: &Rt, url: &str, proxy: &str, member: &InitialMember) -> Result<InitialCluster, JoinError> {
    let own = member.id.to_string();
    let mut joining = UrlDiscovery::new(rt, url, proxy, Some(own.clone()))?;
    let before = joining.registry("cluster status check").await?;
    joining.register(&own, &member.registration(), before.has(&own)).await?;
    joining.all_members().await
}

/// Waits until all initial members have registered at `url`, and returns them. A proxy calls this, because it is no
/// member.
///
/// # Errors
/// Returns the errors of [`join`], except that a full cluster is no error.
pub async fn all_members(rt: &Rt, url: &str, proxy: &str) -> Result<InitialCluster, JoinError> {
    UrlDiscovery::new(rt, url, proxy, None)?.all_members().await
}

struct UrlDiscovery {
    rt: Rt,
    directory: TokenDirectory,
    /// The name of this member's entry. `None` for a proxy.
    own: Option<String>,
    backoff: Backoff,
    /// The ids of the members that were logged already.
    seen: BTreeSet<String>,
}

/// The list of members at one index of the service.
struct DirectoryMembers {
    size: usize,
    /// The name and the registration of each member, in the order in which they came.
    members: Vec<(String, String)>,
    index: u64,
}

impl DirectoryMembers {
    fn has(&self, id: &str) -> bool {
        self.members.iter().any(|(member, _)| member == id)
    }
}

impl UrlDiscovery {
    fn new(rt: &Rt, url: &str, proxy: &str, own: Option<String>) -> Result<Self, JoinError> {
        let http = HttpClient::new(rt, proxy).map_err(JoinError::Other)?;
        if !proxy.is_empty() {
            tracing::info!(proxy_url = requests::without_login(proxy), "running proxy with discovery");
        }
        let directory = TokenDirectory::new(http, url).map_err(JoinError::Other)?;
        Ok(Self { rt: rt.clone(), directory, own, backoff: Backoff::default(), seen: BTreeSet::new() })
    }

    async fn all_members(&mut self) -> Result<InitialCluster, JoinError> {
        let mut found_before = 0;
        loop {
            let DirectoryMembers { size, mut members, index } = self.registry("waiting for other nodes").await?;
            self.log_members(&members);
            let found = members.len();
            let discovery_url = &self.directory.service;
            if found >= size {
                tracing::info!(discovery_url, found_peers = found, "found all needed peers from discovery server");
                members.truncate(size);
                let registrations: Vec<String> = members.into_iter().map(|(_, registration)| registration).collect();
                return initial_cluster(&registrations, size);
            }
            if found == found_before {
                self.rt.sleep(WAIT_PAUSE).await;
            } else {
                tracing::info!(
                    discovery_url,
                    found_peers = found,
                    needed_peers = size - found,
                    "found peers from discovery server; waiting for more"
                );
            }
            found_before = found;
            // An error is only logged. The next read of the directory fails too if the service is down, and shows any
            // change that the wait has missed.
            if let Err(error) = self.directory.wait(index + 1).await {
                tracing::debug!(?error, "the wait at the discovery server has ended");
            }
        }
    }

    /// Creates this member's entry `own`. `was_listed` tells whether the directory had that entry before.
    async fn register(&mut self, own: &str, registration: &str, was_listed: bool) -> Result<(), JoinError> {
        loop {
            match self.directory.create(own, registration).await {
                Ok(()) => return Ok(()),
                Err(KeysError::Refused(refusal)) if refusal.code == KEY_EXISTS => return Err(JoinError::DuplicateId),
                Err(KeysError::Unavailable(error)) => self.wait_after(&error, own, "register").await,
                Err(error) => return Err(final_error(error)),
            }
            // The request may have arrived although its response was lost. If the entry is new, this member created it.
            if self.registry("cluster status check").await?.has(own) && !was_listed {
                return Ok(());
            }
        }
    }

    /// Reads the directory. Fails if the cluster is full without this member.
    async fn registry(&mut self, step: &'static str) -> Result<DirectoryMembers, JoinError> {
        let registry = loop {
            match self.read().await {
                Ok(registry) => break registry?,
                Err((name, error)) => self.wait_after(&error, name, step).await,
            }
        };
        self.backoff.reset();
        let members = registry.members.iter().map(|(id, _)| id.as_str());
        match self.own.as_ref().is_none_or(|own| has_place(members, own, registry.size)) {
            true => Ok(registry),
            false => Err(JoinError::Full),
        }
    }

    /// Reads the size and the members once. The outer error means that the service gave no response. That error holds
    /// the name of the requested entry, and the reason.
    async fn read(&self) -> Result<Result<DirectoryMembers, JoinError>, (&'static str, String)> {
        let size_name = "_config/size";
        let size = match self.directory.get(size_name).await {
            Ok((node, _)) => node.value.trim().parse().unwrap_or(0),
            Err(KeysError::Unavailable(error)) => return Err((size_name, error)),
            Err(KeysError::Refused(refusal)) if refusal.code == KEY_NOT_FOUND => {
                return Ok(Err(JoinError::SizeNotFound));
            }
            Err(error) => return Ok(Err(final_error(error))),
        };
        if size == 0 {
            return Ok(Err(JoinError::BadSize));
        }
        let (directory, index) = match self.directory.get("").await {
            Ok(found) => found,
            Err(KeysError::Unavailable(error)) => return Err(("", error)),
            Err(error) => return Ok(Err(final_error(error))),
        };
        let mut nodes: Vec<Node> = directory.nodes;
        nodes.sort_by_key(|node| node.created_index);
        let name = |key: &str| key.rsplit('/').next().unwrap_or_default().to_owned();
        let members = nodes.into_iter().map(|node| (name(&node.key), node.value)).filter(|(id, _)| id != CONFIG);
        Ok(Ok(DirectoryMembers { size, members: members.collect(), index }))
    }

    /// Logs why a request has failed, and waits before the next attempt.
    async fn wait_after(&mut self, error: &str, name: &str, step: &'static str) {
        let url = &self.directory.service;
        let path = format!("{}/{name}", self.directory.path);
        tracing::warn!(discovery_url = url, path, error, "failed to get from discovery server");
        let wait = self.backoff.next_wait();
        tracing::info!(url, reason = step, backoff = %GoDuration::from(wait), "retry connecting to discovery service");
        self.rt.sleep(wait).await;
    }

    fn log_members(&mut self, members: &[(String, String)]) {
        let discovery_url = &self.directory.service;
        for (id, _) in members {
            if !self.seen.insert(id.clone()) {
                continue;
            }
            if self.own.as_ref() == Some(id) {
                tracing::info!(discovery_url, "self" = id, "found self from discovery server");
            } else {
                tracing::info!(discovery_url, peer = id, "found peer from discovery server");
            }
        }
    }
}

fn final_error(error: KeysError) -> JoinError {
    match error {
        KeysError::Refused(refusal) => JoinError::Other(refusal.to_string()),
        KeysError::NotTheProtocol => JoinError::BadEndpoint,
        KeysError::Unavailable(text) => JoinError::Other(text),
    }
}
