//! What a member's start shares with the tools that work on the files of a member that does not run.

pub use crate::bootstrap::{FORCING_NEW_CLUSTER, FoundingPlan, StoppedMember, check_finished, plan_restored};
pub use crate::data_dir::{DirContent, UNFINISHED, claim, lock, sync_names};
pub use crate::disk_room::volume::fit;
pub use crate::new_log::{Identity, NewLog};
pub use crate::old_entries::LoggedRequest;
