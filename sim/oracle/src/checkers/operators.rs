//! The checker `operators`: what a member tells an operator about itself is true.
//!
//! - A running member has applied everything that it had applied before, even after a crash. So its revision, its term
//!   and its indexes never go back. Its status is never behind its earlier responses to clients. Exception: the commit
//!   index is not synced, so after a start a member may lack the last entries until it has had a leader.
//! - All members name the same leader for a term.
//! - At the same revision, and with the same compaction, all members have the same hash. Exception, as in etcd: if no
//!   key exists at that revision, a compaction at that revision may give a second hash.
//! - A successful MoveLeader means that the chosen member has led.
//! - An accepted downgrade goes down by a single version.

use std::collections::BTreeMap;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::net::MachineId;
use quorate_sim_world::release::{Installed, Minor};
use quorate_types::Error;

use super::monotonic::never_falls;
use super::{Case, judges};
use crate::history::operator::{OperatorCall, OperatorRequest, OperatorResponse};
use crate::history::{KvResponse, Operation, revision_of};

/// The response to a Status call.
struct StatusCall<'a> {
    call: &'a OperatorCall,
    status: &'a pb::StatusResponse,
    /// True if neither this status nor an earlier one of its process names a leader.
    is_starting: bool,
}

/// Reads one number from a status.
type StatusNumber = fn(&pb::StatusResponse) -> u64;

/// The numbers in a member's status that never fall.
const RISING: &[(&str, StatusNumber)] = &[
    ("revision", |status| revision(status) as u64),
    ("term", |status| status.raft_term),
    ("committed index", |status| status.raft_index),
    ("applied index", |status| status.raft_applied_index),
];

/// Checks that members tell operators the truth about themselves.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    let mut by_member: BTreeMap<(u64, SimTime), Vec<StatusCall>> = BTreeMap::new();
    let mut hashes: BTreeMap<(i64, i64), Vec<(u32, &OperatorCall)>> = BTreeMap::new();
    for call in &evidence.operators {
        let wrong = |what: String| Err(format!("{what}: {}", call.describe()));
        match call.response() {
            Some(OperatorResponse::Status(status)) => {
                // The witness forgets the leaders of lost terms. At a scenario's loss it forgets all but the last.
                let is_known = evidence.losses.is_empty()
                    || (evidence.kept_until.is_some() && evidence.losses.iter().all(|loss| loss.at < call.start));
                if let Err(what) = plausible(status)
                    .and_then(|()| leads(status, &evidence.leaders, is_known))
                    .and_then(|()| is_release(status, &evidence.installed, call))
                {
                    return wrong(what);
                }
                if let (Ok(truth), Some(header)) = (case.truth(), &status.header)
                    && let Err(what) = truth.check_made(header.revision, call.end)
                {
                    return wrong(what);
                }
                let member = status.header.as_ref().map_or(0, |header| header.member_id);
                // A member whose volume has gone back begins anew.
                let mut rollbacks = evidence.rollbacks.iter().filter(|(machine, _)| *machine == call.request.machine);
                let since = rollbacks.rfind(|(_, at)| *at <= call.end).map_or(SimTime::default(), |(_, at)| *at);
                if since <= call.start {
                    let earlier = by_member.entry((member, since)).or_default();
                    let start =
                        evidence.installed.iter().rfind(|it| it.machine == call.request.machine && it.at <= call.end);
                    let had_leader = |told: &StatusCall| {
                        told.status.leader != 0 && start.is_none_or(|start| told.call.start >= start.at)
                    };
                    let is_starting = status.leader == 0 && !earlier.iter().any(had_leader);
                    earlier.push(StatusCall { call, status, is_starting });
                }
            }
            Some(OperatorResponse::HashKv(response)) => {
                let known = hashes.entry((response.hash_revision, response.compact_revision)).or_default();
                if known.iter().any(|(hash, _)| *hash == response.hash) {
                    continue;
                }
                known.push((response.hash, call));
                if known.len() > 1 && known.len() > hashes_max(case, response.hash_revision) {
                    return wrong(format!("another hash than in {}", known[0].1.describe()));
                }
            }
            Some(OperatorResponse::MoveLeader(led)) => {
                if let OperatorRequest::MoveLeader(asked) = &call.request.request
                    && !led.contains(&asked.target_id)
                {
                    return wrong(format!("{:x} has not led", asked.target_id));
                }
            }
            Some(OperatorResponse::Downgrade(response)) => {
                if let OperatorRequest::Downgrade(asked) = &call.request.request
                    && asked.action() != DowngradeAction::Cancel
                    && !is_a_step(&asked.version, &response.version)
                {
                    return wrong("this is not one version below the one that the cluster speaks".to_owned());
                }
            }
            _ => {}
        }
    }
    for ((member, since), statuses) in &by_member {
        let told = ToldRevisions::of(evidence.operations.iter().filter(|operation| operation.start >= *since));
        for status in statuses.iter().filter(|status| judges!("operators: statuses", !status.is_starting)) {
            let newest = told.newest(*member, status.call.start);
            if newest > revision(status.status) {
                let call = status.call.describe();
                return Err(format!("that member had told clients a higher revision, {newest}: {call}"));
            }
        }
    }
    for statuses in by_member.values() {
        for (name, figure) in RISING {
            let bound = statuses.iter().filter(|told| *name == "term" || !told.is_starting);
            never_falls(name, bound.map(|told| (told.call, figure(told.status))))?;
        }
    }
    Ok(())
}

/// How many different hashes there can be at `revision` with the same compaction. See the head of
/// `src/core/store/src/hash_kv/mod.rs`.
fn hashes_max(case: &Case, revision: i64) -> usize {
    match case.truth() {
        Ok(truth) if truth.replay.model.rows_with_prefix(b"", revision).is_empty() => 2,
        _ => 1,
    }
}

fn revision(status: &pb::StatusResponse) -> i64 {
    revision_of(status.header.as_ref())
}

/// For each member the revisions that it told clients, with the time. Each entry holds the highest revision so far.
struct ToldRevisions(BTreeMap<u64, Vec<(SimTime, i64)>>);

impl ToldRevisions {
    fn of<'a>(operations: impl Iterator<Item = &'a Operation>) -> Self {
        let mut told: BTreeMap<u64, Vec<(SimTime, i64)>> = BTreeMap::new();
        for operation in operations {
            if let Some(header) = operation.response().and_then(KvResponse::header) {
                told.entry(header.member_id).or_default().push((operation.end, header.revision));
            }
        }
        for told in told.values_mut() {
            told.sort_unstable();
            for index in 1..told.len() {
                told[index].1 = told[index].1.max(told[index - 1].1);
            }
        }
        Self(told)
    }

    /// The highest revision that the member had told clients before `at`.
    fn newest(&self, member: u64, at: SimTime) -> i64 {
        let told = self.0.get(&member).map_or(&[][..], Vec::as_slice);
        let before = told.partition_point(|(end, _)| *end < at);
        before.checked_sub(1).map_or(0, |last| told[last].1)
    }
}

/// True if the cluster speaks the version after `target`, or has already gone down to `target`.
fn is_a_step(target: &str, spoken: &str) -> bool {
    match (Minor::of(target), Minor::of(spoken)) {
        (Some(target), Some(spoken)) => spoken == target || spoken == target.after(),
        _ => false,
    }
}

/// Checks that the numbers of a status agree with each other.
fn plausible(status: &pb::StatusResponse) -> Result<(), String> {
    let is_leaderless = status.errors.iter().any(|error| error == Error::NoLeader.message());
    let conditions = [
        (status.raft_applied_index <= status.raft_index, "more is applied than committed"),
        (status.db_size > 0, "the database has no size"),
        (status.db_size_in_use <= status.db_size, "more of the database is in use than there is"),
        (is_leaderless == (status.leader == 0), "the errors and the leader contradict each other"),
    ];
    conditions.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, what)| Err((*what).to_owned()))
}

/// Checks that a status names the leader of its term. After a declared loss some leaders are unknown.
fn leads(status: &pb::StatusResponse, leaders: &BTreeMap<u64, u64>, all_are_known: bool) -> Result<(), String> {
    let leader = leaders.get(&status.raft_term);
    match leader {
        _ if status.leader == 0 || !judges!("operators: leaders", all_are_known || leader.is_some()) => Ok(()),
        Some(leader) if *leader == status.leader => Ok(()),
        Some(leader) => Err(format!("{leader:x} leads in that term")),
        None => Err("no member has led in that term".to_owned()),
    }
}

/// Checks that the member tells the release that was installed on its machine.
fn is_release(status: &pb::StatusResponse, installed: &[Installed], call: &OperatorCall) -> Result<(), String> {
    let releases = releases(installed, call.request.machine, call.start, call.end);
    match releases.is_empty() || releases.contains(&status.version.as_str()) {
        true => Ok(()),
        false => Err(format!("the member is of release {}", releases.join(" or "))),
    }
}

/// The releases of the processes that ran on `machine` between `start` and `end`.
fn releases(installed: &[Installed], machine: MachineId, start: SimTime, end: SimTime) -> Vec<&'static str> {
    let mut releases = Vec::new();
    for new in installed.iter().filter(|new| new.machine == machine && new.at <= end) {
        if new.at <= start {
            releases.clear();
        }
        releases.extend(new.release);
    }
    releases
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::super::doctored::DoctoredHistory;
    use super::*;
    use crate::history::Outcome;
    use crate::history::operator::AddressedRequest;

    fn call(at_ms: u64, request: OperatorRequest, response: OperatorResponse) -> OperatorCall {
        let at = |ms: u64| SimTime::from_nanos(ms * 1_000_000);
        let request = AddressedRequest { machine: 1, request };
        OperatorCall { client: 1, start: at(at_ms), end: at(at_ms + 1), request, outcome: Outcome::Served(response) }
    }

    fn status(at_ms: u64, change: impl FnOnce(&mut pb::StatusResponse)) -> OperatorCall {
        let mut status = pb::StatusResponse {
            header: Some(pb::ResponseHeader { member_id: 7, revision: 1, ..Default::default() }),
            version: "3.7.1".to_owned(),
            db_size: 10,
            db_size_in_use: 10,
            leader: 7,
            raft_term: 2,
            raft_index: 5,
            raft_applied_index: 5,
            ..Default::default()
        };
        change(&mut status);
        call(at_ms, OperatorRequest::Status, OperatorResponse::Status(Box::new(status)))
    }

    fn judged(operators: Vec<OperatorCall>) -> Result<(), String> {
        let installed = vec![
            Installed { at: SimTime::default(), machine: 1, release: Some("3.7.1") },
            Installed { at: SimTime::from_nanos(9_000_000_000), machine: 1, release: Some("3.8.0") },
        ];
        let evidence =
            Evidence { operators, installed, leaders: BTreeMap::from([(2, 7), (3, 8)]), ..Evidence::default() };
        check(&Case::of(&evidence))
    }

    #[test]
    fn a_status_that_cannot_be_true_is_reported() {
        assert_eq!(judged(vec![status(1, |_| {}), status(3, |status| status.raft_index = 6)]), Ok(()));
        let told = |change: fn(&mut pb::StatusResponse)| judged(vec![status(1, change)]).unwrap_err();
        assert!(told(|status| status.raft_applied_index = 6).contains("more is applied"));
        assert!(told(|status| status.db_size_in_use = 11).contains("in use"));
        assert!(told(|status| status.leader = 0).contains("errors"));
        assert!(told(|status| status.leader = 8).contains("7 leads"));
        assert!(told(|status| status.raft_term = 4).contains("no member has led"));
        assert!(told(|status| status.version = "3.8.0".to_owned()).contains("release 3.7.1"));
        assert!(told(|status| status.header.as_mut().unwrap().revision = 2).contains("revision 2"));
        assert!(judged(vec![status(9001, |_| {})]).unwrap_err().contains("release 3.8.0"));
    }

    #[test]
    fn a_number_of_a_status_that_goes_back_is_reported() {
        for lowered in [
            |status: &mut pb::StatusResponse| status.raft_applied_index = 4,
            |status: &mut pb::StatusResponse| (status.raft_index, status.raft_applied_index) = (4, 4),
            |status: &mut pb::StatusResponse| status.header.as_mut().unwrap().revision = 0,
        ] {
            let said = judged(vec![status(1, |_| {}), status(3, lowered)]).unwrap_err();
            assert!(said.contains("went back"), "{said}");
        }
    }

    #[test]
    fn only_a_start_excuses_a_lower_index_and_only_without_a_leader() {
        let behind = |at_ms, leader| {
            status(at_ms, |status| {
                (status.raft_index, status.raft_applied_index, status.leader) = (4, 4, leader);
                status.errors.extend((leader == 0).then(|| Error::NoLeader.message().to_owned()));
                status.version = if at_ms > 9000 { "3.8.0" } else { "3.7.1" }.to_owned();
            })
        };
        assert_eq!(judged(vec![status(1, |_| {}), behind(9001, 0)]), Ok(()));
        for late in [behind(3, 0), behind(9001, 7)] {
            assert!(judged(vec![status(1, |_| {}), late]).unwrap_err().contains("went back"));
        }
    }

    #[test]
    fn a_member_that_is_behind_its_own_responses_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1");
        let evidence = |revision| {
            let behind = status(100, |status| {
                (status.header.as_mut().unwrap().revision, status.header.as_mut().unwrap().member_id) = (revision, 2);
            });
            Evidence { operators: vec![behind], leaders: BTreeMap::from([(2, 7)]), ..history.evidence() }
        };
        assert_eq!(check(&Case::of(&evidence(2))), Ok(()));
        assert!(check(&Case::of(&evidence(1))).unwrap_err().contains("told clients a higher revision"));
    }

    #[test]
    fn a_downgrade_over_two_versions_is_reported() {
        let allowed = |target: &str, spoken: &str| {
            let request = OperatorRequest::Downgrade(pb::DowngradeRequest { version: target.to_owned(), action: 0 });
            let response = pb::DowngradeResponse { version: spoken.to_owned(), ..Default::default() };
            judged(vec![call(1, request, OperatorResponse::Downgrade(response))])
        };
        assert_eq!(allowed("3.6", "3.7"), Ok(()));
        assert_eq!(allowed("3.6.0", "3.6"), Ok(()), "it has gone down since");
        assert!(allowed("3.5", "3.7").unwrap_err().contains("not one version below"));
    }

    #[test]
    fn different_hashes_and_a_leader_that_did_not_change_are_reported() {
        let hash = |at_ms, compact_revision, hash| {
            let response = pb::HashKvResponse { header: None, hash, compact_revision, hash_revision: 9 };
            call(at_ms, OperatorRequest::HashKv(pb::HashKvRequest { revision: 9 }), OperatorResponse::HashKv(response))
        };
        let mut history = DoctoredHistory::default();
        for count in 0..8 {
            history.put("a", &count.to_string());
        }
        let judged_with =
            |history: &DoctoredHistory, operators| check(&Case::of(&Evidence { operators, ..history.evidence() }));
        assert_eq!(judged_with(&history, vec![hash(1, 2, 5), hash(3, 2, 5), hash(5, 3, 6)]), Ok(()));
        let differs = vec![hash(1, 2, 5), hash(3, 2, 6)];
        assert!(judged_with(&history, differs.clone()).unwrap_err().contains("another hash"));
        let mut without_keys = DoctoredHistory::default();
        for count in 0..7 {
            without_keys.put("a", &count.to_string());
        }
        without_keys.delete("a");
        assert_eq!(judged_with(&without_keys, differs.clone()), Ok(()));
        let three = [differs, vec![hash(5, 2, 7)]].concat();
        assert!(judged_with(&without_keys, three).unwrap_err().contains("another hash"));
        let moved = |led: &[u64]| {
            let request = OperatorRequest::MoveLeader(pb::MoveLeaderRequest { target_id: 8 });
            judged(vec![call(1, request, OperatorResponse::MoveLeader(led.to_vec()))])
        };
        assert_eq!(moved(&[7, 8]), Ok(()));
        assert!(moved(&[7]).unwrap_err().contains("8 has not led"));
    }
}
