//! Reads what the files of a stopped member hold, so that it can be compared before and after a chore.

use std::collections::BTreeMap;

use quorate_member::MemberConfig;
use quorate_member::offline::StoppedMember;
use quorate_runtime::Rt;
use quorate_sim_oracle::history::holdings::{Comparison, Holdings};
use quorate_types::Revision;

use super::Outcome;

/// The parts that a new cluster takes over.
const DATA: [&str; 4] = ["keys", "leases", "users and roles", "alarms"];

/// What a chore must keep.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Parts {
    All,
    Data,
}

pub(super) fn compare(chore: String, before: &Holdings, after: &Holdings, parts: Parts) -> Comparison {
    let [before, after] = [before, after].map(|holdings| {
        let mut kept = holdings.clone();
        kept.0.retain(|part, _| parts == Parts::All || DATA.contains(part));
        kept
    });
    Comparison { chore, before, after }
}

/// Opens the member's files. What a start would repair is repaired in memory only, so the tools meet it too.
pub(super) fn look(rt: &Rt, config: &MemberConfig) -> Outcome<StoppedMember> {
    Ok(StoppedMember::open(&quorate_utl::read_only(rt), config)?)
}

pub(super) fn cluster(holdings: &Holdings) -> Option<&str> {
    Some(holdings.0.get("ids")?.split_once(" in ")?.1)
}

pub(super) fn read(rt: &Rt, config: &MemberConfig) -> Outcome<Holdings> {
    let member = look(rt, config)?;
    let view = member.store.reader().view();
    let (hash, auth, conf_state) = (view.hash_kv(Revision(0))?, view.auth(), view.conf_state());
    let sorted = |ids: &[u64]| ids.iter().copied().collect::<std::collections::BTreeSet<_>>();
    let later = member.entries.iter().filter(|entry| entry.index() > view.applied().0.0);
    let later: Vec<_> = later.map(|entry| (entry.index(), entry.term(), crc32c::crc32c(entry.data()))).collect();
    // A term that only the database knows has no vote.
    let vote = (member.hard_state.vote() != 0).then(|| (member.hard_state.term(), member.hard_state.vote()));
    Ok(Holdings(BTreeMap::from([
        ("keys", format!("{} with {hash:?}", view.key_count())),
        ("leases", format!("{:?}", view.leases())),
        (
            "users and roles",
            format!(
                "{:?}",
                (auth.is_enabled(), auth.revision(), Vec::from_iter(auth.users()), Vec::from_iter(auth.roles()))
            ),
        ),
        ("alarms", format!("{:?}", view.alarms())),
        ("members", format!("{:?}, and removed {:?}", view.members(), view.removed())),
        ("voters and learners", format!("{:x?}", [&conf_state.voters, &conf_state.learners].map(|ids| sorted(ids)))),
        ("cluster's version", format!("{:?}", (view.cluster_version(), view.downgrade_target()))),
        ("v2 keys", format!("{:?} at index {}", view.v2_key_count(), view.v2_index())),
        ("ids", format!("{} in {}", member.id, member.cluster_id)),
        ("term and vote", format!("{vote:?}")),
        ("log", format!("{:?}, then {later:?}", view.applied())),
    ])))
}
