//! Has a restored cluster raise its revision (`raise`) before any member serves.

use quorate_runtime::tunable;
use std::time::Duration;

use crate::parts::MemberParts;
use crate::raise::{has_published, request};

/// Time between two looks of a member that waits for the raise.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until this member has raised the revision, or a member that it was restored with serves. That member has seen the
/// raise, or was told to keep the revisions, or cannot raise them.
pub async fn see_to_it(parts: &MemberParts) {
    let core = &parts.core;
    let restored = core.reader.view().members().to_vec();
    let voters = || restored.iter().filter(|member| !member.is_learner).map(|voter| voter.id);
    while !has_published(&core.reader.view(), |id| restored.iter().any(|member| member.id == id)) {
        // Without a majority that reads it, the entry would keep all later ones from being committed.
        let readers = voters().filter(|id| *id == core.own || parts.transport.reads_raises(*id) == Some(true));
        if let Some(term) = core.status.leads_in().filter(|_| readers.count() * 2 > voters().count())
            // The log may have what the database lacks: this cluster may have served before a crash.
            && parts.linearizer.linearize().await.is_ok()
            && !has_published(&core.reader.view(), |id| restored.iter().any(|member| member.id == id))
            && parts.proposer.propose_in(term, request(core.rt.wall_now())).await.is_ok()
        {
            return;
        }
        core.rt.sleep(tunable!("restored-look-interval", LOOK_INTERVAL)).await;
    }
}
