//! What the reconciler's tasks share while the member runs.

use std::ops::Deref;
use std::sync::{Arc, Mutex, OnceLock};

use quorate_member::inner::{HeldFiles, MemberParts};
use quorate_member::{DesiredState, Member};
use quorate_runtime::sync::watch;

use crate::record::Record;
use crate::wire::Intent;

/// The reconciler's own state. It also stands for the parts of its member.
pub struct Parts {
    pub member: Member,
    /// The record as it was at the start.
    pub record: Record,
    /// The desired state that was read last.
    pub desired: watch::Sender<Option<DesiredState>>,
    pub intent: watch::Sender<Intent>,
    /// Set once all peers that this member reaches have reached it.
    pub was_reached: OnceLock<()>,
    /// Keeps other processes out of the directory until the record is written for the last time.
    pub files: Mutex<Option<Arc<HeldFiles>>>,
}

impl Deref for Parts {
    type Target = MemberParts;

    fn deref(&self) -> &MemberParts {
        self.member.parts()
    }
}

impl Parts {
    /// Changes the record. One worker makes all changes, so that no two overlap.
    pub async fn note(&self, change: impl FnOnce(&mut Record) + Send + 'static) -> std::io::Result<Record> {
        self.defragmenter.disk_room.on_worker(|rt, config| Record::change(rt, config, change)).await
    }
}
