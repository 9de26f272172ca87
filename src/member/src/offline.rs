//! Exports the parts of a member's start that `quorateutl` needs to work on the files of a stopped member.

pub use crate::bootstrap::{FORCING_NEW_CLUSTER, FoundingPlan, StoppedMember, check_finished, plan_restored};
pub use crate::data_dir::{DirContent, UNFINISHED, claim, has_member, lock, sync_names};
pub use crate::disk_room::monitor::NOTE as NOSPACE_FOR_DISK;
pub use crate::disk_room::volume::fit;
pub use crate::etcd_db::{DATABASE, NO_DATABASE, link as link_as_etcd_db};
pub use crate::new_log::{Identity, NewLog};
pub use crate::old_entries::LoggedRequest;
