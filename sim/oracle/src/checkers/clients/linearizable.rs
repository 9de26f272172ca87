//! The checker `linearizable`: a single store that executes one request at a time could have given all responses.
//! Responses contain revisions, so the order need not be searched.
//!
//! 1. The writes are replayed in the order of their revisions (see [`Replay`]). The model must give every response,
//!    byte for byte.
//! 2. Every read is served at the revision in its header. The model must give the same response there.
//! 3. Real time must agree. No response depends on a write that had not begun. No linearizable response misses a write
//!    that was served before the call began. If write A was served before write B began, B does not get a lower
//!    revision than A.
//!
//! A refusal contains no revision. It must be correct at some revision between the last write that was served before
//! the call began and the last write that began before the call ended. Compactions are judged by time, too: a read that
//! begins after a compaction cannot see the compacted revisions, and a request is refused as compacted only if a
//! compaction that explains this had begun.
//!
//! If a majority of the members is lost for good, one of them may have refused a request because of a compaction that
//! was lost with them.

use std::collections::BTreeSet;

use quorate_sim_world::clock::SimTime;
use quorate_sim_world::loss::DeclaredLoss;
use quorate_types::Error;

use crate::checkers::Case;
use crate::checkers::case::Truth;
use crate::checkers::replay::{FIRST_WRITE, bare, wrong_response};
use crate::history::access::is_about_rights;
use crate::history::lease::{attached_to, granted};
use crate::history::{KvOp, KvRequest, KvResponse, Operation, Outcome, is_filled};

/// Checks that the responses of the KV service are linearizable.
pub fn check(case: &Case) -> Result<(), String> {
    let evidence = case.evidence;
    if evidence.lacks_revisions {
        return Ok(());
    }
    let judge = KvJudge { truth: case.truth()?, granted: granted(&evidence.leases), losses: &evidence.losses };
    judge.writes_agree_with_time()?;
    for operation in &evidence.operations {
        match &operation.outcome {
            Outcome::Served(response) => {
                check_header(operation, response)?;
                if operation.written_revision().is_none() {
                    judge.check_read(operation, response)?;
                }
            }
            Outcome::Refused { message, .. } => judge.check_refusal(operation, message)?,
            Outcome::Unknown => {}
        }
    }
    Ok(())
}

fn check_header(operation: &Operation, response: &KvResponse) -> Result<(), String> {
    if response.header().is_some_and(|header| is_filled(header) && header.revision > 0) {
        Ok(())
    } else {
        Err(format!("a response's header is not filled: {}", operation.describe()))
    }
}

struct KvJudge<'a> {
    truth: &'a Truth<'a>,
    granted: BTreeSet<i64>,
    losses: &'a [DeclaredLoss],
}

impl KvJudge<'_> {
    /// Checks that no write began after a later revision already existed.
    fn writes_agree_with_time(&self) -> Result<(), String> {
        for (revision, write) in self.truth.replay.from(FIRST_WRITE) {
            let there_at = self.truth.existence.by(revision + 1);
            if there_at < write.start {
                return Err(format!(
                    "real time disagrees: {} has revision {revision}, and a later one was there at {there_at}",
                    write.describe()
                ));
            }
        }
        Ok(())
    }

    fn check_read(&self, read: &Operation, response: &KvResponse) -> Result<(), String> {
        let revision = response.revision();
        let since = if read.request.is_serializable() { SimTime::default() } else { read.start };
        let told = self.truth.check_told(revision, since, read.end);
        told.map_err(|what| format!("{what}: {}", read.describe()))?;
        let (expected, changes) = self.truth.replay.model.try_at(&read.request, revision);
        match expected {
            Ok(expected) if changes.is_empty() && expected == bare(response) => {}
            Ok(expected) => return Err(wrong_response(read, &expected)),
            Err(error) => return Err(format!("served, but the model refuses with {error}: {}", read.describe())),
        }
        self.check_not_compacted(read, revision)
    }

    /// Checks that a linearizable read does not see revisions that were compacted before it began, and that no revision
    /// is compacted twice.
    fn check_not_compacted(&self, operation: &Operation, revision: i64) -> Result<(), String> {
        let limit = match &operation.request {
            KvRequest::Range(range) if range.revision > 0 && !range.serializable => range.revision,
            KvRequest::Compact(compact) => compact.revision - 1,
            _ => return Ok(()),
        };
        let is_before = |asked: &&Operation| asked.response().is_some() && asked.end < operation.start;
        let hiding = self.truth.compactions.iter().filter(|compaction| compaction.revision > limit);
        match hiding.filter_map(|compaction| compaction.asked).find(is_before) {
            Some(compaction) => Err(format!(
                "served at revision {revision} although compacted: {} before {}",
                compaction.describe(),
                operation.describe()
            )),
            None => Ok(()),
        }
    }

    /// True if the refusal may be due to something that was lost: the call began before a loss, and ended after the
    /// first lost revision may have existed.
    fn may_rest_on_what_is_lost(&self, refused: &Operation) -> bool {
        let is_over = |loss: &DeclaredLoss| refused.end < self.truth.existence.begun(loss.revision);
        self.losses.iter().any(|loss| refused.start < loss.at && !is_over(loss))
    }

    fn check_refusal(&self, operation: &Operation, message: &str) -> Result<(), String> {
        // The checker `rights` judges refusals about rights, and `prefix_limits` those at a limit.
        if is_about_rights(message) || crate::checkers::prefix_limits::is_about_limits(message) {
            return Ok(());
        }
        if message == Error::Compacted.message() {
            let wanted = match &operation.request {
                KvRequest::Compact(compact) => compact.revision - 1,
                request => oldest_revision_asked(request).unwrap_or(i64::MAX),
            };
            let justified =
                self.truth.may_be_compacted(wanted, operation.end) || self.may_rest_on_what_is_lost(operation);
            return if justified { Ok(()) } else { Err(format!("no compaction explains {}", operation.describe())) };
        }
        // If the lease was ever granted, the refusal is right only if the lease may not have existed during the call.
        // The checker `leases` judges that.
        let attached = attached_to(&operation.request);
        if message == Error::LeaseNotFound.message() && attached.iter().any(|id| self.granted.contains(id)) {
            return Ok(());
        }
        // The revisions at which the request may have been refused.
        let window = self.truth.existence.window(operation.start, operation.end);
        let low = if operation.request.is_serializable() { 1 } else { *window.start() };
        let high = *window.end();
        let refuses = |revision| match self.truth.replay.model.try_at(&operation.request, revision).0 {
            Err(error) => error.message() == message,
            Ok(_) => false,
        };
        if self.truth.replay.among(low..=high).any(refuses) {
            Ok(())
        } else {
            Err(format!("refused without a reason between revisions {low} and {high}: {}", operation.describe()))
        }
    }
}

/// The oldest revision that a read in the request names explicitly.
fn oldest_revision_asked(request: &KvRequest) -> Option<i64> {
    let by_number = request.ops().filter_map(|op| match op {
        KvOp::Range(range) => Some(range.revision),
        KvOp::Put(_) | KvOp::Delete(_) => None,
    });
    // In a transaction, etcd treats a negative revision as compacted. Elsewhere it means the newest, as 0 does.
    let is_txn = matches!(request, KvRequest::Txn(_));
    by_number.filter(|&revision| revision > 0 || (is_txn && revision < 0)).min()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;
    use quorate_proto::etcdserverpb as pb;
    use quorate_proto::mvccpb::KeyValue;

    use super::*;
    use crate::checkers::Evidence;
    use crate::checkers::doctored::*;

    fn verdict(history: &DoctoredHistory) -> Result<(), String> {
        check(&Case::of(&history.evidence()))
    }

    fn long_history() -> DoctoredHistory {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("b", "2").put_both("a", "c", "x3").delete("b").delete("b").read_all();
        history.compact(4).call(KvRequest::Range(pb::RangeRequest { revision: 4, ..everything() }));
        history
    }

    #[test]
    fn a_true_history_passes() {
        assert_eq!(verdict(&long_history()), Ok(()));
    }

    #[test]
    fn every_kind_of_wrong_response_is_reported() {
        type Falsify = fn(&mut KvResponse);
        let falsify: [(&str, Falsify); 5] = [
            ("told of revision 6, but the newest is 5", |response| {
                response.header_mut().as_mut().unwrap().revision += 1
            }),
            ("a response's header is not filled", |response| response.header_mut().as_mut().unwrap().member_id = 0),
            ("a wrong response", |response| {
                if let KvResponse::Range(range) = response {
                    range.count += 1;
                }
            }),
            ("a wrong response", |response| {
                if let KvResponse::Range(range) = response {
                    range.kvs.reverse();
                }
            }),
            ("a wrong response", |response| {
                if let KvResponse::Range(range) = response {
                    let mut row = range.kvs[0].to_vec();
                    *row.last_mut().unwrap() ^= 1;
                    range.kvs[0] = row.into();
                }
            }),
        ];
        for (report, falsify) in falsify {
            let mut history = long_history();
            history.doctor_last(falsify);
            let said = verdict(&history).unwrap_err();
            assert!(said.contains(report), "{said}");
        }
    }

    #[test]
    fn a_stale_read_is_reported_and_a_serializable_one_is_not() {
        for serializable in [false, true] {
            let mut history = DoctoredHistory::default();
            let read = KvRequest::Range(pb::RangeRequest { serializable, ..everything() });
            history.put("a", "1").call(read.clone());
            let old = history.last_response();
            history.put("a", "2").call(read);
            history.doctor_last(|response| *response = old);
            match serializable {
                true => assert_eq!(verdict(&history), Ok(())),
                false => assert!(verdict(&history).unwrap_err().contains("a stale response")),
            }
        }
    }

    #[test]
    fn a_read_from_the_future_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").read_all();
        let mut evidence = history.evidence();
        evidence.operations.swap(0, 1);
        let (early, late) = (evidence.operations[1].clone(), evidence.operations[0].clone());
        (evidence.operations[0].start, evidence.operations[0].end) = (early.start, early.end);
        (evidence.operations[1].start, evidence.operations[1].end) = (late.start, late.end);
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("told of the future"));
    }

    #[test]
    fn a_write_without_a_response_gets_the_revision_with_its_effect_or_none() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").forget_last().delete("a").forget_last().read_all();
        assert_eq!(verdict(&history), Ok(()));
        // A write that never happened needs no revision.
        history.put("b", "2");
        let mut evidence = history.evidence();
        evidence.operations.last_mut().unwrap().outcome = Outcome::Unknown;
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
    }

    #[test]
    fn a_change_that_no_call_requested_is_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("b", "2").forget_last().read_all();
        let mut evidence = history.evidence();
        let row = evidence.taps.get_mut(&3).unwrap().get_mut(&Bytes::from("b")).unwrap();
        *row = Some(KeyValue { key: "b".into(), value: "3".into(), ..Default::default() }.encode_to_vec().into());
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("no requested write"));
        evidence.taps.clear();
        let said = check(&Case::of(&evidence)).expect_err("a revision without a maker");
        assert!(said.contains("told of revision 3, but the newest is 2"), "{said}");
    }

    #[test]
    fn two_deletions_are_matched_so_that_each_revision_has_a_maker() {
        let delete = |from: &str, end: &str| {
            let (key, range_end) = (from.to_owned().into(), end.to_owned().into());
            KvRequest::Delete(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
        };
        let mut history = DoctoredHistory::default();
        history.put("a", "1");
        // This deletion begins first, and could have made either of the two revisions.
        history.call(delete("a", "")).forget_last().put("a", "2").put("b", "2").call(delete("a", "c")).forget_last();
        let mut evidence = history.evidence();
        let (narrow, wide) = (evidence.operations[1].request.clone(), evidence.operations[4].request.clone());
        let early = evidence.operations[1].start;
        evidence.operations[1].request = wide;
        evidence.operations[4].request = narrow;
        evidence.operations[4].start = early;
        assert_eq!(check(&Case::of(&evidence)), Ok(()));
        evidence.operations.pop();
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("no requested write"));
    }

    #[test]
    fn writes_with_swapped_revisions_are_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("b", "2");
        let mut evidence = history.evidence();
        let [first, second] = &mut evidence.operations[..] else { panic!("two") };
        std::mem::swap(&mut first.start, &mut second.start);
        std::mem::swap(&mut first.end, &mut second.end);
        assert!(check(&Case::of(&evidence)).unwrap_err().contains("real time disagrees"));
    }

    #[test]
    fn reads_of_compacted_revisions_and_refusals_without_a_compaction_are_reported() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("a", "2").compact(3);
        history.call(KvRequest::Range(pb::RangeRequest { revision: 2, ..everything() }));
        assert!(verdict(&history).unwrap_err().contains("although compacted"), "the model of a story does not compact");
        let refusal = Outcome::Refused { code: 11, message: Error::Compacted.message().to_owned() };
        history.last().outcome = refusal.clone();
        assert_eq!(verdict(&history), Ok(()));
        history.call(KvRequest::Range(pb::RangeRequest { revision: 3, ..everything() }));
        history.last().outcome = refusal;
        assert!(verdict(&history).unwrap_err().contains("no compaction explains"));
    }

    #[test]
    fn a_restored_cluster_was_compacted_before() {
        let mut history = DoctoredHistory::default();
        history.compact(1);
        let message = Error::Compacted.message().to_owned();
        history.last().outcome = Outcome::Refused { code: 11, message };
        assert!(verdict(&history).unwrap_err().contains("no compaction explains"));
        let restored = Evidence { compacted_before: 1, ..history.evidence() };
        assert_eq!(check(&Case::of(&restored)), Ok(()));
    }

    #[test]
    fn a_refusal_may_be_due_to_a_lost_compaction() {
        let mut history = DoctoredHistory::default();
        history.put("a", "1").put("a", "2").call(KvRequest::Range(pb::RangeRequest { revision: 2, ..everything() }));
        history.last().outcome = Outcome::Refused { code: 11, message: Error::Compacted.message().to_owned() };
        let refused = history.last().clone();
        history.put("a", "3");
        let verdict_if_lost = |at, revision| {
            let losses = vec![DeclaredLoss::unraised(at, revision)];
            check(&Case::of(&Evidence { losses, ..history.evidence() }))
        };
        assert_eq!(verdict_if_lost(refused.end, 3), Ok(()), "by a compaction that was lost, too");
        let is_unexplained =
            |at, revision| verdict_if_lost(at, revision).unwrap_err().contains("no compaction explains");
        assert!(is_unexplained(refused.end, 4), "the survivor held all that there was then");
        assert!(is_unexplained(refused.start, 3), "the survivor itself refused it");
        history.call(KvRequest::Range(pb::RangeRequest { revision: 2, ..everything() }));
        history.last().outcome = Outcome::Refused { code: 3, message: Error::EmptyKey.message().to_owned() };
        let losses = vec![DeclaredLoss::unraised(history.last().end, 3)];
        let verdict = check(&Case::of(&Evidence { losses, ..history.evidence() }));
        assert!(verdict.unwrap_err().contains("without a reason"), "any other refusal needs one as before");
    }

    #[test]
    fn a_refusal_needs_a_reason() {
        let mut history = DoctoredHistory::default();
        history.call(KvRequest::Put(pb::PutRequest::default()));
        assert_eq!(verdict(&history), Ok(()));
        history.put("a", "1");
        history.last().outcome = Outcome::Refused { code: 3, message: Error::EmptyKey.message().to_owned() };
        assert!(verdict(&history).unwrap_err().contains("without a reason"));
    }
}
