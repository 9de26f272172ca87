//! The members of the cluster, the ids of removed members, and the version that all members support.
//!
//! Raft's configuration changes add, promote, update and remove members. The context of each change is etcd's JSON of
//! the member. A refused change must not reach Raft's configuration. So [`Membership::check`] is called before Raft
//! makes the change, and [`Membership::apply`] after it, with the same result. Later each member proposes a normal
//! entry with its own name and client URLs.
//!
//! The rules are etcd's, and are checked in etcd's order: a removed id never returns, ids and peer URLs are unique, the
//! number of learners is limited, and only a learner can be promoted. The learner limit is a local flag, so it must be
//! equal on all members. One rule is added: the last voter cannot be removed. A Raft group without voters could never
//! change again, and members of etcd crash in such a group.

use quorate_proto::membershippb::ClusterMemberAttrSetRequest;
use quorate_proto::raftpb::{ConfChange, ConfChangeType};
use quorate_runtime::{bug, invariant_in_tests};
use quorate_types::{Error, MemberId};
use serde::{Deserialize, Deserializer, Serialize};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The id. It is never used for another member.
    #[serde(with = "member_id")]
    pub id: MemberId,
    /// The URLs for other members.
    #[serde(rename = "peerURLs", default, deserialize_with = "null_is_empty")]
    pub peer_urls: Vec<String>,
    /// True for a learner: it receives the log but does not vote.
    #[serde(rename = "isLearner", default, skip_serializing_if = "is_false")]
    pub is_learner: bool,
    /// The name. Empty until the member has started for the first time.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The URLs for clients. Empty until the member has started for the first time.
    #[serde(rename = "clientURLs", default, deserialize_with = "null_is_empty", skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

/// The context of a configuration change: a member, and whether the change promotes an existing one.
#[derive(Deserialize)]
struct ChangeContext {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
    /// So many learners are standbys, and do not count towards the limit. etcd has no such field.
    #[serde(default)]
    standbys: usize,
}

/// The last downgrade request, as etcd stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DowngradeInfo {
    /// `major.minor.patch`; empty if `enabled` is false.
    #[serde(rename = "target-version", default)]
    pub(crate) target_version: String,
    #[serde(default)]
    pub(crate) enabled: bool,
}

/// The replicated state about members. Readers share it as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Ordered by id.
    members: Vec<Member>,
    /// In rising order.
    #[serde(with = "member_ids")]
    removed: Vec<MemberId>,
    cluster_version: Option<String>,
    /// `None` if no downgrade was ever requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    downgrade: Option<DowngradeInfo>,
}

/// A configuration change whose context is parsed.
enum MemberChange {
    Add { member: Member, as_learner: bool, standbys: usize },
    Promote,
    Update { peer_urls: Vec<String> },
    Remove,
}

fn parse(change: &ConfChange) -> Result<(MemberId, MemberChange), Error> {
    let id = MemberId(change.node_id());
    // A context that lacks the member, or has another id than the change, crashes every member of an etcd cluster. Here
    // all members refuse the change.
    let context = || -> Result<ChangeContext, Error> {
        let context: ChangeContext = serde_json::from_slice(change.context()).map_err(|_| Error::MemberBadUrls)?;
        if context.member.id == id { Ok(context) } else { Err(Error::MemberBadUrls) }
    };
    // The generated accessor returns its default for an unknown type, and the default would add a voter.
    let change = match ConfChangeType::try_from(change.r#type.unwrap_or_default()) {
        Ok(kind @ (ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode)) => {
            let context = context()?;
            if context.is_promote {
                MemberChange::Promote
            } else {
                let as_learner = kind == ConfChangeType::ConfChangeAddLearnerNode && context.member.is_learner;
                MemberChange::Add { member: context.member, as_learner, standbys: context.standbys }
            }
        }
        Ok(ConfChangeType::ConfChangeUpdateNode) => MemberChange::Update { peer_urls: context()?.member.peer_urls },
        Ok(ConfChangeType::ConfChangeRemoveNode) => MemberChange::Remove,
        Err(_) => return Err(Error::MemberBadUrls),
    };
    Ok((id, change))
}

impl Membership {
    /// The membership as a snapshot has it, in any order. The ids must be unique.
    pub(crate) fn restore(mut members: Vec<Member>, mut removed: Vec<MemberId>) -> Self {
        members.sort_unstable_by_key(|member| member.id);
        removed.sort_unstable();
        let membership = Self { members, removed, cluster_version: None, downgrade: None };
        assert!(membership.is_consistent(), "an id occurs twice");
        membership
    }

    /// The members, the removed ids and the version of `truth`, with the downgrade state of `self`. A member that has
    /// no name in `truth` keeps the one that it has here.
    pub(crate) fn corrected_by(self, truth: &Self) -> Self {
        let mut corrected = truth.clone();
        for member in corrected.members.iter_mut().filter(|member| member.name.is_empty()) {
            member.name = self.get(member.id).map(|known| known.name.clone()).unwrap_or_default();
        }
        Self { downgrade: self.downgrade, ..corrected }
    }

    /// Makes these members learners.
    pub(crate) fn keep_learners(&mut self, ids: &[u64]) {
        self.members.iter_mut().for_each(|member| member.is_learner |= ids.contains(&member.id.0));
    }

    /// Returns this membership without the cluster's version, so that the leader determines a new one. The leader would
    /// never raise a version that etcd 2 has set.
    pub(crate) fn without_version(&self) -> Self {
        Self { cluster_version: None, ..self.clone() }
    }

    /// All members, ordered by id.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// True if this id belonged to a member that was removed. It is never used again.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.binary_search(&id).is_ok()
    }

    /// The ids of removed members, in rising order.
    pub fn removed(&self) -> &[MemberId] {
        &self.removed
    }

    /// The version that all members support, as `major.minor.patch`; `None` until it is set.
    pub fn cluster_version(&self) -> Option<&str> {
        self.cluster_version.as_deref()
    }

    /// The last downgrade request; `None` if there was never one.
    pub(crate) fn downgrade(&self) -> Option<&DowngradeInfo> {
        self.downgrade.as_ref()
    }

    fn place(&self, id: MemberId) -> Result<usize, usize> {
        self.members.binary_search_by_key(&id, |member| member.id)
    }

    fn get(&self, id: MemberId) -> Option<&Member> {
        self.place(id).ok().map(|place| &self.members[place])
    }

    /// True if both lists are ordered and without duplicates. Checked for data from the database.
    pub(crate) fn is_consistent(&self) -> bool {
        self.members.is_sorted_by(|a, b| a.id < b.id) && self.removed.is_sorted_by(|a, b| a < b)
    }

    /// Checks whether a configuration change is allowed.
    pub(crate) fn check(&self, change: &ConfChange, max_learners: usize) -> Result<(), Error> {
        let (id, change) = parse(change)?;
        self.check_parsed(id, &change, max_learners)
    }

    fn check_parsed(&self, id: MemberId, change: &MemberChange, max_learners: usize) -> Result<(), Error> {
        if self.removed.binary_search(&id).is_ok() {
            return Err(Error::MemberNotFound);
        }
        let url_in_use = |urls: &[String]| {
            self.members
                .iter()
                .filter(|member| member.id != id)
                .any(|member| member.peer_urls.iter().any(|used| urls.contains(used)))
        };
        match change {
            MemberChange::Add { .. } if self.get(id).is_some() => Err(Error::MemberExist),
            MemberChange::Add { member, .. } if url_in_use(&member.peer_urls) => Err(Error::PeerUrlExist),
            MemberChange::Add { as_learner: true, standbys, .. }
                if self.members.iter().filter(|member| member.is_learner).count()
                    >= max_learners.saturating_add(*standbys) =>
            {
                Err(Error::TooManyLearners)
            }
            MemberChange::Add { .. } => Ok(()),
            MemberChange::Promote => match self.get(id) {
                None => Err(Error::MemberNotFound),
                Some(member) if !member.is_learner => Err(Error::MemberNotLearner),
                Some(_) => Ok(()),
            },
            MemberChange::Update { .. } | MemberChange::Remove if self.get(id).is_none() => Err(Error::MemberNotFound),
            MemberChange::Update { peer_urls } if url_in_use(peer_urls) => Err(Error::PeerUrlExist),
            MemberChange::Remove if self.members.iter().all(|member| member.id == id || member.is_learner) => {
                Err(Error::MemberNotEnoughStarted)
            }
            MemberChange::Update { .. } | MemberChange::Remove => Ok(()),
        }
    }

    /// Applies a configuration change. A refused change has no effect.
    pub fn apply(&mut self, change: &ConfChange, max_learners: usize) -> Result<(), Error> {
        let (id, change) = parse(change)?;
        self.check_parsed(id, &change, max_learners)?;
        let place = self.place(id);
        match (change, place) {
            (MemberChange::Add { member, .. }, Err(place)) => self.members.insert(place, member),
            (MemberChange::Promote, Ok(_)) if bug!("promotion-reaches-only-raft") => {}
            (MemberChange::Promote, Ok(place)) => self.members[place].is_learner = false,
            (MemberChange::Update { peer_urls }, Ok(place)) => {
                self.members[place].is_learner &= !bug!("update-replaces-the-record");
                self.members[place].peer_urls = peer_urls;
            }
            (MemberChange::Remove, Ok(place)) => {
                self.members.remove(place);
                if let Err(place) = self.removed.binary_search(&id)
                    && !bug!("removed-member-forgotten")
                {
                    self.removed.insert(place, id);
                }
            }
            (MemberChange::Add { .. }, Ok(_)) | (_, Err(_)) => unreachable!("the change was checked"),
        }
        invariant_in_tests!(self.is_consistent(), "the members stay ordered and unique");
        invariant_in_tests!(
            self.get(id).is_some() != self.is_removed(id),
            "the member of a change is either present or removed"
        );
        Ok(())
    }

    /// Sets the name and client URLs of a member. Ignored for a removed member.
    pub(crate) fn set_attributes(&mut self, request: &ClusterMemberAttrSetRequest) -> Result<(), Error> {
        let id = MemberId(request.member_id);
        let attributes = request.member_attributes.clone().unwrap_or_default();
        match self.place(id) {
            Ok(place) => {
                let member = &mut self.members[place];
                member.name = attributes.name;
                member.client_urls = attributes.client_urls;
                Ok(())
            }
            Err(_) if self.removed.binary_search(&id).is_ok() => Ok(()),
            Err(_) => Err(Error::MemberNotFound),
        }
    }

    /// Sets the version that all members support, as `major.minor.patch`. A lower version than before is accepted here:
    /// the member that proposes the version checks whether that is allowed.
    pub(crate) fn set_cluster_version(&mut self, version: &str) -> Result<(), Error> {
        check_version(version)?;
        self.cluster_version = Some(version.to_owned());
        Ok(())
    }

    /// Starts or ends a downgrade of the cluster.
    pub(crate) fn set_downgrade(&mut self, downgrade: DowngradeInfo) -> Result<(), Error> {
        let DowngradeInfo { target_version, enabled } = downgrade;
        self.downgrade = Some(if enabled {
            check_version(&target_version)?;
            DowngradeInfo { target_version, enabled }
        } else {
            DowngradeInfo::default()
        });
        Ok(())
    }
}

fn check_version(version: &str) -> Result<(), Error> {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_version = version.split('.').count() == 3 && version.split('.').all(is_number);
    if is_version { Ok(()) } else { Err(Error::WrongDowngradeVersionFormat) }
}

fn is_false(value: &bool) -> bool {
    !value
}

/// Go encodes an absent list as `null`.
fn null_is_empty<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

mod member_id {
    use quorate_types::MemberId;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(id: &MemberId, to: S) -> Result<S::Ok, S::Error> {
        id.0.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<MemberId, D::Error> {
        u64::deserialize(from).map(MemberId)
    }
}

mod member_ids {
    use quorate_types::MemberId;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(ids: &[MemberId], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(ids.iter().map(|id| id.0))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<MemberId>, D::Error> {
        Ok(Vec::<u64>::deserialize(from)?.into_iter().map(MemberId).collect())
    }
}
