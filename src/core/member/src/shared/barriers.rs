//! Gives several members a view at the same index. Users, leases and v2 keys have no revisions, so only such views can be
//! compared.
//!
//! A barrier is a request to list the alarms that has a random number as its member. Every release, and etcd, applies it
//! without any effect.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_runtime::sync::oneshot;
use quorate_store::{Command, View};

/// The barriers of one member.
#[derive(Default)]
pub struct Barriers {
    /// The tasks that wait for a barrier, each with its number.
    waiting: Mutex<Vec<(u64, oneshot::Sender<Arc<View>>)>>,
    /// True if this member has given its hashes to a peer's routine comparison since its own last scrub.
    pub was_compared: AtomicBool,
}

/// The number of the barrier that `command` is, if any.
pub fn number_of(command: &Command) -> Option<u64> {
    let Command::Request(request) = command else { return None };
    request
        .alarm
        .filter(|alarm| alarm.action() == AlarmAction::Get && alarm.member_id != 0)
        .map(|alarm| alarm.member_id)
}

impl Barriers {
    /// The view just before the barrier `number`, which must not be proposed yet.
    pub fn expect(&self, number: u64) -> oneshot::Receiver<Arc<View>> {
        let ((sender, view), mut waiting) =
            (oneshot::channel(), self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.retain(|(_, sender)| !sender.is_closed());
        waiting.push((number, sender));
        view
    }

    /// Called by the apply loop at a barrier.
    pub fn pass(&self, number: u64, view: impl Fn() -> Arc<View>) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.extract_if(.., |(of, _)| *of == number).for_each(|(_, sender)| drop(sender.send(view())));
    }
}
