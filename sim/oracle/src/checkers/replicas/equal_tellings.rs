//! The checker `equal_tellings`: at the end of a run all members give clients the same responses about the cluster, and
//! each reports its own name and URLs correctly. After a restart of all members the responses are the same, except that
//! leases may have ended.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use crate::checkers::Case;

/// One member's responses about the cluster: its members, alarms, version and leases.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Telling {
    /// The name with which the member was started.
    pub by: String,
    /// The member's id.
    pub id: u64,
    /// The client URLs with which the member was started.
    pub client_urls: Vec<String>,
    /// True if all members were restarted before this response.
    pub after_restart: bool,
    /// The list of members.
    pub members: Vec<pb::Member>,
    /// The active alarms.
    pub alarms: Vec<pb::AlarmMember>,
    /// The cluster version.
    pub cluster_version: Option<String>,
    /// Each lease with its granted time in seconds, and its keys.
    pub leases: BTreeMap<i64, (i64, Vec<Bytes>)>,
}

impl Telling {
    /// True if the member tells its own name and URLs correctly.
    pub fn is_true(&self) -> bool {
        let own = self.members.iter().find(|member| member.id == self.id);
        own.is_some_and(|own| own.name == self.by && own.client_ur_ls == self.client_urls)
    }

    /// True if another member, asked at the same moment, tells the same.
    fn agrees(&self, other: &Self) -> bool {
        (&self.members, &self.alarms, &self.cluster_version, &self.leases)
            == (&other.members, &other.alarms, &other.cluster_version, &other.leases)
    }

    /// True if these responses are allowed after a restart of all members. `before` has the responses from before the
    /// restart.
    fn may_follow(&self, before: &Self) -> bool {
        let is_known = |(id, lease): (&i64, &(i64, Vec<Bytes>))| before.leases.get(id) == Some(lease);
        (&self.members, &self.cluster_version) == (&before.members, &before.cluster_version)
            && self.leases.iter().all(is_known)
    }
}

/// Checks that all members tell clients the same about the cluster.
pub fn check(case: &Case) -> Result<(), String> {
    let tellings = &case.evidence.tellings;
    if let Some(wrong) = tellings.iter().find(|telling| !telling.is_true()) {
        return Err(format!("a member tells a wrong name or wrong URLs of itself: {wrong:?}"));
    }
    let of = |after_restart| tellings.iter().filter(move |telling| telling.after_restart == after_restart);
    for after_restart in [false, true] {
        let Some(first) = of(after_restart).next() else { continue };
        if let Some(other) = of(after_restart).find(|other| !other.agrees(first)) {
            return Err(format!("members tell different things: {first:?}, but {other:?}"));
        }
    }
    match (of(false).next(), of(true).next()) {
        (Some(before), Some(after)) if !after.may_follow(before) => {
            Err(format!("after a restart of all members they tell {after:?}, and before {before:?}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Evidence;

    fn member(id: u64) -> pb::Member {
        let client_urls = vec![format!("http://{id}")];
        pb::Member { id, name: format!("m{id}"), client_ur_ls: client_urls, ..Default::default() }
    }

    /// The responses of two members, before and after a restart of both.
    fn tellings() -> Vec<Telling> {
        let telling = |(id, after_restart)| Telling {
            by: format!("m{id}"),
            id,
            client_urls: member(id).client_ur_ls,
            after_restart,
            members: vec![member(1), member(2)],
            alarms: vec![pb::AlarmMember { member_id: 1, alarm: 1 }],
            cluster_version: Some("3.7.0".to_owned()),
            leases: BTreeMap::from([(7, (10, vec!["a".into(), "b".into()])), (8, (20, Vec::new()))]),
        };
        [(1, false), (2, false), (1, true), (2, true)].map(telling).into()
    }

    fn verdict(tellings: Vec<Telling>) -> Result<(), String> {
        check(&Case::of(&Evidence { tellings, ..Evidence::default() }))
    }

    type Falsify = fn(&mut Telling);

    #[test]
    fn a_member_that_tells_something_else_is_reported() {
        assert_eq!(verdict(tellings()), Ok(()));
        let falsified: [Falsify; 5] = [
            |telling| telling.members[0].is_learner = true,
            |telling| telling.alarms.truncate(0),
            |telling| telling.cluster_version = None,
            |telling| telling.leases.get_mut(&7).unwrap().0 = 11,
            |telling| drop(telling.leases.get_mut(&7).unwrap().1.pop()),
        ];
        for falsify in falsified {
            for place in [1, 3] {
                let mut tellings = tellings();
                falsify(&mut tellings[place]);
                assert!(verdict(tellings).unwrap_err().contains("different things"));
            }
        }
        let mut renamed = tellings();
        renamed[1].members[1].name.clear();
        assert!(verdict(renamed).unwrap_err().contains("of itself"));
    }

    #[test]
    fn state_that_all_members_lose_over_a_restart_is_reported_but_a_lease_may_end() {
        let after = |falsify: Falsify| {
            let mut tellings = tellings();
            tellings[2..].iter_mut().for_each(falsify);
            verdict(tellings)
        };
        assert_eq!(after(|telling| drop(telling.leases.remove(&7))), Ok(()));
        let falsified: [Falsify; 4] = [
            |telling| telling.members[0].is_learner = true,
            |telling| telling.cluster_version = None,
            |telling| telling.leases.get_mut(&7).unwrap().0 = 11,
            |telling| drop(telling.leases.insert(9, (1, Vec::new()))),
        ];
        for falsify in falsified {
            assert!(after(falsify).unwrap_err().contains("after a restart of all"));
        }
    }
}
