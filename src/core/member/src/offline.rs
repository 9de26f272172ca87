//! Exports the parts of a member's start that `quorateutl` needs to work on the files of a stopped member.

pub use crate::bootstrap::{
    BootstrapPlan, FORCING_NEW_CLUSTER, StoppedMember, check_finished, plan_bootstrap, plan_restored,
};
pub use crate::data::files::data_dir::{
    DbFile, DirContent, LOCK, Listing, UNFINISHED, claim, has_member, is_locked, lock, sync_names,
};
pub use crate::data::files::etcd_db::{DATABASE, NO_DATABASE, link as link_as_etcd_db};
pub use crate::data::files::new_log::{Identity, NewLog};
pub use crate::data::lineage::archive_note::forget as forget_archive;
pub use crate::data::lineage::faults as faults_of_small_files;
pub use crate::data::lineage::file::begin_restored as begin_restored_lineage;
pub use crate::data::old_entries::LoggedRequest;
pub use crate::data::raise::is_raise;
pub use crate::data::raise::note::{Note as RecoveryNote, copy_marker, keeps_revisions_marker};
pub use crate::services::auth::redact::{Redacted, without_credentials};
pub use crate::services::maintenance::disk_room::volume::fit;
