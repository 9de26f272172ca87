//! The initial members of a cluster, and the reasons why a member cannot be one.
//!
//! Discovery by token (`token`) and by URL (`url`) share the rules in this file: only the members that registered first
//! become initial members, and their names must differ.

use std::collections::BTreeSet;

use quorate_types::{MemberId, Url};

/// The names of all initial members with their peer URLs, as `--initial-cluster` has them.
pub type InitialCluster = Vec<(String, Vec<String>)>;

/// The member that wants to bootstrap a cluster together with others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's id, which is computed from the peer URLs and the token of the cluster.
    pub id: MemberId,
    /// The member's name.
    pub name: String,
    /// The URLs at which other members reach this one.
    pub peer_urls: Vec<String>,
}

impl InitialMember {
    /// The text that the member registers: `name=url,name=url`.
    pub(crate) fn registration(&self) -> String {
        let pairs: Vec<String> = self.peer_urls.iter().map(|url| format!("{}={url}", self.name)).collect();
        pairs.join(",")
    }
}

/// Why a member could not join the initial members. The error texts are the same as etcd's, and so is the message in
/// which the program reports them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The token does not exist, or was never given a size.
    #[error("discovery: size key not found")]
    SizeNotFound,
    /// The size of the cluster is not a positive number.
    #[error("discovery: size key is bad")]
    BadSize,
    /// The cluster had reached its size before this member registered.
    #[error("discovery: cluster is full")]
    Full,
    /// A member with the same id has registered before. Either this member has lost its data since, or another member
    /// has the same peer URLs.
    #[error("discovery: found duplicate id")]
    DuplicateId,
    /// Two members have the same name.
    #[error("discovery: found duplicate name")]
    DuplicateName,
    /// A member has registered a value that is not a list of peer URLs.
    #[error("discovery: invalid peer URL")]
    InvalidPeerUrl,
    /// The server's response does not belong to the protocol.
    #[error("discovery: bad discovery endpoint")]
    BadEndpoint,
    /// Any other error that another attempt would not cure.
    #[error("{0}")]
    Other(String),
}

/// Parses the registrations of `size` members into the initial cluster. Each member must have a name of its own.
pub fn initial_cluster(registrations: &[String], size: usize) -> Result<InitialCluster, JoinError> {
    let names: BTreeSet<&str> =
        registrations.iter().filter_map(|text| text.split_once('=').map(|(name, _)| name)).collect();
    let cluster = Url::parse_cluster(&registrations.join(",")).map_err(|_| JoinError::InvalidPeerUrl)?;
    if names.len() != size || cluster.len() != size {
        return Err(JoinError::DuplicateName);
    }
    Ok(cluster)
}

/// True if the member `own` is an initial member, or can still become one. `registered` has the ids of the members in
/// the order in which they came. Only the first `size` of them become initial members.
pub fn has_place<'a>(mut registered: impl ExactSizeIterator<Item = &'a str>, own: &str, size: usize) -> bool {
    let count = registered.len();
    registered.position(|id| id == own).map_or(count < size, |place| place < size)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(list: &[&str]) -> Vec<String> {
        list.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn registrations_become_the_list_of_initial_members() {
        let own = InitialMember { id: MemberId(1), name: "b".into(), peer_urls: texts(&["http://b:1", "http://b:2"]) };
        let found = initial_cluster(&[own.registration(), "a=http://a:1".into()], 2).unwrap();
        assert_eq!(found, [("a".into(), texts(&["http://a:1"])), ("b".into(), texts(&["http://b:1", "http://b:2"]))]);
    }

    #[test]
    fn a_name_twice_and_a_wrong_url_are_refused() {
        assert_eq!(initial_cluster(&texts(&["a=http://a:1", "a=http://b:1"]), 2), Err(JoinError::DuplicateName));
        assert_eq!(
            initial_cluster(&texts(&["a=http://a:1,b=http://b:1", "c=http://c:1"]), 2),
            Err(JoinError::DuplicateName)
        );
        assert_eq!(initial_cluster(&texts(&["a=nonsense"]), 1), Err(JoinError::InvalidPeerUrl));
        assert_eq!(initial_cluster(&texts(&["", "a=http://a:1"]), 2), Err(JoinError::DuplicateName));
    }

    #[test]
    fn only_the_first_members_have_a_place() {
        let place = |ids: &[&str], size| has_place(ids.iter().copied(), "me", size);
        assert!(place(&[], 1) && place(&["a"], 2) && place(&["a", "me"], 2) && place(&["me", "a", "b"], 1));
        assert!(!place(&["a"], 1) && !place(&["a", "b", "me"], 2) && !place(&["a", "b", "c"], 2));
    }
}
