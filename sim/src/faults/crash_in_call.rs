//! The fault `crash_in_call`: the power fails inside a disk call of a member. This may be in the middle of a log write,
//! between the steps of a database commit, while a log segment is made, or during the recovery from an earlier crash.
//!
//! Its budget, that is what it may break and what must still hold: the same as for a power failure at any other time.
//! The call is chosen by counting calls, not by time, so calls that take no simulated time are hit too. A second crash
//! often comes during the recovery from the first.
//!
//! The disk cuts the power by a *fuse*: it lets a number of changing calls (those that write to the disk) pass, and
//! cuts the power inside the next one.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::clock;
use quorate_sim_world::rng::Rng;

use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;
use crate::cluster::MemberMachine;

/// How long to wait for a fuse before it is removed.
const FUSE_WAIT: Duration = Duration::from_secs(5);

/// Lets the power of members fail inside disk calls.
pub struct CrashInCall {
    every: Duration,
    /// A random number of changing calls, below this limit, succeeds before the power fails.
    calls_max: u64,
    /// Percent of restarts after a crash during which the power fails again.
    again: u64,
    down_ms_max: u64,
}

impl CrashInCall {
    /// Lights a fuse that lets `calls` changing calls pass, and waits for it. False if the power did not fail while
    /// this function waited; a member that lost power just afterwards is started again.
    async fn crash(&self, stage: &Arc<Stage>, machine: &Arc<MemberMachine>, calls: u64) -> bool {
        stage.act(&Action::CrashAfter(machine.machine, calls));
        match burn_down(stage, machine).await {
            FuseOutcome::Down => {
                stage.strike("crash_in_call");
                true
            }
            FuseOutcome::AtTheEnd => {
                stage.act(&Action::Start(machine.machine));
                false
            }
            FuseOutcome::Never => false,
        }
    }
}

/// How the wait for a fuse ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FuseOutcome {
    /// The power failed during the wait.
    Down,
    /// The power failed just as the wait ended.
    AtTheEnd,
    /// The power did not fail, because too few changing calls came during the wait. The fuse has been removed.
    Never,
}

/// Waits for the fuse that was lit on the disk of `machine`, and crashes the machine at the moment when the fuse cuts
/// the power. Gives up after five seconds, or when the stage is over.
pub async fn burn_down(stage: &Arc<Stage>, machine: &Arc<MemberMachine>) -> FuseOutcome {
    let crash = || Action::Crash(machine.machine).perform(&stage.world, &stage.cluster);
    let blown = quorate_runtime::select! {
        biased;
        at = machine.disk.fuse_blown() => Some(at),
        _ = stage.pause(FUSE_WAIT) => None,
    };
    if let Some(at) = blown {
        clock::sleep_until(at).await;
        crash();
        return FuseOutcome::Down;
    }
    machine.disk.remove_fuse();
    // The fuse may have cut the power at this very moment.
    if machine.disk.is_fuse_blown() {
        crash();
        return FuseOutcome::AtTheEnd;
    }
    FuseOutcome::Never
}

impl Fault for CrashInCall {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            every: draw_mean_secs(rng, 4, 12),
            calls_max: *rng.pick(&[3, 20, 200]),
            again: *rng.pick(&[0, 50, 75]),
            down_ms_max: *rng.pick(&[5, 200, 2000]),
        }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_crash(&mut rng, self.every).await {
            let machine = &rng.pick(&stage.cluster.members()).clone();
            let calls = rng.below(self.calls_max / u64::from(stage.pace().crashes) + 2);
            if !machine.is_running() || !self.crash(stage, machine, calls).await {
                continue;
            }
            loop {
                stage.pause(Duration::from_millis(rng.between(1, self.down_ms_max)) / stage.pace().crashes).await;
                stage.act(&Action::Start(machine.machine));
                let again = rng.percent(self.again) && !stage.is_over();
                let calls = rng.magnitude(1, 64) - 1;
                if !again || !self.crash(stage, machine, calls).await {
                    break;
                }
            }
        }
    }
}
