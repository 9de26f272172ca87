//! Keeps the chores of a machine until its next process has done them (`cluster::tools`).

use std::sync::Arc;

use quorate_member::MemberConfig;
use quorate_runtime::Rt;
use quorate_runtime::disk::remove_all;
use quorate_sim_oracle::history::holdings::Comparison;
use quorate_sim_world::disk::Layout;
use quorate_sim_world::lock;
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_types::lineage::Lineage;

use super::{Cluster, MemberMachine};
use crate::cluster::tools::{Chore, ChoreUnderWay};

impl Cluster {
    /// What the chores have found in the files before and after them.
    pub fn comparisons(&self) -> Vec<Comparison> {
        lock(&self.comparisons).clone()
    }

    /// True if a member's directory was converted, which leaves its lineage behind.
    pub(crate) fn has_converted(&self) -> bool {
        lock(&self.comparisons).iter().any(|done| done.chore.starts_with("convert"))
    }

    /// Does the chores of `machine`. After an error the next process goes on with them.
    pub(super) fn do_chores(
        &self,
        machine: &MemberMachine,
        process: &SimRuntime,
        config: &MemberConfig,
    ) -> Result<(), String> {
        let mut chores = lock(&machine.chores);
        while let Some(next) = chores.front_mut() {
            if !next.has_begun() {
                // Or a power failure could take an entry that the member had never synced, and the tool would get the blame.
                process.disk.machine_disk().write_back();
            }
            let layout = if let Chore::Convert(_, layout) = next.chore { layout } else { Layout::Usual };
            let rt: Rt = Arc::new(SimRuntime { disk: process.disk.for_tools(layout), ..process.clone() });
            let is_done = next.go_on(&rt, config, &mut lock(&self.comparisons)).map_err(|error| error.to_string())?;
            let result = if is_done { "done" } else { "not possible" };
            self.world.tell(format!("{result}: {}", next.chore.of(&machine.name)));
            lock(&machine.state).has_lost_lineage |= is_done && matches!(next.chore, Chore::Convert(..));
            chores.pop_front();
        }
        Ok(())
    }
}

impl MemberMachine {
    /// Lets the next process do `chore` before it starts the member.
    pub fn add_chore(&self, chore: Chore) {
        // etcd's files do not say that the flag is used up.
        if matches!(chore, Chore::Convert(..)) {
            self.drop_force_flag();
        }
        lock(&self.chores).push_back(ChoreUnderWay::new(chore));
    }

    /// True if the directory has lost its lineage, and none with an id has been saved in it since (docs/format.md).
    pub(crate) fn lacks_its_lineage(&self) -> bool {
        let saved = self.disk.content_of(&self.lineage_path());
        let has_id = |word| Lineage::decode(word).is_some_and(|lineage| lineage.id() != 0);
        lock(&self.state).has_lost_lineage && !String::from_utf8_lossy(&saved).split_whitespace().any(has_id)
    }

    /// True until all chores are done.
    pub fn has_chores(&self) -> bool {
        !lock(&self.chores).is_empty()
    }

    /// Removes the data directory of the serving member, which may then stop without a complaint.
    pub(crate) fn erase_files(&self) -> Result<(), String> {
        let server = self.server().ok_or_else(|| format!("{} does not serve", self.name))?;
        lock(&self.state).process.iter_mut().for_each(|process| process.may_refuse = true);
        remove_all(&*server.rt, &self.limits.settings.data_dir).map_err(|error| error.to_string())
    }
}
