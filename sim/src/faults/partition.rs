//! The fault `partition`: links between one member and other machines are cut for a while, in one direction or in both.
//!
//! Its budget, that is what it may break and what must still hold: any subset of the member's links. Data that waits at
//! a cut link arrives later. A client that is cut off from its member times out.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;

/// Cuts links of a member, and heals them.
pub struct Partition {
    every: Duration,
    lasts_ms_max: u64,
    /// Percent of cuts that are in one direction only.
    one_way: u64,
    /// Percent of strikes that cut the links between the leader and all other members, but no link to a client. Then
    /// two members may believe that they lead, and clients ask both.
    leader: u64,
}

impl Fault for Partition {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            every: draw_mean_secs(rng, 4, 20),
            lasts_ms_max: *rng.pick(&[300, 3000, 10_000]),
            one_way: *rng.pick(&[0, 40, 100]),
            leader: *rng.pick(&[0, 30, 80]),
        }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            stage.strike("partition");
            let members = stage.cluster.members();
            let drawn = rng.pick(&members).machine;
            let leader = stage.cluster.leader().filter(|_| rng.percent(self.leader));
            // A follower that keeps its clients has their calls and watches while it falls behind and catches up.
            let (member, clients_too) = (leader.unwrap_or(drawn), leader.is_none() && rng.percent(50));
            let cut_share = if clients_too { *rng.pick(&[30, 100]) } else { 100 };
            let others = members.iter().map(|other| other.machine).filter(|&other| other != member);
            for other in others.chain(stage.client_machines.iter().copied().filter(|_| clients_too)) {
                if !rng.percent(cut_share) {
                    continue;
                }
                let one_way = rng.percent(self.one_way);
                let inwards = rng.percent(50);
                if !one_way || inwards {
                    stage.act(&Action::Cut { from: other, to: member });
                }
                if !one_way || !inwards {
                    stage.act(&Action::Cut { from: member, to: other });
                }
            }
            stage.pause(Duration::from_millis(rng.magnitude(self.lasts_ms_max / 15, self.lasts_ms_max))).await;
            stage.act(&Action::HealAll);
        }
    }
}
