//! The fault `tools`: an operator ends a member, and converts, copies or restores its files (`cluster::tools`). The power
//! often fails meanwhile.
//!
//! Its budget, that is what it may break and what must still hold: the same as for a kill or a power failure. The member
//! must start afterwards with everything that it had.

use std::sync::Arc;
use std::time::Duration;

use quorate_sim_world::disk::Layout;
use quorate_sim_world::rng::Rng;

use super::crash_in_call::{FuseOutcome, burn_down};
use super::{Fault, Stage, draw_mean_secs};
use crate::actions::Action;
use crate::cluster::tools::{Chore, Vintage};

/// The name of this fault.
pub(crate) const NAME: &str = "tools";

/// More than the disk calls of the longest chore.
const CALLS_MAX: u64 = 300;

/// Does chores on the files of members.
pub struct Tools {
    every: Duration,
    /// Percent of attempts at a chore during which the power fails.
    interrupted: u64,
}

impl Fault for Tools {
    fn draw(rng: &mut Rng) -> Self {
        Self { every: draw_mean_secs(rng, 10, 40), interrupted: *rng.pick(&[30, 70]) }
    }

    async fn run(&self, stage: &Arc<Stage>, mut rng: Rng) {
        while stage.next_strike(&mut rng, self.every).await {
            let machine = rng.pick(&stage.cluster.members()).clone();
            let number = machine.machine;
            // The tools refuse damaged files, and rot may stay in bytes that no member reads.
            let is_damaged = stage.budget.is_damaged(&stage.cluster, &machine) || machine.has_a_rotten_file();
            if is_damaged
                || machine.has_foreign_volume()
                || !stage.act(rng.pick(&[Action::Kill(number), Action::Crash(number)]))
            {
                continue;
            }
            let convert = Chore::Convert(rng.pick(&Vintage::WORDS).0, rng.pick(&Layout::WORDS).0);
            let chores = [convert, convert, Chore::ReplaceByCopy, Chore::RehearseRestore, Chore::RehearseBackup];
            stage.act(&Action::Chore(number, *rng.pick(&chores)));
            stage.strike(NAME);
            while stage.act(&Action::Start(number)) && rng.percent(self.interrupted) && !stage.is_over() {
                stage.act(&Action::CrashAfter(number, rng.below(CALLS_MAX)));
                if burn_down(stage, &machine).await == FuseOutcome::Never {
                    break;
                }
            }
        }
    }
}
