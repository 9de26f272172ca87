//! Exports the parts of a member that `quorate_reconciler` works with.

pub use crate::bootstrap::{
    BootstrapPlan, Examined, JoinPlan, Plan, check_finished, examine, is_compatible, plan_bootstrap, plan_joining,
    wal_options,
};
pub use crate::data::files::{data_dir, kept};
pub use crate::data::lineage::{CHOOSE, LogOutline, file as lineage_file, record_file};
pub use crate::data::raise::note::{keeps_revisions_marker, path as recovery_note};
pub use crate::peers::incoming::is_transfer;
pub use crate::services::auth::root_header;
pub use crate::services::maintenance::corruption::ask;
pub use crate::services::maintenance::save;
pub use crate::services::membership::{Seat, standbys};
pub use crate::services::parts::MemberParts;
pub use crate::shared::Core;
pub use crate::start::{HeldFiles, Opened, Started, fit_to_volumes, open, run};
pub use crate::status::until_ready;
pub use crate::stopping::Finding;

/// The member's archive, before it runs.
pub mod archiving {
    pub use crate::archiving::{HAS_DATA, has_data, number_of};
}
