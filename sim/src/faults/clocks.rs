//! The fault `clocks`: the clocks of members are wrong. They run too fast or too slow, the wall clock jumps by hours in
//! either direction, and the monotonic clock leaps forward.
//!
//! Its budget, that is what it may break and what must still hold: rates up to ±20 %, any wall time, forward leaps of
//! up to a minute. No guarantee may depend on time. Only timeouts may come early or late.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;

/// Changes the clocks of members. At the end their rates are right again.
pub struct Clocks {
    every: Duration,
    rate_ppm_max: u64,
}

impl Fault for Clocks {
    fn draw(rng: &mut Rng) -> Self {
        Self { every: draw_mean_secs(rng, 5, 25), rate_ppm_max: *rng.pick(&[100, 20_000, 200_000]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            let machine = rng.pick(&stage.cluster.members()).machine;
            stage.strike("clocks");
            let sign = if rng.percent(50) { 1 } else { -1 };
            stage.act(&match rng.below(3) {
                0 => Action::ClockRate(machine, sign * rng.between(0, self.rate_ppm_max) as i64),
                1 => Action::ClockJump(machine, sign * rng.magnitude(1_000_000, 100_000_000_000_000) as i64),
                _ => Action::ClockLeap(machine, Duration::from_millis(rng.magnitude(1, 60_000))),
            });
        }
        for machine in &stage.cluster.machines {
            stage.act(&Action::ClockRate(machine.machine, 0));
        }
    }
}
