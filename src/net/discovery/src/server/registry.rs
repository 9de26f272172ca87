//! The state of the discovery server: tokens with their sizes and members. The state changes only by
//! [`RegistryRecord`]s, which are also the lines of the server's file. So a restart gives the same state. The store
//! (`store`) checks and applies each change, and the routes (`routes`) read the state.
//!
//! Time is the running time of the server. A wall clock could jump and let young tokens expire.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The largest size of a cluster for which a token is made.
const SIZE_MAX: usize = 100;
/// How many members may register beyond the size of their cluster. Several members can compete for the last place at
/// the same time. The losers learn only after they have registered that the cluster is full.
const MEMBERS_BEYOND_SIZE: usize = 20;
/// The longest registration: a name with some URLs.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// The longest id of a member. etcd's ids have 16 bytes.
const ID_BYTES_MAX: usize = 64;

/// A change of the registry, which is also one line of the server's file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegistryRecord {
    /// The index and the running time with which the file begins.
    Start { index: u64, at_secs: u64 },
    /// The server's running time, which is recorded at intervals.
    Time { at_secs: u64 },
    /// A new token.
    Token { token: String, size: usize, index: u64, at_secs: u64 },
    /// A member's registration, which replaces an earlier one.
    Member { token: String, id: String, value: String, created: u64, modified: u64 },
}

/// A change that a client has requested, and that is not checked yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeRequest {
    /// A new token for a cluster of this size.
    Token { token: String, size: usize },
    /// A member's registration. If `must_exist` is true, the member must have registered before. If it is false, the
    /// member must not have.
    Member { token: String, id: String, value: String, must_exist: Option<bool> },
}

/// Why a change is refused, with etcd's v2 error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryError {
    pub code: u32,
    pub message: &'static str,
    pub cause: String,
}

impl RegistryError {
    /// The error for a key or token that does not exist.
    pub fn not_found(path: impl Into<String>) -> Self {
        Self { code: 100, message: "Key not found", cause: path.into() }
    }

    /// The error for a request with an invalid field.
    pub fn invalid(cause: impl Into<String>) -> Self {
        Self { code: 209, message: "Invalid field", cause: cause.into() }
    }
}

/// A cluster that is being bootstrapped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenCluster {
    /// The number of the initial members.
    pub size: usize,
    /// The index at which the token was made.
    pub index: u64,
    at_secs: u64,
    /// The registrations by the ids of the members.
    pub members: BTreeMap<String, Registration>,
}

/// The registration of one member: its name and peer URLs, with the indexes of its changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub value: String,
    /// The index of its first registration.
    pub created: u64,
    /// The index of its last registration.
    pub modified: u64,
}

/// All tokens of the server, each with its cluster.
#[derive(Debug, PartialEq, Eq)]
pub struct Registry {
    tokens_max: usize,
    /// The age at which tokens expire.
    age_max_secs: u64,
    /// The index of the newest change. Each new token and each registration raises it.
    index: u64,
    now_secs: u64,
    clusters: BTreeMap<String, TokenCluster>,
}

impl Registry {
    /// A registry without tokens.
    pub fn new(tokens_max: usize, age_max_secs: u64) -> Self {
        Self { tokens_max, age_max_secs, index: 0, now_secs: 0, clusters: BTreeMap::new() }
    }

    /// The index of the newest change.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The server's running time, as of the newest `Start` or `Time` record.
    pub fn now_secs(&self) -> u64 {
        self.now_secs
    }

    /// The cluster of a token, unless the token has expired.
    pub fn cluster(&self, token: &str) -> Option<&TokenCluster> {
        self.clusters.get(token).filter(|cluster| !self.has_expired(cluster))
    }

    fn has_expired(&self, cluster: &TokenCluster) -> bool {
        self.now_secs.saturating_sub(cluster.at_secs) >= self.age_max_secs
    }

    /// Checks a change at `at_secs`, and returns its record. [`Registry::apply`] makes the change.
    pub fn check(&self, wish: ChangeRequest, at_secs: u64) -> Result<RegistryRecord, RegistryError> {
        let index = self.index + 1;
        match wish {
            ChangeRequest::Token { size, .. } if !(1..=SIZE_MAX).contains(&size) => {
                Err(RegistryError::invalid(format!("size must be a number from 1 to {SIZE_MAX}")))
            }
            ChangeRequest::Token { .. } if self.clusters.len() >= self.tokens_max => Err(RegistryError {
                code: 300,
                message: "Raft Internal Error",
                cause: "there are too many tokens".into(),
            }),
            ChangeRequest::Token { token, size } => Ok(RegistryRecord::Token { token, size, index, at_secs }),
            ChangeRequest::Member { token, id, value, must_exist } => {
                let path = format!("/{token}/{id}");
                let cluster = self.cluster(&token).ok_or_else(|| RegistryError::not_found(format!("/{token}")))?;
                if value.is_empty() || value.len() > VALUE_BYTES_MAX {
                    return Err(RegistryError::invalid(format!("value must have 1 to {VALUE_BYTES_MAX} bytes")));
                }
                let is_id = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
                if id.len() > ID_BYTES_MAX || !id.bytes().all(is_id) {
                    return Err(RegistryError::invalid(format!("{path}: not an id of a member")));
                }
                let before = cluster.members.get(&id);
                match (must_exist, before) {
                    (Some(false), Some(_)) => {
                        return Err(RegistryError { code: 105, message: "Key already exists", cause: path });
                    }
                    (Some(true), None) => return Err(RegistryError::not_found(path)),
                    (_, None) if cluster.members.len() >= cluster.size + MEMBERS_BEYOND_SIZE => {
                        return Err(RegistryError::invalid("too many members have registered"));
                    }
                    _ => {}
                }
                let created = before.map_or(index, |before| before.created);
                Ok(RegistryRecord::Member { token, id, value, created, modified: index })
            }
        }
    }

    /// Applies a record. A `Time` record also removes all expired tokens.
    pub fn apply(&mut self, record: RegistryRecord) {
        match record {
            RegistryRecord::Start { index, at_secs } => (self.index, self.now_secs) = (index, at_secs),
            RegistryRecord::Time { at_secs } => {
                self.now_secs = at_secs;
                let age_max_secs = self.age_max_secs;
                self.clusters.retain(|_, cluster| at_secs.saturating_sub(cluster.at_secs) < age_max_secs);
            }
            RegistryRecord::Token { token, size, index, at_secs } => {
                self.index = self.index.max(index);
                self.clusters.insert(token, TokenCluster { size, index, at_secs, members: BTreeMap::new() });
            }
            RegistryRecord::Member { token, id, value, created, modified } => {
                self.index = self.index.max(modified);
                if let Some(cluster) = self.clusters.get_mut(&token) {
                    cluster.members.insert(id, Registration { value, created, modified });
                }
            }
        }
    }

    /// The shortest list of records that rebuilds the present state.
    pub fn records(&self) -> Vec<RegistryRecord> {
        let mut records = vec![RegistryRecord::Start { index: self.index, at_secs: self.now_secs }];
        for (token, cluster) in self.clusters.iter().filter(|(_, cluster)| !self.has_expired(cluster)) {
            let &TokenCluster { size, index, at_secs, .. } = cluster;
            records.push(RegistryRecord::Token { token: token.clone(), size, index, at_secs });
            for (id, registration) in &cluster.members {
                let Registration { value, created, modified } = registration.clone();
                records.push(RegistryRecord::Member { token: token.clone(), id: id.clone(), value, created, modified });
            }
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(token: &str, size: usize) -> ChangeRequest {
        ChangeRequest::Token { token: token.into(), size }
    }

    fn member(token: &str, id: &str, must_exist: Option<bool>) -> ChangeRequest {
        ChangeRequest::Member { token: token.into(), id: id.into(), value: format!("{id}=http://a:1"), must_exist }
    }

    fn change(registry: &mut Registry, wish: ChangeRequest) -> Result<(), u32> {
        let record = registry.check(wish, registry.now_secs()).map_err(|refusal| refusal.code)?;
        registry.apply(record);
        Ok(())
    }

    #[test]
    fn members_register_once_unless_they_ask_otherwise() {
        let mut registry = Registry::new(9, 100);
        assert_eq!(change(&mut registry, member("t", "a", None)), Err(100));
        change(&mut registry, token("t", 2)).unwrap();
        assert_eq!(change(&mut registry, member("t", "a", Some(true))), Err(100));
        change(&mut registry, member("t", "a", Some(false))).unwrap();
        assert_eq!(change(&mut registry, member("t", "a", Some(false))), Err(105));
        change(&mut registry, member("t", "a", None)).unwrap();
        let registered = &registry.cluster("t").unwrap().members["a"];
        assert_eq!((registered.created, registered.modified, registry.index()), (2, 3, 3));
        for id in ["a/b", "_config", &"a".repeat(65)] {
            assert_eq!(change(&mut registry, member("t", id, None)), Err(209), "{id}");
        }
    }

    #[test]
    fn numbers_and_sizes_are_limited() {
        let mut registry = Registry::new(2, 100);
        assert_eq!(
            (change(&mut registry, token("t", 0)), change(&mut registry, token("t", 101))),
            (Err(209), Err(209))
        );
        change(&mut registry, token("t", 1)).unwrap();
        change(&mut registry, token("u", 100)).unwrap();
        assert_eq!(change(&mut registry, token("v", 1)), Err(300));
        let registered = (0..50).filter(|id| change(&mut registry, member("t", &id.to_string(), None)).is_ok());
        assert_eq!(registered.count(), 21);
        let long =
            ChangeRequest::Member { token: "u".into(), id: "a".into(), value: "x".repeat(4097), must_exist: None };
        assert_eq!(change(&mut registry, long), Err(209));
    }

    #[test]
    fn tokens_expire_by_the_running_time() {
        let mut registry = Registry::new(1, 100);
        registry.apply(RegistryRecord::Time { at_secs: 50 });
        change(&mut registry, token("t", 1)).unwrap();
        registry.apply(RegistryRecord::Time { at_secs: 149 });
        assert!(registry.cluster("t").is_some());
        registry.apply(RegistryRecord::Time { at_secs: 150 });
        assert!(registry.cluster("t").is_none());
        change(&mut registry, token("u", 1)).unwrap();
    }

    #[test]
    fn the_records_make_the_same_content_again() {
        let mut registry = Registry::new(9, 100);
        for wish in
            [token("t", 2), member("t", "a", None), token("u", 1), member("t", "b", None), member("t", "a", None)]
        {
            change(&mut registry, wish).unwrap();
        }
        registry.apply(RegistryRecord::Time { at_secs: 7 });
        let mut again = Registry::new(9, 100);
        registry.records().into_iter().for_each(|record| again.apply(record));
        assert_eq!(again, registry);
    }
}
