//! A compacted value reaches no member that joins later, and leaves the files of all others without a command.

use std::time::Duration;

use quorate_sim_oracle::checkers::judges;
use quorate_sim_world::clock;

use crate::faults::Stage;
use crate::thresholds;
use crate::workloads::secret::Secret;

/// The manual's hour is so many times the threshold `erase-round`.
const ROUNDS: u32 = 3;
/// A run waits only for members whose rounds are no longer.
const ROUND_MAX: Duration = Duration::from_secs(20);
/// The time for the work of the rounds, which does not shrink with them.
const WORK: Duration = Duration::from_secs(10);

/// Waits until the healed members have erased `secrets`. Names a file that has kept one.
pub(in crate::run) async fn undone(stage: &Stage, mut secrets: Vec<Secret>) -> Option<String> {
    secrets.retain(|secret| stage.recorder.losses().iter().all(|loss| loss.at <= secret.since));
    let mut waits = Vec::new();
    for machine in stage.cluster.members() {
        let round = thresholds::value_at(machine.machine, "erase-round").map(Duration::from_micros);
        for secret in secrets.iter().filter(|secret| secret.is_compacted_at(&machine)) {
            let id = machine.last_member()?.0;
            if secret.known_to.as_ref().is_some_and(|known| !known.contains(&id)) {
                judges!("audit: secrets at new members", true);
                if let Some(found) = secret.found_at(&machine) {
                    return Some(format!("{found}, though the member has joined after its compaction"));
                }
            } else if let Some(round) = round.filter(|round| *round <= ROUND_MAX) {
                judges!("audit: compacted secrets", true);
                waits.push((round * ROUNDS + WORK, machine.clone(), secret));
            }
        }
    }
    let began_at = clock::now();
    for (limit, machine, secret) in waits {
        while let Some(found) = secret.found_at(&machine) {
            if clock::now() > began_at.plus(limit) {
                return Some(format!("{found}, {limit:?} after the faults and its compaction"));
            }
            clock::sleep(Duration::from_secs(2)).await;
        }
    }
    None
}
