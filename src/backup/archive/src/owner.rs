//! The record that says which cluster may write to an archive, and delete there.
//!
//! It names a lineage and peer URLs, because neither is enough: a clone has the lineage of its original, and a cluster
//! that was bootstrapped on empty volumes has the URLs of the lost one. Only an operator changes the owner: with
//! `quorateutl archive take-over`, or with a restore or a forced start at the owner's own address.
//!
//! Some stores replace no object, so each change is written under a higher name, and the highest name counts.

use quorate_types::ClusterId;
use quorate_types::lineage::Lineage;

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::format::{self, Version};
use crate::names::{OWNER, SeriesId};

/// Whose data a cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of its lineage; 0 if it is unknown, as beside members of etcd.
    pub lineage: u64,
}

impl Identity {
    /// False if the two certainly differ.
    pub(crate) fn may_be(self, other: Self) -> bool {
        self.cluster == other.cluster && (self.lineage == other.lineage || self.lineage == 0 || other.lineage == 0)
    }
}

/// A member that wants to write to an archive.
#[derive(Clone, Debug)]
pub struct Claimant {
    /// The id of its cluster.
    pub cluster: ClusterId,
    /// The lineage of its log.
    pub lineage: Lineage,
    /// The peer URLs in its flags.
    pub advertised: Vec<String>,
    /// The peer URLs of the voters, as its data have them.
    pub voter_urls: Vec<String>,
    /// The peer URLs of the learners, as its data have them.
    pub learner_urls: Vec<String>,
    /// True if no other member votes.
    pub is_only_voter: bool,
    /// True if this process has forced a new cluster, and left other members behind.
    pub was_forced: bool,
}

impl Claimant {
    fn identity(&self) -> Identity {
        Identity { cluster: self.cluster, lineage: self.lineage.id() }
    }

    /// Where the cluster runs. Several voters must reach each other at their stored URLs, but the only voter runs anywhere.
    fn places(&self) -> impl Iterator<Item = &String> {
        self.advertised.iter().chain(self.voter_urls.iter().filter(|_| !self.is_only_voter))
    }

    /// True if the lineage began on empty volumes.
    fn began_empty(&self) -> bool {
        self.lineage.parent() == 0 && self.lineage.may_begin_with(1, 0) && self.knows_its_beginning()
    }

    fn knows_its_beginning(&self) -> bool {
        self.lineage.parent() != 0 || [1, 2].into_iter().any(|revision| !self.lineage.may_begin_with(revision, 0))
    }
}

/// The owner record of an archive. The default belongs to no cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// The number in its name.
    number: u32,
    /// `None` after a takeover, until the member with one of `peer_urls` has entered its cluster.
    pub identity: Option<Identity>,
    /// The peer URLs of the owner's members, sorted.
    pub peer_urls: Vec<String>,
    /// The owner has come by a restore or a forced start, and not by the command.
    is_unasked: bool,
    /// The earlier owners, the oldest first.
    pub(crate) former: Vec<Identity>,
    /// Stands for each `restore` of a desired state with which an owner has served.
    pub restores: Vec<u32>,
}

impl Owner {
    /// Reads the record; `None` if there is none. A damaged record belongs to no cluster.
    pub async fn read(archive: &Archive) -> Result<Option<Self>, ArchiveError> {
        let names = archive.names(OWNER, String::new(), |_| false).await?;
        let Some(name) = names.iter().filter_map(|name| SeriesId::parse(name)).max() else { return Ok(None) };
        let owner = archive.text(&format!("{OWNER}/{name}")).await?.and_then(|text| Self::decode(&text));
        Ok(Some(Self { number: name.number, ..owner.unwrap_or_default() }))
    }

    /// Writes this record in place of the one from which it was made. If two are written at once, one of them wins.
    pub async fn write(&self, archive: &Archive) -> Result<(), ArchiveError> {
        let name = SeriesId { number: self.number.saturating_add(1), salt: archive.rt.random_u64() as u32 };
        let path = format!("{OWNER}/{name}");
        archive.put(&path, format::seal_versioned(&path, Version::Three, &[self.encode().into()])).await
    }

    /// The owner of an archive of release 0.4.0 or older: the cluster of the newest data, at the URLs that it has stored.
    /// `None` if the archive has no data.
    pub(crate) async fn presumed(archive: &Archive, member: &Claimant) -> Result<Option<Self>, ArchiveError> {
        for name in archive.series().await?.into_iter().rev() {
            if !archive.snapshots(name.id).await?.is_empty() {
                let identity = Identity { cluster: name.cluster, lineage: archive.lineage(name.id).await?.id() };
                return Ok(Some(Self {
                    identity: Some(identity),
                    peer_urls: member.voter_urls.clone(),
                    ..Self::default()
                }));
            }
        }
        Ok(None)
    }

    /// True if the cluster of `member` is the owner.
    pub(crate) fn is(&self, member: &Claimant) -> bool {
        // A lineage that has just begun gets its id with its first request.
        let is_newborn = member.lineage.id() == 0 && member.knows_its_beginning();
        self.identity.is_some_and(|own| own.may_be(member.identity()) && !(is_newborn && own.lineage != 0))
            && member.places().any(|url| self.lists(url))
    }

    /// True if an operator has given the archive to the member with these peer URLs.
    pub fn is_offered_to(&self, advertised: &[String]) -> bool {
        self.identity.is_none() && advertised.iter().any(|url| self.lists(url))
    }

    /// True if `member` may enter its cluster as the new owner.
    pub(crate) fn yields_to(&self, member: &Claimant) -> bool {
        // Every machine has the default address.
        let is_owners_place = |url: &String| self.lists(url) && !address(url).starts_with("localhost:");
        // A survivor that was forced before its first request has no parent, like a bootstrap.
        let is_recovered = member.lineage.id() != 0 && (member.was_forced || !member.began_empty());
        match self.identity {
            None => self.is_offered_to(&member.advertised),
            Some(_) => {
                is_recovered && member.places().any(is_owners_place) && !self.former.contains(&member.identity())
            }
        }
    }

    /// True if the cluster of `member` has lost the archive to a recovery of itself. If it has served all the while, that
    /// recovery was a drill or a mistake.
    pub(crate) fn has_displaced(&self, member: &Claimant) -> bool {
        self.is_unasked && self.identity.is_some() && self.former.last() == Some(&member.identity())
    }

    pub(crate) fn lists(&self, url: &str) -> bool {
        self.peer_urls.iter().any(|listed| address(listed) == address(url))
    }

    /// This record after a takeover for the member with `peer_url`.
    #[must_use]
    pub fn offered_to(mut self, peer_url: String) -> Self {
        self.former.extend(self.identity.take());
        Self { peer_urls: vec![peer_url], ..self }
    }

    /// This record with the cluster of `member` as the owner. `restore` stands for that of its desired state; 0 for none.
    pub(crate) fn held_by(&self, member: &Claimant, restore: u32) -> Self {
        let (mut next, mut identity) = (self.clone(), member.identity());
        match self.identity.filter(|own| own.may_be(identity)) {
            Some(own) => identity.lineage = identity.lineage.max(own.lineage),
            None => {
                next.is_unasked = self.identity.is_some() && !self.former.contains(&identity);
                next.former.extend(self.identity);
            }
        }
        next.former.retain(|former| *former != identity);
        next.identity = Some(identity);
        let advertised = if member.is_only_voter { &member.advertised[..] } else { &[] };
        next.peer_urls = [advertised, &member.voter_urls, &member.learner_urls].concat();
        next.peer_urls.sort_unstable();
        next.peer_urls.dedup();
        next.restores.extend(Some(restore).filter(|restore| *restore != 0 && !self.restores.contains(restore)));
        next
    }

    fn encode(&self) -> String {
        let ids = |word: &str, of: &Identity| format!("{word} {} {:x}\n", of.cluster, of.lineage);
        let owner = self.identity.iter().map(|own| ids("owner", own));
        let urls = self.peer_urls.iter().map(|url| format!("peer-url {url}\n"));
        let former = self.former.iter().map(|former| ids("former", former));
        let restores = self.restores.iter().map(|restore| format!("restore {restore:x}\n"));
        let unasked = self.is_unasked.then(|| "came-by recovery\n".to_owned());
        owner.chain(unasked).chain(urls).chain(former).chain(restores).collect()
    }

    fn decode(text: &str) -> Option<Self> {
        let ids = |text: &str| {
            let (cluster, lineage) = text.split_once(' ')?;
            let [cluster, lineage] = [cluster, lineage].map(|id| u64::from_str_radix(id, 16).ok());
            Some(Identity { cluster: ClusterId(cluster?), lineage: lineage? })
        };
        let mut owner = Self::default();
        for line in text.lines() {
            match line.split_once(' ')? {
                ("owner", rest) => owner.identity = Some(ids(rest)?),
                ("came-by", "recovery") => owner.is_unasked = true,
                ("peer-url", url) => owner.peer_urls.push(url.to_owned()),
                ("former", rest) => owner.former.push(ids(rest)?),
                ("restore", number) => owner.restores.push(u32::from_str_radix(number, 16).ok()?),
                _ => return None,
            }
        }
        Some(owner)
    }
}

/// The owner in an operator's words.
impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.identity {
            None if self.peer_urls.is_empty() => return f.write_str("no cluster, because its owner record is damaged"),
            None => f.write_str("the member")?,
            Some(Identity { cluster, lineage: 0 }) => write!(f, "cluster {cluster}")?,
            Some(Identity { cluster, lineage }) => write!(f, "cluster {cluster} with lineage {lineage:x}")?,
        }
        write!(f, " at {}", self.peer_urls.join(", "))
    }
}

/// A URL without its scheme. A member that switches to TLS stays where it is.
fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of the voters at `hosts`. Its lineage began at `revision`, and has the id `id`.
    fn member(hosts: &[&str], revision: i64, parent: u64, id: u64) -> Claimant {
        let mut lineage = Lineage::begin(revision, 3, parent);
        lineage.note(4, 2, id);
        let voter_urls = Vec::from_iter(hosts.iter().map(|host| format!("http://{host}:2380")));
        let (advertised, is_only_voter) = (voter_urls[..1].to_vec(), hosts.len() == 1);
        let (cluster, learner_urls) = (ClusterId(1), Vec::new());
        Claimant { cluster, lineage, advertised, voter_urls, learner_urls, is_only_voter, was_forced: false }
    }

    fn standing(owner: &Owner, member: &Claimant) -> &'static str {
        assert_eq!(Owner::decode(&owner.encode()).as_ref(), Some(owner));
        match (owner.is(member), owner.yields_to(member)) {
            (true, _) => "owns",
            (false, true) => "takes",
            (false, false) => "stays out",
        }
    }

    #[test]
    fn only_a_recovery_at_the_owners_address_takes_the_archive() {
        let owner = Owner::default().held_by(&member(&["a", "b", "c"], 1, 0, 7), 0);
        for (what, member, expected) in [
            ("a new member", member(&["d", "b"], 1, 0, 7), "owns"),
            ("a member that has not learned the id", member(&["d", "b"], 0, 0, 0), "owns"),
            ("the forced survivor", member(&["b"], 1, 7, 8), "takes"),
            ("the same before its first request", member(&["b"], 1, 7, 0), "stays out"),
            ("a survivor that had no request", Claimant { was_forced: true, ..member(&["b"], 1, 0, 8) }, "takes"),
            ("a forced clone", member(&["x"], 1, 7, 8), "stays out"),
            ("a restore", member(&["a", "y", "z"], 50, 0, 8), "takes"),
            ("a drill", member(&["x", "y", "z"], 50, 7, 8), "stays out"),
            ("a bootstrap on empty volumes", member(&["a", "b", "c"], 1, 0, 8), "stays out"),
            ("the same before its first request", member(&["a", "b", "c"], 1, 0, 0), "stays out"),
        ] {
            assert_eq!(standing(&owner, &member), expected, "{what}");
        }
        let (local, drill) = (member(&["localhost"], 1, 0, 7), member(&["localhost"], 50, 7, 8));
        let owner = Owner::default().held_by(&local, 0);
        assert_eq!([&local, &drill].map(|member| standing(&owner, member)), ["owns", "stays out"]);
    }

    #[test]
    fn the_only_voter_is_known_by_its_flags_and_can_announce_a_move() {
        let original = Claimant { learner_urls: vec!["http://l:2380".into()], ..member(&["a"], 1, 0, 7) };
        let owner = Owner::default().held_by(&original, 0);
        let at = |url: &str| Claimant { advertised: vec![url.into()], ..original.clone() };
        assert_eq!([at("http://x:2380"), at("https://a:2380")].map(|it| standing(&owner, &it)), ["stays out", "owns"]);
        let updated = owner.held_by(&Claimant { voter_urls: vec!["http://x:2380".into()], ..original.clone() }, 0);
        assert_eq!(standing(&updated, &member(&["x"], 1, 0, 7)), "owns");
    }

    #[test]
    fn only_a_recovery_without_the_command_displaces_an_owner() {
        let (production, drill) = (member(&["a"], 1, 0, 7), member(&["a"], 50, 7, 8));
        let owner = Owner::default().held_by(&production, 0);
        let taken = owner.held_by(&drill, 0);
        assert_eq!((standing(&taken, &drill), taken.has_displaced(&production)), ("owns", true));
        let back = taken.held_by(&production, 0);
        assert_eq!((standing(&back, &drill), back.has_displaced(&drill)), ("stays out", false));
        assert!(!owner.offered_to("http://a:2380".into()).held_by(&drill, 0).has_displaced(&production));
    }

    #[test]
    fn a_former_owner_returns_only_by_a_takeover() {
        let (old, forced) = (member(&["a", "b", "c"], 50, 0, 7), member(&["c"], 50, 7, 8));
        let owner = Owner::default().held_by(&old, 5).held_by(&forced, 0);
        assert_eq!([&old, &forced].map(|member| standing(&owner, member)), ["stays out", "owns"]);
        let offer = owner.offered_to("http://a:2380".into());
        assert_eq!([&old, &forced].map(|member| standing(&offer, member)), ["takes", "stays out"]);
        let owner = offer.held_by(&old, 5);
        assert_eq!([&old, &forced].map(|member| standing(&owner, member)), ["owns", "stays out"]);
        assert_eq!((owner.former, owner.restores), (vec![forced.identity()], vec![5]));
    }
}
