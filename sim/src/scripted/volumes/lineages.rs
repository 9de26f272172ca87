//! The times in which a mishap may have given members different lineages. At all other times, their reports to
//! `quorate_runtime::witness` must agree.

use prost::Message as _;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::witness;
use quorate_sim_oracle::checkers::{self, Violation, judges};
use quorate_sim_oracle::history::Recorder;
use quorate_sim_world::clock::SimTime;
use quorate_sim_world::loss::DeclaredLoss;

use super::ledger;

#[derive(Default)]
pub struct Lineages {
    /// The highest revision that a client of the cluster was told of.
    pub highest_revision: i64,
    pub may_differ: bool,
    /// The ids that the cluster nearby may use. Their reports do not count.
    nearby: Vec<u64>,
    /// The writes of the last response, each with its revision.
    served: Vec<(u64, i64)>,
    found: Vec<Violation>,
}

impl Lineages {
    /// Judges the reports so far, before a mishap that may begin another lineage.
    pub(crate) fn may_fork(&mut self) {
        if !std::mem::replace(&mut self.may_differ, true) {
            self.found.extend(checkers::judge_reports());
        }
    }

    /// From now on members must agree again.
    pub(crate) fn are_one(&mut self) {
        if std::mem::take(&mut self.may_differ) {
            witness::take();
            self.nearby.iter().copied().for_each(witness::set_apart);
        }
    }

    /// Notes the ids of a cluster nearby. Clones count, too.
    pub(crate) fn set_nearby(&mut self, ids: impl IntoIterator<Item = u64>) {
        self.nearby.extend(ids.into_iter().inspect(|id| witness::set_apart(*id)));
    }

    /// Notes that the cluster nearby has stopped, so that its ids count again.
    pub(crate) fn end_nearby(&mut self) {
        if !std::mem::take(&mut self.nearby).is_empty() {
            self.may_fork();
        }
    }

    /// Notes a response, which lists all writes of its lineage in their order.
    pub fn on_response(&mut self, is_nearby: bool, writes: Vec<(u64, i64)>) {
        judges!("raft_safety: writes of volumes runs", !self.may_differ && !is_nearby);
        self.served = writes;
        if !is_nearby {
            self.highest_revision = self.highest_revision.max(self.last_revision());
        }
    }

    /// The revision of the last response.
    pub(crate) fn last_revision(&self) -> i64 {
        self.served.last().map_or(1, |(_, revision)| *revision)
    }

    /// Tells the run's checkers of the writes in the lineage that is left. Returns the violations so far.
    pub(crate) fn hand_over(self, recorder: &Recorder) -> Vec<Violation> {
        let mut before = 1;
        for (write, revision) in self.served {
            if revision > before + 1 {
                // No recorded call is older than this loss, so it excuses none.
                recorder.declare_lost(DeclaredLoss {
                    at: SimTime::default(),
                    revision: before,
                    raised_to: Some(revision - 1),
                });
            }
            before = revision;
            let put = Some(pb::PutRequest { key: ledger::key(write).into(), ..Default::default() });
            witness::makes(0, revision, &pb::InternalRaftRequest { put, ..Default::default() }.encode_to_vec());
        }
        self.found
    }
}
