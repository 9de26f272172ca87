//! The fault `pause`: a member's process stands still for a while, as after SIGSTOP or during a long stall of its host,
//! and then goes on.
//!
//! Its budget, that is what it may break and what must still hold: a pause of any length. The machine's clocks go on
//! meanwhile. Clients may time out; nothing else may happen.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;

/// Pauses members, and lets them go on.
pub struct Pause {
    every: Duration,
    pause_ms_max: u64,
}

impl Fault for Pause {
    fn draw(rng: &mut Rng) -> Self {
        Self { every: draw_mean_secs(rng, 8, 30), pause_ms_max: *rng.pick(&[50, 1000, 5000]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            let machine = rng.pick(&stage.cluster.members()).machine;
            stage.act(&Action::Pause(machine));
            stage.strike("pause");
            stage.pause(Duration::from_millis(rng.magnitude(1, self.pause_ms_max))).await;
            // Another fault may have replaced the paused process by now. Old or new, the process must run from here
            // on.
            stage.act(&Action::Resume(machine));
        }
    }
}
