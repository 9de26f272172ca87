//! The workload `operators`: operators and their dashboards ask all members for status, hash and the list of members.
//! Now and then an operator moves the leadership, or asks whether the cluster could be downgraded. The checkers
//! `operators` and `members` judge the responses.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_sim_oracle::history::operator::OperatorRequest;
use quorate_sim_world::rng::Rng;

use super::calling::operate::downgrade;
use super::{SimClient, Workload};
use crate::cluster::Depth;

/// In core depth hashes are this many times rarer, because a hash reads a whole database.
const CORE_TIMES: u64 = 20;

/// Chooses at random between the calls of operators. The fields are percentages of the actions; most of the rest are
/// puts.
pub struct Operators {
    asks: u64,
    lists: u64,
    hashes: u64,
    moves: u64,
}

impl Workload for Operators {
    const NEEDS_ROOT: bool = true;

    fn draw(rng: &mut Rng) -> Self {
        Self {
            asks: rng.between(20, 50),
            lists: rng.between(5, 20),
            hashes: rng.between(1, 10),
            moves: *rng.pick(&[1, 1, 5]),
        }
    }

    async fn run(&self, client: &mut SimClient) {
        while client.goes_on() {
            self.step(client).await;
            client.think().await;
        }
        client.pin(None);
    }
}

impl Operators {
    async fn step(&self, client: &mut SimClient) {
        let hashes = match client.depth() {
            Depth::Full => self.hashes,
            Depth::Core => u64::from(client.rng.below(CORE_TIMES) < self.hashes),
        };
        let mut drawn = client.rng.below(100);
        let mut is_less_than = |odds: u64| {
            let is_less = drawn < odds;
            drawn = if is_less { drawn } else { drawn - odds };
            is_less
        };
        if is_less_than(self.asks) {
            client.operate(OperatorRequest::Status).await;
        } else if is_less_than(self.lists) {
            client.operate(OperatorRequest::List(pb::MemberListRequest { linearizable: true })).await;
        } else if is_less_than(hashes) {
            let revision = if client.rng.percent(50) { 0 } else { client.newest_revision() };
            client.operate(OperatorRequest::HashKv(pb::HashKvRequest { revision })).await;
        } else if is_less_than(self.moves) {
            move_the_lead(client).await;
        } else if is_less_than(1) {
            let version = *client.rng.pick(&["3.5", "3.6.0", "3.7", "seven"]);
            client.operate(downgrade(DowngradeAction::Validate, version)).await;
        } else if is_less_than(5) {
            // A dashboard asks each member in turn, so the client must not stay with the member that it found first.
            let address = client.rng.percent(90).then(|| client.addresses()).and_then(|mut addresses| {
                let drawn = client.rng.below(addresses.len().max(1) as u64) as usize;
                (drawn < addresses.len()).then(|| addresses.swap_remove(drawn))
            });
            match address {
                Some(address) => client.prefer(address),
                None => client.pin(None),
            }
        } else {
            let key = client.key();
            client.put(key).await;
        }
    }
}

/// Asks the member that currently appears to lead to transfer the leadership to a random member.
async fn move_the_lead(client: &mut SimClient) {
    let Some((leader, members)) = client.leader_and_members() else { return };
    client.prefer(leader);
    let target_id = *client.rng.pick(&members);
    client.operate(OperatorRequest::MoveLeader(pb::MoveLeaderRequest { target_id })).await;
    client.pin(None);
}
