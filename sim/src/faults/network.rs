//! The fault `network`: for a while all connections have long latencies, lose segments, break, and pass on reads and
//! writes in small pieces.
//!
//! Its budget, that is what it may break and what must still hold: the bytes of one connection arrive in order, or the
//! connection breaks. It may break at any time. An operation that was under way then has an unknown outcome; nothing
//! else may be harmed.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::net::NetKnobs;
use quorate_sim_world::rng::{Latency, Rng};

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;

/// Makes the network bad, and good again.
pub struct Network {
    every: Duration,
    knobs: NetKnobs,
}

impl Fault for Network {
    fn draw(rng: &mut Rng) -> Self {
        let every = draw_mean_secs(rng, 2, 15);
        let latency = Latency {
            base_ns: rng.magnitude(10, 200_000) * 1000,
            spread_ns: rng.magnitude(10, 50_000) * 1000,
            tail_per_million: 10_000,
            tail_ns: 300_000_000,
        };
        let knobs = NetKnobs {
            latency,
            loss_per_million: *rng.pick(&[0, 1000, 20_000]),
            reset_per_million: *rng.pick(&[0, 200, 2000]),
            partial_percent: *rng.pick(&[0, 5, 50]),
            ..NetKnobs::default()
        };
        Self { every, knobs }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            stage.strike("network");
            stage.act(&Action::Network(self.knobs));
            if rng.percent(50) {
                stage.act(&Action::ResetConnection(rng.pick(&stage.cluster.members()).machine));
            }
            stage.pause(Duration::from_millis(rng.magnitude(100, 8000))).await;
            stage.act(&Action::Network(NetKnobs::default()));
        }
    }
}
