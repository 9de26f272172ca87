//! The fault `disk_errors`: for a while, reads, writes or syncs of a member's disk return EIO.
//!
//! Its budget, that is what it may break and what must still hold: any call may fail. After a failed sync, the data
//! that it should have made durable may be lost for good. The member may stop; then its supervisor starts it again,
//! after a reboot if a sync had failed. The member must not go on as if nothing had happened. Acknowledged writes must
//! stay.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::{Action, DiskErrorRates};

/// Makes disk calls of members fail at random.
pub struct DiskErrors {
    every: Duration,
    rates: DiskErrorRates,
}

impl Fault for DiskErrors {
    fn draw(rng: &mut Rng) -> Self {
        let every = draw_mean_secs(rng, 10, 40);
        let per_million = *rng.pick(&[5_000, 100_000, 1_000_000]);
        let mut rate = |percent| if rng.percent(percent) { per_million } else { 0 };
        Self { every, rates: DiskErrorRates { reads: rate(40), writes: rate(40), syncs: rate(70) } }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            let machine = rng.pick(&stage.cluster.members()).machine;
            stage.strike("disk_errors");
            stage.act(&Action::DiskErrors(machine, self.rates));
            stage.pause(Duration::from_millis(rng.magnitude(1, 4000))).await;
            stage.act(&Action::DiskErrors(machine, DiskErrorRates::default()));
        }
    }
}
