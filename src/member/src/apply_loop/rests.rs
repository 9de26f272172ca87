//! Makes the apply loop slower by short rests, as `raft_loop::pacing` asks.

use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_runtime::{Rt, mark};

/// Timers are too coarse for the rest after less work.
const WORK_MIN: Duration = Duration::from_millis(10);
/// After a long entry or a hanging disk, a rest of more heartbeats would look like a stall.
const HEARTBEATS_MAX: u32 = 2;

/// The time since which the loop works without a rest. `None` while no rests are asked for.
#[derive(Default)]
pub struct Rests(Option<MonoTime>);

impl Rests {
    /// Rests for `percent` of the time since the last rest.
    pub async fn take(&mut self, rt: &Rt, percent: u32, heartbeat: Duration) {
        if percent == 0 {
            self.0 = None;
            return;
        }
        let now = rt.mono_now();
        let worked = now - *self.0.get_or_insert(now);
        if worked >= WORK_MIN {
            mark!("rested_for_a_slower_voter");
            rt.sleep((worked * percent / 100).min(HEARTBEATS_MAX * heartbeat)).await;
            self.0 = Some(rt.mono_now());
        }
    }
}
