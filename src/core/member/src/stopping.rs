//! The signal that stops a member. Any part of the member may ask for the stop, and the first reason counts. The loops
//! and background tasks wait for the signal, and the program waits for their end through `Member::stopped`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt as _;
use quorate_runtime::sync::watch;
use quorate_runtime::{Rt, spawn};
use quorate_store::StoreError;
use serde::{Deserialize, Serialize};

/// Why a member stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The member's owner asked it to stop.
    Asked,
    /// The member was removed from the cluster, for good.
    Removed,
    /// The member could not go on; the text says why and what to do.
    Failed(String),
}

/// What a member has found out about its files. The stored names are those of docs/format.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    /// The database is damaged or missing.
    #[serde(rename = "repair")]
    Damage,
    /// The log is damaged or missing, or lacks what the member has promised.
    #[serde(rename = "rejoin")]
    LostLog,
    /// The member was removed.
    #[serde(rename = "ask_if_removed")]
    Removal,
}

/// Tells every loop and task of a member to stop, and tells the member's owner when the loops have ended.
#[derive(Debug, Default)]
pub struct StopSignal {
    /// Why the member is to stop. Set once.
    reason: watch::Sender<Option<StopReason>>,
    /// True once the member's own removal was applied, or it leaves for a repair: it stops in a moment.
    leaving: watch::Sender<bool>,
    /// True once both loops have ended.
    ended: watch::Sender<bool>,
    /// The first damage that was found in the database while the member goes on.
    damage: watch::Sender<Option<String>>,
    /// The last failure of a read that has not stopped the member; empty if there was none.
    failed_read: watch::Sender<String>,
    /// What has caused the stop, if a start can cure it, with its description.
    finding: OnceLock<(Finding, String)>,
    starts_again: AtomicBool,
}

impl StopSignal {
    /// Asks the member to stop. Returns false, and changes nothing, if it was asked before.
    pub fn ask(&self, reason: StopReason) -> bool {
        self.reason.send_if_modified(|current| {
            let is_first = current.is_none();
            if is_first {
                *current = Some(reason);
            }
            is_first
        })
    }

    /// Stops the member because it must not go on, and logs the reason.
    pub fn fail(&self, reason: String) {
        tracing::error!(reason, "this member stops");
        self.ask(StopReason::Failed(reason));
    }

    /// Stops the member like [`StopSignal::fail`], with something that its next start can repair.
    pub fn fail_for(&self, finding: Finding, reason: String) {
        if !self.is_asked() {
            self.finding.get_or_init(|| (finding, reason.clone()));
        }
        self.fail(reason);
    }

    /// Stops the member because `doing` has met `error` in the database, and cannot go on. After damage its clients are sent
    /// away at once, and it stops when the quorum can spare its vote; see `monitor::vote_while_needed`.
    pub fn fail_in(&self, doing: &str, error: &StoreError) {
        let reason = format!("{doing} found damage: {error}");
        if !self.is_due_to_damage(error) || self.is_asked() {
            return self.fail(reason);
        }
        self.finding.get_or_init(|| (Finding::Damage, reason));
        self.note_damage(error);
        self.set_leaving();
    }

    /// True also if redb only refuses because an earlier call has found damage.
    pub(crate) fn is_due_to_damage(&self, error: &StoreError) -> bool {
        error.is_damage() || (error.follows_another() && self.damage().is_some())
    }

    /// Stops the member like [`StopSignal::fail`]. Its process starts it again, and that start looks at the files anew.
    pub fn fail_and_start_again(&self, reason: String) {
        if !self.is_asked() {
            self.set_starts_again();
        }
        self.fail(reason);
    }

    /// Reports that a read, `doing`, has met `error`. Damage leaves the WAL intact, so a member that peers can repair keeps
    /// its vote; see `monitor::repair_damage`.
    pub fn read_failed(&self, doing: &str, error: &StoreError) {
        // The call that has failed first may have found damage, which a stop would keep from being repaired.
        if error.follows_another() {
            self.failed_read.send_replace(format!("{doing} failed: {error}"));
            return;
        }
        if !error.is_damage() {
            return self.fail_in(doing, error);
        }
        self.failed_read.send_replace(format!("{doing} found damage: {error}"));
        self.note_damage(error);
    }

    /// Waits until a read has met damage, or was refused after an earlier failure. Returns the description.
    pub async fn until_read_failed(&self) -> String {
        let _ = self.failed_read.subscribe().wait_for(|reason| !reason.is_empty()).await;
        self.failed_read.borrow().clone()
    }

    /// Notes `error` if it is damage. The member goes on until it can be repaired.
    pub fn note_damage(&self, error: &StoreError) {
        if error.is_damage() && self.damage().is_none() {
            self.damage.send_replace(Some(error.to_string()));
        }
    }

    /// The damage that was noted.
    pub fn damage(&self) -> Option<String> {
        self.damage.borrow().clone()
    }

    /// Waits until damage is noted.
    pub async fn until_damage(&self) -> String {
        // The sender lives in `self`, so waiting cannot fail.
        let _ = self.damage.subscribe().wait_for(Option::is_some).await;
        self.damage().unwrap_or_default()
    }

    /// What has caused the stop, if a start can cure it, with its description.
    pub fn finding(&self) -> Option<(Finding, String)> {
        let is_removed = *self.reason.borrow() == Some(StopReason::Removed);
        self.finding.get().cloned().or_else(|| is_removed.then(|| (Finding::Removal, "it was removed".to_owned())))
    }

    /// Notes that the next start knows what to repair.
    pub fn set_starts_again(&self) {
        self.starts_again.store(true, Ordering::Release);
    }

    /// True if the next start knows what to repair.
    pub fn starts_again(&self) -> bool {
        self.starts_again.load(Ordering::Acquire)
    }

    /// Stops the member because it was removed, and logs the words that operators look for.
    pub(crate) fn ask_removed(&self) {
        if self.ask(StopReason::Removed) {
            tracing::warn!(error = "the member has been permanently removed from the cluster", "server error");
            tracing::warn!("data-dir used by this member must be removed");
            tracing::warn!("this member has been permanently removed from the cluster. Exiting.");
        }
    }

    /// Turns a stop for a removal into a failure, after which a supervisor starts the member again.
    pub fn doubt_removal(&self, error: &std::io::Error) {
        if *self.reason.borrow() == Some(StopReason::Removed) {
            let reason = format!("this member was removed, and cannot ask whether its volume has gone back: {error}");
            self.reason.send_replace(Some(StopReason::Failed(reason)));
        }
    }

    /// True once the member was asked to stop.
    pub fn is_asked(&self) -> bool {
        self.reason.borrow().is_some()
    }

    /// Waits until the member is asked to stop.
    pub async fn asked(&self) {
        // The sender lives in `self`, so waiting cannot fail.
        let _ = self.reason.subscribe().wait_for(Option::is_some).await;
    }

    /// Notes that the member's own removal was applied. Returns true the first time.
    pub fn set_leaving(&self) -> bool {
        !self.leaving.send_replace(true)
    }

    /// Waits until the member's own removal was applied.
    pub async fn leaving(&self) {
        // The sender lives in `self`, so waiting cannot fail.
        let _ = self.leaving.subscribe().wait_for(|leaving| *leaving).await;
    }

    /// Notes that both loops have ended.
    pub(crate) fn set_ended(&self) {
        self.ended.send_replace(true);
    }

    /// Waits until both loops have ended. Returns why they did.
    pub async fn ended(&self) -> StopReason {
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
        self.reason.borrow().clone().unwrap_or(StopReason::Asked)
    }
}

/// Spawns `work`, a loop of the member, as a task; the returned future completes when the task has ended.
///
/// raft-rs and the store panic when one of their invariants breaks. Then the whole member stops, because the broken
/// state must not be used again, and the panic's text becomes the reason.
pub fn spawn_stopping_on_panic(
    rt: &Rt,
    name: &'static str,
    stopping: &Arc<StopSignal>,
    work: impl Future<Output = ()> + Send + 'static,
) -> impl Future<Output = ()> + Send + 'static {
    let stopping = Arc::clone(stopping);
    let ended = spawn::spawn_with_result(&**rt, async move {
        if let Err(panic) = std::panic::AssertUnwindSafe(work).catch_unwind().await {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied())
                .unwrap_or("no text");
            tracing::error!(which = name, reason = text, "an invariant broke; this member stops");
            stopping.ask(StopReason::Failed(format!("the {name} broke an invariant: {text}")));
        }
    });
    async move {
        // There is no result only if the runtime dropped the task, and then the process ends.
        let _ = ended.await;
    }
}
