//! The fault `marks`: faults inside the code, as with FoundationDB's BUGGIFY. When a member reaches a
//! [`mark!`](quorate_runtime::mark!), its task is delayed, its disk fails, its cache misses, or it dies. Faults that strike
//! at random times hardly ever hit these narrow windows.
//!
//! Its budget: that of `pause`, `disk_errors`, `kill` and `crash_in_call`. A run chooses some marks. The odds of a strike
//! fall with each time that a mark is reached, so frequent marks do not crowd out rare ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_runtime::mark;
use quorate_runtime::sync::mpsc;
use quorate_sim_world::clock::{self, by};
use quorate_sim_world::process::{wakes, whose};
use quorate_sim_world::rng::Rng;

use super::crash_in_call::{FuseOutcome, burn_down};
use super::{Fault, Stage};
use crate::actions::{Action, DiskErrorRates};
use crate::cluster::{MemberMachine, settings};

/// The fault's name.
pub const NAME: &str = "marks";

/// A mark that is reached for the n-th time strikes with the odds of this many in n + this many.
const ODDS: u64 = 2;
/// Failing calls end after this time, so that only the calls right after the mark fail.
const ERRORS_LAST: Duration = Duration::from_millis(3);
/// After a harm that stops a member, none follows for this time. Otherwise the marks of a start would end each start.
const REST: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    Delay,
    CacheMisses,
    DiskErrors,
    Kill,
    PowerFailure,
}

/// Strikes at marks.
pub struct Marks {
    /// Percent of the marks that this run chooses.
    chosen: u64,
}

impl Fault for Marks {
    fn draw(rng: &mut Rng) -> Self {
        Self { chosen: *rng.pick(&[10, 25, 50]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        use Harm::{CacheMisses, Delay, DiskErrors, Kill, PowerFailure};
        let ((begun, mut harms), is_resting) = (mpsc::unbounded_channel(), Arc::new(AtomicBool::new(false)));
        let (weak, rests, chosen) = (Arc::downgrade(stage), Arc::clone(&is_resting), self.chosen);
        let (choice, mut odds) = (rng.bits(), rng.fork("odds"));
        mark::listen(Some(Box::new(move |name, count| {
            if name.starts_with(settings::VARIED)
                || odds.below(count + ODDS) >= ODDS
                || !Rng::new(choice, name).percent(chosen)
            {
                return;
            }
            let Some(stage) = weak.upgrade().filter(|stage| !stage.is_over()) else { return };
            // A process runs on for a moment after a fuse has cut its power.
            let is_polled = |of: &&Arc<MemberMachine>| Some(of.machine) == whose::machine() && !of.disk.is_fuse_blown();
            let Some(machine) = stage.cluster.machines.iter().find(is_polled) else { return };
            let harm = *odds.pick(&[Delay, Delay, Delay, CacheMisses, DiskErrors, Kill, PowerFailure, PowerFailure]);
            if ![Delay, CacheMisses].contains(&harm) && rests.swap(true, Ordering::Relaxed) {
                return;
            }
            let what = match harm {
                Delay => "is delayed",
                CacheMisses => "loses its page cache",
                DiskErrors => "gets disk errors",
                Kill => "is killed",
                PowerFailure => "loses its power",
            };
            stage.world.tell(format!("{} {what} at the mark {name}", machine.name));
            stage.strike(NAME);
            let time = Duration::from_micros(odds.magnitude(100, 2_000_000));
            let rates = DiskErrorRates { reads: 300_000, writes: 300_000, syncs: 300_000 };
            match harm {
                Delay => return wakes::delay_this_task(time),
                CacheMisses => return machine.disk.tune(|knobs| knobs.misses_until = clock::now().plus(time)),
                DiskErrors => drop(stage.act(&Action::DiskErrors(machine.machine, rates))),
                PowerFailure => drop(stage.act(&Action::CrashAfter(machine.machine, odds.magnitude(1, 8) - 1))),
                Kill => {}
            }
            _ = begun.send((harm, Arc::clone(machine)));
        })));
        // A task cannot end its own process, so this one finishes what the listener has begun.
        while !stage.is_over() || !harms.is_empty() {
            let Some((harm, machine)) = by(clock::now().plus(REST), harms.recv()).await.flatten() else { continue };
            let is_down = match harm {
                Kill => stage.act(&Action::Kill(machine.machine)),
                PowerFailure => burn_down(stage, &machine).await != FuseOutcome::Never,
                _ => {
                    clock::sleep(ERRORS_LAST).await;
                    stage.act(&Action::DiskErrors(machine.machine, DiskErrorRates::default()));
                    false
                }
            };
            if is_down {
                stage.pause(Duration::from_millis(rng.magnitude(1, 1000))).await;
                stage.act(&Action::Start(machine.machine));
            }
            stage.pause(REST).await;
            is_resting.store(false, Ordering::Relaxed);
        }
        mark::listen(None);
    }
}
