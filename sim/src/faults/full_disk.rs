//! The fault `full_disk`: the disk of a member fills up, and after a while there is room again.
//!
//! Its budget, that is what it may break and what must still hold: the disk has little free space, for as long as an
//! operator would take to notice. Meanwhile the member may raise its alarm, so that the cluster refuses requests that
//! need space. It may also stop, and fail to start. Reads that it serves must be right, and acknowledged writes must
//! stay. When there is room again, everything must go on without help.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;

/// The name of this fault in [`ALL`](super::ALL).
pub const NAME: &str = "full_disk";

/// Fills disks of members, and makes room again.
pub struct FullDisk {
    every: Duration,
    /// The most bytes that still fit on the disk during a strike.
    room_bytes_max: u64,
    lasts_ms_max: u64,
}

impl Fault for FullDisk {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            every: draw_mean_secs(rng, 10, 40),
            room_bytes_max: *rng.pick(&[1, 64 << 10, 1 << 20]),
            lasts_ms_max: *rng.pick(&[2_000, 20_000]),
        }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            let machine = rng.pick(&stage.cluster.members()).machine;
            let room_bytes = rng.magnitude(1, self.room_bytes_max);
            stage.strike(NAME);
            stage.act(&Action::DiskRoom(machine, Some(room_bytes)));
            stage.pause(Duration::from_millis(rng.magnitude(1, self.lasts_ms_max))).await;
            stage.act(&Action::DiskRoom(machine, None));
        }
    }
}
