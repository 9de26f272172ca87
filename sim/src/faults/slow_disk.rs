//! The fault `slow_disk`: for a while, each call to a member's disk takes many times as long as usual; or only its
//! reads are slow; or the volume of its database hangs.
//!
//! Its budget, that is what it may break and what must still hold: delays only. They fill queues, and a crash is more
//! likely to find bytes that are not synced yet.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;

/// Makes disks of members slow, and fast again.
pub struct SlowDisk {
    every: Duration,
    slowness_percent: u64,
}

impl Fault for SlowDisk {
    fn draw(rng: &mut Rng) -> Self {
        Self { every: draw_mean_secs(rng, 4, 20), slowness_percent: *rng.pick(&[300, 1000, 5000]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            let machine = rng.pick(&stage.cluster.members()).machine;
            let lasts = Duration::from_millis(rng.magnitude(50, 4000));
            let (begin, end) = match rng.below(4) {
                0 => {
                    let read = Duration::from_micros(rng.magnitude(100, 5000));
                    (Action::DiskReads(machine, read), Some(Action::DiskReads(machine, Duration::ZERO)))
                }
                1 => (Action::DatabaseHangs(machine, lasts), None),
                _ => (Action::DiskSpeed(machine, self.slowness_percent), Some(Action::DiskSpeed(machine, 100))),
            };
            stage.act(&begin);
            stage.strike("slow_disk");
            stage.pause(lasts).await;
            end.inspect(|end| _ = stage.act(end));
        }
    }
}
