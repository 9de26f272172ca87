//! Runs the code of `quoratectl reclaim`.

use std::time::Duration;

use quorate_runtime::clock::timeout;

use super::TimelineCaller;
use crate::workloads::tools::reclaim::Reclaimer;

/// The time for a whole attempt.
pub(super) const LIMIT: Duration = Duration::from_secs(120);

impl TimelineCaller {
    /// Succeeds if every voter was defragmented, and no alarm is left. An interrupted attempt ends at a random moment,
    /// and always succeeds.
    pub(super) async fn reclaim(&mut self, is_interrupted: bool) -> Result<(), String> {
        let cut_after = Duration::from_millis(self.client.rng.magnitude(1, 3000));
        let mut operator = Reclaimer { client: &mut self.client, erases: false };
        let working = Box::pin(operator.reclaim());
        if !is_interrupted {
            return working.await;
        }
        let _ended_or_not = timeout(&*self.rt, cut_after, working).await;
        Ok(())
    }
}
