//! The checker `elections`: at each revision an election has at most one leader, the owner of its oldest key.
//!
//! - A Campaign is served when all older keys of the election are gone. (If the caller's own lease ends meanwhile,
//!   etcd does not report that.)
//! - A Proclaim has put its value at the revision in its response. A Leader call returns the leader at the revision in
//!   its response.
//! - An observer is told of each leader that it finds, and of each value that this leader proclaims, in order.
//! - If a request is refused because there is no leader, or because its key does not lead, this was true at some moment
//!   of the call.

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3electionpb::{CampaignRequest, CampaignResponse, LeaderKey};
use quorate_sim_world::clock::SimTime;

use crate::checkers::case::Truth;
use crate::checkers::{Case, Evidence, decode_row};
use crate::history::election::{ElectionCall, ElectionRequest, ElectionResponse, NO_LEADER, NOT_LEADER, Observation};
use crate::history::{Outcome, queue, revision_of};

/// Checks that clients and observers are told the true leader of an election.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.elections.is_empty() && evidence.observations.is_empty() {
        return Ok(());
    }
    let Ok(truth) = case.truth() else { return Ok(()) };
    let judge = ElectionJudge { evidence, truth };
    for call in &evidence.elections {
        judge.call(call).map_err(|what| format!("{what}: {}", call.describe()))?;
    }
    for observation in &evidence.observations {
        judge.observation(observation).map_err(|what| format!("{what}: {observation:?}"))?;
    }
    Ok(())
}

struct ElectionJudge<'a> {
    evidence: &'a Evidence,
    truth: &'a Truth<'a>,
}

impl ElectionJudge<'_> {
    fn call(&self, call: &ElectionCall) -> Result<(), String> {
        match &call.outcome {
            Outcome::Served(response) => {
                self.truth.check_told(response.revision(), call.start, call.end)?;
                self.judge(call, &call.request, response)
            }
            Outcome::Refused { message, .. } => self.refused(call, message),
            Outcome::Unknown => Ok(()),
        }
    }

    fn judge(&self, call: &ElectionCall, asked: &ElectionRequest, told: &ElectionResponse) -> Result<(), String> {
        let at = told.revision();
        match (asked, told) {
            (ElectionRequest::Campaign(asked), ElectionResponse::Campaign(told)) => self.won(call, asked, told, at),
            (ElectionRequest::Proclaim(asked), ElectionResponse::Proclaim(_)) => {
                let leader = asked.leader.as_ref().ok_or("it was served although it names no leader's key")?;
                let is_proclaimed = |row: &KeyValue| {
                    row.mod_revision == at && row.value == asked.value && row.create_revision == leader.rev
                };
                match self.truth.replay.model.at(&leader.key, at).filter(is_proclaimed) {
                    Some(_) => Ok(()),
                    None => Err(format!("the value was not put at revision {at}")),
                }
            }
            (ElectionRequest::Leader(asked), ElectionResponse::Leader(told)) => {
                let told = decode_row(&told.kv)?;
                match self.first_of(&asked.name, at) {
                    Some(first) if first == told => Ok(()),
                    other => Err(format!("at revision {at} the leader is {other:?}")),
                }
            }
            (ElectionRequest::Resign(asked), ElectionResponse::Resign(_)) => {
                let leader = asked.leader.as_ref().ok_or("it was served although it names no leader's key")?;
                if self.holds(leader, at) { Err(format!("the key is there at revision {at}")) } else { Ok(()) }
            }
            _ => Err("a response to another call".to_owned()),
        }
    }

    /// Checks a successful campaign. `at` is the revision of its response, at which its key was in the queue.
    fn won(
        &self,
        call: &ElectionCall,
        asked: &CampaignRequest,
        response: &CampaignResponse,
        at: i64,
    ) -> Result<(), String> {
        let leader = response.leader.as_ref().ok_or("the response names no leader")?;
        let key = queue::key(&asked.name, asked.lease);
        if (&leader.name, &leader.key, leader.lease) != (&asked.name, &key, asked.lease) {
            return Err("another client leads".to_owned());
        }
        let mine = self.truth.replay.model.at(&key, at).filter(|row| row.create_revision == leader.rev);
        if mine.is_none_or(|row| row.lease != asked.lease) {
            return Err(format!("its key is not there at revision {at}"));
        }
        let turn = self.turn(&asked.name, leader.rev).ok_or("its turn never came")?;
        if self.truth.existence.begun(turn) > call.end {
            return Err(format!("its turn came at revision {turn}, which was made later"));
        }
        Ok(())
    }

    /// The first revision at which all keys that are older than `created` are gone.
    fn turn(&self, name: &[u8], created: i64) -> Option<i64> {
        let rows = self.truth.replay.model.rows_with_prefix(&queue::prefix(name), created);
        let older = rows.into_iter().filter(|row| row.create_revision < created);
        let mut older: Vec<Bytes> = older.map(|row| row.key).collect();
        if older.is_empty() {
            return Some(created);
        }
        for (revision, made) in self.truth.replay.from(created + 1) {
            older.retain(|key| !made.changes.iter().any(|(changed, row)| changed == key && row.is_none()));
            if older.is_empty() {
                return Some(revision);
            }
        }
        None
    }

    fn refused(&self, call: &ElectionCall, message: &str) -> Result<(), String> {
        let mut window = self.truth.replay.among(self.truth.existence.window(call.start, call.end));
        let was_so = match &call.request {
            ElectionRequest::Leader(asked) if message == NO_LEADER => {
                window.any(|revision| self.first_of(&asked.name, revision).is_none())
            }
            ElectionRequest::Proclaim(asked) if message == NOT_LEADER => {
                let leader = asked.leader.as_ref();
                leader.is_none_or(|leader| window.any(|revision| !self.holds(leader, revision)))
            }
            _ => true,
        };
        if was_so { Ok(()) } else { Err("refused, although the reason was false during the whole call".to_owned()) }
    }

    fn observation(&self, observation: &Observation) -> Result<(), String> {
        let mut before: Option<KeyValue> = None;
        for (number, (at, response)) in observation.told.iter().enumerate() {
            let told = decode_row(&response.kv)?;
            let header = revision_of(response.header.as_ref());
            // The first response is as fresh as a linearizable read, unless the observer had to wait for a leader.
            // Later responses are sent when values change.
            let is_read = number == 0 && header > told.mod_revision;
            let since = if is_read { observation.start } else { SimTime::default() };
            self.truth.check_told(header, since, *at)?;
            if header < told.mod_revision {
                return Err(format!("told at revision {header} of a later one, {told:?}"));
            }
            if self.truth.replay.model.at(&told.key, told.mod_revision).as_ref() != Some(&told) {
                return Err(format!("there was no such value, {told:?}"));
            }
            let first = self.first_of(&observation.name, told.mod_revision);
            let was_leader_then = first.is_some_and(|first| first.key == told.key);
            let was_leader_later = self.first_of(&observation.name, header).is_some_and(|first| first == told);
            if !was_leader_then && !was_leader_later {
                return Err(format!("it does not lead, {told:?}"));
            }
            if let Some(before) = &before {
                self.follows(before, &told)?;
            }
            before = Some(told);
        }
        Ok(())
    }

    /// Checks that an observer may be told of `told` right after `before`.
    fn follows(&self, before: &KeyValue, told: &KeyValue) -> Result<(), String> {
        if told.create_revision < before.create_revision {
            return Err(format!("an older leader was told after a newer one, {told:?}"));
        }
        if told.create_revision > before.create_revision {
            return Ok(());
        }
        // After a compaction the observer reads the leader again, and may find the same value.
        let looked_again = self.evidence.compactions().any(|compaction| compaction.revision > before.mod_revision);
        match told.version - before.version {
            1 => Ok(()),
            0.. if looked_again => Ok(()),
            _ => Err(format!("version {} of a value follows version {}, {told:?}", told.version, before.version)),
        }
    }

    /// The oldest key of an election at `revision`: the leader's.
    fn first_of(&self, name: &[u8], revision: i64) -> Option<KeyValue> {
        let rows = self.truth.replay.model.rows_with_prefix(&queue::prefix(name), revision);
        rows.into_iter().min_by_key(|row| row.create_revision)
    }

    fn holds(&self, leader: &LeaderKey, revision: i64) -> bool {
        self.truth.replay.model.at(&leader.key, revision).is_some_and(|row| row.create_revision == leader.rev)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::checkers;
    use crate::checkers::doctored::*;

    const ONE: i64 = LEASES[0];
    const OTHER: i64 = LEASES[1];

    /// First the election has no leader. Then one client leads, proclaims a value and resigns. Then another client
    /// leads.
    fn history() -> DoctoredHistory {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).grant(OTHER, 10).leader("post");
        history.campaign("post", ONE, "a").leader("post").observe("post").told("post").put("k", "1");
        history.proclaim(ONE, "b").told("post").leader("post").put("k", "2").resign(ONE).leader("post");
        history.campaign("post", OTHER, "c").told("post").leader("post").read_all();
        history
    }

    fn must_say(what: &str, falsify: impl FnOnce(&mut DoctoredHistory)) {
        let mut history = history();
        falsify(&mut history);
        let said = check(&Case::of(&history.evidence())).expect_err(what);
        assert!(said.contains(what), "{said}");
    }

    fn header_of(response: &mut ElectionResponse) -> &mut quorate_proto::etcdserverpb::ResponseHeader {
        let header = match response {
            ElectionResponse::Campaign(response) => &mut response.header,
            ElectionResponse::Proclaim(response) => &mut response.header,
            ElectionResponse::Leader(response) => &mut response.header,
            ElectionResponse::Resign(response) => &mut response.header,
        };
        header.as_mut().expect("responses have headers")
    }

    fn response_of(history: &mut DoctoredHistory, number: usize) -> &mut ElectionResponse {
        let Outcome::Served(response) = &mut history.elections[number].outcome else {
            panic!("call {number} was refused")
        };
        response
    }

    /// The positions of the calls in `history()`.
    const CAMPAIGN: usize = 1;
    const LEADER: usize = 2;
    const PROCLAIM: usize = 3;
    const RESIGN: usize = 5;
    const NOBODY: usize = 6;

    #[test]
    fn a_true_history_passes_every_checker() {
        assert_eq!(checkers::judge(&history().evidence()), []);
    }

    #[test]
    fn two_leaders_are_reported() {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).grant(OTHER, 10).campaign("post", ONE, "a").campaign("post", OTHER, "b");
        let judged = |history: &DoctoredHistory| check(&Case::of(&history.evidence()));
        assert!(judged(&history).unwrap_err().contains("its turn never came"));
        history.put("k", "1").resign(ONE);
        assert!(judged(&history).unwrap_err().contains("its turn came at revision 5, which was made later"));
        history.elections[1].end = history.elections[2].end;
        assert_eq!(judged(&history), Ok(()));
        // If the caller's own key is gone by then, the campaign still succeeds.
        history.end_lease(OTHER);
        assert_eq!(judged(&history), Ok(()));
    }

    #[test]
    fn a_campaign_that_is_won_with_a_wrong_key_is_reported() {
        must_say("another client leads", |history| {
            let ElectionResponse::Campaign(response) = response_of(history, CAMPAIGN) else { panic!("not a campaign") };
            response.leader.as_mut().unwrap().lease = OTHER;
        });
        must_say("its key is not there at revision 2", |history| {
            let ElectionResponse::Campaign(response) = response_of(history, CAMPAIGN) else { panic!("not a campaign") };
            response.leader.as_mut().unwrap().rev += 1;
        });
    }

    #[test]
    fn proclamations_and_resignations_that_were_not_made_are_reported() {
        must_say("the value was not put at revision 3", |history| {
            header_of(response_of(history, PROCLAIM)).revision -= 1;
            history.elections[PROCLAIM].start = SimTime::default();
        });
        must_say("the key is there at revision 5", |history| {
            header_of(response_of(history, RESIGN)).revision -= 1;
        });
    }

    #[test]
    fn wrong_and_stale_leaders_are_reported() {
        must_say("at revision 4 the leader is", |history| {
            let before = response_of(history, LEADER).clone();
            let ElectionResponse::Leader(before) = before else { panic!("not a leader") };
            let ElectionResponse::Leader(later) = response_of(history, LEADER + 2) else { panic!("not a leader") };
            later.kv = before.kv;
        });
        must_say("a stale response", |history| {
            let before = response_of(history, LEADER).clone();
            *response_of(history, LEADER + 2) = before;
        });
        must_say("the reason was false during the whole call", |history| {
            history.elections[LEADER].outcome = history.elections[NOBODY].outcome.clone();
        });
        must_say("the reason was false during the whole call", |history| {
            let refused = Outcome::Refused { code: 2, message: NOT_LEADER.to_owned() };
            history.elections.push(ElectionCall { outcome: refused, ..history.elections[PROCLAIM].clone() });
        });
    }

    #[test]
    fn wrong_responses_to_an_observer_are_reported() {
        let told = |history: &mut DoctoredHistory, number: usize| history.observations[0].told[number].clone();
        must_say("version 2 of a value follows version 2", |history| {
            let again = told(history, 1);
            history.observations[0].told.insert(1, again);
        });
        must_say("an older leader", |history| {
            let (at, _) = told(history, 2);
            let (_, mut older) = told(history, 0);
            older.header.as_mut().unwrap().revision = 6;
            history.observations[0].told.push((at, older));
        });
        must_say("there was no such value", |history| {
            let told = &mut history.observations[0].told[1].1;
            let mut row = decode_row(&told.kv).unwrap();
            row.value = "x".into();
            told.kv = row.encode_to_vec().into();
        });
        must_say("told at revision 3 of a later one", |history| {
            history.observations[0].told[1].1.header.as_mut().unwrap().revision = 3;
        });
        must_say("a stale response", |history| {
            let late = Observation { start: SimTime::from_nanos(1_000_000_000), ..history.observations[0].clone() };
            history.observations.push(Observation { told: late.told[..1].to_vec(), ..late });
            history.observations[1].told[0].1.header.as_mut().unwrap().revision = 3;
        });
        // The observer begins one revision too late.
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 10).campaign("post", ONE, "a").observe("post").told("post");
        history.proclaim(ONE, "b").proclaim(ONE, "c").told("post");
        let said = check(&Case::of(&history.evidence())).unwrap_err();
        assert!(said.contains("version 3 of a value follows version 1"), "{said}");
        history.compact(3);
        assert_eq!(check(&Case::of(&history.evidence())), Ok(()), "what it missed may be compacted");
    }

    #[test]
    fn the_earliest_call_that_may_have_ended_a_leadership_counts() {
        let mut history = DoctoredHistory::default();
        history.grant(ONE, 1).campaign("post", ONE, "a").wait_ms(3000).end_lease(ONE).proclaim(ONE, "b");
        history.elections[1].outcome = Outcome::Refused { code: 2, message: NOT_LEADER.to_owned() };
        // This client resigns although it does not lead. The same deletion could also have been the end of its
        // leadership.
        history.resign(ONE).read_all();
        assert_eq!(checkers::judge(&history.evidence()), []);
    }

    #[test]
    fn a_write_of_the_service_needs_a_call() {
        let mut history = history();
        history.elections.remove(PROCLAIM);
        let found = checkers::judge(&history.evidence());
        assert!(found[0].what.contains("no requested write made revision 4"), "{found:?}");
    }
}
