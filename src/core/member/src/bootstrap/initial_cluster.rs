//! Reads and checks `--initial-cluster`, without asking other members. The errors have etcd's words.
//!
//! Source: etcd `server/config/config.go` (`VerifyBootstrap`, `VerifyJoinExisting`).

use std::collections::BTreeSet;

use quorate_runtime::{Rt, bug};

use super::peer_urls::{self, RESOLVE_LIMIT};
use crate::config::MemberConfig;
use crate::data::files::start_error::StartError;

/// The peer URLs that `--initial-cluster` gives to this member.
pub fn own_urls(config: &MemberConfig) -> Result<&[String], StartError> {
    let own = config.initial_cluster.iter().find(|(name, _)| *name == config.name);
    own.map(|(_, urls)| urls.as_slice()).ok_or_else(|| StartError::NameNotFound { name: config.name.clone() })
}

/// Checks that no URL is in the list twice.
pub fn check_no_duplicates(config: &MemberConfig) -> Result<(), StartError> {
    let mut seen = BTreeSet::new();
    let is_unique = config.initial_cluster.iter().flat_map(|(_, urls)| urls).all(|url| seen.insert(url));
    if is_unique { Ok(()) } else { Err(StartError::DuplicateUrl { cluster: text(config) }) }
}

/// Checks that `--initial-advertise-peer-urls` and `--initial-cluster` give this member the same peer URLs.
pub async fn check_advertised(rt: &Rt, config: &MemberConfig) -> Result<(), StartError> {
    let listed = own_urls(config)?;
    if bug!("advertised-urls-unchecked") {
        return Ok(());
    }
    let advertised = &config.advertise_peer_urls;
    let deadline = rt.mono_now() + RESOLVE_LIMIT;
    let Err(why) = peer_urls::compare(rt, advertised, listed, deadline).await else { return Ok(()) };
    let mut given = advertised.clone();
    given.sort_unstable();
    let given = given.join(",");
    let own = |urls: &[String]| {
        let mut urls: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name)).collect();
        urls.sort_unstable();
        urls.join(",")
    };
    let missing: Vec<String> = listed.iter().filter(|url| !advertised.contains(url)).cloned().collect();
    let unlisted: Vec<&str> = advertised.iter().filter(|url| !listed.contains(url)).map(String::as_str).collect();
    let sentence = if !missing.is_empty() {
        format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={given} ({why})",
            own(&missing)
        )
    } else if !unlisted.is_empty() {
        format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            unlisted.join(","),
            own(advertised)
        )
    } else {
        format!("failed to resolve {given} to match --initial-cluster={} ({why})", own(advertised))
    };
    Err(StartError::PeerUrlsDiffer(sentence))
}

/// The peer URLs of all other members, in the order in which they are asked.
pub fn urls_of_others(config: &MemberConfig) -> Vec<&str> {
    let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
    let mut urls: Vec<&str> = others.flat_map(|(_, urls)| urls).map(String::as_str).collect();
    urls.sort_unstable();
    urls
}

/// The list as etcd's errors show it: sorted pairs `name=url`.
fn text(config: &MemberConfig) -> String {
    let pairs = config.initial_cluster.iter().flat_map(|(name, urls)| urls.iter().map(move |url| (name, url)));
    let mut pairs: Vec<String> = pairs.map(|(name, url)| format!("{name}={url}")).collect();
    pairs.sort_unstable();
    pairs.join(",")
}
