//! The fault `kill`: a member's process is killed, or its machine loses power, at any time and without warning, also
//! all members at once. After a while they are started again.
//!
//! Its budget, that is what it may break and what must still hold: a killed process loses nothing that it has written.
//! A power failure may lose any part of what was not synced. Afterwards the member must start, and every acknowledged
//! write must still be there.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;

/// Kills members, and starts them again.
pub struct Kill {
    every: Duration,
    /// Percent of strikes that are power failures. The others only kill the process.
    power: u64,
    /// Percent of strikes that hit all members at once.
    together: u64,
    down_ms_max: u64,
}

impl Fault for Kill {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            every: draw_mean_secs(rng, 8, 40),
            power: *rng.pick(&[60, 80, 100]),
            together: *rng.pick(&[0, 10, 30]),
            down_ms_max: *rng.pick(&[5, 500, 3000, 20_000]),
        }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_crash(&mut rng, self.every).await {
            let members = Vec::from_iter(stage.cluster.members().iter().map(|member| member.machine));
            let mut struck = if rng.percent(self.together) { members } else { vec![*rng.pick(&members)] };
            let death = if rng.percent(self.power) { Action::Crash } else { Action::Kill };
            struck.retain(|machine| stage.act(&death(*machine)));
            if !struck.is_empty() {
                stage.strike("kill");
            }
            // They return in any order, so a majority may form without the member that knows most.
            let down_ms_max = (self.down_ms_max / u64::from(stage.pace().others) / struck.len().max(1) as u64).max(1);
            while !struck.is_empty() {
                stage.pause(Duration::from_millis(rng.between(1, down_ms_max))).await;
                stage.act(&Action::Start(struck.swap_remove(rng.below(struck.len() as u64) as usize)));
            }
        }
    }
}
